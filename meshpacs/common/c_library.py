"""The calls of Linux's C library that Python lacks. On other systems they do nothing.

glibc's allocator gives each thread an arena of its own, up to eight for each core, and an arena
keeps memory that was freed in its middle. So all threads share one arena, and free memory is
returned to the system at intervals. Measured: after half an hour of imports, queries and fetches
the process had 95 MB, and 69 MB after returning free memory; without that it grew by 20 MB an
hour.
"""

import ctypes
import sys

_LIBRARY = ctypes.CDLL(None) if sys.platform == "linux" else None

ARENAS = 1
"""Maximum number of malloc arenas.

`trim` returns the free end of only the first one; a second would keep up to M_TRIM_THRESHOLD.
Most code that allocates holds Python's global lock, and so runs in one thread at a time anyway.
"""

MALLOC_OPTIONS = {-8: ARENAS, -3: 4 << 20, -1: 32 << 20}
"""M_ARENA_MAX, M_MMAP_THRESHOLD and M_TRIM_THRESHOLD of mallopt(3).

With the last two, the memory of one image is reused for the next, instead of new pages.
"""

SYNC_FILE_RANGE_WRITE = 2


def tune_allocator() -> bool:
    """Set `MALLOC_OPTIONS`, before threads start. Return whether that is possible."""
    return all(_call("mallopt", *option) for option in MALLOC_OPTIONS.items())


def trim() -> bool:
    """Return free memory to the system (malloc_trim(3)). Return whether that is possible."""
    return _call("malloc_trim", ctypes.c_size_t(0)) is not None


def start_writeback(handle: int) -> None:
    """Begin to write a file to the disk. Only a later sync makes it durable, or reports errors.

    Several files that are then synced one after another share the first one's journal commit.
    Eight took 4.5 ms instead of 6.7 (ext4, measured). `POSIX_FADV_DONTNEED` also begins to write,
    but drops a large file from the page cache.
    """
    _call("sync_file_range", handle, ctypes.c_int64(0), ctypes.c_int64(0), SYNC_FILE_RANGE_WRITE)


def _call(name: str, *arguments: object) -> int | None:
    function = getattr(_LIBRARY, name, None)
    return function(*arguments) if function else None
