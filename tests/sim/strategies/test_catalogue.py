"""Rules for every strategy, placement and replication that a scenario can name."""

import numpy as np
import pytest

from meshpacs_sim.graphs import topologies
from meshpacs_sim.lab.description import tables
from meshpacs_sim.strategies.catalogue import STRATEGIES
from meshpacs_sim.strategies.placement import PLACEMENTS
from meshpacs_sim.strategies.replication import REPLICATIONS
from meshpacs_sim.strategies.strategy import Searches, Strategy
from tests.costs import sampled
from tests.sim.strategies.sample_scenes import copies_at, equal, make_scene, searches

pytestmark = pytest.mark.expensive

GRAPH = topologies.regular(60, 6, 2)


def new_strategy(name: str) -> Strategy:
    strategy: Strategy = STRATEGIES[name]()  # type: ignore[assignment]
    return strategy


def test_names_of_strategies_are_those_in_the_catalogue() -> None:
    assert [new_strategy(name).name for name in STRATEGIES] == list(STRATEGIES)


def test_all_strategies_placements_and_replications_are_described_with_their_source() -> None:
    outcomes = [
        table
        for table in tables()
        if "(fidelity kernel)" in table.table
        or (
            table.table.startswith("content.") and not table.table.endswith(('"counted"', '"none"'))
        )
    ]
    assert len(outcomes) == len(STRATEGIES) + len(PLACEMENTS) + len(REPLICATIONS)
    for table in outcomes:
        assert table.about.endswith(")."), table.table
        for key in table.keys:
            assert key.means.endswith((".", "guess")), (table.table, key)
            assert key.means[0].isupper() or key.means[0].isdigit(), (table.table, key)
    assert [kind().name for kind in PLACEMENTS.values()] == list(PLACEMENTS)
    assert [kind().name for kind in REPLICATIONS.values()] == list(REPLICATIONS)


@pytest.mark.parametrize("name", STRATEGIES)
def test_every_strategy_finds_a_common_content_and_sends_nothing_to_offline_nodes(
    name: str,
) -> None:
    scene = make_scene(GRAPH, copies_at(range(30, 60)), down=[7, 45])
    pairs = searches(*((origin, 0) for origin in range(6)))
    outcomes = new_strategy(name).search(scene, pairs)
    assert outcomes.retrievable.all()
    assert outcomes.load.sum() <= outcomes.messages.sum()
    assert not outcomes.load[~scene.up].any()
    assert (outcomes.hops >= 0).all()
    assert (outcomes.latency_us >= 0).all()
    assert (outcomes.duplicates >= 0).all()
    assert outcomes.reached.max() < 58
    assert equal(outcomes, new_strategy(name).search(scene, pairs))


@pytest.mark.parametrize("name", sampled(STRATEGIES, every=4))
def test_searches_give_the_same_results_in_batches_of_any_size(name: str) -> None:
    scene = make_scene(GRAPH, copies_at([41], [3, 50]), down=[7, 45])
    pairs = searches(*((origin, origin % 2) for origin in range(8, 20)))
    strategy = new_strategy(name)
    whole = strategy.search(scene, pairs)
    parts = [
        strategy.search(
            scene, Searches(pairs.origins[some], pairs.contents[some], np.arange(12)[some])
        )
        for some in (slice(0, 5), slice(5, 12))
    ]
    for field in ("kinds", "latency_us", "hops", "reached", "copies_found", "duplicates"):
        joined = np.concatenate([getattr(part, field) for part in parts])
        assert joined.tolist() == getattr(whole, field).tolist(), field
    assert (parts[0].load + parts[1].load).tolist() == whole.load.tolist()


def test_two_searches_for_the_same_content_have_different_random_numbers() -> None:
    scene = make_scene(topologies.regular(60, 6, 2), copies_at([41]))
    for name in ("random_walkers", "random_probing"):
        outcomes = new_strategy(name).search(scene, searches(*((0, 0) for _ in range(12))))
        assert len(set(outcomes.messages.tolist())) > 3, name
