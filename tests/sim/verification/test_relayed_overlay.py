"""Clinics behind routers form one overlay through their relays (PROTOCOL 7.4)."""

import pytest

from meshpacs.common.ids import MILLISECOND, SECOND
from meshpacs.common.members import Role
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.graphs.graph import graph
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.network import UNIT, Latency
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.byzantine_safety import safety
from meshpacs_sim.verification.outages import largest_part
from tests.costs import sampled

pytestmark = pytest.mark.expensive

SLOW = Latency(300 * MILLISECOND, 450 * MILLISECOND)
"""A call then takes about 5 s."""


def settled(clinics, *, relays=1, role=Role.RELAY, seed=1, latency=None):
    """A mesh a minute after its start. Only its last hosts, the relays, can be dialled."""
    world = World(
        seed,
        graph("unlinked", clinics + relays, ()),
        settings=Settings(),
        latency=latency,
        roles=[Role.MEMBER] * clinics + [role] * relays,
        dial_only=range(clinics),
        observers=safety(),
    )
    world.run(60 * SECOND)
    return world


def relayed_links(world):
    return {(a, b) for a in world.dial_only for b in world.hosts[a].links if b < a}


@pytest.mark.parametrize("latency", [None, SLOW], ids=["fast", "slow"])
def test_100_clinics_settle_with_at_most_three_called_links_each(latency):
    world = settled(100, latency=latency)
    assert largest_part(world, range(100)) == 100
    assert len(relayed_links(world)) <= 300
    dials = world.connections.dials
    world.run(world.now + 120 * SECOND)
    assert world.connections.dials == dials


def test_a_query_needs_no_further_connection_at_the_relay():
    world = settled(30)
    connections = world.connections.relayed_connections.total()
    relayed_bytes = world.connections.relayed_bytes.total()
    query = world.ask(0)
    world.finish(query)
    assert query.report.complete
    assert world.connections.relayed_connections.total() == connections
    assert world.connections.relayed_bytes.total() > relayed_bytes


def test_a_relayed_link_has_the_latency_of_both_legs():
    world = settled(2, latency=UNIT)
    neighbour = world.hosts[0].engine.peers.get(world.hosts[1].node)
    assert neighbour.rtt_us == 4 * UNIT.low_us


@pytest.mark.parametrize(("relays", "role"), [(2, Role.RELAY), (16, Role.MEMBER)])
@pytest.mark.parametrize("seed", sampled(range(4), every=4))
def test_a_split_overlay_heals(seed, relays, role):
    world = settled(100, relays=relays, role=role, seed=seed)
    clinics = [host.index for host in world.hosts if world.members[host.node].answers]
    faults.partition(world, [host.index % 2 for host in world.hosts])
    world.run(world.now + 240 * SECOND)
    assert largest_part(world, clinics) == len(clinics) // 2
    faults.end_partition(world)
    world.run(world.now + 90 * SECOND)
    assert largest_part(world, clinics) == len(clinics)
    assert len(relayed_links(world)) <= 300


@pytest.mark.parametrize("power_cut", [False, True])
@pytest.mark.parametrize("clinics", [5, 20])
def test_links_end_with_their_relay_and_return_with_it(clinics, power_cut):
    world = settled(clinics)
    faults.crash(world, clinics, power_cut=power_cut)
    world.run(world.now + (60 if power_cut else 1) * SECOND)
    assert not relayed_links(world)
    world.run(world.now + 120 * SECOND)
    faults.restart(world, clinics)
    world.run(world.now + 45 * SECOND)
    assert largest_part(world, range(clinics)) == clinics
    assert len(relayed_links(world)) <= 3 * clinics


def test_links_end_when_their_relay_is_cut_off():
    world = settled(5)
    faults.partition(world, [0] * 5 + [1])
    world.run(world.now + 60 * SECOND)
    assert not relayed_links(world)
    faults.end_partition(world)
    world.run(world.now + 45 * SECOND)
    assert len(relayed_links(world)) == 10
