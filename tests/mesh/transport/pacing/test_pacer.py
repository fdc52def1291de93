"""How fast copies are, alone, with a limit, and beside a person's transfer on one line."""

import itertools
import math

import pytest
import trio
import trio.testing

from meshpacs.common import limits
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.mesh.protocol.messages import AskSpace, Chunk, LinkPurpose, WantChunks
from meshpacs.mesh.transport.encrypted_stream import STEP_BYTES, EncryptedStream
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.noise import Cipher
from meshpacs.mesh.transport.pacing.pacer import TRICKLE_BYTES_S, CopyPacer, LinkPacer
from meshpacs.mesh.transport.pacing.token_bucket import SENT_PER_BYTE

LINE_BYTES_S = 20e6 / 8
LIMIT_BYTES_S = 2e6 / 8
PACKETS_BYTES = 16 * 1024
CHUNK = Chunk(1, bytes(32), 0, bytes(limits.LEAF_BYTES))  # type: ignore[arg-type]
WANT = WantChunks(1, ((bytes(32), 0, 1),))  # type: ignore[arg-type]


class Line:
    """A line that several connections share equally."""

    def __init__(self) -> None:
        self._turn = trio.Lock()
        self.sent: list[tuple[float, str, int]] = []
        """End, connection and size of each transmission."""

    async def transmit(self, name: str, size: int) -> None:
        async with self._turn:
            await trio.sleep(size / LINE_BYTES_S)
            self.sent.append((trio.current_time(), name, size))

    def bytes_s(self, name: str, begin_s: float, end_s: float) -> float:
        """The mean speed of some connections."""
        sizes = [size for at, who, size in self.sent if name in who and begin_s < at <= end_s]
        return sum(sizes) / (end_s - begin_s)


class LineStream(trio.abc.Stream):
    """One end of a connection over the line, which buffers 128 KiB at the receiver."""

    def __init__(
        self,
        line: Line,
        name: str,
        out: trio.MemorySendChannel[bytes],
        into: trio.MemoryReceiveChannel[bytes],
    ) -> None:
        self._line, self._name, self._out, self._in = line, name, out, into

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        for at in range(0, len(data), PACKETS_BYTES):
            piece = bytes(data[at : at + PACKETS_BYTES])
            await self._line.transmit(self._name, len(piece))
            await self._out.send(piece)

    async def wait_send_all_might_not_block(self) -> None:
        raise NotImplementedError

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        return await self._in.receive()

    async def aclose(self) -> None:
        self._out.close()
        self._in.close()


def links(
    line: Line, name: str, sender: CopyPacer | None, receiver: CopyPacer | None
) -> list[Link]:
    """Both ends of a link over the line; with pacers it carries copies."""
    there, here = trio.open_memory_channel[bytes](8), trio.open_memory_channel[bytes](8)
    ends = []
    for channels, keys, pacer in (
        ((there[0], here[1]), (bytes(32), b"\1" * 32), sender),
        ((here[0], there[1]), (b"\1" * 32, bytes(32)), receiver),
    ):
        stream = EncryptedStream(
            LineStream(line, name, *channels), Cipher(keys[0]), Cipher(keys[1]),
            limit_bytes=limits.MAX_FRAME_BYTES,
        )  # fmt: skip
        link = Link(
            stream, peer=NodeId(bytes(32)), purpose=LinkPurpose.COPIES, boot=1, version="",
            address="", outbound=True,
        )  # fmt: skip
        if pacer:
            stream.pace(LinkPacer(pacer, link.peer))
        ends.append(link)
    return ends


async def send_for_ever(link: Link) -> None:
    while True:
        await link.send(CHUNK)


async def receive_for_ever(link: Link) -> None:
    while True:
        await link.receive()


def start(nursery: trio.Nursery, ends: list[Link]) -> None:
    nursery.start_soon(send_for_ever, ends[0])
    nursery.start_soon(receive_for_ever, ends[1])


@pytest.mark.parametrize("slowed", ["sender", "receiver"])
async def test_a_persons_transfer_soon_gets_the_line(
    slowed: str, autojump_clock: trio.testing.MockClock
) -> None:
    line, pacer = Line(), CopyPacer()
    async with trio.open_nursery() as nursery:
        for number in range(3):
            ends = (pacer, CopyPacer()) if slowed == "sender" else (CopyPacer(), pacer)
            start(nursery, links(line, f"copy {number}", *ends))
        await trio.sleep(3)
        begin_s = trio.current_time()
        assert line.bytes_s("copy", begin_s - 2, begin_s) > 0.98 * LINE_BYTES_S
        pacer.transfers += 1
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as person:
                start(person, links(line, "person", None, None))
                await trio.sleep(12)
                scope.cancel()
        pacer.transfers -= 1
        end_s = trio.current_time()
        assert line.bytes_s("person", begin_s, begin_s + 2) > 0.8 * LINE_BYTES_S
        assert line.bytes_s("person", begin_s + 2, end_s) > 0.98 * LINE_BYTES_S
        assert line.bytes_s("copy", begin_s + 2, end_s) > 0, "the links of copies stay alive"
        await trio.sleep(3)
        assert line.bytes_s("copy", end_s + 1, end_s + 3) > 0.98 * LINE_BYTES_S
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("limited", ["sender", "receiver"])
async def test_a_limit_is_held_over_any_ten_seconds_by_all_links_together(
    limited: str, autojump_clock: trio.testing.MockClock
) -> None:
    line, pacer = Line(), CopyPacer(lambda: LIMIT_BYTES_S)
    async with trio.open_nursery() as nursery:
        for number in range(3):
            ends = (pacer, CopyPacer()) if limited == "sender" else (CopyPacer(), pacer)
            start(nursery, links(line, f"copy {number}", *ends))
        await trio.sleep(40)
        nursery.cancel_scope.cancel()
    # The receivers' buffers fill at first, at the speed of the line.
    begin_s = line.sent[0][0] + (3 if limited == "receiver" else 0)
    speeds = [
        line.bytes_s("copy", begin_s + second, begin_s + second + 10) * SENT_PER_BYTE
        for second in range(25)
    ]
    assert 0.9 * LIMIT_BYTES_S < min(speeds) <= max(speeds) < 1.1 * LIMIT_BYTES_S


async def test_short_messages_do_not_wait_but_count(autojump_clock: trio.testing.MockClock) -> None:
    pacer = CopyPacer(lambda: LIMIT_BYTES_S)
    begin_s = trio.current_time()
    for _ in range(100):
        await pacer.sending.take(4096)
    assert trio.current_time() == begin_s
    await pacer.sending.take(STEP_BYTES)
    owed_s = 100 * 4096 * SENT_PER_BYTE / LIMIT_BYTES_S
    assert trio.current_time() - begin_s == pytest.approx(owed_s, abs=0.01)


async def test_a_changed_limit_applies_within_half_a_second(
    autojump_clock: trio.testing.MockClock,
) -> None:
    speeds = itertools.chain([1000.0, 1000.0], itertools.repeat(math.inf))
    pacer = CopyPacer(lambda: next(speeds))
    begin_s = trio.current_time()
    await pacer.sending.take(STEP_BYTES)
    await pacer.sending.take(STEP_BYTES)
    assert trio.current_time() - begin_s == pytest.approx(0.5)


async def test_a_lower_limit_also_applies_beside_a_persons_transfer() -> None:
    pacer = CopyPacer(lambda: 1000.0)
    pacer.transfers = 1
    assert pacer.speed() == 1000
    assert CopyPacer().speed() == math.inf
    unlimited = CopyPacer()
    unlimited.transfers = 1
    assert unlimited.speed() == TRICKLE_BYTES_S


async def test_a_link_is_slow_as_soon_as_contents_are_requested_over_it(
    autojump_clock: trio.testing.MockClock,
) -> None:
    line, pacer = Line(), CopyPacer(lambda: LIMIT_BYTES_S)
    ends = links(line, "copy", None, None)
    for end in ends:
        end.pace(pacer)
    async with trio.open_nursery() as nursery:
        for request, speed in ((AskSpace(), LINE_BYTES_S), (WANT, LIMIT_BYTES_S)):
            nursery.start_soon(ends[0].send, request)
            assert await ends[1].receive() == request
            begin_s = trio.current_time()
            for _ in range(4):
                nursery.start_soon(ends[1].send, CHUNK)
                await ends[0].receive()
            took_s = trio.current_time() - begin_s
            assert took_s == pytest.approx(4 * limits.LEAF_BYTES / speed, rel=0.1)


async def test_a_link_can_be_closed_while_it_waits_for_its_turn(
    autojump_clock: trio.testing.MockClock,
) -> None:
    sender, receiver = links(Line(), "copy", CopyPacer(lambda: 1.0), None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(receive_until_closed, receiver)
        nursery.start_soon(send_until_closed, sender)
        await trio.sleep(1000)
        sender.close("enough")
        await receiver.aclose()


async def receive_until_closed(link: Link) -> None:
    with pytest.raises(Unavailable):
        await receive_for_ever(link)


async def send_until_closed(link: Link) -> None:
    await link.send(AskSpace())
    with pytest.raises(Unavailable, match="enough"):
        await send_for_ever(link)


async def test_copies_keep_half_of_the_line_while_images_arrive_at_both_ends(autojump_clock):
    line, pacers = Line(), (CopyPacer(), CopyPacer())
    async with trio.open_nursery() as nursery:
        for number in range(3):
            start(nursery, links(line, f"copy {number}", *pacers))
        for _ in range(20):
            for each in pacers:
                each.note_arrival()
            await trio.sleep(0.5)
        await trio.sleep(4)
        nursery.cancel_scope.cancel()
    assert 0.42 < line.bytes_s("copy", 0, 10) / LINE_BYTES_S < 0.6
    assert line.bytes_s("copy", 11, autojump_clock.current_time()) > 0.98 * LINE_BYTES_S
