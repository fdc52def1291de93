"""Keys without effect give a warning, and only those."""

from pathlib import Path
from typing import Any

import pytest

from meshpacs_sim.cli import main
from meshpacs_sim.lab import Scenario, run, sweep
from meshpacs_sim.lab.grid import Grid
from meshpacs_sim.lab.unused_keys import unused_keys
from tests.costs import sampled_rows

BASE = Scenario.of({"mesh": {"size": 8}, "measure": {"queries": 5}})
KERNEL = {"fidelity": "kernel"}
COPIES = KERNEL | {"copies.days": 3, "copies.studies_a_day": 2}


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("others", "key", "value"),
    sampled_rows(
        [
            ({}, "copies.least", 4),
            ({}, "viewers.study_mb", 1),
            ({}, "measure.batch", 1),
            ({}, "measure.of", "bytes"),
            ({}, "content.earlier_searches", 1),
            ({"mesh.overlay": "own"}, "mesh.topology", {"kind": "ring"}),
            ({"search": {"strategy": "ball"}}, "mesh.pruning", False),
            ({"links.link_bps": 100_000}, "links.rto_us", 1),
            ({"content.placement": {"by": "uniform", "budget": 200}}, "content.copies", [3]),
            ({"roads": {"model": "plane", "sites_m": [[0, 0]]}}, "roads.side_m", 1),
            (KERNEL, "mesh.ping_s", 1),
            (KERNEL | {"churn": {"model": "sessions"}}, "churn.silent_percent", 100),
            (KERNEL | {"search": {"strategy": "central_index"}}, "search.stale", 1),
            (COPIES, "copies.priors", 1),
            (COPIES, "copies.days_off", 100),
            (COPIES | {"churn": {"model": "office_hours"}}, "copies.hard_off_percent", 100),
            (COPIES | {"copies.demand": "visits"}, "copies.requests_a_day", 1),
            (COPIES | {"copies.strategy": "uniform"}, "copies.moves", False),
            (COPIES, "copies.even_copies", 4),
            (COPIES | {"copies.strategy": "none"}, "copies.least", 4),
            (COPIES | {"copies.zipf": 1}, "copies.popular_percent", 90),
        ],
        every=5,
    ),
)
def test_a_key_that_is_warned_of_changes_no_table(
    others: dict[str, Any], key: str, value: Any
) -> None:
    without, with_key = run(BASE.vary(others)), run(BASE.vary(others | {key: value}))
    assert without.manifest["unused_keys"] == []
    assert [text.split()[0] for text in with_key.manifest["unused_keys"]] == [key]
    assert without.results.files() == with_key.results.files()


def test_it_is_enough_that_one_point_of_a_sweep_uses_a_key() -> None:
    assert not unused_keys(BASE.vary({"copies.least": 3, "copies.days": days}) for days in (0, 1))


@pytest.mark.expensive
def test_shipped_scenarios_have_no_unused_keys() -> None:
    for file in (Path(__file__).parents[3] / "sim/scenarios").glob("*.toml"):
        assert unused_keys(each.scenario for each in Grid.load(file).points) == [], file.name


def test_a_sweep_names_a_key_whose_values_gave_identical_tables(tmp_path: Path) -> None:
    done = sweep(
        BASE, {"measure.duration_s": [500, 900], "mesh.size": [3, 4]}, out=tmp_path, jobs=1
    )
    assert [text.partition(":")[0] for text in done.warnings] == [
        "measure.duration_s had no effect"
    ]


@pytest.mark.release
@pytest.mark.expensive
def test_commands_and_the_report_give_the_warning_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    text = BASE.vary({"copies.least": 3}).text
    Path("a.toml").write_text(text + "[sweep.grid]\ncopies.least = [1, 8]\n")
    warning = "copies.least has no effect, because copies.days is 0."
    for words in (["describe"], ["run"], ["sweep", "--jobs", "1"]):
        assert main.run([*words, "a.toml"]) == 0
        lines = "".join(capsys.readouterr()).splitlines()
        assert [each for each in lines if "no effect" in each] == [f"warning: {warning}"]
    assert main.run(["report", "results/a-sweep"]) == 0
    assert warning in Path("results/a-sweep/report.html").read_text()
