"""Members that cannot be dialled have neighbours, and others call them through relays."""

import pytest

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.codec import encode
from meshpacs.mesh.protocol.messages import Ping
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.graphs.graph import graph
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.conditions import Conditions
from meshpacs_sim.simulation.network import FRAME_BYTES
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.world import World

DIAL_ONLY = range(4, 10)


class Pings(Observer):
    """Receivers of pings with the nonce 77."""

    def __init__(self):
        self.receivers = []

    def arrived(self, now, src, dst, message, serial):
        if message == Ping(77):
            self.receivers.append(dst)


@pytest.fixture
def world():
    pings = Pings()
    made = World(
        1, graph("none", 10, ()), settings=Settings(), observers=[pings], dial_only=DIAL_ONLY
    )
    made.run(20 * SECOND)
    made.connections.relayed_connections.clear()  # of the control links
    made.connections.relayed_bytes.clear()
    made.receivers = pings.receivers
    return made


def ping(world, src, dst):
    world.connections.send_direct(world.hosts[src], dst, Ping(77))
    world.run(world.now + 2 * SECOND)


def test_all_answer_a_query_though_most_cannot_be_dialled(world):
    assert all({0, 1, 2, 3} <= set(world.hosts[host].links) for host in DIAL_ONLY)
    query = world.ask(9)
    world.finish(query)
    assert query.report.complete


def test_two_members_that_cannot_be_dialled_are_connected_by_a_relay(world):
    relay = next(world.relays_of(9))
    assert relay not in DIAL_ONLY
    ping(world, 8, 9)
    ping(world, 8, 9)
    assert world.receivers == [9, 9]
    assert world.connections.relayed_connections == {relay: 1}
    pings = 2 * (FRAME_BYTES + len(encode(Ping(77))))
    assert world.connections.relayed_bytes[relay] > pings, "the answers are counted too"


def test_a_member_that_can_be_dialled_is_called_back_without_a_relay(world):
    ping(world, 0, 9)
    assert world.receivers == [9]
    assert not world.connections.relayed_connections


def test_another_relay_is_used_if_one_is_off(world):
    first = next(world.relays_of(9))
    ping(world, 8, 9)
    faults.crash(world, first, power_cut=True)
    ping(world, 8, 9)
    assert world.receivers == [9, 9]
    second = next(relay for relay in world.relays_of(9) if relay != first)
    assert world.connections.relayed_connections == {first: 1, second: 1}


def test_without_a_relay_nobody_reaches_a_member_that_cannot_be_dialled(world):
    for relay in range(4):
        faults.crash(world, relay, power_cut=True)
    ping(world, 8, 9)
    assert world.receivers == []
    world.run(world.now + 20 * SECOND)
    assert not world.hosts[8].direct_dials


def test_the_share_of_members_that_can_be_dialled_is_exact():
    hosts = Conditions(reachable_percent=40).dial_only(1, 500)
    assert len(hosts) == 300
    assert hosts != Conditions(reachable_percent=40).dial_only(2, 500)
    assert Conditions().dial_only(1, 500) == frozenset()
    with pytest.raises(ValueError, match="reachable_percent"):
        Conditions(reachable_percent=0)


def test_the_share_of_members_behind_routers_that_punch_is_exact():
    conditions = Conditions(reachable_percent=40, punching_percent=80)
    assert len(conditions.punching(1, 500)) == 240
    assert conditions.punching(1, 500) < conditions.dial_only(1, 500)
    assert Conditions(reachable_percent=40).punching(1, 500) == conditions.dial_only(1, 500)
