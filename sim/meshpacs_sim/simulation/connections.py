"""Control links and direct links between hosts: how they open, close and carry messages.

Each side of a control link knows it by its serial, which is higher than that of any earlier link.
Both sides learn separately that a link has closed, so for a while one may hold it alone.

Two members behind routers are called through a relay. If hole punching works at both, they stay
connected without it. Otherwise their messages take the relay's detour, and the link ends when the
relay goes offline; another replaces it at once. Not modelled: a relay's limits and bandwidth, the
bytes of calls, and the links on which members wait for calls.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from typing import Protocol

from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.limits import HANDSHAKE_TIMEOUT_S, MAX_UNREACHED_HINTS
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.messages import Closed, Message, Part
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.simulation.events import (
    DIRECT,
    UNLINKED,
    ConnectTimeout,
    Delivery,
    DirectAccepted,
    DirectDelivery,
    Event,
    Fin,
    LinkAccepted,
    LinkRefused,
    LinkRequested,
)
from meshpacs_sim.simulation.hosts import Host
from meshpacs_sim.simulation.network import Network, frame_size

CONNECT_US: Micros = HANDSHAKE_TIMEOUT_S * SECOND
"""Time limit of a connection attempt, as in a real node."""

CLOSE_US: Micros = 2 * SECOND
"""Data that a closed link has not sent after this time is lost, as in a real node."""


class Simulation(Protocol):
    """The part of `World` that links use."""

    now: Micros
    graph: Graph
    hosts: list[Host]
    network: Network
    dial_only: Collection[int]
    punching: Collection[int]
    on_sent: list[Callable[..., None]]

    def relays_of(self, host: int) -> Iterator[int]: ...
    def at(self, when: Micros, run: Callable[[], None]) -> None: ...
    def schedule(self, host: Host, when: Micros, event: Event, *, src: int) -> None: ...
    def notify(self, hook: str, *arguments: object) -> None: ...
    def carry_out(self, host: Host, effects: list[Effect]) -> None: ...


class Connections:
    """All links of a simulated mesh."""

    def __init__(self, world: Simulation) -> None:
        self._world = world
        self._serials = 0
        self._attempts = 0
        self._direct: dict[tuple[int, int], int | None] = {}
        """Hosts with a direct link, and the relay that connects them, if any."""
        self._relayed_calls: dict[int, int] = {}
        """Attempts to open a link through a relay, and the relay."""
        self.relayed_connections: Counter[int] = Counter()
        """Control links and direct links that each relay has connected."""
        self.relayed_bytes: Counter[int] = Counter()
        """Bytes of messages that each relay has passed on."""
        self.dials = 0
        """Attempts to open a control link."""

    # ------------------------------------------------------------ control links

    def add_link(self, a: int, b: int) -> None:
        """Open a control link from `a` to `b` at once, when the simulation begins."""
        self._serials += 1
        hosts = self._world.hosts
        # Both ends know the link before either engine sends, so no message is lost.
        hosts[a].links[b] = hosts[b].links[a] = self._serials
        self._link_up(hosts[a], b, self._serials, outbound=True)
        self._link_up(hosts[b], a, self._serials, outbound=False)

    def is_linked(self, a: int, b: int) -> bool:
        """Whether both hosts hold the same control link."""
        serial = self._world.hosts[a].links.get(b)
        return serial is not None and serial == self._world.hosts[b].links.get(a)

    def dial(self, host: Host, dst: int) -> None:
        """Try to open a control link. The engine is notified of the result."""
        self.dials += 1
        host.dials[dst] = attempt = self._new_attempt(host, dst)
        channel = self._world.network.direct(host.index, dst)
        request = LinkRequested(attempt)
        if dst not in self._world.dial_only:
            self._world.network.send(channel, request, self._world.now)
        elif (call_us := self._call(host.index, dst, attempt)) is not None:
            self._world.network.transmit_later(channel, request, self._world.now, call_us)

    def _new_attempt(self, host: Host, dst: int) -> int:
        self._attempts += 1
        timeout = ConnectTimeout(self._attempts)
        self._world.schedule(host, self._world.now + CONNECT_US, timeout, src=dst)
        return self._attempts

    def connect_requested(self, host: Host, src: int, attempt: int) -> None:
        """Handle the request of `src` for a control link. This host may be down or frozen."""
        world = self._world
        caller = self._world.hosts[src]
        if host.powered_off or host.frozen or not world.network.reachable(host.index, src):
            return
        relay = self._relayed_calls.pop(attempt, None)
        if host.index in world.dial_only and caller.dials.get(host.index) != attempt:
            return  # the caller has given up its call
        if relay is not None and not self._can_relay(relay, src):
            return
        if host.engine is None:
            world.network.send(
                world.network.direct(host.index, src), LinkRefused(attempt), world.now
            )
            return
        if self.is_linked(host.index, src) or not self._boot_is_current(host, caller):
            return
        if src in host.dials:
            # PROTOCOL 2.3: where two handshakes overlap, the smaller NodeId's dial wins. But a
            # call takes longer than a dial, and may never arrive.
            is_slower = src in world.dial_only and host.index not in world.dial_only
            if host.node < caller.node and not is_slower:
                return
            del host.dials[src]
        if src in host.links:
            self.link_lost(host, src)
        host.seen_boots[caller.node] = caller.stored_boot
        self._serials += 1
        if relay is not None:
            self.relayed_connections[relay] += 1
            world.network.route(src, host.index, relay, world.now)
            world.network.route(host.index, src, relay, world.now)
        accepted = LinkAccepted(attempt, self._serials)
        world.network.send(world.network.control(host.index, src), accepted, world.now)
        self._link_up(host, src, self._serials, outbound=False)

    def _boot_is_current(self, host: Host, caller: Host) -> bool:
        """Whether the caller's boot number is not older than one seen before. PROTOCOL 2.1."""
        return caller.stored_boot >= host.seen_boots.get(caller.node, 0)

    def connect_accepted(self, host: Host, src: int, attempt: int, serial: int) -> None:
        """A peer has accepted a control link; the host closes it if it no longer wants it."""
        if host.engine is None or host.dials.get(src) != attempt:
            self._send_fin(host, src, serial)
            return
        if src in host.links:
            self.link_lost(host, src)
        self._link_up(host, src, serial, outbound=True)

    def _link_up(self, host: Host, peer: int, serial: int, *, outbound: bool) -> None:
        world = self._world
        assert host.engine is not None
        host.dials.pop(peer, None)
        host.links[peer] = serial
        world.notify("linked", host.index, peer, serial)
        effects = host.engine.linked(world.hosts[peer].node, world.now, outbound=outbound)
        world.carry_out(host, effects)

    def link_lost(self, host: Host, peer: int) -> None:
        """Remove a control link that the other side has closed, and notify the engine."""
        world = self._world
        serial = host.links.pop(peer)
        world.network.link_closed(host.index, peer, serial, 0)
        world.notify("unlinked", host.index, peer, serial)
        if host.engine is not None:
            world.carry_out(host, host.engine.unlinked(world.hosts[peer].node, world.now))

    def disconnect(self, host: Host, peer: int) -> None:
        """Close a control link because the host's engine wants it."""
        serial = host.links.pop(peer, None)
        if serial is not None:
            self._world.notify("unlinked", host.index, peer, serial)
            self._send_fin(host, peer, serial)
            self._world.network.link_closed(host.index, peer, serial, CLOSE_US)

    def _send_fin(self, host: Host, peer: int, serial: int) -> None:
        network = self._world.network
        network.send(network.control(host.index, peer), Fin(serial), self._world.now)

    def relay_crashed(self, relay: Host) -> None:
        """End the control links that pass this host. After a power cut their ends are not told."""
        world = self._world
        for index in sorted(world.dial_only):
            for peer, serial in world.hosts[index].links.items():
                if world.network.control(index, peer).relay != relay.index:
                    continue
                for src, dst in ((index, peer), (peer, index)):
                    channel = world.network.control(src, dst)
                    if not relay.powered_off:
                        world.network.send(channel, Fin(serial), world.now)
                    channel.lost_serial = max(channel.lost_serial, serial)

    def relink(self, every_us: Micros) -> None:
        """From now on, regularly dial the missing links of a frozen overlay."""
        world = self._world

        def dial_missing() -> None:
            for a, b in world.graph.edges:
                one, other = world.hosts[a], world.hosts[b]
                possible = one.running and other.running and world.network.reachable(a, b)
                if possible and not self.is_linked(a, b) and b not in one.dials:
                    # A node that was rolled back cannot dial: its boot number looks old.
                    pair = (one, b) if self._boot_is_current(other, one) else (other, a)
                    self.dial(*pair)
            world.at(world.now + every_us, dial_missing)

        world.at(world.now + every_us, dial_missing)

    # ------------------------------------------------------------ messages

    def send(self, host: Host, dst: int, message: Message) -> None:
        """Send an engine's message on the control link, through the host's message filter."""
        if host.message_filter is None:
            self.transmit(host, dst, message)
            return
        for other in host.message_filter.outgoing(dst, message):
            self.transmit(host, dst, other)

    def transmit(self, host: Host, dst: int, message: Message) -> None:
        """Send a message on the control link. Without a link it is dropped."""
        world = self._world
        serial = host.links.get(dst, UNLINKED)
        if host.dropped_parts:
            message = self._report_dropped_parts(host, dst, message)
        for sent in world.on_sent:
            sent(world.now, host.index, dst, message, serial)
        if serial:
            channel = world.network.control(host.index, dst)
            if not world.network.send(channel, Delivery(serial, message), world.now):
                self._dropped(host, dst, message)
            elif channel.relay is not None and serial > channel.lost_serial:
                self._count_relayed(channel.relay, message)

    def _report_dropped_parts(self, host: Host, dst: int, message: Message) -> Message:
        """If this host dropped parts of an answer, name it as unreached in the Closed.

        PROTOCOL 5.2.
        """
        if isinstance(message, Closed) and (dst, message.token) in host.dropped_parts:
            del host.dropped_parts[dst, message.token]
            hints = (host.node, *message.unreached)
            return replace(message, unreached=hints[:MAX_UNREACHED_HINTS])
        return message

    def _dropped(self, host: Host, dst: int, message: Message) -> None:
        if isinstance(message, Part):
            host.dropped_parts[dst, message.token] = None

    # ------------------------------------------------------------ direct links

    def send_direct(self, host: Host, dst: int, message: Message) -> None:
        """Send an engine's message on a direct link, through the host's message filter."""
        if host.message_filter is None:
            self._transmit_direct(host, dst, message)
            return
        for other in host.message_filter.outgoing(dst, message):
            self._transmit_direct(host, dst, other)

    def _transmit_direct(self, host: Host, dst: int, message: Message) -> None:
        """Send a message on a direct link, which is opened if there is none."""
        world = self._world
        message = self._report_dropped_parts(host, dst, message)
        for sent in world.on_sent:
            sent(world.now, host.index, dst, message, DIRECT)
        channel = world.network.direct(host.index, dst)
        if _pair(host.index, dst) in self._direct:
            relay = self._direct[_pair(host.index, dst)]
            if relay is not None:
                self._count_relayed(relay, message)
                detour_us = self._detour_us(host.index, relay, dst)
                delivery = DirectDelivery(0, message)
                world.network.transmit_later(channel, delivery, world.now, detour_us)
            elif not world.network.send(channel, DirectDelivery(0, message), world.now):
                self._dropped(host, dst, message)
            return
        attempt = self._new_attempt(host, dst)
        host.direct_dials[attempt] = dst
        # TCP's handshake takes one round trip before the first byte. Noise's takes another, but its
        # third message carries this one.
        handshake_us = 4 * channel.latency_us
        if dst in world.dial_only:
            call_us = self._call(host.index, dst, attempt)
            if call_us is None:
                return
            handshake_us += call_us
        delivery = DirectDelivery(attempt, message)
        world.network.transmit_later(channel, delivery, world.now, handshake_us)

    def _call(self, src: int, dst: int, attempt: int) -> Micros | None:
        """Call a host through a relay; return how much longer than a dial that takes.

        Returns None if no relay passes the call on, so that the attempt times out.
        """
        world = self._world
        # `relays_of` draws long before it gives up.
        if not any(self._can_relay(host.index, src) for host in world.hosts):
            return None
        relay = next((host for host in world.relays_of(dst) if self._can_relay(host, src)), None)
        if relay is None:
            return None
        # The relay is dialled first and passes the call on. Then the called host dials the
        # caller or, if others cannot dial that either, the relay (PROTOCOL 14.2).
        call_us = 4 * world.network.direct(src, relay).latency_us
        call_us += world.network.direct(relay, dst).latency_us
        if src in world.punching and dst in world.punching:
            # It accepts the call at the relay, which names its address to the caller. Then both
            # dial each other (PROTOCOL 14.8).
            call_us += 4 * world.network.direct(dst, relay).latency_us
            call_us += world.network.direct(relay, src).latency_us
        elif src in world.dial_only:
            self._relayed_calls[attempt] = relay
            call_us += 5 * self._detour_us(src, relay, dst)
        return call_us

    def _can_relay(self, host: int, caller: int) -> bool:
        world = self._world
        can_be_dialled = host not in world.dial_only and world.network.reachable(caller, host)
        return can_be_dialled and world.hosts[host].running

    def _count_relayed(self, relay: int, message: Message) -> None:
        self.relayed_bytes[relay] += frame_size(message)

    def _detour_us(self, src: int, relay: int, dst: int) -> Micros:
        """How much longer a message takes through a relay."""
        direct = self._world.network.direct
        through = direct(src, relay).latency_us + direct(relay, dst).latency_us
        return max(0, through - direct(src, dst).latency_us)

    def direct_delivered(self, host: Host, src: int, attempt: int, message: Message) -> bool:
        """Whether a message on a direct link reaches the engine. Opens the link if it is new."""
        world = self._world
        if host.powered_off or not world.network.reachable(host.index, src):
            return False
        back = world.network.direct(host.index, src)
        if host.engine is None:
            world.network.send(back, LinkRefused(attempt), world.now)
            return False
        if attempt:
            caller = world.hosts[src]
            if not self._boot_is_current(host, caller):
                return False
            host.seen_boots[caller.node] = caller.stored_boot
            relay = self._relayed_calls.pop(attempt, None)
            self._direct[_pair(host.index, src)] = relay
            world.network.send(back, DirectAccepted(attempt), world.now)
            if relay is not None:
                self.relayed_connections[relay] += 1
                self._count_relayed(relay, message)
        return _pair(host.index, src) in self._direct

    def connect_failed(self, host: Host, peer: int, attempt: int) -> None:
        """A connection attempt was refused or has timed out."""
        world = self._world
        self._relayed_calls.pop(attempt, None)
        if host.dials.get(peer) == attempt:
            del host.dials[peer]
        elif host.direct_dials.pop(attempt, None) is None:
            return
        assert host.engine is not None
        world.carry_out(host, host.engine.unreachable(world.hosts[peer].node, world.now))

    def close_direct(self, a: int, b: int) -> None:
        """Close the direct link between two hosts, if there is one."""
        self._direct.pop(_pair(a, b), None)

    def close_all_direct(self, host: int) -> None:
        """Close every direct link of a host, and those that it connects as a relay."""
        for pair in [pair for pair, relay in self._direct.items() if host in (*pair, relay)]:
            del self._direct[pair]


def _pair(a: int, b: int) -> tuple[int, int]:
    return (a, b) if a < b else (b, a)
