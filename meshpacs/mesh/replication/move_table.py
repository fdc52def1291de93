"""`MoveTable`: moves the copies of a node's own studies to where they are needed (PROTOCOL 10.14).

A *move* is the offer of one more copy, for one of two reasons: the member adds hours in which the
study's holders are off, or it takes over a copy that makes way at a full always-on holder. A move
itself removes nothing. The former copy is an extra one afterwards, and ends as all extra copies do,
so `least` copies stay whichever node crashes. A study never counts as lacking a copy for a move.

Only the first of a study's `MAX_MOVES` may serve to gain hours. A study that lacks a needed copy
fills an always-on member beyond the limits of `always_on.py` only if no other member takes it.

A move obeys `copies.members` and `copies.limits` like any copy, and needs the owner to be online.
"""

import sqlite3
from collections.abc import Iterable, Mapping
from math import inf

from meshpacs.common.ids import DAY_S, HOUR_S, NodeId
from meshpacs.common.structs import Mutable, field, replace
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.always_on import (
    MAX_MOVES,
    RECENT_DAYS,
    room_for_displaced,
    room_for_study,
)
from meshpacs.mesh.replication.demand_table import DemandTable
from meshpacs.mesh.replication.displaced_copies import DisplacedCopies
from meshpacs.mesh.replication.exchange import Conversation
from meshpacs.mesh.replication.lease_schema import COUNTS, listed
from meshpacs.mesh.replication.lease_table import LeaseTable, StudyHolders
from meshpacs.mesh.replication.own_offers import OwnOffers
from meshpacs.mesh.replication.placement import Candidate, is_always_on
from meshpacs.mesh.replication.policy import POLICY, Policy

OPEN_MOVES = 32
"""Maximum moves of one owner that are under way. More begin once half of them are done."""

MOVE_S = 4 * DAY_S
"""Seconds for which a move keeps its target, which may have accepted the study before a weekend.
With a second target the study could get two further copies."""

_STUDY = "studies.study_uid, origin, studies.root, instances, bytes"

_MAY_MOVE = (
    "+decider = :node AND wanted >= 0 AND good >= :least"
    " AND study NOT IN (SELECT study FROM moving)"
)
"""SQL condition: a study has its needed copies, and is not moving."""


class _Plan(Mutable):
    """The state of one round of planning."""

    members: dict[NodeId, Candidate]
    """The members that are online. Their used space includes the moves of this round once for each
    owner that is online, because all of these may be filling the same room now."""
    hours: Mapping[NodeId, int]
    now_s: int
    moves_left: int = 0
    """How many more moves may begin."""
    offers: dict[NodeId, list[StudyHolders]] = field(default_factory=dict)

    @property
    def today(self) -> int:
        return self.now_s // DAY_S


class MoveTable:
    """The moves of one node's studies. They are off until `configure`."""

    def __init__(
        self,
        con: sqlite3.Connection,
        node: NodeId,
        table: LeaseTable,
        offers: OwnOffers,
        demand: DemandTable,
        policy: Policy = POLICY,
        *,
        most_asked: float = inf,
    ) -> None:
        """The three tables must use the same database connection.

        A round asks the policy about `most_asked` old studies for each target; the next continues.
        """
        self._con = con
        self._node = node
        self._table = table
        self._offers = offers
        self._demand = demand
        self._policy = policy
        self._most_asked = most_asked
        self._asked_until: dict[NodeId, tuple[int, int]] = {}
        """By target, the day and row of the study after which the next round continues."""
        self.displaced = DisplacedCopies(con, node, table)
        self._most = table.least
        self._is_on = False
        self._has_backlog = False
        """Whether the next round looks at all studies, and not only at the recent ones."""
        self._contacted: object = None
        """What was known at the last contact. A change, or the next hour, makes a backlog."""

    def configure(self, *, is_on: bool, most: int) -> None:
        """Apply `copies.moves` and `copies.most`. With a `least` of 1 no study leaves its owner."""
        self._is_on = is_on and self._table.least > 1
        self._most = most
        if not self._is_on:
            self._contacted = None
            self.displaced.clear()

    def contact(self, member: NodeId, hours: Mapping[NodeId, int], now_s: int) -> Conversation:
        """Find out which copies make way at a member whose space was just noted."""
        if self._is_on:
            yield from self.displaced.update(member, hours, now_s)
            situation = now_s // HOUR_S, self.displaced.revision, dict(hours)
            if situation != self._contacted:
                self._has_backlog = True
            self._contacted = situation

    def would_soon_be_moved(self, member: Candidate, study: LeasedStudy, now_s: int) -> bool:
        """Whether a new copy at an always-on member would soon have to make way."""
        if not self._is_on or not is_always_on(member.hours):
            return False
        day = self._demand.ages.day(study.study_uid)
        today = now_s // DAY_S
        if day is None or today - day <= RECENT_DAYS:
            return False
        return study.bytes > self._room(member, day, today)

    def end_moves(self, now_s: int) -> list[str]:
        """Close the moves that are done or void; return the studies that have moved."""
        moved = []
        for number, study_uid, origin, target, good, is_done, is_void in self._con.execute(
            "SELECT study, study_uid, origin, target, good, EXISTS (SELECT 1 FROM copies"  # noqa: S608
            f"  WHERE copies.study = studies.study AND holder = target AND {COUNTS}),"
            " wanted < 0 OR decider != ? OR target IN gone OR since_s NOT BETWEEN ? AND ?"
            " FROM moving CROSS JOIN studies USING (study)",
            (self._node, now_s - MOVE_S, now_s),
        ).fetchall():
            if is_done:
                moved.append(study_uid)
                self._con.execute("UPDATE ages SET moves = moves + 1 WHERE study = ?", (number,))
                if good > self._most:
                    self._demand.end_unwanted(study_uid)
            if is_done or is_void or not self._is_allowed(target, origin):
                self._con.execute("DELETE FROM moving WHERE study = ?", (number,))
        return moved

    def plan_moves(
        self, online: Iterable[Candidate], hours: Mapping[NodeId, int], now_s: int
    ) -> dict[NodeId, tuple[StudyHolders, ...]]:
        """Return the studies to offer to each member now. Nothing moves while a copy is owed.

        Call it after `end_moves` and `OwnOffers.plan_offers`. `hours` has the usual hours of this
        node, and of the members that can end surplus leases; only their copies move.
        """
        if not self._is_on or self._offers.is_copying_owed():
            return {}
        plan = _Plan(
            {member.node: member for member in online if member.node in hours}, hours, now_s
        )
        self._repeat_offers(plan)
        under_way, unanswered = self._con.execute(
            "SELECT count(*), total(heard_s = 0) FROM moving CROSS JOIN studies USING (study)"
            " CROSS JOIN offers USING (study_uid) WHERE holder = target AND NOT refused"
        ).fetchone()
        # A member's reported space lacks the studies that it has not accepted yet.
        if not unanswered and 2 * under_way <= OPEN_MOVES:
            plan.moves_left = OPEN_MOVES - under_way
            self._extend_hours(plan, since_day=plan.today - RECENT_DAYS)
            if self._has_backlog:
                self._make_way(plan)
                self._extend_hours(plan, since_day=0)
                # The backlog is done once a round begins no move.
                self._has_backlog = plan.moves_left < OPEN_MOVES - under_way
        return {member: tuple(offers) for member, offers in plan.offers.items()}

    def _repeat_offers(self, plan: _Plan) -> None:
        """Repeat the offers that are due. One that has ended needs free space at its target."""
        for target, is_open, *row in self._con.execute(
            f"SELECT target, holder IS NOT NULL, {_STUDY}"  # noqa: S608
            " FROM moving CROSS JOIN studies USING (study)"
            " LEFT JOIN offers ON (offers.study_uid, holder) = (studies.study_uid, target)"
            " WHERE holder IS NULL OR NOT refused AND (due_s <= ? OR offers.root != studies.root)",
            (plan.now_s,),
        ).fetchall():
            study = LeasedStudy(*row)
            member = plan.members.get(target)
            if member is not None and (is_open or study.bytes <= member.free_bytes):
                self._offer(plan, study, target)

    def _make_way(self, plan: _Plan) -> None:
        """Begin to replace the displaced copies that are still needed, the oldest first."""
        for holder, moves, *row in self._con.execute(
            f"SELECT holder, moves, {_STUDY} FROM displaced CROSS JOIN studies USING (study)"  # noqa: S608
            " CROSS JOIN ages USING (study) CROSS JOIN copies USING (study, holder)"
            f" WHERE {_MAY_MOVE} AND {COUNTS} AND good = :least AND moves < {MAX_MOVES}"
            " GROUP BY study ORDER BY day, study",
            self._values(),
        ).fetchall():
            if not plan.moves_left:
                return
            leased = LeasedStudy(*row)
            candidates = [
                member
                for member in self._candidates(plan, leased)
                if leased.bytes <= room_for_displaced(member)
                # A study's last move must not end at a member where it may have to make way again.
                and not (moves > 0 and is_always_on(member.hours))
            ]
            study = self._demand.study(leased.study_uid, self._most, plan.today)
            if candidates and plan.hours.keys() >= set(study.holders):
                self._begin(
                    plan, leased, self._policy.make_way(study, holder, candidates, plan.hours)
                )

    def _extend_hours(self, plan: _Plan, *, since_day: int) -> None:
        """Begin moves to the members that add hours, the newest studies first."""
        own_hours = plan.hours.get(self._node, 0)
        gain = self._policy.gain_hours
        for member in sorted(plan.members.values(), key=lambda member: -member.hours.bit_count()):
            added_hours = member.hours & ~own_hours
            if added_hours.bit_count() >= gain and self._is_allowed(member.node, self._node):
                # A study at one of these nodes would gain too few hours from `member`.
                substitutes = [
                    node
                    for node, hours in plan.hours.items()
                    if (added_hours & ~hours).bit_count() < gain
                ]
                self._extend_to(plan, member.node, [member.node, *substitutes], since_day)

    def _extend_to(
        self, plan: _Plan, target: NodeId, substitutes: Iterable[NodeId], since_day: int
    ) -> None:
        """Ask the policy about moving each study that fits at `target`, the newest first.

        Studies that one of the `substitutes` holds are left out by the query, as a policy cannot be
        asked hourly about a whole archive. With a `since_day` of 0 all ages count; such a pass
        pauses after `most_asked` studies, and the next one resumes there.
        """
        is_backlog = since_day == 0
        resume_after = self._asked_until.pop(target, None) if is_backlog else None
        asked = 0
        for day, number, *row in self._con.execute(
            f"SELECT day, study, {_STUDY} FROM ages CROSS JOIN studies USING (study)"  # noqa: S608
            " WHERE day >= :since_day AND moves = 0 AND NOT EXISTS (SELECT 1 FROM copies"
            f"  WHERE copies.study = studies.study AND +holder IN {listed(substitutes)}"
            f" AND {COUNTS})"
            f" AND {_MAY_MOVE} ORDER BY day DESC, study DESC",
            self._values() | {"since_day": since_day},
        ):
            leased = LeasedStudy(*row)
            room = self._room(plan.members[target], day, plan.today)
            if not plan.moves_left or not room:
                return  # older studies never have more room
            was_asked = resume_after is not None and (day, number) >= resume_after
            if leased.bytes > room or was_asked:
                continue
            # The policy may prefer another member to `target`.
            candidates = [
                member
                for member in self._candidates(plan, leased)
                if leased.bytes <= self._room(member, day, plan.today)
            ]
            study = self._demand.study(leased.study_uid, self._most, plan.today)
            # A study moves only if all its holders can end surplus leases.
            if candidates and plan.hours.keys() >= set(study.holders):
                self._begin(plan, leased, self._policy.extend_hours(study, candidates, plan.hours))
                asked += 1
                if is_backlog and asked >= self._most_asked:
                    self._asked_until[target] = day, number
                    return

    def _values(self) -> dict[str, object]:
        return {"node": self._node, "least": self._table.least}

    def _room(self, member: Candidate, day: int, today: int) -> int:
        limit_day = self.displaced.limit_day(member.node)
        return room_for_study(member, day=day, limit_day=limit_day, today=today)

    def _is_allowed(self, member: NodeId, origin: NodeId) -> bool:
        allowed = self._table.allowed(origin)
        return not allowed or member in allowed

    def _candidates(self, plan: _Plan, study: LeasedStudy) -> list[Candidate]:
        """The allowed members that lack a study, and have not refused it or failed its proof."""
        rows = self._con.execute(
            "SELECT holder FROM offers WHERE study_uid = ?1 UNION SELECT holder"  # noqa: S608
            " FROM studies JOIN copies USING (study) WHERE study_uid = ?1"
            f" AND (failed OR {COUNTS} OR (study, holder) IN displaced)",
            (study.study_uid,),
        )
        settled = {holder for (holder,) in rows}
        return [
            member
            for node, member in plan.members.items()
            if node not in settled and self._is_allowed(node, study.origin)
        ]

    def _begin(self, plan: _Plan, study: LeasedStudy, target: Candidate | None) -> None:
        """Begin a move. A study with more than `most` copies must lose its surplus ones first."""
        if target is None:
            return
        (copies,) = self._con.execute(
            "SELECT count(*) FROM studies JOIN copies USING (study, root)"
            " WHERE study_uid = ? AND holder != ? AND holder NOT IN gone",
            (study.study_uid, target.node),
        ).fetchone()
        if copies > self._most:
            self._demand.end_unwanted(study.study_uid)
            return
        self._con.execute(
            "INSERT INTO moving SELECT study, ?, ? FROM studies WHERE study_uid = ?",
            (target.node, plan.now_s, study.study_uid),
        )
        plan.moves_left -= 1
        # Every other owner that is online may be filling the same room now.
        used_bytes = target.used_bytes + study.bytes * len(plan.members)
        plan.members[target.node] = replace(target, used_bytes=used_bytes)
        self._offer(plan, study, target.node)

    def _offer(self, plan: _Plan, study: LeasedStudy, target: NodeId) -> None:
        rows = self._con.execute(
            "SELECT holder FROM studies JOIN copies USING (study)"
            " WHERE study_uid = ? AND holder NOT IN gone ORDER BY holder",
            (study.study_uid,),
        )
        offer = study, tuple(NodeId(holder) for (holder,) in rows)
        self._offers.note_offer(study, target, plan.now_s)
        plan.offers.setdefault(target, []).append(offer)
