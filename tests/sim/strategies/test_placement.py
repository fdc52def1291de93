"""Placements divide their budget as Cohen and Shenker describe, and give the expected search cost.

The second part tests the tables `content.placement` and `content.replication` of scenarios.
"""

from fractions import Fraction
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshpacs.common.errors import LocalFault
from meshpacs_sim.graphs import topologies
from meshpacs_sim.lab import Run, Scenario, run
from meshpacs_sim.lab.description import described
from meshpacs_sim.lab.grid import Grid
from meshpacs_sim.lab.run_inputs import RunInputs, weights
from meshpacs_sim.strategies.placement import (
    PLACEMENTS,
    Proportional,
    SquareRoot,
    Uniform,
    divide_budget,
    random_holders,
)
from meshpacs_sim.strategies.random_search import RandomProbing
from meshpacs_sim.strategies.strategy import Kind
from tests.sim.strategies.sample_scenes import UNIT, make_scene, searches

pytestmark = pytest.mark.expensive

RATES = np.array([81.0, 36.0, 16.0, 9.0, 4.0, 4.0, 1.0, 1.0, 0.25, 0.25])


def test_copies_have_the_proportions_of_the_placement_within_the_limits() -> None:
    assert divide_budget(Uniform().weights(RATES), 500, 1_000).tolist() == [50] * 10
    # Square roots: 9, 6, 4, 3, 2, 2, 1, 1, 0.5, 0.5: 29 in all.
    roots = divide_budget(SquareRoot().weights(RATES), 290, 1_000)
    assert roots.tolist() == [90, 60, 40, 30, 20, 20, 10, 10, 5, 5]
    rates = divide_budget(Proportional().weights(RATES), 610, 1_000)
    assert rates.tolist() == [324, 144, 64, 36, 16, 16, 4, 4, 1, 1]


def test_each_content_has_one_copy_at_least_and_one_for_each_node_at_most() -> None:
    counts = divide_budget(Proportional().weights(RATES), 200, 60)
    assert counts.sum() == 200
    assert counts.max() == counts[0] == 60
    assert counts.min() == counts[9] == 1
    free = counts[(counts > 1) & (counts < 60)]
    assert len(free) >= 4
    ratios = free / RATES[(counts > 1) & (counts < 60)]
    assert all(abs(count - ratios.mean() * rate) < 2.5 for count, rate in zip(
        free, RATES[(counts > 1) & (counts < 60)], strict=True
    ))  # fmt: skip


@given(
    st.lists(st.integers(0, 10**6), min_size=1, max_size=30).filter(any),
    st.integers(1, 50),
    st.data(),
)
def test_the_whole_budget_is_used(rates: list[int], nodes: int, data: st.DataObject) -> None:
    budget = data.draw(st.integers(len(rates), len(rates) * nodes))
    for placement in (Uniform(), Proportional(), SquareRoot()):
        weights = placement.weights(np.array(rates, np.float64))
        counts = divide_budget(weights, budget, nodes)
        assert counts.sum() == budget
        assert counts.min() >= 1
        assert counts.max() <= nodes
        order = np.argsort(weights, kind="stable")
        assert (np.diff(counts[order]) >= -1).all()


def test_impossible_budgets_and_rates_are_refused() -> None:
    for budget in (9, 1_001):
        with pytest.raises(ValueError, match=f"{budget} copies cannot be divided among 10"):
            Uniform(budget).place(RATES, 100, seed=1)
    for rates in ([], [0.0, 0.0], [1.0, -1.0], [1.0, float("nan")]):
        with pytest.raises(ValueError, match="rates of queries must be finite"):
            Uniform(2).place(rates, 100, seed=1)


def test_copies_are_at_different_nodes_drawn_with_equal_probability() -> None:
    counts = np.array([1, 40, 39, 20] * 250)
    copies = random_holders(counts, 40, seed=5)
    assert copies.counts.tolist() == counts.tolist()
    for content in range(1_000):
        row = copies.of(content).tolist()
        assert row == sorted(set(row))
    single = np.bincount(np.concatenate([copies.of(c) for c in range(0, 1_000, 4)]), minlength=40)
    assert single.max() < 22  # 6.25 on average, Poisson
    halves = np.bincount(np.concatenate([copies.of(c) for c in range(3, 1_000, 4)]), minlength=40)
    assert np.abs(halves - 125).max() < 35
    assert random_holders(counts, 40, seed=5).holders.tobytes() == copies.holders.tobytes()
    assert random_holders(counts, 40, seed=6).holders.tobytes() != copies.holders.tobytes()


def test_uniform_and_proportional_shares_cost_m_over_rho_probes_and_roots_less() -> None:
    contents, nodes, rho = 20, 2_000, 1
    rates = np.arange(1, contents + 1, dtype=np.float64) ** -1.0
    shares = rates / rates.sum()
    theory = {
        "uniform": contents / rho,
        "proportional": contents / rho,
        "square_root": float(np.sqrt(shares).sum() ** 2 / rho),
    }
    view_of = topologies.ring(nodes)
    chance = np.random.Generator(np.random.PCG64(1))
    for name, kind in PLACEMENTS.items():
        copies = kind(nodes * rho).place(rates, nodes, seed=2)
        whole = sum(
            Fraction(float(share)) * nodes / int(count)
            for share, count in zip(shares, copies.counts, strict=True)
        )
        assert abs(float(whole) / theory[name] - 1) < 0.01
        wanted = chance.choice(contents, 6_000, p=shares)
        scene = make_scene(view_of, copies, roads=UNIT)
        pairs = searches(*((turn % nodes, int(content)) for turn, content in enumerate(wanted)))
        probes = RandomProbing(again=True).search(scene, pairs).kinds[:, Kind.ASK]
        assert abs(probes.mean() / theory[name] - 1) < 0.06, (name, probes.mean(), theory[name])
    assert theory["square_root"] < 0.85 * theory["uniform"]


TABLES = """
fidelity = "kernel"
[mesh]
size = 60
[search]
strategy = "random_probing"
[content]
contents = 10
zipf = 1.0
[content.placement]
by = "square_root"
budget = 100
[measure]
queries = 40
"""

EARLIER = TABLES.replace(
    "[measure]",
    """[content.replication]
rule = "path"
room = 3
[measure]""",
).replace("zipf = 1.0", "zipf = 1.0\nearlier_searches = 300")


def scenario(folder: Path, text: str) -> Scenario:
    file = folder / "a.toml"
    file.write_text(text)
    return Scenario.load(file)


def rows(new_strategy: Run) -> list[dict[str, Any]]:
    outcomes = new_strategy.results.queries.to_pylist()
    assert isinstance(outcomes, list)
    return outcomes


def test_a_scenarios_budget_is_divided_by_how_often_contents_are_requested(tmp_path: Path) -> None:
    wanted = scenario(tmp_path, TABLES)
    copies = RunInputs(wanted).copies
    shares = np.sqrt(np.array(weights(10, 1.0), np.float64))
    assert copies.counts.tolist() == divide_budget(shares, 100, 60).tolist()
    assert copies.counts.sum() == 100
    for row in rows(run(wanted)):
        assert row["copies"] == copies.counts[row["content"]]
        assert row["retrievable"]


def test_a_run_finds_the_copies_that_earlier_searches_left(tmp_path: Path) -> None:
    before, after = (RunInputs(scenario(tmp_path, text)).copies for text in (TABLES, EARLIER))
    assert 100 + 60 < after.counts.sum() <= 100 + 3 * 60
    for content in range(10):
        assert set(before.of(content).tolist()) <= set(after.of(content).tolist())
    again = RunInputs(scenario(tmp_path, EARLIER)).copies
    assert again.holders.tobytes() == after.holders.tobytes()
    found = rows(run(scenario(tmp_path, EARLIER)))
    assert [row["copies"] for row in found] == [after.counts[row["content"]] for row in found]


def test_engine_and_kernel_begin_with_the_same_copies(tmp_path: Path) -> None:
    text = EARLIER.replace('"kernel"', '"engine"').replace('"random_probing"', '"everyone"')
    engine, kernel = scenario(tmp_path, text), scenario(tmp_path, EARLIER)
    assert RunInputs(engine).copies.holders.tolist() == RunInputs(kernel).copies.holders.tolist()


def test_placement_and_replication_are_described_in_words(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text(EARLIER)
    text = " ".join(described(Grid.load(tmp_path / "a.toml")).split())
    assert (
        "with copies at random nodes. The i-th is searched for in proportion to 1 / i^1 (Zipf)."
        in text
    )
    assert "proportional to the square root of how often a content is requested" in text
    assert "(budget 100)" in text
    assert "Before the run, 300 searches by random walkers leave copies: " in text
    assert Scenario.of(scenario(tmp_path, EARLIER).tree) == scenario(tmp_path, EARLIER)


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ("budget = 100", "budget = 9", "content.placement.budget 9, and 10 contents"),
        ("budget = 100", "budget = 601", "have 10 to 600 copies"),
        ("budget = 100", "budgets = 5", "Did you mean budget"),
        ("square_root", "square", "square_root"),
        ("room = 3", "room = 0", "room"),
        ('rule = "path"', 'rule = "pat"', "path"),
        ("size = 60", 'size = 1000000\n[mesh.topology]\nkind = "ring"', "content.replication"),
    ],
)
def test_impossible_values_are_refused_with_their_key(
    tmp_path: Path, old: str, new: str, why: str
) -> None:
    text = EARLIER.replace(old, new)
    if "1000000" in text:
        text = text.replace("contents = 10", "contents = 2000").replace("= 100\n", "= 5000\n")
    with pytest.raises(LocalFault, match=why):
        scenario(tmp_path, text)
