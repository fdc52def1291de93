"""Recognizes queries that arrived before, by their id, and replayed ones, by their counter."""

from collections import OrderedDict
from collections.abc import Mapping

from meshpacs.common.ids import NodeId, QueryId
from meshpacs.common.limits import MAX_REMEMBERED_QUERIES, REPLAY_WINDOW
from meshpacs.common.structs import Mutable

CLOCK_SLACK_S = 300


class SeenQueries:
    """The ids of the last queries, each with the largest TTL with which it has arrived.

    A repeat does not make an id stay longer. If it did, two peers that send a query back and forth
    could keep it remembered without end.
    """

    def __init__(self, limit: int = MAX_REMEMBERED_QUERIES) -> None:
        """Remember at most `limit` ids; the oldest is forgotten first."""
        self._largest_ttls: OrderedDict[QueryId, int] = OrderedDict()
        self._limit = limit

    def largest_ttl(self, query_id: QueryId) -> int | None:
        """Return the largest TTL with which this query has arrived; None if it is new."""
        return self._largest_ttls.get(query_id)

    def add(self, query_id: QueryId, ttl: int) -> None:
        """Remember the query of an accepted Ask, whose TTL exceeds that of all earlier ones."""
        self._largest_ttls[query_id] = ttl
        if len(self._largest_ttls) > self._limit:
            self._largest_ttls.popitem(last=False)


class _Window(Mutable):
    """A sliding window over the counters that a member has used since it started."""

    boot: int
    highest: int
    bits: int
    """Bit i is set if counter `highest - i` was used."""


class ReplayFilter:
    """The highest boot number of each member, and a window of used counters (PROTOCOL 4.5)."""

    def __init__(self, boots: Mapping[NodeId, int]) -> None:
        """`boots`: the boot numbers that were stored durably."""
        self._windows = {node: _Window(boot, -1, 0) for node, boot in boots.items()}

    def fresh(self, node: NodeId, boot: int, counter: int, now_s: int) -> bool:
        """Whether this member has not used this boot number and counter before.

        A boot number later than the Unix time `now_s` comes from a wrong clock. A lower one
        replaces it. Otherwise a member restored from a backup would be refused until that time.
        """
        window = self._windows.get(node)
        if window is None or boot > window.boot:
            return True
        if boot < window.boot:
            return window.boot > now_s + CLOCK_SLACK_S
        age = window.highest - counter
        if age < 0:
            return True
        # A counter that has left the window may have been used, so it counts as a replay.
        return age < REPLAY_WINDOW and not (window.bits >> age) & 1

    def add(self, node: NodeId, boot: int, counter: int) -> bool:
        """Remember a fresh boot number and counter; True if the boot number has changed."""
        window = self._windows.get(node)
        if window is None or boot != window.boot:
            self._windows[node] = _Window(boot, counter, 1)
            return True
        age = window.highest - counter
        if age < 0:
            # A member can choose any counter up to 2^63; shifting by that would use up all memory.
            shift = min(-age, REPLAY_WINDOW)
            window.bits = (window.bits << shift | 1) & ((1 << REPLAY_WINDOW) - 1)
            window.highest = counter
        else:
            window.bits |= 1 << age
        return False
