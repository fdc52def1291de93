"""Limits of connections, and what happens when a process can open no more files."""

import errno
import re
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
import structlog
import trio

from meshpacs.common import limits
from meshpacs.common.connection_limits import (
    LOG_INTERVAL_S,
    OVERLOADED_S,
    ConnectionLimiter,
    LimitedConnection,
    open_listeners,
)
from meshpacs.common.disk import disk_fault
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.limits import MAX_UNIDENTIFIED_OVERLOADED
from meshpacs.mesh.transport.listener import REFUSALS_LOGGED, RefusalLog


def connect(
    limiter: ConnectionLimiter, stack: ExitStack, *addresses: str
) -> list[LimitedConnection]:
    return [stack.enter_context(limiter.enter(address)) for address in addresses]


def closed(connections: list[LimitedConnection]) -> list[int]:
    return [number for number, one in enumerate(connections) if one.displaced]


async def test_many_connections_from_one_address_close_each_other() -> None:
    limiter = ConnectionLimiter(unidentified=4, identified=4)
    with ExitStack() as stack:
        connections = connect(limiter, stack, "192.0.2.1:5", *["198.51.100.7:1"] * 20)
        assert closed(connections) == list(range(1, 18))
        assert connections[1].scope.cancel_called
        assert not connections[0].scope.cancel_called


async def test_an_ipv6_network_is_one_source_and_among_equals_the_oldest_is_closed() -> None:
    limiter = ConnectionLimiter(unidentified=3, identified=3)
    with ExitStack() as stack:
        one, *many = connect(
            limiter, stack, "[2001:db8::1]:1", *[f"[2001:db8:0:7::{n}]:1" for n in range(6)]
        )
        assert not one.displaced
        assert closed(many) == [0, 1, 2, 3]
    with ExitStack() as stack:
        connections = connect(
            limiter, stack, *[f"[::ffff:192.0.2.{n % 2}]:9" for n in (0, 1, 1, 1)]
        )
        assert closed(connections) == [1], "counted by the mapped IPv4 address"
    with ExitStack() as stack:
        connections = connect(limiter, stack, *[f"192.0.2.{n}:9" for n in range(5)], "unknown")
        assert closed(connections) == [0, 1, 2]


async def test_unidentified_connections_close_no_identified_one_and_those_are_limited_too() -> None:
    limiter = ConnectionLimiter(unidentified=2, identified=2)
    with ExitStack() as stack:
        known = connect(limiter, stack, "192.0.2.1:1")
        limiter.known(known[0])
        connect(limiter, stack, *["192.0.2.1:2"] * 10)
        assert not known[0].displaced
        for _ in range(2):
            (newer,) = connect(limiter, stack, "192.0.2.1:3")
            limiter.known(newer)
            assert not newer.displaced
        assert known[0].displaced


async def test_an_ended_connection_no_longer_counts() -> None:
    limiter = ConnectionLimiter(unidentified=1, identified=1)
    for _ in range(3):
        with limiter.enter("192.0.2.1:1") as caller:
            pass
        with limiter.enter("192.0.2.1:1") as other:
            limiter.known(other)
        assert not caller.displaced
        assert not other.displaced


class FailingListener(trio.abc.Listener[trio.SocketStream]):
    """A listener whose `accept` fails with these errors, then waits."""

    def __init__(self, errors: list[int]) -> None:
        self.errors = errors
        self.tries = 0

    async def accept(self) -> trio.SocketStream:
        await trio.lowlevel.checkpoint()
        self.tries += 1
        if self.errors:
            raise OSError(self.errors.pop(), "no more files")
        await trio.sleep_forever()
        raise AssertionError

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


async def serve(_stream: trio.SocketStream) -> None:
    raise AssertionError("no connection was accepted")


async def test_without_free_files_a_listener_pauses_and_closes_unidentified_connections(
    autojump_clock: trio.abc.Clock,
) -> None:
    limiter = ConnectionLimiter(unidentified=10, identified=10)
    listener = FailingListener([errno.EMFILE] * 1000)
    with structlog.testing.capture_logs() as logs, ExitStack() as stack:
        connections = connect(limiter, stack, *["192.0.2.1:1"] * 10)
        async with trio.open_nursery() as nursery:
            accept = partial(limiter.accept, connections=nursery)
            await nursery.start(accept, [listener], serve)
            await trio.sleep(50)
            assert 450 < listener.tries < 550
            assert closed(connections) == list(range(10))
            await trio.sleep(60)
            assert listener.tries == 1001, "then it waits for a connection"
            nursery.cancel_scope.cancel()
    told = [line for line in logs if line["event"] == "connections_not_accepted"]
    assert len(told) == 1 + int(100 // LOG_INTERVAL_S)


async def test_after_a_lack_of_files_unidentified_connections_leave_them_to_the_node(
    autojump_clock: trio.abc.Clock,
) -> None:
    limiter = ConnectionLimiter(unidentified=20, identified=10)
    with ExitStack() as stack:
        connections = connect(limiter, stack, *["192.0.2.1:1"] * 20)
        async with trio.open_nursery() as nursery:
            accept = partial(limiter.accept, connections=nursery)
            await nursery.start(accept, [FailingListener([errno.EMFILE])], serve)
            await trio.sleep(OVERLOADED_S - 1)
            assert len(closed(connections)) == 20 - MAX_UNIDENTIFIED_OVERLOADED
            connections += connect(limiter, stack, *["192.0.2.1:1"] * 20)
            assert len(closed(connections)) == 40 - MAX_UNIDENTIFIED_OVERLOADED
            await trio.sleep(2)
            assert closed(connect(limiter, stack, *["192.0.2.1:1"] * 20)) == []
            nursery.cancel_scope.cancel()


async def test_other_errors_of_a_listener_are_raised() -> None:
    with pytest.RaisesGroup(pytest.RaisesGroup(OSError)):
        async with trio.open_nursery() as nursery:
            accept: Callable[..., object] = partial(
                ConnectionLimiter(1, 1).accept, connections=nursery
            )
            nursery.start_soon(accept, [FailingListener([errno.EBADF])], serve)  # type: ignore[arg-type]


async def test_outsiders_fill_no_log(autojump_clock: trio.abc.Clock) -> None:
    told = RefusalLog()
    with structlog.testing.capture_logs() as logs:
        await trio.sleep(100)
        for number in range(10_000):
            host = f"192.0.{number // 100}.{number % 100}"
            told(f"{host}:7117", Unavailable("It did not finish its handshake in time."))
        assert len(logs) == REFUSALS_LOGGED
        await trio.sleep(60)
        told("192.0.2.1:1", Unavailable("Again."))
    assert logs[REFUSALS_LOGGED]["more"] == 10_000 - REFUSALS_LOGGED
    assert [line["event"] for line in logs[-2:]] == ["dialers_refused", "dialer_refused"]


async def test_a_host_that_dials_again_and_again_is_logged_less_and_less() -> None:
    told = RefusalLog()
    with structlog.testing.capture_logs() as logs:
        for port in range(1000):
            told(f"192.0.2.1:{port}", Unavailable("It has dialled another node."))
        told("192.0.2.1:7117", Unavailable("It was revoked."))
    assert [line["so_far"] for line in logs] == [*(2**power for power in range(10)), 1]


async def test_a_caller_gets_the_reserved_handle_when_no_other_is_left() -> None:
    limiter, served = ConnectionLimiter(2, 2, reserve=True), trio.Event()
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    accept = listener.accept

    async def accept_if_free() -> trio.SocketStream:
        if limiter._reserve is not None:
            raise OSError(errno.EMFILE, "Too many open files")
        return await accept()

    async def serve(_stream: trio.SocketStream) -> None:
        served.set()

    listener.accept = accept_if_free
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(limiter.accept, [listener], serve, connections=nursery))
        async with await trio.open_tcp_stream(*listener.socket.getsockname()):
            with trio.fail_after(30):
                await served.wait()
        nursery.cancel_scope.cancel()
    assert limiter._reserve is None


def test_used_up_file_handles_are_not_blamed_on_the_disk() -> None:
    fault = disk_fault(OSError(errno.EMFILE, "Too many open files"), Path("archive"))
    assert "run out of file handles" in fault.what


def test_no_limit_is_defined_twice():
    names = re.findall(r"^(\w+) =", Path(limits.__file__).read_text(), re.MULTILINE)
    assert [name for name, count in Counter(names).items() if count > 1] == []


@pytest.mark.parametrize(
    ("code", "remedy"), [(errno.EADDRINUSE, "Stop the process"), (errno.EADDRNOTAVAIL, "This host")]
)
async def test_a_lost_address_is_told_from_a_port_in_use(code, remedy, monkeypatch):
    async def fail(*_, **__):
        raise OSError(code, "It fails")

    monkeypatch.setattr(trio, "open_tcp_listeners", fail)
    with pytest.raises(LocalFault, match=f"{remedy}.*--dicom-listen"):
        await open_listeners(["127.0.0.1:0"], "DICOM", "--dicom-listen")
