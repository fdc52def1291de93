"""`DepartmentStore`: staff's decisions about departments, and the orders that were only counted.

Its tables are in the file of `PracticeStore`, which expires their rows and applies erasures.
"""

from collections.abc import Iterable
from enum import StrEnum
from sqlite3 import Connection

import msgspec

from meshpacs.common import limits
from meshpacs.common.ids import DAY_S
from meshpacs.common.structs import Component, Frozen
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.node.worklist.refused_messages import RefusedMessage

COUNTED_S = 30 * DAY_S
"""Seconds for which a department's counted messages are kept."""


class Decision(StrEnum):
    IMAGING = "imaging"
    OTHER = "other"
    UNDECIDED = "undecided"


class Department(Frozen, kw_only=True):
    """A code in OBR-24. Each sender has codes of its own."""

    sender: str
    """The sending application, MSH-3."""
    code: str
    decision: Decision = Decision.UNDECIDED
    modality: str = ""
    """The modality of its orders that name none."""
    counted: int = 0
    """The number of its messages that were only counted."""
    kept: int = 0
    """Of those, the order messages that are applied if staff declare it imaging."""
    waiting: int = 0
    """The number of its refused messages."""


class DepartmentStore(Component):
    """Each change is durable on return."""

    _store: PracticeStore

    async def all(self) -> list[Department]:
        """The departments with a decision or with recently counted messages, without `waiting`."""
        rows = await self._store.file.rows(
            "SELECT sender, code, decision, modality, counted, count(counted.code)"
            " FROM departments LEFT JOIN counted USING (sender, code) GROUP BY sender, code"
        )
        return [
            Department(
                sender=sender,
                code=code,
                decision=Decision(decision),
                modality=modality,
                counted=counted,
                kept=kept,
            )
            for sender, code, decision, modality, counted, kept in rows
        ]

    async def decided(self, sender: str) -> dict[str, Department]:
        """The decisions about a sender's departments, by their codes."""
        select = (
            "SELECT code, decision, modality FROM departments WHERE sender = ? AND decision != ?"
        )
        return {
            code: Department(
                sender=sender, code=code, decision=Decision(decision), modality=modality
            )
            for code, decision, modality in await self._store.file.rows(
                select, sender, Decision.UNDECIDED
            )
        }

    async def decide(self, department: Department) -> None:
        """Store a department's decision and modality. A decision never expires."""
        is_undecided = department.decision is Decision.UNDECIDED
        await self._store.file.execute(
            "INSERT INTO departments VALUES (?1, ?2, ?3, 0, ?4, ?5)"
            " ON CONFLICT DO UPDATE SET expires_s = ?3, decision = ?4, modality = ?5",
            department.sender,
            department.code,
            self._store.now_s() + COUNTED_S if is_undecided else None,
            department.decision,
            department.modality,
        )

    async def count(self, sender: str, codes: Iterable[str]) -> None:
        """Count one message for each of these departments."""
        rows = [(sender, code, self._store.now_s() + COUNTED_S) for code in codes]

        def work(con: Connection) -> None:
            con.executemany(
                "INSERT INTO departments (sender, code, expires_s, counted) VALUES (?1, ?2, ?3, 1)"
                " ON CONFLICT DO UPDATE"
                " SET counted = counted + 1, expires_s = iif(expires_s IS NULL, NULL, ?3)",
                rows,
            )
            con.execute(
                "DELETE FROM departments WHERE rowid IN ("
                " SELECT rowid FROM departments d WHERE expires_s IS NOT NULL AND NOT EXISTS"
                " (SELECT 1 FROM counted WHERE sender = d.sender AND code = d.code)"
                " ORDER BY expires_s DESC LIMIT -1 OFFSET ?)",
                (limits.MAX_DEPARTMENTS,),
            )

        if rows:
            await self._store.file.do(work)

    async def keep(
        self, code: str, message: RefusedMessage, data: bytes, orders: Iterable[bytes]
    ) -> None:
        """Keep a message of a department. `orders` are the digests of the orders that it places.

        At a limit, the largest department loses its oldest message. So a busy laboratory does not
        displace the few orders of an imaging department.
        """
        expires_s = message.received_s + COUNTED_S
        sender = message.source.application
        digests = " ".join(digest.hex() for digest in orders)
        row = message.name, expires_s, sender, code, digests, msgspec.json.encode(message), data

        def work(con: Connection) -> None:
            con.execute("INSERT OR IGNORE INTO counted VALUES (?, ?, ?, ?, ?, ?, ?)", row)
            _evict(con, "count(*)", limits.MAX_COUNTED_ORDERS)
            _evict(con, "total(length(data))", limits.MAX_COUNTED_BYTES)

        await self._store.file.do(work)

    async def codes_with(self, orders: Iterable[bytes]) -> set[str]:
        """The departments that have a kept order with one of these digests."""
        select = "SELECT code FROM counted WHERE instr(orders, ?)"
        return {
            code
            for digest in orders
            for (code,) in await self._store.file.rows(select, digest.hex())
        }

    async def kept(self, department: Department) -> list[RefusedMessage]:
        select = "SELECT document FROM counted WHERE sender = ? AND code = ? ORDER BY rowid"
        rows = await self._store.file.rows(select, department.sender, department.code)
        return [msgspec.json.decode(document, type=RefusedMessage) for (document,) in rows]

    async def data_of(self, name: str) -> bytes | None:
        """The bytes of a kept message; None if it is gone."""
        rows = await self._store.file.rows("SELECT data FROM counted WHERE name = ?", name)
        return rows[0][0] if rows else None


def _evict(con: Connection, size: str, limit: int) -> None:
    """Remove messages until `size`, an aggregate in SQL, is within its limit."""
    while con.execute(f"SELECT {size} FROM counted").fetchone()[0] > limit:
        largest = f"SELECT sender, code FROM counted GROUP BY 1, 2 ORDER BY {size} DESC LIMIT 1"
        oldest = f"SELECT rowid FROM counted WHERE (sender, code) = ({largest}) ORDER BY expires_s"
        con.execute(f"DELETE FROM counted WHERE rowid = ({oldest} LIMIT 1)")
