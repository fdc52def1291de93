"""Random walkers compared with known results on random walks."""

import numpy as np
import pytest

from meshpacs_sim.graphs import topologies
from meshpacs_sim.strategies.random_search import RandomWalkers
from meshpacs_sim.strategies.strategy import Kind
from tests.sim.strategies.sample_scenes import UNIT, copies_at, equal, make_scene, searches

pytestmark = pytest.mark.expensive


def test_a_walk_without_state_finds_new_nodes_at_the_rate_known_for_trees() -> None:
    # On a d-regular tree a walk is at a node for the last time with probability (d-2)/(d-1), so
    # that is how many new nodes there are for each step; a large random graph looks like one.
    for degree in (3, 4, 8):
        scene = make_scene(topologies.regular(3_000, degree, 7), copies_at([]), roads=UNIT)
        walk = RandomWalkers(walkers=1, check_every=0, steps=100, state=False)
        outcomes = walk.search(scene, searches(*((origin, 0) for origin in range(600))))
        assert set(outcomes.kinds[:, Kind.ASK].tolist()) == {100}
        rate = outcomes.reached.sum() / outcomes.kinds[:, Kind.ASK].sum()
        # The limit is for long walks on trees, so the rate differs slightly.
        assert abs(rate / ((degree - 2) / (degree - 1)) - 1) < 0.025, (degree, rate)


def test_with_state_a_node_sends_no_second_walker_to_a_neighbour_while_another_has_had_none() -> (
    None
):
    scene = make_scene(topologies.complete(9), copies_at([]), roads=UNIT)
    queries = searches(*((origin, 0) for origin in range(9)))
    for state in (False, True):
        walkers = RandomWalkers(walkers=8, check_every=0, steps=1, state=state)
        reached = walkers.search(scene, queries).reached.tolist()
        assert (reached == [8] * 9) == state


def test_walkers_that_avoid_links_in_both_directions_never_turn_round() -> None:
    graph = topologies.ring(12)
    scene = make_scene(graph, copies_at([]), roads=UNIT)
    queries = searches(*((origin, 0) for origin in range(12)))
    outcomes = RandomWalkers(walkers=2, check_every=0, steps=11, both_ways=True).search(
        scene, queries
    )
    # On a ring two walkers go different ways for 11 steps each. The first 5 or 6 reach new nodes,
    # the others nodes that the other walker has visited.
    assert outcomes.reached.tolist() == [11] * 12
    assert outcomes.duplicates.tolist() == [11] * 12
    lonely = RandomWalkers(walkers=1, check_every=0, steps=11, both_ways=True)
    assert lonely.search(scene, queries).reached.tolist() == [11] * 12
    as_in_the_paper = RandomWalkers(walkers=1, check_every=0, steps=11)
    assert min(as_in_the_paper.search(scene, queries).reached.tolist()) < 11


def test_walkers_that_check_stop_soon_after_one_has_found_a_copy() -> None:
    graph = topologies.complete(50)
    scene = make_scene(graph, copies_at(range(1, 50)), roads=UNIT)
    outcomes = RandomWalkers(walkers=8, check_every=3, steps=100).search(scene, searches((0, 0)))
    # Every neighbour is a holder, so all walkers end at their first step without a check.
    assert outcomes.kinds[0, Kind.ASK] == 8
    assert outcomes.kinds[0, Kind.CHECK] == 0
    assert outcomes.kinds[0, Kind.PART] == 8
    assert outcomes.hops.tolist() == [1]
    assert outcomes.latency_us.tolist() == [20_000]
    alone = make_scene(graph, copies_at([30]), roads=UNIT)
    outcomes = RandomWalkers(walkers=8, check_every=4, steps=10_000).search(alone, searches((0, 0)))
    assert outcomes.copies_found.tolist() == [1]
    hops, asks = int(outcomes.hops[0]), int(outcomes.kinds[0, Kind.ASK])
    # The other walkers end at their first check after the answer at the latest.
    assert 8 * hops - 7 <= asks <= 7 * (hops + 4) + hops
    assert outcomes.kinds[0, Kind.CHECK] <= 2 * 8 * (hops // 4 + 1)
    assert outcomes.messages[0] == outcomes.load.sum()


def test_walkers_end_after_their_steps_or_without_online_neighbours() -> None:
    scene = make_scene(topologies.ring(6), copies_at([3]), down=[1, 5], roads=UNIT)
    outcomes = RandomWalkers(walkers=4).search(scene, searches((0, 0), (2, 0)))
    assert outcomes.messages[0] == 0
    assert outcomes.discovered.tolist() == [False, True]
    assert outcomes.load[1] == outcomes.load[5] == 0
    far = make_scene(topologies.ring(50), copies_at([25]), roads=UNIT)
    outcomes = RandomWalkers(walkers=2, check_every=0, steps=10).search(far, searches((0, 0)))
    assert outcomes.kinds[0, Kind.ASK] == 20
    assert not outcomes.discovered[0]


def test_walkers_choose_all_neighbours_with_equal_probability() -> None:
    scene = make_scene(topologies.complete(6), copies_at([]), roads=UNIT)
    outcomes = RandomWalkers(walkers=1, check_every=0, steps=1, state=False).search(
        scene, searches(*((0, 0) for _ in range(5_000)))
    )
    assert outcomes.load[0] == 0
    assert np.all(np.abs(outcomes.load[1:] - 1_000) < 120)  # four standard deviations


def test_walks_depend_on_the_seed_alone() -> None:
    graph = topologies.random(100, 5.0, 1)
    pairs = searches(*((origin, 0) for origin in range(30)))
    one, again, other = (
        RandomWalkers(walkers=4).search(make_scene(graph, copies_at([50, 60]), seed=seed), pairs)
        for seed in (1, 1, 2)
    )
    assert equal(one, again)
    assert not equal(one, other)
