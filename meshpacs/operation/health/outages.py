"""`Outages`: remembers which members are overdue, and which keep dropping out; no I/O.

A *dropout* is an absence without a `Goodbye` from which the member has returned: a crash, a power
cut or a lost connection. Times are Unix microseconds.
"""

from collections.abc import Collection, Mapping
from itertools import pairwise

from meshpacs.common.ids import SECOND, Micros, NodeId
from meshpacs.common.structs import Frozen, replace

HOUR_US = 3600 * SECOND

DROPOUTS = 4
"""A member is unstable after so many dropouts within `WITHIN_US`."""

WITHIN_US = 24 * HOUR_US
"""The period in which dropouts are counted."""


class MemberOutages(Frozen):
    """The part of a member's history that outlasts a restart of this node."""

    overdue_us: Micros = 0
    """When this node first found the present absence to be a problem; 0 if it has not."""
    dropouts: tuple[Micros, ...] = ()
    """The ends of the last `DROPOUTS` dropouts."""

    def unstable_since(self, now_us: Micros) -> Micros:
        """The time of the oldest dropout if the member is unstable; otherwise 0.

        It stays so for twice the longest pause between its dropouts, and at least for an hour. So
        the next dropout usually belongs to the same alert.
        """
        times = self.dropouts
        if len(times) < DROPOUTS or times[-1] - times[0] > WITHIN_US:
            return 0
        lasts_us = max(HOUR_US, *(2 * (later - earlier) for earlier, later in pairwise(times)))
        return times[0] if abs(now_us - times[-1]) < lasts_us else 0


class Outages:
    """The absences of all members. Those of this node are the losses of its own connection."""

    def __init__(self, own: NodeId) -> None:
        self._own = own
        self._known: dict[NodeId, MemberOutages] = {}
        self._dropped_us: dict[NodeId, Micros] = {}
        """When each dropout that has not ended was noticed."""
        self._excused: set[NodeId] = set()
        """Members whose present absence is due to this node's connection, or to their relays."""
        self.cut_off: Collection[NodeId] = ()
        """The members that are absent now because this node's own connection is down."""

    def of(self, node: NodeId) -> MemberOutages:
        return self._known.get(node, MemberOutages())

    def stored(self, members: Collection[NodeId]) -> dict[str, MemberOutages]:
        """The entries for the history's file, by node id."""
        return {n.hex(): outages for n, outages in self._known.items() if n in members}

    def restore(self, stored: Mapping[str, MemberOutages], members: Collection[NodeId]) -> None:
        """Continue with the entries of the history's file."""
        self._known |= {node: stored[node.hex()] for node in members if node.hex() in stored}

    def note_absent(
        self, node: NodeId, since_us: Micros, now_us: Micros, *, is_due: bool, is_dropout: bool
    ) -> None:
        """Note that a member is absent. `since_us` is when it was last heard, by any member."""
        known = self.of(node)
        if known.overdue_us < since_us or not known.overdue_us:
            self._known[node] = replace(known, overdue_us=now_us if is_due else 0)
        if is_dropout:
            self._dropped_us.setdefault(node, now_us)
        else:
            self._dropped_us.pop(node, None)

    def note_present(self, node: NodeId, now_us: Micros) -> bool:
        """Note that a member answers; return whether this ends a dropout.

        A long absence outside its usual hours is none, even if it has begun by the power switch.
        """
        known = self.of(node)
        dropped_us = self._dropped_us.pop(node, None)
        counts = dropped_us is not None and (known.overdue_us > 0 or now_us - dropped_us < HOUR_US)
        counts = counts and node not in self._excused
        self._excused.discard(node)
        if counts or known.overdue_us:
            dropouts = (*known.dropouts, now_us) if counts else known.dropouts
            self._known[node] = MemberOutages(0, dropouts[-DROPOUTS:])
        return counts

    def excuse(self, nodes: Collection[NodeId]) -> None:
        """Do not count these members' present absences as dropouts: the cause is elsewhere."""
        self._excused.update(nodes)

    def compare(self, silent: Collection[NodeId], heard_us: Micros | None, now_us: Micros) -> None:
        """Decide whether this node is cut off: two members are missed, and none was heard since.

        `heard_us` is when any member was last heard; None while one answers.
        """
        missed = [n for n in silent if heard_us is not None and self.of(n).overdue_us > heard_us]
        self.cut_off = missed if len(missed) > 1 else ()
        self.excuse(self.cut_off)
        if not self.cut_off:
            self.note_present(self._own, now_us)
        elif self._dropped_us.keys() >= set(self.cut_off):  # not if this node has started first
            self._dropped_us.setdefault(self._own, now_us)

    def forget_dropouts(self, node: NodeId) -> None:
        """Forget the dropouts of a member and of this node, because their cause is fixed."""
        for member in (node, self._own):
            self._known[member] = replace(self.of(member), dropouts=())
