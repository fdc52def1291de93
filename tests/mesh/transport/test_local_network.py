"""Nodes on the local network. Here they meet on loopback, at a port of their own."""

import sys

import pytest
import trio

from meshpacs.common.ids import MeshId, NodeId
from meshpacs.mesh.transport import local_network
from meshpacs.mesh.transport.local_network import MAX_FOUND, LocalNetwork, mesh_tag, node_tag
from meshpacs.mesh.transport.mdns import SERVICE_TTL_S, Service
from testbed.nodes import free_ports
from tests.waiting import until

MESH, NODE = MeshId(bytes(32)), NodeId(b"n" * 32)
LOOPBACK = ("127.0.0.1",)


def announced(label, mesh=MESH):
    return Service(label.encode(), 7117, (f"mesh={mesh_tag(mesh)}".encode(),), ["10.0.0.5"])


@pytest.fixture
def own_port(monkeypatch):
    monkeypatch.setattr(local_network, "PORT", free_ports(1)[0])


@pytest.mark.skipif(sys.platform != "linux", reason="needs multicast on loopback")
async def test_a_node_is_found_by_a_later_one_until_it_stops(own_port, nursery, monkeypatch):
    monkeypatch.setattr(local_network, "PAUSE_S", 0.01)
    first, second = LocalNetwork(MESH), LocalNetwork(MESH)
    async with trio.open_nursery() as running:
        running.start_soon(first.run, NODE, 7117, LOOPBACK)
        await until(first.all_addresses)
        nursery.start_soon(second.run, None, 0, LOOPBACK)
        await until(second.all_addresses)
        assert second.addresses(NODE) == ("127.0.0.1:7117",)
        running.cancel_scope.cancel()
    await until(lambda: not second.all_addresses())


async def test_a_node_that_is_not_heard_any_more_is_forgotten(own_port, nursery, autojump_clock):
    network = LocalNetwork(MESH)
    nursery.start_soon(network.run, None, 0, ())
    network._note(announced("node"))
    await trio.sleep(SERVICE_TTL_S - 1)
    assert network.all_addresses()
    await trio.sleep(local_network.QUERY_S + 2)
    assert not network.all_addresses()


async def test_a_node_works_without_mdns(monkeypatch):
    def fail(_):
        raise OSError("The port is in use.")

    monkeypatch.setattr(local_network, "_open_socket", fail)
    await LocalNetwork(MESH).run(NODE, 7117, LOOPBACK)


async def test_a_limited_number_of_nodes_of_the_own_mesh_is_remembered():
    network = LocalNetwork(MESH)
    network._note(announced("other", MeshId(b"m" * 32)))
    assert network.all_addresses() == ()
    for label in (node_tag(MESH, NODE), *map(str, range(MAX_FOUND + 5))):
        network._note(announced(label))
    assert network.addresses(NODE) == ("10.0.0.5:7117",)
    assert len(network.all_addresses()) == MAX_FOUND
