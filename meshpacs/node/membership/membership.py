"""`Membership`: publishes this node's record, makes invites, admits new members, revokes members.

Each change of the roster goes to the engine in the same step. Other nodes hear of admissions and
founder's entries only once they are durable.
"""

from collections.abc import Callable

import trio

from meshpacs import __version__
from meshpacs.common.addresses import parse_address, write_address
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import Micros, NodeId, short
from meshpacs.common.limits import MAX_ADDRESSES
from meshpacs.common.logger import log
from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.common.workers import Worker
from meshpacs.mesh.membership.founder_chains import Close, Founder, Retire, Revoke, write_entry
from meshpacs.mesh.membership.gossip import RosterGossip
from meshpacs.mesh.membership.invite import make_invite, read_invite, write_invite
from meshpacs.mesh.membership.keys import FounderKey
from meshpacs.mesh.membership.node_record import NodeRecord, next_number, sign_record
from meshpacs.mesh.protocol.codec import pack
from meshpacs.mesh.protocol.effects import Effect, KeepRoster
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import Knock, RosterItems, Welcome
from meshpacs.mesh.replication.holder_sets import HolderSets, read_holder_sets
from meshpacs.mesh.transport.join import admit_joiner, answer_join_request
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.clinic_names import find_clinic, present_names
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.own_addresses import advertised, on_this_host, only_loopback, only_private
from meshpacs.node.core.pending_changes import record_change
from meshpacs.node.membership.views import AwayView, InviteView, MemberView

MAX_INVITE_S = 366 * 86_400
"""Longest validity of an invite: a year and a day."""

MAX_AWAY_S = 92 * 86_400
"""Longest absence that can be announced. This node's copies still count during the absence."""

RECORD_CHECK_S = 30.0
"""Seconds between two checks that the roster has this node's current record."""

HEARD_POLL_S = 0.01
"""Seconds between two looks at whether the neighbours have this node's record."""

ENGINE_S = 4.0
"""Seconds in which a stored founder's entry must reach the engine, even if the caller is cancelled.
Below the 5 s that a stop may take after its last copies."""


Decision = Revoke | Retire | Founder | Close
"""The entries that a founder signs with `decide`."""


class Membership:
    def __init__(self, context: NodeContext, gossip: RosterGossip) -> None:
        """Publishes nothing before `publish` or `run`."""
        self._context = context
        self._gossip = gossip
        self._entry_lock = trio.Lock()
        """Held while a founder's entry is written, so that no two get the same number."""
        self._destinations: tuple[str, ...] | None = None
        """AE titles of shared AEs; None until the AE registry has been read."""
        self._hours: bytes | None = None
        """Usual hours; None until they have been read."""
        self._holder_sets: bytes | None = None
        """This node's packed statement. None keeps the published one, as of a running node."""
        self._away_until_s: int | None = None
        """The end of the announced absence; None keeps the published value."""
        self._relays: tuple[NodeId, ...] | None = None
        """This node's relays; None while unknown, which keeps the published value."""
        self._seen_address: str | None = None
        """The address at which others have reached this node; None keeps the published one."""
        self._mapped_address = ""
        """The router's address and port that are forwarded to this node."""
        self.version_of_lists: Callable[[int], int | None] = lambda published: published
        """Returns the version of the lists in the settings; see `ListNotes.version`."""
        self.worker = Worker("node_record", self.publish, RECORD_CHECK_S, delay_s=RECORD_CHECK_S)
        """Publishes the record again if the roster has another one. A restored home receives a
        newer record of itself, but its own configuration is right (PROTOCOL 12.1)."""

    # ------------------------------------------------------------ this node's own record

    @property
    def advertised(self) -> tuple[str, ...]:
        """Addresses that other members connect to."""
        context = self._context
        own = advertised(context.listening, context.config.config.advertise)
        known = context.roster.record(context.node)
        if self._seen_address is None and not self._mapped_address and known is not None:
            published = known.addresses
            if own and published[: len(own)] == own:
                return published
        learnt = [address for address in (self._mapped_address, self._seen_address) if address]
        return tuple(dict.fromkeys((*own, *learnt)))[-MAX_ADDRESSES:]

    async def publish_destinations(self, titles: tuple[str, ...]) -> None:
        """Publish the AE titles that this node sends to for other members, if they have changed."""
        self._destinations = titles
        await self.publish()

    async def publish_hours(self, hours: bytes) -> None:
        """Publish when this node is usually online, if that has changed."""
        self._hours = hours
        await self.publish()

    async def publish_holder_sets(self, stated: HolderSets) -> None:
        """Publish where else the studies of this archive are."""
        self._holder_sets = pack(stated)
        await self.publish()

    async def publish_reachability(
        self, relays: tuple[NodeId, ...], reached: tuple[str, ...]
    ) -> None:
        """Publish this node's relays, and the address at which other members have reached it."""
        self._relays = relays
        if self._seen_address not in reached:
            own = advertised(self._context.listening, self._context.config.config.advertise)
            self._seen_address = next((address for address in reached if address not in own), "")
        await self.publish()

    async def publish_mapped(self, address: str) -> None:
        """Publish the router's address that is forwarded to this node; empty if there is none."""
        self._mapped_address = address
        await self.publish()

    async def announce_absence(self, until_us: Micros) -> AwayView:
        """Publish the end of this node's absence, or 0 if it is not away.

        Raises:
            LocalFault: that is in the past or too far away.
        """
        left_us = until_us - self._context.clock.wall()
        if until_us and left_us <= 0:
            raise LocalFault("That day has already begun.", "Choose a later one.")
        if left_us > MAX_AWAY_S * 1_000_000:
            raise LocalFault(
                "An absence can be announced for {n} days at most.",
                "Announce the rest later. If the clinic leaves for good, ask the mesh's founder.",
            ).format(n=MAX_AWAY_S // 86400)
        self._away_until_s = until_us // 1_000_000
        await self.publish()
        connections = self._context.connections
        told = sum(connections.control(node) is not None for node in self._context.roster.members())
        return AwayView(until_us, told)

    async def publish(self) -> bool:
        """Publish this node's record, if anything in it has changed.

        Destinations and usual hours stay as they are in the roster until they have been read, so
        that a start does not withdraw them for a moment.
        """
        context = self._context
        identity = context.stored_identity.identity
        config = context.config.config
        addresses = self.advertised
        is_restored = context.home.restored.exists()

        def work(engine: Engine, now: Micros) -> tuple[bool, list[Effect]]:
            known = context.roster.record(context.node)
            number = context.clock.wall_s()
            destinations = self._destinations or ()
            hours = self._hours or b""
            away_until_s = self._away_until_s or 0
            relays = self._relays or ()
            holder_sets = self._holder_sets
            if known is not None:
                # The values that this run has not determined yet stay as they were published.
                old = known.record
                if holder_sets is None:
                    holder_sets = _as_running(old.holder_sets)
                if self._destinations is None:
                    destinations = old.destinations
                if self._hours is None and config.copies_least:
                    hours = old.hours
                if self._away_until_s is None:
                    away_until_s = old.away_until_s
                if self._relays is None:
                    relays = old.relays
            browsers, blocked = context.own_reader_lists()
            holders = context.own_allowed_holders()
            version = None
            if known is not None:
                old = known.record
                published = old.lists_version or 0
                version = None if is_restored else self.version_of_lists(published)
                if version is None:  # the settings may be older than the record
                    browsers = old.browsers
                    blocked = old.blocked
                    holders = old.copy_holders
                    version = published
                number = next_number(old.number, number, has_new_lists=version > published)
                if is_restored:  # release 0.9.0 has published newer lists without a step
                    number = old.number + 1
            record = NodeRecord(
                node=identity.node,
                number=number,
                chain=identity.chain,
                name=config.name,
                addresses=addresses,
                version=__version__,
                destinations=destinations,
                hours=hours,
                away_until_s=away_until_s,
                relays=relays,
                relaying=config.relay_connections > 0 and not relays,
                issuer=config.issuer.strip(),
                meeting_place=config.sharing_meeting_place.rstrip("/"),
                copy_holders=holders,
                browsers=browsers,
                blocked=blocked,
                holder_sets=holder_sets if config.copies_least else None,
                lists_version=version or None,
            )
            if known is not None and replace(record, number=known.record.number) == known.record:
                return False, []
            packed = sign_record(identity, context.roster.mesh, record)
            news = context.roster.merge(records=[packed])
            return bool(news), engine.roster_extended(news, now)

        changed = await context.engine_driver.call(work)
        if changed:
            shares = len(self._destinations or ())
            log.info("record_published", name=config.name, addresses=list(addresses), shares=shares)
        await context.listed_clinics.save(context.config.config)
        return changed

    def has_roster_of(self, neighbour: NodeId) -> bool:
        """Whether the rosters have been compared completely since the control link came up."""
        return self._gossip.settled(neighbour)

    async def wait_heard(self) -> None:
        """Wait until each neighbour has received all that this node has published."""
        neighbours = self._context.connections.neighbours
        while not all(map(self._gossip.has_heard, neighbours())):
            await trio.sleep(HEARD_POLL_S)

    # ------------------------------------------------------------ invites

    def invite(
        self, role: Role = Role.MEMBER, expires_s: int = 72 * 3600, *, local: bool = False
    ) -> InviteView:
        """Make an invite, with which a new node can join through any member.

        Raises:
            LocalFault: this node has no founder's key, or it advertises only loopback addresses and
                the invite is not `local`, for nodes on this host.
        """
        context = self._context
        founder = self._founder()
        if not 60 <= expires_s <= MAX_INVITE_S:
            raise LocalFault(
                "An invite cannot be valid for {n:g} days.", "Choose 1 minute to 1 year."
            ).format(n=expires_s / 86400)
        addresses = on_this_host(context.listening) if local else self.advertised
        if not addresses:
            raise LocalFault(
                "This node knows no address at which others can reach it.",
                "Set mesh.advertise in config.toml, or start it with --advertise HOST:PORT.",
            )
        if only_loopback(addresses) and not local:
            _, port = parse_address((context.listening or addresses)[0])
            raise LocalFault(
                "This node is reached from this host only ({addresses}), so the invite would be "
                "useless on another one.",
                "Run `meshpacs config set mesh.listen=0.0.0.0:{port} --restart`. Or on the "
                "page, under Settings, Network, Other clinics, choose 'Other computers, too'. If "
                "you use mesh.advertise or --advertise, correct that, too. With --local the invite "
                "is for other nodes on this host.",
            ).format(addresses=", ".join(addresses), port=port)
        addresses += self._addresses_of_others(local=local)
        invite = make_invite(
            founder,
            context.roster.mesh,
            context.stored_identity.secret,
            role=role,
            expires_s=context.clock.wall_s() + expires_s,
            addresses=addresses[:MAX_ADDRESSES],
            separate_practices=context.config.config.is_separate_practice,
        )
        log.info("invite_made", invite=short(invite.public), role=role.value, expires_s=expires_s)
        text = write_invite(invite)
        return InviteView(
            text=text,
            mesh_name=context.roster.name,
            role=role,
            expires_us=invite.expires_s * 1_000_000,
            addresses=read_invite(text).addresses,
            changing_address="" if local or self._has_other_way_in() else self._mapped_address,
            separate_practices=invite.separate_practices,
        )

    def _has_other_way_in(self) -> bool:
        """Whether the mesh can be reached from the internet without the mapped address."""
        context = self._context
        others = (m for m in context.roster.members().values() if m.node != context.node)
        is_other_open = any(not (m.relays or only_private(m.addresses)) for m in others)
        return is_other_open or not only_private(context.config.config.advertise)

    def _addresses_of_others(self, *, local: bool) -> tuple[str, ...]:
        """One address of each other member, for use while this node is off or cannot be dialled.

        An invite text holds only a few addresses. So members that can be dialled come first, and
        among them the neighbours.
        """
        context = self._context
        members = [m for m in context.roster.members().values() if m.node != context.node]
        members.sort(key=lambda member: context.connections.control(member.node) is None)
        members.sort(key=lambda member: bool(member.relays))
        found: list[str] = []
        for member in members:
            usable = [
                address for address in member.addresses if local or not only_loopback((address,))
            ]
            usable.sort(key=lambda address: only_private((address,)))
            found += usable[:1]
        return tuple(found)

    async def admit(self, link: Link) -> None:
        """Serve the link of a node that wants to join.

        The admission is durable before the node receives it.
        """
        context = self._context

        async def admitting(knock: Knock) -> tuple[Welcome, RosterItems]:
            def work(
                engine: Engine, now: Micros
            ) -> tuple[tuple[Welcome, RosterItems], list[Effect]]:
                welcome, news = admit_joiner(
                    knock,
                    roster=context.roster,
                    identity=context.stored_identity.identity,
                    secret=context.stored_identity.secret,
                    joiner=link.peer,
                    invite=link.invite,
                    at_s=context.clock.wall_s(),
                )
                return (welcome, context.roster.everything()), engine.roster_extended(news, now)

            await self.publish()  # the new member must not get an outdated address
            admission = await context.engine_driver.call(work)
            await context.roster_store.settled()
            log.info("member_admitted", peer=short(link.peer), invite=short(link.invite))
            return admission

        await answer_join_request(link, context.roster, admitting)

    # ------------------------------------------------------------ revocation

    async def revoke(self, who: str) -> MemberView:
        """Revoke a member, given by its name or the first hexadecimal digits of its id.

        Raises:
            LocalFault: this node has no founder's key, or `who` is no member, more than one member
                or this node.
            Unavailable: the node is too busy.
        """
        self.check_founder()
        node = self.find_member(who)
        name = self._context.names().get(node, short(node))
        await self.decide(Revoke(node))
        log.info("member_revoked", peer=short(node))
        await self.audit(f"member {name} ({short(node)}) revoked")
        return MemberView(node, name)

    async def audit(self, change: str) -> None:
        """Put a change of the mesh into the audit log."""
        await trio.to_thread.run_sync(record_change, self._context.home.folder, change)

    async def audit_invite(self, invite: InviteView) -> None:
        await self.audit(f"invite made for a {invite.role}")

    async def decide(self, terms: Decision) -> None:
        """Sign a decision with the founder's key.

        Raises:
            LocalFault: this node has no founder's key, or it is not valid any more.
            Unavailable: the node is too busy.
        """
        founder = self._founder()
        async with self._entry_lock:
            news = await self._write_entry(founder, terms)
        if not news:
            raise LocalFault(
                "The roster did not accept the entry: {names}",
                "Check that the founder's key in this home is still one of the mesh's founders.",
            ).format(names=" ".join(news.refused))

    async def _write_entry(self, founder: FounderKey, terms: Decision) -> RosterItems:
        """Add the founder's next entry to the roster, durable before any other node receives it.

        Otherwise, after a power cut, the founder could write another entry with a number that other
        members already know: a fork (PROTOCOL 1.2).
        """
        context = self._context
        number, previous = context.roster.next_entry(founder.public)
        entry = write_entry(founder, context.roster.mesh, number, previous, terms)

        def work(engine: Engine, now: Micros) -> tuple[RosterItems, list[Effect]]:
            news = context.roster.merge(entries=[entry])
            effects = engine.roster_extended(news, now)
            return news, [effect for effect in effects if not isinstance(effect, KeepRoster)]

        # An entry on the disk must get into the roster, even if the caller is cancelled or the disk
        # is slow: otherwise the next entry would get the same number.
        with trio.CancelScope(shield=True):
            await context.roster_store.write_ahead("entry", entry)
            with trio.move_on_after(ENGINE_S):
                return await context.engine_driver.call(work)
        raise Unavailable("The node is too busy.", "Look at `meshpacs status`, and try again.")

    def check_founder(self) -> None:
        """Check that this node can decide about members.

        Raises:
            LocalFault: it has no valid founder's key.
        """
        self._founder()

    def _founder(self) -> FounderKey:
        founder = self._context.stored_identity.founder
        if founder is None:
            raise LocalFault(
                "There is no founder's key in this home.",
                "Only founders can do this: ask the clinic that founded the mesh. If its node is "
                "lost, `meshpacs founder restore` takes its recovery key.",
            )
        if founder.public not in self._context.roster.state.founders:
            raise LocalFault(
                "The founder's key in this home is no longer valid.", "Ask another founder."
            )
        return founder

    def use_address(self, who: str, address: str) -> MemberView:
        """Dial a member at an address that a user has typed, until the node stops.

        Raises:
            LocalFault: `who` is not one other member, or the address is invalid.
        """
        node = self.find_member(who)
        host, port = parse_address(address)
        self._context.typed_addresses[node] = write_address(host, port)
        self._context.connections.dial(node)
        return MemberView(node, self._context.names().get(node, short(node)))

    def find_member(self, who: str) -> NodeId:
        """The member with this name, or whose id begins with `who`.

        Raises:
            LocalFault: there is none or more than one, or it is this node.
        """
        node = find_clinic(who, present_names(self._context.roster))
        if node == self._context.node:
            raise LocalFault("{who!r} is this node itself.", "Name another clinic.").format(who=who)
        return node


def _as_running(holder_sets: bytes | None) -> bytes | None:
    """A statement of an earlier run without its clean stop, which this start has ended."""
    stated = read_holder_sets(holder_sets)
    return pack(replace(stated, stopped=False, needs=None)) if stated else None
