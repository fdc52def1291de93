"""A transfer lasts as long as its bytes move, at both ends, and ends if they only trickle."""

import random
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trio.testing

from meshpacs.archive.index.search import START
from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.limits import LEAF_BYTES, MAX_BULK_LINKS, MAX_FRAME_BYTES
from meshpacs.mesh.fetching import row_pages
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.fetching.bulk_server import (
    COPY_STALL_S,
    IDLE_S,
    STALL_S,
    PackedPage,
    answer_requests,
)
from meshpacs.mesh.fetching.metadata_client import request_metadata
from meshpacs.mesh.protocol.answers import Rows
from meshpacs.mesh.protocol.codec import pack
from meshpacs.mesh.protocol.messages import Chunk, LinkPurpose
from meshpacs.mesh.transport.encrypted_stream import WAKING_S, EncryptedStream
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.noise import Cipher
from meshpacs.mesh.transport.pacing.pacer import TRICKLE_BYTES_S, CopyPacer, LinkPacer
from meshpacs.mesh.transport.stalls import LEAST_BYTES_S, unless_stalled
from meshpacs.query.query import Level, Query, Row
from tests.mesh.fetching.memory_link import SampleSource, contents
from tests.mesh.transport.test_link import pair

IMAGE = random.Random(1).randbytes(LEAF_BYTES)
ROOT = contents(IMAGE)[0]
ROWS = tuple(Row({0x0010_4000: (f"{number:0200}",)}, ()) for number in range(1000))
SHARE_BYTES_S = 125_000 // MAX_BULK_LINKS
"""What each link gets of 1 Mbit/s."""


class Source(SampleSource):
    def __init__(self) -> None:
        super().__init__(IMAGE)
        self.pages[START] = PackedPage((pack(Rows(ROWS)),), START, truncated=False)

    async def metadata(self, study: str, series: str) -> bytes:
        return IMAGE


class SlowLine:
    """A link to a holder whose writes return at once, and wait in its system's buffer."""

    def __init__(self, bytes_s: int) -> None:
        self.bytes_s = bytes_s
        self.closed_s = None
        """When the holder has closed the link."""
        self.link, self.holder, _ = pair(LinkPurpose.BULK, streams=self._streams)

    def _streams(self) -> tuple[trio.StapledStream, trio.StapledStream]:
        up = trio.testing.memory_stream_one_way_pair()
        self._buffer = trio.testing.MemorySendStream()
        self._arrived = trio.testing.MemoryReceiveStream()
        return trio.StapledStream(up[0], self._arrived), trio.StapledStream(self._buffer, up[1])

    async def carry(self) -> None:
        while True:
            await trio.sleep(1)
            if self.bytes_s:
                self._arrived.put_data(await self._buffer.get_data(self.bytes_s))

    async def serve(self) -> None:
        await answer_requests(self.holder, Source())
        self.closed_s = trio.current_time()


@asynccontextmanager
async def slow_line(bytes_s: int) -> AsyncIterator[SlowLine]:
    line = SlowLine(bytes_s)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(line.carry)
        nursery.start_soon(line.serve)
        yield line
        nursery.cancel_scope.cancel()


async def fetch_image(link: Link, stall_s: float = STALL_S) -> bytes:
    client = BulkClient(link, stall_s)
    await client.want_chunks([(ROOT, 0, 1)])
    return bytes((await client.next()).data)


async def fetch_rows(link: Link) -> tuple[Row, ...]:
    async def dial() -> Link:
        return link

    return (await row_pages.RowPages(dial, Query(Level.STUDY)).next()).rows


@pytest.mark.parametrize(
    ("fetch", "expected"),
    [
        (fetch_image, IMAGE),
        (partial(request_metadata, study_uid="1.2", series=["1.2.3"]), [IMAGE]),
        (fetch_rows, ROWS),
    ],
    ids=["image", "metadata", "rows"],
)
async def test_an_answer_may_take_as_long_as_its_bytes_arrive(
    autojump_clock, fetch, expected
) -> None:
    async with slow_line(SHARE_BYTES_S) as line:
        assert await fetch(line.link) == expected
    assert line.link.meter.last_heard_s > 2 * STALL_S


async def test_a_holder_that_trickles_is_given_up(autojump_clock) -> None:
    async with slow_line(LEAST_BYTES_S // 2) as line:
        with pytest.raises(Unavailable, match=r"Less than 100 bytes a second .* for 20 s"):
            await fetch_image(line.link)
    assert trio.current_time() == STALL_S


async def test_a_holder_that_stops_within_a_chunk_is_given_up_soon(autojump_clock) -> None:
    async def stop(line: SlowLine) -> None:
        await trio.sleep(50)
        line.bytes_s = 0

    async with slow_line(SHARE_BYTES_S) as line, trio.open_nursery() as nursery:
        nursery.start_soon(stop, line)
        with pytest.raises(Unavailable, match="No data has been transferred for 20 s"):
            await fetch_image(line.link)
    assert trio.current_time() == pytest.approx(50 + STALL_S, abs=1)


async def test_unknown_messages_are_no_progress(autojump_clock) -> None:
    mine, theirs, _ = pair(LinkPurpose.BULK)

    async def chatter() -> None:
        for _ in range(100):
            await theirs._channel.send([(b"\xff" + bytes(10_000),)])
            await trio.sleep(0.7)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(chatter)
        with pytest.raises(Unavailable, match="has been transferred"):
            await fetch_image(mine)
        assert trio.current_time() == STALL_S


async def test_a_page_of_rows_has_a_limit(autojump_clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_pages, "MAX_ROW_PAGE_BYTES", 100_000)
    async with slow_line(LEAF_BYTES) as line:
        with pytest.raises(PeerFault, match="larger than"):
            await fetch_rows(line.link)


async def test_the_holder_is_idle_only_once_its_buffer_is_empty(
    autojump_clock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with slow_line(SHARE_BYTES_S) as line:
        arrived = property(lambda _: line.link.meter.bytes_in)
        holder = type("HoldersStream", (EncryptedStream,), {"delivered_bytes": arrived})
        monkeypatch.setattr(line.holder._channel, "__class__", holder)
        await fetch_image(line.link)
        arrived_s = trio.current_time()
        await trio.sleep(2 * IDLE_S)
    assert arrived_s > 2 * IDLE_S
    assert line.closed_s == pytest.approx(arrived_s + IDLE_S, abs=IDLE_S / 10)


async def test_the_holder_waits_for_a_slow_write(autojump_clock) -> None:
    mine, theirs, _ = pair(LinkPurpose.BULK)
    theirs.pace(CopyPacer(lambda: 2 * SHARE_BYTES_S))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, Source())
        assert await fetch_image(mine) == IMAGE
        nursery.cancel_scope.cancel()
    assert trio.current_time() > 6 * STALL_S


async def test_all_paced_links_survive_the_lowest_speed(autojump_clock) -> None:
    pacer = CopyPacer(lambda: TRICKLE_BYTES_S)
    chunk = Chunk(1, ROOT, 0, IMAGE[: LEAF_BYTES // 3])

    async def copy() -> None:
        mine, theirs, _ = pair(LinkPurpose.COPIES)
        theirs._channel.pace(LinkPacer(pacer, theirs.peer))
        nursery.start_soon(theirs.send, chunk)
        async with unless_stalled(mine, COPY_STALL_S):
            assert await mine.receive() == chunk

    async with trio.open_nursery() as nursery:
        for _ in range(MAX_BULK_LINKS):
            nursery.start_soon(copy)
    assert trio.current_time() > COPY_STALL_S


@asynccontextmanager
async def bulk_stream() -> AsyncIterator[tuple[EncryptedStream, trio.SocketStream]]:
    """A stream over loopback, and its other end."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with (
        listener,
        await trio.testing.open_stream_to_socket_listener(listener) as near,
        await listener.accept() as far,
    ):
        ciphers = Cipher(bytes(32)), Cipher(bytes(32))
        stream = EncryptedStream(near, *ciphers, limit_bytes=MAX_FRAME_BYTES)
        stream.optimise_for_bulk()
        yield stream, far


async def test_a_few_bytes_of_a_large_record_are_counted_in_time(autojump_clock) -> None:
    async with bulk_stream() as (stream, far), trio.open_nursery() as nursery:
        nursery.start_soon(stream.receive)
        for _ in range(2):
            await far.send_all(b"\xff" * 500)
            await trio.sleep(3 * WAKING_S)
        assert stream.bytes_in == 1000
        nursery.cancel_scope.cancel()


async def test_bytes_in_the_systems_buffer_are_not_delivered(autojump_clock) -> None:
    async with bulk_stream() as (stream, _far):
        with trio.move_on_after(1):
            await stream.send([(IMAGE,)] * 16)
        assert 0 < stream.delivered_bytes <= stream.bytes_out < 16 * len(IMAGE)
        assert (stream.delivered_bytes < stream.bytes_out) == (sys.platform == "linux")
