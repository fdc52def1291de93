"""A broadcast tree reaches each node once and repairs itself."""

import pytest

from meshpacs_sim.graphs import topologies
from meshpacs_sim.strategies.broadcast_tree import BroadcastTree
from meshpacs_sim.strategies.strategy import Kind
from tests.sim.strategies.sample_scenes import (
    UNIT,
    copies_at,
    equal,
    make_scene,
    mostly_online,
    searches,
)

pytestmark = pytest.mark.expensive

SHAPES = (
    topologies.regular(120, 5, 1),
    topologies.random(100, 4.0, 2),
    topologies.grid(9, 8),
    topologies.power_law(90, 2, 3),
)


def test_each_node_gets_the_query_once_and_notices_over_all_other_links() -> None:
    for graph in SHAPES:
        scene = make_scene(graph, copies_at([graph.size - 1]))
        outcomes = BroadcastTree().search(scene, searches((0, 0), (7, 0)))
        assert outcomes.kinds[:, Kind.ASK].tolist() == [graph.size - 1] * 2
        assert outcomes.duplicates.tolist() == [0, 0]
        assert outcomes.reached.tolist() == [graph.size - 1] * 2
        # Every other link carries a notice in both directions.
        others = len(graph.edges) - (graph.size - 1)
        assert outcomes.kinds[:, Kind.NOTICE].tolist() == [2 * others] * 2
        assert outcomes.kinds[:, Kind.PART].tolist() == outcomes.hops.tolist()


def test_a_repaired_tree_reaches_exactly_the_connected_online_nodes() -> None:
    for seed, graph in enumerate(SHAPES):
        scene = make_scene(graph, copies_at(range(0, graph.size, 5)))
        scene.up[:] = mostly_online(graph.size, seed)
        left = {0}
        while (
            more := {end for node in left for end in graph.neighbours[node] if scene.up[end]} - left
        ):
            left |= more
        for strategy in (BroadcastTree(), BroadcastTree(repaired=False)):
            outcomes = strategy.search(scene, searches((0, 0)))
            assert outcomes.reached[0] == len(left) - 1
            assert not outcomes.load[~scene.up].any()
            assert outcomes.copies_found[0] == sum(1 for node in left if node % 5 == 0 and node)
            assert outcomes.kinds[0, Kind.ASK] - outcomes.duplicates[0] == len(left) - 1
            assert outcomes.load.sum() == outcomes.messages[0]
        assert BroadcastTree().search(scene, searches((0, 0))).duplicates[0] == 0


def test_a_graft_repairs_a_broken_tree_after_a_wait() -> None:
    # The tree of a ring is the ring without one link.
    graph = topologies.ring(12)
    whole = make_scene(graph, copies_at([6]), roads=UNIT)
    tree = BroadcastTree(repaired=False, graft_us=500_000)
    missing_links = [
        (node, (node + 1) % 12)
        for node in range(12)
        if tree.search(
            make_scene(graph, copies_at([(node + 1) % 12]), roads=UNIT), searches((node, 0))
        ).hops[0]
        == 11
    ]
    (gap,) = missing_links
    # The origin is cut off by an offline node on one side, and by the missing link on the other.
    origin, holder = gap
    cut = make_scene(graph, copies_at([holder]), down=[(holder + 4) % 12], roads=UNIT)
    outcomes = tree.search(cut, searches((origin, 0)))
    assert outcomes.reached[0] == 10
    assert outcomes.duplicates[0] == 0
    # One hop for the notice, the wait, and one hop each for graft, query and answer.
    assert outcomes.latency_us[0] == 10_000 + 500_000 + 10_000 + 10_000 + 10_000
    assert outcomes.hops[0] == 1
    # The notice and the graft.
    assert outcomes.kinds[0, Kind.NOTICE] == 2
    repaired = BroadcastTree(repaired=True).search(cut, searches((origin, 0)))
    assert repaired.reached[0] == 10
    assert repaired.latency_us[0] == 20_000
    assert BroadcastTree().upkeep(whole, joins=10, leaves=4, changes=9).messages == 10 + 4
    assert tree.upkeep(whole, joins=10, leaves=4, changes=9).messages == 10


def test_the_tree_depends_on_the_seed_alone() -> None:
    graph, copies = SHAPES[0], copies_at([50])
    pairs = searches(*((origin, 0) for origin in range(20)))
    one, again, other = (
        BroadcastTree().search(make_scene(graph, copies, seed=seed), pairs) for seed in (1, 1, 2)
    )
    assert equal(one, again)
    assert not equal(one, other)


def test_trees_can_be_built_with_any_seeds_one_after_another() -> None:
    for seed in (11, 13):  # the first draws a number below 2^63, the second one above
        scene = make_scene(SHAPES[0], copies_at([50]), seed=seed)
        assert BroadcastTree().search(scene, searches((0, 0))).reached[0] == SHAPES[0].size - 1
