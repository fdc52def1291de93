"""A host name is dialled after the IP address at which its member last answered."""

from types import SimpleNamespace

import pytest
import trio

from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.members import Member, Role
from meshpacs.mesh.protocol.messages import LinkPurpose
from meshpacs.mesh.transport import dialer
from meshpacs.mesh.transport.dialer import SLOW_HANDSHAKE_S, STAGGER_S, Dialer

NAME = "relay.example.org"
OLD, NEW, IPV6 = "192.0.2.1", "192.0.2.2", "2001:db8::1"


class Internet:
    """Takes the place of name servers, connections and handshakes."""

    def __init__(self):
        self.resolved = [OLD]
        self.lookup_s = 0.0
        self.handshake_s = 0.1
        self.hosts = {}
        """By IP address, how it fails. Others answer as the member."""
        self.dialled = []
        self.dialer = Dialer(None)
        self.dialer.handshake = self.handshake

    async def open(self, host, _port, version=4, **_options):
        self.dialled.append(host)
        if host == NAME:
            await trio.sleep(self.lookup_s)
            if not self.resolved:
                raise OSError("Temporary failure in name resolution")
            host = min(self.resolved, key=lambda ip: (":" in ip) != (version == 6))
        if self.hosts.get(host) == "refuses":
            raise ConnectionRefusedError
        if self.hosts.get(host) == "drops":
            await trio.sleep_forever()
        return SimpleNamespace(host=host, aclose=trio.lowlevel.checkpoint)

    async def handshake(self, _member, _purpose, stream, _address):
        await trio.sleep(self.handshake_s)
        if self.hosts.get(stream.host) == "is silent":
            await trio.sleep_forever()
        if self.hosts.get(stream.host) == "is another node":
            raise PeerFault("Another node has answered.")
        return stream

    async def dial(self, purpose=LinkPurpose.BULK, version=4, addresses=(f"{NAME}:7117",)):
        """The IP address that was reached, and the seconds that this took."""
        self.dialled.clear()
        began_s = trio.current_time()
        link = await self.dialer(Member(b"r", "Relay", Role.RELAY, addresses), purpose, version)
        return link.host, round(trio.current_time() - began_s, 2)


@pytest.fixture
def internet(monkeypatch):
    created = Internet()
    monkeypatch.setattr(trio, "open_tcp_stream", created.open)
    monkeypatch.setattr(dialer, "open_with_shared_port", created.open)
    monkeypatch.setattr(
        dialer, "peer_address", lambda s: f"[{s.host}]:7117" if ":" in s.host else f"{s.host}:7117"
    )
    return created


@pytest.mark.parametrize("purpose", [LinkPurpose.BULK, LinkPurpose.RELAY])
@pytest.mark.parametrize("handshake_s", [0.1, 1.0])
async def test_a_known_member_needs_no_name_server(internet, autojump_clock, purpose, handshake_s):
    await internet.dial()
    internet.resolved = []
    internet.handshake_s = handshake_s
    assert await internet.dial(purpose) == (OLD, handshake_s)
    assert internet.dialled == [OLD]


@pytest.mark.parametrize(
    ("failure", "wait_s"),
    [("drops", STAGGER_S), ("is another node", 0.1), ("is silent", STAGGER_S + SLOW_HANDSHAKE_S)],
)
async def test_a_new_ip_address_replaces_the_old_one(internet, autojump_clock, failure, wait_s):
    await internet.dial()
    internet.resolved = [NEW]
    internet.hosts[OLD] = failure
    assert await internet.dial() == (NEW, round(wait_s + 0.1, 2))
    await internet.dial()
    assert internet.dialled == [NEW]


async def test_a_failing_ip_address_is_forgotten_and_the_names_error_counts(
    internet, autojump_clock
):
    await internet.dial()
    internet.resolved = []
    internet.hosts[OLD] = "is another node"
    for dialled in ([OLD, NAME], [NAME]):
        with pytest.raises(Unavailable, match="name resolution"):
            await internet.dial()
        assert internet.dialled == dialled


async def test_a_member_that_restarts_is_found_again_without_the_name_server(
    internet, autojump_clock
):
    await internet.dial()
    internet.resolved = []
    internet.hosts[OLD] = "refuses"
    with pytest.raises(Unavailable):
        await internet.dial()
    internet.hosts.clear()
    assert await internet.dial() == (OLD, 0.1)


async def test_a_punch_gets_its_version_of_ip_and_both_are_remembered(internet, autojump_clock):
    internet.resolved = [OLD, IPV6]
    for lookup_s in (0, 5):
        internet.lookup_s = lookup_s
        assert await internet.dial(LinkPurpose.RELAY, 4) == (OLD, 0.1)
        assert await internet.dial(LinkPurpose.RELAY, 6) == (IPV6, 0.1)


async def test_the_other_version_of_ip_serves_while_the_name_server_hangs(internet, autojump_clock):
    await internet.dial()
    internet.lookup_s = 5
    assert await internet.dial(LinkPurpose.RELAY, 6) == (OLD, STAGGER_S + 0.1)


@pytest.mark.parametrize(("version", "host"), [(4, OLD), (6, IPV6)])
async def test_a_punch_chooses_among_numeric_addresses(internet, autojump_clock, version, host):
    addresses = f"[{IPV6}]:7117", f"{OLD}:7117"
    assert await internet.dial(LinkPurpose.RELAY, version, addresses) == (host, 0.1)
