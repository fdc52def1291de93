"""Policies are compared in pairs, and for the same bytes."""

from pathlib import Path

import pytest

from meshpacs_sim.lab import Scenario, sweep
from meshpacs_sim.reports.copy_plots import lines_of, mechanisms
from meshpacs_sim.reports.policy_comparisons import difference, policy_differences
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.result_plots import main_plots
from meshpacs_sim.reports.summaries import summary_of

pytestmark = pytest.mark.expensive


@pytest.fixture(scope="module")
def out(tmp_path_factory):
    base = Scenario.load(Path(__file__).parents[3] / "sim/scenarios/availability.toml")
    policies = [*({"policy": "even", "copies": each} for each in (2.0, 3.5, 4.0)), "meshpacs"]
    small, folder = base.vary({"copies.days": 5, "mesh.size": 6}), tmp_path_factory.mktemp("out")
    return sweep(small, {"copies.strategy": policies}, out=folder, seeds=3, jobs=1).folder


@pytest.fixture
def summaries(out):
    return [summary_of(group) for group in ResultFolder.load(out).groups]


def test_a_paired_difference_is_that_of_the_means_with_a_narrower_interval(summaries):
    two, *_, real = summaries
    found = difference([([two], real.group)], "stored_gb")
    ours, theirs = two.estimate("stored_gb"), real.estimate("stored_gb")
    assert found.value == pytest.approx(ours.value - theirs.value)
    assert found.high - found.low < theirs.high - theirs.low


def test_several_points_are_compared_at_the_bytes_of_real_nodes(summaries):
    table = policy_differences(summaries)
    (row,) = (dict(zip(table.heads, each, strict=True)) for each in table.rows)
    assert "minus square-root leases and cache" in table.caption
    assert (row["policy"], row["seeds"]) == ("spread evenly, same bytes", "3")
    assert row["GB a clinic"] == "+0.00 ± 0.00"


def test_points_that_all_store_more_are_listed_and_not_extrapolated(summaries):
    names = [row[1] for row in policy_differences(summaries[1:]).rows]
    assert names == ["strategy even (copies 3.5)", "strategy even (copies 4.0)"]


def test_a_sweep_of_policies_draws_the_requests_served(summaries, tmp_path):
    assert "Requests served" in "".join(main_plots(summaries, tmp_path))
    assert [file.name for file in tmp_path.iterdir()] == ["served-1.svg"]
    (tmp_path / "old.pdf").touch()
    assert [*main_plots(summaries, tmp_path)][-1].endswith("earlier sweep: old.pdf")


def test_own_variants_have_rows_with_all_seeds_and_full_legends(summaries, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "sim/examples")
    own = [{"policy": "own_policy:Generous", "per_user": each} for each in (0.0, 2.0)]
    searches = [{"strategy": "ball", "ttl": 1}, {"strategy": "everyone"}]
    grid = {"copies.strategy": ["meshpacs", *own], "search": searches}
    sweep(summaries[0].group.scenario, grid, out=tmp_path, seeds=2, jobs=1)
    found = [summary_of(each) for each in ResultFolder.load(tmp_path).groups]
    table = policy_differences(found)
    assert [row[2] for row in table.rows if "per user" in row[1]] == ["2"] * 4
    assert '"same bytes" interpolates' in table.caption
    assert all(name.endswith(" holders)") for name in lines_of(found, lambda it: it.conditions))


def test_policies_are_compared_at_each_size_of_a_swept_cache(summaries, tmp_path):
    grid = {"copies.strategy": ["meshpacs", "logarithmic"], "copies.cache_gb": [1.0, 9.0]}
    sweep(summaries[0].group.scenario, grid, out=tmp_path, jobs=1)
    table = policy_differences([summary_of(each) for each in ResultFolder.load(tmp_path).groups])
    assert [row[0] for row in table.rows] == ["cache gb 1.0", "cache gb 9.0", "mean of all"]


def test_each_mechanism_has_its_own_row_even_with_a_small_cache(tmp_path):
    small = {"mesh.size": [6], "copies.days": [3], "measure.queries": [20]}
    sweep("mechanisms", small, out=tmp_path, seeds=1, jobs=1)
    found = [summary_of(each) for each in ResultFolder.load(tmp_path).groups]
    (plot,) = mechanisms(found)
    rows = [" ".join(each.get_text().split()) for each in plot.figure.axes[0].get_yticklabels()]
    assert rows.pop(4) == "as real nodes: square-root leases and cache"
    assert rows[-1] == "square-root leases and cache of 0.2 GB"
    assert rows == [row[1] for row in policy_differences(found).rows]
