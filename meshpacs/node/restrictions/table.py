"""`DecisionTable`: the owner's decisions, in `decisions.sqlite`.

| about | purpose | allowed | is |
|---|---|---|---|
| patient | care | no | a restriction, or a withdrawn consent |
| patient | care | yes | a consent |
| patient | research | no | an opt-out |
| study | care | no | an unreleased study |

A patient's refusal is called an *objection*. Objections are also kept in memory; consents are not.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from threading import RLock
from typing import Any

import trio

from meshpacs.common import limits
from meshpacs.common.disk import disk_fault
from meshpacs.common.errors import Damaged, LocalFault, Unavailable
from meshpacs.common.ids import Micros
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, replace
from meshpacs.node.core.sqlite_store import open_sqlite
from meshpacs.node.restrictions.views import Consent

SCHEMA = """
CREATE TABLE IF NOT EXISTS decisions (
    about      TEXT    NOT NULL,            -- 'patient' or 'study'
    purpose    TEXT    NOT NULL,            -- 'care' or 'research'
    allowed    INTEGER NOT NULL,
    id         TEXT    NOT NULL,            -- Patient ID or Study Instance UID
    issuer     TEXT    NOT NULL DEFAULT '',
    user       TEXT    NOT NULL DEFAULT '',
    at_us      INTEGER NOT NULL DEFAULT 0,
    withdrawal INTEGER NOT NULL DEFAULT 0,  -- a no by which a consent was withdrawn
    ended      INTEGER NOT NULL DEFAULT 0,
    day        TEXT    NOT NULL DEFAULT '', -- the date of a consent
    PRIMARY KEY (about, purpose, allowed, id, issuer, user, at_us)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS decisions_ended ON decisions (about) WHERE ended;
-- Named sets of texts, such as the Issuers of Patient ID that this clinic has had.
CREATE TABLE IF NOT EXISTS facts (name TEXT, value TEXT, PRIMARY KEY (name, value)) WITHOUT ROWID;
"""

CONSENTS = "decisions WHERE about = 'patient' AND purpose = 'care' AND allowed = 1"
OBJECTIONS = "decisions WHERE about = 'patient' AND purpose = ? AND allowed = 0"
UNRELEASED = "decisions WHERE about = 'study' AND purpose = 'care' AND allowed = 0"

ISSUERS = "issuers"
"""The key of the stored fact with all Issuers of Patient ID that this clinic has had."""

PRACTICE_ISSUERS = "practice issuers"
"""The key of the stored fact with the other issuers that practice software has used in orders."""

CONFINED = "confined"
"""The key of the stored fact with the studies of `confined.py`.

Each entry is a UID, a space and the sender's id.
"""

OPT_IN = "opt-in"
"""The key of the stored fact that is set while `readers.consent` is "opt-in"."""

Select = Callable[..., list[Any]]
"""Runs a statement with its values, and returns the rows."""


class Purpose(StrEnum):
    CARE = "care"
    RESEARCH = "research"


class Objection(Frozen):
    """A patient's objection to one purpose: a restriction, a withdrawn consent or an opt-out."""

    patient: PatientId
    """The Patient ID. Without an issuer, it stands for any patient with this ID here."""
    by: str
    at_us: Micros
    is_withdrawal: bool = False
    """Whether the objection withdraws a consent, so that a new consent ends it."""


class ObjectionList(Frozen):
    """The objections to one purpose."""

    patients: tuple[Objection, ...] = ()
    ended: frozenset[Objection] = frozenset()

    @property
    def lifted(self) -> set[PatientId]:
        """The patients whose objections have all ended.

        A note about a patient who is neither here nor in `patients` shows that the list is stale.
        """
        return {entry.patient for entry in self.ended} - {entry.patient for entry in self.patients}

    def adding(self, entries: Iterable[Objection]) -> "ObjectionList":
        """The list with further entries, and without ended ones.

        A patient keeps their first entry, except that a restriction replaces a withdrawal of
        consent, which staff can end.
        """
        patients = dict[PatientId, Objection]()
        replaced = set()
        for entry in (entry for entry in (*self.patients, *entries) if entry not in self.ended):
            if patients.setdefault(entry.patient, entry).is_withdrawal and not entry.is_withdrawal:
                replaced.add(patients[entry.patient])
                patients[entry.patient] = entry
        return ObjectionList(tuple(patients.values()), self.ended | replaced)

    def ending(self, entries: Iterable[Objection]) -> "ObjectionList":
        return replace(self, ended=self.ended.union(entries)).adding(())


def read_objections(select: Select, purpose: Purpose) -> ObjectionList:
    rows = select(
        f"SELECT id, issuer, user, at_us, withdrawal, ended FROM {OBJECTIONS} ORDER BY at_us",
        purpose,
    )
    found: tuple[list[Objection], list[Objection]] = [], []
    for number, issuer, by, at_us, withdrawal, ended in rows:
        found[ended].append(Objection(PatientId(number, issuer), by, at_us, bool(withdrawal)))
    return ObjectionList(tuple(found[0]), frozenset(found[1]))


def read_consents(select: Select, *number: str) -> list[Consent]:
    """All consents, or those with one Patient ID."""
    statement = f"SELECT id, issuer, user, at_us, day FROM {CONSENTS}"
    if number:
        statement += " AND id = ?"
    return [Consent(PatientId(n, issuer), *rest) for n, issuer, *rest in select(statement, *number)]


class DecisionTable:
    """The open file. Its methods are for any thread, and changes are durable on return."""

    def __init__(self, path: Path) -> None:
        """Open the file; the first change creates a missing one.

        Raises:
            Damaged: it is, or was and nobody has looked into that.
        """
        self._path = path
        self._lock = RLock()
        self._con = open_sqlite(path, SCHEMA)[0] if path.exists() else None
        self._closed = False
        if (damaged := path.with_name(f"{path.name}.damaged")).exists():
            self.disconnect()
            raise Damaged(
                "{path} was damaged. It has the restrictions, opt-outs, consents and unreleased "
                "studies.",
                "Restore it from a backup, then delete {damaged}. If you only delete that file, "
                "consents are lost; the rest returns from signed notes and the list beside the "
                "images.",
            ).format(path=path, damaged=damaged)
        self.objections = {purpose: read_objections(self.select, purpose) for purpose in Purpose}
        self._facts: dict[str, frozenset[str]] = {}
        self.revision = 0
        """The number of changes of objections and consents since the start."""
        self.on_consent: Callable[[Collection[str]], None] = lambda _numbers: None
        """A callback that gets the Patient IDs whose consent may have changed."""

    async def close(self) -> None:
        await trio.to_thread.run_sync(self.disconnect, abandon_on_cancel=True)

    def disconnect(self) -> None:
        with self._lock:
            self._closed = True
            if self._con is not None:
                self._con.close()

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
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

    def select(self, statement: str, *values: object) -> list[Any]:
        if self._con is None:
            return []
        with self.transaction() as con:
            return con.execute(statement, values).fetchall()

    def fact(self, name: str) -> frozenset[str]:
        if name not in self._facts:
            rows = self.select("SELECT value FROM facts WHERE name = ?", name)
            self._facts.setdefault(name, frozenset(value for (value,) in rows))
        return self._facts[name]

    def set_fact(self, name: str, values: Iterable[str], *, add: bool = False) -> None:
        with self._lock:
            old = self.fact(name)
            if (new := frozenset(values).union(old if add else ())) != old:
                with self.transaction() as con:
                    delete = "DELETE FROM facts WHERE name = ? AND value = ?"
                    con.executemany(delete, [(name, value) for value in old - new])
                    insert = "INSERT INTO facts VALUES (?, ?)"
                    con.executemany(insert, [(name, value) for value in new - old])
                self._facts[name] = new

    def change(self, purpose: Purpose, change: Callable[[ObjectionList], ObjectionList]) -> None:
        """Change the objections to one purpose.

        An objection to care that is new to the table replaces the patient's consent, even if it has
        ended: the table is then from a backup that was made before it.

        Raises:
            LocalFault: there would be too many.
        """
        is_care = purpose is Purpose.CARE
        with self._lock:
            old = self.objections[purpose]
            own = self.fact(ISSUERS)
            if (new := change(old)) == old:
                return
            most = limits.MAX_RESTRICTED_PATIENTS if is_care else limits.MAX_OPT_OUTS
            if len(new.patients) > max(len(old.patients), most):
                raise _too_many(purpose, len(old.patients))
            unknown = {*new.patients, *new.ended}.difference(old.patients, old.ended)
            with self.transaction() as con:
                for entry in unknown | (new.ended - old.ended):
                    number = entry.patient.number
                    issuer = entry.patient.issuer
                    con.execute(
                        "REPLACE INTO decisions VALUES ('patient', ?, 0, ?, ?, ?, ?, ?, ?, '')",
                        (purpose, number, issuer, entry.by, entry.at_us, entry.is_withdrawal,
                         entry in new.ended),
                    )  # fmt: skip
                    if is_care and entry in unknown:
                        con.execute(
                            f"DELETE FROM {CONSENTS} AND id = ? AND (? OR issuer = ?)",
                            (number, not issuer, "" if issuer in own else issuer),
                        )
            self.objections[purpose] = new
            self.revision += 1
        self.on_consent([entry.patient.number for entry in unknown if is_care])

    def set_consents(self, given: Collection[Consent], ended: Iterable[PatientId] = ()) -> None:
        ids = [
            (patient.number, patient.issuer)
            for patient in (*ended, *(consent.patient for consent in given))
        ]
        with self.transaction() as con:
            con.executemany(f"DELETE FROM {CONSENTS} AND id = ? AND issuer = ?", ids)
            con.executemany(
                "REPLACE INTO decisions VALUES ('patient', 'care', 1, ?, ?, ?, ?, 0, 0, ?)",
                (
                    (
                        consent.patient.number,
                        consent.patient.issuer,
                        consent.by,
                        consent.at_us,
                        consent.date,
                    )
                    for consent in given
                ),
            )
        self.revision += 1
        self.on_consent([number for number, _ in ids])


def add_unreleased(con: sqlite3.Connection, uids: Iterable[str], *, ended: bool = False) -> None:
    """Store studies as unreleased.

    With `ended`, store them as released, but not yet reported to replication.
    """
    con.executemany(
        "REPLACE INTO decisions (about, purpose, allowed, id, ended)"
        " VALUES ('study', 'care', 0, ?, ?)",
        ((uid, ended) for uid in uids),
    )


def _too_many(purpose: Purpose, count: int) -> LocalFault:
    if purpose is Purpose.RESEARCH:
        return LocalFault("{n} patients have opted out.", "End an old one.").format(n=count)
    return LocalFault(
        "{n} patients are restricted, which is the limit.", "`meshpacs restrict --list` shows them."
    ).format(n=count)
