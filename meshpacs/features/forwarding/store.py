"""`ForwardingStore`: what was received, and what each rule's destination has acknowledged.

It names studies and instances only by their UIDs.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from sqlite3 import Connection
from typing import NamedTuple

from msgspec.msgpack import decode, encode

from meshpacs.archive.index.reader import ChangePosition
from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.features.forwarding.rules import Rule
from meshpacs.features.forwarding.views import State, StudyView
from meshpacs.node.core.sqlite_store import SqliteStore

SCHEMA = """
CREATE TABLE IF NOT EXISTS rules (
    rule   INTEGER PRIMARY KEY,
    gap_us INTEGER NOT NULL        -- when receipts were found to be lost; 0: never
);
CREATE TABLE IF NOT EXISTS position (one INTEGER PRIMARY KEY, changed INTEGER, study INTEGER);
CREATE TABLE IF NOT EXISTS open_receipts (
    number  INTEGER PRIMARY KEY,
    source  BLOB    NOT NULL,
    earlier BLOB    NOT NULL,      -- the instances that the series had before
    at_us   INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS receipts (study_uid TEXT NOT NULL, receipt BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS receipts_study ON receipts (study_uid);
CREATE TABLE IF NOT EXISTS studies (
    study_uid   TEXT    NOT NULL,
    rule        INTEGER NOT NULL,
    received_us INTEGER NOT NULL,
    finished    INTEGER NOT NULL DEFAULT 0,
    state       TEXT    NOT NULL DEFAULT 'receiving',
    reason      TEXT    NOT NULL DEFAULT '',
    since_us    INTEGER NOT NULL,
    check_us    INTEGER DEFAULT 0, -- when to work out the state again; NULL: after a change
    changes     INTEGER NOT NULL DEFAULT 0,
    progress    BLOB    NOT NULL DEFAULT x'80',
    UNIQUE (study_uid, rule)
);
CREATE INDEX IF NOT EXISTS studies_check ON studies (rule, check_us);
CREATE INDEX IF NOT EXISTS studies_state ON studies (rule, state, check_us, since_us);
CREATE TABLE IF NOT EXISTS sent (  -- outlasts the rows above, and the rule
    study_uid   TEXT    NOT NULL,
    rule        INTEGER NOT NULL,
    destination TEXT    NOT NULL,
    at_us       INTEGER NOT NULL,  -- of the first acknowledgement; 0: there is none yet
    PRIMARY KEY (study_uid, rule)
) WITHOUT ROWID;
"""

_RECHECK = "UPDATE studies SET check_us = 0, changes = changes + 1"


class Source(Frozen, kw_only=True):
    """A series, as one sender stores it."""

    study_uid: str
    series_uid: str
    sender: str
    newest_rule: int
    """The id of the last rule that had been added by then."""

    def counts_for(self, rule: Rule) -> bool:
        return rule.id <= self.newest_rule and rule.takes_from(self.sender)


class Receipt(Frozen):
    """Instances that were new here when a sender stored them."""

    source: Source
    sop_uids: frozenset[str]
    at_us: Micros


class Progress(Mutable):
    """What one rule has done with the instances of one study."""

    sent: set[str] = field(default_factory=set)
    versions: dict[str, bytes] = field(default_factory=dict)
    """For each sent instance, a digest of its content and corrected patient at that time."""
    dismissed: set[str] = field(default_factory=set)
    refused: dict[str, str] = field(default_factory=dict)
    """The reason for each instance."""
    failures: dict[str, int] = field(default_factory=dict)
    """How often each unsent instance has failed without being refused."""
    rounds: int = 0
    continuations: int = 0
    """The later rounds with instances of the study's first sender only. `rounds` omits them."""
    rest_of_round: set[str] = field(default_factory=set)
    """The instances that the last round has yet to send."""
    call: set[str] = field(default_factory=set)
    """The instances of a webhook's unanswered call, which is repeated without later ones."""
    call_id: str = ""
    retried_us: Micros = 0
    released_us: Micros = 0
    """When staff have last asked for this very study to be sent."""

    def forget_sent(self, sop_uids: Collection[str]) -> None:
        """Make these instances due again."""
        self.sent.difference_update(sop_uids)
        self.versions = {uid: self.versions[uid] for uid in self.versions.keys() & self.sent}


class Study(Frozen, kw_only=True):
    """A study's rows for one rule."""

    uid: str
    received_us: Micros
    changes: int
    progress: Progress
    receipts: Sequence[Receipt]
    was_finished: bool
    """Whether it was found to be finished, and has got no instance since."""
    was_offered: bool
    """Whether the destination may have got something, even without acknowledging it."""
    was_sent: bool


class Verdict(NamedTuple):
    """A study's state under a rule, and when that may change by itself."""

    state: State
    reason: str = ""
    check_us: Micros | None = None


class Count(NamedTuple):
    studies: int = 0
    since_us: Micros = 0


class ForwardingStore(SqliteStore):
    def __init__(self, path: Path) -> None:
        super().__init__(path, SCHEMA, "PRAGMA secure_delete = ON")

    # ------------------------------------------------------------ rules

    async def set_rules(self, rules: Iterable[Rule], gap_us: Micros = 0) -> None:
        """Drop the rows of all other rules. Rules that are new to this file get `gap_us`."""
        ids = {rule.id for rule in rules}

        def work(con: Connection) -> None:
            known = {rule for (rule,) in con.execute("SELECT rule FROM rules")}
            con.executemany(
                "INSERT INTO rules VALUES (?, ?)", ((rule_id, gap_us) for rule_id in ids - known)
            )
            for removed in known - ids:
                con.execute("DELETE FROM rules WHERE rule = ?", (removed,))
                con.execute("DELETE FROM studies WHERE rule = ?", (removed,))
                _drop_unused_receipts(con)

        await self.do(work)

    async def note_gap(self, now_us: Micros) -> None:
        await self.execute("UPDATE rules SET gap_us = ?", now_us)

    async def has_gap(self, since_us: Micros) -> bool:
        return bool(await self.execute("SELECT 1 FROM rules WHERE gap_us > ?", since_us))

    # ------------------------------------------------------------ receipts

    async def open_receipt(self, source: Source, earlier: frozenset[str], now_us: Micros) -> int:
        insert = "INSERT INTO open_receipts VALUES (NULL, ?, ?, ?)"
        row = encode(source), encode(earlier), now_us
        return await self.do(lambda con: con.execute(insert, row).lastrowid or 0)

    async def open_receipts(self) -> list[tuple[int, Source, frozenset[str], Micros]]:
        return [
            (number, decode(source, type=Source), decode(earlier, type=frozenset[str]), at_us)
            for number, source, earlier, at_us in await self.execute("SELECT * FROM open_receipts")
        ]

    async def add_receipts(
        self,
        receipts: Iterable[Receipt],
        rules: Sequence[Rule],
        *,
        closed: Iterable[int] = (),
        erased: Collection[str] = (),
    ) -> None:
        """Add receipts in place of the `closed` ones.

        An instance that returns to an `erased` study is due again: it may have another patient now.
        """

        def work(con: Connection) -> None:
            con.executemany("DELETE FROM open_receipts WHERE number = ?", zip(closed))
            for receipt in (receipt for receipt in receipts if receipt.sop_uids):
                uid = receipt.source.study_uid
                con.execute("INSERT INTO receipts VALUES (?, ?)", (uid, encode(receipt)))
                for rule in filter(receipt.source.counts_for, rules):
                    con.execute(
                        "INSERT INTO studies (study_uid, rule, received_us, since_us)"
                        " SELECT ?1, rule, ?3, ?3 FROM rules WHERE rule = ?2"
                        " ON CONFLICT (study_uid, rule) DO UPDATE SET finished = 0,"
                        " received_us = max(received_us, ?3), check_us = 0, changes = changes + 1",
                        (uid, rule.id, receipt.at_us),
                    )
                    if uid in erased:
                        progress = _progress(con, rule, uid)
                        progress.forget_sent(receipt.sop_uids)
                        _save_progress(con, rule, uid, progress)

        await self.do(work)

    async def receipts(self, study_uid: str) -> list[Receipt]:
        return await self.do(lambda con: _receipts(con, study_uid))

    # ------------------------------------------------------------ changes

    async def position(self) -> ChangePosition | None:
        """The cursor of `StudyChanges`."""
        return next(iter(await self.execute("SELECT changed, study FROM position")), None)

    async def recheck(
        self, study_uids: Iterable[str], position: ChangePosition | None = None
    ) -> bool:
        """Have the states of these studies worked out again. False: no rule has any of them."""

        def work(con: Connection) -> bool:
            if position is not None:
                con.execute("INSERT OR REPLACE INTO position VALUES (1, ?, ?)", position)
            return con.executemany(f"{_RECHECK} WHERE study_uid = ?", zip(study_uids)).rowcount > 0

        return await self.do(work)

    async def recheck_all(self) -> None:
        await self.execute(_RECHECK)

    async def end_pauses(self, now_us: Micros) -> None:
        """Recheck the studies that pause, and correct the times of a clock that was ahead."""
        await self.execute(
            f"{_RECHECK}, received_us = min(received_us, ?1), since_us = min(since_us, ?1)"
            " WHERE check_us > ?1 OR received_us > ?1",
            now_us,
        )

    # ------------------------------------------------------------ one rule's studies

    async def to_check(self, rule: Rule, now_us: Micros, most: int) -> list[str]:
        """The studies to judge again. One that pauses after a failure keeps its place instead."""
        select = (
            "SELECT study_uid FROM studies WHERE rule = ? AND check_us <= ?"
            " AND (state != 'waiting' OR check_us = 0) LIMIT ?"
        )
        return [uid for (uid,) in await self.execute(select, rule.id, now_us, most)]

    async def next_check_us(self, rule: Rule) -> Micros | None:
        select = (
            "SELECT min(check_us) FROM studies WHERE rule = ? AND check_us >= 0"
            " AND (state != 'waiting' OR check_us = 0)"
        )
        ((check_us,),) = await self.execute(select, rule.id)
        return None if check_us is None else int(check_us)

    async def next_to_send(self, rule: Rule) -> tuple[str, Micros | None] | None:
        """The oldest untried study, or else the one whose pause ends first, with that time."""
        rows = await self.execute(
            "SELECT study_uid, check_us FROM studies WHERE rule = ? AND state = 'waiting'"
            " AND check_us IS NOT 0 ORDER BY check_us, since_us LIMIT 1",
            rule.id,
        )
        return next(iter(rows), None)

    async def in_state(self, rule: Rule, *states: State) -> list[str]:
        select = "SELECT study_uid FROM studies WHERE rule = ? AND state = ?"
        return await self.do(
            lambda con: [
                uid for state in states for (uid,) in con.execute(select, (rule.id, state))
            ]
        )

    async def study(self, rule: Rule, uid: str) -> Study | None:
        def work(con: Connection) -> Study | None:
            row = con.execute(
                "SELECT received_us, finished, changes, progress,"
                " (SELECT at_us FROM sent WHERE study_uid = ?1 AND rule = ?3)"
                " FROM studies WHERE study_uid = ?1 AND rule = ?2",
                (uid, rule.id, rule.version),
            ).fetchone()
            if row is None:
                return None
            received_us, finished, changes, progress, sent_us = row
            return Study(
                uid=uid,
                received_us=received_us,
                changes=changes,
                progress=decode(progress, type=Progress),
                receipts=[
                    receipt for receipt in _receipts(con, uid) if receipt.source.counts_for(rule)
                ],
                was_finished=bool(finished),
                was_offered=sent_us is not None,
                was_sent=bool(sent_us),
            )

        return await self.do(work)

    async def set_states(
        self, rule: Rule, verdicts: Iterable[tuple[str, int, Verdict]], now_us: Micros
    ) -> None:
        """Store verdicts, each with its study's UID and `changes`. Outdated ones are rechecked."""
        await self.execute_many(
            "UPDATE studies SET since_us = iif(state = ?5, since_us, ?4), state = ?5, reason = ?6,"
            " finished = finished OR (changes = ?3 AND ?5 = 'waiting' AND ?7 IS NULL),"
            " check_us = iif(changes = ?3, ?7, 0) WHERE study_uid = ?1 AND rule = ?2",
            [(uid, rule.id, changes, now_us, *verdict) for uid, changes, verdict in verdicts],
        )

    async def change(
        self, rule: Rule, study_uids: Iterable[str], change: Callable[[Progress], None]
    ) -> None:
        """Change the progress of some studies, and have their states worked out again."""

        def work(con: Connection) -> None:
            for uid in study_uids:
                progress = _progress(con, rule, uid)
                change(progress)
                _save_progress(con, rule, uid, progress)

        await self.do(work)

    async def counts(self, rule: Rule) -> dict[State, Count]:
        select = "SELECT state, count(*), min(since_us) FROM studies WHERE rule = ? GROUP BY state"
        found = {state: Count(*count) for state, *count in await self.execute(select, rule.id)}
        return {state: found.get(state, Count()) for state in State}

    async def listed(self, rule: Rule, state: State, most: int) -> list[StudyView]:
        """The newest studies in a state."""
        rows = await self.execute(
            "SELECT study_uid, since_us, reason FROM studies WHERE rule = ? AND state = ?"
            " ORDER BY since_us DESC LIMIT ?",
            rule.id, state, most,
        )  # fmt: skip
        return [StudyView(uid, state, since_us, reason) for uid, since_us, reason in rows]

    async def undecided(self, rule: Rule) -> list[StudyView]:
        """The held and refused studies, except those that have changed since that verdict."""
        rows = await self.execute(
            "SELECT study_uid, state, since_us, reason FROM studies WHERE rule = ?"
            " AND state IN ('held', 'refused') AND check_us IS NOT 0 ORDER BY since_us",
            rule.id,
        )
        return [StudyView(uid, State(state), *rest) for uid, state, *rest in rows]

    # ------------------------------------------------------------ what stays

    async def note_sent(self, rule: Rule, study_uid: str, destination: str, at_us: Micros) -> None:
        """Record a destination. Each version of a rule has its own row, as it may have another."""
        insert = (
            "INSERT INTO sent VALUES (?1, ?2, ?3, ?4)"
            " ON CONFLICT (study_uid, rule) DO UPDATE SET at_us = ?4 WHERE at_us = 0"
        )
        await self.execute(insert, study_uid, rule.version, destination, at_us)

    async def destinations(self, study_uids: Collection[str]) -> tuple[str, ...]:
        """The destinations that have got any of these studies."""

        def work(con: Connection) -> tuple[str, ...]:
            select = "SELECT destination FROM sent WHERE study_uid = ?"
            return tuple(sorted({to for u in study_uids for (to,) in con.execute(select, (u,))}))

        return await self.do(work) if self.exists else ()

    async def shrunk_studies(self, after: str, most: int) -> list[str]:
        """The next studies of which only the destinations are left, by their UIDs."""
        rows = await self.execute(
            "SELECT DISTINCT study_uid FROM sent WHERE study_uid > ?"
            " AND study_uid NOT IN (SELECT study_uid FROM studies) ORDER BY 1 LIMIT ?",
            after, most,
        )  # fmt: skip
        return [uid for (uid,) in rows]

    async def forget(self, study_uids: Iterable[str]) -> None:
        await self.execute_many("DELETE FROM sent WHERE study_uid = ?", zip(study_uids))

    async def shrink(self, before_us: Micros) -> None:
        """Drop the instances of the studies in which nothing has been due since this time."""

        def work(con: Connection) -> None:
            con.execute(
                "DELETE FROM studies WHERE study_uid IN (SELECT study_uid FROM studies GROUP BY 1"
                " HAVING min(state IN ('sent', 'idle') AND check_us IS NULL"
                " AND max(since_us, received_us) < ?))",
                (before_us,),
            )
            _drop_unused_receipts(con)

        await self.do(work)


def _receipts(con: Connection, study_uid: str) -> list[Receipt]:
    rows = con.execute("SELECT receipt FROM receipts WHERE study_uid = ?", (study_uid,))
    return [decode(receipt, type=Receipt) for (receipt,) in rows]


def _drop_unused_receipts(con: Connection) -> None:
    con.execute("DELETE FROM receipts WHERE study_uid NOT IN (SELECT study_uid FROM studies)")


def _progress(con: Connection, rule: Rule, study_uid: str) -> Progress:
    select = "SELECT progress FROM studies WHERE study_uid = ? AND rule = ?"
    row = con.execute(select, (study_uid, rule.id)).fetchone()
    return Progress() if row is None else decode(row[0], type=Progress)


def _save_progress(con: Connection, rule: Rule, study_uid: str, progress: Progress) -> None:
    update = f"{_RECHECK}, progress = ? WHERE study_uid = ? AND rule = ?"
    con.execute(update, (encode(progress), study_uid, rule.id))
