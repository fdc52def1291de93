"""Simulated hosts for whole nodes in one process: their clocks, network, threads and random bytes.

Nothing here depends on real time or on the system's scheduler, so a history can be repeated.
Work for a worker thread is done in the calling task, and connections are socket pairs, which
deliver at once. Therefore the nodes are idle whenever all tasks wait, and the clock can jump.
"""

import errno
import logging
import math
import os
import random
import socket
import threading
import traceback
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar, copy_context
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from typing import Any, TypeVar
from unittest.mock import patch

import outcome
import structlog
import trio
import trio.testing

T = TypeVar("T")

EPOCH_S = 2_083_312_800
"""Monday, 2036-01-07 10:00 UTC. It is after the times that the real clock gives to files."""

CLOSED_PORT = "127.0.0.1:1"
"""The address of a node behind a router: nothing listens there."""

TURN_S = 2e-5

SHORT_WAIT_S = 0.6
"""Waits up to this length are part of some work, and a jump of the clock does not pass them."""

LONGEST_WORK_S = 4.0
"""Short waits that go on for longer are polling."""


@dataclass(eq=False)
class Host:
    """The computer of one node."""

    clock_error_s: int = 0
    side: int = 0
    """Hosts reach each other if they are on the same side of a partition."""
    is_behind_router: bool = False
    """Whether it refuses all connections."""


_host: ContextVar[Host | None] = ContextVar("host", default=None)


@contextmanager
def on(host: Host) -> Iterator[None]:
    """Run code, and the tasks that it starts, on this host."""
    token = _host.set(host)
    try:
        yield
    finally:
        _host.reset(token)


_has_threads = ContextVar("has_threads", default=False)


@contextmanager
def with_threads() -> Iterator[None]:
    """Give this task's work real threads, which is slower, and lets it call the event loop."""
    token = _has_threads.set(True)
    try:
        yield
    finally:
        _has_threads.reset(token)


@contextmanager
def logged_errors() -> Iterator[list[str]]:
    """Collect the exceptions that nodes log, and drop all other events."""
    errors, before = list[str](), structlog.get_config()

    def collect(_logger: object, _level: str, event: dict[str, object]) -> None:
        if event.get("exc_info") or event["event"] == "worker_broke":
            errors.append(f"{event['event']}: {traceback.format_exc(limit=-3)}")
        raise structlog.DropEvent

    structlog.configure(
        processors=[collect], wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR)
    )
    try:
        yield errors
    finally:
        structlog.configure(**before)


class _Listener(trio.abc.Listener[trio.SocketStream]):
    """A port of the simulated network."""

    def __init__(self, ports: dict[int, "_Listener"], port: int) -> None:
        self.host, self.socket = _host.get(), self
        self.callers, self._waiting = trio.open_memory_channel[trio.SocketStream](math.inf)
        self._ports, self._port = ports, port
        ports[port] = self

    def getsockname(self) -> tuple[str, int]:
        return "127.0.0.1", self._port

    async def accept(self) -> trio.SocketStream:
        return await self._waiting.receive()

    async def aclose(self) -> None:
        self._ports.pop(self._port, None)
        while self._waiting.statistics().current_buffer_used:
            self._waiting.receive_nowait().socket.close()


class Simulation(trio.abc.Instrument):
    """The time and the network that all hosts share."""

    def __init__(self, seed: int, start_s: float = 0.0) -> None:
        self._random, self._bytes = random.Random(seed), random.Random(seed).randbytes
        self.used_folders: set[str] = set()
        """Names of the folders into which files were moved. An archive has 512 empty ones."""
        self._clock = trio.testing.MockClock(autojump_threshold=0)
        self._start_s = EPOCH_S + start_s
        self._ports: dict[int, _Listener] = {}
        self._free_ports = count(61_000)
        self._connections: list[tuple[Host, Host, trio.socket.SocketType]] = []

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        """Run `main` in an event loop of its own, in which every study gets a result."""
        with (
            self._in_place_of_system(),
            patch("meshpacs.features.practice_software.results.watcher.RECENT_S", EPOCH_S),
            patch("meshpacs.features.practice_software.results.filing.RECENT_S", EPOCH_S),
        ):
            return trio.run(main, clock=self._clock, instruments=[self])

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Replace the clock and the network of the running event loop.

        The clock begins at 0, so do not set a deadline around this context.
        """
        runner = trio._core._run.GLOBAL_RUN_CONTEXT.runner
        with (
            self._in_place_of_system(),
            patch.multiple(runner, clock=self._clock, clock_autojump_threshold=0),
        ):
            trio.lowlevel.add_instrument(self)
            try:
                yield
            finally:
                trio.lowlevel.remove_instrument(self)

    @contextmanager
    def _in_place_of_system(self) -> Iterator[None]:
        replacements = {
            "time.time_ns": self.wall_ns,
            "time.time": lambda: self.wall_ns() / 1e9,
            "time.monotonic": self._clock.current_time,
            "os.urandom": self._bytes,
            "random._urandom": self._bytes,
            "os.posix_fallocate": lambda file, start, size: os.ftruncate(file, start + size),
            **{
                f"os.{f.__name__}": self._noting_folder(f) for f in (os.link, os.rename, os.replace)
            },
            "trio.open_tcp_listeners": self._listen,
            "trio.open_tcp_stream": self._connect,
            "meshpacs.mesh.transport.dialer.open_with_shared_port": self._connect,
            "trio.to_thread.run_sync": self._run_in_task,
            "trio._path.run_sync": self._run_in_task,  # `trio.Path` has imported that function
            "trio.from_thread.run_sync": _run_in_loop,
            "trio.from_thread.run": lambda *call: _call_loop.get()(partial(*call)),
            "trio.from_thread.check_cancelled": lambda: None,
            "concurrent.futures.ThreadPoolExecutor.submit": _submit,
            "meshpacs.archive.s3.threads.S3Threads.submit": lambda pool, job, **_: _submit(
                pool, job
            ),
            # Relayed links would be compressed in real processes, for which no clock waits.
            "meshpacs.mesh.transport.connection_manager.is_loopback": lambda _: True,
            # As trio's own plug-in for Hypothesis does.
            "trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING": True,
            "trio._core._run._r": self._random,
        }
        with ExitStack() as stack:
            for name, replacement in replacements.items():
                stack.enter_context(patch(name, replacement))
            yield

    # ------------------------------------------------------------ time

    @property
    def now_s(self) -> float:
        """The true time since the start."""
        return self._clock.current_time()

    def before_io_wait(self, timeout: float) -> None:
        """Let each turn of the event loop take time, so that rounded deadlines pass."""
        del timeout
        self._clock.jump(TURN_S)

    def wall_ns(self) -> int:
        """The Unix time at the current host."""
        host = _host.get()
        error_s = 0 if host is None else host.clock_error_s
        return int((self._start_s + self.now_s + error_s) * 1e6) * 1000

    def stamp(self, path: str) -> None:
        """Give a file that was written since the last call the current host's time."""
        if os.stat(path).st_mtime < EPOCH_S - 2 * 365 * 86_400:  # noqa: PTH116
            os.utime(path, ns=(self.wall_ns(), self.wall_ns()))

    async def jump(self, *jumps_s: float) -> None:
        """Let time pass in jumps, before and after each of which the nodes do all that is due."""
        await self._finish_work()
        for seconds in jumps_s:
            self._clock.jump(seconds)
            await self._finish_work()

    async def _finish_work(self) -> None:
        until_s = self.now_s + LONGEST_WORK_S
        while self.now_s < until_s:
            await trio.testing.wait_all_tasks_blocked()
            wait_s = trio.lowlevel.current_statistics().seconds_to_next_deadline
            if wait_s > SHORT_WAIT_S:
                return
            # After a whole second, tasks that poll wake together again.
            self._clock.jump(1.0 if wait_s > 0.06 else max(wait_s, 0))

    # ------------------------------------------------------------ threads and files

    async def _run_in_task(self, work: Callable[..., T], *arguments: object, **_: object) -> T:
        """Other tasks sometimes run first."""
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._random.random() < 0.25:
            await trio.lowlevel.cancel_shielded_checkpoint()
        if _has_threads.get():
            return await _run_in_turns(partial(work, *arguments))
        return copy_context().run(work, *arguments)

    def _noting_folder(self, name_file: Callable[..., None]) -> Callable[..., None]:
        def noting(source: Path, target: Path, **options: object) -> None:
            self.used_folders.add(Path(target).parent.name)
            name_file(source, target, **options)

        return noting

    # ------------------------------------------------------------ network

    async def _listen(self, port: int, **_: object) -> list[_Listener]:
        return [_Listener(self._ports, port or next(self._free_ports))]

    async def _connect(self, _address: str, port: int, **_: object) -> trio.SocketStream:
        await trio.lowlevel.checkpoint()
        caller, listener = _host.get(), self._ports.get(port)
        is_shielded = listener and listener.host.is_behind_router and listener.host is not caller
        if listener is None or is_shielded or listener.host.side != caller.side:
            raise OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH))
        near, far = trio.socket.socketpair()
        near.getpeername = far.getpeername = lambda: ("127.0.0.1", port)
        self._track(caller, listener.host, near)
        listener.callers.send_nowait(trio.SocketStream(far))
        return trio.SocketStream(near)

    def _track(self, one: Host, other: Host, end: trio.socket.SocketType) -> trio.socket.SocketType:
        """Remember an end of a connection, and its duplicates, on which calls go on."""
        self._connections.append((one, other, end))
        duplicate = end.dup
        end.dup = lambda: self._track(one, other, duplicate())
        return end

    def cut_connections(self) -> None:
        """Break the connections between the sides of a partition."""
        for one, other, end in self._connections:
            if one.side != other.side:
                with suppress(OSError):  # it is closed
                    end.shutdown(socket.SHUT_RDWR)


_call_loop: ContextVar[Callable[[Callable[[], Awaitable[Any]]], Any]] = ContextVar("call_loop")


def _run_in_loop(work: Callable[..., T], *arguments: object) -> T:
    async def call() -> T:
        return work(*arguments)

    call_loop = _call_loop.get(None)
    return work(*arguments) if call_loop is None else call_loop(call)


async def _run_in_turns(work: Callable[[], T]) -> T:
    """Run work in a thread, while the event loop runs only when the work calls it."""
    calls: SimpleQueue[Any] = SimpleQueue()
    results: SimpleQueue[outcome.Outcome[Any]] = SimpleQueue()

    def call_loop(call: Callable[[], Awaitable[Any]]) -> Any:
        calls.put(call)
        return results.get().unwrap()

    def run() -> None:
        _call_loop.set(call_loop)
        calls.put(outcome.capture(work))

    threading.Thread(target=copy_context().run, args=(run,), daemon=True).start()
    while not isinstance(call := calls.get(), outcome.Outcome):
        results.put(await outcome.acapture(call))
    return call.unwrap()


def _submit(_pool: object, work: Callable[..., T], *arguments: Any, **options: Any) -> Future[T]:
    future: Future[T] = Future()
    try:
        future.set_result(work(*arguments, **options))
    except Exception as error:  # noqa: BLE001 - the future raises it
        future.set_exception(error)
    return future
