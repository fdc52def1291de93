"""Floods compared with plain Python, with the engine, and with exact message counts."""

import heapq
from collections import Counter

import numpy as np
import pytest

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Ball as BallScope
from meshpacs.query.query import Everyone as EveryoneScope
from meshpacs_sim.graphs import graph as exact
from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.simulation import network
from meshpacs_sim.simulation.network import Latency
from meshpacs_sim.simulation.observers import MessageCounter
from meshpacs_sim.simulation.world import World
from meshpacs_sim.strategies.flooding import Ball, Everyone, ExpandingRing, TtlFlood
from meshpacs_sim.strategies.strategy import Int64s, Kind, LatencyRange, Scene
from tests.sim.strategies.sample_scenes import (
    UNIT,
    copies_at,
    equal,
    make_scene,
    mostly_online,
    searches,
)

pytestmark = pytest.mark.expensive

ROUGH = LatencyRange(500, 60_000, 9_000)
"""Latencies so different that detours are often quicker."""

SHAPES = (
    topologies.regular(40, 4, 1),
    topologies.random(60, 3.0, 2),
    topologies.grid(7, 6),
    topologies.power_law(50, 2, 3),
    topologies.ring(9),
)


def python_flood(scene: Scene, origin: int, ttl: int, *, promise: bool) -> tuple[Counter[int], int]:
    """Asks by receiver, and how many nodes were reached; every copy is an entry of a `heapq`."""
    latency = Latency(scene.roads.low_us, scene.roads.high_us, scene.roads.jitter_us)
    graph, received = scene.overlay.graph(), Counter[int]()
    best = {origin: ttl}
    last: dict[tuple[int, int], int] = {}
    under_way: list[tuple[int, int, int, int, int, int]] = []

    def send_on(now: int, node: int, came_from: int, left: int, hops: int) -> None:
        for end in graph.neighbours[node] if left else ():
            if end != came_from and scene.up[end]:
                table = latency.table(scene.seed, node, end)
                arrives = now + table[(hops + 1) % network.TABLE_LENGTH]
                last[node, end] = arrives = max(arrives, last.get((node, end), 0))
                order = len(under_way) + sum(received.values())
                heapq.heappush(under_way, (arrives, end, node, order, left - 1, hops + 1))

    send_on(0, origin, -1, ttl, 0)
    while under_way:
        now, node, sender, _, left, hops = heapq.heappop(under_way)
        received[node] += 1
        if node not in best or (promise and left > best[node]):
            best[node] = left
            send_on(now, node, sender, left, hops)
    return received, len(best) - 1


def sum_of(counts: list[Int64s]) -> object:
    return np.sum(counts, axis=0).tolist()


@pytest.mark.parametrize("graph", SHAPES, ids=lambda graph: graph.name)
def test_floods_equal_a_plain_python_simulation_of_every_copy(graph: Graph) -> None:
    copies = copies_at([])
    for seed in range(3):
        scene = make_scene(graph, copies, seed=seed, roads=ROUGH)
        scene.up[:] = mostly_online(graph.size, seed)
        for ttl in (1, 2, 3, 5, 9):
            for promise, strategy in ((False, TtlFlood(ttl)), (True, Ball(ttl))):
                received, reached = python_flood(scene, 0, ttl, promise=promise)
                outcomes = strategy.search(scene, searches((0, 0)))
                assert outcomes.kinds[0, Kind.ASK] == sum(received.values()), (seed, ttl)
                assert outcomes.reached[0] == reached, (seed, ttl)
                assert outcomes.duplicates[0] == sum(received.values()) - reached
                if not promise:
                    assert outcomes.load.tolist() == [received[node] for node in range(graph.size)]


@pytest.mark.parametrize("graph", SHAPES, ids=lambda graph: graph.name)
def test_floods_send_the_same_messages_as_the_engine(graph: Graph) -> None:
    measures = MessageCounter()
    full = Settings(frozen_overlay=True, pruning=False)
    world = World(5, graph, latency=network.UNIT, settings=full, observers=[measures])
    world.run(SECOND)
    scene = make_scene(graph, copies_at([]), seed=5, roads=UNIT)
    for strategy, scope in (
        (Everyone(), EveryoneScope()),
        (Ball(2), BallScope(2)),
        (Ball(4), BallScope(4)),
    ):
        asking = world.ask(3, scope=scope, budget_us=30 * SECOND)
        world.finish(asking)
        world.run(world.now + 2 * SECOND)
        flood = measures.of(asking.query_id).flood
        outcomes = strategy.search(scene, searches((3, 0)))
        seen = {kind: outcomes.kinds[0, kind] for kind in Kind if outcomes.kinds[0, kind]}
        assert seen == {
            Kind.ASK: flood["Ask"],
            Kind.GOT: flood["Got"],
            Kind.CLOSED: flood["Closed"],
            Kind.PART: flood["Part"],
        }


def test_everyone_sends_the_exact_message_count_of_the_graph_at_any_latencies() -> None:
    for graph in SHAPES:
        cost = exact.everyone(graph)
        outcomes = Everyone().search(
            make_scene(graph, copies_at([]), roads=ROUGH), searches((0, 0), (5, 0))
        )
        assert outcomes.kinds[:, Kind.ASK].tolist() == [cost.asks] * 2
        assert outcomes.duplicates.tolist() == [cost.repeats] * 2


def test_a_flood_with_ttl_is_complete_at_any_latencies_and_a_first_copy_flood_is_not() -> None:
    graph = topologies.regular(400, 5, 3)
    scene = make_scene(graph, copies_at([]), roads=ROUGH)
    pairs = searches(*((origin, 0) for origin in range(20)))
    floods = [len(exact.within_ttl(graph, origin, 4)) - 1 for origin in range(20)]
    assert Ball(4).search(scene, pairs).reached.tolist() == floods
    first_only = TtlFlood(4).search(scene, pairs).reached
    lost = sum(floods) - int(first_only.sum())
    assert lost > 0.03 * sum(floods)
    level = make_scene(graph, copies_at([]), roads=UNIT)
    assert TtlFlood(4).search(level, pairs).reached.tolist() == floods


def test_an_expanding_ring_costs_the_sum_of_its_floods() -> None:
    graph = topologies.grid(9, 9)
    hops = graph.distances(40)
    for holder, rings in ((hops.index(1), 1), (hops.index(3), 3), (hops.index(8), 4)):
        scene = make_scene(graph, copies_at([holder]), roads=UNIT)
        pairs = searches((40, 0))
        floods = [Ball(ttl).search(scene, pairs) for ttl in (1, 2, 4, 8)]
        outcomes = ExpandingRing((1, 2, 4, 8)).search(scene, pairs)
        assert outcomes.kinds.tolist() == sum_of([each.kinds for each in floods[:rings]])
        assert outcomes.load.tolist() == sum_of([each.load for each in floods[:rings]])
        assert outcomes.hops[0] == hops[holder]
        assert outcomes.reached[0] == floods[rings - 1].reached[0]
        # A flood with TTL t takes 2 t latencies of 10 ms.
        waited = sum((2, 4, 8)[: rings - 1]) * 10_000
        assert outcomes.latency_us[0] == waited + 2 * int(hops[holder] or 0) * 10_000


def test_online_holders_are_found_at_their_distance_and_offline_nodes_get_nothing() -> None:
    graph = topologies.ring(10)
    scene = make_scene(graph, copies_at([2, 5], [4], [0]), down=[3], roads=UNIT)
    outcomes = TtlFlood(7).search(scene, searches((0, 0), (0, 1), (0, 2)))
    # Node 3 is offline, so 5 is found the other way round. 0 does not search for its own copy.
    assert outcomes.copies_found.tolist() == [2, 1, 0]
    assert outcomes.discovered.tolist() == outcomes.retrievable.tolist() == [True, True, False]
    assert outcomes.hops.tolist() == [2, 6, -1]
    assert outcomes.latency_us.tolist() == [40_000, 120_000, -1]
    assert outcomes.kinds[:, Kind.PART].tolist() == [2 + 5, 6, 0]
    assert outcomes.load[3] == 0
    for strategy in (Everyone(), Ball(9), ExpandingRing((9,)), TtlFlood(9)):
        assert strategy.search(scene, searches((0, 0))).load[3] == 0


def test_the_result_of_a_search_does_not_depend_on_other_searches() -> None:
    graph = topologies.random(80, 4.0, 4)
    scene = make_scene(graph, copies_at([7, 9], [30]), roads=ROUGH)
    for strategy in (Everyone(), Ball(3), ExpandingRing((1, 2, 4)), TtlFlood(3)):
        alone = strategy.search(scene, searches((0, 0)))
        among = strategy.search(scene, searches((0, 0), (1, 1), (2, 0)))
        assert equal(strategy.search(scene, searches((0, 0), (1, 1), (2, 0))), among)
        assert alone.kinds[0].tolist() == among.kinds[0].tolist()
        assert alone.latency_us[0] == among.latency_us[0]


def test_searches_need_an_online_origin_and_an_existing_content() -> None:
    scene = make_scene(topologies.ring(5), copies_at([1]), down=[2])
    for pair, why in (
        ((2, 0), "is offline"),
        ((5, 0), "not one of the 5"),
        ((0, 1), "not one of the 1 "),
    ):
        with pytest.raises(ValueError, match=why):
            Everyone().search(scene, searches(pair))
    one = searches((0, 0), (1, 0))
    with pytest.raises(ValueError, match="2 origins and 1 contents"):
        Everyone().search(scene, type(one)(one.origins, one.contents[:1]))


def test_impossible_parameters_are_refused() -> None:
    for ttls in ((), (2, 2), (3, 1), (0, 1), (1, 17)):
        with pytest.raises(ValueError, match="rise, from 1 to 16"):
            ExpandingRing(ttls)
    with pytest.raises(ValueError, match=r"ttl: is 17; it must be at most 16"):
        Ball(17)
    with pytest.raises(ValueError, match="at least 1 us"):
        LatencyRange(0, 5, 0)


def test_bytes_are_messages_by_their_sizes() -> None:
    outcomes = TtlFlood(2).search(make_scene(topologies.ring(7), copies_at([1])), searches((0, 0)))
    assert outcomes.kinds[0, [Kind.ASK, Kind.PART]].tolist() == [4, 1]
    assert outcomes.messages.tolist() == [5]
    assert outcomes.bytes.tolist() == [4 * 288 + 1_086]
