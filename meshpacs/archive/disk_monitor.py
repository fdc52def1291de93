"""Checks the archive's disk: is it fine, low, full, read-only, failing, slow, stuck or
missing?

Every check writes a little, so that a repaired disk is reported as fine at the next one. It runs in
a worker thread, and no caller waits longer than `STUCK_S` for it.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import StrEnum

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.disk_use import INDEX_REMEDY, UNMEASURED, DiskUse
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.archive.files.folder_id import ArchiveMissing
from meshpacs.common.disk import DiskFull, DiskReadOnly
from meshpacs.common.errors import MeshError
from meshpacs.common.limits import MIB
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, Mutable, replace
from meshpacs.common.workers import Worker

LOW_DISK_BYTES = 1024**3
"""Space for instances below which the disk is low: about four large CT studies."""

CACHE_YIELDS_BYTES = 2 * LOW_DISK_BYTES
"""Space for instances that caches shrink to keep free, so that copies and priors still fit."""

MEASURE_S = 3.0
"""Seconds that measuring the use of a low disk may take."""

CHECK_INTERVAL_S = 15.0
"""Seconds between two checks, so that an operator is warned within a minute."""

STUCK_S = 8.0
"""Seconds that a check may take; less than the 15 s after which a command gives up."""

SLOW_US = 1_000_000
"""A disk is slow if the 95th percentile of its syncs reaches this.

Hard disks were seen to take 10 to 30 ms, and a few hundred when other programs were using them too.
"""


class DiskState(StrEnum):
    """State of the archive's disk."""

    FINE = "fine"
    LOW = "low"
    """The disk is almost full."""
    SLOW = "slow"
    FULL = "full"
    """No instances are accepted; everything else works."""
    READ_ONLY = "read-only"
    FAILING = "failing"
    STUCK = "stuck"
    """The disk does not answer."""
    MISSING = "missing"
    """The archive's disk is not mounted, or is not the one that this node has used."""


class Disk(Frozen):
    """The result of a disk check."""

    state: DiskState
    free_bytes: int = 0
    sync_p95_us: int | None = None
    problem: Problem | None = None
    lacks_space: bool = False
    """Whether the problem is that the disk of the images is low or full."""


class LastCheck(Mutable):
    """The result of the last check, for parts that neither check nor measure the disk."""

    state: DiskState


class DiskMonitor:
    """Checks the disk regularly and on request, and logs when its state changes."""

    def __init__(
        self, executor: ArchiveExecutor, measure: Callable[[], Awaitable[DiskUse]]
    ) -> None:
        """Assume that the disk is fine until the first check."""
        self._measure = measure
        self._executor = executor
        self.last = LastCheck(DiskState.FINE)
        self.worker = Worker("disk_monitor", self.check, CHECK_INTERVAL_S)

    @property
    def is_failing(self) -> bool:
        """Whether the last check found the disk in a state in which background work would fail."""
        return self.last.state not in (DiskState.FINE, DiskState.LOW, DiskState.SLOW)

    async def check(self) -> Disk:
        """Check the disk now."""
        archive = self._executor.archive
        disk = _no_answer(archive)
        with trio.move_on_after(STUCK_S):
            disk = await self._executor.check_disk(lambda: _check(archive))
        if disk.lacks_space and disk.problem is not None:
            use = await self.use()
            remedy = UNMEASURED if use is None else use.remedy
            archive.disk.set_remedy(remedy)
            disk = replace(disk, problem=replace(disk.problem, mend=remedy))
        elif disk.state is DiskState.FINE:
            archive.disk.set_remedy(UNMEASURED)
        if disk.state is not self.last.state:
            self.last.state = disk.state
            free_mib = disk.free_bytes // MIB
            if disk.problem is None:
                log.info("disk_fine", free_mib=free_mib)
            else:
                log.warning(
                    "disk_trouble",
                    state=disk.state.value,
                    what=disk.problem.what,
                    mend=disk.problem.mend,
                    free_mib=free_mib,
                )
        return disk

    async def use(self) -> DiskUse | None:
        """What fills the disk; None if it fails or is too slow, which `check` reports."""
        with trio.move_on_after(MEASURE_S), suppress(MeshError):
            return await self._measure()
        return None


def _check(archive: Archive) -> Disk:
    """Measure the free space and try a write. Runs in a worker thread."""
    sync_us = archive.disk.sync_p95_us()
    try:
        archive.check_folder()
    except ArchiveMissing as fault:
        problem = Problem(Health.BROKEN, fault.what, fault.mend)
        return Disk(DiskState.MISSING, 0, sync_us, problem)
    except MeshError:
        pass  # the write below fails, too
    archive.disk.maintain_free_space()
    try:
        free = archive.disk.free_bytes()
        of_index = archive.disk.index_free_bytes()
    except MeshError as fault:
        return Disk(DiskState.FAILING, 0, sync_us, Problem(Health.BROKEN, fault.what, fault.mend))
    is_low = free < archive.disk.keep_free_bytes + LOW_DISK_BYTES
    try:
        archive.disk.check()
    except MeshError as fault:
        match fault:
            case DiskFull():
                state = DiskState.FULL
            case DiskReadOnly():
                state = DiskState.READ_ONLY
            case _:
                state = DiskState.FAILING
        what = "No images can be stored. {cause}"
        problem = Problem(Health.BROKEN, what, fault.mend).format(cause=fault.what)
        return Disk(state, free, sync_us, problem, lacks_space=is_low and state is DiskState.FULL)
    if sync_us is not None and sync_us >= SLOW_US:
        return Disk(DiskState.SLOW, free, sync_us, _slow(sync_us))
    if is_low:
        left = max(0, free - archive.disk.keep_free_bytes) // MIB
        problem = Problem(
            Health.DEGRADED,
            "Only {left} MiB more can be stored: {n} MiB are free on the archive's disk, of which "
            "{m} are kept for the node itself.",
            UNMEASURED,
        ).format(left=left, n=free // MIB, m=archive.disk.keep_free_bytes // MIB)
        return Disk(DiskState.LOW, free, sync_us, problem, lacks_space=True)
    if of_index < archive.disk.keep_free_bytes + LOW_DISK_BYTES:
        problem = Problem(
            Health.DEGRADED, "Only {n} MiB are free on the disk of the index.", INDEX_REMEDY
        ).format(n=of_index // MIB)
        return Disk(DiskState.LOW, free, sync_us, problem)
    return Disk(DiskState.FINE, free, sync_us)


def _no_answer(archive: Archive) -> Disk:
    """The result for a disk that does not answer in time."""
    sync_us = archive.disk.sync_p95_us()
    if sync_us is not None and sync_us >= SLOW_US:
        return Disk(DiskState.SLOW, 0, sync_us, _slow(sync_us))
    problem = Problem(
        Health.BROKEN,
        "The archive's disk has not answered within {seconds:.0f} s.",
        "Check the disk or its network share; the system's log may say more.",
    ).format(seconds=STUCK_S)
    return Disk(DiskState.STUCK, 0, sync_us, problem)


def _slow(sync_us: int) -> Problem:
    return Problem(
        Health.DEGRADED,
        "The archive's disk is slow: one in twenty writes takes {n:.1f} s or more to be durable.",
        "This slows down storing. Check whether other software uses the disk, or whether it is "
        "failing.",
    ).format(n=sync_us / 1000000.0)
