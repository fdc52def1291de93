"""`UnreleasedStudies`: migrated studies that stay inside this clinic until they are released.

No other member has heard of them, so they need no signed notes: a file of their own lists them,
which outlasts the index. A second list beside the images outlasts the home; each start unites the
two. A study is listed before its first instance is stored. Each takes eight bytes of memory.
"""

import hashlib
import sqlite3
from array import array
from bisect import bisect_left
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock

import trio

from meshpacs.archive.unreleased_list import UnreleasedList
from meshpacs.common.disk import disk_fault
from meshpacs.common.errors import Damaged, MeshError, Unavailable
from meshpacs.common.phrases import phrase
from meshpacs.node.core.sqlite_store import open_sqlite

SCHEMA = """
CREATE TABLE IF NOT EXISTS unreleased (key INTEGER PRIMARY KEY, study_uid TEXT NOT NULL);
-- Released studies, until replication was told to look at them again.
CREATE TABLE IF NOT EXISTS released (key INTEGER PRIMARY KEY, study_uid TEXT NOT NULL);
-- The digest of both lists when they were last united. To unite 200,000 studies takes a second.
CREATE TABLE IF NOT EXISTS united (id INTEGER PRIMARY KEY, digest BLOB NOT NULL);
"""

AT_ONCE = 1000
"""Studies that are read together."""

LOWEST = -(2**63)


def _key(study_uid: str) -> int:
    digest = hashlib.blake2b(study_uid.encode(errors="replace"), digest_size=8).digest()
    return int.from_bytes(digest, signed=True)


class UnreleasedStudies(Collection[str]):
    """`in` and `len` are for any thread. Iterating and the other methods use the disk."""

    def __init__(self, path: Path, beside_images: UnreleasedList) -> None:
        """Read both lists, and complete each from the other.

        Raises:
            Damaged: the home's list is damaged. An empty one might release all its studies.
        """
        self._path = path
        self._beside_images = beside_images
        self._lock = Lock()
        self._con: sqlite3.Connection | None = None
        self._closed = False
        self._keys = array("q")
        """The studies' keys, sorted. Replaced and never changed, so readers need no lock."""
        if path.exists():
            self._con, _ = open_sqlite(path, SCHEMA)
        damaged = path.with_name(f"{path.name}.damaged")
        if damaged.exists():
            self._close()
            raise Damaged(
                "{path} was damaged. It lists the migrated studies that stay inside this clinic.",
                phrase(
                    "Delete {damaged}: {path} has the same list.",
                    damaged=damaged,
                    path=beside_images.path,
                )
                if beside_images.path.is_file()
                else phrase(
                    "Restore it from a backup, then delete {damaged}. If you only delete that "
                    "file, all these studies are released.",
                    damaged=damaged,
                ),
            ).format(path=path)
        if self._con is not None or any(beside_images):
            self._unite()

    def _unite(self) -> None:
        with self._transaction() as con:
            self._keys = self._read_keys(con)
            if con.execute("SELECT digest FROM united").fetchone() == (self._digest(),):
                return
            lacking = ((_key(uid), uid) for uid in self._beside_images if uid not in self)
            if con.executemany("REPLACE INTO unreleased VALUES (?, ?)", lacking).rowcount:
                self._keys = self._read_keys(con)
        if self._keys:
            with suppress(MeshError):  # the disk is missing or full, which `status` reports
                self._beside_images.replace(self)
                with self._transaction() as con:
                    con.execute("REPLACE INTO united VALUES (0, ?)", (self._digest(),))

    def _digest(self) -> bytes:
        return hashlib.sha256(self._keys).digest() + self._beside_images.digest()

    async def close(self) -> None:
        await trio.to_thread.run_sync(self._close, abandon_on_cancel=True)

    def _close(self) -> None:
        with self._lock:
            self._closed = True
            if self._con is not None:
                self._con.close()

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            if self._closed:
                raise Unavailable("{name} is closed.", "Try again later.").format(
                    name=self._path.name
                )
            if self._con is None:
                self._con, _ = open_sqlite(self._path, SCHEMA)
            try:
                with self._con:
                    self._con.execute("BEGIN")
                    yield self._con
            except sqlite3.Error as error:
                raise disk_fault(error, self._path) from error

    @staticmethod
    def _read_keys(con: sqlite3.Connection) -> "array[int]":
        return array("q", (k for (k,) in con.execute("SELECT key FROM unreleased ORDER BY key")))

    def __contains__(self, study_uid: object) -> bool:
        keys = self._keys
        if not keys or not isinstance(study_uid, str):
            return False
        at = bisect_left(keys, key := _key(study_uid))
        return at < len(keys) and keys[at] == key

    def __len__(self) -> int:
        return len(self._keys)

    def __iter__(self) -> Iterator[str]:
        after = LOWEST
        while self._keys:
            with self._transaction() as con:
                rows = con.execute(
                    "SELECT * FROM unreleased WHERE key > ? ORDER BY key LIMIT ?", (after, AT_ONCE)
                ).fetchall()
            if not rows:
                return
            yield from (uid for _, uid in rows)
            after = rows[-1][0]

    def add(self, study_uid: str) -> None:
        """Keep a study inside. That is durable when this returns."""
        with self._transaction() as con:
            if study_uid not in self:
                key, keys = _key(study_uid), self._keys[:]
                self._beside_images.add(study_uid)
                con.execute("INSERT INTO unreleased VALUES (?, ?)", (key, study_uid))
                con.commit()  # before another thread stores an instance of it
                keys.insert(bisect_left(keys, key), key)
                self._keys = keys

    def release(self, study_uids: Collection[str] | None = None) -> int:
        """Release these studies, or all. Returns their number."""
        if not self._keys:
            return 0
        ranges = [(LOWEST, -LOWEST - 1)]
        if study_uids is not None:
            ranges = [(key, key) for key in map(_key, study_uids)]
        with self._transaction() as con:
            con.executemany(
                "REPLACE INTO released SELECT * FROM unreleased WHERE key BETWEEN ? AND ?", ranges
            )
            con.executemany("DELETE FROM unreleased WHERE key BETWEEN ? AND ?", ranges)
            before, keys = len(self._keys), self._read_keys(con)
            # The list beside the images first, or the next start would undo the release.
            rows = con.execute("SELECT study_uid FROM unreleased")
            self._beside_images.replace(uid for (uid,) in rows)
            con.commit()  # before anything can leave
            self._keys = keys
        return before - len(keys)

    def untold(self) -> list[str]:
        """A batch of the released studies that replication has not been told of."""
        if self._con is None:
            return []
        with self._transaction() as con:
            return [u for (u,) in con.execute("SELECT study_uid FROM released LIMIT ?", (AT_ONCE,))]

    def note_told(self, study_uids: Collection[str]) -> None:
        with self._transaction() as con:
            con.executemany("DELETE FROM released WHERE key = ?", [(_key(u),) for u in study_uids])
