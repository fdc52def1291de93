"""Runs with `[viewers]`: their tables, their summary and their report."""

import json
from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs_sim.lab import Run, Scenario, run, run_folders, runner
from meshpacs_sim.reports.report import html_of
from meshpacs_sim.reports.result_groups import ResultFolder

pytestmark = pytest.mark.expensive

FEW = Scenario.of({"viewers": {"count": 3, "study_mb": 10}, "measure": {"sample_s": 1}})


def totals(finished: Run) -> dict[str, Any]:
    table = finished.results.totals.to_pydict()
    return dict(zip(table["what"], table["value"], strict=True))


def test_the_tables_have_the_clinic_first_and_what_browsers_have_at_each_second() -> None:
    finished = run(FEW)
    loads, result = finished.results.loads.to_pydict(), totals(finished)
    assert loads["node"] == [0, 1, 2, 3]
    assert loads["sent_bytes"][0] == round(result["clinic_sent"] * 10e6)
    assert sum(loads["sent_bytes"]) == sum(loads["received_bytes"])
    first, *others, last = finished.results.availability.to_pylist()
    assert [each["when_us"] for each in (first, *others)] == [
        second * SECOND for second in range(len(others) + 1)
    ]
    assert (first["nodes_up"], first["contents_available"], first["copies_up"]) == (4, 0, 0)
    assert (last["contents_available"], last["copies_up"]) == (20, 60)
    assert last["when_us"] == max(result[f"complete_us_{number}"] for number in (1, 2, 3))


def test_a_run_says_what_the_clinic_has_sent_and_when_browsers_had_everything() -> None:
    sent, complete = runner.summary(run(FEW))
    assert sent.startswith("the clinic sent 1.")
    assert complete.startswith("3 of 3 browsers had all of it, after ")
    assert complete.count(",") == 3


def test_a_run_without_the_clinic_says_what_each_browser_still_had() -> None:
    finished = run(FEW.vary({"viewers.lost_percent": 50}))
    _, complete, lost = runner.summary(finished)
    assert complete == "0 of 3 browsers had all of it"
    assert lost.startswith("the clinic went offline after ")
    assert lost.endswith("% of the study")
    last = finished.results.availability.to_pylist()[-1]
    assert last["nodes_up"] == 3
    assert (
        last["copies_up"] == 3 * last["contents_available"] == 3 * totals(finished)["leaves_held"]
    )


def test_the_report_compares_strategies_and_has_no_searches() -> None:
    runs = [
        (run(FEW.vary(values)), values)
        for values in ({"viewers.strategy": name} for name in ("meshpacs", "alone"))
    ]
    page = html_of(ResultFolder.of(runs)).decode()
    for text in ("strategy alone", "in times the study", "each browser"):
        assert text in page
    for text in ("messages per query", "No query is counted", "By number of copies"):
        assert text not in page


@pytest.mark.parametrize("table", [{"mesh": {"size": 9}}, {"search": {"strategy": "ball"}}])
def test_tables_about_searches_are_refused_beside_viewers(table: dict[str, Any]) -> None:
    with pytest.raises(LocalFault, match=r"viewers\.count and a table"):
        Scenario.of({"viewers": {"count": 3}, **table})


def test_results_of_release_0_2_0_are_loaded(tmp_path: Path) -> None:
    finished = run(FEW)
    run_folders.write_files(finished.files(), tmp_path)
    (tmp_path / "manifest.json").write_text(json.dumps(finished.manifest))  # without checksums
    stored = tmp_path / "scenario.toml"
    stored.write_text(
        '[mesh]\nsize = 60\noverlay = "frozen"\n[mesh.topology]\nkind = "regular"\ndegree = 6\n'
        '[workload]\nkind = "steady"\n[viewers]\ncount = 3\nstudy_mb = 10.0\n'
    )
    assert runner.load(tmp_path).scenario.viewers == FEW.viewers
