"""The SQLite index: connections for many readers and one writer, and commits that are shared.

Group commit: `IndexDatabase.write` queues its work and waits for the writer's lock. The thread that
gets the lock does all the work queued meanwhile in one transaction with one fsync, so that the
other threads find theirs done. A single writer commits at once.

SQLite runs in WAL mode with synchronous=FULL: a commit that returned is on the disk (sqlite.org,
"PRAGMA synchronous"). Only repeatable writes are flushed later, all together, before anything else
is written (prepared_files.py). schema.sql describes the tables.
"""

import errno
import math
import sqlite3
import threading
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from importlib import resources
from pathlib import Path
from typing import Any, Generic, TypeVar

from meshpacs.archive import vacuum
from meshpacs.archive.index import interruption
from meshpacs.archive.index.added_series import index_marks, listed_origins
from meshpacs.archive.index.reported_or_unread import REPORT_INDEX
from meshpacs.archive.index.sort_keys import SEVERAL_INDEX
from meshpacs.archive.index.study_ids import STUDY_ID_INDEX, VERSION_ID_INDEX
from meshpacs.common.disk import FULL_FLUSH, IndexDamaged, disk_fault
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.sqlite_library import check_database
from meshpacs.common.structs import Frozen, Mutable, field

T = TypeVar("T")

SCHEMA_VERSION = 1
"""The value of PRAGMA user_version. An index of a newer version is refused."""

S3_SCHEMA_VERSION = 2
"""The version if images are in S3. Older releases, which would consider them lost, refuse it."""

INDEX_FORMAT = 5
"""Rises with each table that `upgrades/` must fill."""

MARK_FORMAT = f"INSERT OR REPLACE INTO facts VALUES ('format', {INDEX_FORMAT})"  # noqa: S608
"""SQL: note that the index is new, or that `upgrades/` has filled its tables."""

BATCH_WRITES = 256
"""Maximum writes that share one commit; far more than there are threads."""

WAL_PAGES = 2_000
"""The size of the write-ahead log, in pages (8 MiB), that triggers a checkpoint.

The log is then copied into the index, and written from its beginning again. A commit that grows the
file takes 0.75 ms instead of 0.5 (ext4, measured). With SQLite's default of 1,000 an import would
copy the log every 25 commits.
"""

CACHE_KIB = 2_000
"""The size of each connection's page cache.

With 8 MB a node's memory grew for an hour and more, as searches and imports keep touching different
pages. The system caches the same pages: an exact search takes 63 us instead of 59, an import into
an index of 20,000 instances 414 us of processor time instead of 420 (measured).
"""

SYNC_THREADS = 4
"""Threads that make folders durable in parallel. One thread for each of 8 or 16 folders is no
faster, and waking them costs a third more (ext4, measured)."""

BUSY_MS = 5_000
"""Milliseconds that a connection waits for a lock."""

IDLE_READERS = 4
"""Unused read connections that are kept open."""


READ_CHECK_S = 1.0
"""Seconds for which reads rely on one check of the folder. With a check for each, a search takes 67
us instead of 54 (measured)."""

OUTDATED_TRIGGERS = """
CREATE TEMP TRIGGER study_outdated AFTER DELETE ON studies
BEGIN
    SELECT note_outdated(old.study);
    -- A text index of 0.5.0, which takes hours to rebuild, mixes the patients of a common series.
    SELECT note_outdated(study) FROM studies WHERE study_uid = old.study_uid;
END;
CREATE TEMP TRIGGER instance_outdated AFTER DELETE ON instances
BEGIN SELECT note_outdated(study) FROM series WHERE series = old.series; END;
CREATE TEMP TRIGGER version_outdated AFTER UPDATE OF series, content ON instances
BEGIN SELECT note_outdated(study) FROM series WHERE series IN (old.series, new.series); END;
"""
"""Temporary triggers that maintain `IndexDatabase.outdated`."""

RETURNED_TRIGGERS = """
CREATE TEMP TRIGGER return_added AFTER INSERT ON returned_instances
BEGIN SELECT note_returned(); END;
CREATE TEMP TRIGGER return_changed AFTER UPDATE ON returned_instances
BEGIN SELECT note_returned(); END;
CREATE TEMP TRIGGER return_removed AFTER DELETE ON returned_instances
BEGIN SELECT note_returned(); END;
CREATE TEMP TRIGGER return_repaired AFTER INSERT ON instances
WHEN new.sop_uid IN (SELECT sop_uid FROM returned_instances) BEGIN SELECT note_returned(); END;
"""
"""Temporary triggers that maintain `IndexDatabase.last_return`."""


class IndexTransaction(Mutable):
    """The transaction of a function given to `IndexDatabase.write`, valid until it returns."""

    con: sqlite3.Connection
    number: int
    """The transaction's number, which rises with each one. `studies.changed` stores it."""
    folders: dict[Path, None] = field(default_factory=dict)
    """Folders that must be durable before the commit."""
    on_rollback: list[Callable[[], None]] = field(default_factory=list)
    """Called if the work or the commit fails."""
    on_commit: list[Callable[[], None]] = field(default_factory=list)
    """Called once the commit is durable."""


Work = Callable[[IndexTransaction], T]


class _QueuedWrite(Mutable, Generic[T]):
    work: Work[T]
    result: T | None = None
    error: Exception | None = None
    done: bool = False


class IndexDatabase:
    """One SQLite file and the connections to it. All methods may be called from any thread."""

    def __init__(self, path: Path, sync_folder: Callable[[Path], None]) -> None:
        """Open or create the index.

        Raises:
            IndexDamaged: the file is not an index, or damaged.
            LocalFault: a newer version of meshpacs has written it.
        """
        self.path = path
        self._sync_folder = sync_folder
        self._queues: dict[bool, list[_QueuedWrite[object]]] = {True: [], False: []}
        """The queues of repeatable and of other writes. Writes of one queue may share a commit."""
        self._queue_lock = threading.Lock()
        self._write_lock = threading.Lock()
        self._idle: list[sqlite3.Connection] = []
        self._closed = False
        self.check_folder: Callable[[], None] = lambda: None
        """Raises an error if nothing may be read or written, see `folder_id.py`."""
        self._checked_s = -math.inf
        self.is_damaged = False
        """Whether an operation has found damage."""
        self._log = path.with_name(path.name + "-wal")
        """The write-ahead log. `sync_folder` makes it durable like a folder."""
        self._waits_for_disk = True
        """Whether a commit currently waits for the disk."""
        self._folders_to_sync: dict[Path, None] = {}
        """Folders that repeatable writes have changed, and that are not durable yet."""
        self._on_durable: list[Callable[[], None]] = []
        """Callbacks to run once the pending repeatable writes are durable."""
        self._sync_failed = False
        """Whether the last attempt to make repeatable writes durable has failed."""
        self._untold: OSError | sqlite3.Error | None = None
        """The error of `flush`, for the next writer: Linux reports it only once."""
        self.on_flush: Callable[[], None] = lambda: None
        """Called once everything is durable. May raise OSError."""
        self.on_durable: Callable[[sqlite3.Connection], None] = lambda _con: None
        """Called when writes have become durable, before their `on_commit`. Must not raise."""
        self.outdated: dict[int, int] = {}
        """Rows of studies that have lost instances or values, each with the last transaction that
        did so. An entry is made before its commit; the text index removes it."""
        self.has_old_values = True
        """Whether the files may have values that were removed since the last `truncate_log`.
        They may at the start, if the last run was killed."""
        self._sync_pool = ThreadPoolExecutor(SYNC_THREADS, "sync")
        try:
            self._writer = self._connect()
            try:
                self._prepare()
            except BaseException:
                self._writer.close()
                raise
        except sqlite3.Error as error:
            raise disk_fault(error, path) from error

    def _connect(self) -> sqlite3.Connection:
        con = sqlite3.connect(
            self.path, isolation_level=None, check_same_thread=False, timeout=BUSY_MS / 1000
        )
        try:
            con.execute("PRAGMA synchronous = FULL")  # reads the schema, which may be damaged
            con.execute(FULL_FLUSH)
            con.execute("PRAGMA temp_store = MEMORY")
            con.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        except BaseException:
            con.close()
            raise
        return con

    def _prepare(self) -> None:
        (version,) = self._writer.execute("PRAGMA user_version").fetchone()
        if version > S3_SCHEMA_VERSION:
            raise LocalFault(
                "{path} was written by a newer meshpacs (index version {version}).",
                "Install that version or a later one.",
            ).format(path=self.path, version=version)
        self._writer.execute("PRAGMA journal_mode = WAL")
        self._writer.execute("PRAGMA secure_delete = ON")  # overwrites erased patients' names
        self._writer.execute(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
        schema = resources.files("meshpacs.archive.index").joinpath("schema.sql").read_text("utf-8")
        # One transaction: one fsync instead of one for each table.
        indexes = f"{REPORT_INDEX}\n{SEVERAL_INDEX}\n{STUDY_ID_INDEX}\n{VERSION_ID_INDEX}"
        mark = "" if version else f"{MARK_FORMAT};"
        self._writer.executescript(f"BEGIN IMMEDIATE;\n{schema}\n{indexes}\n{mark}\nCOMMIT;")
        self._writer.execute(f"PRAGMA user_version = {version or SCHEMA_VERSION}")
        (self._transactions,) = self._writer.execute(
            "SELECT coalesce(max(changed), 0) FROM studies"
        ).fetchone()
        self._ended: int = self._transactions
        self.last_before_open: int = self._transactions
        """The last transaction number at the time when the index was opened.

        No study had a higher `changed`. Numbers continue from here, so those of studies that were
        removed earlier are used again.
        """
        self._writer.create_function("note_outdated", 1, self._note_outdated)
        self.last_return = self._transactions
        """The last transaction that has changed the returned instances. Set before its commit."""
        self._writer.create_function("note_returned", 0, self._note_returned)
        self._writer.executescript(OUTDATED_TRIGGERS + RETURNED_TRIGGERS)

    def _note_returned(self) -> None:
        self.last_return = self._transactions

    def _note_outdated(self, study: int) -> None:
        with self._queue_lock:
            self.outdated[study] = self._transactions
        self.has_old_values = True

    def forget_outdated(self, study: int, transaction: int) -> None:
        """Remove an entry of `outdated`, unless a later transaction has renewed it."""
        with self._queue_lock:
            if self.outdated.get(study) == transaction:
                del self.outdated[study]

    def check(self) -> None:
        """Read the whole index to find damage.

        Raises:
            IndexDamaged: damage was found.
        """
        with self.reader() as con:
            check_database(con)

    def _fault(self, error: OSError | sqlite3.Error) -> MeshError:
        """Translate an error, and remember whether the index is damaged."""
        fault = disk_fault(error, self.path)
        self.is_damaged |= isinstance(fault, IndexDamaged)
        return fault

    # Reading

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """A connection that sees a snapshot of the index, unaffected by concurrent writes."""
        with self.reader() as con:
            con.execute("BEGIN")
            try:
                yield con
            finally:
                with suppress(sqlite3.Error):
                    con.execute("ROLLBACK")

    def fetch_one(self, statement: str, *values: object) -> tuple[Any, ...] | None:
        """The first row of one statement."""
        with self.reader() as con:
            row: tuple[Any, ...] | None = con.execute(statement, values).fetchone()
            return row

    def fetch_all(self, statement: str, *values: object) -> list[Any]:
        """All rows of one statement."""
        with self.reader() as con:
            return con.execute(statement, values).fetchall()

    def column(self, statement: str, *values: object) -> tuple[Any, ...]:
        """The values of one statement that has one column."""
        with self.reader() as con:
            return tuple(value for (value,) in con.execute(statement, values))

    def execute(self, statement: str, *values: object) -> None:
        """Run one statement that changes the index; see `write`."""
        self.write(lambda tx: tx.con.execute(statement, values))

    @contextmanager
    def reader(self) -> Iterator[sqlite3.Connection]:
        """A connection for a single statement, which sees a snapshot without a transaction."""
        now_s = time.monotonic()
        if now_s - self._checked_s >= READ_CHECK_S:
            self.check_folder()
            self._checked_s = now_s
        with self._queue_lock:
            if self._closed:
                raise LocalFault("The archive is closed.")
            con = self._idle.pop() if self._idle else None
        try:
            con = con or self._connect()
            if (current := interruption.CURRENT.get()) is not None:
                current.add(con)
            try:
                yield con
            finally:
                if current is not None and current.remove(con):
                    con.close()
                else:
                    self._release(con)
        except sqlite3.Error as error:
            raise self._fault(error) from error

    def _release(self, con: sqlite3.Connection) -> None:
        with self._queue_lock:
            if not self._closed and len(self._idle) < IDLE_READERS:
                self._idle.append(con)
                return
        con.close()

    # Writing

    def write(self, work: Work[T], *, repeatable: bool = False) -> T:
        """Do `work` in a transaction, which other threads' work may share; durable on return.

        Only `repeatable` work, which the next start can do again after a power cut, becomes durable
        later: before any other work is done.

        A `MeshError` or `OSError` of `work` is raised here, and other threads' work is committed
        all the same.

        Raises:
            MeshError: the disk is full or failing; nothing of the transaction remains.
        """
        self.check_folder()
        write = _QueuedWrite(work)
        with self._queue_lock:
            if self._closed:
                raise LocalFault("The archive is closed.")
            queue = self._queues[repeatable]
            queue.append(write)  # type: ignore[arg-type]  # the queue ignores the result
        with vacuum.writing(self.path), self._write_lock:
            while not write.done:
                with self._queue_lock:
                    batch = queue[:BATCH_WRITES]
                    del queue[:BATCH_WRITES]
                self._commit(batch, repeatable=repeatable)
        if write.error is not None:
            raise write.error
        return write.result  # type: ignore[return-value]  # done without error: `work` returned it

    def _commit(self, batch: list[_QueuedWrite[object]], *, repeatable: bool) -> None:
        self._transactions += 1
        transaction = IndexTransaction(self._writer, self._transactions)
        try:
            if (untold := self._untold) is not None:
                self._untold = None
                raise untold  # noqa: TRY301 - fails the batch like an error of its own
            if not repeatable:
                self._flush()
            self._set_durable(not repeatable)
            self._writer.execute("BEGIN IMMEDIATE")
            for write in batch:
                self._run(write, transaction, alone=len(batch) == 1)
            if self._writer.in_transaction:
                if not repeatable:
                    self._sync_folders(list(transaction.folders))
                self._writer.execute("COMMIT")
        except (sqlite3.Error, OSError) as error:
            self._roll_back(batch, transaction, error)
        except BaseException as error:
            self._roll_back(batch, transaction, error)
            raise
        else:
            if repeatable:
                self._folders_to_sync |= transaction.folders
                self._on_durable += transaction.on_commit
            else:
                self.on_durable(self._writer)
                _call_all(transaction.on_commit)
        finally:
            self._ended = transaction.number
            for write in batch:
                write.done = True

    @property
    def transactions(self) -> tuple[int, int]:
        """The numbers of the last begun and the last ended transaction."""
        return self._transactions, self._ended

    def _set_durable(self, durable: bool) -> None:
        """Set whether the next commit waits for the disk."""
        if durable is not self._waits_for_disk:
            self._writer.execute(f"PRAGMA synchronous = {'FULL' if durable else 'NORMAL'}")
            self._waits_for_disk = durable

    def flush(self) -> None:
        """Make repeatable writes durable. If the disk fails, the next writer gets the error."""
        with self._write_lock:
            try:
                self._flush()
            except (OSError, sqlite3.Error) as error:
                self._untold = error

    def _flush(self) -> None:
        if self._folders_to_sync:
            has_failed, self._sync_failed = self._sync_failed, True
            self._sync_folders([*self._folders_to_sync, self._log])
            # After a failed fsync Linux takes the log's pages for written, so a second one proves
            # nothing (wiki.postgresql.org/wiki/Fsync_Errors). A checkpoint writes them anew.
            if has_failed and self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
                raise OSError(errno.EBUSY, "Its log is being read")
            self._sync_failed = False
            self._folders_to_sync.clear()
            self.on_durable(self._writer)
            _call_all(self._on_durable)
            self._on_durable.clear()
        self.on_flush()

    def _run(
        self, write: _QueuedWrite[object], transaction: IndexTransaction, *, alone: bool
    ) -> None:
        """Do one thread's work; if it fails, undo it and nothing else."""
        rollbacks = len(transaction.on_rollback)
        commits = len(transaction.on_commit)
        if not alone:
            self._writer.execute("SAVEPOINT one")
        try:
            write.result = write.work(transaction)
        except (MeshError, OSError) as error:
            self._writer.execute("ROLLBACK" if alone else "ROLLBACK TO one")
            for act in reversed(transaction.on_rollback[rollbacks:]):
                act()
            del transaction.on_rollback[rollbacks:], transaction.on_commit[commits:]
            write.error = self._fault(error) if isinstance(error, OSError) else error
        if not alone:
            self._writer.execute("RELEASE one")

    def _sync_folders(self, folders: list[Path]) -> None:
        """Make folders durable in parallel: the disk then flushes once for all of them.

        Six took 17 ms one after another and 2 ms together (ext4, measured). This thread does the
        first share, as it would only wait.
        """
        if len(folders) <= 1:
            self._sync_each(folders)
            return
        own, *shares = (folders[first::SYNC_THREADS] for first in range(SYNC_THREADS))
        others = [self._sync_pool.submit(self._sync_each, share) for share in shares if share]
        try:
            self._sync_each(own)
        finally:
            wait(others)
        for other in others:
            other.result()

    def _sync_each(self, folders: Collection[Path]) -> None:
        for folder in folders:
            self._sync_folder(folder)

    def _roll_back(
        self, batch: list[_QueuedWrite[object]], transaction: IndexTransaction, error: BaseException
    ) -> None:
        with suppress(sqlite3.Error):
            if self._writer.in_transaction:
                self._writer.execute("ROLLBACK")
        for act in reversed(transaction.on_rollback):
            with suppress(OSError):
                act()
        for write in batch:  # a new exception for each, as other threads raise them
            if isinstance(error, (sqlite3.Error, OSError)):
                write.error = self._fault(error)
            else:
                write.error = LocalFault("An error in meshpacs: {name}.").format(
                    name=type(error).__name__
                )

    def truncate_log(self, *, wait: bool = True) -> None:
        """Copy the log into the index and free its space, up to `WAL_PAGES`. Never raises.

        That also overwrites removed values. It needs all readers to end, for which it may `wait`.
        """
        with self._write_lock, suppress(sqlite3.Error):  # closed, or the disk cannot be written
            self._writer.execute(f"PRAGMA busy_timeout = {BUSY_MS * wait}")
            try:
                is_busy, _, _ = self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
                self.has_old_values &= bool(is_busy)
            finally:
                self._writer.execute(f"PRAGMA busy_timeout = {BUSY_MS}")

    def close(self) -> None:
        """Close every connection; those in use are closed when their readers are done."""
        with self._write_lock, self._queue_lock:
            self._closed = True
            for con in self._idle:
                con.close()
            self._idle.clear()
            self._writer.close()
            self._sync_pool.shutdown()


def _call_all(acts: Collection[Callable[[], None]]) -> None:
    for act in acts:
        with suppress(OSError, sqlite3.Error):  # the next start deals with what is left
            act()


class NewManifest(Frozen):
    """A signed manifest, to be stored if its version is newer than the stored one's."""

    origin: bytes
    version: int
    signed: bytes


def save_manifest(
    tx: IndexTransaction, study_uid: str, manifest: NewManifest, *, again: bool = False
) -> bool:
    """Store a manifest; returns False if the stored one is as new or newer.

    With `again`, one that is as new is replaced, since its competing versions may have changed.
    """
    changed = tx.con.execute(
        "INSERT INTO manifests VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE"
        " SET version = excluded.version, signed = excluded.signed"
        " WHERE excluded.version > version OR (? AND excluded.version = version)",
        (study_uid, manifest.origin, manifest.version, manifest.signed, again),
    )
    if changed.rowcount:
        index_marks(tx.con, study_uid, manifest.origin, manifest.signed)
        if len(listed_origins(tx.con, study_uid)) > 1:
            tx.con.execute(
                "INSERT OR IGNORE INTO joint_studies SELECT study FROM studies WHERE study_uid = ?",
                (study_uid,),
            )
    return changed.rowcount > 0
