# ruff: noqa: ARG002 - methods of an interface have all its arguments.
"""Safety rules: what must hold at every moment, whatever faults there are.

Each rule is an observer that raises `Violation` as soon as it is broken. Rules bind honest members
alone: a member that is or was malicious may do anything, but honest members must cope with it.
`byzantine_safety.py` has the rules that matter most with malicious members, and the list of all.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, NoReturn

from meshpacs.common.ids import MILLISECOND, SECOND, Micros, NodeId, QueryId
from meshpacs.common.limits import MAX_MEMBERS
from meshpacs.mesh.protocol.local_searches import PROBE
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
from meshpacs.mesh.protocol.own_queries import ask_body_of, query_id_of
from meshpacs.query.query import CompletenessReport, Row, Status
from meshpacs_sim.simulation.events import DIRECT, UNLINKED
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.observers import Observer

if TYPE_CHECKING:
    from meshpacs_sim.simulation.world import World


class Violation(AssertionError):
    """A rule is broken. The message has the rule, the seed, the graph and the time."""

    def __init__(self, rule: str, world: "World", what: str) -> None:
        where = f"seed {world.seed}, {world.graph.name}, at {world.now} us"
        super().__init__(f"{rule}: {what} ({where})")
        self.rule = rule


class Checker(Observer):
    """Base class of rules. The name of the class is the name of the rule."""

    def begin(self, world: "World") -> None:
        self.world = world

    def violated(self, what: str) -> NoReturn:
        """Report that the rule is broken."""
        raise Violation(type(self).__name__, self.world, what)


@dataclass(slots=True)
class _AskState:
    """One Ask on one link."""

    incarnation: int = 0
    """The receiver's incarnation when the Ask arrived; 0 before."""
    arrived: int = 0
    """How often the Ask arrived: once, unless a malicious sender repeats it."""
    got: bool = False
    closed: int = 0


class OneClosedForEachAsk(Checker):
    """Each Ask that arrives is acknowledged with Got, and closed once. PROTOCOL 2.5, 4.4."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._asks: dict[tuple[int, int, int, int], _AskState] = {}
        """The state of each Ask, by (asker, asked, link serial, token)."""
        self._by_query: dict[tuple[int, int, QueryId], list[_AskState]] = {}
        """The states of the Asks, by (asker, asked, query)."""
        self._recalls: dict[tuple[int, int, int], int] = {}
        """By (asker, asked, token): number of recalls that are not closed."""

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if serial == UNLINKED:
            return
        if isinstance(message, Ask):
            self._ask(src, dst, message, serial)
        elif isinstance(message, Recall):
            recall = (src, dst, message.token)
            self._recalls[recall] = self._recalls.get(recall, 0) + 1
        elif isinstance(message, Got | Closed) and not self.world.hosts[src].malicious:
            self._check_answer(src, dst, message, serial)

    def _ask(self, src: int, dst: int, ask: Ask, serial: int) -> None:
        key = (src, dst, serial, ask.token)
        if key not in self._asks:
            state = self._asks[key] = _AskState()
            query = (src, dst, query_id_of(ask.body))
            self._by_query.setdefault(query, []).append(state)
        elif not self.world.hosts[src].malicious:
            self.violated(f"{src} uses token {ask.token} twice on its link to {dst}")

    def _check_answer(self, src: int, dst: int, message: Got | Closed, serial: int) -> None:
        """A Got or Closed must answer an Ask that has arrived, or else an open Recall."""
        token = message.token
        state = self._asks.get((dst, src, serial, token))
        if state is None or not state.incarnation:
            left = self._recalls.get((dst, src, token), 0)
            if not left:
                kind = type(message).__name__
                self.violated(f"{src} sends {dst} a {kind} for token {token}, never asked")
            if isinstance(message, Closed):
                self._recalls[dst, src, token] = left - 1
        elif isinstance(message, Got):
            state.got = True
        elif state.closed == state.arrived:
            self.violated(f"{src} closes token {token} of {dst} twice")
        else:
            state.closed += 1

    def arrived(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if isinstance(message, Ask):
            state = self._asks[src, dst, serial, message.token]
            state.incarnation = self.world.hosts[dst].incarnation
            state.arrived += 1
        elif isinstance(message, Cancel):
            for state in self._by_query.get((src, dst, message.query_id), ()):
                # Asks that have not arrived yet were sent after the Cancel.
                state.got = state.got or state.arrived > 0
                state.closed = state.arrived

    def ended(self, now: Micros) -> None:
        """Check all Asks of nodes that still run and still have the same link."""
        for (asker, asked, serial, token), state in self._asks.items():
            host = self.world.hosts[asked]
            same_link = host.links.get(asker) == serial
            bound = host.running and host.incarnation == state.incarnation and same_link
            if bound and not host.malicious and not (state.got and state.closed == state.arrived):
                missing = "closed" if state.got else "acknowledged"
                self.violated(f"{asked} never {missing} token {token} of {asker}")


class EvaluatedOnce(Checker):
    """No node searches its archive twice for one query, unless it restarts. PROTOCOL 4.3."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._searched: dict[tuple[int, int, QueryId], None] = {}
        """The searches so far, as (host, incarnation, query)."""

    def searching(self, now: Micros, host: int, query_id: QueryId) -> None:
        key = (host, self.world.hosts[host].incarnation, query_id)
        if key in self._searched and query_id != PROBE:
            self.violated(f"{host} evaluates a query again")
        self._searched[key] = None


class TtlAndTimeDecrease(Checker):
    """A forwarded query has less TTL and time than the node received. PROTOCOL 4.3, 4.4."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._received: dict[tuple[int, int, QueryId], tuple[int, int]] = {}
        """By (host, incarnation, query): the highest TTL and time received."""

    def arrived(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if isinstance(message, Ask):
            query_id = query_id_of(message.body)
            body = ask_body_of(message.body)
            key = (dst, self.world.hosts[dst].incarnation, query_id)
            ttl, time = self._received.get(key, (-1, -1))
            # A malicious sender may claim more time than the signed budget; that does not count.
            remaining_ms = min(message.remaining_ms, body.budget_ms)
            self._received[key] = (max(ttl, message.ttl), max(time, remaining_ms))

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if not isinstance(message, Ask) or self.world.hosts[src].malicious:
            return
        query_id = query_id_of(message.body)
        body = ask_body_of(message.body)
        ttl = message.ttl
        hops = message.hops
        if body.origin == self.world.hosts[src].node:
            received = (body.ttl0, body.budget_ms)
        else:
            key = (src, self.world.hosts[src].incarnation, query_id)
            received = self._received.get(key, (-1, -1))
        if hops > MAX_MEMBERS + 1:
            self.violated(f"{src} claims that an Ask has crossed {hops} links")
        if body.ttl0 and ttl + hops > body.ttl0:
            self.violated(f"{src} claims TTL {ttl} after {hops} hops, of {body.ttl0}")
        if ttl < 0 or ttl > max(received[0] - 1, 0) or (body.ttl0 and received[0] < 1):
            self.violated(f"{src} received TTL {received[0]} and forwards {ttl}")
        most = received[1] - self.world.settings.hop_us // MILLISECOND
        if not 0 < message.remaining_ms <= most:
            self.violated(f"{src} received {received[1]} ms and forwards {message.remaining_ms}")


class NotBeyondTheTtl(Checker):
    """In a frozen overlay, a flood reaches no node beyond its TTL. PROTOCOL 4.3."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._distances: dict[int, tuple[int | None, ...]] = {}
        """Hops from a node to all others."""

    def arrived(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        frozen = self.world.settings.frozen_overlay
        if isinstance(message, Ask) and frozen and not self.world.hosts[src].malicious:
            body = ask_body_of(message.body)
            origin = self.world.index[body.origin]
            hosts = self.world.hosts
            # A malicious member can claim that it is next to the origin.
            starts = [origin, *(host.index for host in hosts if host.malicious)]
            distance = min(self._distance(start, dst) for start in starts)
            if body.ttl0 and distance > body.ttl0:
                self.violated(f"{dst} is {distance} hops from {origin}, beyond {body.ttl0}")

    def _distance(self, one: int, other: int) -> int:
        if one not in self._distances:
            self._distances[one] = self.world.graph.distances(one)
        distance = self._distances[one][other]
        return self.world.graph.size if distance is None else distance


class OneFinal(Checker):
    """A query has one final report, and no rows come after it. PROTOCOL 5.4."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._open: dict[tuple[int, QueryId], bool] = {}

    def asked(self, now: Micros, query: SimulatedQuery) -> None:
        self._open[query.origin, query.query_id] = True

    def delivered(
        self, now: Micros, host: int, query_id: QueryId, holder: NodeId, rows: tuple[Row, ...]
    ) -> None:
        if not self._open.get((host, query_id)):
            self.violated(f"{host} receives rows of a query that is not open")

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        if not self._open.get((host, query_id)):
            self.violated(f"{host} receives a final for a query that is not open")
        self._open[host, query_id] = False


class AnswersAreReportedCorrectly(Checker):
    """A member reported as answered found exactly the delivered rows. PROTOCOL 5.1, 5.4."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._found: dict[tuple[int, QueryId], list[tuple[Row, ...] | None]] = {}
        """The found rows, by (host, query). A node that crashed in between may search twice."""
        self._delivered: dict[tuple[QueryId, NodeId], tuple[Row, ...]] = {}

    def found(
        self, now: Micros, host: int, query_id: QueryId, rows: tuple[Row, ...] | None
    ) -> None:
        self._found.setdefault((host, query_id), []).append(rows)

    def delivered(
        self, now: Micros, host: int, query_id: QueryId, holder: NodeId, rows: tuple[Row, ...]
    ) -> None:
        if (query_id, holder) in self._delivered:
            self.violated(f"{host} receives the rows of {self.world.index[holder]} twice")
        self._delivered[query_id, holder] = rows

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        for member in report.members:
            index = self.world.index[member.node]
            rows = self._delivered.pop((query_id, member.node), None)
            if self.world.hosts[index].malicious:
                continue  # a malicious member may lie about its own archive
            found = self._found.get((index, query_id), [])
            if member.status is Status.ANSWERED:
                correct = rows is not None and rows in found
            elif member.status is Status.TRUNCATED:
                correct = rows is not None and any(
                    result is not None and rows == result[: len(rows)] for result in found
                )
            else:
                correct = rows is None
            if not correct or member.rows != len(rows or ()):
                self.violated(
                    f"{host} reports {index} as {member.status.value} with {member.rows} rows"
                )


class ReportNamesEveryMember(Checker):
    """A final report names every member that has an archive, once and in order. PROTOCOL 5.4."""

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        roster = sorted(node for node, member in self.world.members.items() if member.answers)
        if [member.node for member in report.members] != roster:
            self.violated(f"{host} reports {len(report.members)} of {len(roster)} members")


class NoFalseAccusations(Checker):
    """No honest member accuses another, whatever malicious members make that one forward.

    To accuse is to raise `PeerFault`. A member may suspect an honest peer of a wrong answer that
    the peer only relayed; that has no consequences.
    """

    def peer_fault(self, now: Micros, host: int, peer: int, what: str) -> None:
        if not (self.world.hosts[host].malicious or self.world.hosts[peer].malicious):
            self.violated(f"{host} accuses {peer}: {what}")

    def suspected(self, now: Micros, host: int, peer: int, what: str) -> None:
        """Without malicious members there are no suspicions either."""
        if not any(host.malicious for host in self.world.hosts):
            self.violated(f"{host} suspects {peer}: {what}")


class DirectLinksCarryRecallsOnly(Checker):
    """Direct links carry recalls, their answers and pings, but never the flood. PROTOCOL 5.3."""

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        allowed = isinstance(message, Recall | Got | Part | Closed | Ping | Pong)
        if serial == DIRECT and not allowed and not self.world.hosts[src].malicious:
            self.violated(f"{src} sends {dst} a {type(message).__name__} directly")


class NoStateLeft(Checker):
    """After all deadlines, engines keep no state of queries except for deduplication."""

    def ended(self, now: Micros) -> None:
        last = max((query.deadline for query in self.world.queries), default=now)
        if now <= last + SECOND:
            return
        for host in self.world.hosts:
            if host.engine is not None and not host.frozen:
                left = {name: count for name, count in host.engine.open_work().items() if count}
                if left:
                    self.violated(f"{host.index} still has {left}")


class CompleteWithoutFaults(Checker):
    """As long as there has been no fault, all members answer before the deadline."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._no_fault = True

    def fault(self, now: Micros, what: str) -> None:
        self._no_fault = False

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        if not self._no_fault or report.cancelled:
            return
        if now >= self.world.hosts[host].queries[query_id].deadline:
            self.violated(f"{host} had to wait for its deadline")
        for member in report.asked:
            if member.status not in (Status.ANSWERED, Status.TRUNCATED):
                index = self.world.index[member.node]
                self.violated(f"{host} reports {index} as {member.status.value}")
