"""`PracticeFile`: the database of what came from practice software, and the expiry of its rows.

The first message creates the file, and each row has a time at which it expires. Refused messages
and proposals wait for staff instead.
"""

from collections.abc import Collection
from hashlib import sha256
from typing import Any, TypeVar

import msgspec

from meshpacs.common.ids import DAY_S, SECOND
from meshpacs.common.structs import Frozen
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.sqlite_store import SqliteStore

T = TypeVar("T")

KEPT_S = 90 * DAY_S
"""Seconds for which announcements and digests of messages are kept, and orders after their date."""

ISSUER = "json_extract(CAST(document AS TEXT), '$.patient.issuer')"

OLD_ID = "json_extract(CAST(document AS TEXT), '$.old.number')"

SCHEMA = f"""
CREATE TABLE IF NOT EXISTS orders (
    name TEXT PRIMARY KEY, expires_s REAL, document BLOB,
    placer TEXT, filler TEXT, accession TEXT, study_uid TEXT, patient_id TEXT
);
CREATE INDEX IF NOT EXISTS by_placer ON orders (placer);
CREATE INDEX IF NOT EXISTS by_filler ON orders (filler);
CREATE INDEX IF NOT EXISTS by_accession ON orders (accession);
CREATE INDEX IF NOT EXISTS by_study ON orders (study_uid);
CREATE INDEX IF NOT EXISTS by_patient ON orders (patient_id);
CREATE INDEX IF NOT EXISTS by_issuer ON orders ({ISSUER});
CREATE TABLE IF NOT EXISTS refused (
    name TEXT PRIMARY KEY, expires_s REAL, document BLOB, data BLOB
);
CREATE TABLE IF NOT EXISTS counted (
    name TEXT PRIMARY KEY, expires_s REAL, sender TEXT, code TEXT, orders TEXT,
    document BLOB, data BLOB
);
CREATE INDEX IF NOT EXISTS by_department ON counted (sender, code);
CREATE TABLE IF NOT EXISTS departments (
    sender TEXT, code TEXT, expires_s REAL, counted INTEGER DEFAULT 0,
    decision TEXT DEFAULT 'undecided', modality TEXT DEFAULT '', PRIMARY KEY (sender, code)
);
CREATE TABLE IF NOT EXISTS proposals (name TEXT PRIMARY KEY, expires_s REAL, document BLOB);
CREATE TABLE IF NOT EXISTS handled (digest BLOB PRIMARY KEY, expires_s REAL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS updates (digest BLOB PRIMARY KEY, expires_s REAL, sent_s REAL);
CREATE TABLE IF NOT EXISTS ended (digest BLOB, expires_s REAL, document BLOB);
CREATE INDEX IF NOT EXISTS by_digest ON ended (digest);
CREATE TABLE IF NOT EXISTS reports (name TEXT PRIMARY KEY, expires_s REAL, study_uid TEXT);
CREATE TABLE IF NOT EXISTS new_ids (
    name TEXT PRIMARY KEY, expires_s REAL, patient_id TEXT, sent_s REAL
);
CREATE INDEX IF NOT EXISTS by_new_id ON new_ids (patient_id);
CREATE TABLE IF NOT EXISTS announcements (
    name TEXT PRIMARY KEY, expires_s REAL, document BLOB, old_id TEXT, new_id TEXT
);
CREATE INDEX IF NOT EXISTS announced_from ON announcements (old_id);
CREATE INDEX IF NOT EXISTS announced_to ON announcements (new_id);
CREATE INDEX IF NOT EXISTS proposed_for ON proposals ({OLD_ID});
"""

REMOVABLE = "orders", "refused", "counted", "proposals", "reports", "new_ids", "announcements"
"""The tables whose rows have names, and follow erasures."""

_EXPIRING = "orders", "counted", "reports", "new_ids", "handled", "updates", "ended", "departments"

_EXPIRE_ANNOUNCEMENTS = f"""
WITH RECURSIVE proposed (id) AS (
    SELECT {OLD_ID} FROM proposals
    UNION SELECT new_id FROM announcements, proposed WHERE old_id = id
) DELETE FROM announcements WHERE expires_s < ? AND old_id NOT IN proposed
"""
"""SQL: it keeps those from which a waiting proposal is derived."""


class Source(Frozen):
    """The program that has sent a message."""

    format: str
    """`hl7` or `gdt`."""
    application: str
    facility: str = ""


def name_for(*parts: object) -> str:
    """A name for a row or file that depends only on `parts`, and reveals no patient."""
    return sha256(msgspec.msgpack.encode(parts)).hexdigest()[:32]


class PracticeFile(SqliteStore):
    """The file of a running node. Each change is durable on return."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context.home.practice, SCHEMA, "PRAGMA secure_delete = ON")
        self._context = context

    def now_s(self) -> float:
        return self._context.clock.wall() / SECOND

    async def rows(self, statement: str, *values: object) -> list[Any]:
        """Like `execute`, but without creating the file."""
        return await self.execute(statement, *values) if self.exists else []

    async def select(self, kind: type[T], source: str, *values: object) -> list[T]:
        rows = await self.rows(f"SELECT document FROM {source} ORDER BY rowid", *values)
        return [msgspec.json.decode(document, type=kind) for (document,) in rows]

    async def expire(self) -> None:
        if self.exists:
            for table in _EXPIRING:
                await self.rows(f"DELETE FROM {table} WHERE expires_s < ?", self.now_s())
            await self.rows(_EXPIRE_ANNOUNCEMENTS, self.now_s())
            await self.empty_log()

    async def remove(self, names: Collection[str]) -> None:
        """Remove the rows with these names, and overwrite their bytes."""
        if names and self.exists:
            for table in REMOVABLE:
                await self.execute_many(f"DELETE FROM {table} WHERE name = ?", zip(names))
            await self.empty_log()
