"""Joining a mesh over a join link, for both sides (PROTOCOL 1.8).

joiner                     member
  Knock              →
                     ←     Welcome, RosterNews …   or Sorry

A node that is already a member sends `Heads` instead, and gets only the `RosterNews`, or `Sorry`.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.members import folded_name
from meshpacs.common.structs import Frozen, Secret
from meshpacs.mesh.membership.authentication import HandshakeRefused
from meshpacs.mesh.membership.grants import Grant, admit, verify_redemption
from meshpacs.mesh.membership.invite import Invite
from meshpacs.mesh.membership.keys import Identity, SignedBody, read_chain
from meshpacs.mesh.membership.node_record import read_record
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.protocol.codec import pack, unpack
from meshpacs.mesh.protocol.messages import (
    Heads,
    Knock,
    Message,
    RosterItems,
    RosterNews,
    Sorry,
    Welcome,
)
from meshpacs.mesh.transport.link import Link, unexpected_message

NEWS_MESSAGES = 1_000
"""Maximum `RosterNews` that a joiner reads: 250 MB, more than the largest roster has."""

NAME_TAKEN = "A member already has this name."
"""The reason in `Sorry` that a joiner recognises."""


class NameTaken(Unavailable):
    """The joiner was not admitted, because a member has its name."""


class JoinResult(Frozen):
    """The data that a new member must store."""

    secret: Secret[bytes]
    roster: Roster


async def request_to_join(
    link: Link, invite: Invite, identity: Identity, record: bytes, *, needs_free_name: bool = False
) -> JoinResult:
    """Request admission; `record` is this node's first node record.

    Store the identity durably before. Then the request can be repeated after a crash, and gets the
    same answer.

    Raises:
        Unavailable: the member has refused the request, or the link is lost.
        PeerFault: the answer is invalid.
    """
    statement = identity.chain[0]
    redemption = invite.redeem(statement)
    await link.send(Knock(pack(invite.granted), statement, redemption, record, needs_free_name))
    reply = await link.receive()
    _raise_if_refused(reply)
    if not isinstance(reply, Welcome):
        raise unexpected_message(reply)
    roster = Roster(invite.mesh)
    items = await _receive_roster(link, await link.receive())
    roster.merge(items.entries, items.admissions, items.records)
    roster.merge(admissions=(reply.admission,), records=(record,))
    if identity.node not in roster.members():
        raise PeerFault(
            f"The member {short(link.peer)} has accepted this node, but its roster says: "
            f"{roster.exclusion_reason(identity.node)}"
        )
    return JoinResult(reply.mesh_secret, roster)


async def request_roster(link: Link, heads: Heads) -> RosterItems:
    """Request the roster for a node that is already a member. The items are not verified yet.

    Raises:
        Unavailable: the member has refused the request, or the link is lost.
        PeerFault: the answer is invalid.
    """
    await link.send(heads)
    reply = await link.receive()
    _raise_if_refused(reply)
    return await _receive_roster(link, reply)


def _raise_if_refused(reply: Message) -> None:
    if reply == Sorry(NAME_TAKEN):
        raise NameTaken(NAME_TAKEN)
    if isinstance(reply, Sorry):
        raise Unavailable(
            "The mesh does not admit this node: {reason}", "Ask whoever sent the invite."
        ).format(reason=reply.reason)


async def _receive_roster(link: Link, first: Message) -> RosterItems:
    """Collect the items of a series of `RosterNews`, of which `first` has been received."""
    entries: list[bytes] = []
    admissions: list[bytes] = []
    records: list[bytes] = []
    for number in range(NEWS_MESSAGES):
        news = first if number == 0 else await link.receive()
        if not isinstance(news, RosterNews):
            raise unexpected_message(news)
        entries += news.entries
        admissions += news.admissions
        records += news.records
        if news.last:
            break
    return RosterItems(tuple(entries), tuple(admissions), tuple(records))


async def answer_join_request(
    link: Link, roster: Roster, admitting: Callable[[Knock], Awaitable[tuple[Welcome, RosterItems]]]
) -> None:
    """Answer the request on a join link.

    `admitting` calls `admit_joiner`, stores the news durably, and returns the `Welcome` and the
    whole roster.

    Raises:
        Unavailable: the link is lost.
        PeerFault: the joiner broke the protocol, or was refused and got the reason.
    """
    message = await link.receive()
    if isinstance(message, Heads):
        if reason := roster.exclusion_reason(link.peer):
            await link.send(Sorry(reason))
            raise HandshakeRefused(reason)
        await _send_roster(link, roster.everything())
        return
    if not isinstance(message, Knock):
        raise unexpected_message(message)
    admitted: tuple[Welcome, RosterItems] | MeshError
    try:
        admitted = await admitting(message)
    except MeshError as error:
        admitted = error
    if isinstance(admitted, MeshError):  # outside `except`: a cancellation keeps the error
        await link.send(Sorry(admitted.what))
        raise admitted
    welcome, everything = admitted
    await link.send(welcome)
    await _send_roster(link, everything)


async def _send_roster(link: Link, everything: RosterItems) -> None:
    for news in everything.messages():
        await link.send(news)
    # The joiner closes the link once it has read everything.
    with suppress(Unavailable):
        raise unexpected_message(await link.receive())


def is_name_taken(name: str, roster: Roster, own: NodeId) -> bool:
    """Whether a member other than `own` has this name, ignoring case, width and spaces."""
    others = (member for node, member in roster.members().items() if node != own)
    return folded_name(name) in (folded_name(member.name) for member in others)


def admit_joiner(
    message: Knock,
    *,
    roster: Roster,
    identity: Identity,
    secret: bytes,
    joiner: NodeId,
    invite: bytes,
    at_s: int,
) -> tuple[Welcome, RosterItems]:
    """Verify a request and admit the joiner. Return the answer and the roster's new items.

    The handshake has proven `joiner` and `invite`. `at_s` is the present Unix time.

    Raises:
        PeerFault: the request is refused. The joiner gets the message.
    """
    granted = unpack(SignedBody, message.grant)
    grant = unpack(Grant, granted.body)
    keys = read_chain((message.statement,))
    if grant.invite != invite or keys.node != joiner:
        raise HandshakeRefused("The request's invite or node differs from that of the handshake.")
    if not verify_redemption(grant, roster.mesh, message.statement, message.redemption):
        raise HandshakeRefused("The key statement is not signed with the invite.")
    reason = roster.grant_error(granted, at_s)
    used = roster.redeemers(invite)
    if reason:
        raise HandshakeRefused(reason)
    if used and used != (joiner,):
        raise HandshakeRefused("The invite was already used.")
    if message.needs_free_name:
        name = read_record(message.record, roster.mesh).record.name
        if is_name_taken(name, roster, joiner):
            raise HandshakeRefused(NAME_TAKEN)
    if not used:
        admission = admit(
            identity,
            roster.mesh,
            grant=message.grant,
            statement=message.statement,
            redemption=message.redemption,
            at_s=at_s,
        )
        news = roster.merge(admissions=(admission,))
    else:
        admission = roster.admissions_of(joiner)[0]
        news = RosterItems()
    reason = roster.exclusion_reason(joiner)
    if reason:
        raise HandshakeRefused(reason)
    record = roster.merge(records=(message.record,) if message.record else ())
    return Welcome(secret, admission), RosterItems(news.entries, news.admissions, record.records)
