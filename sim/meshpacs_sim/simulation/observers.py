# ruff: noqa: ARG002 - methods of an interface have all its arguments.
"""Hooks for observers of a simulation, and the observer that counts messages of each query."""

from collections import Counter
from dataclasses import dataclass, field

from meshpacs.common.ids import Micros, NodeId, QueryId
from meshpacs.mesh.protocol.messages import (
    Ask,
    Cancel,
    Closed,
    Got,
    Message,
    Part,
    Recall,
    Receipts,
)
from meshpacs.mesh.protocol.own_queries import ask_body_of, query_id_of
from meshpacs.query.query import CompletenessReport, Row
from meshpacs_sim.simulation.events import UNLINKED
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.network import frame_size
from meshpacs_sim.simulation.world import World


class Observer:
    """Base class of observers. They must not change the simulation.

    Override the hooks that you need; the others cost no time.
    """

    def attach(self, world: World) -> None:
        """Register the hooks that this observer overrides, and begin."""
        for name in HOOKS:
            if getattr(type(self), name) is not getattr(Observer, name):
                world.hooks[name].append(getattr(self, name))
        self.begin(world)

    def begin(self, world: World) -> None:
        """The simulation starts. Its hosts exist, their engines do not yet."""

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        """An engine sends a message. `serial` is that of the link, or `UNLINKED` or `DIRECT`."""

    def arrived(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        """An engine is about to receive a message."""

    def asked(self, now: Micros, query: SimulatedQuery) -> None:
        """A query begins; none of its messages is sent yet."""

    def searching(self, now: Micros, host: int, query_id: QueryId) -> None:
        """An engine starts a search of its archive."""

    def found(
        self, now: Micros, host: int, query_id: QueryId, rows: tuple[Row, ...] | None
    ) -> None:
        """An engine receives its archive's answer; None if the search failed."""

    def delivered(
        self, now: Micros, host: int, query_id: QueryId, holder: NodeId, rows: tuple[Row, ...]
    ) -> None:
        """The origin of a query receives one member's rows."""

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        """The origin of a query receives the final report."""

    def linked(self, now: Micros, host: int, peer: int, serial: int) -> None:
        """A control link is up, as this host sees it."""

    def unlinked(self, now: Micros, host: int, peer: int, serial: int) -> None:
        """A control link is closed, as this host sees it."""

    def crashed(self, now: Micros, host: int) -> None:
        """A node stops and loses all state that is not durable."""

    def started(self, now: Micros, host: int) -> None:
        """A node starts."""

    def peer_fault(self, now: Micros, host: int, peer: int, what: str) -> None:
        """An engine raises `PeerFault`: the peer broke the protocol and loses its link."""

    def suspected(self, now: Micros, host: int, peer: int, what: str) -> None:
        """An engine received an invalid answer from a peer that may only have relayed it."""

    def fault(self, now: Micros, what: str) -> None:
        """The scenario causes or repairs a fault."""

    def ended(self, now: Micros) -> None:
        """The simulation is over."""


HOOKS = tuple(name for name in vars(Observer) if name[0] != "_" and name not in ("attach", "begin"))


@dataclass(slots=True)
class QueryCost:
    """Messages that one query has caused so far."""

    flood: Counter[str] = field(default_factory=Counter)
    """Messages of the flood, by type."""
    recall: Counter[str] = field(default_factory=Counter)
    """Messages of direct queries to members that did not answer, by type (PROTOCOL 5.3)."""
    repeats: int = 0
    """Asks that reached a node which already had the query."""
    reached: dict[int, int] = field(default_factory=dict)
    """Number of Asks that each host received."""
    evaluated: list[int] = field(default_factory=list)
    """Hosts that searched their archives, in order."""


class MessageCounter(Observer):
    """Counts messages by type and by query."""

    def __init__(self, *, sizes: bool = False) -> None:
        """With `sizes` it also encodes each message to count bytes."""
        self._sizes = sizes
        self._tokens: dict[tuple[int, int, int], tuple[QueryId, bool]] = {}
        """By (asker, asked, token): the query, and whether it is a recall."""
        self.messages: Counter[str] = Counter()
        self.bytes: Counter[str] = Counter()
        """Bytes by message type, with frame headers but without encryption."""
        self.queries: dict[QueryId, QueryCost] = {}

    def begin(self, world: World) -> None:
        self._nodes = [host.node for host in world.hosts]

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if serial == UNLINKED:
            return
        name = type(message).__name__
        self.messages[name] += 1
        if self._sizes:
            self.bytes[name] += frame_size(message)
        match message:
            case Ask(token=token, body=body) | Recall(token=token, body=body):
                query_id = query_id_of(body)
                recall = type(message) is Recall
                self._tokens[src, dst, token] = (query_id, recall)
            case Got(token) | Part(token) | Receipts(token) | Closed(token):
                if (dst, src, token) not in self._tokens:
                    return
                query_id, recall = self._tokens[dst, src, token]
            case Cancel(query_id):
                recall = False
            case _:
                return
        cost = self.of(query_id)
        (cost.recall if recall else cost.flood)[name] += 1

    def arrived(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if type(message) is Ask:
            query_id = query_id_of(message.body)
            body = ask_body_of(message.body)
            cost = self.of(query_id)
            times = cost.reached[dst] = cost.reached.get(dst, 0) + 1
            if times > 1 or body.origin == self._nodes[dst]:
                cost.repeats += 1

    def searching(self, now: Micros, host: int, query_id: QueryId) -> None:
        self.of(query_id).evaluated.append(host)

    def of(self, query_id: QueryId) -> QueryCost:
        """The messages of one query."""
        cost = self.queries.get(query_id)
        if cost is None:
            cost = self.queries[query_id] = QueryCost()
        return cost
