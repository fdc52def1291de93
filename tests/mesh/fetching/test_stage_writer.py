"""Batches of leaves and commits, and what remains when a fetch is stopped."""

import threading
from collections.abc import Callable, Sequence
from functools import partial

import trio
import trio.testing

from meshpacs.archive.writers.staging import ReceivedLeaf, Stage
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching.stage_writer import (
    BATCH_LEAVES,
    BATCH_WAIT_S,
    CLOSE_S,
    COMMIT_INSTANCES,
    WAITING_BYTES,
    StageWriter,
)

ENTRY = InstanceEntry("1.2.3", "1.2", "1.2.1", "CT", "1.2.840.10008.1.2.1", 10, Digest(bytes(32)))
HOLDER = NodeId(bytes(32))


class Disk(Stage):
    """A stage that records the calls and their sizes."""

    def __init__(self) -> None:
        self.did: list[str] = []
        self._written = 0

    def write(self, brought: Sequence[ReceivedLeaf]) -> tuple[None, ...]:
        self._written += len(brought)
        self.did.append(f"write {len(brought)}")
        return (None,) * len(brought)

    def commit(self) -> None:
        if self._written:
            self.did.append(f"keep {self._written}")
            self._written = 0

    def close(self) -> None:
        if self._written:
            self.did.append(f"drop {self._written}")
            self._written = 0


class Transfer:
    """A stage writer, and the results that it has reported."""

    def __init__(self, nursery: trio.Nursery, *disks: Disk) -> None:
        self.disks = disks
        self.coming = True
        self.checked = 0
        self.stored = 0
        self._changed = trio.Event()
        self.complete = True
        """Whether each leaf completes its instance."""
        self.writer = StageWriter(
            disks, self._stage_of, nursery, self._on_leaf, self._on_instance, lambda _node: "Süd",
            lambda: self.coming,
        )  # fmt: skip

    def _stage_of(self, entry: InstanceEntry) -> Disk:
        return self.disks[entry.size_bytes % len(self.disks)]

    def _on_instance(self, entry: InstanceEntry, holder: NodeId, refused: object) -> None:
        assert (holder, refused) == (HOLDER, None)
        del entry
        self.stored += 1
        self._note_change()

    def _on_leaf(self, holder: NodeId, leaf: ReceivedLeaf, fault: object) -> bool:
        assert (holder, leaf.came_from, fault) == (HOLDER, "Süd", None)
        self.checked += 1
        self._note_change()
        return self.complete

    def _note_change(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            await self._changed.wait()

    async def receive(self, count: int, entry: InstanceEntry = ENTRY) -> None:
        for _ in range(count):
            await self.writer.reserve(4)
            self.writer.add(entry, 0, HOLDER, b"leaf")


async def test_leaves_are_written_in_batches_and_committed_together(
    mock_clock: trio.testing.MockClock,
) -> None:
    assert mock_clock.rate == 0
    disk = Disk()
    async with trio.open_nursery() as nursery:
        transfer = Transfer(nursery, disk)
        await transfer.receive(BATCH_LEAVES - 1)
        await trio.testing.wait_all_tasks_blocked()
        assert disk.did == []
        await transfer.receive(COMMIT_INSTANCES - BATCH_LEAVES + 1)
    full = [f"write {BATCH_LEAVES}"] * (COMMIT_INSTANCES // BATCH_LEAVES)
    assert disk.did == [*full, f"keep {COMMIT_INSTANCES}"]
    assert transfer.stored == COMMIT_INSTANCES
    assert transfer.writer.idle


async def test_the_last_leaves_are_written_at_once(mock_clock: trio.testing.MockClock) -> None:
    disk = Disk()
    began_s = mock_clock.current_time()
    async with trio.open_nursery() as nursery:
        transfer = Transfer(nursery, disk)
        await transfer.receive(2)
        await trio.testing.wait_all_tasks_blocked()
        transfer.coming = False
        await transfer.receive(1)
    assert disk.did == ["write 3", "keep 3"]
    assert transfer.stored == 3
    assert mock_clock.current_time() == began_s


async def test_leaves_do_not_wait_long_for_a_batch(mock_clock: trio.testing.MockClock) -> None:
    disk = Disk()
    async with trio.open_nursery() as nursery:
        transfer = Transfer(nursery, disk)
        for number in range(3):
            await transfer.receive(1)
            await trio.testing.wait_all_tasks_blocked()
            assert transfer.stored == number
            mock_clock.jump(BATCH_WAIT_S)
            await transfer.until(partial(lambda number: transfer.stored > number, number))
    assert disk.did == ["write 1", "keep 1"] * 3


async def test_each_stage_has_its_own_commit() -> None:
    disks = Disk(), Disk()
    async with trio.open_nursery() as nursery:
        transfer = Transfer(nursery, *disks)
        transfer.coming = False
        await transfer.receive(2)
        await transfer.receive(1, entry=ENTRY._replace(size_bytes=11))
    assert [disk.did for disk in disks] == [["write 2", "keep 2"], ["write 1", "keep 1"]]
    assert transfer.stored == 3


async def test_incomplete_instances_are_written_but_not_committed() -> None:
    disk = Disk()
    async with trio.open_nursery() as nursery:
        transfer = Transfer(nursery, disk)
        transfer.coming, transfer.complete = False, False
        await transfer.receive(1)
    assert disk.did == ["write 1"]
    assert transfer.writer.idle
    assert transfer.stored == 0


async def test_the_bytes_that_wait_to_be_written_are_limited(
    mock_clock: trio.testing.MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        writer = Transfer(nursery, Disk()).writer
        began_s = mock_clock.current_time()
        await writer.reserve(2 * WAITING_BYTES)  # one alone may always come
        with trio.move_on_after(1) as waiting:
            mock_clock.autojump_threshold = 0
            await writer.reserve(1)
        assert waiting.cancelled_caught
        assert mock_clock.current_time() == began_s + 1
        writer.release(2 * WAITING_BYTES)
        await writer.reserve(1)


class Waiting(Disk):
    """A stage on a disk that takes its time."""

    def __init__(self) -> None:
        super().__init__()
        self.may_end = threading.Event()
        self.dropped = threading.Event()
        self.keeps = 0

    def commit(self) -> None:
        self.keeps += 1
        self.may_end.wait()

    def close(self) -> None:
        super().close()
        self.dropped.set()


async def test_leaves_are_written_during_a_commit(
    mock_clock: trio.testing.MockClock,
) -> None:
    assert mock_clock.rate == 0
    disk = Waiting()
    async with trio.open_nursery() as nursery:
        try:
            transfer = Transfer(nursery, disk)
            await transfer.receive(2 * COMMIT_INSTANCES)
            await transfer.until(lambda: transfer.checked == 2 * COMMIT_INSTANCES)
            while not disk.keeps:  # its thread may not have begun
                await trio.testing.wait_all_tasks_blocked(0.001)
            await trio.testing.wait_all_tasks_blocked()
            assert transfer.stored == 0
            assert not transfer.writer.idle
            assert disk.keeps == 1
        finally:
            disk.may_end.set()
    assert disk.keeps == 2
    assert transfer.stored == 2 * COMMIT_INSTANCES
    assert transfer.writer.idle


async def test_a_stopped_fetch_closes_its_stage(
    mock_clock: trio.testing.MockClock,
) -> None:
    assert mock_clock.rate == 0
    disk = Disk()
    async with trio.open_nursery() as nursery:
        transfer = Transfer(nursery, disk)
        await transfer.receive(BATCH_LEAVES)
        await transfer.until(lambda: transfer.checked == BATCH_LEAVES)
        nursery.cancel_scope.cancel()
        await transfer.writer.aclose()
    assert disk.did == [f"write {BATCH_LEAVES}", f"drop {BATCH_LEAVES}"]


async def test_a_stopped_fetch_closes_both_stages(
    mock_clock: trio.testing.MockClock,
) -> None:
    assert mock_clock.rate == 0
    disks = Disk(), Disk()
    async with trio.open_nursery() as nursery:
        transfer = Transfer(nursery, *disks)
        await transfer.receive(BATCH_LEAVES - 1)
        await transfer.receive(1, entry=ENTRY._replace(size_bytes=11))
        await transfer.until(lambda: transfer.checked == BATCH_LEAVES)
        nursery.cancel_scope.cancel()
        await transfer.writer.aclose()
    assert [disk.did[-1] for disk in disks] == [f"drop {BATCH_LEAVES - 1}", "drop 1"]


async def test_a_stage_is_closed_after_a_disk_has_hung(
    mock_clock: trio.testing.MockClock,
) -> None:
    disk = Waiting()
    async with trio.open_nursery() as nursery:
        try:
            transfer = Transfer(nursery, disk)
            await transfer.receive(COMMIT_INSTANCES + BATCH_LEAVES)
            await transfer.until(lambda: transfer.checked == COMMIT_INSTANCES + BATCH_LEAVES)
            with trio.CancelScope(shield=True):
                nursery.cancel_scope.cancel()
                async with trio.open_nursery() as closing:
                    closing.start_soon(transfer.writer.aclose)
                    await trio.to_thread.run_sync(disk.dropped.wait)
                    await trio.testing.wait_all_tasks_blocked()
                    mock_clock.jump(CLOSE_S)
        finally:
            disk.may_end.set()
    assert disk.did[-1] == f"drop {COMMIT_INSTANCES + BATCH_LEAVES}"
