"""Instances are decoded before their turn, within a limit of memory, and keep their errors."""

from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshpacs.common.errors import Damaged, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import DECODED_AHEAD_BYTES
from meshpacs.dataset.uids import EXPLICIT_LITTLE, SYNTAX_KEYWORDS
from meshpacs.node.outgoing.data_set import in_memory
from meshpacs.node.outgoing.decode_ahead import AHEAD_INSTANCES, DecodeAhead
from meshpacs.transcoding.worker_pool import AheadMemory

JPEG_LS = SYNTAX_KEYWORDS["JPEGLSLossless"]


def entry(number, sop_class="1.2"):
    return InstanceEntry(
        sop_uid=str(number),
        series_uid="1",
        modality="CT",
        sop_class=sop_class,
        transfer_syntax=JPEG_LS,
        size_bytes=10,
        root=Digest(bytes(32)),
    )


ENTRIES = [entry(number) for number in range(8)]


class Study:
    """Decodes an instance to 40 bytes with its number, unless `sizes` has another size."""

    def __init__(self, free_bytes=DECODED_AHEAD_BYTES):
        self.ahead_memory = AheadMemory()
        self.ahead_memory.free_bytes = free_bytes
        self.decoded = []
        self.sizes = {}
        self.damaged = set()
        self.counted = 0

    async def correction(self):
        return ()

    all_labels = correction

    @asynccontextmanager
    async def converted(self, entry, syntax):
        number = int(entry.sop_uid)
        self.decoded.append(number)
        await trio.lowlevel.checkpoint()
        if number in self.damaged:
            raise (Damaged if self.decoded.count(number) == 1 else Unavailable)("It is damaged.")
        self.counted += 1
        try:
            yield bytes([number]) * self.sizes.get(number, 40)
        finally:
            self.counted -= 1

    @asynccontextmanager
    async def data_set(self, entry, syntax, *, even):
        async with self.converted(entry, syntax) as data:
            yield in_memory(data)


@asynccontextmanager
async def retrieval(study, entries=ENTRIES):
    """Gives a function that gets an instance. Afterwards all memory must be free again."""

    async def get(number, syntax=EXPLICIT_LITTLE):
        following = entries[number + 1 :]
        async with ahead.data_set(entries[number], syntax, following, even=False) as data_set:
            await wait_all_tasks_blocked()
            data = b"".join(data_set.pieces)
        await wait_all_tasks_blocked()
        return data

    free_bytes = study.ahead_memory.free_bytes
    ahead = DecodeAhead(study)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ahead.run)
        await wait_all_tasks_blocked()
        yield get
        nursery.cancel_scope.cancel()
    assert study.ahead_memory.free_bytes == free_bytes


async def test_the_next_instances_are_decoded_ahead_and_each_only_once():
    async with retrieval(study := Study()) as get:
        assert await get(0) == bytes(40)
        assert sorted(study.decoded) == list(range(1 + AHEAD_INSTANCES))
        assert study.counted == 0  # waiting results keep no other conversion from running
        for number in range(1, 8):
            assert await get(number) == bytes([number]) * 40
        assert sorted(study.decoded) == list(range(8))
        assert study.ahead_memory.free_bytes == DECODED_AHEAD_BYTES


async def test_only_as_many_are_begun_as_their_decoded_size_allows():
    async with retrieval(study := Study(free_bytes=90)) as get:
        await get(0)
        assert sorted(study.decoded) == [0, 1, 2]
        assert study.ahead_memory.free_bytes == 10


async def test_a_result_that_is_too_large_to_wait_is_decoded_again_in_its_turn():
    study = Study(free_bytes=200)
    study.sizes[1] = 201
    async with retrieval(study) as get:
        await get(0)
        assert study.ahead_memory.free_bytes >= 0
        assert await get(1) == b"\1" * 201
        assert study.decoded.count(1) == 2


async def test_damage_that_is_found_ahead_is_raised_for_its_instance():
    study = Study()
    study.damaged.add(1)
    async with retrieval(study) as get:
        await get(0)
        with pytest.raises(Damaged):
            await get(1)
        study.damaged.clear()
        assert await get(1) == b"\1" * 40


async def test_results_for_skipped_instances_are_dropped():
    async with retrieval(study := Study()) as get:
        await get(0)
        await get(7)
        assert study.ahead_memory.free_bytes == DECODED_AHEAD_BYTES


async def test_instances_that_may_be_sent_as_stored_are_not_decoded():
    async with retrieval(study := Study(), [entry(0), entry(1, sop_class="1.3")]) as get:
        await get(0)
        assert study.decoded == [0]
    async with retrieval(study := Study()) as get:
        await get(0, JPEG_LS)
        assert study.decoded == [0]
