"""`RelayLinks`: finds out whether other members can dial this node, and if not, waits for calls.

In that case two relays each keep a link with this node, and its node record names them (PROTOCOL
14).
"""

import math
from collections.abc import Iterator

import trio

from meshpacs.common.addresses import is_address
from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.limits import MAX_ADDRESS_CHARACTERS, MAX_RECALLS
from meshpacs.common.logger import log
from meshpacs.common.members import Member, Role
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.common.workers import Worker, logged
from meshpacs.mesh.membership.founder_chains import readable
from meshpacs.mesh.protocol import messages
from meshpacs.mesh.transport.call_acceptor import CallAcceptor
from meshpacs.mesh.transport.link import Link, unexpected_message
from meshpacs.mesh.transport.relay import Relay
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.own_addresses import local_port_worker, only_loopback, only_private
from meshpacs.node.membership.address_change import AddressHistory
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.port_mapping import PortMapping
from meshpacs.node.membership.views import ReachView

RELAYS = 2
"""Number of relays that a node uses, so that one of them can fail."""


class RelayTimes(Frozen):
    """Times in seconds, which tests shorten."""

    start_s: float = 3.0
    """The delay after the start of a node without relays, so that it has links with others."""
    retry_s: float = 15.0
    """The interval between attempts to find a relay, and polls for a changed network."""
    redial_s: float = 2.0
    """The interval between the first attempts to reach a lost relay. The clinics that its outage
    has cut off should return together, so that they can tell each other of erasures."""
    redialling_s: float = 600.0
    """How long after the loss of a relay, or the node's start, `redial_s` applies."""
    check_s: float = 600.0
    """The interval at which relays try again to dial this node."""
    ping_s: float = 15.0
    """The ping interval: routers drop idle connections, and a new address ends them. A fetch
    notices after 20 s and calls for 10 s; this node needs new links by then.
    """
    pong_s: float = 5.0
    """The timeout for a pong, which a relay sends at once."""
    answer_s: float = 12.0
    """The timeout for a relay's answer, which follows its attempts to dial this node."""
    urgent_s: float = 2.0
    """The time after which an urgent check counts a relay's attempt as failed, until its answer
    comes. Also the shortest interval between two checks that members ask for."""


class _RelayLink(Mutable, eq=False):
    """A link on which this node waits for calls."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    reached: str = ""
    """The address at which the relay can dial this node; empty if it cannot."""
    asked_s: float = 0.0
    """When the relay was last asked to dial this node, in trio's clock."""
    tried: tuple[str, ...] = ()
    """The addresses in this node's record at `asked_s`."""
    since_s: float = math.inf
    """When the relay first answered."""
    due_s: float = 0.0
    """Seconds in which the relay must answer; 0: it was not asked."""


class RelayLinks:
    """Keeps links with relays as long as members cannot dial this node."""

    def __init__(
        self,
        context: NodeContext,
        membership: Membership,
        acceptor: CallAcceptor,
        relay: Relay,
        times: RelayTimes | None = None,
    ) -> None:
        """`relay` is this node as a relay for others."""
        self._context = context
        self._membership = membership
        self._acceptor = acceptor
        self._relay = relay
        context.requests.serve_links(messages.LinkPurpose.RELAY, self._serve)
        self._times = times or RelayTimes()
        self._links: dict[NodeId, _RelayLink] = {}
        self._checked_s = 0.0
        """When members were last asked to dial this node, in trio's clock."""
        self._checks = 0
        self._port_mapping = PortMapping(self._use_mapped)
        self.address_history = AddressHistory(context.home.public_address)
        self._dialled: bool | None = None
        """Whether other members can dial this node; None: no relay has tried."""
        self._doubtful = False
        """Whether the last check failed, and was the first to do so."""
        self._urgent = True
        """Whether members may be waiting for the next check: the first, or one that was asked for.
        """
        self._asked_s = -math.inf
        """When the last check that a member has requested is run, in trio's clock."""
        self._is_asked = False
        """Whether a member has requested a check that has not run yet."""
        context.engine_driver.on_undialled = self._check_soon
        context.connections.on_called = self._accept
        context.connections.on_neighbour = self._note_neighbour
        self._lost_s = trio.current_time()
        """When the node has started or has last lost a relay, in trio's clock."""
        delay_s = 0 if self._published_relays() else self._times.start_s
        self._worker = Worker("relay_links", self._keep_up, self._times.retry_s, delay_s=delay_s)

    def view(self) -> ReachView:
        """How others reach this node, and what it relays for them."""
        names = self._context.names()
        relay = self._relay
        return ReachView(
            dialled=self._dialled,
            relays=tuple(names[node] for node in self._links if node in names),
            router=self._port_mapping.answer if self._maps_port() else "",
            relays_for=tuple(
                names[node]
                for node, member in self._context.roster.members().items()
                if self._context.node in member.relays
            ),
            relayed_connections=relay.quotas.connections,
            relayed_bytes=relay.relayed_bytes,
            limits_reached=relay.quotas.reached(),
        )

    async def _serve(self, link: Link) -> None:
        """Act as a member's relay."""
        try:
            await self._relay.serve(link)
        except PeerFault as fault:
            self._context.connections.report_fault(link.peer, fault.what)

    def workers(self) -> Iterator[Worker]:
        """The workers that keep this node reachable. Call it once the node listens."""
        yield self._worker
        if self._maps_port():
            yield local_port_worker("port_mapping", self._context.listening, self._port_mapping.run)

    def _maps_port(self) -> bool:
        config = self._context.config.config
        return config.map_port and (config.map_advertised_port or not config.advertise)

    async def _keep_up(self) -> float | None:
        """Keep links with relays if they are needed. Return a short pause while one is lost."""
        await trio.sleep_until(self._asked_s)
        self._is_asked = False
        self._leave_unsuitable()
        if self._is_check_due():
            await self._check()
        lacks_relay = any(relay not in self._links for relay in self._published_relays())
        if lacks_relay and trio.current_time() < self._lost_s + self._times.redialling_s:
            return min(self._times.redial_s, self._times.retry_s)
        return None

    def _check_soon(self) -> None:
        """Check without delay, because a member could not dial this node."""
        self._urgent = True
        if not self._is_asked:
            self._asked_s = max(trio.current_time(), self._asked_s + self._times.urgent_s)
            self._is_asked = True
            self._worker.wake()

    def _note_neighbour(self, node: NodeId) -> None:
        # A new member that the lists name refuses copies until the record names it, too.
        self._membership.worker.wake()
        self._try_new_relay(node)

    def _try_new_relay(self, neighbour: NodeId) -> None:
        """Check soon if a new neighbour has the role relay. Its node record must arrive first."""
        member = self._context.roster.members().get(neighbour)
        if member is not None and member.role is Role.RELAY and not (self._dialled or self._links):
            self._worker.start_soon(self._wake_at, trio.current_time() + self._times.redial_s)

    async def _use_mapped(self, address: str) -> None:
        """Publish the router's port."""
        with logged("reachability_not_published"):  # the membership's worker tries again
            await self._membership.publish_mapped(address)
        with logged("public_address_not_written"):
            await self.address_history.note(address, self._context.clock.wall())

    def _leave_unsuitable(self) -> None:
        """Close the links to relays that have been revoked or that need relays themselves."""
        members = self._context.roster.members()
        for relay, link in self._links.items():
            if relay not in members or not members[relay].relaying:
                link.scope.cancel()

    def _is_check_due(self) -> bool:
        """Whether relays are missing, or members should try again to dial this node."""
        if not self._dialled:
            return len(self._links) < RELAYS or any(map(self._is_wanted, self._candidates()))
        links = [link.ready_s for link in self._context.connections.links()]
        # If all links have been replaced, this node may have another address.
        renewed = bool(links) and min(links) > self._checked_s
        is_old = trio.current_time() - self._checked_s >= self._times.check_s
        return self._urgent or renewed or is_old

    def _is_wanted(self, relay: NodeId) -> bool:
        """Whether a relay would fill a gap, or is a dedicated one that would replace a clinic."""
        if self._is_dedicated(relay):
            return sum(map(self._is_dedicated, self._links)) < RELAYS
        return len(self._links) < RELAYS

    def _is_dedicated(self, relay: NodeId) -> bool:
        member = self._context.roster.members().get(relay)
        return member is not None and member.role is Role.RELAY

    async def _check(self) -> None:
        """Ask the relays that are wanted, one after another."""
        self._checked_s = trio.current_time()
        self._checks += 1
        for relay in self._candidates():
            if self._is_wanted(relay):
                tried = trio.Event()
                self._worker.start_soon(self._wait_at, relay, tried)
                await tried.wait()
        if self._links:
            self._doubtful |= self._urgent  # a member has failed to dial this node already
            await self._evaluate()
            self._urgent = self._is_asked and self._urgent

    def _update_callable(self) -> None:
        """Record whether this node can be called, and tell the others when that begins."""
        connections = self._context.connections
        if not any(relay in self._links for relay in self._published_relays()):
            connections.callable_since_s = None
        elif connections.callable_since_s is None:
            connections.callable_since_s = trio.current_time()
            connections.on_callable()
            self._announce()

    def _announce(self) -> None:
        """Ping the members that only a relay reaches, so that their queries wait for this node.

        They may have found this node silent, and no flood passes a node with the role relay.
        Neighbours know that this node is there.
        """
        context = self._context
        members = self._context.roster.members()
        if any(node in members and not members[node].answers for node in self._links):
            called = [node for node in context.other_archives() if members[node].relays]
            for node in called[:MAX_RECALLS]:
                if context.connections.control(node) is None:
                    context.connections.send_direct(node, messages.Ping(0))

    async def _evaluate(self) -> None:
        """Publish the relays, or disconnect from them if all of them can dial this node.

        A relay that was lost stays published until another replaces it: it may only have restarted,
        and each publication goes to all members.
        """
        reached = tuple(link.reached for link in self._links.values() if link.reached)
        dialled = len(reached) == len(self._links)
        self._doubtful = bool(self._dialled) and not dialled and not self._doubtful
        if self._doubtful:  # perhaps one relay was only busy, so all are asked once more
            self._checked_s = -math.inf
        else:
            self._checked_s = trio.current_time()
            self._dialled = dialled
            with logged("reachability_not_published"):  # the membership's worker tries again
                relays = () if dialled else self._relays_to_publish()
                await self._membership.publish_reachability(relays, reached)
            self._update_callable()
        needed = () if self._dialled else self._best_relays()
        for relay, link in self._links.items():
            if relay not in needed:
                link.scope.cancel()

    def _best_relays(self) -> tuple[NodeId, ...]:
        """At most `RELAYS` of the linked relays, dedicated ones first."""
        by_distance = sorted(self._links, key=self._distance)
        return tuple(sorted(by_distance, key=self._is_dedicated, reverse=True)[:RELAYS])

    def _relays_to_publish(self) -> tuple[NodeId, ...]:
        published = self._published_relays()
        linked = self._best_relays()
        return published if set(linked) <= set(published) else linked

    def _published_relays(self) -> tuple[NodeId, ...]:
        """The relays in this node's record that are still suitable."""
        members = self._context.roster.members()
        own = members.get(self._context.node)
        relays = own.relays if own is not None else ()
        return tuple(node for node in relays if node in members and members[node].relaying)

    def _distance(self, member: NodeId) -> bytes:
        """A sort key that differs at each node, to spread the load over the relays."""
        return bytes(a ^ b for a, b in zip(member, self._context.node, strict=True))

    def _candidates(self) -> list[NodeId]:
        """The relays without a link, best first: those probably online, and one other per check."""
        context = self._context
        published = self._published_relays()
        local = only_loopback(self._membership.advertised)
        suitable = [
            member
            for node, member in context.roster.members().items()
            if member.relaying
            and member.addresses
            and node != context.node
            and node not in self._links
            and (local or not only_loopback(member.addresses))
        ]

        def is_linked(member: Member) -> bool:
            return context.connections.control(member.node) is not None

        suitable.sort(
            key=lambda member: (
                member.node not in published,
                member.role is not Role.RELAY,  # dedicated relays first
                # A neighbour on the local network can dial this node although others cannot.
                only_private(member.addresses),
                not is_linked(member),
                self._distance(member.node),
            )
        )
        likely: list[NodeId] = []
        others: list[NodeId] = []
        for member in suitable:
            known = member.node in published or member.role is Role.RELAY or is_linked(member)
            (likely if known else others).append(member.node)
        if others:
            likely.append(others[self._checks % len(others)])
        return likely

    # ------------------------------------------------------------ one relay

    async def _wait_at(self, relay: NodeId, tried: trio.Event) -> None:
        """Wait for calls at a relay until the link ends. Sets `tried` once it answers or fails."""
        own = _RelayLink()
        try:
            with own.scope:
                async with self._context.connections.relay(relay) as link:
                    own.reached = await self._ask(link, own)
                    self._links[relay] = own
                    own.since_s = trio.current_time()
                    self._update_callable()
                    tried.set()
                    await self._serve_calls(link, own)
        except PeerFault as fault:
            self._context.connections.report_fault(relay, fault.what)
        except Unavailable as lost:
            if relay in self._links:
                log.info("relay_lost", relay=short(relay), cause=lost.what)
                self._lost_s = trio.current_time()
                self._worker.start_soon(self._wake_at, own.since_s + self._times.redial_s)
        finally:
            self._links.pop(relay, None)
            self._update_callable()
            tried.set()

    async def _wake_at(self, due_s: float) -> None:
        await trio.sleep_until(due_s)
        self._worker.wake()

    def _published_addresses(self) -> tuple[str, ...]:
        own = self._context.roster.members().get(self._context.node)
        return own.addresses if own is not None else ()

    async def _ask_to_try(self, link: Link, own: _RelayLink) -> None:
        own.asked_s = trio.current_time()
        own.tried = self._published_addresses()
        await link.send(messages.AwaitCalls())

    def _is_try_due(self, own: _RelayLink) -> bool:
        return (
            own.tried != self._published_addresses()
            or trio.current_time() - own.asked_s >= self._times.check_s
        )

    async def _ask(self, link: Link, own: _RelayLink) -> str:
        await self._ask_to_try(link, own)
        own.tried = ()  # it is asked again soon, because it may not know this node's record yet
        if link.peer in self._published_relays():  # its last verdict holds until it has a new one
            own.due_s = self._times.answer_s
            return ""
        with trio.move_on_after(self._times.answer_s):
            while True:
                message = None
                with trio.move_on_after(self._times.urgent_s):
                    message = await link.receive()
                match message:
                    case messages.Reachability(reached) if _is_valid(reached):
                        return reached
                    case messages.Called():  # it passes on calls while it still tries
                        self._accept(link.peer, message)
                    case None if self._urgent:  # a firewall that drops packets lets it try for 8 s
                        own.due_s = self._times.answer_s
                        return ""
                    case None:
                        pass
                    case _:
                        raise unexpected_message(message)
        raise Unavailable("The relay did not answer in time.")

    def _accept(self, relay: NodeId, call: messages.Called) -> None:
        # In a task of its own, because the call may outlive the link with the relay.
        self._worker.start_soon(self._acceptor.accept, relay, call)

    async def _serve_calls(self, link: Link, own: _RelayLink) -> None:
        while True:
            message = None
            with trio.move_on_after(own.due_s or self._times.ping_s):
                message = await link.receive()
            was_due = own.due_s
            own.due_s = 0.0
            match message:
                case messages.Called():
                    self._accept(link.peer, message)
                case messages.Reachability(reached) if _is_valid(reached):
                    own.reached = reached
                    await self._evaluate()
                case messages.Pong():
                    pass
                case None if was_due:
                    raise Unavailable("The relay no longer answers.")
                case None if self._is_try_due(own):
                    await self._ask_to_try(link, own)
                    own.due_s = self._times.answer_s
                case None:
                    await link.send(messages.Ping(0))
                    own.due_s = self._times.pong_s
                case _:
                    raise unexpected_message(message)


def _is_valid(reached: str) -> bool:
    """Whether a relay has answered with an address that can be published, or with none."""
    return not reached or (is_address(reached) and readable(reached, MAX_ADDRESS_CHARACTERS))
