"""Five clinics behind routers and a rented relay; hole punching fails at the last clinic."""

import pytest

from meshpacs.common.ids import SECOND
from meshpacs.common.members import Role
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Status
from meshpacs_sim.graphs.graph import graph
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.network import frame_size
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.world import World
from meshpacs_sim.workload.open_lists import LIST_QUERY, ListedArchive, OpenLists

CLINICS = range(5)
PUNCHING = range(4)
RELAY = 5

LIVE_SHARE = 0.27
"""The relay's share of the IP bytes of a list at a clinic that punches, between real nodes behind
Linux routers. Measured: 25 to 29 % at the four clinics."""


class Traffic(Observer):
    """Bytes of all messages."""

    def __init__(self):
        self.bytes = 0

    def sent(self, now, src, dst, message, serial):
        self.bytes += frame_size(message)


def settled(punching, *observers):
    world = World(
        1,
        graph("unlinked", 6, ()),
        settings=Settings(),
        roles=[Role.MEMBER] * 5 + [Role.RELAY],
        dial_only=CLINICS,
        punching=punching,
        observers=observers,
    )
    lists = OpenLists(studies=20, changes_per_hour=0)
    for host in world.hosts[:RELAY]:
        host.archive = ListedArchive(host.archive, lists, Draws(1, host.node), lambda: world.now)
    world.run(60 * SECOND)
    return world


def relayed_shares(punching, origin):
    """The relay's share of the bytes of a list's first refresh, and of three unchanged ones."""
    traffic = Traffic()
    world = settled(punching, traffic)
    shares = []
    for _ in range(4):
        traffic.bytes = 0
        world.connections.relayed_bytes.clear()
        query = world.ask(origin, LIST_QUERY)
        world.finish(query)
        assert query.report.complete
        shares.append(world.connections.relayed_bytes[RELAY] / traffic.bytes)
        world.run(world.now + 10 * SECOND)
    return shares


@pytest.mark.parametrize("origin", PUNCHING)
def test_the_relay_carries_as_much_of_a_refresh_as_between_real_nodes(origin):
    first, *_, unchanged = relayed_shares(PUNCHING, origin)
    assert first == pytest.approx(LIVE_SHARE, abs=0.1)
    assert unchanged == pytest.approx(LIVE_SHARE, abs=0.1)


def test_the_relay_carries_the_whole_refresh_of_the_clinic_that_cannot_punch():
    assert relayed_shares(PUNCHING, 4)[-1] == 1


def test_the_relay_carries_nothing_if_all_punch():
    assert relayed_shares(CLINICS, 0) == [0] * 4


def test_punched_links_outlast_the_relay():
    world = settled(PUNCHING)
    faults.crash(world, RELAY)
    world.run(world.now + 60 * SECOND)
    query = world.ask(0)
    world.finish(query)
    answered = [member for member in query.report.members if member.status is Status.ANSWERED]
    assert {world.index[member.node] for member in answered} == set(PUNCHING)


def test_members_cannot_punch_without_a_relay():
    world = World(
        1, graph("unlinked", 3, ()), settings=Settings(), dial_only=(0, 1), punching=(0, 1)
    )
    faults.crash(world, 2, power_cut=True)
    world.run(60 * SECOND)
    assert not world.hosts[0].links
