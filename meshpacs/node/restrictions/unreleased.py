"""`UnreleasedStudies`: migrated studies that stay inside this clinic until they are released.

No other member has heard of them, so they need no signed notes: the decision table lists them,
which outlasts the index. A second list beside the images outlasts the home; each start merges the
two. A study is listed before its first instance is stored. Each study takes eight bytes of memory.
"""

import hashlib
import sqlite3
from array import array
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from enum import StrEnum

from meshpacs.archive.unreleased_list import UnreleasedList
from meshpacs.common.errors import MeshError
from meshpacs.node.restrictions.table import UNRELEASED, DecisionTable, add_unreleased

UNITED = "united"
"""The key of the stored fact with the digest of both lists when they were last merged.

The digest is kept because merging takes long.
"""

LISTED = f"SELECT id FROM {UNRELEASED} AND NOT ended"

END_WAIT = "DELETE FROM facts WHERE name = ? AND value = ?"

AT_ONCE = 1000
"""Studies that are read together."""


class Wait(StrEnum):
    """The step that an unreleased study waits for, apart from its release.

    The values are the keys of stored facts.
    """

    CHECK = "patient unchecked"
    """The migration has not yet compared the study's patient with the source's."""
    CHECK_ONLY = "patient unchecked, then released"
    DECISION = "patient undecided"
    """The study's Patient ID at the source differs from the one in its files."""
    NOTHING = "patient checked"
    """The study is released with the next batch."""


def _key(study_uid: str) -> int:
    digest = hashlib.blake2b(study_uid.encode(errors="replace"), digest_size=8).digest()
    return int.from_bytes(digest, signed=True)


def _keys(study_uids: Iterable[str]) -> "array[int]":
    return array("q", sorted(map(_key, study_uids)))


class UnreleasedStudies(Collection[str]):
    """The set of unreleased studies.

    Any thread may use `in` and `len`. Iterating and the other methods use the disk.
    """

    def __init__(self, table: DecisionTable, beside_images: UnreleasedList) -> None:
        """Read both lists, and complete each from the other."""
        self._table = table
        self._beside_images = beside_images
        of_kind = "SELECT value FROM facts WHERE name = ?"
        self.waits = {uid: wait for wait in Wait for (uid,) in table.select(of_kind, wait)}
        """The step that each study waits for.

        Another thread may change this dictionary: copy it before iterating.
        """
        self._keys = _keys(self)
        """The studies' keys, sorted. Replaced and never changed, so readers need no lock."""
        if self._digest() in table.fact(UNITED):
            return
        if lacking := [uid for uid in beside_images if uid not in self]:
            with table.transaction() as con:
                add_unreleased(con, lacking)
            self._keys = _keys(self)
        if self._keys:
            with suppress(MeshError):  # the disk is missing or full, which `status` reports
                beside_images.replace(self)
                table.set_fact(UNITED, [self._digest()])

    def _digest(self) -> str:
        return hashlib.sha256(self._keys).hexdigest() + self._beside_images.digest().hex()

    def __contains__(self, study_uid: object) -> bool:
        keys = self._keys
        if not keys or not isinstance(study_uid, str):
            return False
        at = bisect_left(keys, key := _key(study_uid))
        return at < len(keys) and keys[at] == key

    def __len__(self) -> int:
        return len(self._keys)

    def __iter__(self) -> Iterator[str]:
        after = ""
        page = f"{LISTED} AND id > ? ORDER BY id LIMIT ?"
        while rows := self._table.select(page, after, AT_ONCE):
            yield from (uid for (uid,) in rows)
            after = rows[-1][0]

    def add(self, study_uid: str, wait: Wait | None = None) -> None:
        """Keep a study inside this clinic. The change is durable when this returns."""
        with self._table.transaction() as con:
            if wait and study_uid not in self.waits:
                self._set_wait(con, study_uid, wait)
            if study_uid not in self:
                key = _key(study_uid)
                keys = self._keys[:]
                self._beside_images.add(study_uid)
                add_unreleased(con, [study_uid])
                con.commit()  # before another thread stores an instance of it
                keys.insert(bisect_left(keys, key), key)
                self._keys = keys

    def set_wait(self, study_uid: str, wait: Wait | None) -> None:
        """Set the step that a study waits for, unless the study is already released."""
        with self._table.transaction() as con:
            if study_uid in self:
                self._set_wait(con, study_uid, wait)

    def _set_wait(self, con: sqlite3.Connection, study_uid: str, wait: Wait | None) -> None:
        con.executemany(END_WAIT, [(wait, study_uid) for wait in Wait])
        if wait is None:
            self.waits.pop(study_uid, None)
        else:
            con.execute("INSERT INTO facts VALUES (?, ?)", (wait, study_uid))
            self.waits[study_uid] = wait

    def release(self, study_uids: Collection[str] | None = None) -> int:
        """Release these studies, or all that wait for nothing else. Returns their number."""
        if not self._keys:
            return 0
        with self._table.transaction() as con:
            listed = {uid for (uid,) in con.execute(LISTED)}
            waiting = {uid for uid, wait in self.waits.items() if wait is not Wait.NOTHING}
            left = listed & waiting if study_uids is None else listed.difference(study_uids)
            con.executemany(
                END_WAIT, [(w, uid) for uid, w in self.waits.items() if uid not in left]
            )
            add_unreleased(con, listed - left, ended=True)
            before = len(self._keys)
            keys = _keys(left)
            # The list beside the images first, or the next start would undo the release.
            self._beside_images.replace(sorted(left))
            con.commit()  # before anything can leave
            self._keys = keys
            self.waits = {u: w for u, w in self.waits.items() if u in left}
        return before - len(keys)

    def untold(self) -> list[str]:
        """A batch of the released studies that replication has not been told of."""
        released = (
            "SELECT id FROM decisions INDEXED BY decisions_ended WHERE about = 'study' AND ended"
        )
        return [uid for (uid,) in self._table.select(f"{released} LIMIT ?", AT_ONCE)]

    def note_told(self, study_uids: Collection[str]) -> None:
        with self._table.transaction() as con:
            con.executemany(f"DELETE FROM {UNRELEASED} AND id = ? AND ended", zip(study_uids))
