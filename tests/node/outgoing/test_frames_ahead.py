"""A viewer's next images are read ahead, but sent only as the gate and the index allow."""

import io
from collections import Counter
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pydicom
import pytest
import trio

from meshpacs.archive.files.blob_store import BlobName
from meshpacs.common import limits
from meshpacs.common.errors import Damaged
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.node.outgoing.entry_cache import SINGLE_LOOKUPS, EntryCache
from meshpacs.node.outgoing.frames_ahead import AHEAD_IMAGES, FramesAhead
from testbed.images import SMALL_SIDE, Study, slices
from tests.node.whole_nodes import local_mesh

COUNT = 60


class Viewer:
    """Requests the images of a series that is only a list."""

    def __init__(self):
        self.series = [Entry(number) for number in range(COUNT)]
        entries = SimpleNamespace(_places={e: (self.series, e.number) for e in self.series})
        entries.neighbours = lambda entry, step: EntryCache.neighbours(entries, entry, step)
        self.stamp, self.switches, self.reads, self.faults = 0, 0, Counter(), {}
        self.ahead = FramesAhead(entries, lambda: self.stamp)

    async def read(self, entries):
        self.switches += 1
        self.reads.update(entry.number for entry in entries)
        await trio.sleep(1)
        return {entry: self.faults.get(entry.number, entry) for entry in entries}

    async def request(self, number):
        entry = self.series[number]
        found = await self.ahead.take(entry, self.read) or (await self.read([entry]))[entry]
        assert found is entry


class Entry:
    size_bytes, transfer_syntax = 100, ""

    def __init__(self, number):
        self.number = number


@pytest.mark.parametrize("connections", [1, 6])
@pytest.mark.parametrize(
    "order",
    [range(COUNT), range(COUNT)[::-1], sorted(range(COUNT), key=lambda at: abs(at - COUNT // 2))],
    ids=["forwards", "backwards", "outwards"],
)
async def test_scrolling_reads_each_image_once_in_few_switches(autojump_clock, order, connections):
    viewer, waiting = Viewer(), iter(order)

    async def connection():
        for number in waiting:
            await viewer.request(number)

    async with trio.open_nursery() as nursery:
        for _ in range(connections):
            nursery.start_soon(connection)
    assert viewer.reads == Counter(order)
    assert viewer.switches <= COUNT // AHEAD_IMAGES + 2


async def test_jumps_read_nothing_ahead(autojump_clock):
    viewer = Viewer()
    for number in (30, 10, 50, 20):
        await viewer.request(number)
    assert viewer.reads.total() == 4


async def test_a_decision_drops_the_images_and_their_memory_is_bounded(autojump_clock, monkeypatch):
    monkeypatch.setattr(limits, "FRAMES_AHEAD_BYTES", 5 * Entry.size_bytes)
    viewer = Viewer()
    await viewer.request(0)
    await viewer.request(1)
    assert len(viewer.ahead._images.values()) == 5
    viewer.stamp += 1
    assert not viewer.ahead._images.values()


async def test_a_fault_reaches_only_the_request_for_its_image(autojump_clock):
    viewer = Viewer()
    viewer.faults[3] = Damaged("Its bytes have changed.")
    for number in (0, 1, 2, 4):
        await viewer.request(number)
    with pytest.raises(Damaged):
        await viewer.request(3)


async def test_a_request_reads_its_image_if_the_reading_one_is_cancelled(autojump_clock):
    viewer = Viewer()
    await viewer.request(0)
    async with trio.open_nursery() as nursery:

        async def later():
            await trio.sleep(0.1)
            await viewer.request(2)

        nursery.start_soon(later)
        with trio.move_on_after(0.5):
            await viewer.request(1)
    assert viewer.reads[2] == 2


@asynccontextmanager
async def viewing(folder):
    """A node with a series. `scroll` returns the first image that was read ahead."""
    study = Study(0)
    files = dict(enumerate(slices(study, SINGLE_LOOKUPS + 6, side=SMALL_SIDE), 1))

    async def frame(number):
        uids = frozenset({study.instance_uid(number)})
        async with retrievals.retrieve(study.uid, instances=uids, viewing=True) as source:
            (entry,) = await source.entries()
            async with source.study.frames(entry) as frames:
                pixels = await frames.decoded(await frames.find(1))
        assert pixels == pydicom.dcmread(io.BytesIO(files[number])).PixelData

    async def scroll():
        for _ in range(20):  # background work may invalidate the caches
            for number in range(1, SINGLE_LOOKUPS + 2):
                await frame(number)
                if retrievals._frames_ahead._images.values():
                    return number + 1
        return pytest.fail("Nothing is read ahead.")

    async with local_mesh(folder) as mesh:
        node = await mesh.founder()
        await node.take_in(folder / "in", {str(name): file for name, file in files.items()})
        retrievals = node.service.retrievals
        yield SimpleNamespace(node=node, study=study, frame=frame, scroll=scroll)


@pytest.mark.parametrize("decision", [None, "erasure", "deletion", "gate"])
async def test_decisions_apply_to_an_image_that_was_read_ahead(tmp_path, decision):
    async with viewing(tmp_path) as view:
        service, uid = view.node.service, view.study.uid
        number = await view.scroll()

        async def withhold(_recipient):
            return {uid}

        match decision:
            case None:
                await view.frame(number)
                return
            case "erasure":
                instances = [view.study.instance_uid(number)]
                await service.erasures.erase(uid, "faulty", instances=instances, confirmed=True)
            case "deletion":
                await service.deletion.delete(uid, even_if_last=True, confirmed=True)
            case "gate":
                service.gate.rules = service.gate.rules._replace(decisions=withhold)
        assert decision == "gate" or not service.retrievals._frames_ahead._images.values()
        with pytest.raises(NoHolderFound):
            await view.frame(number)


async def test_a_damaged_image_is_not_read_ahead(tmp_path):
    async with viewing(tmp_path) as view:
        archive, last = view.node.context.archive, SINGLE_LOOKUPS + 6
        entry = archive.series_in_order(view.study.uid, view.study.series_uid)[-1]
        assert entry.sop_uid == view.study.instance_uid(last)
        path = archive._storage.blobs.path(
            BlobName(entry.root, entry.transfer_syntax, fetched=False)
        )
        path.write_bytes(path.read_bytes()[:-4] + b"fail")
        for number in range(1, last):
            await view.frame(number)
        with pytest.raises((Damaged, NoHolderFound)):
            await view.frame(last)
