"""The states of the disk, how they are logged, and a disk that does not answer."""

import threading
from pathlib import Path
from typing import NoReturn

import pytest
import structlog.testing
import trio

from meshpacs.archive import disk_monitor as module
from meshpacs.archive.archive_disk import ArchiveDisk
from meshpacs.archive.disk_monitor import SLOW_US, DiskMonitor, DiskState
from meshpacs.archive.disk_use import DiskUse
from meshpacs.archive.executor import READS, ArchiveExecutor
from meshpacs.common.disk import DiskFull, DiskReadOnly, DiskReserveReached
from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.problems import Health
from meshpacs.common.structs import replace


async def measure() -> DiskUse:
    return DiskUse(own_bytes=9 * 10**10, copies_bytes=0, cache_bytes=0, other_bytes=1, free_bytes=0)


@pytest.fixture
async def executor(tmp_path: Path) -> ArchiveExecutor:
    return await ArchiveExecutor.open(tmp_path / "archive", "ISO_IR 100")


@pytest.mark.parametrize(
    ("fault", "state"),
    [
        (DiskFull("The disk is full.", "Make room."), DiskState.FULL),
        (DiskReserveReached("There is no room.", "Make room."), DiskState.FULL),
        (DiskReadOnly("It cannot be written.", "Look."), DiskState.READ_ONLY),
        (Unavailable("It fails.", "Look."), DiskState.FAILING),
    ],
    ids=str,
)
async def test_each_change_of_the_disks_state_is_logged_once(
    executor: ArchiveExecutor, monkeypatch: pytest.MonkeyPatch, fault: MeshError, state: DiskState
) -> None:
    def fails(_disk: ArchiveDisk) -> NoReturn:
        raise fault

    watch = DiskMonitor(executor, measure)
    with structlog.testing.capture_logs() as logs:
        with monkeypatch.context() as patch:
            patch.setattr(ArchiveDisk, "check", fails)
            for _ in range(2):
                disk = await watch.check()
                assert disk.state is state
                assert disk.problem is not None
                assert disk.problem.level is Health.BROKEN
                assert fault.what in disk.problem.what
                assert disk.problem.mend == fault.mend
        for _ in range(2):
            assert (await watch.check()).state is DiskState.FINE
    assert [(line["event"], line.get("state")) for line in logs] == [
        ("disk_trouble", state.value),
        ("disk_fine", None),
    ]
    await executor.close()


async def test_a_disk_whose_free_space_cannot_be_read_is_failing(
    executor: ArchiveExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails(_disk: ArchiveDisk) -> NoReturn:
        raise Unavailable("It fails.")

    monkeypatch.setattr(ArchiveDisk, "free_bytes", fails)
    assert (await DiskMonitor(executor, measure).check()).state is DiskState.FAILING
    monkeypatch.undo()
    await executor.close()


async def test_a_slow_disk_is_reported_with_its_sync_time(
    executor: ArchiveExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ArchiveDisk, "sync_p95_us", lambda _: 2 * SLOW_US)
    disk = await DiskMonitor(executor, measure).check()
    assert (disk.state, disk.sync_p95_us) == (DiskState.SLOW, 2 * SLOW_US)
    assert disk.problem is not None
    assert disk.problem.level is Health.DEGRADED
    assert "2.0 s or more" in disk.problem.what
    await executor.close()


@pytest.mark.parametrize(
    ("pace_us", "state"), [(None, DiskState.STUCK), (2 * SLOW_US, DiskState.SLOW)]
)
async def test_a_disk_that_does_not_answer_in_time_is_stuck_or_slow(
    executor: ArchiveExecutor,
    monkeypatch: pytest.MonkeyPatch,
    pace_us: int | None,
    state: DiskState,
) -> None:
    gate = threading.Event()
    monkeypatch.setattr(module, "STUCK_S", 0.05)
    monkeypatch.setattr(ArchiveDisk, "sync_p95_us", lambda _: pace_us)
    monkeypatch.setattr(ArchiveDisk, "check", lambda _: gate.wait())
    try:
        with trio.fail_after(30):
            assert (await DiskMonitor(executor, measure).check()).state is state
    finally:
        gate.set()
    await executor.close()


async def test_checks_of_a_stuck_disk_do_not_block_reads(
    executor: ArchiveExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = threading.Event()
    monkeypatch.setattr(module, "STUCK_S", 0.01)
    monkeypatch.setattr(ArchiveDisk, "check", lambda _: gate.wait())
    watch = DiskMonitor(executor, measure)
    try:
        for _ in range(READS + 1):
            assert (await watch.check()).state is DiskState.STUCK
        with trio.fail_after(30):
            assert await executor.read(lambda: "served") == "served"
    finally:
        gate.set()
    monkeypatch.undo()
    assert (await watch.check()).state is not DiskState.STUCK
    await executor.close()


async def test_the_disk_is_checked_regularly(
    executor: ArchiveExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CHECK_INTERVAL_S", 0.0)
    looks = 0
    enough = trio.Event()

    async def check(_watch: DiskMonitor) -> None:
        nonlocal looks
        await trio.lowlevel.checkpoint()
        looks += 1
        if looks == 3:
            enough.set()

    monkeypatch.setattr(DiskMonitor, "check", check)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(DiskMonitor(executor, measure).worker.run)
        await enough.wait()
        nursery.cancel_scope.cancel()
    await executor.close()


async def test_the_problem_and_each_refusal_say_what_fills_the_disk(tmp_path: Path) -> None:
    executor = await ArchiveExecutor.open(tmp_path / "archive", "ISO_IR 100", keep_free_bytes=2**60)
    disk = await DiskMonitor(executor, measure).check()
    assert disk.state is DiskState.FULL
    assert disk.problem is not None
    assert "90 GB of own studies" in disk.problem.mend
    with pytest.raises(DiskReserveReached, match="90 GB of own studies"):
        executor.archive.disk.require_space(1, "an instance")
    await executor.close()


@pytest.mark.parametrize(
    ("part", "remedy"),
    [
        ("own_bytes", "meshpacs delete --older-than"),
        ("copies_bytes", "raise copies.space_gib"),
        ("cache_bytes", "A cached study goes"),
        ("other_bytes", "Remove other files"),
    ],
)
def test_each_part_of_the_disk_that_matters_has_its_remedy(part: str, remedy: str) -> None:
    def remedies(others: int, size: int) -> str:
        parts = dict.fromkeys(("own_bytes", "copies_bytes", "cache_bytes", "other_bytes"), others)
        return DiskUse(**parts | {part: size}, free_bytes=0).remedy

    assert remedy in remedies(100, 11)
    assert remedy not in remedies(100, 9)
    assert remedy in remedies(10**12, 2 * 10**9)


async def test_the_remedy_names_the_clinics_for_which_the_cache_waits() -> None:
    use = replace(await measure(), cache_waits_for=("Süd", "West"))
    assert "without an answer from Süd, West." in use.remedy
