"""`SqliteStore`: an SQLite file of the node beside the archive's index.

It has one connection, which one thread at a time uses. A transaction that has returned is on the
disk.
"""

import math
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

import trio

from meshpacs.archive import vacuum
from meshpacs.common.clock import wall_us
from meshpacs.common.disk import FULL_FLUSH, IndexDamaged, disk_fault, replace_file, sync_folder
from meshpacs.common.errors import Unavailable
from meshpacs.common.logger import log
from meshpacs.common.sqlite_library import check_database

P = ParamSpec("P")
T = TypeVar("T")
Store = TypeVar("Store", bound="SqliteStore")


class SqliteStore:
    """A file that its first use opens or creates. Its methods are for trio tasks."""

    CHECKED_AT_ONCE_BYTES = math.inf
    """A larger file is not checked when it is opened, as that would delay a start; see `check`."""

    def __init__(self, path: Path, schema: str, pragmas: str = "") -> None:
        """`pragmas` run after the schema, outside of a transaction."""
        self._path = path
        self.schema = schema
        self._pragmas = pragmas
        self._connection: sqlite3.Connection | None = None
        self._one_thread = trio.CapacityLimiter(1)
        self._closed = False
        self._was_damaged = False
        self._is_checked = not path.exists() or path.stat().st_size <= self.CHECKED_AT_ONCE_BYTES
        self._is_damaged = False
        self.exists = path.exists()
        """Whether the file was there at the start, or has been made since."""

    @classmethod
    async def open(cls: Callable[P, Store], *arguments: P.args, **keywords: P.kwargs) -> Store:
        """Call the constructor in a thread, where it may use the file, and open the file."""

        def work() -> Store:
            store = cls(*arguments, **keywords)
            store.connect()
            return store

        return await trio.to_thread.run_sync(work)

    def connect(self) -> sqlite3.Connection:
        """The connection, for the one thread that uses the file."""
        if self._connection is None:
            con, self._was_damaged = open_sqlite(self._path, self.schema, check=self._is_checked)
            con.executescript(self._pragmas)
            self._connection = con
            self.exists = True
        return self._connection

    async def close(self) -> None:
        """Wait for the running transaction, even if cancelled, then close. Later ones are refused.

        Python crashes if a connection is closed while another thread runs a statement on it.
        """
        self._closed = True
        with trio.CancelScope(shield=True):
            async with self._one_thread:
                if self._connection is not None:
                    await trio.to_thread.run_sync(self._disconnect)

    def _disconnect(self) -> None:
        self.connect().close()
        if self._is_damaged:
            set_aside(self._path)

    async def check(self) -> None:
        """Check a large file while it is in use. A damaged one is renamed when it is closed.

        Raises:
            IndexDamaged: it is damaged.
        """

        def work() -> None:
            try:
                with closing(sqlite3.connect(self._path)) as con:
                    con.set_progress_handler(lambda: self._closed, 10_000)
                    check_database(con)
            except sqlite3.Error as error:
                raise disk_fault(error, self._path) from error

        try:
            if not self._is_checked:
                await trio.to_thread.run_sync(work, abandon_on_cancel=True)
        except IndexDamaged:
            self._is_damaged = True
            raise

    async def call(self, work: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> T:
        """Like `do`, for a method of a table, which already has the connection."""
        return await self.do(lambda _: work(*arguments, **keywords))

    async def execute(self, statement: str, *values: object) -> list[Any]:
        """Run one statement as `do` does, and return its rows."""
        return await self.do(lambda con: con.execute(statement, values).fetchall())

    async def execute_many(self, statement: str, rows: Iterable[Sequence[object]]) -> None:
        """Run a statement for each row, in one transaction."""
        await self.do(lambda con: con.executemany(statement, rows).close())

    async def empty_log(self) -> None:
        """Truncate SQLite's write-ahead log, so that removed rows leave it too.

        Call it after `do`.
        """
        checkpoint = partial(self.connect().executescript, "PRAGMA wal_checkpoint(TRUNCATE)")
        with suppress(sqlite3.Error):  # the next checkpoint does it
            await trio.to_thread.run_sync(checkpoint, limiter=self._one_thread)

    async def compact(self) -> None:
        """Rewrite the file and empty its log, so that neither has a trace of removed rows.

        Unlike `vacuum.rewrite`, it makes writers wait, so it is only for a small file.

        Raises:
            MeshError: the disk is full or failing.
        """

        def work() -> None:
            try:
                if not self._closed:
                    self.connect().executescript("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")
            except sqlite3.Error as error:
                raise disk_fault(error, self._path) from error

        await trio.to_thread.run_sync(work, limiter=self._one_thread)

    async def do(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run work in a thread in one transaction, which is durable when this returns.

        Raises:
            MeshError: the disk is full or failing, or the file is closed; nothing of the
                transaction remains.
        """

        @vacuum.writing(self._path)
        def transaction() -> T:
            if self._closed:
                raise Unavailable("{name} is closed.", "Try again later.").format(
                    name=self._path.name
                )
            try:
                con = self.connect()
                con.execute("BEGIN IMMEDIATE")
                changes = con.total_changes
                try:
                    result = work(con)
                    con.execute("COMMIT")
                except BaseException:
                    with suppress(sqlite3.Error):
                        con.execute("ROLLBACK")
                    if con.total_changes != changes:
                        self._rolled_back()
                    raise
            except sqlite3.Error as error:
                raise disk_fault(error, self._path) from error
            return result

        return await trio.to_thread.run_sync(transaction, limiter=self._one_thread)

    def _rolled_back(self) -> None:
        """Called in the thread when changes were undone, before the next transaction begins."""


def open_sqlite(path: Path, schema: str, *, check: bool = True) -> tuple[sqlite3.Connection, bool]:
    """Open or create the file. A damaged file is renamed, and the result says so."""
    try:
        return _connected(path, schema, check=check), False
    except IndexDamaged:
        set_aside(path)
        return _connected(path, schema, check=check), True


def set_aside(path: Path) -> None:
    """Rename a damaged file that is closed, so that a new one is created."""
    for suffix in ("", "-wal", "-shm"):
        with suppress(FileNotFoundError):
            damaged = path.with_name(path.name + suffix)
            replace_file(damaged, damaged.with_name(f"{damaged.name}.damaged"))
    log.warning("store_begun_anew", file=str(path))


def _connected(path: Path, schema: str, *, check: bool) -> sqlite3.Connection:
    try:
        con = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=5.0)
        try:
            _prepare(con, schema, check=check)
            path.chmod(0o600)  # its UIDs can identify patients
            sync_folder(path.parent)
        except BaseException:
            con.close()
            raise
    except (sqlite3.Error, OSError) as error:
        raise disk_fault(error, path) from error
    return con


def _prepare(con: sqlite3.Connection, schema: str, *, check: bool) -> None:
    con.execute(FULL_FLUSH)
    con.execute("PRAGMA journal_mode = WAL")
    con.execute("PRAGMA synchronous = FULL")
    if check:
        check_database(con)
    if not con.execute("SELECT 1 FROM sqlite_schema").fetchone():
        # By this number a backup tells a file that was recreated from the one that it has.
        schema += f"\nPRAGMA application_id = {wall_us() % 2**31};"
    con.executescript(f"BEGIN IMMEDIATE;\n{schema}\nCOMMIT;")
