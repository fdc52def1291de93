# ruff: noqa: ARG002 - methods of an interface have all its arguments.
"""Safety rules for meshes with members that lie, flood or were restored from old backups.

`SAFETY` lists all safety rules, with those of `safety.py`.
"""

from collections import deque
from typing import TYPE_CHECKING

from meshpacs.common.ids import SECOND, Micros, NodeId, QueryId
from meshpacs.common.limits import MAX_PARTS_PER_ANSWER
from meshpacs.mesh.protocol.admission_control import BURST, TOLERANCE
from meshpacs.mesh.protocol.answers import SIZES, AskBody
from meshpacs.mesh.protocol.flood import RELAY_CREDIT_BYTES
from meshpacs.mesh.protocol.messages import Ask, Message, Part, Recall
from meshpacs.mesh.protocol.own_queries import ask_body_of, query_id_of
from meshpacs.query.query import Ball, CompletenessReport, MemberAnswer, Row, Status
from meshpacs_sim.simulation.events import UNLINKED
from meshpacs_sim.simulation.hosts import EPHEMERAL_BYTES, TAG_BYTES, Host, SimulatedQuery
from meshpacs_sim.verification.safety import (
    AnswersAreReportedCorrectly,
    Checker,
    CompleteWithoutFaults,
    DirectLinksCarryRecallsOnly,
    EvaluatedOnce,
    NoFalseAccusations,
    NoStateLeft,
    NotBeyondTheTtl,
    OneClosedForEachAsk,
    OneFinal,
    ReportNamesEveryMember,
    TtlAndTimeDecrease,
)

if TYPE_CHECKING:
    from meshpacs_sim.simulation.world import World


class _BodyChecker(Checker):
    """Base class of rules that need the signed body of each query that has arrived anywhere."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._body_of: dict[QueryId, AskBody] = {}

    def arrived(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if isinstance(message, Ask | Recall):
            query_id = query_id_of(message.body)
            body = ask_body_of(message.body)
            self._body_of[query_id] = body


class OnlyGenuineQueriesAreSearched(_BodyChecker):
    """No node searches its archive for a query that its origin did not send. PROTOCOL 4.5."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._origins: dict[QueryId, int] = {}

    def asked(self, now: Micros, query: SimulatedQuery) -> None:
        self._origins[query.query_id] = query.origin

    def searching(self, now: Micros, host: int, query_id: QueryId) -> None:
        body = self._body_of.get(query_id)
        if body is None:
            return  # the host's own query, which it has not sent yet
        origin = self.world.index[body.origin]
        if not self.world.hosts[origin].malicious and self._origins.get(query_id) != origin:
            self.violated(f"{host} searches for what {origin} never asked")


class OnlyTheOriginGetsRecalledAnswers(Checker):
    """A member answers a recall only if it comes from the query's origin. PROTOCOL 5.3."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._foreign: dict[tuple[int, int, int], None] = {}
        """(src, dst, token) of recalls that are not from the origin."""

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if isinstance(message, Recall):
            body = ask_body_of(message.body)
            if body.origin != self.world.hosts[src].node:
                self._foreign[src, dst, message.token] = None
        elif (
            isinstance(message, Part)
            and (dst, src, message.token) in self._foreign
            and not self.world.hosts[src].malicious
        ):
            self.violated(f"{src} gives {dst} an answer to another's query")


class OldBootNumbersAreRefused(_BodyChecker):
    """No node searches for a query with a lower boot number than it has seen. PROTOCOL 4.5.

    This does not bind a node that was rolled back or lost its disk, as it has forgotten the number.
    """

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._highest: dict[tuple[int, NodeId], int] = {}
        """The highest boot number seen, by (host, origin), over all incarnations of the host."""

    def fault(self, now: Micros, what: str) -> None:
        if what.startswith(("roll_back ", "lose_disk ")):
            index = int(what.split()[1])
            self._highest = {key: boot for key, boot in self._highest.items() if key[0] != index}

    def searching(self, now: Micros, host: int, query_id: QueryId) -> None:
        body = self._body_of.get(query_id)
        if body is None:
            return
        highest = self._highest.get((host, body.origin), 0)
        if body.boot < highest:
            origin = self.world.index[body.origin]
            self.violated(f"{host} searches for boot {body.boot} of {origin}, after {highest}")
        self._highest[host, body.origin] = body.boot


class FailureStatusesAreJustified(Checker):
    """A member reported as refused, failed, busy or skewed had reason to say so. PROTOCOL 5.4."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._failed: dict[tuple[int, QueryId], None] = {}
        self._queries: dict[QueryId, SimulatedQuery] = {}

    def asked(self, now: Micros, query: SimulatedQuery) -> None:
        self._queries[query.query_id] = query

    def found(
        self, now: Micros, host: int, query_id: QueryId, rows: tuple[Row, ...] | None
    ) -> None:
        if rows is None:
            self._failed[host, query_id] = None

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        query = self._queries[query_id]
        for member in report.members:
            holder = self.world.hosts[self.world.index[member.node]]
            if not holder.malicious and not self._justified(query, member, holder):
                self.violated(f"{host} reports {holder.index} as {member.status.value}")

    def _justified(self, query: SimulatedQuery, member: MemberAnswer, holder: Host) -> bool:
        origin = self.world.hosts[query.origin]
        match member.status:
            case Status.REFUSED | Status.UNSUPPORTED:
                return False  # all hosts are members and have the same version
            case Status.BUSY:
                return origin.malicious  # honest members keep to their rate limit
            case Status.FAILED:
                # The origin's own archive also counts as failed if it did not answer in time.
                return holder is origin or (holder.index, query.query_id) in self._failed
            case Status.SKEWED:
                skewed = abs(member.skew_us) > self.world.settings.skew_us
                return skewed and any(
                    host.wall_offset_us or host.clock_set_at >= query.asked_at
                    for host in (origin, holder)
                )
            case _:
                return True


class OutsideMeansOutOfReach(Checker):
    """A member reported as certainly beyond the TTL was really out of reach. PROTOCOL 4.3, 5.4.

    A node is in reach if it was running from the query to the final report, and was connected
    closely enough by links that stayed up. The rule does not hold while a member lies: an answer
    takes the path of the first Ask, and a liar on that path can drop it (docs/security.md).
    """

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._open: dict[QueryId, tuple[int, int, dict[tuple[int, int], int], list[int]]] = {}
        """Origin, TTL, and the links and incarnations when the query began."""
        self._lie_at: Micros = -1
        """When a member last started or stopped lying."""

    def fault(self, now: Micros, what: str) -> None:
        if what.startswith(("start_lying ", "stop_lying ")):
            self._lie_at = now

    def asked(self, now: Micros, query: SimulatedQuery) -> None:
        if isinstance(query.scope, Ball):
            running = [host.incarnation if host.engine else -1 for host in self.world.hosts]
            self._open[query.query_id] = (query.origin, query.scope.ttl, self._links(), running)

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        flood = self._open.pop(query_id, None)
        lying = any(host.message_filter for host in self.world.hosts)
        lied = lying or self._lie_at >= now - report.took_us
        if flood is None or report.doubtful or report.cancelled or lied:
            return
        in_reach = self._in_reach(*flood)
        for member in report.members:
            index = self.world.index[member.node]
            if member.status is Status.OUTSIDE and index in in_reach:
                hops = in_reach[index]
                self.violated(f"{host} says that {index} is outside; it is {hops} hops away")

    def _links(self) -> dict[tuple[int, int], int]:
        """The serials of links that both ends hold."""
        hosts = self.world.hosts
        return {
            (host.index, peer): serial
            for host in hosts
            for peer, serial in host.links.items()
            if hosts[peer].links.get(host.index) == serial
        }

    def _in_reach(
        self, origin: int, ttl: int, before: dict[tuple[int, int], int], running: list[int]
    ) -> dict[int, int]:
        """Hops to each node in reach, by breadth-first search."""
        hosts = self.world.hosts
        links = [pair for pair, serial in self._links().items() if before.get(pair) == serial]
        neighbours: dict[int, list[int]] = {}
        for here, there in links:
            if running[there] == hosts[there].incarnation and hosts[there].engine is not None:
                neighbours.setdefault(here, []).append(there)
        hops = {origin: 0}
        queue = deque([origin])
        while queue:
            here = queue.popleft()
            for there in neighbours.get(here, ()) if hops[here] < ttl else ():
                if there not in hops:
                    hops[there] = hops[here] + 1
                    queue.append(there)
        return hops


class _TokenBucket:
    """How many more queries of one origin a node may handle."""

    def __init__(self, now: Micros, neighbours: int, seen: dict[QueryId, None]) -> None:
        self.left: float = BURST * TOLERANCE
        self.since = now
        self.neighbours = neighbours
        self.seen = seen


class FloodsAreLimited(_BodyChecker):
    """No node searches for or forwards more queries of one origin than PROTOCOL 4.6 tolerates."""

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._buckets: dict[tuple[int, int, NodeId], _TokenBucket] = {}
        """The token buckets, by (host, incarnation, origin)."""

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if isinstance(message, Ask) and not self.world.hosts[src].malicious:
            query_id = query_id_of(message.body)
            body = ask_body_of(message.body)
            self._count(now, src, query_id, body)

    def searching(self, now: Micros, host: int, query_id: QueryId) -> None:
        body = self._body_of.get(query_id)
        if body is not None:
            self._count(now, host, query_id, body)

    def _count(self, now: Micros, host: int, query_id: QueryId, body: AskBody) -> None:
        here = self.world.hosts[host]
        if here.node == body.origin:
            return
        key = (host, here.incarnation, body.origin)
        neighbours = len(here.links)
        bucket = self._buckets.get(key)
        if bucket is None or bucket.neighbours != neighbours:
            # The limit depends on the number of neighbours, so a change begins with a full bucket.
            seen = bucket.seen if bucket else {}
            bucket = self._buckets[key] = _TokenBucket(now, neighbours, seen)
        if query_id in bucket.seen:
            return
        bucket.seen[query_id] = None
        messages_per_query = max(len(self.world.members) * (min(neighbours, 12) - 1) + 1, 1)
        rate = TOLERANCE * max(0.1, 5_000 / messages_per_query)
        earned = rate * (now - bucket.since) / SECOND
        bucket.left = min(BURST * TOLERANCE, bucket.left + earned) - 1
        bucket.since = now
        if bucket.left < -1:
            origin = self.world.index[body.origin]
            self.violated(f"{host} handles more queries of {origin} than anybody may ask")


class RelayedBytesAreLimited(Checker):
    """For one Ask a node returns at most 16 MiB of others' answers and its own. PROTOCOL 5.2."""

    MOST = RELAY_CREDIT_BYTES + MAX_PARTS_PER_ANSWER * (SIZES[-1] + EPHEMERAL_BYTES + TAG_BYTES)

    def begin(self, world: "World") -> None:
        super().begin(world)
        self._relayed: dict[tuple[int, int, int, int], int] = {}
        """Bytes by (relay, receiver, link serial, token)."""

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        if isinstance(message, Ask):
            # A malicious member may use a token again.
            self._relayed.pop((dst, src, serial, message.token), None)
        elif (
            isinstance(message, Part) and serial != UNLINKED and not self.world.hosts[src].malicious
        ):
            key = (src, dst, serial, message.token)
            relayed = self._relayed[key] = self._relayed.get(key, 0) + len(message.sealed)
            if relayed > self.MOST and not self.world.hosts[dst].malicious:
                self.violated(f"{src} relays {relayed} bytes to {dst} for one Ask")


SAFETY: tuple[type[Checker], ...] = (
    OneClosedForEachAsk,
    EvaluatedOnce,
    TtlAndTimeDecrease,
    NotBeyondTheTtl,
    OneFinal,
    AnswersAreReportedCorrectly,
    ReportNamesEveryMember,
    NoFalseAccusations,
    DirectLinksCarryRecallsOnly,
    NoStateLeft,
    CompleteWithoutFaults,
    OnlyGenuineQueriesAreSearched,
    OnlyTheOriginGetsRecalledAnswers,
    OldBootNumbersAreRefused,
    FailureStatusesAreJustified,
    OutsideMeansOutOfReach,
    FloodsAreLimited,
    RelayedBytesAreLimited,
)


def safety() -> list[Checker]:
    """A checker for each safety rule."""
    return [rule() for rule in SAFETY]
