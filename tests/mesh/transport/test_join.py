"""Joining by any member, with one invite for one node, over loopback."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.authentication import Authenticator, Proof
from meshpacs.mesh.membership.founder_chains import Founder, Revoke
from meshpacs.mesh.membership.invite import Invite
from meshpacs.mesh.membership.keys import Identity, SignedBody
from meshpacs.mesh.membership.node_record import write_record
from meshpacs.mesh.protocol.codec import encode, pack
from meshpacs.mesh.protocol.messages import (
    Got,
    Knock,
    LinkPurpose,
    Message,
    Ping,
    RosterItems,
    RosterNews,
    Sorry,
    Welcome,
)
from meshpacs.mesh.transport.dialer import dial_invite
from meshpacs.mesh.transport.join import (
    JoinResult,
    admit_joiner,
    answer_join_request,
    request_to_join,
)
from meshpacs.mesh.transport.link import Link
from tests.mesh.membership.sample_mesh import (
    NOW_S,
    SECRET,
    Mesh,
    entropy,
    founder,
    identity,
    mesh_of,
)
from tests.mesh.transport.running_listener import RunningListener, authenticator, running_listener


@asynccontextmanager
async def admitting(
    member: Authenticator,
) -> AsyncIterator[tuple[RunningListener, list[MeshError]]]:
    """A member that admits joiners, and the errors in that."""
    errors: list[MeshError] = []

    async def serve(link: Link) -> None:
        async def admit(message: Knock) -> tuple[Welcome, RosterItems]:
            welcome, _ = admit_joiner(
                message,
                roster=member.roster,
                identity=member.identity,
                secret=SECRET,
                joiner=link.peer,
                invite=link.invite,
                at_s=NOW_S,
            )
            return welcome, member.roster.everything()

        try:
            await answer_join_request(link, member.roster, admit)
        except MeshError as error:
            errors.append(error)
        await link.aclose()

    async with running_listener(member, serve) as listener:
        yield listener, errors


def record(mesh: Mesh, node: Identity, name: str) -> bytes:
    return write_record(node, mesh.mesh, number=1, name=name, addresses=(), version="1.0")


async def join(
    listener: RunningListener, mesh: Mesh, invite: Invite, joiner: Identity, name: str
) -> JoinResult:
    link = await dial_invite(replace(invite, addresses=(listener.address,)), joiner, "1.0")
    assert link.purpose is LinkPurpose.JOIN
    try:
        return await request_to_join(link, invite, joiner, record(mesh, joiner, name))
    finally:
        await link.aclose()


async def test_a_node_joins_by_the_founders_node() -> None:
    mesh = mesh_of()
    bert = identity("bert")
    async with admitting(authenticator(mesh.anna, mesh.roster)) as (listener, errors):
        joined = await join(listener, mesh, mesh.invite(role=Role.RELAY), bert, "Bert")
    assert joined.secret == SECRET
    assert joined.roster.heads() == mesh.roster.heads()
    member = mesh.roster.members()[bert.node]
    assert (member.name, member.role) == ("Bert", Role.RELAY)
    assert not errors
    assert SECRET.hex() not in repr(joined)
    assert repr(SECRET) not in repr(joined)


async def test_a_node_joins_by_a_member_that_joined_itself() -> None:
    mesh = mesh_of("bert")
    carl = mesh.admitted("carl", by=identity("bert"))
    mesh.decide(Founder(founder("second").public))
    invite = mesh.invite(by=founder("second"))
    dora = identity("dora")
    async with admitting(authenticator(carl, mesh.copy())) as (listener, _):
        joined = await join(listener, mesh, invite, dora, "Dora")
    assert dora.node in joined.roster.members()
    assert len(joined.roster.members()) == 4


async def test_a_repeated_request_of_one_node_gets_the_same_answer() -> None:
    mesh = mesh_of()
    invite, bert = mesh.invite(), identity("bert")
    async with admitting(authenticator(mesh.anna, mesh.roster)) as (listener, _):
        first = await join(listener, mesh, invite, bert, "Bert")
        again = await join(listener, mesh, invite, bert, "Bert")
    assert first.roster.heads() == again.roster.heads()
    assert len(mesh.roster.admissions_of(bert.node)) == 1


async def test_a_second_node_with_the_same_invite_is_refused() -> None:
    mesh = mesh_of()
    invite = mesh.invite()
    async with admitting(authenticator(mesh.anna, mesh.roster)) as (listener, _):
        await join(listener, mesh, invite, identity("bert"), "Bert")
        with pytest.raises(Unavailable, match="does not respond to this invite") as error:
            await join(listener, mesh, invite, identity("carl"), "Carl")
        assert "was already used" in (await listener.refusals.receive()).what
    assert "Ask for a new invite" in error.value.mend
    assert identity("carl").node not in mesh.roster.members()


async def test_nodes_that_joined_with_one_invite_during_a_partition_are_suspended() -> None:
    mesh = mesh_of("bert")
    invite = mesh.invite()
    apart = mesh.copy()
    async with admitting(authenticator(mesh.anna, mesh.roster)) as (listener, _):
        await join(listener, mesh, invite, identity("carl"), "Carl")
    async with admitting(authenticator(identity("bert"), apart)) as (listener, _):
        await join(listener, mesh, invite, identity("dora"), "Dora")
    other = apart.everything()
    mesh.roster.merge(other.entries, other.admissions, other.records)
    assert set(mesh.roster.state.suspended) == {identity("carl").node, identity("dora").node}


async def test_of_two_simultaneous_requests_with_one_invite_the_second_gets_the_reason() -> None:
    mesh = mesh_of()
    invite = mesh.invite()
    async with admitting(authenticator(mesh.anna, mesh.roster)) as (listener, errors):
        reachable = replace(invite, addresses=(listener.address,))
        links = [await dial_invite(reachable, identity(name), "1.0") for name in ("bert", "carl")]
        await request_to_join(
            links[0], invite, identity("bert"), record(mesh, identity("bert"), "Bert")
        )
        with pytest.raises(Unavailable, match="The invite was already used"):
            await request_to_join(links[1], invite, identity("carl"), b"")
        for link in links:
            await link.aclose()
    assert [fault.what for fault in errors] == ["The invite was already used."]


# ---------------------------------------------------------------- what a member refuses


def join_request(mesh: Mesh, invite: Invite, joiner: Identity) -> Knock:
    statement = joiner.chain[0]
    return Knock(pack(invite.granted), statement, invite.redeem(statement))


def admit_directly(
    mesh: Mesh, message: Knock, joiner: Identity, invite: Invite, at_s: int = NOW_S
) -> None:
    admit_joiner(
        message,
        roster=mesh.roster,
        identity=mesh.anna,
        secret=SECRET,
        joiner=joiner.node,
        invite=invite.public,
        at_s=at_s,
    )


def test_an_invalid_request_is_refused_with_the_reason() -> None:
    mesh = mesh_of()
    bert, carl = identity("bert"), identity("carl")
    invite, other = mesh.invite("one"), mesh.invite("other")
    good = join_request(mesh, invite, bert)
    for message, joiner, link_invite, reason in (
        (good, carl, invite, "invite or node differs"),
        (good, bert, other, "invite or node differs"),
        (replace(good, redemption=bytes(64)), bert, invite, "not signed with the invite"),
    ):
        with pytest.raises(PeerFault, match=reason):
            admit_directly(mesh, message, joiner, link_invite)
    with pytest.raises(PeerFault, match="had expired"):
        admit_directly(mesh, good, bert, invite, at_s=invite.expires_s + 1)
    unsigned = pack(SignedBody(invite.granted.body, bytes(64)))
    with pytest.raises(PeerFault, match="not signed by the founder"):
        admit_directly(mesh, replace(good, grant=unsigned), bert, invite)
    with pytest.raises(PeerFault):
        admit_directly(mesh, replace(good, statement=b""), bert, invite)
    assert bert.node not in mesh.roster.members()
    admit_directly(mesh, good, bert, invite)
    assert bert.node in mesh.roster.members()


def test_a_revoked_node_is_not_admitted_by_a_new_invite() -> None:
    mesh = mesh_of("bert")
    bert, invite = identity("bert"), mesh.invite("new")
    mesh.decide(Revoke(bert.node))
    with pytest.raises(PeerFault, match="was revoked"):
        admit_directly(mesh, join_request(mesh, invite, bert), bert, invite)


# ---------------------------------------------------------------- invalid messages


async def error_after(mesh: Mesh, *replies: Message) -> MeshError:
    """The joiner's error if a member answers its request with these messages."""

    async def serve(link: Link) -> None:
        await link.receive()
        for reply in replies:
            await link.send(reply)
        await link.aclose()

    async with running_listener(authenticator(mesh.anna, mesh.roster), serve) as listener:
        with pytest.raises(MeshError) as error:
            await join(listener, mesh, mesh.invite(), identity("bert"), "Bert")
        return error.value


async def test_a_joiner_accepts_only_a_roster_in_which_it_is_a_member() -> None:
    mesh = mesh_of()
    other = mesh_of(name="Südwind").roster.everything()
    welcome = Welcome(SECRET, b"")
    whole = mesh.roster.everything()
    for replies, fault in (
        ((Sorry("Not today."),), "Not today."),
        ((Ping(1),), "An unexpected Ping came."),
        ((welcome, Ping(1)), "An unexpected Ping came."),
        ((welcome,), "closed the link"),
        ((welcome, RosterNews((), (), ())), "its roster says"),
        ((welcome, RosterNews(other.entries, other.admissions, ())), "its roster says"),
        ((welcome, RosterNews(whole.entries, whole.admissions, ())), "its roster says"),
    ):
        assert fault in str(await error_after(mesh, *replies))


async def test_a_member_accepts_one_request_and_nothing_else() -> None:
    mesh = mesh_of()
    invite, bert = mesh.invite(), identity("bert")
    async with admitting(authenticator(mesh.anna, mesh.roster)) as (listener, errors):
        reachable = replace(invite, addresses=(listener.address,))
        link = await dial_invite(reachable, bert, "1.0")
        await link.send(Got(1))
        with pytest.raises(Unavailable):
            await link.receive()
        await link.aclose()
        link = await dial_invite(reachable, bert, "1.0")
        await request_to_join(link, invite, bert, record(mesh, bert, "Bert"))
        await link.send(join_request(mesh, invite, bert))
        with pytest.raises(Unavailable):
            await link.receive()
        await link.aclose()
    assert [fault.what for fault in errors] == [
        "An unexpected Got came.",
        "An unexpected Knock came.",
    ]


async def test_a_large_roster_is_sent_in_several_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    mesh = mesh_of(*(f"node {number}" for number in range(12)))
    sizes: list[int] = []
    whole = RosterItems.messages

    def small(news: RosterItems, most_bytes: int = 3000) -> tuple[RosterNews, ...]:
        messages = whole(news, most_bytes)
        sizes.append(len(messages))
        return messages

    monkeypatch.setattr(RosterItems, "messages", small)
    async with admitting(authenticator(mesh.anna, mesh.roster)) as (listener, _):
        joined = await join(listener, mesh, mesh.invite(), identity("bert"), "Bert")
    assert sizes[0] >= 5
    assert joined.roster.heads() == mesh.roster.heads()


# ---------------------------------------------------------------- proofs of membership


async def error_with_proof(mesh: Mesh, change: Callable[[Authenticator], None]) -> str:
    """The joiner's error if a member's proof is changed."""
    member = authenticator(mesh.anna, mesh.roster)
    change(member)
    async with running_listener(member) as listener:
        with pytest.raises(PeerFault) as error:
            await join(listener, mesh, mesh.invite(), identity("bert"), "Bert")
        await listener.refusals.receive()
    return error.value.what


async def test_a_joiner_refuses_an_invalid_proof() -> None:
    mesh = mesh_of("carl")
    proof = mesh.roster.proof(mesh.anna.node)

    def with_proof(chain: tuple[bytes, ...], news: RosterItems) -> Callable[[Authenticator], None]:
        packed = pack(Proof(chain, news.entries, news.admissions, news.records))
        return lambda member: setattr(member, "proof", lambda: packed)

    anna, carl = mesh.anna, identity("carl")
    for change in (
        with_proof(carl.chain, mesh.roster.proof(carl.node)),
        with_proof(anna.chain, RosterItems()),
        with_proof(anna.rotated(entropy("anna 2", 64)).chain, proof),
    ):
        assert "does not have the keys" in await error_with_proof(mesh, change)
    revoked = mesh.copy()
    revoked.merge([mesh.decide(Revoke(anna.node))])
    everything = revoked.everything()
    assert "cannot prove that it is a member" in await error_with_proof(
        mesh_of("carl"), with_proof(anna.chain, everything)
    )


async def test_the_proof_must_include_the_founder_in_the_invite() -> None:
    mesh = mesh_of()
    mesh.decide(Founder(founder("second").public))
    invite = mesh.invite(by=founder("second"))
    member = authenticator(mesh.anna, mesh.roster)
    before = mesh_of().roster.proof(mesh.anna.node)
    packed = pack(Proof(mesh.anna.chain, before.entries, before.admissions, before.records))
    setattr(member, "proof", lambda: packed)  # noqa: B010
    async with running_listener(member) as listener:
        with pytest.raises(PeerFault, match="cannot prove"):
            await join(listener, mesh, invite, identity("bert"), "Bert")
        await listener.refusals.receive()


@pytest.mark.parametrize("lie", ["keys", "tag", "purpose"])
async def test_a_joiner_that_contradicts_its_first_message_is_refused(
    lie: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    mesh = mesh_of()
    bert = identity("bert")
    if lie == "keys":
        bert.link = identity("carl").link
    elif lie == "tag":
        monkeypatch.setattr("meshpacs.mesh.transport.handshake.join_tag", lambda *_: bytes(32))
    else:
        monkeypatch.setattr(
            "meshpacs.mesh.transport.handshake.encode",
            lambda message: encode(replace(message, purpose=int(LinkPurpose.BULK))),
        )
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        with pytest.raises(MeshError):
            await join(listener, mesh, mesh.invite(), bert, "Bert")
        reason = (await listener.refusals.receive()).what
    assert {
        "keys": "but has different keys",
        "tag": "does not match its first message",
        "purpose": "a purpose other than joining",
    }[lie] in reason
