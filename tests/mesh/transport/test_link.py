"""Links over streams in memory and sockets on loopback, and the choice of two control links."""

import math
import struct
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
import structlog.testing
import trio
import trio.testing

from meshpacs.common import limits
from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.mesh.protocol.codec import encode
from meshpacs.mesh.protocol.messages import (
    Chunk,
    Closed,
    Got,
    LinkPurpose,
    Message,
    Part,
    Ping,
    Pong,
    Unsupported,
    WantChunks,
)
from meshpacs.mesh.transport.encrypted_stream import EncryptedStream
from meshpacs.mesh.transport.link import CLOSE_S, OVERLAP_S, Link, Precedence
from meshpacs.mesh.transport.noise import Cipher
from meshpacs.mesh.transport.pacing.pacer import CopyPacer, LinkPacer

ANNA, BERT = NodeId(b"a" * 32), NodeId(b"b" * 32)


def pair(
    purpose: LinkPurpose = LinkPurpose.CONTROL,
    limit_bytes: int = limits.MAX_FRAME_BYTES,
    streams: Callable[[], tuple[Any, Any]] = trio.testing.memory_stream_pair,
) -> tuple[Link, Link, tuple[trio.testing.MemorySendStream, trio.testing.MemoryReceiveStream]]:
    """Two ends of one link, and Anna's streams."""
    left, right = streams()
    keys = bytes(32), b"\x01" * 32
    made = [
        Link(
            EncryptedStream(stream, Cipher(out), Cipher(back), limit_bytes=limit_bytes),
            peer=peer,
            purpose=purpose,
            boot=3,
            version="1.0",
            address="192.0.2.1:7117",
            outbound=outbound,
        )
        for stream, peer, out, back, outbound in (
            (left, BERT, keys[0], keys[1], True),
            (right, ANNA, keys[1], keys[0], False),
        )
    ]
    return made[0], made[1], (left.send_stream, left.receive_stream)


class Inbox:
    """Delivered messages, to wait for."""

    def __init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel[Message](10_000)

    async def deliver(self, message: Message) -> None:
        await self._send.send(message)

    async def next(self) -> Message:
        return await self._receive.receive()


# ---------------------------------------------------------------- control links


async def test_posted_messages_are_delivered_in_order_and_counted() -> None:
    anna, bert, _ = pair()
    inbox, back = Inbox(), Inbox()
    posted: list[Message] = [Got(number) for number in range(300)]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(anna.run, back.deliver)
        nursery.start_soon(bert.run, inbox.deliver)
        assert all(anna.post(message) for message in posted)
        assert [await inbox.next() for _ in posted] == posted
        bert.post(Pong(1, 2))
        assert await back.next() == Pong(1, 2)
        out, into = anna.meter, bert.meter
        assert out.messages_out == into.messages_in == 300
        assert out.by_type_out[Got.TYPE].messages == 300
        assert out.by_type_out[Got.TYPE].bytes == sum(len(encode(message)) for message in posted)
        assert into.by_type_in == out.by_type_out
        assert out.bytes_out == into.bytes_in > out.by_type_out[Got.TYPE].bytes
        assert 0 < out.last_heard_s <= trio.current_time()
        anna.close("enough")
        bert.close("enough")


async def test_a_ping_overtakes_a_long_queue() -> None:
    anna, bert, _ = pair()
    inbox = Inbox()
    rows = Part(1, bytes(60_000))
    async with trio.open_nursery() as nursery:
        assert all(anna.post(rows) for _ in range(100))
        assert anna.post(Ping(1))
        nursery.start_soon(anna.run, Inbox().deliver)
        nursery.start_soon(bert.run, inbox.deliver)
        assert await inbox.next() == Ping(1)
        assert [await inbox.next() for _ in range(100)] == [rows] * 100
        anna.close("enough")
        bert.close("enough")


async def test_a_closed_link_still_sends_its_outbox() -> None:
    anna, bert, _ = pair()
    inbox = Inbox()
    anna.post(Got(1))
    anna.close("enough")
    assert anna.closing
    assert not anna.post(Got(2))
    await anna.run(inbox.deliver)
    with pytest.raises(Unavailable, match="closed the link"):
        await bert.run(inbox.deliver)
    assert await inbox.next() == Got(1)


async def test_closing_does_not_wait_long_for_a_peer_that_does_not_read(
    autojump_clock: trio.testing.MockClock,
) -> None:
    anna, _, (sending, _) = pair()

    async def stuck() -> None:
        await trio.sleep_forever()

    sending.send_all_hook = stuck
    async with trio.open_nursery() as nursery:
        nursery.start_soon(anna.run, Inbox().deliver)
        anna.post(Got(1))
        await trio.testing.wait_all_tasks_blocked()
        anna.post(Got(2))
        anna.close("enough")
        began = trio.current_time()
    assert trio.current_time() - began == pytest.approx(CLOSE_S)


async def test_a_full_outbox_drops_messages_and_parts_leave_slots_free() -> None:
    anna, _, _ = pair()
    for_rows = limits.MAX_OUTBOX_MESSAGES - limits.RESERVED_OUTBOX_MESSAGES
    assert all(anna.post(Part(1, b"rows")) for _ in range(for_rows))
    assert not anna.post(Part(1, b"rows"))
    assert all(anna.post(Closed(number)) for number in range(limits.RESERVED_OUTBOX_MESSAGES))
    assert not anna.post(Closed(1))


async def test_the_bytes_in_an_outbox_are_limited() -> None:
    anna, _, _ = pair()
    large = Part(1, bytes(limits.MAX_OUTBOX_BYTES // 4))
    assert [anna.post(large) for _ in range(4)] == [True, True, True, False]
    assert anna.post(Got(1))


async def test_sent_messages_leave_the_outbox() -> None:
    anna, bert, _ = pair(limit_bytes=limits.MAX_OUTBOX_BYTES)
    large = Part(1, bytes(limits.MAX_OUTBOX_BYTES // 2 + 1))
    inbox = Inbox()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(anna.run, inbox.deliver)
        nursery.start_soon(bert.run, inbox.deliver)
        for _ in range(3):
            assert anna.post(large)
            assert await inbox.next() == large
        anna.close("enough")
        bert.close("enough")


async def test_a_closed_link_is_distinguished_from_a_lost_one() -> None:
    for ending in ("closed", "broke off"):
        anna, bert, (sending, _) = pair()
        if ending == "closed":
            await bert.aclose()
        else:
            await sending.send_all(b"\x00")
            await sending.aclose()
        victim = anna if ending == "closed" else bert
        with pytest.raises(Unavailable, match=ending):
            await victim.run(Inbox().deliver)


@pytest.mark.parametrize(
    ("raw", "fault"),
    [
        (b"\x00\x10" + bytes(16), "record is empty"),
        (b"\x00\x00", "record is empty"),
        (b"\x00\x20" + bytes(32), "does not match its tag"),
    ],
)
async def test_an_invalid_record_ends_the_link(raw: bytes, fault: str) -> None:
    _, bert, (sending, _) = pair()
    await sending.send_all(raw)
    with pytest.raises(PeerFault, match=fault):
        await bert.run(Inbox().deliver)


async def test_a_frame_that_is_too_large_ends_the_link() -> None:
    anna, bert, _ = pair(limit_bytes=100)
    anna.post(Part(1, bytes(101)))
    async with trio.open_nursery() as nursery:

        async def anna_runs() -> None:
            with pytest.raises(Unavailable):
                await anna.run(Inbox().deliver)

        nursery.start_soon(anna_runs)
        with pytest.raises(PeerFault, match="the limit is 100"):
            await bert.run(Inbox().deliver)


async def raw_post(link: Link, *payloads: bytes) -> None:
    """Send frames with any bytes."""
    await link._channel.send((payload,) for payload in payloads)


async def test_unknown_messages_are_answered_below_type_128() -> None:
    anna, bert, _ = pair()
    back = Inbox()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bert.run, Inbox().deliver)
        await raw_post(anna, b"\xfe\x90", b"\x7f\x90", encode(Ping(1)))
        nursery.start_soon(anna.run, back.deliver)
        assert await back.next() == Unsupported(0x7F)
        anna.close("enough")
        bert.close("enough")


async def test_unknown_messages_do_not_fill_the_log() -> None:
    anna, bert, _ = pair()
    got = Inbox()
    with structlog.testing.capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(bert.run, got.deliver)
            await raw_post(anna, *[b"\xfe\x90"] * 1000, encode(Ping(1)))
            assert await got.next() == Ping(1)
            anna.close("enough")
            bert.close("enough")
    assert len([line for line in logs if line["event"] == "message_unknown"]) == 10


async def test_unknown_messages_are_answered_on_bulk_links() -> None:
    anna, bert, _ = pair(LinkPurpose.BULK)
    async with trio.open_nursery() as nursery:
        await raw_post(anna, b"\xfe\x90", b"\x7f\x90", encode(Ping(1)))

        async def receive() -> None:
            assert await bert.receive() == Ping(1)

        nursery.start_soon(receive)
        assert await anna.receive() == Unsupported(0x7F)


async def test_a_malformed_message_ends_the_link() -> None:
    anna, bert, _ = pair()
    await raw_post(anna, encode(Ping(1))[:-1])
    with pytest.raises(PeerFault, match="Ping"):
        await bert.run(Inbox().deliver)


# ---------------------------------------------------------------- records


@pytest.mark.parametrize("step", [1, 2, 3, 17, 65_537, 1 << 20])
async def test_records_are_read_from_any_pieces(step: int) -> None:
    left, right = trio.testing.memory_stream_pair()
    sending = EncryptedStream(left, Cipher(bytes(32)), Cipher(bytes(32)), limit_bytes=1 << 20)
    sizes = (0, 1, 65_510, 65_515, 65_516, 65_600, 140_000, 5) if step > 3 else (0, 1, 300, 5)
    payloads = [bytes((size % 251,)) * size for size in sizes]
    wire = b"".join(bytes(batch) for batch in sending._batches((p,) for p in payloads))
    receiving = EncryptedStream(
        right, Cipher(bytes(32)), Cipher(bytes(32)), limit_bytes=1 << 20, received=wire[:step]
    )
    heard: list[bytes] = []

    async def receive() -> None:
        heard.extend([bytes(await receiving.receive()) for _ in payloads])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(receive)
        for at in range(step, len(wire), step):
            await left.send_all(wire[at : at + step])
    assert heard == payloads


async def test_records_behind_a_hello_can_have_another_cipher() -> None:
    left, right = trio.testing.memory_stream_pair()
    sending = EncryptedStream(left, Cipher(bytes(32)), Cipher(bytes(32)), limit_bytes=1 << 20)
    wire = b"".join(map(bytes, sending._batches([(b"hello",)])))
    sending.use_aes()
    wire += b"".join(map(bytes, sending._batches([(b"first",), (b"second",)])))
    receiving = EncryptedStream(
        right, Cipher(bytes(32)), Cipher(bytes(32)), limit_bytes=1 << 20, received=wire
    )
    assert await receiving.receive() == b"hello"
    receiving.use_aes()
    assert await receiving.receive() == b"first"
    assert await receiving.receive() == b"second"


async def test_small_frames_share_a_record_and_no_record_is_too_long() -> None:
    left, _ = trio.testing.memory_stream_pair()

    def records(*sizes: int) -> list[int]:
        channel = EncryptedStream(left, Cipher(bytes(32)), Cipher(bytes(32)), limit_bytes=1 << 20)
        batches = channel._batches((bytes(size),) for size in sizes)
        wire, found = b"".join(map(bytes, batches)), []
        while wire:
            found.append(int.from_bytes(wire[:2], "big"))
            wire = wire[2 + found[-1] :]
        return found

    assert records(*[10] * 50) == [14 * 50 + 16]
    assert records() == []
    assert records(65_515) == [65_535]
    assert records(65_516) == [20, 65_532]
    assert records(65_519 + 100) == [20, 65_535, 116]
    assert max(records(30, 1_000_000, 20, 65_519, 7)) <= 65_535


# ---------------------------------------------------------------- bulk links


async def test_the_sender_of_a_bulk_link_waits_for_the_reader() -> None:
    anna, bert, _ = pair(LinkPurpose.BULK, streams=trio.testing.lockstep_stream_pair)
    chunk = Chunk(1, bytes(32), 0, bytes(limits.LEAF_BYTES))  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(anna.send, chunk)
        await trio.testing.wait_all_tasks_blocked()
        assert anna.meter.messages_out == 0
        assert (await bert.receive()) == chunk
    assert anna.meter.messages_out == 1


@pytest.mark.parametrize("family", ["tcp", "unix"])
async def test_leaves_are_read_from_the_socket_of_a_bulk_link(family: str) -> None:
    left, right = await socket_pair(family)
    keys = bytes(32), b"\x01" * 32
    sending = EncryptedStream(
        left, Cipher(keys[0]), Cipher(keys[1]), limit_bytes=limits.MAX_FRAME_BYTES
    )
    receiving = EncryptedStream(
        right, Cipher(keys[1]), Cipher(keys[0]), limit_bytes=limits.MAX_FRAME_BYTES
    )
    sending.optimise_for_bulk()
    receiving.optimise_for_bulk()
    payloads = [bytes((size % 251,)) * size for size in (1, 1 << 20, 5, 65_515, 700_001, 1 << 20)]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sending.send, [(payload,) for payload in payloads])
        assert [bytes(await receiving.receive()) for _ in payloads] == payloads
    assert receiving.bytes_in == sending.bytes_out
    await sending.aclose()
    with pytest.raises(Unavailable, match="The other side has closed the link"):
        await receiving.receive()
    await receiving.aclose()
    with pytest.raises(Unavailable, match="broke off"):
        await receiving.receive()


async def test_a_limited_copy_has_a_receive_buffer_for_a_tenth_of_a_second() -> None:
    left, right = await socket_pair("tcp")
    speeds = [500_000.0, 1.0, math.inf]
    pacer = CopyPacer(lambda: speeds[0])
    ends = [
        EncryptedStream(stream, Cipher(bytes(32)), Cipher(bytes(32)), limit_bytes=1000)
        for stream in (left, right)
    ]
    for end in ends:
        end.optimise_for_bulk()
        end.pace(LinkPacer(pacer, ANNA))
    sizes = []
    while speeds:
        await ends[0].send([(b"one",)])
        await ends[1].receive()
        sizes.append(right.getsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_RCVBUF))
        del speeds[0]
    assert 50_000 <= sizes[0] <= 110_000, "Linux adds room for its own data"
    assert sizes[1] < sizes[0] < sizes[2]
    for end in ends:
        await end.aclose()


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
async def test_the_window_of_a_copy_opens_after_a_limit_even_if_rmem_max_is_small(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    left, right = await socket_pair("tcp")
    set_option = type(right.socket).setsockopt

    def within_rmem_max(socket, level, option, value):
        is_buffer = (level, option) == (trio.socket.SOL_SOCKET, trio.socket.SO_RCVBUF)
        set_option(socket, level, option, min(value, 212_992) if is_buffer else value)

    monkeypatch.setattr(type(right.socket), "setsockopt", within_rmem_max)
    sender, receiver = (
        EncryptedStream(stream, Cipher(bytes(32)), Cipher(bytes(32)), limit_bytes=1000)
        for stream in (left, right)
    )
    pacer = CopyPacer()
    receiver.optimise_for_bulk()
    receiver.pace(LinkPacer(pacer, ANNA))

    async def window_bytes() -> int:
        await sender.send([(b"one",)])
        await receiver.receive()
        return min(
            right.getsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_RCVBUF),
            right.getsockopt(trio.socket.IPPROTO_TCP, trio.socket.TCP_WINDOW_CLAMP),
        )

    for _ in range(2):
        with pacer.slowed():
            assert await window_bytes() <= 64 * limits.KIB
        assert await window_bytes() >= limits.MIB
    await sender.aclose()
    await receiver.aclose()


async def socket_pair(family: str) -> tuple[trio.SocketStream, trio.SocketStream]:
    if family == "unix":
        one, other = trio.socket.socketpair()
        return trio.SocketStream(one), trio.SocketStream(other)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        left = await trio.open_tcp_stream(*listener.socket.getsockname())
        return left, await listener.accept()


async def test_a_reset_socket_is_a_lost_link() -> None:
    left, right = await socket_pair("tcp")
    channel = EncryptedStream(
        right, Cipher(bytes(32)), Cipher(bytes(32)), limit_bytes=limits.MAX_FRAME_BYTES
    )
    channel.optimise_for_bulk()
    # Closed without lingering, which is a reset (socket(7), SO_LINGER).
    left.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_LINGER, struct.pack("ii", 1, 0))
    await left.aclose()
    with pytest.raises(Unavailable, match="broke off"):
        await channel.receive()
    await channel.aclose()


async def test_closing_a_bulk_link_ends_its_calls() -> None:
    anna, _, _ = pair(LinkPurpose.BULK)
    async with trio.open_nursery() as nursery:

        async def receive() -> None:
            with pytest.raises(Unavailable, match="has closed the link: enough"):
                await anna.receive()

        nursery.start_soon(receive)
        await trio.testing.wait_all_tasks_blocked()
        anna.close("enough")
        anna.close("again")
    with pytest.raises(Unavailable, match="has closed the link: enough"):
        await anna.send(Ping(1))


async def test_a_cancelled_send_breaks_the_link() -> None:
    anna, _, (sending, _) = pair(LinkPurpose.BULK)

    async def stuck() -> None:
        await trio.sleep_forever()

    sending.send_all_hook = stuck
    async with trio.open_nursery() as nursery:
        nursery.start_soon(anna.send, Ping(1))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    with pytest.raises(Unavailable, match="broke off"):
        await anna.send(Ping(1))


async def test_sending_over_a_lost_link_raises_unavailable() -> None:
    anna, bert, _ = pair(LinkPurpose.BULK)
    await bert.aclose()
    with pytest.raises(Unavailable, match="broke off"):
        await anna.send(Ping(1))
    await anna._channel.aclose()
    with pytest.raises(Unavailable, match="broke off"):
        await anna._channel.receive()


# ---------------------------------------------------------------- two control links


@dataclass(frozen=True)
class End:
    """One end of a link: the peer's boot, who dialled, when it was ready."""

    boot: int
    outbound: bool
    ready_s: float


def test_the_link_with_the_higher_boot_number_stays() -> None:
    ours = Precedence(ANNA)
    for outbound in (True, False):
        old, new = End(1, True, 0.0), End(2, outbound, 1.0)
        assert ours.prefers(BERT, new, old)
        assert not ours.prefers(BERT, old, new)


@pytest.mark.parametrize("first", [ANNA, BERT])
def test_of_two_simultaneous_dials_the_smaller_nodes_stays(first: NodeId) -> None:
    for node, peer in ((ANNA, BERT), (BERT, ANNA)):
        ready_s = {first: 0.0, BERT if first == ANNA else ANNA: 0.3}
        links = {dialler: End(1, dialler == node, ready_s[dialler]) for dialler in (ANNA, BERT)}
        old, new = sorted(links.values(), key=lambda end: end.ready_s)
        kept = new if Precedence(node).prefers(peer, new, old) else old
        assert kept is links[ANNA]


def test_otherwise_the_newer_link_stays() -> None:
    anna = Precedence(ANNA)
    old = End(1, False, 0.0)
    assert anna.prefers(BERT, End(1, False, 0.1), old), "the same side dialled again"
    assert anna.prefers(BERT, End(1, False, OVERLAP_S), End(1, True, 0.0))
    assert not anna.prefers(BERT, End(1, False, OVERLAP_S - 1), End(1, True, 0.0))


@pytest.mark.parametrize("bytes_s", [250_000, 2_500_000])
async def test_a_request_reports_the_speed_of_the_line_without_the_senders_pauses(
    bytes_s: int, autojump_clock: trio.testing.MockClock
) -> None:
    anna, bert, (outgoing, _) = pair(LinkPurpose.BULK)

    async def slow_line() -> None:
        data = outgoing.get_data_nowait()
        for at in range(0, len(data), 1500):
            await trio.sleep(1500 / bytes_s)
            bert._channel._stream.receive_stream.put_data(data[at : at + 1500])

    async def send() -> None:
        for index in range(6):
            await trio.sleep(5)
            await anna.send(Chunk(1, bytes(32), index, bytes(150_000)))

    outgoing.send_all_hook = slow_line
    request = WantChunks(1, (), codecs=(1, 2))
    await bert.send(request)
    assert await anna.receive() == request, "nothing is known yet"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        for _ in range(6):
            await bert.receive()
    await bert.send(request)
    assert (await anna.receive()).link_bytes_s == pytest.approx(bytes_s, rel=0.05)
