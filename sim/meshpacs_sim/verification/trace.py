"""Records everything that happens in a simulation, and computes a digest of it.

Hosts appear as numbers, queries in the order in which they were first seen, and sealed data by its
length, so the digest does not depend on the cryptography. It covers numbers and the values of
`Status` alone: names of events, messages and graphs and texts of errors are only in the lines. With
`exact` it also covers all bytes that are sent.
"""

import hashlib
from enum import IntEnum
from typing import TYPE_CHECKING

from meshpacs.common.ids import Micros, NodeId, QueryId
from meshpacs.mesh.protocol.codec import encode
from meshpacs.mesh.protocol.messages import (
    Ask,
    Cancel,
    Closed,
    Got,
    Message,
    Part,
    Ping,
    Pong,
    Recall,
)
from meshpacs.mesh.protocol.own_queries import query_id_of
from meshpacs.query.query import Ball, CompletenessReport, Row
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.observers import Observer

if TYPE_CHECKING:
    from meshpacs_sim.simulation.world import World


class TraceEvent(IntEnum):
    """Types of lines. The numbers are part of each digest, so they must not change."""

    BEGIN = 0
    SENT = 1
    ARRIVED = 2
    ASKED = 3
    SEARCHING = 4
    FOUND = 5
    DELIVERED = 6
    FINISHED = 7
    LINKED = 8
    UNLINKED = 9
    STARTED = 10
    CRASHED = 11
    PEER_FAULT = 12
    SUSPECTED = 13
    FAULT = 14


class Trace(Observer):
    """Computes the digest. With `keep` it also keeps a line for each event."""

    def __init__(self, *, keep: bool = False, exact: bool = False) -> None:
        self._digest = hashlib.sha256()
        self._keep = keep
        self._exact = exact
        self._queries: dict[QueryId, int] = {}
        self._index: dict[NodeId, int] = {}
        self.count = 0
        """Number of events."""
        self.lines: list[str] = []

    @property
    def digest(self) -> str:
        """The digest of everything so far."""
        return self._digest.hexdigest()

    def _line(self, now: Micros, event: TraceEvent, *values: object, note: str = "") -> None:
        """Add an event. The note appears in the lines but not in the digest."""
        rest = " ".join(map(str, values))
        self._digest.update(f"{now} {event:d} {rest}\n".encode())
        self.count += 1
        if self._keep:
            self.lines.append(" ".join(filter(None, (str(now), event.name.lower(), rest, note))))

    def _query(self, query_id: QueryId) -> str:
        return f"q{self._queries.setdefault(query_id, len(self._queries))}"

    def _message(self, message: Message) -> list[object]:
        """The message's type, and those of its fields that do not depend on cryptography."""
        values: list[object]
        match message:
            case Ask(token, ttl, hops, remaining_ms, body, _):
                query_id = query_id_of(body)
                values = [token, ttl, hops, remaining_ms, self._query(query_id)]
            case Recall(token, remaining_ms, body, _):
                query_id = query_id_of(body)
                values = [token, remaining_ms, self._query(query_id)]
            case Closed(token, unreached):
                values = [token, *(self._index[node] for node in unreached)]
            case Part(token, sealed):
                values = [token, len(sealed)]
            case Got(token):
                values = [token]
            case Ping(nonce):
                values = [nonce]
            case Pong(nonce, wall_us):
                values = [nonce, wall_us]
            case Cancel(query_id):
                values = [self._query(query_id)]
            case _:
                values = []
        if self._exact:
            values.append(hashlib.sha256(encode(message)).hexdigest()[:16])
        return [message.TYPE, *values]

    def begin(self, world: "World") -> None:
        self._index = world.index
        graph = world.graph
        self._line(0, TraceEvent.BEGIN, world.seed, graph.size, len(graph.edges), note=graph.name)

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        values = self._message(message)
        self._line(now, TraceEvent.SENT, src, dst, serial, *values, note=type(message).__name__)

    def arrived(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        values = self._message(message)
        self._line(now, TraceEvent.ARRIVED, src, dst, serial, *values, note=type(message).__name__)

    def asked(self, now: Micros, query: SimulatedQuery) -> None:
        ttl = query.scope.ttl if isinstance(query.scope, Ball) else 0
        self._line(now, TraceEvent.ASKED, query.origin, self._query(query.query_id), ttl)

    def searching(self, now: Micros, host: int, query_id: QueryId) -> None:
        self._line(now, TraceEvent.SEARCHING, host, self._query(query_id))

    def found(
        self, now: Micros, host: int, query_id: QueryId, rows: tuple[Row, ...] | None
    ) -> None:
        count = "failed" if rows is None else len(rows)
        self._line(now, TraceEvent.FOUND, host, self._query(query_id), count)

    def delivered(
        self, now: Micros, host: int, query_id: QueryId, holder: NodeId, rows: tuple[Row, ...]
    ) -> None:
        index = self._index[holder]
        self._line(now, TraceEvent.DELIVERED, host, self._query(query_id), index, len(rows))

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        members = (
            f"{self._index[m.node]}:{m.status.value}:{m.rows}:{m.hops}:{m.took_us}"
            for m in report.members
        )
        self._line(now, TraceEvent.FINISHED, host, self._query(query_id), report.took_us, *members)

    def linked(self, now: Micros, host: int, peer: int, serial: int) -> None:
        self._line(now, TraceEvent.LINKED, host, peer, serial)

    def unlinked(self, now: Micros, host: int, peer: int, serial: int) -> None:
        self._line(now, TraceEvent.UNLINKED, host, peer, serial)

    def started(self, now: Micros, host: int) -> None:
        self._line(now, TraceEvent.STARTED, host)

    def crashed(self, now: Micros, host: int) -> None:
        self._line(now, TraceEvent.CRASHED, host)

    def peer_fault(self, now: Micros, host: int, peer: int, what: str) -> None:
        self._line(now, TraceEvent.PEER_FAULT, host, peer, note=what)

    def suspected(self, now: Micros, host: int, peer: int, what: str) -> None:
        self._line(now, TraceEvent.SUSPECTED, host, peer, note=what)

    def fault(self, now: Micros, what: str) -> None:
        self._line(now, TraceEvent.FAULT, note=what)
