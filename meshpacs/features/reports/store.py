"""`ReportStore`: drafts, measurements, and signed reports that their owner has not stored yet."""

import sqlite3
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from msgspec import json

from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_OPEN_REPORTS
from meshpacs.common.structs import replace
from meshpacs.features.reports.views import DraftView, ReportView
from meshpacs.node.core.sqlite_store import SqliteStore

SCHEMA = """
CREATE TABLE IF NOT EXISTS texts (
    id        TEXT    NOT NULL,  -- of a draft, or the UID of a signed report
    signed    INTEGER NOT NULL,
    user      TEXT    NOT NULL,
    study_uid TEXT    NOT NULL,
    origin    BLOB    NOT NULL,
    erased    INTEGER NOT NULL,
    content   BLOB    NOT NULL,  -- DraftView or ReportView, as JSON
    UNIQUE (study_uid, signed, user, id)
);
CREATE TABLE IF NOT EXISTS measurements (
    id        TEXT    NOT NULL,
    user      TEXT    NOT NULL,
    study_uid TEXT    NOT NULL,
    origin    BLOB    NOT NULL,
    erased    INTEGER NOT NULL,
    content   BLOB    NOT NULL,  -- Measurement, as JSON
    UNIQUE (study_uid, user, id)
);
"""

_TABLES = "texts", "measurements"

_ROW = "study_uid = ? AND signed = ? AND user = ? AND id = ?"


class StudyOrigin(NamedTuple):
    """The node that has received a study's images."""

    study_uid: str
    origin: NodeId
    erased: int
    """The manifest version of the node's last erasure of the study.

    A later erasure hides the drafts and reports, and removes them once it is final.
    """


class SignedReport(NamedTuple):
    report: ReportView
    user: str
    origin: NodeId


class ReportStore(SqliteStore):
    """Only `erased` and `remove_erased` reach the rows that an erasure hides."""

    def __init__(self, path: Path, erased_version: Callable[[str, NodeId], int]) -> None:
        """`erased_version` returns the present value of `StudyOrigin.erased`."""
        super().__init__(path, SCHEMA, "PRAGMA secure_delete = ON")
        self._erased_version = erased_version

    def _is_erased(self, written: StudyOrigin) -> bool:
        return self._erased_version(written.study_uid, written.origin) > written.erased

    async def select(self, columns: str, rest: str, *values: object) -> list[Any]:
        """Run `SELECT columns FROM rest`, and leave out the hidden rows."""
        select = f"SELECT DISTINCT study_uid, origin, erased, {columns} FROM {rest}"  # noqa: S608
        rows = await self.execute(select, *values) if self.exists else []
        return [row[3:] for row in rows if not self._is_erased(StudyOrigin._make(row[:3]))]

    async def _select(self, columns: str, study_uid: str, where: str = "1") -> list[Any]:
        """The rows of one study, or of all."""
        rest = f"texts WHERE ? IN ('', study_uid) AND {where} ORDER BY rowid"
        return await self.select(columns, rest, study_uid)

    async def origins(self, study_uid: str = "") -> list[StudyOrigin]:
        rows = await self._select("study_uid, origin, erased", study_uid)
        return list(map(StudyOrigin._make, rows))

    async def measured(self, study_uid: str) -> list[StudyOrigin]:
        """Like `origins`, for a study's measurements."""
        rest = "measurements WHERE study_uid = ?"
        rows = await self.select("study_uid, origin, erased", rest, study_uid)
        return list(map(StudyOrigin._make, rows))

    async def erased(self, study_uid: str = "") -> list[StudyOrigin]:
        """The origins of the hidden rows of one study, or of all."""
        select = " UNION ".join(
            f"SELECT study_uid, origin, erased FROM {table} WHERE ?1 IN ('', study_uid)"  # noqa: S608
            for table in _TABLES
        )
        rows = await self.execute(select, study_uid) if self.exists else []
        return list(filter(self._is_erased, map(StudyOrigin._make, rows)))

    async def studies(self, *, signed: bool) -> set[str]:
        """The studies with a signed report, or those with a draft."""
        return {uid for (uid,) in await self._select("study_uid", "", f"signed = {signed}")}

    async def drafts(self, study_uid: str = "") -> list[DraftView]:
        rows = await self._select("content", study_uid, "NOT signed")
        return [json.decode(content, type=DraftView) for (content,) in rows]

    async def signed(self, study_uid: str = "") -> list[SignedReport]:
        rows = await self._select("content, user, origin", study_uid, "signed")
        return [SignedReport(json.decode(row[0], type=ReportView), *row[1:]) for row in rows]

    async def save(self, draft: DraftView, origin: StudyOrigin) -> DraftView:
        """Store the next revision of a draft; an empty one removes it.

        If another editor has saved since `draft.revision`, both texts are kept: this one gets
        another id.
        """

        def work(con: sqlite3.Connection) -> DraftView:
            name = draft.id
            while (old := _draft(con, draft.study_uid, draft.user, name)) is not None:
                if old.editor == draft.editor or old.revision == draft.revision:
                    break
                name = sha256(f"{name} {draft.editor}".encode()).hexdigest()[:32]
            # The time serves as the revision, so none is reused after a draft was removed.
            now = wall_us()
            revision = max(now, old.revision + 1 if old else 0)
            new = replace(draft, id=name, revision=revision, saved_us=now)
            _remove_draft(con, new)
            if new.text.strip() or new.key_images:
                _insert(con, name, draft.user, origin, new)
            return new

        return await self.do(work)

    async def sign(self, report: ReportView, user: str, origin: StudyOrigin) -> None:
        await self.do(lambda con: _insert(con, report.uid, user, origin, report))

    async def update(self, report: ReportView) -> None:
        update = "UPDATE texts SET content = ? WHERE signed AND id = ?"
        await self.execute(update, json.encode(report), report.uid)

    async def remove(self, study_uid: str, name: str) -> int:
        """Remove one draft or report, also from SQLite's write-ahead log, and return 1."""
        delete = "DELETE FROM texts WHERE study_uid = ? AND id = ? RETURNING 1"
        removed = await self.execute(delete, study_uid, name)
        await self.empty_log()
        return len(removed)

    async def remove_erased(self, written: StudyOrigin) -> None:
        """Remove the drafts, reports and measurements of one result of `erased`."""
        for table in _TABLES:
            delete = f"DELETE FROM {table} WHERE study_uid = ? AND origin = ? AND erased = ?"  # noqa: S608
            await self.execute(delete, *written)
        await self.empty_log()


def _draft(con: sqlite3.Connection, study_uid: str, user: str, name: str) -> DraftView | None:
    select = f"SELECT content FROM texts WHERE {_ROW}"  # noqa: S608
    row = con.execute(select, (study_uid, False, user, name)).fetchone()
    return None if row is None else json.decode(row[0], type=DraftView)


def _remove_draft(con: sqlite3.Connection, draft: DraftView) -> None:
    con.execute(f"DELETE FROM texts WHERE {_ROW}", (draft.study_uid, False, draft.user, draft.id))  # noqa: S608


def _insert(
    con: sqlite3.Connection, name: str, user: str, origin: StudyOrigin, view: DraftView | ReportView
) -> None:
    signed = isinstance(view, ReportView)
    (count,) = con.execute("SELECT count(*) FROM texts WHERE signed = ?", (signed,)).fetchone()
    if count >= MAX_OPEN_REPORTS:
        raise LocalFault(
            "This clinic has {n} drafts or undelivered reports.", "Sign or discard some."
        ).format(n=count)
    row = name, signed, user, *origin, json.encode(view)
    con.execute("INSERT OR IGNORE INTO texts VALUES (?, ?, ?, ?, ?, ?, ?)", row)
