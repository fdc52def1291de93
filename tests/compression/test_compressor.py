"""The choice of a codec, and compressed fetches between nodes with real archives."""

import os
import random
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import replace
from meshpacs.compression import compressor as module
from meshpacs.compression.codecs import Codec, Undecodable, zstd
from meshpacs.compression.compressor import ZSTD_CODECS, Codecs, Compressor
from meshpacs.compression.speed import Speed
from meshpacs.mesh.fetching import bulk_server
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.protocol.codec import decode
from meshpacs.mesh.protocol.messages import Chunk, CompressedChunk, WantChunks
from meshpacs.transcoding.worker import NICE
from tests.compression.pixels import pixels
from tests.mesh.fetching.fetch_nodes import FetchNode, fetch_nodes, instance
from tests.mesh.fetching.memory_link import SampleSource, pipe

ALL = (*ZSTD_CODECS, Codec.JPEG_LS)
SLOW, GIGABIT = 250_000, 118_000_000
SLICE = pixels(256, 256)


def image(number: int, rows: int = 64) -> bytes:
    values = pixels(rows, 512, seed=number)
    return instance(number, size=len(values))[: -len(values)] + values


@asynccontextmanager
async def running_codecs() -> AsyncIterator[Codecs]:
    """Codecs whose process for JPEG-LS has started, or has failed to."""
    async with trio.open_nursery() as nursery:
        codecs = Codecs(lambda: nursery)
        await codecs.zstd(SLICE)
        assert codecs.ready == ZSTD_CODECS, "the first chunk has not waited"
    try:
        yield codecs
    finally:
        with trio.move_on_after(5, shield=True):
            await codecs.close()


def use(codecs: Codecs, *nodes: FetchNode) -> None:
    for node in nodes:
        node.serving._codecs = codecs
        node.fetcher._services = replace(node.fetcher._services, codecs=codecs)


async def answer(request: WantChunks, data: bytes) -> object:
    source, (mine, theirs) = SampleSource(data), pipe()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bulk_server.answer_requests, theirs, source)
        await mine.send(replace(request, ranges=((*source.data, 0, 1),)))
        received = await mine.receive()
        nursery.cancel_scope.cancel()
    return type(received)


async def test_a_sender_compresses_only_what_gains_for_who_offers_it_on_a_slow_or_new_line() -> (
    None
):
    assert await answer(WantChunks(1, (), ALL, SLOW), SLICE) is CompressedChunk
    assert await answer(WantChunks(1, (), (*ALL, 99), 0), SLICE) is CompressedChunk
    assert await answer(WantChunks(1, (), ALL, GIGABIT), SLICE) is Chunk
    assert await answer(WantChunks(1, (), ALL, SLOW), random.Random(1).randbytes(9000)) is Chunk
    of_older_releases = decode(bytes([WantChunks.TYPE]) + b"\x92\x01\x90")
    assert await answer(of_older_releases, SLICE) is Chunk


@pytest.mark.expensive
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no niceness")
def test_the_process_for_chunks_yields_the_processor_to_the_node() -> None:
    code = "import os, meshpacs.compression.worker as w; w.serve(); os._exit(os.nice(0))"
    ended = subprocess.run([sys.executable, "-c", code], input=b"", check=False)
    assert ended.returncode == min(os.nice(0) + NICE, 19)


async def test_a_host_whose_zstd_is_slow_compresses_only_for_slower_lines() -> None:
    codecs = Codecs()
    assert Compressor(codecs).gains(ALL, 12_000_000)
    codecs.zstd_speed.add(20_000_000, 1.0)
    assert not Compressor(codecs).gains(ALL, 12_000_000)


async def test_a_codec_that_was_not_offered_breaks_the_protocol() -> None:
    mine, theirs = pipe()
    client, root = BulkClient(mine), bytes(32)
    await client.want_chunks([(root, 0, 1)], ZSTD_CODECS)
    await theirs.send(CompressedChunk(1, root, 0, Codec.JPEG_LS, b"x"))
    with pytest.raises(PeerFault, match="not offered"):
        await client.next()


async def test_a_study_comes_compressed_and_is_stored_with_the_same_bytes(
    tmp_path: Path, sent: Counter[int]
) -> None:
    async with fetch_nodes(tmp_path, "anna", "bert") as nodes:
        anna, bert = nodes
        anna.take(image(1), image(2, rows=2100), instance(3, size=50_000))
        done = await bert.fetch()
        assert sent == {Codec.BYTE_PLANES: 4, Codec.NONE: 1}
        assert done.bytes == sum(entry.size_bytes for entry in anna.entries())
        assert bert.entries() == anna.entries()
        assert bert.blamed == []


@pytest.mark.parametrize("size", [0, 3 * LEAF_BYTES], ids=["wrong bytes", "false size"])
async def test_a_bad_compressed_chunk_counts_against_its_sender_and_is_asked_elsewhere(
    tmp_path: Path, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Hostile(Codecs):
        async def zstd(self, chunk: Any, _dictionary: Any) -> tuple[Codec, bytes]:
            return Codec.ZSTD, zstd.compress(bytes(size or len(chunk)))

    async with fetch_nodes(tmp_path, "anna", "bert", "carl") as nodes:
        anna, bert, carl = nodes
        anna.take(image(1), image(2))
        await bert.fetch()
        use(Hostile(), anna)
        monkeypatch.setattr("meshpacs.mesh.fetching.fetch.WINDOW_BYTES", 1)  # a chunk from each
        done = await carl.fetch()
        assert done.from_members == {bert.node: 2}
        assert {node for node, _ in carl.blamed} == {anna.node}
        assert carl.entries() == anna.entries()


async def test_jpeg_ls_is_used_if_both_sides_run_it_and_the_line_is_known_to_be_slower(
    tmp_path: Path, sent: Counter[int]
) -> None:
    async with running_codecs() as codecs, fetch_nodes(tmp_path, "anna", "bert", "carl") as nodes:
        anna, bert, carl = nodes
        use(codecs, anna, bert)
        anna.take(image(1, rows=256))
        await bert.fetch()
        assert sent == {Codec.JPEG_LS: 1}
        await carl.fetch()
        assert sent == {Codec.JPEG_LS: 1, Codec.BYTE_PLANES: 1}
        assert bert.entries() == carl.entries() == anna.entries()
        for line in (0, 60_000_000):
            codecs.jpeg_ls_speed = Speed(20_000_000)
            assert (await Compressor(codecs).compress(SLICE, ALL, line))[0] is Codec.BYTE_PLANES
        async with codecs._turn:  # another link's job
            assert (await Compressor(codecs).compress(SLICE, ALL, SLOW))[0] is Codec.BYTE_PLANES
        codecs._is_busy = lambda: True  # a modality sends images
        assert (codecs.ready, await codecs.jpeg_ls(SLICE)) == (ZSTD_CODECS, b"")


async def test_a_slow_jpeg_ls_is_used_only_while_the_line_has_enough_to_carry(
    mock_clock: Any,
) -> None:
    class Slow(Codecs):
        async def jpeg_ls(self, chunk: Any) -> bytes:
            return b"scan"

    codecs = Slow()
    codecs.jpeg_ls_speed = Speed(SLOW - 1)
    compressor = Compressor(codecs)
    chosen = [(await compressor.compress(SLICE, ALL, SLOW))[0] for _ in range(8)]
    assert (chosen[0], chosen[-1]) == (Codec.BYTE_PLANES, Codec.JPEG_LS)
    mock_clock.jump(10)
    assert (await compressor.compress(SLICE, ALL, SLOW))[0] is Codec.BYTE_PLANES


async def test_a_damaged_scan_is_refused_or_has_the_size_of_the_chunk() -> None:
    async with running_codecs() as codecs:
        data, draw = bytes(await codecs.jpeg_ls(SLICE)), random.Random(1)
        other_frame = b"\xff\xd9\xff\xd8\xff\xf7\x00\x0b\x10\xff\xff\xff\xff\x01\x01\x11\x00"
        for new in (other_frame, b"\xff" * 9, bytes(400), *(draw.randbytes(4) for _ in range(20))):
            at = draw.randrange(15, len(data) - len(new))
            try:
                changed = data[:at] + new + data[at + len(new) :]
                assert len(await codecs.decode(Codec.JPEG_LS, changed, len(SLICE))) == len(SLICE)
            except (Undecodable, Unavailable):
                pass


async def test_when_a_process_fails_zstd_is_used_and_nobody_is_blamed(
    tmp_path: Path, sent: Counter[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_codecs() as working, fetch_nodes(tmp_path, "anna", "bert") as nodes:
        anna, bert = nodes
        monkeypatch.setattr(module, "COMMAND", (sys.executable, "-S", "-c", ""))
        failing, failing_sender = Codecs(), Codecs()
        failing._answered_s = failing_sender._answered_s = trio.current_time()
        use(working, anna)
        use(failing, bert)
        anna.take(image(1, rows=256))
        await bert.fetch()
        assert sent == {Codec.JPEG_LS: 1, Codec.BYTE_PLANES: 1}
        assert (bert.entries(), bert.blamed) == (anna.entries(), [])
        assert (await Compressor(failing_sender).compress(SLICE, ALL, SLOW))[0] is Codec.BYTE_PLANES
        assert failing.ready == failing_sender.ready == ZSTD_CODECS
