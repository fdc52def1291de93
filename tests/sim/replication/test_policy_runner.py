"""A policy runs unchanged in the kernel and in the engine."""

from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.mesh.replication.policy import Study
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.replication.policies import Logarithmic
from tests.costs import sampled_rows

ROOT = Path(__file__).parents[3]
COPIES = {"days": 5, "studies_a_day": 3, "requests_a_day": 6, "outages": 0, "cache_gb": 0.0}
FIDELITIES = ("kernel", "engine")

pytestmark = pytest.mark.expensive
in_both = pytest.mark.parametrize("fidelity", FIDELITIES)


def totals(fidelity, strategy, **copies):
    tree = {"fidelity": fidelity, "mesh": {"size": 6}, "measure": {"queries": 1}}
    scenario = Scenario.of(tree | {"copies": COPIES | copies | {"strategy": strategy}})
    assert Scenario.of(scenario.tree) == scenario
    table = run(scenario).results.totals.to_pydict()
    return dict(zip(table["what"], table["value"], strict=True))


@pytest.fixture
def own(tmp_path, monkeypatch):
    """Writes a class with these methods, from line 7 on, and returns its name."""
    monkeypatch.syspath_prepend(tmp_path)

    def write(*methods, base="Policy"):
        (tmp_path / f"{tmp_path.name}.py").write_text(
            "from dataclasses import dataclass\n"
            "from meshpacs.mesh.replication.policy import Policy\n"
            "from meshpacs_sim.strategies.placement import Placement\n"
            "from meshpacs_sim.strategies.replication import Replication\n"
            f"@dataclass(frozen=True)\nclass Mine({base}):\n"
            + "".join(f"    def {each}\n" for each in methods)
        )
        return f"{tmp_path.name}:Mine"

    return write


@pytest.mark.parametrize(
    ("strategy", "low", "high"),
    sampled_rows(
        [
            ({"policy": "own_policy:Generous", "per_user": 1.0}, 2.5, 3.5),
            ("own_replication:Halfway", 1, 1),
            ({"policy": "even", "copies": 3.5}, 3.3, 3.7),
            ("logarithmic", 2.1, 2.6),
            ("uniform", 1.9, 2),
            ("owner", 1.2, 1.8),
        ],
        every=6,
    ),
)
def test_kernel_and_engine_keep_as_many_copies(strategy, low, high, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "sim" / "examples")
    kernel, engine = (totals(each, strategy) for each in FIDELITIES)
    assert low <= kernel["copies_held"] / kernel["studies"] <= high
    assert engine["copies_held"] == pytest.approx(kernel["copies_held"], rel=0.08)


def test_the_manual_shows_the_whole_example():
    example = (ROOT / "sim/examples/own_policy.py").read_text(encoding="utf-8")
    assert example in (ROOT / "docs/own-policies.md").read_text(encoding="utf-8")


@in_both
@pytest.mark.parametrize(("wanted", "kept"), [(0, 2), (99, 4)])
def test_copies_stay_between_least_and_most(own, fidelity, wanted, kept):
    found = totals(fidelity, own(f"wanted_copies(self, study): return {wanted}"), requests_a_day=0)
    assert kept - 0.2 < found["copies_held"] / found["studies"] <= kept  # the newest lack some


@in_both
def test_the_policy_chooses_the_holders(own, fidelity):
    name = own("place_copy(self, some, *_): return min(some, key=lambda one: one.node)")
    found = totals(fidelity, name, requests_a_day=0)
    assert found["fullest"] == found["studies"]


@in_both
def test_the_policy_chooses_what_a_cache_drops(own, fidelity):
    assert totals(fidelity, own("drop_order(self, cached): return []"))["copies_cached"] > 10
    assert totals(fidelity, "meshpacs")["copies_cached"] < 3


@in_both
@pytest.mark.parametrize(
    ("method", "base", "error"),
    [
        ("wanted_copies(self, study): return 1 / study.demand", "Policy", "ZeroDivisionError"),
        ("wanted_copies(self): return 2", "Policy", "argument"),
        ("wanted_copies(self, study): pass", "Policy", "finite number"),
        ("place_copy(self, some, *_): return some[0].node", "Policy", "one of the candidates"),
        ("choose_partners(self, node, *_): return [node]", "Policy", "keys of members"),
        ("drop_order(self, cached): cached.sort()", "Policy", "items of cached"),
        ("new_holders(self, *_): return [6]", "Replication", "nodes, 0 to 5"),
        ("weights(self, rates): return -rates", "Placement", "weight for each"),
    ],
)
def test_an_error_names_its_line(own, fidelity, method, base, error):
    with pytest.raises(LocalFault, match=rf"{error}.*\.py, line 7"):
        totals(fidelity, own(method, base=base))


@pytest.mark.parametrize(
    ("methods", "warnings"),
    [
        (["wanted_copy(s, _): return 3"], ["is never called. Did you mean wanted_copies?"]),
        (["wanted_copy(s): return 3", "wanted_copies(s, _): return s.wanted_copy()"], []),
        (["place_copy(s, some, *_): some[0]"], ["return a candidate?"]),
    ],
)
def test_a_method_without_effect_gets_a_warning_but_no_helper(own, methods, warnings):
    tree = {"fidelity": "kernel", "mesh": {"size": 6}, "measure": {"queries": 1}}
    made = run(Scenario.of(tree | {"copies": COPIES | {"strategy": own(*methods)}}))
    assert [each.partition("() ")[2] for each in made.manifest["warnings"]] == warnings


@in_both
def test_a_seed_repeats_a_run_with_the_random_choice_of_the_manual(own, fidelity):
    choice = "random.Random(repr(candidates)).choice(candidates)"
    assert choice in (ROOT / "docs/own-policies.md").read_text(encoding="utf-8")
    name = own(f"place_copy(self, candidates, *_): import random; return {choice}")
    assert totals(fidelity, name) == totals(fidelity, name)


def test_a_mistyped_policy_gets_a_suggestion():
    with pytest.raises(LocalFault, match="Did you mean logarithmic"):
        totals("kernel", "logarithm")


def test_with_half_of_the_holders_online_twice_the_demand_gives_one_more_copy():
    wanted = [Logarithmic().wanted_copies(Study("1", each, 2, 2, 9)) for each in (0, 1, 2, 4, 8)]
    assert wanted == [2, 2, 3, 4, 5]


def test_a_higher_zipf_exponent_moves_requests_to_the_popular_studies():
    busy = {"requests_a_day": 200, "popular_one_in": 10}
    flat, steep = (totals("kernel", "none", zipf=each, **busy) for each in (0.01, 2.0))
    assert flat["requests_rare"] > 5 * flat["requests_popular"]
    assert steep["requests_popular"] > 3 * steep["requests_rare"]
