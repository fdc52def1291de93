"""`join` in a home that already has a node: gets the roster from an invite's addresses.

A node whose only relay was replaced knows no member that it can reach, so gossip cannot tell it of
the new one. The invite is not redeemed, and so serves any number of members (PROTOCOL 1.8).
"""

from collections.abc import Collection

import trio

from meshpacs import __version__
from meshpacs.common.disk import disk_faults
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import Micros, NodeId, short
from meshpacs.common.phrases import joined
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.invite import Invite
from meshpacs.mesh.membership.keys import Identity
from meshpacs.mesh.membership.node_record import read_record
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import RosterItems
from meshpacs.mesh.roster_store import RosterLog, with_kinds
from meshpacs.mesh.transport.dialer import dial_invite
from meshpacs.mesh.transport.join import request_roster
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.home import Home
from meshpacs.node.core.joining import JOIN_S, read_unexpired_invite
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.node.membership.views import MemberView, RosterUpdateView


async def update_stopped_node(home: Home, invite_text: str) -> RosterUpdateView:
    """Merge the roster at an invite's addresses into a stopped node's home.

    Raises:
        LocalFault: the home is in use, or the invite is invalid, expired or for another mesh.
        Unavailable: no other member has sent its roster.
    """
    with home.lock():
        stored = read_stored_identity(home)
        known = set(stored.roster.members())
        through, items = await _fetch(invite_text, stored.identity, stored.roster)
        if news := stored.roster.merge(items.entries, items.admissions, items.records):
            records = with_kinds(news.entries, news.admissions, news.records)
            with disk_faults(home.folder):
                RosterLog(home.roster_log).append(records)
        return _view(stored.roster, known, through)


async def update_running_node(context: NodeContext, invite_text: str) -> RosterUpdateView:
    """Merge the roster at an invite's addresses durably; raises as `update_stopped_node` does."""
    known = set(context.roster.members())
    through, items = await _fetch(invite_text, context.stored_identity.identity, context.roster)

    def merge(engine: Engine, now: Micros) -> tuple[None, list[Effect]]:
        news = context.roster.merge(items.entries, items.admissions, items.records)
        return None, engine.roster_extended(news, now)

    await context.engine_driver.call(merge)
    await context.roster_store.settled()
    return _view(context.roster, known, through)


async def _fetch(
    invite_text: str, identity: Identity, roster: Roster
) -> tuple[NodeId, RosterItems]:
    """Ask at all addresses of an invite, until a member's roster has an unknown admission.

    The first answer is not enough: it may come from a node on the local network that is cut off,
    too. Returns a member that has answered, and its items.
    """
    invite = read_unexpired_invite(invite_text)
    if invite.mesh != roster.mesh:
        raise LocalFault("This invite is for another mesh.", "Ask the founder of the mesh.")
    admissions = set(roster.everything().admissions)
    answers: list[tuple[NodeId, RosterItems]] = []
    errors: list[str] = []

    def is_news(items: RosterItems) -> bool:
        return not admissions.issuperset(items.admissions)

    async def ask(address: str) -> None:
        try:
            member, items = await _ask_at(address, invite, identity, roster)
        except MeshError as error:
            errors.append(error.what)
            return
        answers.append((member, items))
        if is_news(items):
            nursery.cancel_scope.cancel()

    with trio.move_on_after(JOIN_S):
        async with trio.open_nursery() as nursery:
            for address in dict.fromkeys(invite.addresses):
                nursery.start_soon(ask, address)
    if not answers:
        raise Unavailable(
            "No other member has sent its roster. {errors}",
            "Ask for a new, unused invite, made while the founder is linked with the relay.",
        ).format(errors=joined(*dict.fromkeys(errors)))
    return max(answers, key=lambda answer: is_news(answer[1]))


async def _ask_at(
    address: str, invite: Invite, identity: Identity, roster: Roster
) -> tuple[NodeId, RosterItems]:
    """The member at an address, and its roster without this node's own record.

    A restored node must get its newer record by gossip, while it runs (PROTOCOL 12.1).
    """
    link = await dial_invite(replace(invite, addresses=(address,)), identity, __version__)
    try:
        if link.peer == identity.node:  # clinics often have the same private address
            raise Unavailable("{who!r} is this node itself.").format(who=address)
        items = await request_roster(link, roster.heads())
    finally:
        with trio.move_on_after(1, shield=True):
            await link.aclose()
    of_others = tuple(
        packed
        for packed in items.records
        if read_record(packed, roster.mesh).record.node != identity.node
    )
    return link.peer, replace(items, records=of_others)


def _view(roster: Roster, known: Collection[NodeId], through: NodeId) -> RosterUpdateView:
    members = {node: MemberView(node, member.name) for node, member in roster.members().items()}
    return RosterUpdateView(
        members=len(members),
        through=members.get(through, MemberView(through, short(through))),
        new_members=tuple(member for node, member in members.items() if node not in known),
    )
