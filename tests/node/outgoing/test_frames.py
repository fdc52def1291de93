"""Frames are read in worker threads, and with few switches to them."""

import io
import threading

import pydicom

from meshpacs.node.outgoing.frames import open_frames
from tests.node.whole_nodes import local_mesh
from tests.web.sharing.clinic import STUDY, file_of


async def test_a_small_image_takes_one_switch_and_no_read_in_the_event_loop(tmp_path):
    file, switches = file_of("CT_small.dcm"), []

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
            async with open_frames(Counting(), None, entry, read, to_render=True) as frames:
                pixels = await frames.decoded(await frames.find(1))
    assert (pixels, len(switches)) == (pydicom.dcmread(io.BytesIO(file)).PixelData, 1)
