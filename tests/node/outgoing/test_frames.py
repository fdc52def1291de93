"""Frames are read in worker threads, and with few switches to them."""

import io
import threading
from types import SimpleNamespace

import pydicom
import trio
from pydicom.encaps import encapsulate

from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.uids import SYNTAX_KEYWORDS
from meshpacs.node.outgoing.frames import open_frames
from meshpacs.transcoding.worker_pool import DecoderPool, Transcoder
from tests.node.whole_nodes import local_mesh
from tests.web.sharing.clinic import STUDY, file_of


async def test_a_small_image_takes_one_switch_and_no_read_in_the_event_loop(tmp_path):
    file, switches, transcoder = file_of("CT_small.dcm"), [], Transcoder(DecoderPool())

    class Counting:
        async def read(self, work):
            switches.append(work)
            return await node.context.executor.read(work)

    def read(offset, count):
        assert threading.current_thread() is not threading.main_thread()
        return source.study.reader(entry)(offset, count)

    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.take_in(tmp_path / "in", {"ct": file})
        async with node.service.retrievals.retrieve(STUDY) as source:
            (entry,) = await source.entries()
            async with open_frames(Counting(), transcoder, entry, read, to_render=True) as frames:
                pixels = await frames.decoded(await frames.find(1))
    assert (pixels, len(switches)) == (pydicom.dcmread(io.BytesIO(file)).PixelData, 1)


async def test_frames_without_an_offset_table_are_searched_once_for_each_content():
    transcoder, syntax = Transcoder(DecoderPool()), SYNTAX_KEYWORDS["JPEGBaseline8Bit"]
    executor = SimpleNamespace(read=trio.to_thread.run_sync)

    async def reads_for_a_frame(frame_bytes):
        image, out, reads = pydicom.Dataset(), io.BytesIO(), []
        stored = [bytes([number]) * frame_bytes for number in range(100)]
        image.NumberOfFrames = len(stored)
        image.add_new("PixelData", "OB", encapsulate(stored, has_bot=False))
        image["PixelData"].is_undefined_length = True
        image.save_as(out, implicit_vr=False, little_endian=True)
        data = out.getvalue()
        entry = InstanceEntry(*["1.2"] * len(InstanceEntry._fields))._replace(
            transfer_syntax=syntax, size_bytes=len(data), root=frame_bytes.to_bytes(32)
        )

        def read(offset, count):
            reads.append(offset)
            return data[offset : offset + count]

        async with open_frames(executor, transcoder, entry, read, to_render=False) as frames:
            assert await frames.stored(await frames.find(50), 0, frame_bytes) == stored[49]
        return len(reads)

    assert await reads_for_a_frame(20_000) > 100
    assert await reads_for_a_frame(20_000) == 2
    assert await reads_for_a_frame(30_000) > 100, "another version with the same UID"
