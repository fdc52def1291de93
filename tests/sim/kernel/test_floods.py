"""Compiled floods equal those of the real protocol, and have the exact message counts."""

import numpy as np
import pytest

from benchmarks import simulator_baselines
from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs.query.query import Ball, Everyone
from meshpacs_sim.graphs import graph as exact
from meshpacs_sim.graphs import random_graphs, topologies
from meshpacs_sim.graphs.csr import from_graph
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.kernel import floods
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.network import UNIT, Latency
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.compiled_floods import Asks, FloodRecorder, first_asks

pytestmark = pytest.mark.expensive

GRAPHS = (
    topologies.regular(60, 4, 1),
    topologies.power_law(80, 2, 2),
    topologies.grid(6, 9),
    topologies.ring(31),
    topologies.complete(12),
)


def protocol_asks(
    graph: Graph, seed: int, latency: Latency, origin: int, ttl: int = 0, down: tuple[int, ...] = ()
) -> Asks:
    recorder = FloodRecorder()
    recorder.expect(has_ttl=ttl > 0)
    world = World(seed, graph, latency=latency, observers=[recorder])
    for node in down:
        faults.crash(world, node)
    world.run(SECOND)
    asking = world.ask(origin, scope=Ball(ttl) if ttl else Everyone())
    world.finish(asking)
    return recorder.asks(origin, asking.asked_at)


def assert_equal(real: Asks, found: floods.Flood) -> None:
    """Compare everything that does not depend on latencies."""
    origin, hops = int(found.order[0]), found.hops()
    assert {int(node): hops[node] for node in found.order[1:]} == real.hops
    assert {node: found.senders[node] for node in real.first} == {
        node: sender for node, (_, sender) in real.first.items()
    }
    assert (found.senders[origin], hops[origin]) == (floods.NOBODY, 0)
    assert (hops != floods.NOBODY).sum() == len(found.order)
    assert found.messages == sum(real.received.values())
    assert found.duplicates == found.messages - len(real.first)


@pytest.mark.parametrize("graph", GRAPHS, ids=lambda graph: graph.name)
def test_a_timed_flood_equals_that_of_the_real_protocol(graph: Graph) -> None:
    latency = Latency(2_000, 40_000, 0)  # no jitter, because pings use the same sequence of jitters
    for seed in (1, 2):
        real = protocol_asks(graph, seed, latency, seed)
        found = floods.timed_flood(from_graph(graph), seed, seed, jitter_us=0)
        assert_equal(real, found)
        assert first_asks(found) == real.first


@pytest.mark.parametrize("graph", GRAPHS, ids=lambda graph: graph.name)
def test_with_equal_latencies_both_floods_equal_that_of_the_real_protocol(graph: Graph) -> None:
    csr, origin, unit = from_graph(graph), 3, UNIT.low_us
    for ttl in (0, 1, 2, 4):
        assert_equal(protocol_asks(graph, 1, UNIT, origin, ttl), floods.flood(csr, origin, ttl))
    real = protocol_asks(graph, 1, UNIT, origin)
    timed = floods.timed_flood(csr, origin, 1, low_us=unit, high_us=unit, jitter_us=0)
    assert_equal(real, timed)
    assert first_asks(timed) == real.first


def test_offline_nodes_have_no_links() -> None:
    graph, down = topologies.regular(60, 4, 3), (5, 9, 17, 18, 40)
    csr, up = from_graph(graph), np.ones(graph.size, np.bool_)
    up[list(down)] = False
    real = protocol_asks(graph, 7, UNIT, 0, down=down)
    assert_equal(real, floods.flood(csr, 0, up=up))
    unit = UNIT.low_us
    assert_equal(real, floods.timed_flood(csr, 0, 7, low_us=unit, high_us=unit, jitter_us=0, up=up))
    for origin in down:
        with pytest.raises(ValueError, match="offline"):
            floods.flood(csr, origin, up=up)
        with pytest.raises(ValueError, match="offline"):
            floods.timed_flood(csr, origin, 1, up=up)


def test_floods_send_the_exact_message_count_of_the_graph() -> None:
    for graph in GRAPHS:
        csr, cost = from_graph(graph), exact.everyone(graph)
        for flood in (floods.flood(csr, 1), floods.timed_flood(csr, 1, 5)):
            assert (flood.messages, flood.duplicates) == (cost.asks, cost.repeats)
        for ttl in (1, 2, 3):
            least = exact.flood_asks_at_least(graph, 1, ttl)
            assert floods.flood(csr, 1, ttl).messages == least


def test_a_timed_flood_equals_a_plain_python_simulation() -> None:
    base, jitter = word(b"latency base"), word(b"latency jitter")
    roads = ((1, 2_000, 40_000, 5_000), (2, 1, 3, 1), (3, 700, 90_000, 0), (4, 900, 9_000, 80_000))
    for seed, low, high, shake in roads:
        graph = topologies.random(400, 6, seed)

        def latency(src: int, dst: int, seed: int = seed, low: int = low,
                    width: int = high - low + 1, shake: int = shake) -> int:  # fmt: skip
            place = (src << 32) + dst
            start = low + draw(seed, place, base, 0) % width
            return start + draw(seed, place, jitter, 0) % (shake + 1)

        found = floods.timed_flood(
            from_graph(graph), 9, seed, low_us=low, high_us=high, jitter_us=shake
        )
        plain = simulator_baselines.heap_flood(graph.neighbours, 9, latency)
        assert found.messages == plain.messages, seed
        assert found.arrived_us.tolist() == plain.arrived_us, seed
        assert found.senders.tolist() == plain.senders, seed


def test_copies_that_arrive_together_are_ordered_by_sender() -> None:
    graph = random_graphs.regular(6_000, 4, 1)
    timed = floods.timed_flood(graph, 0, 1, low_us=5_000, high_us=5_000, jitter_us=0)
    by_hops = floods.flood(graph, 0)
    assert (timed.senders == by_hops.senders).all()
    hops = by_hops.hops()
    assert by_hops.order.tolist() == sorted(range(6_000), key=lambda node: (hops[node], node))


def test_impossible_latencies_are_refused() -> None:
    csr = from_graph(topologies.ring(5))
    for low, high, jitter in ((0, 5, 0), (5, 4, 0), (5, 6, -1)):
        with pytest.raises(ValueError, match="impossible"):
            floods.timed_flood(csr, 0, 1, low_us=low, high_us=high, jitter_us=jitter)
