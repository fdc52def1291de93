"""Runs `meshpacs up`, keeps its log, and restarts it after a failure, as systemd would.

The node is a process of its own, so that the log also gets the output of a crash.
"""

import json
import shutil
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from threading import Event, Lock, Thread
from typing import IO

from meshpacs.admin_client.transport import Client
from meshpacs.common.disk import replace_file
from meshpacs.common.errors import MeshError
from meshpacs.common.limits import MAX_LOG_FILE_BYTES, MAX_LOG_LINE_BYTES, OLD_LOG_FILES
from meshpacs.node.core.home import Home

RESTART_S = 5.0
"""Seconds between a failure and the next start, as in the unit for systemd."""

STOP_S = 25.0
"""Seconds after which a node that does not stop is killed, which its archive survives."""

LAST_LINES_S = 5.0
"""Seconds to wait for the end of the output of a node that has ended."""

POLL_S = 0.2


class RotatingLog:
    """A log file, and older ones whose names end with `.1`, `.2` and so on. Never raises."""

    def __init__(self, path: Path, size_bytes: int = MAX_LOG_FILE_BYTES) -> None:
        self._path = path
        self._size_bytes = size_bytes
        self._lock = Lock()

    def write(self, line: bytes) -> None:
        """Append a line, or drop it if the disk is full."""
        with self._lock, suppress(OSError):
            self._path.parent.mkdir(exist_ok=True)
            with self._path.open("ab") as file:
                if file.tell() + len(line) > self._size_bytes:
                    # Windows does not rename a file that somebody reads.
                    with suppress(OSError):
                        self._keep_copy()
                    file.truncate(0)
                file.write(line)

    def _keep_copy(self) -> None:
        for number in range(OLD_LOG_FILES - 1, 0, -1):
            with suppress(OSError):
                replace_file(Path(f"{self._path}.{number}"), Path(f"{self._path}.{number + 1}"))
        shutil.copyfile(self._path, f"{self._path}.1")

    def copy_from(self, stream: IO[bytes]) -> None:
        """Append the lines of a stream until it ends."""
        with stream:
            while line := stream.readline(MAX_LOG_LINE_BYTES):
                self.write(line)

    def event(self, name: str, level: str, **fields: object) -> None:
        """Append a line like those of the node."""
        now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        event = {**fields, "event": name, "level": level, "timestamp": now}
        self.write(json.dumps(event).encode() + b"\n")


def supervise(home: Home, line: Sequence[str], stopping: Event) -> None:
    """Run the node of a home until `stopping` is set, or until `meshpacs down` stops it."""
    log = RotatingLog(home.service_log)
    while not stopping.is_set():
        try:
            code = _run(home, line, stopping, log)
        except OSError as error:
            log.event("node_not_started", "error", what=str(error))
        else:
            # Whoever kills a process on Windows chooses its exit code.
            if stopping.is_set() or (code == 0 and "http" not in (home.running() or {})):
                break
            log.event("node_failed", "error", exit_code=code, restart_in_s=RESTART_S)
        stopping.wait(RESTART_S)
    log.event("service_stopped", "info")


def _run(home: Home, line: Sequence[str], stopping: Event, log: RotatingLog) -> int:
    node = subprocess.Popen(
        line, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    )
    copying = Thread(target=log.copy_from, args=(node.stderr,), daemon=True)
    copying.start()
    while node.poll() is None and not stopping.wait(POLL_S):
        pass
    if node.poll() is None:
        # In a thread, since a node that hangs does not answer either.
        Thread(target=_ask_to_stop, args=(home, node), daemon=True).start()
        try:
            node.wait(STOP_S)
        except subprocess.TimeoutExpired:
            log.event("node_killed", "warning", what=f"It has not stopped within {STOP_S:.0f} s.")
            node.kill()
    code = node.wait()
    copying.join(LAST_LINES_S)  # a decoder that it has left behind may hold the pipe
    return code


def _ask_to_stop(home: Home, node: subprocess.Popen[bytes]) -> None:
    """Ask the node to stop until it answers. A service has no console that could send a signal."""
    while node.poll() is None:
        with suppress(MeshError, OSError):
            Client(home).post("/v1/stop")
            return
        time.sleep(POLL_S)
