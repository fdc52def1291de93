"""Rules of reproductions, some of them on small meshes, and their page."""

import csv
from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.cli import main
from meshpacs_sim.figures.figure import percent, plain
from meshpacs_sim.graphs.random_graphs import regular
from meshpacs_sim.lab import sweep
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.summaries import summary_of
from meshpacs_sim.reproductions import (
    branching,
    bubblestorm,
    demers1987,
    digests,
    lv2002,
    mean_field,
    percolation,
    plumtree,
    random_probing,
    random_walk,
    search_cost,
)
from meshpacs_sim.reproductions.reproduction import (
    NAMES,
    Finding,
    Reproduction,
    agreeing,
    at_least,
    certain,
    exactly,
    near,
    published,
    reproduced,
    sample_meshes,
    verdict,
    within,
)
from meshpacs_sim.statistics.intervals import Estimate, mean_of
from meshpacs_sim.strategies.digests import Digests

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        (exactly("count", 7, 7), exactly("count", 7, 8)),
        (within("value", 100, certain(100.4), 0.005), within("value", 100, certain(100.6), 0.005)),
        (near("share", 0.5, certain(0.51), 0.02), near("share", 0.5, certain(0.53), 0.02)),
        (at_least("factor", 3, certain(3)), at_least("factor", 3, mean_of([2.0, 4.5, 3.0]))),
        (agreeing("mean", 2, [1, 3, 2, 2, 1, 3]), agreeing("mean", 9, [1, 3, 2, 2, 1, 3])),
    ],
)
def test_a_value_passes_within_its_rule_and_fails_outside(right: Finding, wrong: Finding) -> None:
    assert right.passed
    assert not wrong.passed


def test_every_reproduction_has_a_title_a_claim_and_sources() -> None:
    for name in NAMES:
        mean = published(name)
        assert mean.title, name
        assert mean.claim, name
        assert mean.sources, name


def test_a_missing_file_is_reported() -> None:
    with pytest.raises(LocalFault, match=r"nothing_like_it\.toml"):
        published("nothing_like_it")


def test_the_mean_field_recursion_has_the_known_first_and_last_values() -> None:
    asked = mean_field.mean_field(10_000, 8)
    assert asked[0] == 1
    assert asked[1] == pytest.approx(9, rel=1e-3)
    assert asked[2] == pytest.approx(9 + 56, rel=5e-3)
    assert asked[-1] == pytest.approx(10_000, rel=1e-3)


def test_a_short_flood_in_a_large_mesh_has_the_hit_rate_of_a_tree() -> None:
    rate = branching.hit_rate(size=10**6, degree=4, ttl=3, copies=2)
    assert rate == pytest.approx(2 * (4 + 12 + 36) / 10**6, rel=1e-3)
    assert branching.hit_rate(size=100, degree=4, ttl=99, copies=2) == pytest.approx(1, abs=0.01)


def test_hit_rates_of_hop_or_copy_are_those_of_a_branching_process(tmp_path: Path) -> None:
    sweep("hop-or-copy", {"search.ttl": [6], "content.copies": [[1], [2]]}, out=tmp_path, jobs=1)
    findings = branching.compare([summary_of(it) for it in ResultFolder.load(tmp_path).groups])
    assert [finding.passed for finding in findings] == [True, True]


def test_small_meshes_are_close_to_the_formulas_for_large_ones() -> None:
    rate = mean_of(random_walk.new_node_rates(regular(20_000, 4, 1), 1)).value
    assert rate == pytest.approx(2 / 3, rel=0.05)
    assert percolation.giant_component(4, 1 / 3) < 0.01
    remaining = percolation.observed(regular(5_000, 4, 1), 0.6, 1)
    assert remaining == pytest.approx(percolation.giant_component(4, 0.6), abs=0.03)
    met = bubblestorm.sets_meet(round(bubblestorm.SIZE**0.5), 1)
    assert sum(met) / len(met) == pytest.approx(1 - 2.718281828**-1, abs=0.03)


@pytest.mark.slow
def test_digests_save_hops_on_a_small_mesh() -> None:
    findings, series = digests.compare_with_count("small", regular(300, 4, 1), 3, 40)
    assert all(finding.passed for finding in findings)
    found = {curve.name: [share.value for share in curve.y] for curve in series}
    assert 0 < found["radius 0"][0] < found["radius 0"][2] < 1
    assert found["radius 2"] == found["radius 0"][1:]


def test_digests_with_a_smaller_radius_fail_the_comparison(monkeypatch: pytest.MonkeyPatch) -> None:
    def half(radius: int, ttl: int, false_positives: float) -> Digests:
        return Digests(radius // 2, ttl, false_positives)

    monkeypatch.setattr(digests, "Digests", half)
    findings, _ = digests.compare_with_count("small", regular(300, 4, 1), 3, 40)
    missed = [finding.what for finding in findings if not finding.passed]
    assert "small, radius 2, TTL 1: successful searches" in missed
    assert not any("radius 0" in what for what in missed)


@pytest.mark.slow
def test_the_redundancy_of_floods_follows_the_formula_and_trees_have_none() -> None:
    findings = plumtree.compare_with_formula(200, 5)
    assert [finding.passed for finding in findings] == [True, True, True]
    assert [round(finding.ours.value, 9) for finding in findings] == [
        round(602 / 199, 9),
        round(602 / 199, 9),
        0.0,
    ]


def test_few_searches_need_about_the_expected_probes() -> None:
    assert random_probing.probes(100, 400, again=True).mean() == pytest.approx(100, rel=0.2)
    assert random_probing.probes(1_000, 400, again=False).mean() == pytest.approx(10, rel=0.2)


@pytest.mark.parametrize(("blind", "printed"), [(False, 0.037), (True, 0.20)])
def test_rumours_miss_about_the_published_share_of_few_sites(blind: bool, printed: float) -> None:
    ours = demers1987.residue(2, blind=blind, sites=200, updates=10)
    assert ours.value == pytest.approx(printed, rel=0.3)


def test_the_command_writes_page_table_and_plots(tmp_path: Path) -> None:
    assert main.run(["reproduce", "exact_floods", "--out", str(tmp_path)]) == 0
    page = (tmp_path / "reproductions.html").read_text(encoding="utf-8")
    assert "all reproduced" in page
    assert "2E - (n - 1)" in page
    with (tmp_path / "reproductions.csv").open(encoding="utf-8") as lines:
        rows = list(csv.DictReader(lines))
    assert {row["passed"] for row in rows} == {"True"}
    assert len(rows) == page.count("<td>reproduced</td>")
    assert (tmp_path / "exact-floods.svg").read_bytes().startswith(b"<?xml")


def test_a_value_that_is_not_reproduced_is_reported_and_exits_with_1(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def one_more(name: str) -> Reproduction:
        made = reproduced(name)
        wrong = [exactly("Asks of a flood", 7, 8), *made.findings]
        return Reproduction(made.published, wrong, made.pictures)

    monkeypatch.setattr("meshpacs_sim.cli.report_plot_reproduce.reproduced", one_more)
    assert main.run(["reproduce", "exact_floods", "--out", str(tmp_path)]) == 1
    assert "Asks of a flood: 8, not 7" in capsys.readouterr().out
    page = (tmp_path / "reproductions.html").read_text(encoding="utf-8")
    assert "1 not reproduced" in page
    assert "NOT REPRODUCED" in page


@pytest.mark.release
def test_the_six_printed_values_of_lv_et_al_are_met_and_marked_as_second_hand() -> None:
    findings = lv2002.table_2(sample_meshes()["random graph"])
    assert verdict(findings) == "6 values, 6 of them printed in a paper: all reproduced"
    assert all("second-hand" in each.what and "deviates by" in each.rule for each in findings)


def test_a_value_without_a_verdict_is_neither_reproduced_nor_missed() -> None:
    findings = [Finding("grid", 0, certain(30), "", None), exactly("count", 7, 7)]
    assert Reproduction(published("lv2002"), findings, []).passed
    assert "1 without a verdict" in verdict(findings)


def test_the_readmes_figure_is_missed_if_a_value_moves_or_the_intervals_overlap() -> None:
    values = published("search_cost").values
    ours = {what: certain(value) for what, value in values.items()}
    assert all(finding.passed for finding in search_cost.compare(values, ours))
    ours["default search, replication: messages"] = certain(500)
    ours["TTL 1, no replication: rare studies found"] = Estimate(0.135, 0.0, 0.3, 5)
    assert [it.what for it in search_cost.compare(values, ours) if not it.passed] == [
        "default search, replication: messages",
        "TTL 1, replication: rare studies found, above the interval without",
    ]


def test_the_readme_and_its_figure_have_the_values_that_are_reproduced() -> None:
    root = Path(__file__).parents[3]
    values = published("search_cost").values
    figure = (root / "docs/pictures/search-cost.svg").read_text(encoding="utf-8")
    for what, value in values.items():
        if what.endswith("found"):
            assert f"{percent(value)} -->" in figure, what
    readme = " ".join((root / "README.md").read_text(encoding="utf-8").split())
    assert f"{100 * values['TTL 2, replication: rare studies found']:.0f} % of the rare" in readme
    for search in ("TTL 2, no replication", "default search, replication"):
        messages = plain(values[f"{search}: messages"])
        assert f"{messages} messages" in figure
        assert f"for {messages}" in readme
