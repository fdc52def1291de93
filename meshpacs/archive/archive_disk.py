"""`ArchiveDisk`: the free space and speed of the archive's disk, and whether it can be written."""

from contextlib import suppress
from typing import BinaryIO

from meshpacs.archive import vacuum
from meshpacs.archive.context import Storage
from meshpacs.common.disk import TemporaryFile, disk_faults, write_all
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import Component


class ArchiveDisk(Component):
    """The disk of one archive. For worker threads."""

    _storage: Storage

    def free_bytes(self) -> int:
        self._storage.blobs.check_folder()
        with disk_faults(self._storage.blobs.folder):
            return self._storage.blobs.space.free_bytes()

    def total_bytes(self) -> int:
        with disk_faults(self._storage.blobs.folder):
            return self._storage.blobs.space.total_bytes()

    def used_bytes(self) -> int:
        with disk_faults(self._storage.blobs.folder):
            return self._storage.blobs.space.used_bytes()

    def index_free_bytes(self) -> int:
        with disk_faults(self._storage.index.path):
            return self._storage.blobs.space.index_free_bytes()

    @property
    def keep_free_bytes(self) -> int:
        """Free space that instances may not use."""
        return self._storage.blobs.space.keep_free_bytes

    def set_remedy(self, remedy: str) -> None:
        """Set the remedy that a refusal for lack of space gives."""
        self._storage.blobs.space.remedy = remedy

    def require_space(self, size: int, what: str) -> None:
        """Check that there is space for `size` more bytes.

        Raises:
            DiskReserveReached: they would use the space that is kept free.
        """
        with disk_faults(self._storage.blobs.folder):
            self._storage.blobs.space.require(size, what)

    def maintain_free_space(self) -> None:
        """Truncate the index's log if little space is free; create a missing reserve.

        Never raises.
        """
        space = self._storage.blobs.space
        with suppress(OSError):
            if space.is_low:
                self._storage.index.truncate_log()
        space.create_reserve()

    def write_temporary(self, file: BinaryIO | None, data: bytes | bytearray) -> BinaryIO:
        """Append data to a temporary file on the archive's disk, and return the file.

        If `file` is None, a new one is created. The file is deleted when it is closed, or at the
        next start.

        Raises:
            DiskFull, DiskReadOnly, Unavailable: it cannot be written.
        """
        self._storage.blobs.check_folder()
        self.require_space(len(data), "temporary data")
        with disk_faults(self._storage.blobs.folder):
            if file is None:
                file = TemporaryFile(self._storage.blobs.arriving)
            write_all(file, data)
        return file

    def sync_p95_us(self) -> int | None:
        """The 95th percentile of the disk's sync times; None after too few measurements."""
        return self._storage.blobs.sync_times.p95_us()

    def check(self) -> None:
        """Check with a test write that a 1 MiB instance could be stored; most are smaller.

        Raises:
            DiskFull, DiskReadOnly, Unavailable: the write has failed.
        """
        with disk_faults(self._storage.blobs.folder):
            self._storage.blobs.try_storing()
        # Regular writes would keep a long vacuum from ever finishing.
        if not vacuum.is_running(self._storage.index.path):
            self._storage.index.execute("INSERT OR REPLACE INTO facts VALUES ('disk', x'')")
        self.require_space(LEAF_BYTES, "an instance")
