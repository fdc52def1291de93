"""`Outbox`: the file with the results that are to be sent, and the orders that they answer.

A row only names a study or a report. Its content is read from the archive at each attempt, so a
result that waits follows corrections and erasures. Sent rows stay, so that nothing is sent twice.
"""

import json
from collections.abc import Collection
from hashlib import sha256
from pathlib import Path
from sqlite3 import Connection

import msgspec

from meshpacs.archive.index.reader import ChangePosition
from meshpacs.common.ids import Micros
from meshpacs.common.phrases import from_stored, to_stored
from meshpacs.common.structs import replace
from meshpacs.features.practice_software.results.views import (
    Channel,
    OrderReference,
    ResultState,
    ResultView,
)
from meshpacs.node.core.sqlite_store import SqliteStore
from meshpacs.node.worklist.practice_store import OrderNumbers, PlacedOrder

SCHEMA = """
PRAGMA secure_delete = ON;
CREATE TABLE IF NOT EXISTS results (
    id TEXT NOT NULL UNIQUE, channel TEXT NOT NULL, study_uid TEXT NOT NULL,
    report_uid TEXT NOT NULL, state TEXT NOT NULL, changed_us INTEGER NOT NULL,
    reason TEXT NOT NULL, instances INTEGER NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS results_state ON results (state);
CREATE INDEX IF NOT EXISTS results_study ON results (study_uid);
CREATE TABLE IF NOT EXISTS orders (
    study_uid TEXT NOT NULL, channel TEXT NOT NULL, name TEXT NOT NULL, patient_id TEXT NOT NULL,
    document BLOB NOT NULL, PRIMARY KEY (study_uid, channel)
) STRICT;
CREATE INDEX IF NOT EXISTS orders_name ON orders (name);
CREATE TABLE IF NOT EXISTS channels (name TEXT PRIMARY KEY, since_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS position (changed INTEGER NOT NULL, study INTEGER NOT NULL) STRICT;
"""

_AMONG = "IN (SELECT value FROM json_each(?))"


class Outbox(SqliteStore):
    def __init__(self, path: Path) -> None:
        super().__init__(path, SCHEMA)

    # ------------------------------------------------------------ following the archive

    async def set_channels(self, on: Collection[Channel], now_us: Micros) -> dict[Channel, Micros]:
        """Record which channels are turned on, and return the time since which each has been on."""

        def work(con: Connection) -> dict[Channel, Micros]:
            con.execute(f"DELETE FROM channels WHERE name NOT {_AMONG}", (json.dumps([*on]),))  # noqa: S608
            for channel in on:
                con.execute("INSERT OR IGNORE INTO channels VALUES (?, ?)", (channel, now_us))
            return {Channel(name): at_us for name, at_us in con.execute("SELECT * FROM channels")}

        return await self.do(work) if on or self.exists else {}

    async def position(self) -> ChangePosition | None:
        """The position in the archive's changes up to which all results are in the file."""
        return next(iter(await self.execute("SELECT * FROM position")), None)

    async def set_position(self, position: ChangePosition) -> None:
        statement = "REPLACE INTO position (rowid, changed, study) VALUES (1, ?, ?)"
        await self.execute(statement, *position)

    # ------------------------------------------------------------ orders

    async def keep_order(self, study_uid: str, order: PlacedOrder) -> None:
        """Keep a study's order, as a report may come after the order's expiry or a correction."""
        reference = OrderReference(order.source, order.numbers, order.details, order.patient.issuer)
        document = msgspec.json.encode(reference)
        await self.execute(
            "REPLACE INTO orders VALUES (?, ?, ?, ?, ?)",
            study_uid, order.source.format.upper(), order.name, order.patient.number, document,
        )  # fmt: skip

    async def orders(
        self, study_uid: str, patient_ids: Collection[str]
    ) -> dict[Channel, OrderReference]:
        """A study's orders, by channel.

        An order that was placed under none of these Patient IDs is returned without its numbers: it
        may be a mix-up.
        """
        select, found = "SELECT channel, patient_id, document FROM orders WHERE study_uid = ?", {}
        for channel, ordered_for, document in await self.execute(select, study_uid):
            order = msgspec.json.decode(document, type=OrderReference)
            if ordered_for not in patient_ids:
                order = replace(order, numbers=OrderNumbers(), issuer="")
            found[Channel(channel)] = order
        return found

    async def is_answered(self, order_name: str) -> bool:
        """Whether an order has a study."""
        return bool(await self.execute("SELECT 1 FROM orders WHERE name = ?", order_name))

    # ------------------------------------------------------------ results

    async def add(
        self, channel: Channel, study_uid: str, report_uid: str, now_us: Micros, instances: int = 0
    ) -> None:
        """Add a result, unless it is known.

        Each further image restarts the wait for the last one.
        """
        # MSH-10 has up to 20 characters.
        name = sha256(f"{channel} {study_uid} {report_uid}".encode()).hexdigest()[:20]
        state = ResultState.WAITING if report_uid else ResultState.INCOMPLETE
        await self.execute(
            "INSERT INTO results VALUES (?1, ?2, ?3, ?4, ?5, ?6, '', ?7) ON CONFLICT DO UPDATE"
            " SET changed_us = ?6, instances = ?7 WHERE state = 'incomplete' AND instances != ?7",
            name, channel, study_uid, report_uid, state, now_us, instances,
        )  # fmt: skip

    async def set_state(
        self, result: ResultView, state: ResultState, now_us: Micros, reason: str = ""
    ) -> None:
        """Change a result's state, unless that has changed since it was read."""
        await self.execute(
            "UPDATE results SET state = ?, changed_us = ?, reason = ? WHERE id = ? AND state = ?",
            state, now_us, to_stored(reason), result.id, result.state,
        )  # fmt: skip

    async def remove(self, result: ResultView) -> None:
        await self.execute("DELETE FROM results WHERE id = ?", result.id)

    async def studies(self, among: Collection[str] | None = None) -> list[str]:
        """The studies with an order or an unsent result: all of them, or those `among` some."""
        select = "SELECT study_uid FROM orders UNION SELECT study_uid FROM results WHERE state != ?"
        if among is None:
            rows = await self.execute(select, ResultState.SENT)
        else:
            select = f"SELECT * FROM ({select}) WHERE study_uid {_AMONG}"  # noqa: S608
            rows = await self.execute(select, ResultState.SENT, json.dumps([*among]))
        return [uid for (uid,) in rows]

    async def forget(self, study_uid: str) -> None:
        """Remove a study's orders and unsent results."""
        await self.execute("DELETE FROM orders WHERE study_uid = ?", study_uid)
        await self.execute("DELETE FROM results WHERE study_uid = ? AND state != 'sent'", study_uid)
        await self.empty_log()

    async def in_state(self, *states: ResultState) -> list[ResultView]:
        """The results in these states, in the order in which they were added."""
        return await self._select(f"state {_AMONG}", json.dumps(states))

    async def of_study(self, study_uid: str) -> list[ResultView]:
        return await self._select("study_uid = ?", study_uid)

    async def _select(self, condition: str, value: str) -> list[ResultView]:
        statement = f"SELECT * FROM results WHERE {condition} ORDER BY rowid"  # noqa: S608
        rows = await self.execute(statement, value) if self.exists else ()
        return [
            ResultView(
                name,
                Channel(channel),
                study,
                report,
                ResultState(state),
                at_us,
                from_stored(reason),
            )
            for name, channel, study, report, state, at_us, reason, _ in rows
        ]
