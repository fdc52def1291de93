"""Copies that searches leave, and the placement that they lead to."""

import numpy as np
import pytest

from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.random_graphs import regular
from meshpacs_sim.strategies.placement import random_holders
from meshpacs_sim.strategies.replication import REPLICATIONS, Owner, Path, Random
from meshpacs_sim.strategies.strategy import Copies, LatencyRange, Scene, Searches
from tests.sim.strategies.sample_scenes import UNIT, copies_at, make_scene, searches

pytestmark = pytest.mark.expensive

ALONE = {"walkers": 1, "check_every": 0, "steps": 10_000}


def held(copies: Copies) -> list[list[int]]:
    return [copies.of(content).tolist() for content in range(copies.contents)]


def test_owner_replication_gives_the_origin_a_copy_and_path_replication_the_whole_path() -> None:
    scene = make_scene(topologies.ring(10), copies_at([5]), roads=UNIT)
    assert held(Owner(**ALONE).replicate(scene, searches((2, 0)))) == [[2, 5]]
    (path,) = held(Path(**ALONE).replicate(scene, searches((2, 0))))
    assert {2, 3, 4, 5} <= set(path) or {0, 1, 2, 5, 6, 7, 8, 9} <= set(path)


def test_random_replication_makes_as_many_copies_as_path_replication_at_visited_nodes() -> None:
    graph = regular(200, 4, 1)
    some = False
    for seed in range(10):
        scene = Scene(seed, graph, np.ones(200, np.bool_), copies_at([150]), LatencyRange())
        path = Path(walkers=8).replicate(scene, searches((3, 0)))
        random = Random(walkers=8).replicate(scene, searches((3, 0)))
        assert abs(int(path.counts[0]) - int(random.counts[0])) <= 1  # the holder may be drawn, too
        some |= held(path) != held(random)
    assert some


def test_a_search_finds_copies_that_earlier_ones_left() -> None:
    scene = make_scene(topologies.ring(30), copies_at([15]), roads=UNIT)
    twice = Path(**ALONE).replicate(scene, searches((1, 0), (1, 0)))
    assert len(held(twice)[0]) > 14
    # The second search ends at its first step if that neighbour has a copy.
    after = Owner(**ALONE).replicate(
        Scene(1, scene.overlay, scene.up, twice, UNIT), searches((2, 0))
    )
    assert after.counts[0] >= twice.counts[0]


def test_a_full_node_removes_a_later_copy_and_never_an_initial_one() -> None:
    scene = make_scene(
        topologies.complete(6), copies_at([1, 2], [1, 3], [1, 4], [0, 5]), roads=UNIT
    )
    pairs = searches(*((0, content) for content in (0, 1, 2, 0, 1, 2, 0)))
    grown = Owner(room=2, **ALONE).replicate(scene, pairs)
    assert [0 in row for row in held(grown)].count(True) == 3
    assert 0 in held(grown)[3]
    for before, after in zip(held(scene.copies), held(grown), strict=True):
        assert set(before) <= set(after)
    roomy = Owner(room=3, **ALONE).replicate(scene, pairs)
    assert all(0 in row for row in held(roomy))


def test_a_search_without_result_leaves_no_copy() -> None:
    scene = make_scene(topologies.ring(10), copies_at([5], []), down=[4, 6], roads=UNIT)
    for kind in REPLICATIONS.values():
        grown = kind(walkers=2).replicate(scene, searches((2, 0), (2, 1)))
        assert held(grown) == [[5], []]
    with pytest.raises(ValueError, match="at most 100,000,000 steps are recorded"):
        Path(walkers=4_096, steps=100_000)


def slope(x: np.ndarray, y: np.ndarray) -> float:
    return float(np.polyfit(np.log(x), np.log(y), 1)[0])


def test_owner_replication_leads_to_proportional_copies_and_the_others_to_the_square_root() -> None:
    nodes, contents, searches = 400, 60, 6_000
    rates = np.arange(1, contents + 1, dtype=np.float64) ** -1.0
    chance = np.random.Generator(np.random.PCG64(1))
    wanted = chance.choice(contents, searches, p=rates / rates.sum()).astype(np.int32)
    origins = chance.integers(0, nodes, searches).astype(np.int32)
    start = random_holders(np.ones(contents, np.int64), nodes, seed=3)
    scene = Scene(1, regular(nodes, 8, 1), np.ones(nodes, np.bool_), start, LatencyRange())
    slopes = {}
    for name, kind in REPLICATIONS.items():
        grown = kind(room=6, walkers=1, check_every=0, steps=20_000).replicate(
            scene, Searches(origins, wanted)
        )
        assert nodes * 6 <= grown.counts.sum() <= nodes * 6 + contents
        # Only nodes without a copy get one, so holders in proportion to others follow the rates.
        slopes[name] = slope(rates, grown.counts / (nodes - grown.counts))
    assert abs(slopes["owner"] - 1) < 0.15, slopes
    assert abs(slopes["path"] - 0.5) < 0.2, slopes
    assert abs(slopes["random"] - 0.5) < 0.2, slopes
