"""Results of `peers --watch` and `trails --test`."""

from collections.abc import Mapping

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Frozen
from meshpacs.query.query import Status


class DayView(Frozen):
    """The minutes of one day in which this node has seen a member's state."""

    online: int = 0
    missed: int = 0
    """Minutes in which the member was off during its usual hours."""
    closed: int = 0
    """Minutes in which the member was off as usual, or as announced."""


class MemberHistoryView(Frozen):
    """One member's availability, and this node's traffic with it."""

    node: NodeId
    name: str
    days: tuple[DayView, ...]
    availability: float | None
    """Online minutes as a share of online and missed ones; None if there are none."""
    bytes_in_per_s: int = 0
    bytes_out_per_s: int = 0


class StorageView(Frozen):
    """Copies and space at the end of a day."""

    studies: int
    """Studies whose coordinator is this node."""
    owed: int
    """Coordinated studies with too few copies."""
    bytes: int
    """The size of the whole archive."""
    held_bytes: int
    """The part of `bytes` that is kept for other clinics."""
    cache_bytes: int
    free_bytes: int


class EventView(Frozen):
    """An event of the log."""

    at_us: Micros
    name: str
    fields: Mapping[str, str | int]
    user: str = ""
    """The user, API client or AE that caused the event."""


class HistoryView(Frozen):
    """The last 30 days, the oldest first."""

    days: tuple[str, ...]
    """The days as YYYY-MM-DD, in this host's time zone."""
    members: tuple[MemberHistoryView, ...]
    """All members, this node first."""
    storage: tuple[StorageView | None, ...]
    """One entry per day; None if this node did not run on it."""
    events: tuple[EventView, ...]
    """The events, the newest first."""


class HopView(Frozen):
    """How a test query has reached one member."""

    node: NodeId
    name: str
    status: Status
    hops: int
    took_us: Micros
    parent: NodeId | None = None
    """The member from which the query arrived first; None if that is unknown."""
    neighbours: tuple[NodeId, ...] = ()


class QueryPathView(Frozen):
    """The path of a test query through the whole mesh."""

    took_us: Micros
    complete: bool
    members: tuple[HopView, ...]
    """The other members, by hops and name."""
