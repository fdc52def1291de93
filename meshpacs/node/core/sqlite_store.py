"""`SqliteStore`: an SQLite file of the node beside the archive's index.

It has one connection, which one thread at a time uses. A transaction that has returned is on the
disk.
"""

import sqlite3
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import structlog
import trio

from meshpacs.common.disk import FULL_FLUSH, IndexDamaged, disk_fault, replace_file, sync_folder
from meshpacs.common.errors import Unavailable

log = structlog.get_logger()

T = TypeVar("T")

CLOSE_S = 0.2
"""Seconds that a write may take until the file is closed."""


class SqliteStore:
    """An open file. Its methods are for trio tasks."""

    def __init__(self, path: Path, con: sqlite3.Connection) -> None:
        """`con` is the result of `open_sqlite`."""
        self._path = path
        self._con = con
        self._one_thread = trio.CapacityLimiter(1)
        self._closed = False

    async def close(self) -> None:
        """Wait up to `CLOSE_S` for a running write, then close. Call it shielded."""
        self._closed = True
        with trio.move_on_after(CLOSE_S):
            async with self._one_thread:
                await trio.to_thread.run_sync(self._con.close)
                return
        await trio.to_thread.run_sync(self._con.close)

    async def do(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run work in a thread in one transaction, which is durable when this returns.

        Raises:
            MeshError: the disk is full or failing, or the file is closed; nothing of the
                transaction remains.
        """

        def transaction() -> T:
            if self._closed:
                raise Unavailable("{name} is closed.", "Try again later.").format(
                    name=self._path.name
                )
            try:
                self._con.execute("BEGIN IMMEDIATE")
                changes = self._con.total_changes
                try:
                    result = work(self._con)
                    self._con.execute("COMMIT")
                except BaseException:
                    with suppress(sqlite3.Error):
                        self._con.execute("ROLLBACK")
                    if self._con.total_changes != changes:
                        self._rolled_back()
                    raise
            except sqlite3.Error as error:
                raise disk_fault(error, self._path) from error
            return result

        return await trio.to_thread.run_sync(transaction, limiter=self._one_thread)

    def _rolled_back(self) -> None:
        """Called in the thread when changes were undone, before the next transaction begins."""


def open_sqlite(path: Path, schema: str) -> tuple[sqlite3.Connection, bool]:
    """Open or create the file. A damaged one is renamed, and the result says so."""
    try:
        return _connected(path, schema), False
    except IndexDamaged:
        for suffix in ("", "-wal", "-shm"):
            with suppress(FileNotFoundError):
                damaged = path.with_name(path.name + suffix)
                replace_file(damaged, damaged.with_name(f"{damaged.name}.damaged"))
        log.warning("store_begun_anew", file=str(path))
        return _connected(path, schema), True


def _connected(path: Path, schema: str) -> sqlite3.Connection:
    try:
        con = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=5.0)
        try:
            _prepare(con, path, schema)
            path.chmod(0o600)  # its UIDs can identify patients
            sync_folder(path.parent)
        except BaseException:
            con.close()
            raise
    except (sqlite3.Error, OSError) as error:
        raise disk_fault(error, path) from error
    return con


def _prepare(con: sqlite3.Connection, path: Path, schema: str) -> None:
    con.execute(FULL_FLUSH)
    con.execute("PRAGMA journal_mode = WAL")
    con.execute("PRAGMA synchronous = FULL")
    (found,) = con.execute("PRAGMA quick_check(1)").fetchone()
    if found != "ok":
        raise IndexDamaged("{path} is damaged.").format(path=path)
    if not con.execute("SELECT 1 FROM sqlite_schema").fetchone():
        # By this number a backup tells a file that was made anew from the one that it has.
        schema += f"\nPRAGMA application_id = {time.time_ns() // 1000 % 2**31};"
    con.executescript(f"BEGIN IMMEDIATE;\n{schema}\nCOMMIT;")
