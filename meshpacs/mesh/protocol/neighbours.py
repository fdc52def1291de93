"""Connected members: round trips, keepalives, and which members are silent (PROTOCOL 2.5)."""

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Mutable
from meshpacs.mesh.protocol.effects import Disconnect, Effect, Send
from meshpacs.mesh.protocol.messages import Ping, Pong
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.mesh.protocol.timers import Timers
from meshpacs.query.query import MemberAnswer, Status

WORST_DELAY = 8
"""Highest value of `Neighbours.own_delay`, as in memberlist (Lifeguard, Dadgar et al. 2018)."""


class FailureDetector:
    """When this node last heard each member, and which members are silent.

    A silent member missed a deadline and was not heard since; queries do not wait for it. What
    other nodes say about a member does not count.
    """

    def __init__(self) -> None:
        self._heard: dict[NodeId, Micros] = {}
        self._silent: dict[NodeId, None] = {}
        self._pinged: dict[NodeId, Micros] = {}
        """When each silent member was last pinged."""
        self.reported: dict[NodeId, MemberAnswer] = {}
        """The last answer of each member, if that was `hung` or `skewed`."""

    def answered(self, answer: MemberAnswer) -> None:
        """Record a member's entry in the report of a query."""
        if answer.status in (Status.HUNG, Status.SKEWED):
            self.reported[answer.node] = answer
        elif answer.status not in (Status.UNREACHABLE, Status.OUTSIDE):
            self.reported.pop(answer.node, None)

    def heard(self, node: NodeId, now: Micros) -> None:
        """Record that a message from this member has arrived, or an answer that it signed."""
        self._heard[node] = now
        if node in self._silent:
            del self._silent[node]
            self._pinged.pop(node, None)

    def missed(self, node: NodeId) -> None:
        """Mark a member as silent until it is heard again, because it has missed a deadline."""
        self._silent[node] = None

    def silent(self, node: NodeId) -> bool:
        """Whether this member is silent."""
        return node in self._silent

    def all_silent(self) -> dict[NodeId, None]:
        """Return all silent members."""
        return dict(self._silent)

    def ping_due(self, node: NodeId, now: Micros, pause: Micros) -> bool:
        """Whether to ping this silent member now; True at most once in each `pause`."""
        last = self._pinged.get(node)
        due = last is None or now - last >= pause
        if due:
            self._pinged[node] = now
        return due

    def last_heard(self, node: NodeId) -> Micros | None:
        """Return when this member was last heard; None for never."""
        return self._heard.get(node)


class Neighbour(Mutable):
    """A member with a control link to this node."""

    node: NodeId
    outbound: bool
    """Whether this node dialled the link."""
    heard_us: Micros
    """When the last message arrived over the link, or when it was established."""
    rtt_us: Micros = 0
    """Smoothed round trip (RFC 6298's gain of 1/8); 0 until measured."""
    pinged_us: Micros | None = None
    """When the open, still unanswered Ping was sent."""
    nonce: int = 0
    """The nonce of the open Ping."""
    misses: int = 0
    """How often the open Ping was not answered in time."""
    carries: bool = True
    """Whether Asks may be sent over this link (PROTOCOL 1.3)."""
    awaits_roster: bool = False
    """Whether Asks may be sent only later, when both sides have the same roster."""
    offset_us: Micros = 0
    """The neighbour's wall clock minus this node's, from the last Pong."""

    def add_round_trip(self, sample_us: Micros) -> None:
        """Include one measured round trip in the smoothed one."""
        sample_us = max(sample_us, 1)
        self.rtt_us = sample_us if not self.rtt_us else (7 * self.rtt_us + sample_us) // 8


class Neighbours:
    """All neighbours, in the order in which their links were established."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._neighbours: dict[NodeId, Neighbour] = {}
        self._nonce = 0
        self.own_delay = 0
        """How often this node itself was late (Lifeguard's local health); 0 is healthy."""
        self.keepalives: Timers[NodeId] = Timers()

    def __contains__(self, node: NodeId) -> bool:
        return node in self._neighbours

    def __len__(self) -> int:
        return len(self._neighbours)

    def get(self, node: NodeId) -> Neighbour | None:
        return self._neighbours.get(node)

    def all(self) -> list[Neighbour]:
        return list(self._neighbours.values())

    def add(self, node: NodeId, now: Micros, *, outbound: bool) -> list[Effect]:
        """Add a neighbour, and measure its round trip at once, since time-outs depend on it."""
        neighbour = self._neighbours[node] = Neighbour(node, outbound, now)
        return self._ping(neighbour, now)

    def remove(self, node: NodeId) -> bool:
        """Remove a neighbour; False if the member was not a neighbour."""
        self.keepalives.clear(node)
        return self._neighbours.pop(node, None) is not None

    def heard(self, node: NodeId, now: Micros) -> None:
        """Record that a message has arrived over this neighbour's link."""
        neighbour = self._neighbours.get(node)
        if neighbour is not None:
            neighbour.heard_us = now

    def ack_timeout_us(self, node: NodeId) -> Micros:
        """Return how long an acknowledgement may take on this link: max(1 s, 4 round trips)."""
        neighbour = self._neighbours.get(node)
        return max(self._settings.ack_us, 4 * neighbour.rtt_us if neighbour else 0)

    def receive_pong(self, node: NodeId, pong: Pong, now: Micros, wall_us: Micros) -> None:
        """Measure round trip and clock offset, unless the Pong answers an earlier Ping."""
        neighbour = self._neighbours.get(node)
        if neighbour is None or neighbour.pinged_us is None or pong.nonce != neighbour.nonce:
            return
        sample = now - neighbour.pinged_us
        neighbour.add_round_trip(sample)
        neighbour.offset_us = pong.wall_us + sample // 2 - wall_us
        neighbour.pinged_us = None
        neighbour.misses = 0
        self.own_delay = max(0, self.own_delay - 1)
        self.keepalives.set(node, now + self._pause_us(neighbour))

    def was_late(self) -> None:
        """Note that this node itself was late, so missing answers say less about its neighbours."""
        self.own_delay = min(WORST_DELAY, self.own_delay + 1)

    def ping(self, node: NodeId, now: Micros) -> list[Effect]:
        """Ping this neighbour now, unless it has not answered the last Ping yet."""
        neighbour = self._neighbours.get(node)
        if neighbour is None or neighbour.pinged_us is not None:
            return []
        return self._ping(neighbour, now)

    def keepalive(self, node: NodeId, now: Micros) -> list[Effect]:
        """Ping this neighbour when its keepalive is due, or give it up after too many misses."""
        neighbour = self._neighbours[node]
        if neighbour.pinged_us is None:
            return self._ping(neighbour, now)
        if neighbour.heard_us > neighbour.pinged_us:
            # Any message shows that it is alive, even if its Pong is late or lost in a full queue.
            neighbour.misses = 0
            due = neighbour.pinged_us + self._pause_us(neighbour)
            if now >= due:
                return self._ping(neighbour, now)
            self.keepalives.set(node, due)
            return []
        neighbour.misses += 1
        if neighbour.misses >= self._settings.misses * (self.own_delay + 1):
            return [Disconnect(node, f"{neighbour.misses} keepalives were not answered")]
        effects = self._send_ping(neighbour, now)
        return effects + self._ping_others(now) if neighbour.misses == 1 else effects

    def _pause_us(self, neighbour: Neighbour) -> Micros:
        """Return the time until the next Ping: 3/4 to 5/4 of the usual one, which is the mean.

        Otherwise a node that has just started would ping all its neighbours at the same moments,
        and notice a power cut late.
        """
        return self._settings.keepalive_us * (12 + neighbour.nonce % 9) // 16

    def _ping_others(self, now: Micros) -> list[Effect]:
        """Ping all neighbours not heard lately: after a power cut many are dead at once."""
        effects: list[Effect] = []
        for neighbour in self._neighbours.values():
            if neighbour.pinged_us is None and now - neighbour.heard_us > self._settings.pong_us:
                effects += self._ping(neighbour, now)
        return effects

    def _ping(self, neighbour: Neighbour, now: Micros) -> list[Effect]:
        self._nonce += 1
        neighbour.nonce = self._nonce
        neighbour.pinged_us = now
        neighbour.misses = 0
        return self._send_ping(neighbour, now)

    def _send_ping(self, neighbour: Neighbour, now: Micros) -> list[Effect]:
        """Send the open Ping. A repeated Ping has the same nonce, so that any Pong counts."""
        timeout_us = max(self._settings.pong_us, 4 * neighbour.rtt_us)
        self.keepalives.set(neighbour.node, now + timeout_us)
        return [Send(neighbour.node, Ping(neighbour.nonce))]
