"""A pruned flood costs a few messages for each member, and finds what a full flood finds."""

import pytest

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.pruning import FULL_EVERY
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.graph import graph
from meshpacs_sim.lab.engine_metrics import EngineMetrics
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.adversaries import Dropper
from meshpacs_sim.simulation.fake_archive import FixedArchive, clinic, every_study
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.byzantine_safety import safety
from meshpacs_sim.verification.liveness import WRONG_CLOCK_US
from tests.costs import sampled_rows

ROWS = clinic(1, 1, 1).search(every_study())[0]


def two_holders(size):
    return [FixedArchive(ROWS if host >= size - 2 else ()) for host in range(size)]


def ask(world, origin=0):
    query = world.ask(origin)
    world.finish(query)
    world.run(world.now + SECOND)
    return query


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("size", "messages", "size_bytes"),
    sampled_rows(
        [(5, 22, 5_000), (20, 100, 24_000), (50, 250, 56_000), (200, 1_000, 240_000)], every=4
    ),
)
def test_the_mean_cost_with_the_full_floods_in_between(size, messages, size_bytes):
    metrics = EngineMetrics(size)
    world = World(
        1, graph("own", size, ()), settings=Settings(), archives=two_holders(size),
        observers=[metrics],
    )  # fmt: skip
    world.run(20 * SECOND)
    ask(world)
    queries = [ask(world) for _ in range(FULL_EVERY)]
    assert all(each.report.complete for each in queries)
    costs = [metrics.settle(each.query_id) for each in queries]
    assert sum(each.messages for each in costs) <= messages * FULL_EVERY
    assert sum(each.bytes for each in costs) <= size_bytes * FULL_EVERY
    assert not any(each.carried for each in costs)


def neighbour(world):
    return min(world.hosts[0].links)


FAULTS = {
    "crash": lambda world: faults.crash(world, neighbour(world)),
    "power cut": lambda world: faults.crash(world, neighbour(world), power_cut=True),
    "freeze": lambda world: faults.freeze(world, neighbour(world)),
    "broken link": lambda world: faults.break_link(world, 0, neighbour(world)),
    "blocked link": lambda world: faults.block(world, 0, neighbour(world)),
    "half-open link": lambda world: faults.half_open(world, neighbour(world), 0),
    "partition": lambda world: faults.partition(world, [host % 3 == 1 for host in range(12)]),
    "wrong clock": lambda world: faults.set_clock(world, neighbour(world), WRONG_CLOCK_US),
    "stuck disk": lambda world: faults.stick_disk(world, neighbour(world)),
    "black hole": lambda world: faults.start_lying(world, neighbour(world), Dropper()),
}


@pytest.mark.expensive
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(
    "links", [topologies.regular(12, 4, 1), topologies.ring(12)], ids=["regular", "ring"]
)
def test_after_a_fault_the_reports_are_those_of_a_full_flood(links, fault):
    reports = []
    for pruning in (False, True):
        settings = Settings(frozen_overlay=True, pruning=pruning)
        archives = [FixedArchive(ROWS * (host % 2)) for host in range(12)]
        world = World(1, links, settings=settings, archives=archives, observers=safety())
        world.run(SECOND)
        ask(world)
        FAULTS[fault](world)
        queries = [ask(world) for _ in range(3)]
        reports.append([[(m.status, m.rows) for m in each.report.members] for each in queries])
    assert reports[1] == reports[0]


def test_rows_arrive_from_holders_that_nobody_can_dial():
    world = World(1, topologies.ring(8), archives=two_holders(8), dial_only=range(8))
    world.run(SECOND)
    for _ in range(2):
        report = ask(world, 2).report
        assert (report.complete, sum(each.rows for each in report.members)) == (True, 2)
