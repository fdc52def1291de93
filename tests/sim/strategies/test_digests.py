"""Digests find what a longer flood finds; their mistakes and their cost."""

import pytest

from meshpacs_sim.graphs import topologies
from meshpacs_sim.strategies.digests import Digests
from meshpacs_sim.strategies.flooding import TtlFlood
from meshpacs_sim.strategies.strategy import Kind
from tests.sim.strategies.sample_scenes import UNIT, copies_at, make_scene, mostly_online, searches

pytestmark = pytest.mark.expensive

RING = topologies.ring(20)


def test_digests_of_r_hops_find_with_ttl_t_what_a_flood_finds_with_t_plus_r() -> None:
    for graph in (topologies.regular(200, 4, 1), topologies.grid(12, 9), topologies.ring(40)):
        for seed in range(2):
            scene = make_scene(
                graph, copies_at(range(5, graph.size, 9), [graph.size // 2]), seed=seed
            )
            pairs = searches(*((origin, origin % 2) for origin in range(30)))
            for radius, ttl in ((0, 3), (1, 0), (1, 2), (2, 1), (3, 2)):
                outcomes = Digests(radius, ttl, false_positives=0.0).search(scene, pairs)
                flood = Digests(0, ttl + radius, false_positives=0.0).search(scene, pairs)
                assert outcomes.copies_found.tolist() == flood.copies_found.tolist()
                assert outcomes.discovered.tolist() == flood.discovered.tolist()
                level = make_scene(graph, scene.copies, seed=seed, roads=UNIT)
                gnutella = TtlFlood(ttl + radius).search(level, pairs)
                assert outcomes.copies_found.tolist() == gnutella.copies_found.tolist()


def test_digests_find_what_a_flood_finds_also_with_nodes_offline() -> None:
    graph = topologies.regular(200, 5, 2)
    scene = make_scene(graph, copies_at(range(0, 200, 11)), roads=UNIT)
    scene.up[:] = mostly_online(200, 3)
    pairs = searches(*((int(origin), 0) for origin in scene.up.nonzero()[0][:50]))
    outcomes = Digests(2, 1, false_positives=0.0, stale=0.0).search(scene, pairs)
    flood = TtlFlood(3).search(scene, pairs)
    assert outcomes.copies_found.tolist() == flood.copies_found.tolist()
    assert not outcomes.load[~scene.up].any()


def test_only_nodes_within_the_ttl_and_the_named_nodes_are_asked() -> None:
    scene = make_scene(RING, copies_at([3, 17]), roads=UNIT)
    outcomes = Digests(radius=2, ttl=1, false_positives=0.0).search(scene, searches((0, 0)))
    # 1 and 19 are asked and name 3 and 17, each over one hop; 0 then asks these directly.
    assert outcomes.kinds[0].tolist() == [4, 0, 0, 4, 0, 0, 0, 0, 0]
    assert outcomes.copies_found.tolist() == [2]
    assert outcomes.hops.tolist() == [3]
    assert outcomes.latency_us.tolist() == [20_000]
    assert outcomes.reached.tolist() == [4]
    assert outcomes.load.sum() == 8


def test_a_named_holder_that_is_offline_is_discovered_but_not_retrievable() -> None:
    scene = make_scene(RING, copies_at([2]), down=[2], roads=UNIT)
    outcomes = Digests(radius=2, ttl=0, false_positives=0.0).search(scene, searches((0, 0)))
    assert (outcomes.discovered[0], outcomes.retrievable[0]) == (True, False)
    assert outcomes.kinds[0, Kind.ASK] == 1
    assert outcomes.messages[0] == 1
    assert outcomes.load.sum() == 0
    forgotten = Digests(2, 0, false_positives=0.0, stale=0.0).search(scene, searches((0, 0)))
    assert not forgotten.discovered[0]
    assert forgotten.messages[0] == 0
    # Digests do not pass an offline node.
    beyond = make_scene(RING, copies_at([2]), down=[1], roads=UNIT)
    assert not Digests(2, 0).search(beyond, searches((0, 0))).discovered[0]


def test_digests_match_by_mistake_at_the_stated_rate() -> None:
    graph = topologies.regular(400, 8, 1)
    contents = copies_at(*([] for _ in range(300)))
    pairs = searches(*((content, content) for content in range(300)))
    outcomes = Digests(radius=2, ttl=0, false_positives=0.05).search(
        make_scene(graph, contents), pairs
    )
    assert not outcomes.discovered.any()
    exact = Digests(radius=2, ttl=0, false_positives=0.0).search(make_scene(graph, contents), pairs)
    assert exact.messages.sum() == 0
    # Each of up to 64 nodes within two hops is asked in vain with a probability of 5 %.
    within = sum(sum(1 for hops in graph.distances(o) if hops in {1, 2}) for o in range(300))
    assert outcomes.kinds[:, Kind.ASK].sum() == outcomes.kinds[:, Kind.CLOSED].sum()
    assert (
        abs(outcomes.kinds[:, Kind.ASK].sum() / within - 0.05) < 0.006
    )  # four standard deviations
    assert outcomes.copies_found.sum() == 0


def test_the_size_of_a_digest_follows_blooms_formula() -> None:
    # 9.585 bits an entry at 1 %, 4.792 more for each factor of ten.
    assert Digests(false_positives=0.01).digest_bytes(1_000) == 1_199
    assert Digests(false_positives=0.001).digest_bytes(1_000) == 1_798
    assert Digests(false_positives=0.0).digest_bytes(1_000) == 32_000
    with pytest.raises(ValueError, match=r"false_positives: is 1.0; it must be less than 1"):
        Digests(false_positives=1.0)


def test_upkeep_sends_changes_to_all_nodes_within_the_radius() -> None:
    scene = make_scene(RING, copies_at([3], [4, 5]), down=[10])
    one = Digests(radius=1).upkeep(scene, joins=0, leaves=5, changes=19)
    # 19 are up, of whom 17 have two neighbours up and two have one.
    assert one.messages == 36
    assert one.could_tell == 2.0
    two = Digests(radius=2).upkeep(scene, joins=19, leaves=0, changes=0)
    # 15 nodes have four others within two hops, two have three, and two have two.
    assert two.messages == 2 * (15 * 4 + 2 * 3 + 2 * 2)
    assert two.could_tell == (4 + 4) / 2
    assert Digests(radius=0).upkeep(scene, 3, 3, 3).messages == 0
