"""`MigrationStore`: the source's studies, and the state of each.

Listing and comparing the source recovers the state, so a damaged file is replaced by an empty one.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Sequence
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from meshpacs.common.instances import InstanceEntry
from meshpacs.common.phrases import from_stored, to_stored
from meshpacs.common.structs import Frozen
from meshpacs.features.migration.listing import ListedStudy
from meshpacs.features.migration.views import FailedStudy, Finding, Remark
from meshpacs.mesh.signed_notes.study_notes import part_name
from meshpacs.node.core.sqlite_store import SqliteStore

_COUNT = """
    INSERT INTO totals VALUES ({row}.state, {sign}1, {sign}({row}.expected IS NULL),
        {sign}coalesce({row}.expected, 0), {sign}{row}.instances, {sign}{row}.bytes,
        {sign}{row}.verified)
    ON CONFLICT (state) DO UPDATE SET studies = studies + excluded.studies,
        uncounted = uncounted + excluded.uncounted, expected = expected + excluded.expected,
        instances = instances + excluded.instances, bytes = bytes + excluded.bytes,
        verified = verified + excluded.verified;
"""
_ADD = _COUNT.format(row="new", sign="")
_SUBTRACT = _COUNT.format(row="old", sign="-")

SCHEMA = f"""
CREATE TABLE IF NOT EXISTS studies (
    uid       TEXT PRIMARY KEY,
    moment    TEXT    NOT NULL,
    expected  INTEGER,                     -- instances as the source counts them
    state     TEXT    NOT NULL DEFAULT 'waiting',
    instances INTEGER NOT NULL DEFAULT 0,  -- here
    bytes     INTEGER NOT NULL DEFAULT 0,
    reason    TEXT    NOT NULL DEFAULT '',
    verified  INTEGER NOT NULL DEFAULT 0,
    deleted   INTEGER NOT NULL DEFAULT 0   -- by a user here
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS studies_state ON studies (state, moment);
CREATE INDEX IF NOT EXISTS studies_queue ON studies (state, reason = '', moment)
    WHERE state = 'waiting';
CREATE INDEX IF NOT EXISTS studies_unverified ON studies (moment) WHERE NOT verified;

-- Sums of `studies`: progress is shown every second.
CREATE TABLE IF NOT EXISTS totals (
    state TEXT PRIMARY KEY, studies, uncounted, expected, instances, bytes, verified
);
CREATE TRIGGER IF NOT EXISTS study_added AFTER INSERT ON studies BEGIN {_ADD} END;
CREATE TRIGGER IF NOT EXISTS study_changed AFTER UPDATE ON studies BEGIN {_SUBTRACT} {_ADD} END;

-- The last verification. A row is about one instance, or about so many of a study.
CREATE TABLE IF NOT EXISTS findings (
    study_uid TEXT NOT NULL, finding TEXT NOT NULL, instances INTEGER NOT NULL,
    sop_uid TEXT NOT NULL, detail TEXT NOT NULL
);
CREATE TABLE IF NOT EXISTS finding_totals (finding TEXT PRIMARY KEY, count INTEGER NOT NULL);

-- The studies that were found since the last listing of all began.
CREATE TABLE IF NOT EXISTS listed (uid TEXT PRIMARY KEY) WITHOUT ROWID;

-- `checksum` is that of the listed patient, whose values are not stored.
CREATE TABLE IF NOT EXISTS remarks (
    uid TEXT NOT NULL, of_patient INTEGER NOT NULL, remark TEXT NOT NULL, detail TEXT NOT NULL,
    checksum INTEGER, PRIMARY KEY (uid, of_patient)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS remarks_remark ON remarks (remark);

-- Erased instances: the `part_name` of UID and content, which notes have, and of the UID alone.
CREATE TABLE IF NOT EXISTS erased (part BLOB PRIMARY KEY, by_uid BLOB NOT NULL) WITHOUT ROWID;
"""  # noqa: S608

AT_ONCE = 1000
"""Rows of a report that are read together."""


class State(StrEnum):
    """The state of a study in the migration."""

    WAITING = "waiting"
    COPIED = "copied"
    FAILED = "failed"
    LEFT_OUT = "left_out"


class Result(Frozen):
    """The outcome of copying a study."""

    state: State
    instances: int = 0
    size_bytes: int = 0
    reason: str = ""
    new_bytes: int = 0
    """Bytes that this attempt has copied."""


class Compared(NamedTuple):
    """A row of `findings`. Without instances it counts as one study."""

    finding: Finding
    instances: int = 1
    sop_uid: str = ""
    detail: str = ""


class Totals(NamedTuple):
    """The sums of the studies in one state."""

    studies: int = 0
    uncounted: int = 0
    expected: int = 0
    instances: int = 0
    size_bytes: int = 0
    verified: int = 0


class MigrationStore(SqliteStore):
    def __init__(self, path: Path) -> None:
        super().__init__(path, SCHEMA)

    async def _run(self, *statements: str) -> None:
        await self.do(lambda con: [con.execute(statement) for statement in statements])

    async def clear(self) -> None:
        tables = "studies", "totals", "findings", "finding_totals", "listed", "remarks"
        await self._run(*(f"DELETE FROM {table}" for table in tables))  # noqa: S608

    async def begin_listing(self) -> None:
        await self._run("DELETE FROM listed")

    async def add(self, studies: Sequence[ListedStudy], *, growing: bool = False) -> None:
        """Add studies. Queue one again if its count has changed, or is unknown and may grow."""
        rows = [(study.uid, study.moment, study.instances, growing) for study in studies]

        def add(con: sqlite3.Connection) -> None:
            con.executemany("INSERT OR IGNORE INTO listed VALUES (?)", (row[:1] for row in rows))
            con.executemany(
                "INSERT INTO studies (uid, moment, expected) VALUES (?1, ?2, ?3)"
                " ON CONFLICT (uid) DO UPDATE SET state = 'waiting', expected = ?3"
                " WHERE NOT deleted AND ((?3 IS NOT NULL AND expected IS NOT ?3)"
                " OR (?3 IS NULL AND ?4 AND state = 'copied'))",
                rows,
            )

        await self.do(add)

    async def try_again(self) -> None:
        """Queue the failed and left-out studies again."""
        await self._run(
            "UPDATE studies SET state = 'waiting' WHERE state IN ('failed', 'left_out')"
            " AND NOT deleted"
        )

    async def note_deleted(self, uid: str, reason: str) -> None:
        """Leave a study out from now on."""
        await self.execute(
            "UPDATE studies SET state = 'left_out', deleted = 1, instances = 0, bytes = 0,"
            " reason = ? WHERE uid = ?",
            reason,
            uid,
        )

    async def newest(self, but: Collection[str], *, unverified: bool = False) -> ListedStudy | None:
        """The next study to copy, or to verify. Those that have failed are copied last."""
        condition = "NOT verified" if unverified else "state = 'waiting'"
        order = "moment DESC" if unverified else "reason = '' DESC, moment DESC"
        rows = await self.execute(
            "SELECT uid, moment, expected, instances, reason, uid IN listed"  # noqa: S608
            f" FROM studies WHERE {condition} ORDER BY {order} LIMIT ?",
            len(but) + 1,
        )
        for uid, moment, expected, here, reason, is_listed in rows:
            if uid not in but:
                was_copied = bool(here) and not reason
                return ListedStudy(
                    uid, moment, expected, was_copied, from_stored(reason), is_listed
                )
        return None

    async def finish(self, study: ListedStudy, result: Result) -> bool:
        """Store a result. Returns whether the study had failed before.

        The study stays in the queue if it has grown at the source meanwhile.
        """
        values = result.state, result.instances, result.size_bytes, to_stored(result.reason)

        def store(con: sqlite3.Connection) -> bool:
            before = con.execute("SELECT reason FROM studies WHERE uid = ?", (study.uid,))
            (reason,) = before.fetchone()
            con.execute(
                "UPDATE studies SET state = CASE WHEN expected IS ? THEN ? ELSE state END,"
                " instances = ?, bytes = ?, reason = ? WHERE uid = ? AND NOT deleted",
                (study.instances, *values, study.uid),
            )
            return bool(reason)

        return await self.do(store)

    async def totals(self) -> defaultdict[State, Totals]:
        rows = await self.execute("SELECT * FROM totals")
        return defaultdict(Totals, {State(row[0]): Totals(*row[1:]) for row in rows})

    async def _studies(self, statement: str, *values: object) -> tuple[FailedStudy, ...]:
        rows = await self.execute(f"SELECT uid, substr(moment, 1, 8), {statement}", *values)
        return tuple(FailedStudy(uid, day, from_stored(reason)) for uid, day, reason in rows)

    async def reasons(self, state: State, limit: int) -> tuple[FailedStudy, ...]:
        """The newest studies in a state, each with its reason."""
        newest = "reason FROM studies WHERE state = ? ORDER BY moment DESC LIMIT ?"
        return await self._studies(newest, state, limit)

    async def studies_after(self, uid: str) -> list[tuple[str, str, str, int, str]]:
        """UID, date, state, instances and reason of the next studies, in the order of UIDs."""
        rows = await self.execute(
            "SELECT uid, substr(moment, 1, 8), state, instances, reason FROM studies"
            " WHERE uid > ? ORDER BY uid LIMIT ?",
            uid,
            AT_ONCE,
        )
        return [
            (study_uid, date, state, instances, from_stored(reason))
            for study_uid, date, state, instances, reason in rows
        ]

    # ------------------------------------------------------------ remarks

    async def remark(
        self, uid: str, remark: Remark, detail: str, checksum: int | None = None
    ) -> None:
        """Store the remark about a study's patient, or about its instances."""
        of_patient = remark is not Remark.PARTLY_LEFT_OUT
        row = uid, of_patient, remark, to_stored(detail), checksum
        await self.execute("REPLACE INTO remarks VALUES (?, ?, ?, ?, ?)", *row)

    async def drop_remarks(self, uid: str, *remarks: Remark) -> None:
        rows = [(uid, remark) for remark in remarks]
        await self.execute_many("DELETE FROM remarks WHERE uid = ? AND remark = ?", rows)

    async def patient_checksum(self, uid: str) -> int | None:
        rows = await self.execute("SELECT checksum FROM remarks WHERE uid = ? AND of_patient", uid)
        return rows[0][0] if rows else None

    async def remark_totals(self) -> dict[str, int]:
        found = dict(await self.execute("SELECT remark, count(*) FROM remarks GROUP BY remark"))
        return {remark.value: found[remark] for remark in Remark if remark in found}

    async def remarked(self, remark: str, limit: int, after: str = "") -> tuple[FailedStudy, ...]:
        """The next studies with a remark, in the order of UIDs."""
        statement = "detail FROM remarks JOIN studies USING (uid) WHERE remark = ? AND uid > ?"
        return await self._studies(f"{statement} ORDER BY uid LIMIT ?", remark, after, limit)

    async def patient_remarks(self, uids: Collection[str]) -> tuple[FailedStudy, ...]:
        statement = "detail FROM remarks JOIN studies USING (uid) WHERE of_patient AND uid IN"
        return await self._studies(f"{statement} ({','.join('?' * len(uids))})", *uids)

    # ------------------------------------------------------------ erased instances

    async def note_erased(self, entries: Collection[InstanceEntry]) -> None:
        rows = [
            (part_name(entry.sop_uid, entry.root), part_name(entry.sop_uid)) for entry in entries
        ]
        await self.execute_many("REPLACE INTO erased VALUES (?, ?)", rows)

    async def by_uid(self, parts: Collection[bytes]) -> frozenset[bytes]:
        """These part names of erasures, each replaced by the name of its UID alone, if known."""
        query = "SELECT coalesce((SELECT by_uid FROM erased WHERE part = ?1), ?1)"
        return await self.do(
            lambda con: frozenset(con.execute(query, (part,)).fetchone()[0] for part in parts)
        )

    # ------------------------------------------------------------ verification

    async def begin_verification(self) -> None:
        await self._run(
            "DELETE FROM findings",
            "DELETE FROM finding_totals",
            "UPDATE studies SET verified = 0 WHERE verified",
        )

    async def note_compared(
        self, uid: str, findings: Sequence[Compared], result: Result | None
    ) -> None:
        """Store the findings of a study, and its new state if the comparison has revealed one."""

        def note(con: sqlite3.Connection) -> None:
            for difference in findings:
                con.execute("INSERT INTO findings VALUES (?, ?, ?, ?, ?)", (uid, *difference))
                con.execute(
                    "INSERT INTO finding_totals VALUES (?1, ?2)"
                    " ON CONFLICT (finding) DO UPDATE SET count = count + ?2",
                    (difference.finding, difference.instances or 1),
                )
            con.execute("UPDATE studies SET verified = 1 WHERE uid = ?", (uid,))
            if result is not None:
                reason = None if result.state is State.WAITING else to_stored(result.reason)
                con.execute(
                    "UPDATE studies SET instances = ?2, bytes = ?3, deleted = 0,"
                    " reason = coalesce(?5, reason),"
                    " state = CASE WHEN (state, ?1) = ('failed', 'waiting') THEN state ELSE ?1 END"
                    " WHERE uid = ?4 AND (NOT deleted OR ?2 > 0)",
                    (result.state, result.instances, result.size_bytes, uid, reason),
                )

        await self.do(note)

    async def finding_totals(self) -> dict[str, int]:
        found = dict(await self.execute("SELECT * FROM finding_totals"))
        return {finding.value: found.get(finding, 0) for finding in Finding}

    async def findings_after(self, number: int) -> list[tuple[int, str, str, str, int, str, str]]:
        """The next findings, each as number, Study Instance UID, date and the `Compared` fields."""
        return await self.execute(
            "SELECT f.rowid, uid, substr(moment, 1, 8), finding, f.instances, sop_uid, detail"
            " FROM findings f JOIN studies ON uid = study_uid WHERE f.rowid > ?"
            " ORDER BY f.rowid LIMIT ?",
            number,
            AT_ONCE,
        )
