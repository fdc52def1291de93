"""Channels deliver like byte streams, and links open and close as TCP connections do."""

from collections.abc import Callable
from itertools import pairwise

import pytest

from meshpacs.common.ids import MILLISECOND, SECOND, NodeId
from meshpacs.common.limits import MAX_OUTBOX_MESSAGES, RESERVED_OUTBOX_MESSAGES
from meshpacs.common.members import Role
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.messages import Hello, Part, Ping, Pong
from meshpacs_sim.graphs import topologies
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.events import Delivery, Fin, ScheduledEvent
from meshpacs_sim.simulation.network import UNIT, Latency, Network
from meshpacs_sim.simulation.observers import MessageCounter, Observer
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.byzantine_safety import safety
from meshpacs_sim.verification.trace import Trace


def new_network(latency: Latency = UNIT) -> tuple[Network, list[ScheduledEvent]]:
    arrivals: list[ScheduledEvent] = []
    return Network(5, 4, latency, arrivals.append), arrivals


def ping(nonce: int, serial: int = 1) -> Delivery:
    return Delivery(serial, Ping(nonce))


def nonces(arrivals: list[ScheduledEvent]) -> list[int]:
    return [
        entry[5].message.nonce
        for entry in sorted(arrivals, key=lambda entry: entry[:5])
        if isinstance(entry[5], Delivery) and isinstance(entry[5].message, Ping)
    ]


def test_messages_arrive_in_order_despite_jitter() -> None:
    network, arrivals = new_network(Latency(MILLISECOND, 2 * MILLISECOND, 500 * MILLISECOND))
    for nonce in range(100):
        network.send(network.control(0, 1), ping(nonce), now=nonce * 1_000)
    assert nonces(arrivals) == list(range(100))
    assert len({entry[0] for entry in arrivals}) > 10


def test_each_direction_has_its_own_latencies() -> None:
    latency = Latency(MILLISECOND, 50 * MILLISECOND, 5 * MILLISECOND)
    one, same, back = (latency.table(5, *way) for way in ((0, 1), (0, 1), (1, 0)))
    assert one == same != back
    assert all(MILLISECOND <= each <= 55 * MILLISECOND for each in one + back)
    assert set(UNIT.table(5, 0, 1)) == {10 * MILLISECOND}


def test_a_blocked_channel_keeps_order_and_drops_only_if_its_outbox_is_full() -> None:
    network, arrivals = new_network()
    channel = network.control(0, 1)
    network.block(channel)
    assert all(network.send(channel, ping(nonce), 0) for nonce in range(MAX_OUTBOX_MESSAGES))
    assert not network.send(channel, ping(-1), 0)
    assert network.send(channel, Fin(1), 0)
    assert (arrivals, channel.dropped, channel.backlog(0)) == ([], 1, MAX_OUTBOX_MESSAGES + 1)
    network.unblock(channel, now=SECOND)
    assert nonces(arrivals) == list(range(MAX_OUTBOX_MESSAGES))
    assert all(entry[0] == SECOND + 10 * MILLISECOND for entry in arrivals)


def test_rows_leave_outbox_slots_for_control_messages() -> None:
    network, _ = new_network()
    channel = network.control(0, 1)
    network.block(channel)
    part = Delivery(1, Part(1, b""))
    rows = [network.send(channel, part, 0) for _ in range(MAX_OUTBOX_MESSAGES)]
    assert sum(rows) == MAX_OUTBOX_MESSAGES - RESERVED_OUTBOX_MESSAGES
    assert network.send(channel, ping(1), 0)


def test_a_slow_channel_delays_messages_and_fills_its_outbox() -> None:
    network, arrivals = new_network()
    channel = network.control(0, 1)
    channel.spacing_us = 100 * MILLISECOND
    posted = [network.send(channel, ping(nonce), 0) for nonce in range(MAX_OUTBOX_MESSAGES + 50)]
    times = [entry[0] for entry in arrivals]
    assert {later - sooner for sooner, later in pairwise(times)} == {100 * MILLISECOND}
    assert 40 < posted.count(False) <= 50
    channel.spacing_us = 0
    assert channel.backlog(0) == 0


def test_after_a_loss_only_messages_of_later_links_arrive() -> None:
    network, arrivals = new_network()
    channel = network.control(0, 1)
    channel.lost_serial = 3
    network.send(channel, ping(1, serial=3), 0)
    network.send(channel, Fin(3), 0)
    network.block(channel)
    network.send(channel, ping(2, serial=3), 0)
    network.send(channel, ping(3, serial=4), 0)
    network.unblock(channel, 0)
    assert nonces(arrivals) == [3]
    assert len(arrivals) == 1


def test_a_partition_blocks_all_channels_between_its_groups() -> None:
    network, arrivals = new_network()
    used = network.control(0, 2)
    inside = network.control(0, 1)
    network.partition([0, 0, 1, 1], now=0)
    unused = network.control(1, 3)
    assert (used.blocks, inside.blocks, unused.blocks) == (1, 0, 1)
    assert not network.reachable(0, 2)
    network.send(used, ping(1), 0)
    network.partition([0, 1, 1, 0], now=0)
    assert (used.blocks, inside.blocks, unused.blocks) == (1, 1, 1)
    network.partition([0, 0, 0, 0], now=SECOND)
    assert (used.blocks, inside.blocks, unused.blocks) == (0, 0, 0)
    assert nonces(arrivals) == [1]


def test_a_channel_is_blocked_until_each_reason_is_removed() -> None:
    network, _ = new_network()
    channel = network.control(0, 1)
    network.block(channel)
    network.block(channel)
    network.unblock(channel, 0)
    assert channel.blocks == 1
    network.unblock(channel, 0)
    network.unblock(channel, 0)
    assert channel.blocks == 0


# ---------------------------------------------------------------- links between hosts


class Links(Observer):
    """Records when links open and close, as each side sees it."""

    def __init__(self) -> None:
        self.seen: list[tuple[str, int, int]] = []
        self.peer_faults: list[tuple[int, int]] = []

    def linked(self, now: int, host: int, peer: int, serial: int) -> None:
        self.seen.append(("linked", host, peer))

    def unlinked(self, now: int, host: int, peer: int, serial: int) -> None:
        self.seen.append(("unlinked", host, peer))

    def peer_fault(self, now: int, host: int, peer: int, what: str) -> None:
        self.peer_faults.append((host, peer))


def pair(links: Links) -> World:
    world = World(2, topologies.complete(2), observers=[links])
    world.run(SECOND)
    links.seen.clear()
    return world


def test_simultaneous_dials_open_one_link() -> None:
    links = Links()
    world = pair(links)
    faults.break_link(world, 0, 1)
    links.seen.clear()
    for a, b in ((0, 1), (1, 0)):
        world.connections.dial(world.hosts[a], b)
    world.run(world.now + SECOND)
    assert world.connections.is_linked(0, 1)
    assert sorted(links.seen) == [("linked", 0, 1), ("linked", 1, 0)]
    world.run(world.now + 20 * SECOND)  # the other dial times out without an effect
    assert len(links.seen) == 2


def test_a_new_dial_replaces_a_stale_link() -> None:
    links = Links()
    world = pair(links)
    # Host 0 loses its end without closing it, as in a power cut.
    del world.hosts[0].links[1]
    world.connections.dial(world.hosts[0], 1)
    world.run(world.now + SECOND)
    assert links.seen == [("unlinked", 1, 0), ("linked", 1, 0), ("linked", 0, 1)]


def test_a_restarted_host_closes_links_that_it_does_not_know() -> None:
    links = Links()
    world = pair(links)
    faults.crash(world, 0, power_cut=True)
    faults.restart(world, 0)
    world.run(world.now + 40 * SECOND)  # until host 1's keepalive
    assert links.seen == [("unlinked", 1, 0)]


@pytest.mark.parametrize(
    ("fault", "waits_s"),
    [
        (lambda world: faults.crash(world, 1), 0),
        (lambda world: faults.crash(world, 1, power_cut=True), 10),
        (lambda world: faults.freeze(world, 1), 10),
        (lambda world: faults.partition(world, [0, 1]), 10),
    ],
)
def test_a_dial_fails_at_once_if_refused_else_after_its_timeout(
    fault: Callable[[World], None], waits_s: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(3, topologies.complete(2))
    world.run(SECOND)
    faults.break_link(world, 0, 1)
    fault(world)
    failed_at: list[int] = []

    def unreachable(_: NodeId, now: int) -> list[Effect]:
        failed_at.append(now)
        return []

    monkeypatch.setattr(world.hosts[0].engine, "unreachable", unreachable)
    began = world.now
    world.connections.dial(world.hosts[0], 1)
    world.connections.send_direct(world.hosts[0], 1, Ping(1))
    world.run(began + 15 * SECOND)
    assert [(now - began) // SECOND for now in failed_at] == [waits_s, waits_s]
    assert not world.hosts[0].dials
    assert not world.hosts[0].direct_dials


def test_a_direct_link_is_opened_once_and_carries_the_answers() -> None:
    trace = Trace(keep=True, exact=True)
    world = World(4, topologies.ring(5), observers=[trace])
    world.run(SECOND)
    for nonce in (7, 8):
        world.connections.send_direct(world.hosts[0], 2, Ping(nonce))
        world.run(world.now + SECOND)
    answers = [line for line in trace.lines if f"arrived 2 0 -1 {Pong.TYPE} " in line]
    assert [line.split()[6] for line in answers] == ["7", "8"]
    sent = [int(line.split()[0]) for line in trace.lines if "sent 0 2 -1" in line]
    took = [int(line.split()[0]) - at for line, at in zip(answers, sent, strict=True)]
    assert took[0] > 2 * took[1]  # the first needs handshakes
    world.connections.close_direct(0, 2)
    faults.partition(world, [0, 1, 1, 1, 1])
    world.connections.send_direct(world.hosts[0], 2, Ping(9))
    world.run(world.now + SECOND)
    assert not any(f"arrived 0 2 -1 {Ping.TYPE} 9" in line for line in trace.lines)


def test_a_link_to_a_removed_member_closes_on_both_sides() -> None:
    links = Links()
    world = pair(links)
    members = {world.hosts[0].node: world.members[world.hosts[0].node]}
    engine = world.hosts[0].engine
    assert engine is not None
    world.carry_out(world.hosts[0], engine.members_changed(members, world.roster_head, world.now))
    world.run(world.now + SECOND)
    assert links.seen == [("unlinked", 0, 1), ("unlinked", 1, 0)]


def test_a_peer_that_breaks_the_protocol_is_disconnected() -> None:
    links = Links()
    world = pair(links)
    serial = world.hosts[0].links[1]
    for message in (Hello(1, 1, ""), Ping(1)):
        world.network.send(world.network.control(0, 1), Delivery(serial, message), world.now)
    world.run(world.now + SECOND)
    assert links.peer_faults == [(1, 0)]
    assert links.seen == [("unlinked", 1, 0), ("unlinked", 0, 1)]
    world.connections.send_direct(world.hosts[0], 1, Hello(1, 1, ""))
    world.run(world.now + SECOND)
    assert links.peer_faults == [(1, 0), (1, 0)]


# ---------------------------------------------------------------- frozen nodes and roles


def test_a_frozen_node_accepts_messages_until_its_window_is_full() -> None:
    world = World(2, topologies.complete(2))
    world.run(SECOND)
    faults.freeze(world, 1)
    serial = world.hosts[0].links[1]
    for nonce in range(MAX_OUTBOX_MESSAGES + 10):
        world.network.send(world.network.control(0, 1), Delivery(serial, Ping(nonce)), world.now)
    world.run(world.now + SECOND)
    assert len(world.hosts[1].inbox) == MAX_OUTBOX_MESSAGES
    measures = MessageCounter()
    world.hooks["sent"].append(measures.sent)
    faults.thaw(world, 1)
    assert measures.messages["Pong"] == MAX_OUTBOX_MESSAGES


def test_only_members_receive_a_query_and_those_beyond_a_relay_are_recalled() -> None:
    roles = [Role.MEMBER, Role.RELAY, Role.MEMBER, Role.CUSTODIAN, Role.MEMBER, Role.OBSERVER]
    measures = MessageCounter()
    world = World(6, topologies.ring(6), roles=roles, observers=[measures, *safety()])
    world.run(SECOND)
    query = world.ask(0)
    world.finish(query)
    assert query.report is not None
    assert sorted(world.index[member.node] for member in query.report.members) == [0, 2, 4]
    assert query.report.complete
    assert {1, 3, 5}.isdisjoint(measures.of(query.query_id).reached)
    world.run(world.now + 15 * SECOND)
    world.end()
