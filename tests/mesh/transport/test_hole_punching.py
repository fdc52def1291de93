"""Members behind routers connect straight through them, or else by the relay (PROTOCOL 14.8)."""

import errno
import ipaddress
import math
import socket

import pytest
import trio

from meshpacs.common.errors import Unavailable
from meshpacs.mesh.protocol.messages import (
    AcceptCall,
    AwaitCalls,
    Call,
    CallAnswer,
    Called,
    CallResult,
    Cancel,
    LinkPurpose,
)
from meshpacs.mesh.transport import call_handshake, calls, hole_punching
from meshpacs.mesh.transport.dialer import RelayBusy
from meshpacs.mesh.transport.hole_punching import Hole, PublicAddress, Punches, public_address
from meshpacs.mesh.transport.link import Connection
from meshpacs.mesh.transport.relay_quotas import RelayLimits, Traffic
from tests.mesh.transport.test_calls import EAST, MIDDLE, WEST, Members, until_free
from tests.mesh.transport.test_calls import members as members  # noqa: PLC0414 - a fixture

USED_UP = [RelayLimits(connections=0, day_bytes=1 << 30), RelayLimits(connections=4, day_bytes=0)]


class Routers:
    """Takes the place of a punch's dials: two are connected if each names the other's port."""

    def __init__(self) -> None:
        self.dials = 0
        self.rejections = 0.0
        """How many dials are rejected before one passes."""
        self.round_trip_s = 0.0
        self.loses_data = False
        self.far_ends: dict[tuple[int, int], trio.socket.SocketType] = {}

    async def connect_from(self, _family, local, remote) -> trio.SocketStream:
        self.dials += 1
        if self.dials <= self.rejections:
            await trio.sleep(self.round_trip_s)
            raise OSError(errno.ECONNREFUSED, "rejected")
        ports = local[1], remote[1]
        if ports in self.far_ends and not self.loses_data:
            return trio.SocketStream(self.far_ends.pop(ports))
        near, self.far_ends[ports[::-1]] = trio.socket.socketpair()
        return trio.SocketStream(near)


@pytest.fixture
async def routers(monkeypatch):
    """Routers that let punches pass. Loopback counts as public, and a slow host loses no race."""
    created = Routers()
    monkeypatch.setattr(hole_punching, "connect_from", created.connect_from)
    monkeypatch.setattr(hole_punching, "TEST_NETWORK", ipaddress.ip_network("127.0.0.0/8"))
    monkeypatch.setattr(calls, "HEAD_START_S", math.inf)
    yield created
    for end in created.far_ends.values():
        end.close()


@pytest.fixture
def closed_routers(routers: Routers, monkeypatch) -> Routers:
    routers.rejections = math.inf
    monkeypatch.setattr(calls, "HEAD_START_S", 0.01)
    monkeypatch.setattr(call_handshake, "HEAD_START_S", 0.01)
    return routers


async def connect(members: Members, *use) -> Connection:
    """Call from west to east, check that both have the same link, and return its connection."""
    ours, theirs = await members.call(WEST, EAST, *use)
    await ours.send(Cancel(b"from the west..."))
    assert await theirs.receive() == Cancel(b"from the west...")
    assert ours.connection is theirs.connection
    return ours.connection


@pytest.mark.parametrize(
    ("seen", "host"),
    [
        ("11.0.0.1:1024", "11.0.0.1"),
        ("198.19.255.1:1024", "198.19.255.1"),
        ("[::ffff:11.0.0.1]:1024", "11.0.0.1"),
        ("[2a00::1]:1024", "2a00::1"),
    ],
)
def test_a_global_unicast_address_is_public(seen, host):
    assert public_address(seen) == PublicAddress(host, 1024)


@pytest.mark.parametrize("form", ["{}:7117", "[::ffff:{}]:7117"])
def test_no_other_ipv4_address_is_public(form):
    local = "0.0.0.0", "127.0.0.1", "10.0.0.1", "172.16.0.1", "192.168.1.1", "169.254.0.1"
    for host in (*local, "100.64.0.1", "192.0.2.1", "224.0.1.1", "240.0.0.1", "255.255.255.255"):
        assert public_address(form.format(host)) is None, host


def test_no_other_ipv6_address_is_public():
    wrapped = "::10.0.0.1", "64:ff9b::10.0.0.1", "2002:a00:1::1", "2001::1"
    for host in (*wrapped, "::", "::1", "fe80::1", "fec0::1", "fd00::1", "ff0e::1", "2a00::1%1"):
        assert public_address(f"[{host}]:7117") is None, host


@pytest.mark.parametrize(
    "seen", [None, "", "11.0.0.1", "11.0.0.1:1023", "11.0.0.1:65536", "example.org:7117"]
)
def test_a_public_address_is_numeric_and_has_a_port_from_1024(seen):
    assert public_address(seen) is None


async def test_neither_member_dials_an_address_that_is_not_public(members: Members, monkeypatch):
    unused = Routers()
    monkeypatch.setattr(hole_punching, "connect_from", unused.connect_from)
    await members.wait_for_calls(EAST)
    assert await connect(members) is Connection.RELAYED
    assert unused.dials == 0


@pytest.mark.parametrize("rejections", [0, 3])
async def test_a_punched_link_leaves_nothing_at_the_relay(members: Members, routers, rejections):
    routers.rejections = rejections
    await members.wait_for_calls(EAST)
    assert await connect(members) is Connection.PUNCHED
    await until_free(members[MIDDLE].relay)
    assert members[MIDDLE].relay.relayed_bytes == 0


@pytest.mark.parametrize(("round_trip_s", "dials", "took_s"), [(0, 200, 0.2), (0.02, 100, 2)])
async def test_a_punch_dials_only_for_a_moment_and_a_limited_number_of_times(
    closed_routers, autojump_clock, round_trip_s, dials, took_s
):
    closed_routers.round_trip_s = round_trip_s
    hole = Hole(socket.AF_INET, ("127.0.0.1", 2000), PublicAddress("127.0.0.1", 3000))
    with pytest.raises(Unavailable):
        await hole.punch(hole_punching.PUNCH_S)
    assert trio.current_time() == pytest.approx(took_s)
    assert closed_routers.dials == pytest.approx(dials, abs=1)


async def test_a_rejected_dial_is_repeated_without_a_pause(routers, autojump_clock):
    routers.rejections = 3
    routers.round_trip_s = 0.005
    hole = Hole(socket.AF_INET, ("127.0.0.1", 2000), PublicAddress("127.0.0.1", 3000))
    async with await hole.punch(hole_punching.PUNCH_S):
        assert trio.current_time() == pytest.approx(3 * 0.005)


async def test_a_punch_between_ipv4_and_ipv6_fails_at_once(routers, autojump_clock):
    hole = Hole(socket.AF_INET, ("127.0.0.1", 2000), PublicAddress("::1", 3000))
    with pytest.raises(Unavailable):
        await hole.punch(hole_punching.PUNCH_S)
    assert (trio.current_time(), routers.dials) == (0, 0)


async def test_a_call_is_relayed_if_the_direct_handshake_stalls(members, routers, monkeypatch):
    monkeypatch.setattr(calls, "HEAD_START_S", 0.01)
    routers.loses_data = True
    await members.wait_for_calls(EAST)
    assert await connect(members) is Connection.RELAYED
    assert routers.dials == 2


@pytest.mark.parametrize(
    ("traffic", "purpose", "expected"),
    [
        (Traffic.FETCHES, LinkPurpose.BULK, Connection.RELAYED),
        (Traffic.QUERIES, LinkPurpose.DIRECT, Connection.RELAYED),
        (Traffic.QUERIES, LinkPurpose.CONTROL, Connection.PUNCHED),
        (Traffic.COPIES, LinkPurpose.COPIES, Connection.PUNCHED),
    ],
)
async def test_after_two_failures_only_control_links_and_copies_try_again(
    members: Members, closed_routers, monkeypatch, traffic, purpose, expected
):
    members.limits = RelayLimits(connections=16, day_bytes=1 << 30)
    await members.wait_for_calls(EAST)
    for _ in range(2):
        dials = closed_routers.dials
        assert await connect(members) is Connection.RELAYED
        assert closed_routers.dials > dials
    closed_routers.rejections = 0
    monkeypatch.setattr(calls, "HEAD_START_S", math.inf)
    assert await connect(members, traffic, purpose) is expected
    assert await connect(members) is expected, "only a success ends the pause for fetches"


async def test_failures_count_for_one_member_and_ten_minutes(mock_clock):
    punches = Punches(lambda: True)
    punches.note_failure(b"east", 4)
    punches.note_failure(b"east", 6)
    mock_clock.jump(599)
    assert punches.is_paused(b"east")
    assert not punches.has_just_failed(b"west")
    mock_clock.jump(1)
    assert (punches.has_just_failed(b"east"), punches.is_paused(b"east")) == (False, False)


async def test_calls_that_fail_together_do_not_keep_ipv6_from_being_tried():
    punches = Punches(lambda: True)
    for _ in range(3):
        punches.note_failure(b"east", 4)
    assert punches.has_just_failed(b"east")
    assert (punches.is_paused(b"east"), punches.next_version(b"east")) == (False, 6)


@pytest.mark.parametrize(
    ("results", "versions", "is_paused"),
    [
        ([True, False, True], [4, 4, 4], False),
        ([False, True, False, True], [4, 6, 6, 6], False),
        ([False, False], [4, 6], True),
        ([True, False, False, False], [4, 4, 4, 6], True),
    ],
)
async def test_failures_lead_to_the_other_version_of_ip(results, versions, is_paused):
    punches = Punches(lambda: True)
    for has_worked, version in zip(results, versions, strict=True):
        assert not punches.is_paused(b"east")
        assert punches.next_version(b"east") == version
        (punches.note_success if has_worked else punches.note_failure)(b"east", version)
    assert punches.is_paused(b"east") == is_paused


@pytest.mark.parametrize("limits", USED_UP)
async def test_a_relay_at_its_limits_still_passes_addresses_on(members: Members, routers, limits):
    members.limits = limits
    await members.wait_for_calls(EAST)
    assert await connect(members) is Connection.PUNCHED


async def test_the_relays_limit_is_named_if_the_punch_fails_too(members: Members, closed_routers):
    members.limits = USED_UP[1]
    await members.wait_for_calls(EAST)
    with pytest.raises(RelayBusy, match="daily volume"):
        await connect(members)
    assert closed_routers.dials


@pytest.mark.parametrize("name", [WEST, MIDDLE, EAST])
async def test_each_of_the_three_nodes_can_turn_it_off(members: Members, routers, name):
    members.without_punching.add(name)
    await members.wait_for_calls(EAST)
    assert await connect(members) is Connection.RELAYED
    assert routers.dials == 0


@pytest.mark.parametrize("punches", [None, True], ids=["caller does not", "caller does"])
async def test_a_relay_does_not_name_the_address_of_a_member_that_does_not_punch(
    members: Members, punches
):
    waiting = await members.dial_relay(EAST)
    await waiting.send(AwaitCalls())
    await waiting.receive()
    calling = await members.dial_relay(WEST)
    await calling.send(Call(members[EAST].node, b"token", punches=punches))
    called = await waiting.receive()
    assert isinstance(called, Called)
    assert (called.seen is None) == (punches is None)
    accepting = await members.dial_relay(EAST)
    await accepting.send(AcceptCall(b"token"))
    assert await calling.receive() == CallAnswer(CallResult.CONNECTED, seen=None)
