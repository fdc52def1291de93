"""Keeps some of the disk's space free, and measures how long the disk takes to sync."""

import os
import shutil
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Lock

from meshpacs.archive.disk_use import INDEX_REMEDY, UNMEASURED
from meshpacs.common.disk import DiskReserveReached, remove_file
from meshpacs.common.limits import MIB, RESERVE_FILE_BYTES
from meshpacs.common.phrases import phrase

START_BYTES = 4 * MIB
"""Free space that a start needs: for boot numbers, the roster and the index's log."""

SYNCS_KEPT = 256

SYNC_AGE_S = 300.0
"""Seconds for which the last `SYNCS_KEPT` sync durations count for the percentile."""

SYNCS_NEEDED = 20
"""Minimum syncs for a percentile: one sync that waited for another program says little."""


class DiskSpace:
    """The free space of an archive's disks, and the reserve, which is beside the index."""

    def __init__(self, folder: Path, keep_free_bytes: int, images: Path | None = None) -> None:
        """If `keep_free_bytes` is 0, instances may fill the disk, and there is no reserve."""
        self._folder = folder
        self._images = images or folder
        self._is_split = self._images != folder
        self._keep_free_bytes = keep_free_bytes
        self._reserve = folder / "reserve"
        self.remedy = UNMEASURED
        """The remedy for a refusal. While the disk is low, `DiskMonitor` names what fills it."""

    def free_bytes(self) -> int:
        """Free space on the disk of the images."""
        return shutil.disk_usage(self._images).free

    def total_bytes(self) -> int:
        """The size of the disk of the images."""
        return shutil.disk_usage(self._images).total

    def used_bytes(self) -> int:
        """Space that all files take on the disk of the images."""
        return shutil.disk_usage(self._images).used

    def index_free_bytes(self) -> int:
        """Free space on the disk of the index."""
        return shutil.disk_usage(self._folder).free

    @property
    def keep_free_bytes(self) -> int:
        """Free space that instances may not use.

        While the reserve is missing, its size counts too: otherwise instances would take its space.
        """
        if not self._keep_free_bytes or self._has_reserve:
            return self._keep_free_bytes
        return self._keep_free_bytes + RESERVE_FILE_BYTES

    @property
    def _has_reserve(self) -> bool:
        # By its size: a kill or a power cut while it was created leaves a file without blocks.
        try:
            return self._reserve.stat().st_size >= RESERVE_FILE_BYTES
        except OSError:
            return False

    def require(self, size: int, what: str = "an instance") -> None:
        """Check that `size` more bytes may be written.

        Raises:
            DiskReserveReached: they would use the space that is kept free.
            OSError: the system does not tell how much is free.
        """
        if not self._keep_free_bytes:
            return
        free = self.free_bytes()
        kept = self.keep_free_bytes
        folder = self._images
        remedy = self.remedy
        if self._is_split and (of_index := self.index_free_bytes()) < kept:
            free = of_index
            folder = self._folder
            remedy = INDEX_REMEDY
        if free - size < kept:
            wanted = phrase(" of {n:.1f} MiB", n=size / MIB) if size else ""
            raise DiskReserveReached(
                "There is no room for {what}{wanted}: {n} MiB are free on the disk of {folder}, "
                "and the last {m} are kept for the node itself.",
                remedy,
            ).format(what=what, wanted=wanted, n=free // MIB, folder=folder, m=kept // MIB)

    @property
    def is_low(self) -> bool:
        """Whether the index's disk has little more free space than `keep_free_bytes`."""
        return (
            bool(self._keep_free_bytes)
            and self.index_free_bytes() < self.keep_free_bytes + RESERVE_FILE_BYTES
        )

    def create_reserve(self) -> None:
        """Create the reserve, if it is missing and there is space for it. Never raises."""
        if not self._keep_free_bytes or self._has_reserve:
            return
        with suppress(OSError):  # the next call tries again
            if self.index_free_bytes() < self.keep_free_bytes:
                return
            handle = os.open(self._reserve, os.O_CREAT | os.O_WRONLY, 0o600)
            try:
                _allocate(handle)
            except OSError:
                self.remove_reserve()
                raise
            finally:
                os.close(handle)

    def remove_reserve(self) -> bool:
        """Free the space of the reserve; returns False if there was none."""
        try:
            remove_file(self._reserve)
        except OSError:
            return False
        return True


def _allocate(handle: int) -> None:
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(handle, 0, RESERVE_FILE_BYTES)
    else:  # pragma: no cover  # Windows and macOS
        for _ in range(RESERVE_FILE_BYTES // MIB):
            os.write(handle, bytes(MIB))


def free_reserve_to_start(archive: Path) -> None:
    """Remove the reserve of an archive whose disk is full, because a start writes, too."""
    with suppress(OSError):
        space = DiskSpace(archive, 0)
        if space.free_bytes() < START_BYTES:
            space.remove_reserve()


class SyncTimes:
    """Measures how long the disk takes to make something durable. Threads may share it."""

    def __init__(self, sync: Callable[[int], None], clock: Callable[[], float] = time.monotonic):
        """`sync` makes a file descriptor durable."""
        self._sync = sync
        self._clock = clock
        self._durations: deque[tuple[float, float]] = deque(maxlen=SYNCS_KEPT)
        """When each sync ended, and how long it took."""
        self._lock = Lock()

    def sync(self, handle: int) -> None:
        """Make a file descriptor durable, and measure the time."""
        began = self._clock()
        self._sync(handle)
        ended = self._clock()
        with self._lock:
            self._durations.append((ended, ended - began))

    def p95_us(self) -> int | None:
        """The 95th percentile of recent syncs; None if there were too few."""
        since = self._clock() - SYNC_AGE_S
        with self._lock:
            recent = sorted(took for ended, took in self._durations if ended >= since)
        if len(recent) < SYNCS_NEEDED:
            return None
        return round(recent[len(recent) * 95 // 100] * 1_000_000)
