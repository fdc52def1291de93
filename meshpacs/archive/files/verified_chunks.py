"""Remembers which chunks were verified, so that reads from the page cache are not hashed again.

All data that comes from the disk is verified. Linux keeps much of it in memory, and can tell
whether a read needs the disk (preadv2, RWF_NOWAIT). Where the system cannot tell, as on Windows,
macOS and tmpfs, each read is verified. A read with RWF_NOWAIT also starts the disk, and succeeds if
the disk is quick. The thread's count of blocks read reveals that case.
"""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock
from typing import BinaryIO

from cachetools import LRUCache

from meshpacs.common.ids import Digest

if sys.platform == "linux":
    import resource

FILES_KEPT = 32_768
"""Maximum files remembered, with about 300 bytes each; images of 0.5 MB are then 16 GB."""

SETTLED_NS = 2_000_000_000
"""The coarsest resolution of timestamps in any file system."""

ALL_LEAVES = -1
"""A bit mask in which every bit is set."""

NOWAIT = getattr(os, "RWF_NOWAIT", 0)


class VerifiedChunks:
    """The verified chunks of the most recently written or read files. Threads may share it."""

    def __init__(self) -> None:
        self._files: LRUCache[Digest, tuple[int, int]] = LRUCache(FILES_KEPT)
        """For each content: the state of its file, and a bit for each verified chunk."""
        self._lock = Lock()

    def read(self, file: BinaryIO, root: Digest, offset: int, buffer: memoryview) -> int:
        """Read into the buffer, and return the number of bytes read.

        If any bytes came from the disk, the whole content counts as unverified again, because the
        system reads ahead.
        """
        count = 0
        if NOWAIT and root in self._files:
            blocks = _blocks_read()
            try:
                count = os.preadv(file.fileno(), [buffer], offset, NOWAIT)
            except OSError:  # nothing is in memory, or the file system does not say
                count = 0
            if count == len(buffer) and _blocks_read() == blocks:
                return count
            self.forget(root)
        file.seek(offset + count)
        while count < len(buffer) and (more := file.readinto(buffer[count:])):  # type: ignore[attr-defined]
            count += more
        return count

    def has(self, file: BinaryIO, root: Digest, index: int) -> bool:
        """Whether the chunk that was just read from this file need not be verified."""
        with self._lock:
            if root not in self._files:
                return False
            state, leaves = self._files[root]
        return bool(leaves >> index & 1) and state == _state(os.fstat(file.fileno()))

    def add(self, file: BinaryIO, root: Digest, index: int) -> None:
        """Remember that the chunk that was read from this file is verified."""
        self._remember(os.fstat(file.fileno()), root, 1 << index)

    def add_written(self, path: Path, root: Digest) -> None:
        """Remember that this process has hashed all chunks of a file that it has just stored."""
        with suppress(OSError):  # whoever reads the file reports that
            self._remember(path.stat(), root, ALL_LEAVES)

    @contextmanager
    def kept(self, path: Path, root: Digest) -> Iterator[None]:
        """Keep a file's chunks verified while the block removes one of its hard links."""
        before = _status(path)
        yield
        after = _status(path)
        with self._lock:
            state, leaves = self._files.get(root, (0, 0))
            if before and after and state == _state(before) and _is_unchanged(before, after):
                self._files[root] = _state(after), leaves

    def _remember(self, status: os.stat_result, root: Digest, verified: int) -> None:
        if not NOWAIT or not _shows_changes(status):
            return
        state = _state(status)
        with self._lock:
            before, leaves = self._files.get(root, (state, 0))
            self._files[root] = state, (leaves if before == state else 0) | verified

    def forget(self, root: Digest) -> None:
        """Forget that this content was verified, so that its next reads are verified again."""
        with self._lock:
            self._files.pop(root, None)


def _blocks_read() -> int:
    """Blocks that this thread has requested from disks."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock if sys.platform == "linux" else 0


def _shows_changes(status: os.stat_result) -> bool:
    """Whether any change of the bytes from now on changes a timestamp of the file.

    Timestamps are coarse: a change soon after the last one may not show. It does show if the file
    was renamed at a later timestamp than it was written, because a change then gives the file a
    later modification time.
    """
    renamed_later = status.st_mtime_ns < status.st_ctime_ns
    return renamed_later or time.time_ns() - status.st_ctime_ns >= SETTLED_NS


def _status(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except OSError:
        return None


def _is_unchanged(before: os.stat_result, after: os.stat_result) -> bool:
    """Whether a file that `_shows_changes` still has the same bytes."""
    return (before.st_ino, before.st_size, before.st_mtime_ns) == (
        after.st_ino, after.st_size, after.st_mtime_ns,
    )  # fmt: skip


def _state(status: os.stat_result) -> int:
    """A fingerprint of a file's status, which differs once the file is changed or replaced."""
    times = status.st_mtime_ns, status.st_ctime_ns
    return hash((status.st_dev, status.st_ino, status.st_size, *times))
