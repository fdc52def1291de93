"""Query traces: the paths of the last queries through this node, for its operators.

No node sees more than its own step of a path, and no decision depends on the record.
"""

from collections import OrderedDict

from meshpacs.common.ids import Micros, NodeId, QueryId
from meshpacs.common.limits import MAX_QUERY_TRACES
from meshpacs.common.structs import Frozen, Mutable, field


class AcceptedAsk(Frozen):
    """One accepted Ask in a query trace."""

    parent: NodeId | None
    """The neighbour that sent the Ask; None for this node's own query."""
    hops: int
    """Links from the origin to here, as the sender says."""
    ttl: int
    """Hops that the Ask can still go from here; 0 for everyone."""
    children: tuple[NodeId, ...]
    """The neighbours that the query was sent on to, in this order."""
    unreached: dict[NodeId, None] = field(default_factory=dict)
    """Members not reached. This is the wave's own dict, so it grows while the wave is open. A
    member is listed if it did not acknowledge in time, for which a busy host is enough."""
    pruned: int = 0
    """Neighbours that were left out, because they get this origin's queries elsewhere."""


class QueryTrace(Mutable):
    """All accepted Asks of one query."""

    query_id: QueryId
    origin: NodeId
    has_ttl: bool
    """Whether a TTL limits the flood. Otherwise the query is for all members."""
    heard_us: Micros
    """When the first Ask arrived."""
    passes: list[AcceptedAsk] = field(default_factory=list)
    """The accepted Asks, in order of arrival. Each Ask of a flood has a larger TTL than the one
    before, so there are at most `MAX_TTL` + 1."""
    duplicates: dict[NodeId, None] = field(default_factory=dict)
    """The neighbours whose Asks were dropped as duplicates."""


class QueryTraces:
    """The traces of the last queries."""

    def __init__(self, limit: int = MAX_QUERY_TRACES) -> None:
        """Keep at most `limit` traces; the oldest is forgotten first."""
        self._traces: OrderedDict[QueryId, QueryTrace] = OrderedDict()
        self._limit = limit

    def add(
        self, query_id: QueryId, origin: NodeId, step: AcceptedAsk, now: Micros, *, has_ttl: bool
    ) -> None:
        """Add an accepted Ask to its query's trace."""
        trace = self._traces.get(query_id)
        if trace is None:
            trace = self._traces[query_id] = QueryTrace(query_id, origin, has_ttl, now)
            if len(self._traces) > self._limit:
                self._traces.popitem(last=False)
        trace.passes.append(step)

    def add_duplicate(self, query_id: QueryId, peer: NodeId) -> None:
        """Add a dropped Ask to its query's trace."""
        if trace := self._traces.get(query_id):
            trace.duplicates[peer] = None

    def all(self) -> list[QueryTrace]:
        """Return every trace, the oldest first."""
        return list(self._traces.values())
