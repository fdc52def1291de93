"""Nodes on the local network. Multicast stays in network namespaces, which need root."""

import asyncio
import queue
import socket
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
from zeroconf import DNSAddress, DNSIncoming, DNSOutgoing, DNSQuestion, ServiceInfo, Zeroconf

from meshpacs.common.ids import MeshId, NodeId
from meshpacs.mesh.transport import mdns
from meshpacs.mesh.transport.local_network import MAX_FOUND, LocalNetwork, node_tag
from testbed.namespaces import add_address, connect, entered, inside, namespaces
from testbed.nodes import NotHere

MESH, NODE = MeshId(bytes(32)), NodeId(b"n" * 32)
GROUP = "224.0.0.251", 5353
PTR, IN = 12, 1
RESPONSE = 0x8400
NETWORKS = {"left": "10.0.1", "right": "10.0.2", "internet": "198.51.100"}
"""Each connects the namespace `middle`, as host 1, to the namespace of its name, as host 2."""

PROGRAM = """
import sys, trio
from meshpacs.mesh.transport.local_network import LocalNetwork
from meshpacs.mesh.transport import local_network

local_network.CLOSE_S = 20  # a busy host must not cut the goodbye short

class Printing(LocalNetwork):
    def _note(self, *found):
        before = self.all_addresses()
        super()._note(*found)
        if self.all_addresses() != before:
            print(*self.all_addresses(), flush=True)

async def main(mesh, node, *own):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Printing(mesh.encode()).run, node.encode() or None, 7117, own)
        await trio.to_thread.run_sync(sys.stdin.read)
        nursery.cancel_scope.cancel()

trio.run(main, *sys.argv[1:])
"""


@pytest.fixture
def networks():
    try:
        with namespaces(("middle", *NETWORKS), ()):
            for name, network in NETWORKS.items():
                connect("middle", name, name, "line")
                add_address("middle", name, f"{network}.1")
                add_address(name, "line", f"{network}.2")
            yield
    except NotHere as reason:
        pytest.skip(str(reason))


@contextmanager
def running(namespace, *own, mesh="ours", node="node"):
    """A process that prints the addresses that it knows, and ends with its input."""
    command = inside(namespace, sys.executable, "-c", PROGRAM, mesh, node, *own)
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    with process:
        yield process
        process.stdin.close()
        assert process.wait(30) == 0


@contextmanager
def socket_in(namespace, port=0):
    with entered(namespace):
        sock = socket.socket(type=socket.SOCK_DGRAM)
    with sock:
        own = socket.inet_aton(f"{NETWORKS[namespace]}.2")
        sock.settimeout(15)
        sock.bind(("", port))
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, own)
        membership = socket.inet_aton(GROUP[0]) + own
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
        yield sock


def query(number):
    message = DNSOutgoing(0, multicast=False, id_=number)
    message.add_question(DNSQuestion(mdns.SERVICE, PTR, IN))
    return message.packets()[0]


def announcement(name, host):
    service = ServiceInfo(
        mdns.SERVICE,
        f"{name}.{mdns.SERVICE}",
        7117,
        properties={"mesh": "ours"},
        server=f"{name}.local.",
        parsed_addresses=[host],
    )
    message = DNSOutgoing(RESPONSE)
    records = service.dns_pointer(), service.dns_service(), service.dns_text()
    for record in (*records, *service.dns_addresses()):
        message.add_answer_at_time(record, 0)
    return message.packets()[0]


def hosts_in(message):
    records = message.answers()
    return {socket.inet_ntoa(each.address) for each in records if isinstance(each, DNSAddress)}


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.no_fork
def test_a_node_of_the_same_mesh_is_found_until_it_stops(networks):
    with running("middle", "10.0.1.1", mesh="other", node="other") as other:
        other.stdout.readline()
        with running("left", "10.0.1.2") as first:
            assert first.stdout.readline().split() == ["10.0.1.2:7117"]
            with running("middle", "10.0.1.1", "10.0.2.1", node="") as later:
                assert later.stdout.readline().split() == ["10.0.1.2:7117"]
                first.stdin.close()
                assert later.stdout.readline() == "\n"


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.no_fork
def test_a_node_probes_and_tells_each_local_network_only_its_address_there(networks):
    with (
        socket_in("left", GROUP[1]) as left,
        socket_in("right", GROUP[1]) as right,
        socket_in("internet") as outside,
        running("middle", "10.0.1.1", "10.0.2.1"),
    ):
        for sock, host in ((left, "10.0.1.1"), (right, "10.0.2.1")):
            probes = 0
            while (message := DNSIncoming(sock.recv(9000))).is_query():
                probes += message.is_probe()
            assert (probes, hosts_in(message)) == (3, {host})
        outside.sendto(query(99), ("198.51.100.1", GROUP[1]))
        for number, name in enumerate(("left", "right") * 10, 1):
            with socket_in(name) as one_shot:
                one_shot.sendto(query(number), GROUP)
                answer = DNSIncoming(one_shot.recv(9000))
            assert (answer.id, hosts_in(answer)) == (number, {f"{NETWORKS[name]}.1"})
        outside.setblocking(False)
        with pytest.raises(BlockingIOError):
            outside.recv(9000)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.no_fork
def test_an_announcement_from_another_network_is_ignored_also_during_the_start(
    networks, monkeypatch
):
    class HearingAtOnce(Zeroconf):
        def start(self):
            super().start()
            asyncio.run_coroutine_threadsafe(self.hear(), self.loop).result()

        async def hear(self):
            await self.async_wait_for_start()
            packet = announcement("far", "10.0.2.2")
            self.engine.protocols[0].datagram_received(packet, ("10.0.2.2", GROUP[1]))

    monkeypatch.setattr(mdns, "Zeroconf", HearingAtOnce)
    found = queue.SimpleQueue()
    with entered("middle"):
        interface = mdns.Interface("10.0.1.1", "ours", "", 0, lambda _, hosts: found.put(hosts))
    with closing(interface), socket_in("left", GROUP[1]) as left:
        left.sendto(announcement("near", "10.0.1.2"), GROUP)
        assert found.get(timeout=15) == ["10.0.1.2:7117"]


async def test_a_node_works_without_mdns(monkeypatch):
    def fail(*_):
        raise OSError("The port is in use.")

    monkeypatch.setattr(mdns, "Interface", fail)
    await LocalNetwork(MESH).run(NODE, 7117, ["127.0.0.1"])


async def test_a_node_whose_name_was_taken_is_found_by_its_new_one():
    network = LocalNetwork(MESH)
    network._note(("10.0.0.1", f"{node_tag(MESH, NODE)}-2.{mdns.SERVICE}"), ["10.0.0.5:7117"])
    network._note(("10.0.0.1", f"other.{mdns.SERVICE}"), ["10.0.0.6:7117"])
    assert network.addresses(NODE) == ("10.0.0.5:7117",)


async def test_a_limited_number_of_nodes_is_remembered():
    network = LocalNetwork(MESH)
    for number in range(MAX_FOUND + 5):
        network._note(("10.0.0.1", str(number)), [f"10.0.0.5:{number}"])
    assert len(network.all_addresses()) == MAX_FOUND
