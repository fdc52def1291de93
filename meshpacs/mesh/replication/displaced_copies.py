"""How owners and a full always-on holder agree on the copies that make way (PROTOCOL 10.14).

`DisplacedCopies` is the owner's side, and `AgeReports` the holder's. A *displaced* copy counts like
any other. The `MoveTable` replaces it, and only then does the `DemandTable` end its lease.
"""

import sqlite3
from collections.abc import Mapping, Sequence

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import DAY_S, NodeId
from meshpacs.common.limits import MAX_AGE_GROUPS, MAX_COPY_BYTES
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import AskSpace, Space
from meshpacs.mesh.replication.always_on import (
    LEAVING,
    MAX_MOVES,
    RECENT_DAYS,
    AgeGroup,
    AgeLimit,
    age_limit,
    group_by_age,
    room_for_displaced,
)
from meshpacs.mesh.replication.exchange import Conversation, unexpected
from meshpacs.mesh.replication.lease_schema import COUNTS, listed
from meshpacs.mesh.replication.lease_table import LeaseTable
from meshpacs.mesh.replication.placement import Candidate, is_always_on

REPORTED_FROM = 0.5
"""Share of an always-on holder's space from which owners report the ages of their copies."""

REPORT_VALID_S = 4 * DAY_S
"""Seconds for which a holder relies on an owner's report: a long weekend."""

REPORT_AGAIN_S = 6 * 3600
REPORT_AGAIN_SHARE = 0.02
"""A report reads all copies at the holder. So it is repeated only after this time, or when the
holder's free bytes have changed by this share of its space."""

GROWN = 1.05
"""Factor above which an always-on member's space counts as enlarged."""

SHRUNK = 0.8
"""Factor below which an always-on member's space counts as reduced."""


class AgeReports:
    """The ages of the copies at this node, as their owners have last reported them."""

    def __init__(self) -> None:
        self._reports: dict[NodeId, tuple[int, Sequence[AgeGroup]]] = {}
        self._limit_day: int | None = None
        """The age limit at the last report."""

    def answer(self, owner: NodeId, request: AskSpace, space: Space, now_s: int) -> Space:
        """Add the age limit to this node's `space`, and the excess of an owner that reports.

        Raises:
            PeerFault: the report is too long.
        """
        if request.ages is None:
            return replace(space, limit_day=self._limit_day)
        if len(request.ages) > MAX_AGE_GROUPS:
            raise PeerFault("It reported the ages of its copies in too many groups.")
        self._reports[owner] = now_s, request.ages
        limit = self.limit(space, now_s)
        self._limit_day = limit.day
        return replace(space, limit_day=limit.day, excess_bytes=limit.excess_bytes[owner])

    def limit(self, space: Space, now_s: int) -> AgeLimit:
        """This node's age limit if it has this space."""
        valid = {
            node: groups
            for node, (reported_s, groups) in self._reports.items()
            if 0 <= now_s - reported_s <= REPORT_VALID_S
        }
        return age_limit(valid, offered_bytes=space.offered_bytes, used_bytes=space.used_bytes)


class DisplacedCopies:
    """The copies of one node's studies that make way at always-on holders."""

    def __init__(self, con: sqlite3.Connection, node: NodeId, table: LeaseTable) -> None:
        """`table` must use the same database connection."""
        self._con = con
        self._node = node
        self._table = table
        self._spaces: dict[NodeId, Space] = {}
        """Each member's last known space, even if it is off now."""
        self._reported: dict[NodeId, tuple[int, Space]] = {}
        """The time of the last report to each holder, and its answer."""
        self.revision = 0
        """Counts the news that may let older studies move: more room, and displaced copies."""

    def note_space(self, member: NodeId, space: Space) -> None:
        """Remember the space and the age limit that a member has reported."""
        before = self._spaces.get(member)
        self._spaces[member] = space
        if before is None or _free_bytes(space) > _free_bytes(before):
            self.revision += 1

    def limit_day(self, member: NodeId) -> int | None:
        """The age limit of an always-on member, if one is known."""
        space = self._spaces.get(member)
        return None if space is None else space.limit_day

    def clear(self) -> None:
        """Let no copy make way by its age any more, because moves are off."""
        self._reported.clear()
        self._con.execute("DELETE FROM displaced")
        self._con.execute("UPDATE always_on SET by_age = 0 WHERE by_age")

    def update(self, holder: NodeId, hours: Mapping[NodeId, int], now_s: int) -> Conversation:
        """Report the ages of this node's copies to a holder, and mark those that must make way.

        Nothing is sent unless the holder is always on and fills up. Call `note_space` first.
        """
        space = self._spaces[holder]
        if space.failing or not is_always_on(hours.get(holder, 0)):
            self._con.execute(
                "UPDATE always_on SET by_age = 0 WHERE node = ? AND by_age", (holder,)
            )
            self._mark(holder, set())
            return
        self._note_size(holder, space, hours)
        if space.used_bytes <= REPORTED_FROM * space.offered_bytes:
            self._mark(holder, set())
            return
        if not self._is_report_due(holder, space, now_s):
            return
        movable = self._movable(holder, hours)
        days = self._con.execute(f"SELECT day, sum(size) FROM ({movable}) GROUP BY day")  # noqa: S608
        request = AskSpace(group_by_age(days.fetchall()))
        answer = yield request
        if not isinstance(answer, Space):
            raise unexpected(answer)
        self._spaces[holder] = answer
        self._reported[holder] = (now_s, answer)
        self.revision += 1
        excess = 0 if answer.failing else answer.excess_bytes
        before_day = now_s // DAY_S + 1
        if answer.used_bytes <= answer.offered_bytes:  # else a needed copy may wait for the space
            before_day -= RECENT_DAYS + 1
        self._mark(holder, self._oldest(movable, excess, before_day) if excess else set())

    def _is_report_due(self, holder: NodeId, space: Space, now_s: int) -> bool:
        if holder not in self._reported:
            return True
        reported_s, then = self._reported[holder]
        change = abs(_free_bytes(space) - _free_bytes(then))
        has_restarted = space.limit_day is None and then.limit_day is not None
        return (
            has_restarted
            or change >= REPORT_AGAIN_SHARE * space.offered_bytes
            or not 0 <= now_s - reported_s < REPORT_AGAIN_S
        )

    def _note_size(self, holder: NodeId, space: Space, hours: Mapping[NodeId, int]) -> None:
        """Record an always-on member's space. If it is new, resized or emptied, all may move again.

        Its extra copies give way by their age. But an owner that is itself always on does not need
        that member's hours, and evicts extra copies there as at any other member.
        """
        known = self._con.execute(
            "SELECT offered, most_used, by_age FROM always_on WHERE node = ?", (holder,)
        ).fetchone()
        offered, most_used, _ = known or (0, 0, False)
        is_resized = not SHRUNK * offered <= space.offered_bytes <= GROWN * offered
        if is_resized or 2 * space.used_bytes < most_used:
            self._con.execute("UPDATE ages SET moves = 0 WHERE moves")
            offered = space.offered_bytes
            most_used = 0
        by_age = not is_always_on(hours.get(self._node, 0))
        row = offered, max(most_used, space.used_bytes), by_age
        if row != known:
            self._con.execute(
                "INSERT OR REPLACE INTO always_on VALUES (?, ?, ?, ?)", (holder, *row)
            )

    def _movable(self, holder: NodeId, hours: Mapping[NodeId, int]) -> str:
        """An SQL query for a holder's copies that are extra, or that another member could take.

        Copies that cannot go must not be reported: the holder would wait for them for ever.
        """
        rooms = ", ".join(f"(x'{node.hex()}', {room})" for node, room in self._rooms(hours).items())
        fits_elsewhere = (
            f"EXISTS (SELECT 1 FROM (VALUES {rooms or '(NULL, -1)'}) WHERE column2 >= bytes"  # noqa: S608
            " AND column1 NOT IN gone AND NOT EXISTS (SELECT 1 FROM copies AS others"
            "  WHERE (others.study, others.holder, others.root) = (studies.study, column1,"
            "  studies.root)))"
        )
        return (
            "SELECT study, size,"  # noqa: S608
            f" iif(leaving OR (study, holder) IN displaced, {LEAVING}, day) AS day"
            " FROM copies CROSS JOIN studies USING (study) CROSS JOIN ages USING (study)"
            f" WHERE holder IN {listed([holder])} AND decider IN {listed([self._node])}"
            f" AND (good - {COUNTS} >= {self._table.least}"
            f"  OR good >= {self._table.least} AND moves < {MAX_MOVES} AND {fits_elsewhere})"
        )

    def _rooms(self, hours: Mapping[NodeId, int]) -> dict[NodeId, int]:
        """The room for displaced copies at each member that may get them.

        A member that has not answered yet is assumed to have room, as it may just open later.
        """
        allowed = self._table.allowed(self._node)
        rooms = {}
        needs_hours = not is_always_on(hours.get(self._node, 0))
        for member, member_hours in hours.items():
            is_allowed = member != self._node and (not allowed or member in allowed)
            if is_allowed and (needs_hours or not is_always_on(member_hours)):
                space = self._spaces.get(member, Space(MAX_COPY_BYTES, 0))
                candidate = Candidate(member, member_hours, space.offered_bytes, space.used_bytes)
                rooms[member] = room_for_displaced(candidate)
        return rooms

    def _oldest(self, movable: str, excess_bytes: int, before_day: int) -> set[int]:
        chosen = set()
        for number, size in self._con.execute(
            f"SELECT study, size FROM ({movable}) WHERE day < ? ORDER BY day, study",  # noqa: S608
            (before_day,),
        ):
            if excess_bytes <= 0:
                break
            excess_bytes -= size
            chosen.add(number)
        return chosen

    def _mark(self, holder: NodeId, numbers: set[int]) -> None:
        rows = self._con.execute("SELECT study FROM displaced WHERE holder = ?", (holder,))
        before = {number for (number,) in rows}
        self._con.executemany(
            "DELETE FROM displaced WHERE study = ? AND holder = ?",
            [(number, holder) for number in before - numbers],
        )
        self._con.executemany(
            "INSERT INTO displaced VALUES (?, ?)", [(number, holder) for number in numbers - before]
        )


def _free_bytes(space: Space) -> int:
    return space.offered_bytes - space.used_bytes
