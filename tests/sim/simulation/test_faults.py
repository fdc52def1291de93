"""A single fault affects only the members that it must affect."""

from functools import partial

import pytest

from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import Part
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Ball, CompletenessReport, Status
from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.conditions import Bandwidth, Conditions
from meshpacs_sim.simulation.fake_archive import by_name, clinic
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.observers import MessageCounter, Observer
from meshpacs_sim.simulation.world import EPOCH_US, World
from meshpacs_sim.verification import liveness
from meshpacs_sim.verification.byzantine_safety import safety
from tests.costs import sampled

FROZEN = Settings(frozen_overlay=True)
OWN = Settings()
"""The engines choose their own neighbours."""


def mesh(size: int, seed: int) -> Graph:
    return topologies.complete(size) if size <= 8 else topologies.regular(size, 6, seed)


def settled(graph: Graph, seed: int, settings: Settings = FROZEN) -> World:
    world = World(seed, graph, settings=settings, observers=safety())
    world.run(40 * SECOND)
    return world


def missing(world: World, query: SimulatedQuery) -> dict[int, Status]:
    """The members that have not answered, with their status."""
    return {
        world.index[member.node]: member.status
        for member in report_of(query).members
        if member.status is not Status.ANSWERED
    }


def report_of(query: SimulatedQuery) -> CompletenessReport:
    assert query.report is not None
    return query.report


def answered(world: World, origin: int = 0) -> SimulatedQuery:
    query = world.ask(origin)
    world.finish(query)
    return query


# ---------------------------------------------------------------- no false alarms


class LostLinks(Observer):
    """Counts the control links that have ended."""

    def __init__(self) -> None:
        self.count = 0

    def unlinked(self, now: Micros, host: int, peer: int, serial: int) -> None:
        self.count += 1


def test_members_with_full_queues_on_a_slow_line_keep_their_links() -> None:
    lost = LostLinks()
    slow = Conditions(lines=(Bandwidth(2_000_000, 2_000_000),))
    world = World(1, mesh(6, 1), settings=OWN, conditions=slow, observers=[lost])
    world.run(10 * SECOND)
    lost.count = 0  # two of the first dials may have crossed
    for peer in range(1, 6):
        for _ in range(50):
            world.connections.transmit(world.hosts[0], peer, Part(7, bytes(60_000)))
    assert world.network.up[0].queue  # type: ignore[attr-defined]
    world.run(80 * SECOND)
    assert not world.network.up[0].queue  # type: ignore[attr-defined]
    assert lost.count == 0


def test_a_member_that_is_suspended_for_eight_seconds_keeps_its_links() -> None:
    lost = LostLinks()
    world = World(1, mesh(6, 1), settings=OWN, observers=[lost])
    world.run(10 * SECOND)
    lost.count = 0
    for _ in range(10):
        faults.freeze(world, 0)
        world.run(world.now + 8 * SECOND)
        faults.thaw(world, 0)
        world.run(world.now + 11 * SECOND)
    assert lost.count == 0


# ---------------------------------------------------------------- one frozen member


@pytest.mark.parametrize("settings", [FROZEN, OWN], ids=["frozen overlay", "own overlay"])
@pytest.mark.parametrize("size", [5, 20, 50])
@pytest.mark.parametrize("seed", sampled(range(3), every=4))
def test_a_frozen_member_does_not_prevent_answers_of_others(
    size: int, seed: int, settings: Settings
) -> None:
    world = settled(mesh(size, seed), seed, settings)
    assert missing(world, answered(world)) == {}
    frozen = 1 + seed * 7 % (size - 1)
    since = world.now
    faults.freeze(world, frozen)
    world.run(world.now + seed * 300 * MILLISECOND)

    first = answered(world)
    assert missing(world, first) == {frozen: Status.UNREACHABLE}, f"seed {seed}"
    assert first.took_us <= 3 * SECOND, f"seed {seed}"
    silent = next(m for m in report_of(first).members if m.status is Status.UNREACHABLE)
    assert 0 < silent.since_us <= EPOCH_US + since + SECOND  # messages under way still arrived

    second = answered(world)
    assert missing(world, second) == {frozen: Status.UNREACHABLE}, f"seed {seed}"
    # It waits only until the flood ends, not for a timeout, which is at least a second.
    assert second.took_us < 400 * MILLISECOND, f"seed {seed}"

    faults.thaw(world, frozen)
    world.run(world.now + 100 * MILLISECOND)  # its neighbours hear it
    liveness.everybody_answers(world, origins=[0, frozen], patience_us=0)
    world.run(world.now + 12 * SECOND)
    world.end()


def test_a_frozen_origin_receives_its_final_when_it_continues() -> None:
    world = settled(mesh(5, 1), 1)
    query = world.ask(0)
    faults.freeze(world, 0)
    world.run(world.now + 60 * SECOND)
    assert query.report is None
    liveness.every_query_ends(world)
    faults.thaw(world, 0)
    assert query.report is not None
    liveness.every_query_ends(world)


# ---------------------------------------------------------------- one member crashes


@pytest.mark.parametrize("settings", [FROZEN, OWN], ids=["frozen overlay", "own overlay"])
@pytest.mark.parametrize("power_cut", [False, True], ids=["killed", "power cut"])
@pytest.mark.parametrize("size", sampled([5, 20, 50], every=3))
def test_a_crash_during_a_query_does_not_prevent_answers_of_others(
    size: int, settings: Settings, *, power_cut: bool
) -> None:
    for seed in range(3):
        world = settled(mesh(size, seed), seed, settings)
        crashed = 1 + seed * 5 % (size - 1)
        when = world.now + (1 + seed * 30) * MILLISECOND
        world.at(when, partial(faults.crash, world, crashed, power_cut=power_cut))
        query = answered(world)
        assert missing(world, query) in ({}, {crashed: Status.UNREACHABLE}), f"seed {seed}"
        # If it had acknowledged its Ask: two timeouts of its link, and one of its recall.
        assert query.took_us <= 4 * SECOND, f"seed {seed}"


def test_a_restarted_member_answers_again() -> None:
    world = World(3, mesh(20, 3), observers=safety(), relink_us=SECOND)
    world.run(10 * SECOND)
    faults.crash(world, 7)
    world.run(world.now + 5 * SECOND)
    assert missing(world, answered(world)) == {7: Status.UNREACHABLE}
    faults.restart(world, 7)
    world.run(world.now + 5 * SECOND)
    assert missing(world, answered(world)) == {}
    assert missing(world, answered(world, origin=7)) == {}
    boots = {host.saved_boots.get(world.hosts[7].node) for host in world.hosts if host.index != 7}
    assert boots == {world.hosts[7].stored_boot}


def test_a_crashed_origin_leaves_no_state_at_others() -> None:
    world = settled(mesh(20, 5), 5)
    query = world.ask(0)
    world.at(world.now + 30 * MILLISECOND, lambda: faults.crash(world, 0))
    world.run(world.now + 15 * SECOND)
    assert query.lost
    liveness.every_query_ends(world)
    world.end()


def test_boot_numbers_rise_even_if_the_clock_was_set_back() -> None:
    world = settled(mesh(5, 1), 1)
    before = world.hosts[2].stored_boot
    faults.crash(world, 2)
    faults.set_clock(world, 2, -3600 * SECOND)
    faults.restart(world, 2)
    assert world.hosts[2].stored_boot == before + 1


# ---------------------------------------------------------------- links


def test_a_partition_makes_members_unreachable_until_it_ends() -> None:
    world = settled(mesh(20, 2), 2)
    groups = [index % 2 for index in range(20)]
    faults.partition(world, groups)
    query = answered(world)
    assert missing(world, query) == {
        index: Status.UNREACHABLE for index in range(20) if groups[index]
    }
    assert query.finished_at <= query.deadline
    faults.end_partition(world)
    world.run(world.now + 60 * SECOND)
    assert missing(world, answered(world)) == {}
    world.run(world.now + 15 * SECOND)
    world.end()


@pytest.mark.expensive
@pytest.mark.parametrize("seed", sampled(range(2), every=4))
def test_a_half_open_link_of_the_origin_hides_no_member(seed: int) -> None:
    for peer in settled(mesh(20, seed), seed).graph.neighbours[0]:
        for src, dst in ((0, peer), (peer, 0)):
            world = settled(mesh(20, seed), seed)
            faults.half_open(world, src, dst)
            for _ in range(2):
                query = answered(world)
                assert missing(world, query) == {}, f"seed {seed}: {src}>{dst}"
                assert query.took_us <= 3 * SECOND, f"seed {seed}: {src}>{dst}"


@pytest.mark.parametrize("seed", range(5))
def test_a_half_open_link_between_others_hides_no_member(seed: int) -> None:
    world = settled(mesh(20, seed), seed)
    far = [(a, b) for a, b in world.graph.edges if 0 not in (a, b)]
    src, dst = far[seed * 5]
    faults.half_open(world, src, dst)
    query = answered(world)
    assert missing(world, query) == {}, f"seed {seed}"
    assert query.took_us <= 3 * SECOND, f"seed {seed}"


def test_keepalives_detect_and_replace_a_half_open_link() -> None:
    world = settled(topologies.complete(5), 4, OWN)
    faults.half_open(world, 1, 0)
    serial = world.hosts[0].links[1]
    world.run(world.now + 200 * SECOND)
    assert world.connections.is_linked(0, 1)
    assert world.hosts[0].links[1] > serial
    liveness.everybody_answers(world, patience_us=0)


def test_blocked_links_delay_answers_but_prevent_none() -> None:
    world = settled(mesh(20, 6), 6)
    for peer in world.graph.neighbours[3]:
        faults.block(world, 3, peer)
    query = answered(world)
    assert missing(world, query) == {}
    for peer in world.graph.neighbours[3]:
        faults.unblock(world, 3, peer)
    world.run(world.now + 40 * SECOND)
    liveness.everybody_answers(world, patience_us=0)


def test_slow_links_prevent_no_answer() -> None:
    world = settled(mesh(20, 7), 7)
    for a, b in world.graph.edges:
        faults.slow(world, a, b, 2 * MILLISECOND)
        faults.slow(world, b, a, 2 * MILLISECOND)
    assert missing(world, answered(world)) == {}


@pytest.mark.expensive
def test_a_link_that_breaks_during_a_query_prevents_no_answer() -> None:
    for seed in range(10):
        world = settled(mesh(20, seed), seed)
        a, b = world.graph.edges[seed * 3]
        when = world.now + (5 + 15 * seed) * MILLISECOND
        world.at(when, partial(faults.break_link, world, a, b))
        assert missing(world, answered(world)) == {}, f"seed {seed}"


# ---------------------------------------------------------------- disks and clocks


def test_a_query_waits_for_a_slow_disk_but_not_beyond_its_deadline() -> None:
    world = settled(mesh(20, 8), 8)
    faults.slow_disk(world, 4, 5 * SECOND)
    query = answered(world)
    assert missing(world, query) == {}
    assert 5 * SECOND < query.took_us < query.deadline - query.asked_at
    faults.stick_disk(world, 4)
    query = answered(world)
    assert missing(world, query) == {4: Status.HUNG}
    assert query.finished_at <= query.deadline
    faults.slow_disk(world, 4, MILLISECOND)
    faults.repair_disk(world, 4)
    liveness.everybody_answers(world)


def test_a_broken_disk_is_reported_as_failed_at_once() -> None:
    world = settled(mesh(20, 9), 9)
    faults.break_disk(world, 4)
    query = answered(world)
    assert missing(world, query) == {4: Status.FAILED}
    assert query.took_us < SECOND
    faults.break_disk(world, 0)
    assert missing(world, answered(world)) == {0: Status.FAILED, 4: Status.FAILED}


def test_only_a_clock_that_is_off_by_more_than_any_time_zone_stops_answers() -> None:
    world = settled(mesh(20, 10), 10)
    faults.set_clock(world, 4, 25 * 3600 * SECOND)
    assert not missing(world, answered(world))
    offset: Micros = 27 * 3600 * SECOND
    faults.set_clock(world, 4, offset)
    query = answered(world)
    assert missing(world, query) == {4: Status.SKEWED}
    skewed = next(m for m in report_of(query).members if m.status is Status.SKEWED)
    assert abs(skewed.skew_us - offset) < SECOND
    faults.set_clock(world, 4, 0)
    liveness.everybody_answers(world, patience_us=0)


# ---------------------------------------------------------------- rows, cancels, balls


def test_a_query_returns_the_matching_rows_of_each_member() -> None:
    archives = [clinic(1, index, 30) for index in range(20)]
    measures = MessageCounter(sizes=True)
    world = World(1, mesh(20, 1), archives=archives, observers=[measures, *safety()])
    world.run(SECOND)
    query = world.ask(3, by_name("Bodel^*"))
    world.finish(query)
    held = {
        world.hosts[index].node: archive.search(by_name("Bodel^*"))[0]
        for index, archive in enumerate(archives)
    }
    assert query.rows == held
    assert sum(map(len, held.values())) > 20
    assert measures.bytes["Ask"] > 200 * measures.messages["Ask"]
    assert measures.bytes["Part"] > 1024 * measures.messages["Part"]


def test_more_rows_than_the_limit_are_reported_as_truncated() -> None:
    archives = [clinic(1, index, 30 if index == 2 else 3) for index in range(5)]
    world = World(1, mesh(5, 1), archives=archives, observers=safety())
    world.run(SECOND)
    query = world.ask(0, replace(by_name("*"), limit=10))
    world.finish(query)
    assert missing(world, query) == {2: Status.TRUNCATED}
    assert len(query.rows[world.hosts[2].node]) == 10


def test_a_cancelled_query_ends_at_once_at_all_members() -> None:
    measures = MessageCounter()
    world = World(2, mesh(50, 2), observers=[measures, *safety()])
    world.run(SECOND)
    query = world.ask(0)
    world.run(world.now + 20 * MILLISECOND)
    faults.cancel(world, query)
    assert report_of(query).cancelled
    assert measures.of(query.query_id).flood["Cancel"] > 0
    world.run(world.now + 2 * SECOND)
    for host in world.hosts:
        assert host.engine is not None
        assert host.engine.open_work()["waves"] == 0
    faults.cancel(world, query)
    world.run(world.now + 15 * SECOND)
    world.end()


def test_a_flood_reports_members_beyond_its_ttl_as_outside() -> None:
    world = settled(topologies.ring(12), 3)
    query = world.ask(0, scope=Ball(2))
    world.finish(query)
    assert missing(world, query) == dict.fromkeys(range(3, 10), Status.OUTSIDE)
    assert report_of(query).complete


# ---------------------------------------------------------------- a lost disk


def test_a_member_that_lost_its_disk_answers_without_rows_and_can_query() -> None:
    seed = 5
    world = World(
        seed,
        mesh(6, seed),
        archives=[clinic(seed, host, 8) for host in range(6)],
        observers=safety(),
        relink_us=SECOND,
    )
    world.run(20 * SECOND)
    before = answered(world, origin=2)
    faults.crash(world, 3)
    faults.lose_disk(world, 3)
    world.run(world.now + 5 * SECOND)
    faults.restart(world, 3)
    world.run(world.now + 60 * SECOND)
    after = answered(world, origin=2)
    assert not missing(world, after)
    assert len(before.rows[world.hosts[3].node]) == 8
    assert not after.rows.get(world.hosts[3].node)
    assert not missing(world, answered(world, origin=3))
    assert liveness.outdated(world) == []


def test_a_lost_disk_with_a_slow_clock_makes_a_member_outdated() -> None:
    world = World(5, mesh(5, 5), observers=safety(), relink_us=SECOND)
    world.run(10 * SECOND)
    answered(world, origin=3)
    faults.crash(world, 3)
    faults.lose_disk(world, 3)
    faults.set_clock(world, 3, -100 * SECOND)
    world.run(world.now + 5 * SECOND)
    faults.restart(world, 3)
    world.run(world.now + 30 * SECOND)
    assert liveness.outdated(world) == [3]
