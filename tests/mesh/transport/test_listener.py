"""Dialer, listener and handshake between members, over loopback."""

import socket
from typing import NoReturn

import pytest
import structlog.testing
import trio
import trio.testing

from meshpacs.common.addresses import parse_address
from meshpacs.common.errors import LocalFault, MeshError, PeerFault, Unavailable
from meshpacs.common.members import Member, Role
from meshpacs.mesh.membership.authentication import Authenticator
from meshpacs.mesh.membership.keys import Identity
from meshpacs.mesh.protocol.codec import encode
from meshpacs.mesh.protocol.messages import Chunk, Hello, LinkPurpose, Ping, Pong, RosterItems
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.mesh.transport.encrypted_stream import EncryptedStream
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.listener import Listener
from testbed.nodes import free_ports
from tests.mesh.membership.sample_mesh import NOW_S, SECRET, entropy, identity, mesh_of
from tests.mesh.transport.running_listener import authenticator, link_ends, running_listener


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


@pytest.mark.parametrize("purpose", [LinkPurpose.CONTROL, LinkPurpose.DIRECT, LinkPurpose.BULK])
async def test_both_ends_of_a_link_know_peer_and_purpose(purpose: LinkPurpose) -> None:
    mesh = mesh_of("bert")
    bert = authenticator(identity("bert"), mesh.copy(), boot=11)
    async with running_listener(authenticator(mesh.anna, mesh.roster, boot=7)) as listener:
        async with link_ends(bert, listener, purpose) as (ours, theirs):
            assert (ours.peer, theirs.peer) == (mesh.anna.node, bert.identity.node)
            assert ours.purpose is theirs.purpose is purpose
            assert (ours.boot, theirs.boot) == (7, 11)
            assert (ours.outbound, theirs.outbound) == (True, False)
            assert ours.version == theirs.version == "1.0"
            assert ours.address == listener.address
            assert theirs.address.startswith("127.0.0.1:")
            assert ours.invite == theirs.invite == b""
        assert not listener.refused


async def test_a_control_link_carries_messages_both_ways() -> None:
    mesh = mesh_of("bert")
    bert = authenticator(identity("bert"), mesh.copy())
    async with (
        running_listener(authenticator(mesh.anna, mesh.roster)) as listener,
        link_ends(bert, listener, LinkPurpose.CONTROL) as (ours, theirs),
        trio.open_nursery() as nursery,
    ):

        async def pong(_message: object) -> None:
            theirs.post(Pong(1, 2))

        async def done(message: object) -> None:
            assert message == Pong(1, 2)
            ours.close("done")
            theirs.close("done")

        nursery.start_soon(theirs.run, pong)
        ours.post(Ping(1))
        await ours.run(done)


async def test_only_bulk_links_accept_frames_of_a_leaf() -> None:
    mesh = mesh_of("bert")
    bert = authenticator(identity("bert"), mesh.copy())
    chunk = Chunk(1, bytes(32), 0, entropy("chunk", 1 << 20))  # type: ignore[arg-type]
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        async with (
            link_ends(bert, listener, LinkPurpose.BULK) as (ours, theirs),
            trio.open_nursery() as n,
        ):
            n.start_soon(ours.send, chunk)
            assert (await theirs.receive()) == chunk
        async with (
            link_ends(bert, listener, LinkPurpose.DIRECT) as (ours, theirs),
            trio.open_nursery() as n,
        ):
            n.start_soon(ours.send, chunk)
            with pytest.raises(PeerFault, match="the limit is 524288"):
                await theirs.receive()
            n.cancel_scope.cancel()


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6 loopback")
async def test_a_listener_accepts_ipv4_and_ipv6() -> None:
    mesh = mesh_of("bert")
    dialer = Dialer(authenticator(identity("bert"), mesh.copy()))
    send, links = trio.open_memory_channel[Link](10)

    async def on_link(link: Link) -> None:
        await send.send(link)

    listener = Listener(authenticator(mesh.anna, mesh.roster), on_link)
    addresses = await listener.listen(["127.0.0.1:0", "[::1]:0"])
    assert [parse_address(address)[0] for address in addresses] == ["127.0.0.1", "::1"]
    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        for address in addresses:
            member = Member(mesh.anna.node, "anna", Role.MEMBER, (address,))
            link = await dialer(member, LinkPurpose.DIRECT)
            assert link.address == address
            assert (await links.receive()).peer == identity("bert").node
            await link.aclose()
        nursery.cancel_scope.cancel()


async def test_a_port_in_use_is_reported_and_nothing_stays_open() -> None:
    mesh = mesh_of()

    async def on_link(_link: Link) -> None: ...

    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        second = Listener(authenticator(mesh.anna, mesh.roster), on_link)
        with pytest.raises(LocalFault, match=f"served on {listener.address}"):
            await second.listen(["127.0.0.1:0", listener.address])
        assert not second._listeners
    with pytest.raises(LocalFault, match="no port"):
        await second.listen(["127.0.0.1"])


def closed_port() -> str:
    """An address of this host at which nobody listens."""
    return f"127.0.0.1:{free_ports(1)[0]}"


async def test_the_next_address_is_tried_when_one_fails() -> None:
    mesh = mesh_of("bert")
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        member = listener.member_at(closed_port(), listener.address)
        link = await Dialer(authenticator(identity("bert"), mesh.copy()))(
            member, LinkPurpose.CONTROL
        )
        assert link.address == listener.address
        await link.aclose()


async def test_an_address_that_does_not_answer_does_not_delay_the_next(
    autojump_clock: trio.testing.MockClock,
) -> None:
    mesh = mesh_of("bert")
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    silent = f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    dialer = Dialer(authenticator(identity("bert"), mesh.copy()))
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener, listeners[0]:
        autojump_clock.autojump_threshold = 0.2  # the sockets are real, only the waiting is not
        began = trio.current_time()
        link = await dialer(listener.member_at(silent, listener.address), LinkPurpose.CONTROL)
        assert link.address == listener.address
        assert trio.current_time() - began < 5
        await link.aclose()
        with pytest.raises(Unavailable, match=f"{silent} did not answer within 10 s"):
            await dialer(listener.member_at(silent), LinkPurpose.CONTROL)


class NoNames(trio.abc.HostnameResolver):
    """A resolver that knows no name, so that no test sends a DNS query."""

    async def getaddrinfo(self, *_args: object, **_options: object) -> NoReturn:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    async def getnameinfo(self, *_args: object) -> NoReturn:
        raise NotImplementedError


async def test_an_unreachable_member_is_reported_with_all_addresses_and_causes() -> None:
    trio.socket.set_custom_hostname_resolver(NoNames())
    mesh = mesh_of("bert")
    dialer = Dialer(authenticator(identity("bert"), mesh.copy()))
    one, other = closed_port(), closed_port()
    with pytest.raises(Unavailable) as told:
        await dialer(Member(mesh.anna.node, "anna", Role.MEMBER, (one, other)), LinkPurpose.CONTROL)
    assert f"{one} cannot be reached: Connection refused." in told.value.what
    assert other in told.value.what
    assert "firewall" in told.value.mend
    with pytest.raises(Unavailable, match="No address of anna is known"):
        await dialer(Member(mesh.anna.node, "anna", Role.MEMBER, ()), LinkPurpose.CONTROL)
    nowhere = Member(mesh.anna.node, "anna", Role.MEMBER, ("does-not-exist.invalid:1",))
    with pytest.raises(Unavailable, match=r"cannot be reached: .*known"):
        await dialer(nowhere, LinkPurpose.CONTROL)
    with pytest.raises(Unavailable, match="has no port"):
        await dialer(Member(mesh.anna.node, "anna", Role.MEMBER, ("nowhere",)), LinkPurpose.CONTROL)


@pytest.mark.parametrize("host", ["a..b", "x" * 64])
async def test_an_invalid_host_name_is_reported(host: str) -> None:
    mesh = mesh_of("bert")
    member = Member(mesh.anna.node, "Anna", Role.MEMBER, (f"{host}:7117",))
    with pytest.raises(Unavailable, match="not a name that can be resolved"):
        await Dialer(authenticator(identity("bert"), mesh.copy()))(member, LinkPurpose.CONTROL)


async def test_an_answer_by_another_node_is_reported_before_other_errors() -> None:
    mesh = mesh_of("bert", "carl")

    class Impostor(Authenticator):
        """Carl, who answers instead of Anna."""

        def check_claim(self, payload, ephemeral):  # type: ignore[no-untyped-def]
            self.identity = mesh.anna
            claim = super().check_claim(payload, ephemeral)
            self.identity = identity("carl")
            return claim

    impostor = Impostor(
        identity("carl"), mesh.copy(), SECRET, boot=1, version="1.0", wall_s=lambda: NOW_S
    )
    async with running_listener(impostor) as listener:
        member = Member(mesh.anna.node, "anna", Role.MEMBER, (closed_port(), listener.address))
        with pytest.raises(PeerFault, match="answered instead of"):
            await Dialer(authenticator(identity("bert"), mesh.copy()))(member, LinkPurpose.CONTROL)
        await listener.refusals.receive()


# ---------------------------------------------------------------- checks against the roster


async def test_an_unknown_member_is_accepted_by_its_admission() -> None:
    mesh = mesh_of("bert")
    behind = mesh.copy()
    carl = mesh.admitted("carl", by=identity("bert"))
    learnt: list[RosterItems] = []
    knowing = Authenticator(
        mesh.anna, behind, SECRET, boot=1, version="1.0", wall_s=lambda: NOW_S,
        learnt=learnt.append,
    )  # fmt: skip
    dialling = authenticator(carl, mesh.roster)
    async with running_listener(knowing) as listener:
        for _ in range(2):
            async with link_ends(dialling, listener, LinkPurpose.CONTROL) as (_, theirs):
                assert theirs.peer == carl.node
    assert [len(news.admissions) for news in learnt] == [1]
    assert carl.node in behind.members()


async def test_the_third_node_with_one_invite_is_refused_and_changes_nothing() -> None:
    mesh = mesh_of("bert")
    elsewhere, twice = mesh.copy(), mesh.invite("twice")
    for name in ("emil", "fritz"):
        mesh.take(mesh.roster.merge(admissions=[mesh.admission(identity(name), twice)]))
    elsewhere.merge(admissions=[mesh.admission(identity("dora"), twice)])
    heads = mesh.roster.heads()
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        with pytest.raises(Unavailable):
            await Dialer(authenticator(identity("dora"), elsewhere))(
                listener.member(), LinkPurpose.CONTROL
            )
        assert "not a member of this mesh" in (await listener.refusals.receive()).what
    assert mesh.roster.heads() == heads


async def test_a_member_is_accepted_if_the_admitting_member_is_unknown() -> None:
    mesh = mesh_of("bert")
    behind = mesh.copy()
    dora = mesh.admitted("dora", by=mesh.admitted("carl", by=identity("bert")))
    async with (
        running_listener(authenticator(mesh.anna, behind)) as listener,
        link_ends(authenticator(dora, mesh.roster), listener, LinkPurpose.CONTROL) as (_, theirs),
    ):
        assert theirs.peer == dora.node


async def test_replaced_keys_are_refused_once_the_new_ones_are_known() -> None:
    mesh = mesh_of("bert")
    bert = identity("bert")
    later = bert.rotated(entropy("bert 2", 64))
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        async with link_ends(authenticator(later, mesh.copy()), listener, LinkPurpose.CONTROL) as (
            _,
            theirs,
        ):
            assert theirs.peer == bert.node
        mesh.record(later, "bert")
        with pytest.raises(Unavailable):
            await Dialer(authenticator(bert, mesh.copy(), boot=8))(
                listener.member(), LinkPurpose.CONTROL
            )
        assert "keys that it has replaced" in (await listener.refusals.receive()).what


async def test_public_keys_without_the_private_ones_are_refused() -> None:
    mesh = mesh_of("bert")

    bert = identity("bert")
    thief = Identity.unpack(bert.pack())
    thief.link = identity("thief").link
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        with pytest.raises(Unavailable):
            await Dialer(authenticator(thief, mesh.copy()))(listener.member(), LinkPurpose.CONTROL)
        assert "but has different keys" in (await listener.refusals.receive()).what


async def test_a_dialer_that_claims_to_be_this_node_is_refused() -> None:
    mesh = mesh_of()
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        with pytest.raises(Unavailable):
            await Dialer(authenticator(mesh.anna, mesh.copy()))(
                listener.member(), LinkPurpose.CONTROL
            )
        assert "claims to be this node" in (await listener.refusals.receive()).what


# ---------------------------------------------------------------- Hello


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (Hello(LinkPurpose.JOIN, 7, ""), "unknown purpose"),
        (Hello(99, 7, ""), "unknown purpose"),
        (Hello(LinkPurpose.CONTROL, 8, ""), "two different boot numbers"),
        (Hello(LinkPurpose.CONTROL, 7, "\x1b[31m"), "version that cannot be shown"),
        (Ping(1), "came instead of a Hello"),
    ],
)
async def test_an_invalid_hello_ends_the_link(
    hello: Hello | Ping, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    mesh = mesh_of("bert")
    async with running_listener(authenticator(mesh.anna, mesh.roster)) as listener:
        monkeypatch.setattr(
            "meshpacs.mesh.transport.handshake.encode",
            lambda message: encode(hello if message.purpose == LinkPurpose.CONTROL else message),
        )
        with pytest.raises(MeshError):
            await Dialer(authenticator(identity("bert"), mesh.copy(), boot=7))(
                listener.member(), LinkPurpose.CONTROL
            )
        assert reason in (await listener.refusals.receive()).what


@pytest.mark.parametrize("dialer_prefers", [True, False])
@pytest.mark.parametrize("listener_prefers", [True, False])
async def test_a_link_uses_aes_if_both_sides_prefer_it(
    dialer_prefers: bool, listener_prefers: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    preferences = iter((dialer_prefers, listener_prefers))
    monkeypatch.setattr(
        "meshpacs.mesh.transport.handshake.is_aes_faster", lambda: next(preferences)
    )
    changed: list[EncryptedStream] = []
    use_aes = EncryptedStream.use_aes
    monkeypatch.setattr(
        EncryptedStream, "use_aes", lambda stream: (changed.append(stream), use_aes(stream))
    )
    mesh = mesh_of("bert")
    bert = authenticator(identity("bert"), mesh.copy())
    async with (
        running_listener(authenticator(mesh.anna, mesh.roster)) as listener,
        link_ends(bert, listener, LinkPurpose.BULK) as (ours, theirs),
    ):
        await theirs.send(Ping(1))
        assert await ours.receive() == Ping(1)
        await ours.send(Ping(2))
        assert await theirs.receive() == Ping(2)
    assert len(changed) == (2 if dialer_prefers and listener_prefers else 0)


async def test_a_hello_with_another_purpose_ends_the_link(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mesh = mesh_of("bert")
    async with running_listener(authenticator(mesh.anna, mesh.roster, boot=1)) as listener:
        monkeypatch.setattr(
            "meshpacs.mesh.transport.handshake.encode",
            lambda hello: encode(Hello(2, 1, "") if hello.boot == 1 else hello),
        )
        with pytest.raises(PeerFault, match="another purpose"):
            await Dialer(authenticator(identity("bert"), mesh.copy(), boot=7))(
                listener.member(), LinkPurpose.CONTROL
            )


# ---------------------------------------------------------------- the listener


async def test_an_error_while_serving_one_link_does_not_end_others() -> None:
    mesh = mesh_of("bert")
    bert = authenticator(identity("bert"), mesh.copy())

    async def faulty(_link: Link) -> None:
        raise ZeroDivisionError

    async with running_listener(authenticator(mesh.anna, mesh.roster), faulty) as listener:
        with structlog.testing.capture_logs() as logs:
            for _ in range(2):
                link = await Dialer(bert)(listener.member(), LinkPurpose.CONTROL)
                with pytest.raises(Unavailable):
                    await link.run(lambda _message: trio.sleep(0))
        assert [entry["event"] for entry in logs] == ["link_failed"] * 2


async def test_refusals_are_logged_by_default() -> None:
    mesh = mesh_of()

    async def on_link(_link: Link) -> None: ...

    listener = Listener(authenticator(mesh.anna, mesh.roster), on_link)
    (address,) = await listener.listen(["127.0.0.1:0"])
    with structlog.testing.capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            await nursery.start(listener.run)
            host, port = parse_address(address)
            async with await trio.open_tcp_stream(host, port) as stream:
                await stream.send_all(b"GET /")
                assert await stream.receive_some(1) == b""
            nursery.cancel_scope.cancel()
    (entry,) = logs
    assert (entry["event"], entry["log_level"]) == ("dialer_refused", "info")
    assert entry["reason"].startswith("The dialer does not use this protocol")
