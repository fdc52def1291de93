"""C-STORE requests that a worker thread receives, and when it stops doing so."""

import random
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from time import monotonic

import pytest
import trio

from meshpacs.common.errors import Unavailable
from meshpacs.dataset.uids import VERIFICATION
from meshpacs.dicom.connection import DicomConnection, ThreadConnection
from meshpacs.dicom.protocol.association import Association, State
from meshpacs.dicom.protocol.messages import (
    EchoRequest,
    EchoResponse,
    MessageReader,
    ReceivedCommand,
    Response,
    StoreRequest,
    StoreResponse,
    command_pdus,
    data_pdus,
)
from meshpacs.dicom.protocol.negotiation import Agreement, Context
from meshpacs.dicom.protocol.pdu import (
    Abort,
    AssociateAccept,
    AssociateRequest,
    Pdu,
    PdvFragment,
    ProposedContext,
    ReleaseReply,
    ReleaseRequest,
    UserInformation,
    data_pdu_header,
    encode,
)
from meshpacs.dicom.protocol.pdu_reader import PduReader
from meshpacs.dicom.scp import c_store
from meshpacs.dicom.tcp_transport import QUICKACK, ReceiveBuffer, TcpTransport
from tests.dicom.running_server import CT, PLAIN, RunningServer, running_server
from tests.node.fake_node_service import FakeNodeService

ROOM = 1000

WANTED = AssociateRequest(
    "MESHPACS",
    "TEST",
    (ProposedContext(1, CT, PLAIN), ProposedContext(3, VERIFICATION, PLAIN)),
    UserInformation(16384, "1.2.3"),
)


class RawPeer:
    """A peer that sends any bytes."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self.stream = stream
        self._reader = PduReader()
        self._received: list[Pdu | PdvFragment] = []
        self._assembly = MessageReader((1, 3))

    async def send(self, *parts: bytes) -> None:
        await self.stream.send_all(b"".join(parts))

    async def receive(self) -> Pdu | PdvFragment:
        """The next PDU or fragment."""
        with trio.fail_after(30):
            while not self._received:
                data = await self.stream.receive_some()
                assert data, "it hung up"
                self._received += [
                    PdvFragment(f.context, f.command, f.last, memoryview(bytes(f.data)))
                    if isinstance(f, PdvFragment) else f
                    for f in self._reader.feed(memoryview(bytearray(data)))
                ]  # fmt: skip
        return self._received.pop(0)

    async def answer(self) -> object:
        """The next command, without its data set."""
        while True:
            fragment = await self.receive()
            assert isinstance(fragment, PdvFragment), fragment
            found = self._assembly.take(fragment)
            if isinstance(found, ReceivedCommand):
                return found.command


@asynccontextmanager
async def connected_peer(server: RunningServer) -> AsyncIterator[RawPeer]:
    async with server.socket() as stream:
        peer = RawPeer(stream)
        await peer.send(encode(WANTED))
        assert isinstance(await peer.receive(), AssociateAccept)
        yield peer


def store_command(number: int, context: int = 1) -> bytes:
    request = StoreRequest(has_data=True, message_id=number, sop_class=CT, sop_uid=f"1.2.{number}")
    return command_pdus(context, request, ROOM)


def data_set(content: bytes, *, last: bool = True, context: int = 1) -> bytes:
    pieces = data_pdus(context, content, ROOM, last=last)
    return b"".join(part for pair in pieces for part in pair)


ECHO = command_pdus(3, EchoRequest(message_id=77, sop_class=VERIFICATION), ROOM)


async def expect_success(peer: RawPeer, number: int) -> None:
    answer = await peer.answer()
    assert isinstance(answer, StoreResponse)
    assert (answer.responded_id, answer.status) == (number, 0)


async def test_one_thread_receives_successive_instances() -> None:
    mesh = FakeNodeService()
    async with running_server(mesh) as server, connected_peer(server) as peer:
        for number in range(1, 6):
            await peer.send(store_command(number), data_set(bytes([number]) * 5000))
            await expect_success(peer, number)
        assert len(mesh.store_threads) == 1
        assert not mesh.store_threads[0].is_set()
        await peer.send(encode(ReleaseRequest()))
        assert isinstance(await peer.receive(), ReleaseReply)
    assert mesh.arrived == [bytes([number]) * 5000 for number in range(1, 6)]


async def test_other_requests_between_instances_are_served_in_order() -> None:
    mesh = FakeNodeService()
    async with running_server(mesh) as server, connected_peer(server) as peer:
        await peer.send(
            store_command(1), data_set(b"one"), ECHO, store_command(2), data_set(b"two")
        )
        await expect_success(peer, 1)
        assert isinstance(await peer.answer(), EchoResponse)
        await expect_success(peer, 2)
        # The context is not for storage: the data set is ignored and the request refused.
        await peer.send(store_command(3), data_set(b"three"), store_command(4, context=3))
        await expect_success(peer, 3)
        await peer.send(data_set(b"four", context=3))
        assert getattr(await peer.answer(), "status", 0) == 0x0211
    assert mesh.arrived == [b"one", b"two", b"three"]
    assert len(mesh.store_threads) == 2


async def test_the_thread_is_released_when_the_sender_pauses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(c_store, "PAUSE_S", 0.001)
    mesh = FakeNodeService()
    async with running_server(mesh) as server, connected_peer(server) as peer:
        whole = store_command(1) + data_set(bytes(range(250)) * 20)
        for at in range(0, len(whole), 1900):
            await peer.send(whole[at : at + 1900])
            with trio.fail_after(30):
                while not mesh.store_threads:
                    await trio.sleep(0)
                await mesh.store_threads[-1].wait()
        await expect_success(peer, 1)
    assert len(mesh.store_threads) > 1
    assert mesh.arrived == [bytes(range(250)) * 20]


async def test_a_thread_is_released_after_its_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(c_store, "THREAD_S", 0.0)
    mesh = FakeNodeService()
    async with running_server(mesh) as server, connected_peer(server) as peer:
        for number in (1, 2):
            await peer.send(store_command(number), data_set(b"x" * 5000))
            await expect_success(peer, number)
    assert mesh.arrived == [b"x" * 5000] * 2
    assert len(mesh.store_threads) >= 10


async def test_an_endless_command_does_not_keep_a_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(c_store, "THREAD_S", 0.01)
    mesh = FakeNodeService()

    async def say_nothing_for_ever(peer: RawPeer) -> None:
        while True:
            await peer.send(data_pdu_header(1, command=True, last=False, size=0) * 100)

    async with (
        running_server(mesh) as server,
        connected_peer(server) as peer,
        trio.open_nursery() as nursery,
    ):
        await peer.send(store_command(1), data_set(b"one"))
        nursery.start_soon(say_nothing_for_ever, peer)
        with trio.fail_after(30):
            while not mesh.store_threads:
                await trio.sleep(0)
            await mesh.store_threads[0].wait()
        nursery.cancel_scope.cancel()
    assert mesh.arrived == [b"one"]


async def test_the_event_loop_receives_if_no_thread_is_free() -> None:
    mesh = FakeNodeService(threads=False)
    async with running_server(mesh) as server, connected_peer(server) as peer:
        await peer.send(store_command(1), data_set(b"x" * 5000), store_command(2), data_set(b"y"))
        await expect_success(peer, 1)
        await expect_success(peer, 2)
    assert mesh.arrived == [b"x" * 5000, b"y"]
    assert mesh.store_threads == []


@pytest.mark.parametrize("threads", [True, False])
async def test_an_incomplete_instance_is_discarded_when_the_node_stops(threads: bool) -> None:
    mesh = FakeNodeService(threads=threads)
    async with running_server(mesh) as server, connected_peer(server) as peer:
        await peer.send(store_command(1), data_set(b"x" * 5000, last=False))
        with trio.fail_after(30):
            while not mesh.asked:
                await trio.sleep(0)
    assert (mesh.arrived, mesh.discarded) == ([], 1)


@pytest.mark.parametrize("threads", [True, False])
async def test_an_incomplete_instance_is_discarded_when_the_sender_hangs_up(threads: bool) -> None:
    mesh = FakeNodeService(threads=threads)
    async with running_server(mesh) as server:
        async with connected_peer(server) as peer:
            await peer.send(store_command(1), data_set(b"x" * 5000, last=False))
        with trio.fail_after(30):
            while not mesh.discarded:
                await trio.sleep(0.001)
    assert (mesh.arrived, mesh.discarded) == ([], 1)


@pytest.mark.parametrize(
    "wrong",
    [
        b"garbage that is no PDU",
        ECHO,  # a command set in the middle of a data set
    ],
)
async def test_a_protocol_error_within_a_data_set_aborts_the_association(wrong: bytes) -> None:
    mesh = FakeNodeService()
    async with running_server(mesh) as server, connected_peer(server) as peer:
        await peer.send(store_command(1), data_set(b"x" * 5000, last=False), wrong)
        assert isinstance(await peer.receive(), Abort)
    assert (mesh.arrived, mesh.discarded) == ([], 1)


@pytest.mark.parametrize("seed", range(20))
async def test_responses_do_not_depend_on_when_threads_are_used(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    monkeypatch.setattr(c_store, "PAUSE_S", rng.choice([0.0, 0.001]))
    monkeypatch.setattr(c_store, "THREAD_S", rng.choice([0.0, 0.001, 60.0]))
    sent, contents, expected = b"", [], []
    for number in range(1, 16):
        content = rng.randbytes(rng.choice([1, 10, 3000]))
        match rng.randrange(4):
            case 0:
                sent += command_pdus(3, EchoRequest(message_id=number, sop_class=VERIFICATION), 20)
                expected.append((number, 0))
            case 1:
                sent += store_command(number, context=3) + data_set(content, context=3)
                expected.append((number, 0x0211))
            case _:
                sent += store_command(number) + data_set(content)
                contents.append(content)
                expected.append((number, 0))
    mesh, answered = FakeNodeService(threads=rng.random() < 0.9), []
    async with (
        running_server(mesh) as server,
        connected_peer(server) as peer,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(send_in_pieces, peer, sent + encode(ReleaseRequest()), rng)
        for _ in expected:
            answer = await peer.answer()
            assert isinstance(answer, Response)
            answered.append((answer.responded_id, answer.status))
        assert isinstance(await peer.receive(), ReleaseReply)
    assert (answered, mesh.arrived) == (expected, contents), f"seed {seed}"


async def send_in_pieces(peer: RawPeer, sent: bytes, rng: random.Random) -> None:
    """Send in pieces that end anywhere."""
    while sent:
        size = rng.choice([1, 7, 200, 2000])
        await peer.send(sent[:size])
        sent = sent[size:]
        if rng.random() < 0.1:
            await trio.sleep(0.001)


# ---------------------------------------------------------------- the connection of a thread


class LimitedTransport(TcpTransport):
    """Sends only `max_fragment` bytes without waiting."""

    max_fragment = 10
    broken = False
    acknowledged = 0

    def setsockopt(self, level: int, option: int, value: int, /) -> None:
        self.acknowledged += option == QUICKACK

    def send_nowait(self, *parts: bytes | memoryview) -> int:
        if self.broken:
            raise BrokenPipeError
        return super().send_nowait(b"".join(parts)[: self.max_fragment])

    def recv_within(self, buffer: memoryview, wait_s: float, /) -> int | None:
        if self.broken:
            raise ConnectionResetError
        return super().recv_within(buffer, wait_s)


class TricklingTransport(TcpTransport):
    """Receives one more byte of an A-ASSOCIATE-RQ at each call."""

    def __init__(self, sock: trio.socket.SocketType, scope: trio.CancelScope) -> None:
        super().__init__(sock)
        self.left = [b"\x01\x00\x00\x00\x10\x00"] + [b"\x00"] * 1000
        self._scope = scope

    def recv_nowait(self, buffer: memoryview, /) -> int | None:
        return None

    def recv_within(self, buffer: memoryview, wait_s: float, /) -> int | None:
        if len(self.left) == 500:
            trio.from_thread.run_sync(self._scope.cancel)
        byte = self.left.pop(0) if self.left else b""
        buffer[: len(byte)] = byte
        return len(byte)


async def test_a_cancelled_thread_ends_although_data_continues_to_arrive() -> None:
    ours, theirs = trio.socket.socketpair(socket.AF_UNIX)
    with ours, theirs, trio.fail_after(30), trio.CancelScope() as scope:
        transport = TricklingTransport(ours, scope)
        association = Association()
        association.state = State.ESTABLISHED
        thread = ThreadConnection(association, transport, ReceiveBuffer(), ROOM, monotonic() + 60)
        await trio.to_thread.run_sync(thread.receive, 60.0)
    assert scope.cancelled_caught
    assert len(transport.left) == 499


@asynccontextmanager
async def established() -> AsyncIterator[
    tuple[DicomConnection, LimitedTransport, trio.socket.SocketType]
]:
    """A connection with an association, its transport, and the peer's socket."""
    ours, theirs = trio.socket.socketpair(socket.AF_UNIX)
    with ours, theirs:
        transport = LimitedTransport(ours)
        connection = DicomConnection(transport)
        await connection.begin()
        await theirs.send(encode(WANTED))
        assert isinstance(await connection.receive(), AssociateRequest)
        transport.max_fragment = 1_000_000
        connection.agreement = Agreement({1: Context(1, CT, PLAIN[0])}, 16384, {})
        await connection.accept(
            AssociateAccept("MESHPACS", "TEST", (), UserInformation(16384, "1.2.3"))
        )
        await theirs.recv(10_000)
        transport.max_fragment = 10
        yield connection, transport, theirs


async def receive_now(thread: ThreadConnection) -> PdvFragment | None:
    """Receive without waiting."""
    return await trio.to_thread.run_sync(thread.receive, 0.0)


ANSWER = StoreResponse(responded_id=1, status=0, sop_class=CT, sop_uid="1.2.3")


async def test_the_unsent_rest_of_a_response_is_sent_first() -> None:
    async with established() as (connection, _, theirs):
        async with connection.used_by_thread(60.0) as thread:
            thread.send(1, ANSWER)
            assert thread.unsent
        assert await theirs.recv(10_000) == command_pdus(1, ANSWER, connection.max_fragment)


async def test_other_tasks_send_after_the_thread() -> None:
    async with established() as (connection, transport, theirs):
        transport.max_fragment = 1_000_000
        async with trio.open_nursery() as nursery, connection.used_by_thread(60.0) as thread:
            nursery.start_soon(connection.send, 1, EchoRequest(message_id=1, sop_class="1.2"))
            await trio.testing.wait_all_tasks_blocked()
            thread.send(1, ANSWER)
        output = await theirs.recv(10_000)
        assert output.startswith(command_pdus(1, ANSWER, connection.max_fragment))
        assert len(output) > len(command_pdus(1, ANSWER, connection.max_fragment))


async def test_a_thread_notices_a_closed_connection() -> None:
    async with established() as (connection, transport, _):
        transport.broken = True
        async with connection.used_by_thread(60.0) as thread:
            assert await receive_now(thread) is None
            with pytest.raises(Unavailable):
                thread.send(1, ANSWER)
        await connection.abort()
        async with connection.used_by_thread(60.0) as thread:
            assert await receive_now(thread) is None
            with pytest.raises(Unavailable):
                thread.send(1, ANSWER)


async def test_a_thread_leaves_other_pdus_to_the_event_loop() -> None:
    async with established() as (connection, _, theirs):
        await theirs.send(data_set(b"abc") + encode(ReleaseRequest()))
        async with connection.used_by_thread(60.0) as thread:
            fragment = await receive_now(thread)
            assert isinstance(fragment, PdvFragment)
            assert bytes(fragment.data) == b"abc"
            assert await receive_now(thread) is None
            assert await receive_now(thread) is None
        assert isinstance(await connection.receive(), ReleaseRequest)


@pytest.mark.skipif(QUICKACK is None, reason="Linux has it")
async def test_received_data_is_acknowledged_before_waiting_for_more() -> None:
    # With Nagle's algorithm a sender keeps its last bytes until then.
    async with established() as (connection, transport, theirs):
        await theirs.send(data_set(b"abc"))
        async with connection.used_by_thread(60.0) as thread:
            transport.acknowledged = 0
            assert await receive_now(thread) is not None
            assert transport.acknowledged == 0
            assert await receive_now(thread) is None
            assert transport.acknowledged == 1


async def test_a_thread_leaves_protocol_errors_to_the_event_loop() -> None:
    async with established() as (connection, _, theirs):
        await theirs.send(data_set(b"abc") + b"garbage")
        async with connection.used_by_thread(60.0) as thread:
            assert await receive_now(thread) is not None
            assert await receive_now(thread) is None
        assert connection.fault is None
        assert await connection.receive() is None
        assert connection.fault is not None
