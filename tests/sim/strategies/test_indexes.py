"""Central index, super-nodes, distributed hash tables, and random probing."""

from math import log2

import numpy as np
import pytest

from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.random_graphs import regular
from meshpacs_sim.strategies.indexes import CentralIndex, LogDht, OneHopDht
from meshpacs_sim.strategies.random_search import RandomProbing
from meshpacs_sim.strategies.strategy import Kind, LatencyRange, Scene, Strategy
from meshpacs_sim.strategies.super_nodes import SuperNodes
from tests.sim.strategies.sample_scenes import UNIT, copies_at, make_scene, mostly_online, searches

pytestmark = pytest.mark.expensive

RING = topologies.ring(30)


def ring_position(seed: int, node: int, purpose: str) -> int:
    return draw(seed, node, word(purpose.encode()), 0)


def entry_nodes(seed: int, size: int, content: int, count: int) -> list[int]:
    """The nodes that follow a content's key on the ring, in plain Python."""
    key = ring_position(seed, content, "ring/key")
    order = sorted(
        range(size), key=lambda node: (ring_position(seed, node, "ring/node") - key) % (1 << 64)
    )
    return order[:count]


def test_a_central_index_takes_two_messages_and_names_offline_holders_if_stale() -> None:
    scene = make_scene(RING, copies_at([5, 9], [9], []), down=[9], roads=UNIT)
    pairs = searches((0, 0), (0, 1), (0, 2))
    outcomes = CentralIndex(stale=1.0).search(scene, pairs)
    assert outcomes.messages.tolist() == [2, 2, 2]
    assert outcomes.copies_found.tolist() == [2, 1, 0]
    assert outcomes.discovered.tolist() == [True, True, False]
    assert outcomes.retrievable.tolist() == [True, False, False]
    assert outcomes.latency_us.tolist() == [20_000, 20_000, -1]
    assert outcomes.load.sum() == 3
    fresh = CentralIndex().search(scene, pairs)
    assert fresh.discovered.tolist() == [True, False, False]


def test_nothing_is_found_while_the_server_is_offline() -> None:
    scene = make_scene(RING, copies_at([5]), down=[20], roads=UNIT)
    outcomes = CentralIndex(server=20).search(scene, searches((0, 0)))
    assert not outcomes.discovered[0]
    assert outcomes.messages.tolist() == [1]
    assert outcomes.reached.tolist() == [0]
    assert not outcomes.load.any()
    at_server = CentralIndex(server=3).search(scene, searches((3, 0), (4, 0)))
    assert at_server.messages.tolist() == [0, 2]
    assert at_server.hops.tolist() == [0, 1]
    assert at_server.load[3] == 1
    with pytest.raises(ValueError, match="not one of the 30 nodes"):
        CentralIndex(server=30).search(scene, searches((0, 0)))


def test_an_answer_with_many_names_is_padded_to_the_next_size() -> None:
    graph = topologies.complete(150)
    scene = make_scene(graph, copies_at(range(1, 29), range(1, 30), range(1, 120), range(1, 150)))
    outcomes = CentralIndex().search(scene, searches((0, 0), (0, 1), (0, 2), (0, 3)))
    kinds = [Kind.PART, Kind.PART_4, Kind.PART_16]
    assert outcomes.kinds[:, kinds].tolist() == [[1, 0, 0], [0, 1, 0], [0, 0, 1], [0, 0, 1]]


def test_one_hop_lookups_ask_the_first_online_node_after_the_key() -> None:
    for seed in range(40):
        order = entry_nodes(seed, 30, 0, 4)
        origin = next(node for node in range(30) if node not in order)
        holder = next(node for node in range(30) if node not in {*order, origin})
        for down, found in ((0, True), (2, True), (3, False)):
            scene = make_scene(RING, copies_at([holder]), seed=seed, down=order[:down], roads=UNIT)
            strategy = OneHopDht(replicas=3, unaware=0.0)
            outcomes = strategy.search(scene, searches((origin, 0)))
            assert outcomes.messages[0] == 2
            assert outcomes.load[order[down]] == 1
            assert outcomes.discovered[0] == found
            anew = OneHopDht(replicas=3, unaware=0.0, republished=True)
            assert anew.search(scene, searches((origin, 0))).retrievable[0]
            slow = OneHopDht(replicas=3, unaware=1.0, time_out_us=7).search(
                scene, searches((origin, 0))
            )
            assert slow.messages[0] == 2 + down
            if found:
                assert slow.latency_us[0] == outcomes.latency_us[0] + 7 * down


def test_entries_name_offline_holders_and_are_lost_with_the_nodes_that_keep_them() -> None:
    for strategy in (OneHopDht(), LogDht()):
        order = entry_nodes(1, 30, 0, 3)
        holder = next(node for node in range(30) if node not in order)
        scene = make_scene(RING, copies_at([holder]), down=[holder])
        origin = (holder + 1) % 30
        outcomes = strategy.search(scene, searches((origin, 0)))
        assert (outcomes.discovered[0], outcomes.retrievable[0]) == (True, False)
        gone = make_scene(RING, copies_at([holder]), down=[holder, *order])
        origin = int(np.flatnonzero(gone.up)[0])
        for republished in (False, True):
            lost = type(strategy)(republished=republished).search(gone, searches((origin, 0)))
            assert not lost.discovered[0]


def test_a_chord_lookup_takes_half_of_log2_n_hops() -> None:
    copies = copies_at(*([] for _ in range(2_000)))
    for size in (256, 2_048):
        scene = Scene(3, regular(size, 3, 1), np.ones(size, np.bool_), copies, LatencyRange())
        pairs = searches(*((content % size, content) for content in range(2_000)))
        outcomes = LogDht().search(scene, pairs)
        hops = outcomes.kinds[:, Kind.ASK]
        assert hops.tolist() == outcomes.reached.tolist()
        # Stoica et al. count hops to the node before the key. The next node, which keeps the
        # entries, is one hop further.
        assert abs(hops.mean() - 1 - log2(size) / 2) < 0.35, hops.mean()
        assert hops.max() <= log2(size) * 2
        in_turn = LogDht(recursive=False).search(scene, pairs)
        asks = in_turn.kinds[:, Kind.ASK]
        assert asks.tolist() == hops.tolist()
        assert in_turn.messages.tolist() == (2 * asks).tolist()
        assert in_turn.load.sum() == in_turn.messages.sum()


def test_every_chord_lookup_ends_at_the_first_online_node_after_the_key() -> None:
    size = 60
    copies = copies_at(*([5] for _ in range(80)))
    for seed in range(5):
        scene = Scene(seed, regular(size, 3, 1), mostly_online(size, seed), copies, LatencyRange())
        for content in range(80):
            alive = [node for node in entry_nodes(seed, size, content, size) if scene.up[node]]
            outcomes = LogDht().search(scene, searches((0, content)))
            assert not outcomes.load[~scene.up].any()
            if alive[0] == 0:
                assert outcomes.messages[0] == 0
                continue
            last = outcomes.load.copy()
            last[0] -= 1  # the answer
            assert last[alive[0]] == 1
            lost = set(entry_nodes(seed, size, content, 3)) & set(alive) == set()
            assert outcomes.discovered[0] == (not lost)


def test_outdated_fingers_cost_time_outs_but_lead_to_the_same_result() -> None:
    copies = copies_at(*([0] for _ in range(200)))
    scene = Scene(1, regular(200, 3, 1), mostly_online(200, 1), copies, LatencyRange())
    pairs = searches(*((int(node), int(node)) for node in np.flatnonzero(scene.up)[1:]))
    good, bad = LogDht().search(scene, pairs), LogDht(unaware=1.0).search(scene, pairs)
    assert good.copies_found.tolist() == bad.copies_found.tolist()
    extra = bad.messages - good.messages
    # One node in five is offline, and so is one finger in five.
    assert abs(extra.sum() / good.kinds[:, Kind.ASK].sum() - 0.2) < 0.06
    assert (bad.latency_us - good.latency_us).tolist() == (3_000_000 * extra).tolist()


def test_super_nodes_find_what_leaves_told_them_within_the_flood() -> None:
    graph = topologies.regular(300, 4, 1)
    scene = make_scene(graph, copies_at([7], [8, 9], [10]), roads=UNIT)
    pairs = searches(*((origin, origin % 3) for origin in range(20, 60)))
    everywhere = SuperNodes(share=0.05, links=3, ttl=15).search(scene, pairs)
    assert everywhere.copies_found.tolist() == [1 + (o % 3 == 1) for o in range(20, 60)]
    assert everywhere.reached.max() <= 15
    assert everywhere.load.sum() == everywhere.messages.sum()
    nearby = SuperNodes(share=0.05, caches=1, links=3, ttl=0).search(scene, pairs)
    leaf = nearby.reached == 1
    assert leaf.sum() > 30
    assert nearby.messages[leaf].tolist() == [2] * int(leaf.sum())
    assert nearby.copies_found.sum() < everywhere.copies_found.sum()
    caches, links = SuperNodes(share=0.05, caches=2, links=3).layout(
        np.uint64(scene.seed), scene.up
    )
    supers = np.flatnonzero(links.degrees)
    assert len(supers) == 15
    assert all(caches[node, 0] == node and caches[node, 1] == -1 for node in supers)
    assert all(
        len({*caches[node].tolist()}) == 2 and set(caches[node]) <= set(supers)
        for node in range(300)
        if node not in supers
    )
    assert (links.degrees[supers] >= 3).all()


def test_a_leaf_without_online_super_nodes_finds_nothing_and_is_not_found() -> None:
    graph = topologies.regular(300, 4, 1)
    scene = make_scene(graph, copies_at([7]), roads=UNIT)
    broken = SuperNodes(share=0.05, ttl=15, repaired=False)
    caches, links = broken.layout(np.uint64(scene.seed), scene.up)
    supers = np.flatnonzero(links.degrees).tolist()
    leaf = next(
        n for n in range(300) if n not in supers and not set(caches[n]) & set(caches[7]) and n != 7
    )
    scene.up[caches[7]] = False
    assert not broken.search(scene, searches((leaf, 0))).discovered[0]
    assert broken.search(scene, searches((7, 0))).messages[0] == 0
    mended = SuperNodes(share=0.05, ttl=15, repaired=True).search(scene, searches((leaf, 0)))
    assert mended.retrievable[0]
    assert not mended.load[~scene.up].any()


def test_random_probing_asks_as_many_members_as_its_formula_says() -> None:
    size, count = 101, 4_000
    scene = make_scene(topologies.ring(size), copies_at(range(1, 11)), roads=UNIT)
    pairs = searches(*((0, 0) for _ in range(count)))
    # 10 of 100 others hold a copy: (n + 1)/(r + 1) probes without repeats, n/r with repeats.
    without = RandomProbing().search(scene, pairs)
    asks = without.kinds[:, Kind.ASK]
    assert abs(asks.mean() / (101 / 11) - 1) < 0.05
    assert asks.tolist() == without.hops.tolist() == without.reached.tolist()
    assert without.kinds[:, Kind.PART].tolist() == [1] * count
    again = RandomProbing(again=True).search(scene, pairs)
    assert abs(again.kinds[:, Kind.ASK].mean() / 10 - 1) < 0.06
    assert again.kinds[:, Kind.ASK].tolist() == (again.reached + again.duplicates).tolist()
    nobody = RandomProbing().search(make_scene(RING, copies_at([]), down=[3]), searches((0, 0)))
    assert nobody.kinds[0, Kind.ASK] == 28
    few = RandomProbing(probes=5).search(make_scene(RING, copies_at([])), searches((0, 0)))
    assert few.messages[0] == 10


@pytest.mark.parametrize(
    ("strategy", "messages", "could_tell"),
    [
        (CentralIndex(), 3 + 7, 1.0),
        (CentralIndex(server=4), 3 + 7, 0.5),
        (SuperNodes(share=0.1, caches=1), 3 + 2 + 7, None),
        (OneHopDht(replicas=2), 5 * 29 + 3 + 5 * 2 + 7 * 2, None),
        (LogDht(replicas=2), 5 * 25 + 5 * 2 + 7 * (2 + 1), None),
    ],
)
def test_upkeep_of_indexes(strategy: Strategy, messages: int, could_tell: float | None) -> None:
    scene = make_scene(RING, copies_at([4], [6, 7]), down=[9])
    outcomes = strategy.upkeep(scene, joins=3, leaves=2, changes=7)
    assert outcomes.messages == messages
    assert outcomes.bytes > 100 * messages // 2
    if could_tell is not None:
        assert outcomes.could_tell == could_tell
    else:
        assert 0.5 <= outcomes.could_tell <= 3


def test_nodes_that_could_tell_are_those_with_entries_and_without_a_copy() -> None:
    order = entry_nodes(1, 30, 0, 3)
    strategy = OneHopDht(replicas=3)
    assert strategy.upkeep(make_scene(RING, copies_at([order[0]])), 0, 0, 0).could_tell == 2.0
    other = next(node for node in range(30) if node not in order)
    assert strategy.upkeep(make_scene(RING, copies_at([other])), 0, 0, 0).could_tell == 3.0
