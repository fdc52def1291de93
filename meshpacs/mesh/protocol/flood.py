"""Forwards copies of queries, and returns answers and exactly one Closed for each copy.

A *wave* begins when a node accepts a copy of a query. It has a parent, which is the neighbour that
sent the copy (none at the origin), and children, which are the copies sent on. It closes once, when
all children have closed and this node's own answer, if the wave returns one, was sent.

A copy with a larger remaining TTL than all before it opens a second wave with its own parent. Waves
are never merged, because one shared counter deadlocks where two waves wait for each other (PROTOCOL
4.3, 4.4).

Answers return by the wave that brought the query. Links keep the order of messages, so answers
arrive before the wave's Closed: when the origin's last child has closed, no answer is missing that
could still arrive. In a pruned flood a wave collects receipts instead, and returns them with its
Closed.
"""

from collections import deque
from collections.abc import Sequence

from meshpacs.common.ids import MILLISECOND, Micros, NodeId, QueryId
from meshpacs.common.limits import MAX_UNREACHED_HINTS
from meshpacs.common.structs import Mutable, field
from meshpacs.mesh.protocol.answers import AskBody
from meshpacs.mesh.protocol.effects import Effect, Send
from meshpacs.mesh.protocol.messages import Ask, Cancel, Closed, Got, Part, Receipts
from meshpacs.mesh.protocol.neighbours import FailureDetector, Neighbour, Neighbours
from meshpacs.mesh.protocol.pruning import Pruning
from meshpacs.mesh.protocol.query_traces import AcceptedAsk, QueryTraces
from meshpacs.mesh.protocol.receipts import RECEIPT_BYTES
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.mesh.protocol.timers import Timers

RELAY_CREDIT_BYTES = 16 * 1024 * 1024
"""Maximum bytes of answers that one wave returns. The origin recalls further ones directly."""

MOST_RECEIPTS = 1024
"""Maximum number of receipts in one message."""


class Wave(Mutable):
    """One accepted copy of one query."""

    query_id: QueryId
    body: AskBody
    parent: NodeId | None
    parent_token: int
    deadline: Micros
    answering: bool
    """Whether this wave has yet to return this node's own answer."""
    children: dict[int, NodeId] = field(default_factory=dict)
    """The copies that were forwarded and have not closed: the neighbour for each token."""
    unreached: dict[NodeId, None] = field(default_factory=dict)
    """Members whose branches failed here or downstream, at most as many as Closed can list."""
    credit_bytes: int = RELAY_CREDIT_BYTES
    receipts: list[bytes] = field(default_factory=list)
    """Collected receipts that were not sent to the parent yet."""
    again: bool = False
    """Whether the wave belongs to a second flood, which takes all links and prunes none."""


class _Branches(Mutable):
    """The copies that were sent to one neighbour and have not closed."""

    unacknowledged: dict[int, Micros] = field(default_factory=dict)
    """When each copy without a Got was sent, by token, the oldest first."""
    open: dict[int, int] = field(default_factory=dict)
    """The number of the wave that sent each open copy, by token."""


class Flood:
    """All waves of this node."""

    def __init__(
        self,
        node: NodeId,
        neighbours: Neighbours,
        failure_detector: FailureDetector,
        settings: Settings,
    ) -> None:
        self._node = node
        self._neighbours = neighbours
        self._failure_detector = failure_detector
        self._settings = settings
        self._waves: dict[int, Wave] = {}
        self._by_query: dict[QueryId, list[int]] = {}
        self._by_parent: dict[tuple[NodeId, int], int] = {}
        self._branches: dict[NodeId, _Branches] = {}
        self._last_token = 0
        self.deadlines: Timers[int] = Timers()
        """When each wave closes at the latest."""
        self.checks: Timers[NodeId] = Timers()
        """When to check whether a neighbour with open branches still responds."""
        self.receipts_due: Timers[int] = Timers()
        """When each wave returns the receipts that it has collected, even if it is still open."""
        self.pruning = Pruning(neighbours)
        self.ended: deque[Wave] = deque()
        """Closed waves of this node's own queries, until the engine takes them out."""
        self.traces = QueryTraces()

    def __len__(self) -> int:
        return len(self._waves)

    @property
    def branches(self) -> int:
        """Number of forwarded copies that have not closed."""
        return sum(len(branches.open) for branches in self._branches.values())

    def new_token(self) -> int:
        """Return a number that this node has not used for a copy, recall or wave before."""
        self._last_token += 1
        return self._last_token

    def is_busy(self, peer: NodeId) -> bool:
        """Whether a copy of a query that went to or came from this neighbour is still open."""
        has_branches = peer in self._branches and self._branches[peer].open
        return bool(has_branches) or any(parent == peer for parent, _ in self._by_parent)

    def in_use(self, peer: NodeId, token: int) -> bool:
        """Whether a copy that this neighbour sent with this token is still open."""
        return (peer, token) in self._by_parent

    # ------------------------------------------------------------ forwarding

    def open(
        self,
        query_id: QueryId,
        ask: Ask,
        body: AskBody,
        parent: NodeId | None,
        now: Micros,
        *,
        answering: bool,
    ) -> tuple[int, list[Effect]]:
        """Open a wave for a copy of a query, forward the copy, and return the wave's number.

        For this node's own query, `ask` has hops 0 and token 0.
        """
        number = self.new_token()
        deadline, has_ttl = now + ask.remaining_ms * MILLISECOND, body.ttl0 > 0
        wave = Wave(query_id, body, parent, ask.token, deadline, answering, again=bool(ask.again))
        pruned = () if wave.again else self.pruning.pruned(body)
        self._waves[number] = wave
        self._by_query.setdefault(query_id, []).append(number)
        if parent is not None:
            self._by_parent[parent, ask.token] = number
        self.deadlines.set(number, wave.deadline)
        effects: list[Effect] = []
        if not has_ttl or ask.ttl > 0:
            for neighbour in self._neighbours.all():
                if neighbour.node == parent or neighbour.node in pruned:
                    continue
                if neighbour.carries:
                    effects += self._forward(number, wave, ask, neighbour, now, has_ttl=has_ttl)
                elif neighbour.awaits_roster:
                    self._add_unreached(wave, neighbour.node)
        children, left_out = tuple(wave.children.values()), len(pruned) - (parent in pruned)
        step = AcceptedAsk(parent, ask.hops, ask.ttl, children, wave.unreached, left_out)
        self.traces.add(query_id, body.origin, step, now, has_ttl=has_ttl)
        return number, effects + self._end_if_done(number, wave)

    def _forward(
        self, number: int, wave: Wave, ask: Ask, to: Neighbour, now: Micros, *, has_ttl: bool
    ) -> list[Effect]:
        peer = to.node
        remaining_ms = ask.remaining_ms - (to.rtt_us + self._settings.hop_us) // MILLISECOND
        if self._failure_detector.silent(peer) or remaining_ms <= 0:
            self._add_unreached(wave, peer)
            return []
        token = self.new_token()
        wave.children[token] = peer
        branches = self._branches.get(peer)
        if branches is None:
            branches = self._branches[peer] = _Branches()
        branches.open[token] = number
        branches.unacknowledged[token] = now
        if peer not in self.checks:
            self.checks.set(peer, now + self._neighbours.ack_timeout_us(peer))
        ttl = ask.ttl - 1 if has_ttl else 0
        copy = Ask(token, ttl, ask.hops + 1, remaining_ms, ask.body, ask.signature, ask.again)
        return [Send(peer, copy)]

    # ------------------------------------------------------------ messages about a copy

    def wave_of(self, peer: NodeId, token: int) -> Wave | None:
        """Return the open wave that sent a copy with this token to this neighbour."""
        branches = self._branches.get(peer)
        number = branches.open.get(token) if branches else None
        return None if number is None else self._waves[number]

    def on_got(self, peer: NodeId, got: Got, now: Micros) -> bool:
        """Handle a neighbour's Got; False if no copy with this token was in flight."""
        branches = self._branches.get(peer)
        sent = branches.unacknowledged.pop(got.token, None) if branches else None
        neighbour = self._neighbours.get(peer)
        if branches is None or sent is None or neighbour is None:
            return False
        neighbour.add_round_trip(now - sent)
        wave = self._waves[branches.open[got.token]]
        if wave.body.pruned and not wave.again:
            self.pruning.on_got(wave.body.origin, peer, prune=got.prune)
        return True

    def on_part(self, peer: NodeId, wave: Wave, part: Part) -> list[Effect]:
        """Send a part of another member's answer, which came from `peer`, to the wave's parent."""
        assert wave.parent is not None
        wave.credit_bytes -= len(part.sealed)
        if wave.credit_bytes < 0:
            # The holder's name is sealed, so `peer` is listed instead. Otherwise the origin of a
            # flood with a TTL would take the holder to be beyond the TTL.
            self._add_unreached(wave, peer)
            return []
        return [Send(wave.parent, Part(wave.parent_token, part.sealed))]

    def on_receipts(
        self, peer: NodeId, token: int, receipts: Sequence[bytes], now: Micros
    ) -> list[Effect]:
        """Keep the receipts of an open branch for the parent of its wave."""
        number = self._branches[peer].open[token]
        wave = self._waves[number]
        wave.credit_bytes -= len(receipts) * RECEIPT_BYTES
        if wave.credit_bytes < 0:
            self._add_unreached(wave, peer)
            return []
        return self._keep(number, wave, receipts, now)

    def _keep(
        self, number: int, wave: Wave, receipts: Sequence[bytes], now: Micros
    ) -> list[Effect]:
        wave.receipts += (receipt for receipt in receipts if len(receipt) == RECEIPT_BYTES)
        if len(wave.receipts) >= MOST_RECEIPTS:
            return self.return_receipts(number)
        if wave.receipts and wave.children and number not in self.receipts_due:
            self.receipts_due.set(number, now + self._settings.receipts_us)
        return []

    def return_receipts(self, number: int) -> list[Effect]:
        """Send the receipts of an open wave, so that a slow member does not delay the others."""
        wave = self._waves[number]
        assert wave.parent is not None
        self.receipts_due.clear(number)
        receipts, wave.receipts = tuple(wave.receipts), []
        return [
            Send(wave.parent, Receipts(wave.parent_token, receipts[at : at + MOST_RECEIPTS]))
            for at in range(0, len(receipts), MOST_RECEIPTS)
        ]

    def on_closed(self, peer: NodeId, message: Closed) -> list[Effect] | None:
        """Handle a neighbour's Closed.

        The members that it did not reach go into this node's Closed.

        Returns None if this neighbour has no branch with this token.
        """
        wave = self.wave_of(peer, message.token)
        if wave is None:
            return None
        for node in message.unreached:
            self._add_unreached(wave, node)
        return self._close_branch(peer, message.token)

    def on_answered(self, number: int, receipts: Sequence[bytes], now: Micros) -> list[Effect]:
        """Record that this wave has returned this node's answer, as parts or as `receipts`."""
        wave = self._waves.get(number)
        if wave is None:
            return []
        wave.answering = False
        return self._keep(number, wave, receipts, now) + self._end_if_done(number, wave)

    def cancel(self, query_id: QueryId, parent: NodeId | None) -> list[Effect]:
        """Forget the waves of a cancelled query that came from `parent`, and forward the Cancel."""
        receivers: dict[NodeId, None] = {}
        for number in list(self._by_query.get(query_id, ())):
            wave = self._waves[number]
            if wave.parent == parent:
                receivers.update(dict.fromkeys(wave.children.values()))
                self._forget(number, wave)
        # Cancel names the query, not the copy, so it would also end what another wave waits for.
        for number in self._by_query.get(query_id, ()):
            for peer in self._waves[number].children.values():
                receivers.pop(peer, None)
        return [Send(peer, Cancel(query_id)) for peer in receivers]

    def forget_query(self, query_id: QueryId) -> None:
        """Forget this node's own query without a message; late answers are ignored.

        Copies of it that return are repeats, so none of its waves has a parent.
        """
        for number in list(self._by_query.get(query_id, ())):
            self._forget(number, self._waves[number])

    # ------------------------------------------------------------ failures

    def on_link_lost(self, peer: NodeId) -> list[Effect]:
        """Close the branches of an ended link, and forget the waves that came over it."""
        effects = self._fail(peer)
        self._branches.pop(peer, None)
        for (parent, _), number in list(self._by_parent.items()):
            if parent == peer:
                self._forget(number, self._waves[number])
        return effects + self.pruning.on_link_lost(peer)

    def _fail(self, peer: NodeId) -> list[Effect]:
        """Close every branch of this neighbour as unreached."""
        self.checks.clear(peer)
        effects: list[Effect] = []
        branches = self._branches.get(peer)
        for token, number in list(branches.open.items()) if branches else ():
            self._add_unreached(self._waves[number], peer)
            effects += self._close_branch(peer, token)
        return effects

    def on_check_due(self, peer: NodeId, now: Micros) -> list[Effect]:
        """Give up a neighbour with open branches that does not respond (PROTOCOL 2.5).

        A neighbour that acknowledged an Ask may wait long for others. It is pinged when it sends
        nothing, so that one that stops responding is noticed after two time-outs and not at the
        query's deadline.
        """
        branches = self._branches.get(peer)
        neighbour = self._neighbours.get(peer)
        if branches is None or neighbour is None or not branches.open:
            return []
        timeout = self._neighbours.ack_timeout_us(peer)
        if branches.unacknowledged:
            due = next(iter(branches.unacknowledged.values())) + timeout
        elif neighbour.pinged_us is not None and neighbour.heard_us < neighbour.pinged_us:
            due = neighbour.pinged_us + timeout
        elif neighbour.heard_us + timeout > now:
            self.checks.set(peer, neighbour.heard_us + timeout)
            return []
        else:
            self.checks.set(peer, now + timeout)
            return self._neighbours.ping(peer, now)
        if due > now:
            self.checks.set(peer, due)
            return []
        self._failure_detector.missed(peer)
        return self._fail(peer)

    def on_deadline(self, number: int) -> list[Effect]:
        """Close a wave at its deadline, and list the members that have not answered."""
        wave = self._waves[number]
        if wave.answering:
            self._add_unreached(wave, self._node)
        for peer in wave.children.values():
            self._add_unreached(wave, peer)
        return self._end(number, wave)

    # ------------------------------------------------------------ closing

    def _add_unreached(self, wave: Wave, node: NodeId) -> None:
        if len(wave.unreached) < MAX_UNREACHED_HINTS:
            wave.unreached[node] = None

    def _close_branch(self, peer: NodeId, token: int) -> list[Effect]:
        branches = self._branches[peer]
        branches.unacknowledged.pop(token, None)
        number = branches.open.pop(token)
        wave = self._waves[number]
        del wave.children[token]
        return self._end_if_done(number, wave)

    def _end_if_done(self, number: int, wave: Wave) -> list[Effect]:
        return [] if wave.children or wave.answering else self._end(number, wave)

    def _end(self, number: int, wave: Wave) -> list[Effect]:
        self._forget(number, wave)
        if wave.parent is None:
            self.ended.append(wave)
            return []
        closed = Closed(wave.parent_token, tuple(wave.unreached), tuple(wave.receipts))
        return [Send(wave.parent, closed)]

    def _forget(self, number: int, wave: Wave) -> None:
        for token, peer in wave.children.items():
            branches = self._branches[peer]
            branches.unacknowledged.pop(token, None)
            del branches.open[token]
        wave.children.clear()
        del self._waves[number]
        self.deadlines.clear(number)
        self.receipts_due.clear(number)
        if wave.parent is not None:
            del self._by_parent[wave.parent, wave.parent_token]
        numbers = self._by_query[wave.query_id]
        numbers.remove(number)
        if not numbers:
            del self._by_query[wave.query_id]
