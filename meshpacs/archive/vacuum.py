"""Rewrites an SQLite file that is in use, and gives way to its writers.

`secure_delete` misses the copies that a row has left in pages that were split. Only `VACUUM`
removes them, but it locks the file against writers. So each writer enters `writing`, which
interrupts it. SQLite cannot interrupt the last phase, in which it copies the new pages back.
"""

import shutil
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from meshpacs.common.disk import FULL_FLUSH, disk_fault, sqlite_uri

BUSY_S = 0.2
"""Seconds that a statement waits for a lock. An arriving writer may wait as long."""

INTERRUPT_S = 0.01
"""Seconds between two interrupts. SQLite ignores one that comes just before a statement."""

WAIT_S_PER_GB = 10.0
"""Seconds of the last phase for each GB of the file. It took up to 3 s for 300 MB."""

_changed = threading.Condition()
_writers: list[Path] = []
"""The file of each write that is running or waiting in this process."""
_running: dict[Path, sqlite3.Connection] = {}


@contextmanager
def writing(path: Path) -> Iterator[None]:
    """Interrupt the rewrite of a file, and let none begin during the block."""
    with _changed:
        _writers.append(path)
    try:
        interrupt(path)
        yield
    finally:
        with _changed:
            _writers.remove(path)


def interrupt(path: Path) -> None:
    """Stop the rewrite of a file, if one is running, and wait until it has ended."""
    with _changed:
        while path in _running:
            _running[path].interrupt()
            _changed.wait(INTERRUPT_S)


def is_running(path: Path) -> bool:
    """Whether a file is being rewritten, so that a dispensable write should be left out."""
    return path in _running


def expected_wait_s(path: Path) -> float:
    """How long a writer waits that arrives when the last phase of a rewrite begins."""
    return path.stat().st_size / 1e9 * WAIT_S_PER_GB


def rewrite(path: Path) -> bool:
    """Rewrite a database; False if it was busy, or its disk lacks the space.

    The new pages may be only in its log, and the old ones in the file, until `empty_log` succeeds.

    Raises:
        MeshError: the disk is failing.
    """
    return _run_until_interrupted(path, lambda con: _rewrite(con, path))


def empty_log(path: Path) -> bool:
    """Move the log of a database into its file; False if it was busy.

    Raises:
        MeshError: the disk is failing.
    """
    return _run_until_interrupted(path, _empty_log)


def _run_until_interrupted(path: Path, work: Callable[[sqlite3.Connection], bool]) -> bool:
    uri = sqlite_uri(path, "mode=rw")
    try:
        with closing(sqlite3.connect(uri, timeout=BUSY_S, isolation_level=None, uri=True)) as con:
            with _changed:
                if path in _writers or path in _running:
                    return False
                _running[path] = con
            try:
                con.execute(FULL_FLUSH)
                con.execute("PRAGMA synchronous = FULL")
                return work(con)
            finally:
                with _changed:
                    del _running[path]
                    _changed.notify_all()
    except (OSError, sqlite3.Error) as error:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if code in (sqlite3.SQLITE_INTERRUPT, sqlite3.SQLITE_BUSY):
            return False
        raise disk_fault(error, path) from error


def _rewrite(con: sqlite3.Connection, path: Path) -> bool:
    con.executescript("PRAGMA secure_delete = ON; PRAGMA temp_store = FILE")
    if not _empty_log(con):  # during a long read, such as a backup, each attempt would grow the log
        return False
    if shutil.disk_usage(path.parent).free < 2 * path.stat().st_size:  # temporary file and log
        return False
    with _temporary_files_in(path.parent):
        con.execute("VACUUM")
    return True


def _empty_log(con: sqlite3.Connection) -> bool:
    is_busy, _, _ = con.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    return not is_busy


@contextmanager
def _temporary_files_in(folder: Path) -> Iterator[None]:
    """Set SQLite's temporary folder for the whole process; a connection has none of its own.

    The system's folder may be in memory, or on a disk that is not encrypted.
    """
    quoted = str(folder).replace("'", "''")
    with closing(sqlite3.connect(":memory:")) as con:
        con.execute(f"PRAGMA temp_store_directory = '{quoted}'")
        try:
            yield
        finally:
            con.execute("PRAGMA temp_store_directory = ''")
