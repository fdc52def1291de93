"""`Grants`: the patients whom each clinic has named, and may read for 30 days (PROTOCOL 5.12).

A name that matches nobody is kept too: it counts toward the daily limit, and a study may
still arrive. So the file has digests of the words, and no names. If it is lost, clinics name their
patients again.
"""

import hashlib
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import StrEnum
from functools import partial
from threading import Lock
from typing import NamedTuple

import trio

from meshpacs.archive.index.reader_filter import IndexedPatient
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, Mutable, field
from meshpacs.common.workers import logged
from meshpacs.mesh.replication.copy_count import DAY_S
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.sqlite_store import SqliteStore
from meshpacs.query.naming import birth_day, is_covered, whole_names
from meshpacs.query.query import NamedPatient

GRANT_S = 30 * DAY_S

SCHEMA = """
CREATE TABLE IF NOT EXISTS grants (
    reader    BLOB    NOT NULL,
    birth_day INTEGER NOT NULL,
    subject   TEXT    NOT NULL,
    reason    TEXT    NOT NULL,
    since_s   INTEGER NOT NULL,
    PRIMARY KEY (reader, birth_day, subject)
) WITHOUT ROWID;

-- When each member has last retrieved each patient; see activity.py.
CREATE TABLE IF NOT EXISTS retrievals (
    reader   BLOB    NOT NULL,
    patient  TEXT    NOT NULL,
    prefetch INTEGER NOT NULL,
    at_s     INTEGER NOT NULL,
    PRIMARY KEY (reader, patient, prefetch)
) WITHOUT ROWID;
"""


class Reason(StrEnum):
    NAMED = "named"
    EMERGENCY = "emergency"
    """Emergency access by a Study Instance UID, or past the daily limit of names."""
    DELIVERY = "delivery"
    """A user here has sent the study to an AE of that clinic."""
    QUESTION = "question"


class Subject(NamedTuple):
    """The patient or the study of a grant."""

    birth_day: int
    """0 for a study."""
    text: str
    """The Study Instance UID, or the digests of a name's words, with `=` between its groups."""

    @classmethod
    def of(cls, patient: NamedPatient) -> "Subject":
        day = birth_day(patient.birth_date) or 0
        groups = (sorted(digest(day, w) for w in words) for words in whole_names(patient.name))
        return cls(day, "=".join(map(" ".join, groups)))

    def covers(self, patient: IndexedPatient) -> bool:
        if not self.birth_day:
            return self.text == patient.study_uid
        named = [frozenset(group.split()) for group in self.text.split("=")]
        key = partial(digest, self.birth_day)
        return self.birth_day == patient.birth_day and is_covered(patient.name, named, key)


class Grant(NamedTuple):
    reason: str
    since_s: int

    def age(self, now_s: int) -> float:
        """The fraction of the grant's lifetime that has passed.

        A grant that a wrong clock has dated far in the future counts as expired.
        """
        is_long = self.reason in (Reason.NAMED, Reason.QUESTION)
        return abs(now_s - self.since_s) / (GRANT_S if is_long else DAY_S)


class QuestionGrant(NamedTuple):
    """The grant that a question gives (PROTOCOL 18). It overrides only its sender's own limits."""

    sender: NodeId
    grant: Grant
    has_consent: bool


class _OfReader(Mutable):
    """The grants of one clinic, and the index rows that they cover."""

    by_day: dict[int, dict[Subject, Grant]] = field(default_factory=dict)
    """The inner dictionaries are replaced and never changed, as threads read them."""
    rows: frozenset[int] = frozenset()
    unresolved: list[Subject] = field(default_factory=list)
    """The grants whose studies are not in `rows` yet."""
    transaction: int | None = None
    """The last transaction of the index that `rows` follows."""
    resolving: Lock = field(default_factory=Lock)

    def put(self, subject: Subject, grant: Grant) -> None:
        self.by_day[subject.birth_day] = self.by_day.get(subject.birth_day, {}) | {subject: grant}
        self.unresolved.append(subject)


class Grants(Component):
    """Keeps all grants in memory, and writes each change to the file."""

    _context: NodeContext

    def __post_init__(self) -> None:
        path = self._context.home.grants
        self.store = SqliteStore(path, SCHEMA, "PRAGMA secure_delete = ON")
        self._readers: dict[NodeId, _OfReader] = {}
        self._asked: dict[NodeId, dict[str, dict[bytes, QuestionGrant]]] = {}
        """The grants of questions, by reader, study and question.

        They are not stored here: the questions' own file makes them durable.
        """
        self._now_s = self._context.clock.wall_s
        self._changing = trio.Lock()

    async def load(self) -> None:
        """Remove the expired grants from the file, and read the others. Called once a day."""
        oldest_s = self._now_s() - GRANT_S

        def read(con: sqlite3.Connection) -> dict[NodeId, _OfReader]:
            con.execute("DELETE FROM grants WHERE since_s < ?", (oldest_s,))
            con.execute("DELETE FROM retrievals WHERE at_s < ?", (oldest_s,))
            found: dict[NodeId, _OfReader] = {}
            for reader, day, text, *grant in con.execute("SELECT * FROM grants"):
                found.setdefault(reader, _OfReader()).put(Subject(day, text), Grant(*grant))
            return found

        if self.store.exists:
            async with self._changing:
                with logged("grants_not_read"):
                    self._readers = await self.store.do(read)

    async def add(
        self, reader: NodeId, subjects: Iterable[Subject], reason: Reason, most: float
    ) -> Sequence[Subject] | None:
        """Add grants; return the new subjects, or None if that exceeds `most` within a day.

        A grant is renewed only in the second half of its lifetime, so asking again costs nothing.
        """
        if not (new := [each for each in {*subjects} if not self.has(reader, each, 0.5)]):
            return ()
        async with self._changing:
            new = [each for each in new if not self.has(reader, each, 0.5)]
            today = (one for _, one in self.of_last_day(reader) if one.reason == reason)
            if new and len(new) + sum(1 for _ in today) > most:
                return None
            grant = Grant(reason, self._now_s())
            with logged("grants_not_stored"):  # a full disk must not keep priors from a doctor
                insert = "INSERT OR REPLACE INTO grants VALUES (?, ?, ?, ?, ?)"
                await self.store.execute_many(insert, [(reader, *each, *grant) for each in new])
            for each in new:
                self._readers.setdefault(reader, _OfReader()).put(each, grant)
            return new

    def set_question(
        self, question: bytes, reader: NodeId, uids: Iterable[str], grant: QuestionGrant | None
    ) -> None:
        """Begin, change or end the grant of a question."""
        studies = self._asked.setdefault(reader, {})
        for uid in uids:  # replaced and never changed, as threads read them
            others = {key: each for key, each in studies.get(uid, {}).items() if key != question}
            studies[uid] = others | ({question: grant} if grant else {})
        if grant is None:
            self._context.revision.advance()

    def of_last_day(self, reader: NodeId) -> Iterator[tuple[Subject, Grant]]:
        """The grants that a clinic has got within 24 hours."""
        now_s = self._now_s()
        for grants in self._readers[reader].by_day.values() if reader in self._readers else ():
            yield from (each for each in grants.items() if abs(now_s - each[1].since_s) < DAY_S)

    # ------------------------------------------------------------ for any thread

    def _of_day(self, reader: NodeId, day: int) -> dict[Subject, Grant]:
        known = self._readers.get(reader)
        return {} if known is None else known.by_day.get(day, {})

    def has(self, reader: NodeId, subject: Subject, age: float = 1) -> bool:
        """Whether a clinic has this exact grant, with less than `age` of its lifetime used up."""
        grant = self._of_day(reader, subject.birth_day).get(subject)
        return grant is not None and grant.age(self._now_s()) < age

    def of_questions(self, reader: NodeId, study_uid: str) -> list[QuestionGrant]:
        """The present grants that questions give a clinic for a study."""
        grants = self._asked.get(reader, {}).get(study_uid, {}).values()
        return [each for each in grants if each.grant.age(self._now_s()) < 1]

    def cover(self, reader: NodeId, patient: IndexedPatient) -> bool:
        """Whether a clinic has a grant for this patient, or for the study."""
        named = self._of_day(reader, patient.birth_day) if patient.birth_day else {}
        subjects = Subject(0, patient.study_uid), *named
        return any(self.has(reader, each) and each.covers(patient) for each in subjects)

    # ------------------------------------------------------------ for worker threads

    def candidates(
        self, subjects: Collection[Subject], changed_after: int | None = None
    ) -> list[IndexedPatient]:
        """The patients in the archive whom grants may cover, and those of changed studies."""
        uids = [each.text for each in subjects if not each.birth_day]
        days = {each.birth_day for each in subjects} - {0}
        return self._context.archive.indexed_patients(uids, days, changed_after)

    def rows(self, reader: NodeId) -> Collection[int]:
        """The index rows of the studies for which a clinic has a grant, and perhaps others."""
        asked = [uid for uid in [*self._asked.get(reader, ())] if self.of_questions(reader, uid)]
        if not asked:
            return self._resolved_rows(reader)
        rows = (each.row for each in self._context.archive.indexed_patients(asked))
        return {*rows, *self._resolved_rows(reader)}

    def _resolved_rows(self, reader: NodeId) -> Collection[int]:
        if (known := self._readers.get(reader)) is None:
            return ()
        with known.resolving:
            (begun, ended), new = self._context.archive.transactions, known.unresolved[:]
            if new or known.transaction != begun:
                found = self.candidates(new, known.transaction)
                known.rows |= {each.row for each in found if self.cover(reader, each)}
                known.transaction = ended
                del known.unresolved[: len(new)]
            return known.rows


def digest(day: int, text: str) -> str:
    """A digest of a text about a patient, which can be compared but not read."""
    return hashlib.blake2b(f"{day} {text}".encode(errors="replace"), digest_size=8).hexdigest()
