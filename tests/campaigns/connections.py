"""Opens ten thousand connections to a node, which send nothing or a byte a second. On Linux.

Meanwhile the node must answer queries of the whole mesh, and admit a member that restarts.
"""

import argparse
import resource
import socket
import threading
from dataclasses import dataclass, field
from pathlib import Path
from time import monotonic, sleep
from typing import Self

from meshpacs.common.addresses import parse_address
from meshpacs.common.errors import MeshError
from testbed.nodes import Broken, NodeProcess, NotHere, mesh, wait_complete
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome
from tests.campaigns.growth import take_sample

SOURCES = 200
"""Loopback addresses of the connections, in the runs with many sources."""

SPARE_FILES = 300
"""Open files that this process needs besides."""

RESTART_LIMIT_S = 30.0
"""For a member that restarts meanwhile, until all answer."""

OPEN_LIMIT_S = 120.0
"""For opening all connections."""

CLOSE_LIMIT_S = 20.0
"""For the node to close its ends: twice the limit for a handshake."""

OPENINGS = (
    b"",
    b"me",
    b"mesh\x01\x00",
    b"mesh\x01\x00\x80" + bytes(20),
    b"mesh\x41" + bytes(16),
    b"GET /v1/status HT",
    b"POST /v1/find HTTP/1.1\r\nHost: 127.0.0.1\r\nX: ",
    b"POST /v1/find HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 100\r\n\r\n",
)
"""What a connection sends first, before a byte a second: each state of both protocols."""


@dataclass
class Connections:
    """Open connections to one address. Those that the node closes are replaced."""

    target: tuple[str, int]
    count: int
    sources: int
    sending: bool
    opened: int = 0
    closed: int = 0
    failed: int = 0
    _open: list[socket.socket] = field(default_factory=list)
    _stop: threading.Event = field(default_factory=threading.Event)
    _complete: threading.Event = field(default_factory=threading.Event)

    def __enter__(self) -> Self:
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        self._complete.wait(OPEN_LIMIT_S)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    @property
    def complete(self) -> bool:
        """Whether all have been open at once."""
        return self._complete.is_set()

    def _run(self) -> None:
        sent = monotonic()
        while not self._stop.is_set():
            while len(self._open) < self.count and not self._stop.is_set():
                self._connect()
            self._complete.set()
            sends = self.sending and monotonic() - sent >= 1
            if sends:
                sent = monotonic()
            self._open = [
                connection for connection in self._open if self._is_open(connection, sends=sends)
            ]
            self._stop.wait(0.05)
        for connection in self._open:
            connection.close()

    def _connect(self) -> None:
        connection = socket.socket()
        try:
            connection.settimeout(5)
            connection.bind((f"127.0.1.{1 + self.opened % self.sources}", 0))
            connection.connect(self.target)
            if self.sending:
                connection.sendall(OPENINGS[self.opened % len(OPENINGS)])
            connection.setblocking(False)
        except OSError:
            connection.close()
            self.failed += 1
            self._stop.wait(0.01)
        else:
            self._open.append(connection)
        self.opened += 1

    def _is_open(self, connection: socket.socket, *, sends: bool) -> bool:
        try:
            if sends:
                connection.send(b"x")
            while connection.recv(4096):
                pass
        except BlockingIOError:
            return True
        except OSError:
            pass
        connection.close()
        self.closed += 1
        return False


def _open_files(node: NodeProcess) -> int:
    return len(list(Path(f"/proc/{node.pid}/fd").iterdir()))


def _check_service(
    outcome: Outcome, nodes: list[NodeProcess], connections: Connections, name: str
) -> None:
    """Query, and restart the other member, while the connections are open."""
    target, other = nodes
    files, began = _open_files(target), monotonic()
    check = outcome.check
    with connections:
        check(connections.complete, f"{name}: not all connections within {OPEN_LIMIT_S:g} s")
        outcome.counts[f"{name}: connections at once"] = connections.count
        opened_s = monotonic() - began
        most_files = 0
        most_mb = slowest_s = 0.0
        for _ in range(20):
            asked = monotonic()
            found = target.ask("/v1/find", {"keys": ["StudyInstanceUID=2.25.0"], "scope": "mesh"})
            slowest_s = max(slowest_s, monotonic() - asked)
            check(found["complete"], f"{name}: a member did not answer a query")
            sample = take_sample(target.pid, 0)
            assert sample is not None
            most_files, most_mb = max(most_files, sample.files), max(most_mb, sample.resident_mb)
            sleep(0.2)
        other.kill()
        asked = monotonic()
        other.up()
        try:
            wait_complete(nodes)
        except (Broken, MeshError) as error:
            check(False, f"{name}: a killed member is not admitted again: {error}")
        restart_s = monotonic() - asked
        check(restart_s < RESTART_LIMIT_S, f"{name}: a restart took {restart_s:.0f} s")
        most_files = max(most_files, _open_files(target))
    outcome.counts[f"{name}: connections opened"] = connections.opened
    outcome.counts[f"{name}: of these closed by the node"] = connections.closed
    outcome.counts[f"{name}: of these never accepted"] = connections.failed
    outcome.notes.append(
        f"{name}: all open after {opened_s:.1f} s; slowest of 20 queries {1000 * slowest_s:.0f} "
        f"ms; a killed member answered again after {restart_s:.1f} s; {files} to {most_files} "
        f"files, {most_mb:.0f} MB"
    )
    check(most_files < files + 400, f"{name}: the node had {most_files} files open")
    until = monotonic() + CLOSE_LIMIT_S
    while _open_files(target) > files + 5 and monotonic() < until:
        sleep(0.5)
    left = _open_files(target) - files
    check(left <= 5, f"{name}: {left} files are left open")


def add_options(parser: argparse.ArgumentParser) -> None:
    """How many connections."""
    parser.add_argument("--connections", type=int, default=10_000)


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """The mesh port and the admin API, silent and sending, from one address and from many."""
    if not Path("/proc/self/fd").exists():
        raise NotHere("Open files and memory are read from /proc, on Linux.")
    outcome = Outcome()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = options.connections + SPARE_FILES
    if soft < needed:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(needed, hard), hard))
    count = min(options.connections, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - SPARE_FILES)
    with mesh(context.folder, 2) as nodes:
        for port, purpose in (("mesh", "mesh"), ("admin", "http")):
            for sources in (1, SOURCES):
                for sending in (False, True):
                    name = (
                        f"{port}, {'a byte a second' if sending else 'silent'}, {sources} sources"
                    )
                    context.say(name)
                    status = nodes[0].client().get("/v1/status")
                    addresses = {view["purpose"]: view["address"] for view in status["reach"]}
                    target = parse_address(addresses[purpose])
                    connections = Connections(target, count, sources, sending)
                    _check_service(outcome, nodes, connections, name)
        log = nodes[0].log.read_text(encoding="utf-8")
    lines = log.count("\n")
    outcome.counts["lines in the node's log"] = lines
    outcome.check(lines < 10_000, f"the node's log has {lines} lines")
    outcome.check("Traceback" not in log, "the node's log has a traceback")
    return outcome


STRANGERS = Campaign(
    "strangers",
    "Thousands of connections that send nothing, or a byte a second, to a node's two "
    "ports. About 16 minutes.",
    add_options,
    run,
)
