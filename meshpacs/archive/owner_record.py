"""`OwnerRecord`: a second copy of the index's rows that say who owns a study.

A rebuilt index gets them back from here, as the files of the images do not have them:

| table | rows |
|---|---|
| `manifests` | those of the visible studies; `hidden/` has those of erased ones |
| `receipts` | instances whose folder, `blobs/` or `fetched/`, is wrong about their receipt here |
| `returned_instances` | all: who has sent an erased instance again, and whether it is kept |
| `program_results` | all: which documents are not reports |
| `report_needs` | all: which studies wait for no report |
| `reopenings` | all: what has arrived since a study's report |
| `versions` | the order in which the versions of an image were received, unless it is unknown |

Triggers note which rows change, and these are copied as soon as the index has them durably. A new
image from a modality rarely changes one. A comparison after each start copies what a crash, a
restore or an older release has left out.

If only this file is lost, it is written anew in the background. If the index is lost, too, the node
asks the other members (`operation/repair/manifest_recovery.py`).
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import RLock
from typing import Any

from meshpacs.archive.index.database import (
    IndexDatabase,
    IndexTransaction,
    NewManifest,
    save_manifest,
)
from meshpacs.archive.index.reopenings import restore_reopenings
from meshpacs.archive.versions.version_order import KNOWN_ORDER, restore_order
from meshpacs.common import disk
from meshpacs.common.errors import MeshError
from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen

SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA secure_delete = ON;
BEGIN;
CREATE TABLE IF NOT EXISTS manifests (
    study_uid, origin, version, signed, PRIMARY KEY (study_uid, origin)
);
CREATE TABLE IF NOT EXISTS receipts (
    sop_uid, root, own,
    erased,  -- received before this node has erased the study; here for another owner
    PRIMARY KEY (sop_uid, root)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS returned_instances (
    sop_uid PRIMARY KEY, study_uid, came_from, at_us, is_unchanged, is_kept
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS program_results (hex_root PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS report_needs (
    study_uid PRIMARY KEY, images, imported_day, is_due, mark
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS reopenings (
    study_uid, cause, root, PRIMARY KEY (study_uid, cause, root)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS versions (
    sop_uid, number, root, PRIMARY KEY (sop_uid, number)
) WITHOUT ROWID;
COMMIT;
"""


class _Table(Frozen):
    """A table of the record."""

    key: str
    """The column by which changed rows are noted."""
    compared: str
    """The other columns that tell two rows apart."""
    source: str
    """Selects the table's rows from the index."""
    keys_from: str
    """The index table whose keys divide a comparison into steps."""
    step_rows: int


VERSIONS = ("instances", "conflicts")

TABLES = {
    "manifests": _Table(
        "study_uid", "origin, version",
        "SELECT * FROM manifests m"
        " WHERE EXISTS (SELECT 1 FROM studies WHERE study_uid = m.study_uid)",
        "manifests", 100,
    ),
    "receipts": _Table(
        "sop_uid", "root, own, erased",
        " UNION ALL ".join(
            f"SELECT sop_uid, root, own, arrived_us = 0 AS erased FROM {table}"  # noqa: S608
            " JOIN contents USING (content) WHERE own = fetched OR own AND arrived_us = 0"
            for table in VERSIONS
        ),
        "instances", 2_000,
    ),
    "returned_instances": _Table(
        "sop_uid", "at_us, is_kept", "SELECT * FROM returned_instances",
        "returned_instances", 2_000,
    ),
    "program_results": _Table(
        "hex_root", "NULL", "SELECT * FROM program_results", "program_results", 2_000
    ),
    "report_needs": _Table(
        "study_uid", "images, imported_day, is_due, mark", "SELECT * FROM report_needs",
        "report_needs", 2_000,
    ),
    "reopenings": _Table(
        "study_uid", "cause, root", "SELECT * FROM reopenings", "reopenings", 2_000
    ),
    "versions": _Table("sop_uid", "number, root", KNOWN_ORDER, "conflicts", 2_000),
}  # fmt: skip

_IS_HERE = "{row}.study_uid IN (SELECT study_uid FROM studies)"
_HAS_MANIFEST = "EXISTS (SELECT 1 FROM manifests WHERE study_uid = {row}.study_uid)"
_HAS_RECEIPT = (
    "{row}.arrived_us = 0"
    " OR {row}.own IS NOT (SELECT NOT fetched FROM contents WHERE content = {row}.content)"
)

TRIGGERS = (
    *((f"{act} ON manifests", "manifests", _IS_HERE) for act in ("INSERT", "UPDATE", "DELETE")),
    *((f"{act} ON studies", "manifests", _HAS_MANIFEST) for act in ("INSERT", "DELETE")),
    *((f"INSERT ON {table}", "receipts", _HAS_RECEIPT) for table in VERSIONS),
    *((f"DELETE ON {table}", "receipts", _HAS_RECEIPT) for table in VERSIONS),
    *((f"UPDATE OF own, content, arrived_us ON {table}", "receipts", "1") for table in VERSIONS),
    *(
        (f"{act} ON returned_instances", "returned_instances", "1")
        for act in ("INSERT", "UPDATE", "DELETE")
    ),
    ("INSERT ON program_results", "program_results", "1"),
    *((f"{act} ON report_needs", "report_needs", "1") for act in ("INSERT", "UPDATE", "DELETE")),
    *((f"{act} ON reopenings", "reopenings", "1") for act in ("INSERT", "DELETE")),
    *((f"{act} ON conflicts", "versions", "1") for act in ("INSERT", "DELETE")),
)
"""Changes of the index, the table of the record that they affect, and on which condition."""

AFTER_ALL = b""
"""SQLite sorts a blob after all texts."""


class OwnerRecord:
    """The file `owners.sqlite`, which is created with its first row. For worker threads."""

    def __init__(self, index: IndexDatabase, path: Path) -> None:
        self._index = index
        self._path = path
        self._connection: sqlite3.Connection | None = None
        self._lock = RLock()
        self._changed: dict[tuple[str, str], None] = {}
        """Tables and keys to copy. Only the writer of the index uses them."""
        self._fault: MeshError | None = None
        """Why a change was not copied."""
        self.needs_comparison = True

    def follow(self) -> None:
        """Copy each change from now on. For a new index, call `restore` first."""

        def add_triggers(tx: IndexTransaction) -> None:
            tx.con.create_function("note_owner", 2, lambda *row: self._changed.setdefault(row))
            for number, (event, name, condition) in enumerate(TRIGGERS):
                row = "old" if event.startswith("DELETE") else "new"
                tx.con.execute(
                    f"CREATE TEMP TRIGGER owner_{number} AFTER {event}"
                    f" WHEN {condition.format(row=row)}"
                    f" BEGIN SELECT note_owner('{name}', {row}.{TABLES[name].key}); END"
                )

        self._index.write(add_triggers)
        self._index.on_durable = self._copy_changes

    def restore(self) -> None:
        """Add the recorded rows to a new index that already has its instances.

        If the record's file is damaged, the rows that can be read are added.

        Raises:
            MeshError: a disk is full or failing.
        """

        def add(tx: IndexTransaction) -> None:
            for table in VERSIONS:
                tx.con.executemany(
                    f"UPDATE {table} SET own = ?3, arrived_us = arrived_us * (NOT ?4)"  # noqa: S608
                    " WHERE sop_uid = ?1"
                    " AND content IN (SELECT content FROM contents WHERE root = ?2)",
                    self._rows("SELECT * FROM receipts"),
                )
            tx.con.executemany(
                "INSERT OR REPLACE INTO returned_instances"
                " SELECT ?1, ?2, ?3, ?4, ?5, ?6 FROM instances WHERE sop_uid = ?1",
                self._rows("SELECT * FROM returned_instances"),
            )
            tx.con.executemany(
                "INSERT OR IGNORE INTO program_results VALUES (?)",
                self._rows("SELECT * FROM program_results"),
            )
            tx.con.executemany(  # also those of deleted studies, whose records are refilled later
                "INSERT OR REPLACE INTO report_needs VALUES (?, ?, ?, ?, ?)",
                self._rows("SELECT * FROM report_needs"),
            )
            restore_reopenings(tx.con, self._rows("SELECT * FROM reopenings"))
            restore_order(tx.con, self._rows("SELECT sop_uid, root FROM versions ORDER BY number"))
            for study_uid, *manifest in self._rows("SELECT * FROM manifests"):
                # With its manifest, a study that was lost would count as deleted by a user.
                query = "SELECT 1 FROM studies WHERE study_uid = ?"
                if tx.con.execute(query, (study_uid,)).fetchone():
                    save_manifest(tx, study_uid, NewManifest(*manifest))

        self._index.write(add)

    def compare(self) -> Iterator[None]:
        """Make the record agree with the index, in short steps.

        Raises:
            MeshError: the record cannot be written.
        """
        self.needs_comparison = False
        self._fault = None
        try:
            for name in TABLES:
                after: str | bytes = ""
                while after != AFTER_ALL:
                    after = self._compare_step(name, after)
                    yield
        except BaseException:
            self.needs_comparison = True
            raise

    def _compare_step(self, name: str, after: str | bytes) -> str | bytes:
        """Compare the next rows of a table; returns the last key."""
        table = TABLES[name]
        key = table.key
        query = f"SELECT {key} FROM {table.keys_from} WHERE {key} > ? ORDER BY 1 LIMIT 1 OFFSET ?"  # noqa: S608
        found = self._index.fetch_one(query, after, table.step_rows)
        last: str | bytes = found[0] if found else AFTER_ALL
        query = f"SELECT {key}, {table.compared} FROM ({{}}) WHERE {key} > ? AND {key} <= ?"  # noqa: S608
        indexed = self._index.fetch_all(query.format(table.source), after, last)
        if differing := set(indexed) ^ set(self._rows(query.format(name), after, last)):
            keys = dict.fromkeys((name, row[0]) for row in differing)
            self._index.write(lambda _: self._changed.update(keys))
        if self._fault is not None:
            raise self._fault
        return last

    def _copy_changes(self, index: sqlite3.Connection) -> None:
        """Copy the changed rows. A fault fails no write: a full disk must not stop a deletion."""
        if not self._changed:
            return
        changed, self._changed = self._changed, {}
        try:
            with self._connected() as con:
                with con:
                    removed = [_copy_rows(index, con, name, key) for name, key in changed]
                if any(removed):
                    con.execute("PRAGMA wal_checkpoint(TRUNCATE)")  # the log has them, too
        except disk.IndexDamaged:
            pass  # the comparison fills a new file
        except MeshError as fault:
            self.needs_comparison = True
            self._fault = fault

    def _rows(self, query: str, *values: object) -> Iterator[Any]:
        if self._path.exists():
            with suppress(disk.IndexDamaged), self._connected() as con:
                yield from con.execute(query, values)

    @contextmanager
    def _connected(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection to the record's file.

        A damaged file is removed, because an erasure could no longer remove rows from it.
        """
        with self._lock, disk.disk_faults(self._path):
            try:
                if self._connection is None:
                    if not self._path.exists():
                        disk.open_private(self._path, "ab").close()
                    # No timeout: a checkpoint must not wait for a backup that reads the file.
                    self._connection = sqlite3.connect(
                        self._path, timeout=0, check_same_thread=False
                    )
                    self._connection.executescript(f"{disk.FULL_FLUSH};{SCHEMA}")
                yield self._connection
            except sqlite3.Error as error:
                self.close()
                self.needs_comparison = True
                fault = disk.disk_fault(error, self._path)
                if isinstance(fault, disk.IndexDamaged):
                    log.warning("store_begun_anew", file=str(self._path))
                    for suffix in ("-wal", "-shm", ""):
                        disk.remove_file(Path(f"{self._path}{suffix}"), missing_ok=True)
                raise fault from error

    def close(self) -> None:
        with self._lock:
            if self._connection is not None:
                self._connection.close()
                self._connection = None


def _copy_rows(index: sqlite3.Connection, record: sqlite3.Connection, name: str, key: str) -> bool:
    """Replace the record's rows with this key; returns whether there are fewer now."""
    table = TABLES[name]
    rows = index.execute(f"SELECT * FROM ({table.source}) WHERE {table.key} = ?", (key,)).fetchall()  # noqa: S608
    before = record.execute(f"DELETE FROM {name} WHERE {table.key} = ?", (key,)).rowcount  # noqa: S608
    for row in rows:
        record.execute(f"INSERT OR REPLACE INTO {name} VALUES ({','.join('?' * len(row))})", row)  # noqa: S608
    return len(rows) < before
