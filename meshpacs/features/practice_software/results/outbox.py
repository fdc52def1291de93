"""`Outbox`: the file with the results to be sent, their orders, and what the receivers have.

A row only names a study or a report. Its content is read from the archive at each attempt, so a
result that waits follows corrections and erasures. Sent rows stay, so that nothing is sent twice.
Only the record of a filed message names its patient, as its withdrawal must.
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
from meshpacs.features.practice_software.model.charts import Filed
from meshpacs.features.practice_software.model.results import (
    Channel,
    OrderReference,
    ResultState,
    ResultView,
)
from meshpacs.node.core.hooks import SentResults
from meshpacs.node.core.sqlite_store import SqliteStore
from meshpacs.node.worklist.placed_orders import PlacedOrder

SCHEMA = """
PRAGMA secure_delete = ON;
CREATE TABLE IF NOT EXISTS results (
    id TEXT NOT NULL UNIQUE, channel TEXT NOT NULL, study_uid TEXT NOT NULL,
    report_uid TEXT NOT NULL, state TEXT NOT NULL, changed_us INTEGER NOT NULL,
    reason TEXT NOT NULL, instances INTEGER NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS results_state ON results (state);
CREATE INDEX IF NOT EXISTS results_study ON results (study_uid);
CREATE TABLE IF NOT EXISTS answered (
    study_uid TEXT NOT NULL, channel TEXT NOT NULL, name TEXT NOT NULL, patient_id TEXT NOT NULL,
    document BLOB NOT NULL, UNIQUE (study_uid, name)
) STRICT;
CREATE INDEX IF NOT EXISTS answered_name ON answered (name);
CREATE TABLE IF NOT EXISTS filed (
    id TEXT PRIMARY KEY, study_uid TEXT NOT NULL, is_confirmed INTEGER NOT NULL,
    withdrawal TEXT NOT NULL, document BLOB NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS filed_study ON filed (study_uid);
CREATE TABLE IF NOT EXISTS doubts (
    study_uid TEXT PRIMARY KEY, withdrawals INTEGER NOT NULL, released_for TEXT NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS channels (name TEXT PRIMARY KEY, since_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS position (changed INTEGER NOT NULL, study INTEGER NOT NULL) STRICT;
PRAGMA user_version = 1;
"""

WITHDRAWAL = "withdrawal"
"""Stands for the report's UID in the row of a withdrawal."""

_AMONG = "IN (SELECT value FROM json_each(?))"

_FORGOTTEN = "state = 'sent' AND study_uid NOT IN (SELECT study_uid FROM filed)"


class Outbox(SqliteStore):
    def __init__(self, path: Path) -> None:
        super().__init__(path, SCHEMA)

    # ------------------------------------------------------------ following the archive

    async def set_channels(self, on: Collection[Channel], now_us: Micros) -> dict[Channel, Micros]:
        """Record which channels are turned on, and return the time since which each has been on."""

        def work(con: Connection) -> dict[Channel, Micros]:
            con.execute(f"DELETE FROM channels WHERE name NOT {_AMONG}", (json.dumps(list(on)),))  # noqa: S608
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
        numbers = replace(order.numbers, accession=order.accession)
        reference = OrderReference(order.source, numbers, order.details, order.patient.issuer)
        document = msgspec.json.encode(reference)
        await self.execute(
            "INSERT INTO answered VALUES (?1, ?2, ?3, ?4, ?5) ON CONFLICT DO UPDATE"
            " SET patient_id = ?4, document = ?5",
            study_uid, order.source.format.upper(), order.name, order.patient.number, document,
        )  # fmt: skip

    async def orders(self, study_uid: str, channel: Channel) -> list[tuple[str, OrderReference]]:
        """A study's orders by one channel, each with the Patient ID under which it was placed."""
        select = "SELECT patient_id, document FROM answered WHERE study_uid = ? AND channel = ?"
        rows = await self.execute(f"{select} ORDER BY rowid", study_uid, channel)
        return [(number, msgspec.json.decode(data, type=OrderReference)) for number, data in rows]

    # ------------------------------------------------------------ the receivers' charts

    async def filed(self, study_uid: str, withdrawal: str = "") -> list[Filed]:
        """A study's valid messages in the charts, or those that a withdrawal's row is about."""
        select = "SELECT document FROM filed WHERE study_uid = ? AND withdrawal = ? ORDER BY rowid"
        rows = await self.execute(select, study_uid, withdrawal)
        return [msgspec.json.decode(document, type=Filed) for (document,) in rows]

    async def file(self, message: Filed) -> bool:
        """Note that a receiver may get a message, or update it. False if it was noted before."""

        def work(con: Connection) -> bool:
            known = con.execute("SELECT 1 FROM filed WHERE id = ?", (message.id,)).fetchone()
            con.execute(
                "INSERT INTO filed VALUES (?1, ?2, 0, '', ?3)"
                " ON CONFLICT DO UPDATE SET document = ?3",
                (message.id, message.study_uid, msgspec.json.encode(message)),
            )
            return not known

        return await self.do(work)

    async def confirm(self, message_id: str) -> None:
        await self.execute("UPDATE filed SET is_confirmed = 1 WHERE id = ?", message_id)

    async def is_confirmed(self, message_id: str) -> bool:
        select = "SELECT 1 FROM filed WHERE id = ? AND is_confirmed"
        return bool(await self.execute(select, message_id))

    async def unfile(self, messages: Collection[Filed]) -> None:
        """Forget messages, and overwrite their bytes."""
        if messages:
            await self.execute_many(
                "DELETE FROM filed WHERE id = ?", [(message.id,) for message in messages]
            )
            await self.empty_log()

    async def withdraw(self, study_uid: str, now_us: Micros) -> None:
        """Queue the withdrawal of all messages about a study. Its results are then due again."""

        def work(con: Connection) -> None:
            count = "ON CONFLICT DO UPDATE SET withdrawals = withdrawals + 1, released_for = ''"
            con.execute(f"INSERT INTO doubts VALUES (?, 1, '') {count}", (study_uid,))  # noqa: S608
            (number,) = con.execute(
                "SELECT withdrawals FROM doubts WHERE study_uid = ?", (study_uid,)
            ).fetchone()
            due = "UPDATE results SET state = 'waiting', changed_us = ? WHERE study_uid = ?"
            con.execute(f"{due} AND state = 'sent'", (now_us, study_uid))
            for channel in Channel:
                name = _id_of(channel, study_uid, f"{WITHDRAWAL} {number} {now_us}")
                if con.execute(
                    "UPDATE filed SET withdrawal = ? WHERE study_uid = ? AND withdrawal = ''"
                    " AND json_extract(CAST(document AS TEXT), '$.channel') = ?",
                    (name, study_uid, channel),
                ).rowcount:
                    row = name, channel, study_uid, WITHDRAWAL, ResultState.WAITING, now_us
                    con.execute("INSERT INTO results VALUES (?, ?, ?, ?, ?, ?, '', 0)", row)

        await self.do(work)

    async def doubt(self, study_uid: str) -> tuple[int, str]:
        """How often a study's results were withdrawn, and for whom staff have released them."""
        select = "SELECT withdrawals, released_for FROM doubts WHERE study_uid = ?"
        return next(iter(await self.execute(select, study_uid)), (0, ""))

    async def release(self, study_uid: str, patient_digest: str) -> None:
        statement = (
            "INSERT INTO doubts VALUES (?1, 0, ?2) ON CONFLICT DO UPDATE SET released_for = ?2"
        )
        await self.execute(statement, study_uid, patient_digest)

    async def count_filed(self, study_uids: Collection[str]) -> SentResults:
        """How many of these studies have results in a chart, and how often any were withdrawn."""
        select = (
            f"SELECT (SELECT count(DISTINCT study_uid) FROM filed WHERE study_uid {_AMONG}"  # noqa: S608
            f" AND withdrawal = ''), total(withdrawals) FROM doubts WHERE study_uid {_AMONG}"
        )
        uids = json.dumps(list(study_uids))
        rows = await self.execute(select, uids, uids) if self.exists else [(0, 0)]
        return SentResults(*map(int, rows[0]))

    async def forgotten_studies(self) -> list[str]:
        """The studies whose results were sent, but whose messages went with an erasure."""
        select = f"SELECT DISTINCT study_uid FROM results WHERE {_FORGOTTEN}"  # noqa: S608
        return [uid for (uid,) in await self.execute(select)]

    async def forgotten(self, among: Collection[str]) -> list[ResultView]:
        """The sent results of those `forgotten_studies` that are among these."""
        # The plus keeps SQLite from reading all sent results by the index of the states.
        return await self._select(f"study_uid {_AMONG} AND +{_FORGOTTEN}", json.dumps(list(among)))

    # ------------------------------------------------------------ results

    async def add(
        self, channel: Channel, study_uid: str, report_uid: str, now_us: Micros, instances: int = 0
    ) -> None:
        """Add a result, unless it is known.

        Each further image restarts the wait for the last one.
        """
        name = _id_of(channel, study_uid, report_uid)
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

    async def set_sent(self, result: ResultView, now_us: Micros) -> None:
        """Mark a result as sent, unless a withdrawal has been queued while it was on its way."""
        await self.execute(
            "UPDATE results SET state = 'sent', changed_us = ?1, reason = '' WHERE id = ?2 AND NOT"
            " EXISTS (SELECT 1 FROM results WHERE (study_uid, channel, report_uid) = (?3, ?4, ?5))",
            now_us, result.id, result.study_uid, result.channel, WITHDRAWAL,
        )  # fmt: skip

    async def remove(self, result: ResultView) -> None:
        await self.execute("DELETE FROM results WHERE id = ?", result.id)

    async def studies(self, among: Collection[str] | None = None) -> list[str]:
        """The studies with an order, or an unsent or filed result: all, or those `among` some."""
        select = (
            "SELECT study_uid FROM answered UNION SELECT study_uid FROM filed"
            " UNION SELECT study_uid FROM results WHERE state != ?"
        )
        if among is None:
            rows = await self.execute(select, ResultState.SENT)
        else:
            select = f"SELECT * FROM ({select}) WHERE study_uid {_AMONG}"  # noqa: S608
            rows = await self.execute(select, ResultState.SENT, json.dumps(list(among)))
        return [uid for (uid,) in rows]

    async def unsent_studies(self) -> list[str]:
        """The studies with a result that is still to be sent."""
        select = "SELECT study_uid FROM results WHERE state IN (?, ?, ?)"
        states = ResultState.INCOMPLETE, ResultState.WAITING, ResultState.REFUSED
        return [uid for (uid,) in await self.execute(select, *states)] if self.exists else []

    async def forget(self, study_uid: str) -> None:
        """Remove a study's orders and unsent results, but not its withdrawals."""
        await self.execute("DELETE FROM answered WHERE study_uid = ?", study_uid)
        await self.execute("UPDATE doubts SET released_for = '' WHERE study_uid = ?", study_uid)
        unsent = "DELETE FROM results WHERE study_uid = ? AND state != 'sent' AND report_uid != ?"
        await self.execute(unsent, study_uid, WITHDRAWAL)
        await self.empty_log()

    async def in_state(self, *states: ResultState) -> list[ResultView]:
        """The results in these states, in the order in which they were added."""
        return await self._select(f"state {_AMONG}", json.dumps(states))

    async def refused_after_last_sent(self, channel: Channel) -> list[ResultView]:
        """A channel's refused results that were added after all of its sent ones."""
        return await self._select(
            "state = 'refused' AND channel = ?1 AND rowid > (SELECT coalesce(max(rowid), 0)"
            " FROM results WHERE state = 'sent' AND channel = ?1)",
            channel,
        )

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
                "" if report == WITHDRAWAL else report,
                ResultState(state),
                at_us,
                from_stored(reason),
                is_withdrawal=report == WITHDRAWAL,
            )
            for name, channel, study, report, state, at_us, reason, _ in rows
        ]


def _id_of(channel: Channel, study_uid: str, report_uid: str) -> str:
    """MSH-10 has up to 20 characters."""
    return sha256(f"{channel} {study_uid} {report_uid}".encode()).hexdigest()[:20]
