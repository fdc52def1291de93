"""Which addresses a node advertises, and how their reach is described."""

import socket
from types import SimpleNamespace

import trio

from meshpacs.node.core import own_addresses as reach_module
from meshpacs.node.core.own_addresses import (
    advertised,
    local_port_worker,
    on_this_host,
    only_loopback,
    own_addresses,
    reach,
)


class Asking:
    """A datagram socket of a machine with one IPv4 network and a link-local IPv6 address."""

    def __init__(self, family, kind):
        self.family = family

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass

    def connect(self, where):
        pass

    def getsockname(self):
        return ("192.0.2.5", 4) if self.family == socket.AF_INET else ("fe80::1%eth0", 4)


class Unconnected(Asking):
    def connect(self, where):
        raise OSError(101, "Network is unreachable")


def test_the_reach_of_an_address_is_described():
    assert reach("mesh", "127.0.0.1:7117").words == "from this host only"
    assert reach("mesh", "[::1]:7117").words == "from this host only"
    assert reach("http", "0.0.0.0:7118").words == (
        "from every network this host is on, where firewalls let port 7118 through"
    )
    assert reach("mesh", "192.0.2.5:7117").words == (
        "from networks that reach 192.0.2.5, where firewalls let port 7117 through"
    )


def test_configured_addresses_are_advertised_else_the_listening_ones():
    assert advertised(("127.0.0.1:1",), ("a.example:2",)) == ("a.example:2",)
    assert advertised(("127.0.0.1:1", "[::1]:2"), ()) == ("127.0.0.1:1", "[::1]:2")


def test_a_wildcard_is_advertised_as_this_machines_addresses(monkeypatch):
    monkeypatch.setattr(reach_module.socket, "socket", Asking)
    assert own_addresses() == ("192.0.2.5",), "a link-local address is of no use to others"
    assert advertised(("0.0.0.0:7117", "[::]:7117"), ()) == ("192.0.2.5:7117",)


def test_a_machine_without_a_network_advertises_nothing(monkeypatch):
    monkeypatch.setattr(reach_module.socket, "socket", Unconnected)
    monkeypatch.setattr("ifaddr.get_adapters", list)
    assert advertised(("0.0.0.0:7117",), ()) == ()


def test_nodes_on_the_same_machine_use_loopback_where_every_network_may_connect():
    listening = ("0.0.0.0:7117", "[::]:7117", "192.0.2.5:7118")
    assert on_this_host(listening) == ("127.0.0.1:7117", "[::1]:7117", "192.0.2.5:7118")


def test_only_loopback_requires_all_addresses_to_be_loopback():
    assert only_loopback(("127.0.0.1:1", "localhost:2", "[::1]:3"))
    assert not only_loopback(("127.0.0.1:1", "192.0.2.5:2"))


async def test_a_network_that_comes_after_the_start_is_used(monkeypatch, autojump_clock, nursery):
    own: list[str] = []
    used = []

    async def work(port, addresses):
        used.append((port, addresses))
        await trio.sleep_forever()

    monkeypatch.setattr(reach_module, "own_addresses", lambda: tuple(own))
    nursery.start_soon(local_port_worker("test", ("0.0.0.0:7117",), work).run)
    await trio.sleep(60)
    assert used == []
    own.append("10.0.0.5")
    await trio.sleep(60)
    own[0] = "10.0.0.9"
    await trio.sleep(60)
    assert used == [(7117, ("10.0.0.5",)), (7117, ("10.0.0.9",))]


def test_without_a_default_gateway_the_addresses_of_the_interfaces_are_used(monkeypatch):
    def adapter(*addresses):
        return SimpleNamespace(ips=[SimpleNamespace(ip=each) for each in addresses])

    adapters = [adapter("127.0.0.1"), adapter("169.254.0.7", ("fe80::1", 0, 2), "10.1.2.3")]
    monkeypatch.setattr("meshpacs.node.core.own_addresses.PROBES", {})
    monkeypatch.setattr("ifaddr.get_adapters", lambda: adapters)
    assert advertised(["0.0.0.0:7117"], ()) == ("10.1.2.3:7117",)
