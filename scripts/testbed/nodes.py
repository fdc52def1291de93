"""Real nodes as processes on loopback, alone or as a mesh, which end with the block that uses them.

Time limits only stop what hangs.
"""

import atexit
import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from time import monotonic, sleep
from typing import Any

from meshpacs.admin_client.transport import Client
from meshpacs.node.core.home import Home

Json = dict[str, Any]

READY_S = 90.0
COMMAND_S = 120.0
END_S = 15.0
LINK_S = 120.0
"""Limits for a start, a command, a stop, and for all members to be linked."""

STARTS_AT_ONCE = 4
"""Processes that start at the same time. They also wait for the disk, so more than the cores."""

PORTS = range(20_000, 28_000)
"""Below those of the compatibility check (from 28100), and those that systems assign themselves."""

CLAIMED_PORTS = 100
"""How many of the ports that this process has got last are given to nobody else."""

_claims: deque[socket.socket] = deque()


class Broken(Exception):
    """A program does not do what a script needs. The message says which program, and what."""


class NotHere(Exception):
    """This host lacks something that a script needs. The message says what."""


@contextmanager
def script_folder(
    name: str, parent: Path | None = None, keep: Path | None = None
) -> Iterator[Path]:
    """A folder for all files of a script. It is removed at the end, also after SIGTERM.

    With `keep`, that folder is used and remains.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    os.environ.pop("MESHPACS_HOME", None)
    folder = keep or Path(tempfile.mkdtemp(prefix=f"meshpacs-{name}-", dir=parent))
    folder.mkdir(parents=True, exist_ok=True)
    try:
        yield folder.resolve()
    finally:
        if keep is None:
            shutil.rmtree(folder, ignore_errors=True)


@dataclass
class NodeProcess:
    """A node: its home, and its process while it is up."""

    name: str
    home: Path
    process: subprocess.Popen[str] | None = None
    log_file: Path | None = None
    """Where its processes log, if not in the home."""

    @property
    def pid(self) -> int:
        """The ID of the process."""
        assert self.process is not None
        return self.process.pid

    @property
    def archive(self) -> Path:
        """The folder of its instances and their index."""
        return Home(self.home).archive

    @property
    def log(self) -> Path:
        """The log of all its processes."""
        return self.log_file or self.home / "log"

    @property
    def dicom_port(self) -> int:
        """The port of its DICOM server, while it is up."""
        running = Home(self.home).running()
        assert running is not None
        return int(running["dicom"][0].rpartition(":")[2])

    def configure(self, key: str, value: object) -> None:
        """Change a value in config.toml. `key` is `table.key` if several tables have such a key."""
        path = self.home / "config.toml"
        table, _, name = key.rpartition(".")
        before = rf"^\[{table}\]$(?:(?!^\[).)*?" if table else ""
        text, count = re.subn(
            rf"({before}^{name} = )[^\n]*$",
            lambda found: found[1] + json.dumps(value, ensure_ascii=False),
            path.read_text(encoding="utf-8"),
            flags=re.MULTILINE | re.DOTALL,
        )
        assert count == 1, key
        path.write_text(text, encoding="utf-8")

    def command(self, *arguments: str) -> list[str]:
        """A `meshpacs` command line for this home."""
        return [sys.executable, "-m", "meshpacs.cli", "--home", str(self.home), *arguments]

    def run(self, *arguments: str, codes: Sequence[int] = (0,)) -> Json:
        """Run a command with --json to its end, and return its output.

        Raises:
            Broken: it ended with another exit code.
        """
        done = subprocess.run(
            self.command(*arguments, "--json"),
            capture_output=True,
            encoding="utf-8",
            check=False,
            timeout=COMMAND_S,
        )
        if done.returncode not in codes:
            output = (done.stderr or done.stdout).strip()
            raise Broken(f"`meshpacs {arguments[0]}` at {self.name}: {output}")
        document: Json = json.loads(done.stdout)
        return document

    def client(self) -> Client:
        """A client of the running node, which is faster than starting a command."""
        return Client(Home(self.home))

    def ask(self, path: str, body: Json) -> Json:
        """The last event of a request that reports progress."""
        *_, last = self.client().lines(path, body)
        return last

    def import_files(self, *paths: Path) -> Json:
        """Import files or folders into the running node."""
        return self.ask("/v1/import", {"paths": [str(path) for path in paths]})

    # ---------------------------------------------------------------- the process

    def start(self, *options: str) -> None:
        """Run `meshpacs up` without waiting for it."""
        with self.log.open("a", encoding="utf-8") as log:
            self.process = subprocess.Popen(
                self.command("up", *options),
                stdout=subprocess.PIPE,
                stderr=log,
                encoding="utf-8",
                env={**os.environ, "NOTIFY_SOCKET": ""},
            )

    def wait_ready(self) -> None:
        """Wait until it accepts requests.

        Raises:
            Broken: it does not, and its process is killed.
        """
        process = self.process  # another thread may kill the node meanwhile
        assert process is not None
        assert process.stdout is not None
        with ThreadPoolExecutor(1) as reader:
            line = reader.submit(process.stdout.readline)
            with contextlib.suppress(TimeoutError):
                if line.result(READY_S).startswith("ready "):
                    return
            code = process.poll()
            process.kill()
        output = self.log.read_text(encoding="utf-8").strip()
        raise Broken(f"{self.name} did not start, exit code {code}: {output[-500:]}")

    def up(self, *options: str) -> None:
        """Start it, and wait until it accepts requests."""
        self.start(*options)
        self.wait_ready()

    def down(self) -> None:
        """Stop it with `meshpacs down`."""
        assert self.process is not None
        self.run("down")
        self.process.wait(END_S)
        self._close()

    def kill(self) -> None:
        """Run `kill -9`."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self._close()

    def end(self) -> None:
        """End the process in any case, if there is one."""
        if self.process is None:
            return
        if self.process.poll() is None:
            with contextlib.suppress(OSError):
                if hasattr(signal, "SIGCONT"):  # a stopped process receives no other signal
                    self.process.send_signal(signal.SIGCONT)
                self.process.terminate()
            try:
                self.process.wait(END_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        self._close()

    def _close(self) -> None:
        assert self.process is not None
        if self.process.stdout is not None:
            self.process.stdout.close()
        self.process = None


def processor_s(pid: int) -> float:
    """User and system time of a process and its running children so far; 0 except on Linux."""
    seconds = 0.0
    if sys.platform == "linux":
        seconds = time.clock_gettime(~pid << 3 | 2)  # the ID that clock_getcpuclockid(3) returns
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):  # the thread or its child has just ended
                children = (thread / "children").read_bytes().split()
                seconds += sum(processor_s(int(child)) for child in children)
    return seconds


def local_addresses() -> tuple[str, ...]:
    """Options of `init` and `join` for free ports on loopback, without copies at other nodes.

    The mesh port stays the same after a restart. Members that have not heard of another one could
    not connect.
    """
    mesh = f"127.0.0.1:{free_ports(1)[0]}"
    others = "--http-listen", "127.0.0.1:0", "--dicom-port", "0", "--copies", "0"
    return "--mesh-listen", mesh, "--advertise", mesh, *others


def free_ports(count: int) -> list[int]:
    """TCP ports on loopback that no program uses, and that stay free until a server listens.

    The system assigns them to no connection. Against other processes that call this function, each
    is claimed by binding the UDP port of the same number.

    Raises:
        Broken: there are not so many.
    """
    found: list[int] = []
    first = random.SystemRandom().randrange(len(PORTS))
    for port in chain(PORTS[first:], PORTS[:first]):
        if _claim(port):
            found.append(port)
        if len(found) == count:
            return found
    raise Broken(f"There are no {count} free ports on 127.0.0.1.")


def _claim(port: int) -> bool:
    claim = socket.socket(type=socket.SOCK_DGRAM)
    try:
        claim.bind(("127.0.0.1", port))
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
    except OSError:
        claim.close()
        return False
    _claims.append(claim)
    _release_claims(keep=CLAIMED_PORTS)
    return True


@atexit.register
def _release_claims(keep: int = 0) -> None:
    while len(_claims) > keep:
        _claims.popleft().close()


def wait_listening(port: int, process: subprocess.Popen[bytes], limit_s: float = 30.0) -> None:
    """Wait until a program accepts connections at a port.

    Raises:
        Broken: its process has ended, or it takes too long.
    """
    until = monotonic() + limit_s
    while monotonic() < until and process.poll() is None:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        sleep(0.02)
    raise Broken(f"{process.args!s:.80} does not listen at port {port}.")


# ---------------------------------------------------------------- a mesh


@contextmanager
def single_node(folder: Path) -> Iterator[NodeProcess]:
    """A node that is the only member of its mesh, and not up yet."""
    node = NodeProcess("Alster", folder / "alster")
    node.run("init", "--name", node.name, *local_addresses())
    with ending([node]):
        yield node


@contextmanager
def mesh(
    folder: Path, count: int, prepare: Callable[[Sequence[NodeProcess]], None] | None = None
) -> Iterator[list[NodeProcess]]:
    """So many nodes of one mesh, up and linked. `prepare` is called while all are down."""
    nodes = [
        NodeProcess(f"Clinic {number}", folder / f"clinic-{number}") for number in range(count)
    ]
    with ending(nodes):
        found_and_join(nodes)
        nodes[0].end()
        if prepare:
            prepare(nodes)
        up_all(nodes)
        wait_complete(nodes)
        yield nodes


@contextmanager
def ending(nodes: Sequence[NodeProcess]) -> Iterator[None]:
    """End the processes of these nodes with the block."""
    try:
        yield
    finally:
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(NodeProcess.end, nodes))


def found_and_join(nodes: Sequence[NodeProcess], mesh_name: str = "Loopback") -> None:
    """The first node founds a mesh and stays up. The others join it, and are down."""
    founder, *others = nodes
    founder.run("init", "--name", founder.name, "--mesh-name", mesh_name, *local_addresses())
    founder.up()

    def join(node: NodeProcess) -> None:
        invite = founder.client().post("/v1/invite", {"local": True})["text"]
        node.run("join", invite, "--name", node.name, *local_addresses())

    with ThreadPoolExecutor(STARTS_AT_ONCE) as pool:
        list(pool.map(join, others))


def up_all(nodes: Sequence[NodeProcess]) -> None:
    """Start all that are down."""
    with ThreadPoolExecutor(STARTS_AT_ONCE) as pool:
        list(pool.map(NodeProcess.up, (node for node in nodes if node.process is None)))


def wait_complete(nodes: Sequence[NodeProcess], members: int = 0) -> None:
    """Wait until all members answer the queries of each node: these, or so many.

    Raises:
        Broken: it takes too long.
    """
    until = monotonic() + LINK_S
    waiting = list(nodes)
    while waiting:
        body = {"keys": ["StudyInstanceUID=2.25.0"], "scope": "mesh"}
        found = waiting[0].ask("/v1/find", body)
        if found["complete"] and len(found["report"]["members"]) == (members or len(nodes)):
            waiting.pop(0)
        elif monotonic() > until:
            raise Broken(f"{waiting[0].name} gets no answer from some members.")
        else:
            sleep(0.2)


def wait_linked(node: NodeProcess, other: NodeProcess) -> None:
    """Wait until one node has another as its neighbour.

    Raises:
        Broken: it takes too long.
    """
    wait_peer(node, lambda peer: peer["name"] == other.name and peer["state"] == "linked")


def wait_known(node: NodeProcess, member: str) -> None:
    """Wait until a node knows a member, given by its ID.

    Raises:
        Broken: it takes too long.
    """
    wait_peer(node, lambda peer: peer["node"] == member)


def wait_peer(node: NodeProcess, expected: Callable[[Json], object]) -> None:
    """Wait until an entry of a node's `peers` is as expected.

    Raises:
        Broken: it takes too long.
    """
    until = monotonic() + LINK_S
    while monotonic() < until:
        if any(expected(peer) for peer in node.client().get("/v1/peers")["peers"]):
            return
        sleep(0.05)
    raise Broken(f"{node.name} does not have an expected member as its peer.")
