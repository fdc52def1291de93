"""Forwards each accepted Ask, and returns the answers and exactly one Closed for it.

A *wave* begins when a node accepts an Ask. It has a parent, which is the neighbour that sent the
Ask (none at the origin), and children or *branches*, which are the Asks sent on. It closes once,
when all children have closed and this node's own answer, if the wave returns one, was sent.

An Ask with a larger remaining TTL than all before it opens a second wave with its own parent. Waves
are never merged, because one shared counter deadlocks where two waves wait for each other (PROTOCOL
4.3, 4.4).

Answers return by the wave that brought the query. Links keep the order of messages, so answers
arrive before the wave's Closed: when the origin's last child has closed, no answer is missing that
could still arrive. In a pruned flood a wave collects receipts instead, and returns them with its
Closed.

Queries go to everyone by default. A TTL that reaches all members costs more messages, and the
origin could not tell a member that is off from one that is too far away.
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

MAX_RECEIPTS = 1024
"""Maximum number of receipts in one message."""


class Wave(Mutable):
    """The forwarding of one accepted Ask."""

    query_id: QueryId
    body: AskBody
    parent: NodeId | None
    parent_token: int
    deadline: Micros
    answering: bool
    """Whether this wave has yet to return this node's own answer."""
    children: dict[int, NodeId] = field(default_factory=dict)
    """The Asks that were forwarded and have not closed: the neighbour for each token."""
    unreached: dict[NodeId, None] = field(default_factory=dict)
    """Members whose branches failed here or downstream, at most as many as Closed can list."""
    credit_bytes: int = RELAY_CREDIT_BYTES
    receipts: list[bytes] = field(default_factory=list)
    """Collected receipts that were not sent to the parent yet."""
    again: bool = False
    """Whether the wave belongs to a second flood, which takes all links and prunes none."""


class _Branches(Mutable):
    """The Asks that were sent to one neighbour and have not closed."""

    unacknowledged: dict[int, Micros] = field(default_factory=dict)
    """When each Ask without a Got was sent, by token, the oldest first."""
    open: dict[int, int] = field(default_factory=dict)
    """The id of the wave that sent each open Ask, by token."""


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
        """Number of forwarded Asks that have not closed."""
        return sum(len(branches.open) for branches in self._branches.values())

    def new_token(self) -> int:
        """Return a number that this node has not used for an Ask, recall or wave before."""
        self._last_token += 1
        return self._last_token

    def is_busy(self, peer: NodeId) -> bool:
        """Whether an Ask that went to or came from this neighbour is still open."""
        has_branches = peer in self._branches and self._branches[peer].open
        return bool(has_branches) or any(parent == peer for parent, _ in self._by_parent)

    def in_use(self, peer: NodeId, token: int) -> bool:
        """Whether an Ask that this neighbour sent with this token is still open."""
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
        """Open a wave for an Ask, and forward the Ask. Return the wave's id and the effects.

        For this node's own query, `ask` has hops 0 and token 0.
        """
        wave_id = self.new_token()
        deadline = now + ask.remaining_ms * MILLISECOND
        has_ttl = body.ttl0 > 0
        wave = Wave(query_id, body, parent, ask.token, deadline, answering, again=bool(ask.again))
        pruned = () if wave.again else self.pruning.pruned(body)
        self._waves[wave_id] = wave
        self._by_query.setdefault(query_id, []).append(wave_id)
        if parent is not None:
            self._by_parent[parent, ask.token] = wave_id
        self.deadlines.set(wave_id, wave.deadline)

        effects: list[Effect] = []
        if not has_ttl or ask.ttl > 0:
            for neighbour in self._neighbours.all():
                if neighbour.node == parent or neighbour.node in pruned:
                    continue
                if neighbour.carries:
                    effects += self._forward(wave_id, wave, ask, neighbour, now, has_ttl=has_ttl)
                elif neighbour.awaits_roster:
                    # It may not get Asks yet. Listing it makes the origin ask it directly.
                    self._add_unreached(wave, neighbour.node)

        children = tuple(wave.children.values())
        saved_asks = len(pruned)
        if parent in pruned:  # the parent would not have got the Ask anyway
            saved_asks -= 1
        accepted = AcceptedAsk(parent, ask.hops, ask.ttl, children, wave.unreached, saved_asks)
        self.traces.add(query_id, body.origin, accepted, now, has_ttl=has_ttl)
        return wave_id, effects + self._end_if_done(wave_id, wave)

    def _forward(
        self, wave_id: int, wave: Wave, ask: Ask, to: Neighbour, now: Micros, *, has_ttl: bool
    ) -> list[Effect]:
        """Open a branch to one neighbour, unless it is silent or could not answer in time."""
        peer = to.node
        # The child gets less time, so that its Closed is back before this wave's deadline.
        remaining_ms = ask.remaining_ms - (to.rtt_us + self._settings.hop_us) // MILLISECOND
        if self._failure_detector.silent(peer) or remaining_ms <= 0:
            self._add_unreached(wave, peer)
            return []
        token = self.new_token()
        wave.children[token] = peer
        branches = self._branches.get(peer)
        if branches is None:
            branches = self._branches[peer] = _Branches()
        branches.open[token] = wave_id
        branches.unacknowledged[token] = now
        if peer not in self.checks:
            self.checks.set(peer, now + self._neighbours.ack_timeout_us(peer))
        ttl = ask.ttl - 1 if has_ttl else 0
        child = Ask(token, ttl, ask.hops + 1, remaining_ms, ask.body, ask.signature, ask.again)
        return [Send(peer, child)]

    # ------------------------------------------------------------ messages about an Ask

    def wave_of(self, peer: NodeId, token: int) -> Wave | None:
        """Return the open wave that sent an Ask with this token to this neighbour."""
        branches = self._branches.get(peer)
        wave_id = branches.open.get(token) if branches else None
        return None if wave_id is None else self._waves[wave_id]

    def on_got(self, peer: NodeId, got: Got, now: Micros) -> bool:
        """Handle a neighbour's Got; False if no Ask with this token was in flight."""
        branches = self._branches.get(peer)
        sent_us = branches.unacknowledged.pop(got.token, None) if branches else None
        neighbour = self._neighbours.get(peer)
        if branches is None or sent_us is None or neighbour is None:
            return False
        neighbour.add_round_trip(now - sent_us)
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
        wave_id = self._branches[peer].open[token]
        wave = self._waves[wave_id]
        wave.credit_bytes -= len(receipts) * RECEIPT_BYTES
        if wave.credit_bytes < 0:
            self._add_unreached(wave, peer)
            return []
        return self._add_receipts(wave_id, wave, receipts, now)

    def _add_receipts(
        self, wave_id: int, wave: Wave, receipts: Sequence[bytes], now: Micros
    ) -> list[Effect]:
        """Collect receipts until they fill a message, their timer expires or the wave closes."""
        wave.receipts += (receipt for receipt in receipts if len(receipt) == RECEIPT_BYTES)
        if len(wave.receipts) >= MAX_RECEIPTS:
            return self.return_receipts(wave_id)
        if wave.receipts and wave.children and wave_id not in self.receipts_due:
            self.receipts_due.set(wave_id, now + self._settings.receipts_us)
        return []

    def return_receipts(self, wave_id: int) -> list[Effect]:
        """Send the receipts of an open wave, so that a slow member does not delay the others."""
        wave = self._waves[wave_id]
        assert wave.parent is not None
        self.receipts_due.clear(wave_id)
        receipts = tuple(wave.receipts)
        wave.receipts = []
        return [
            Send(wave.parent, Receipts(wave.parent_token, receipts[start : start + MAX_RECEIPTS]))
            for start in range(0, len(receipts), MAX_RECEIPTS)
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

    def on_answered(self, wave_id: int, receipts: Sequence[bytes], now: Micros) -> list[Effect]:
        """Record that this wave has returned this node's answer, as parts or as `receipts`."""
        wave = self._waves.get(wave_id)
        if wave is None:
            return []
        wave.answering = False
        return self._add_receipts(wave_id, wave, receipts, now) + self._end_if_done(wave_id, wave)

    def cancel(self, query_id: QueryId, parent: NodeId | None) -> list[Effect]:
        """Forget the waves of a cancelled query that came from `parent`, and forward the Cancel."""
        receivers: dict[NodeId, None] = {}
        for wave_id in list(self._by_query.get(query_id, ())):
            wave = self._waves[wave_id]
            if wave.parent == parent:
                receivers.update(dict.fromkeys(wave.children.values()))
                self._forget(wave_id, wave)
        # Cancel names the query, not the Ask, so it would also end what another wave waits for.
        for wave_id in self._by_query.get(query_id, ()):
            for peer in self._waves[wave_id].children.values():
                receivers.pop(peer, None)
        return [Send(peer, Cancel(query_id)) for peer in receivers]

    def forget_query(self, query_id: QueryId) -> None:
        """Forget this node's own query without a message; late answers are ignored.

        Its Asks that come back are duplicates, so none of its waves has a parent.
        """
        for wave_id in list(self._by_query.get(query_id, ())):
            self._forget(wave_id, self._waves[wave_id])

    # ------------------------------------------------------------ failures

    def on_link_lost(self, peer: NodeId) -> list[Effect]:
        """Close the branches of an ended link, and forget the waves that came over it."""
        effects = self._fail_branches(peer)
        self._branches.pop(peer, None)
        for (parent, _), wave_id in list(self._by_parent.items()):
            if parent == peer:
                self._forget(wave_id, self._waves[wave_id])
        return effects + self.pruning.on_link_lost(peer)

    def _fail_branches(self, peer: NodeId) -> list[Effect]:
        """Close every branch of this neighbour as unreached."""
        self.checks.clear(peer)
        effects: list[Effect] = []
        branches = self._branches.get(peer)
        for token, wave_id in list(branches.open.items()) if branches else ():
            self._add_unreached(self._waves[wave_id], peer)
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
            # A Got is outstanding. The oldest Ask times out first.
            due = next(iter(branches.unacknowledged.values())) + timeout
        elif neighbour.pinged_us is not None and neighbour.heard_us < neighbour.pinged_us:
            # A Pong is outstanding.
            due = neighbour.pinged_us + timeout
        elif neighbour.heard_us + timeout > now:
            # Nothing is outstanding, and the neighbour was heard recently.
            self.checks.set(peer, neighbour.heard_us + timeout)
            return []
        else:
            # The neighbour has gone quiet.
            self.checks.set(peer, now + timeout)
            return self._neighbours.ping(peer, now)
        if due > now:
            self.checks.set(peer, due)
            return []
        self._failure_detector.missed(peer)
        return self._fail_branches(peer)

    def on_deadline(self, wave_id: int) -> list[Effect]:
        """Close a wave at its deadline, and list the members that have not answered."""
        wave = self._waves[wave_id]
        if wave.answering:
            self._add_unreached(wave, self._node)
        for peer in wave.children.values():
            self._add_unreached(wave, peer)
        return self._end(wave_id, wave)

    # ------------------------------------------------------------ closing

    def _add_unreached(self, wave: Wave, node: NodeId) -> None:
        if len(wave.unreached) < MAX_UNREACHED_HINTS:
            wave.unreached[node] = None

    def _close_branch(self, peer: NodeId, token: int) -> list[Effect]:
        branches = self._branches[peer]
        branches.unacknowledged.pop(token, None)
        wave_id = branches.open.pop(token)
        wave = self._waves[wave_id]
        del wave.children[token]
        return self._end_if_done(wave_id, wave)

    def _end_if_done(self, wave_id: int, wave: Wave) -> list[Effect]:
        return [] if wave.children or wave.answering else self._end(wave_id, wave)

    def _end(self, wave_id: int, wave: Wave) -> list[Effect]:
        """Report the end of a wave: to its parent or, at the origin, to the engine."""
        self._forget(wave_id, wave)
        if wave.parent is None:
            self.ended.append(wave)
            return []
        closed = Closed(wave.parent_token, tuple(wave.unreached), tuple(wave.receipts))
        return [Send(wave.parent, closed)]

    def _forget(self, wave_id: int, wave: Wave) -> None:
        for token, peer in wave.children.items():
            branches = self._branches[peer]
            branches.unacknowledged.pop(token, None)
            del branches.open[token]
        wave.children.clear()
        del self._waves[wave_id]
        self.deadlines.clear(wave_id)
        self.receipts_due.clear(wave_id)
        if wave.parent is not None:
            del self._by_parent[wave.parent, wave.parent_token]
        wave_ids = self._by_query[wave.query_id]
        wave_ids.remove(wave_id)
        if not wave_ids:
            del self._by_query[wave.query_id]
