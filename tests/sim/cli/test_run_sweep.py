"""Sweeps that add seeds until a measure is precise enough."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.cli import main
from meshpacs_sim.cli.run_sweep import MEASURES, sweep_until
from meshpacs_sim.lab import sweeps
from meshpacs_sim.lab.grid import Grid, SweepTable
from meshpacs_sim.lab.scenario import Scenario
from meshpacs_sim.lab.sweeps import Sweep
from meshpacs_sim.reports.summaries import summary_of
from meshpacs_sim.statistics.replications import Precision, Verdict
from tests.sim.reports.sample_results import group, tables

pytestmark = pytest.mark.expensive

SCENARIO = """
fidelity = "kernel"
[mesh]
size = 12
[content]
contents = 6
[measure]
queries = 20
[sweep.grid]
search = [{ strategy = "ball", ttl = 1 }, { strategy = "everyone" }]
"""


@pytest.fixture
def seed_counts(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of seeds of each call of `run_grid`."""
    counts: list[int] = []

    original = sweeps.run_grid

    def counted(runs: Grid, **options: Any) -> Sweep:
        counts.append(len({each.scenario.seed for each in runs.points}))
        return original(runs, **options)

    monkeypatch.setattr(sweeps, "run_grid", counted)
    return counts


def grid(points: Sequence[Mapping[str, Any]] = ()) -> Grid:
    base = Scenario.of(
        {
            "fidelity": "kernel",
            "search": {"strategy": "everyone"},
            "mesh": {"size": 10},
            "content": {"contents": 4},
            "measure": {"queries": 8},
        }
    )
    return Grid.of(base, SweepTable(seeds=2, points=tuple(map(dict, points))))


def test_a_measure_that_never_varies_needs_the_fewest_seeds(
    tmp_path: Path, seed_counts: list[int]
) -> None:
    result = sweep_until(grid(), "reached", Precision(least=5), out=tmp_path, jobs=1)
    assert (result.verdict, result.seeds, seed_counts) == (Verdict.PRECISE, 5, [5])
    (estimate,) = result.estimates.values()
    assert estimate is not None
    assert (estimate.value, estimate.n) == (9, 5)  # everyone but the asker


def test_all_points_get_as_many_seeds_as_the_least_precise_one(
    tmp_path: Path, seed_counts: list[int]
) -> None:
    precision = Precision(relative=0.001, least=5, most=9)
    ball = {"search": {"strategy": "ball", "ttl": 1}, "mesh.topology": {"kind": "random"}}
    result = sweep_until(grid([{}, ball]), "messages", precision, out=tmp_path, jobs=1)
    assert (result.verdict, seed_counts) == (Verdict.LIMIT, [5, 7, 9])
    assert len(Sweep.load(tmp_path).runs) == 18
    assert len(list((tmp_path / "runs").iterdir())) == 18


def test_the_rare_hit_rate_decides_the_number_of_seeds_only_with_copies(tmp_path: Path) -> None:
    precision = Precision(0.0, 0.9, least=5)
    with pytest.raises(LocalFault, match=r"needs copies\.days"):
        sweep_until(grid(), "found_rare", precision, out=tmp_path, jobs=1)
    copies = {"copies": {"days": 2, "studies_a_day": 2, "requests_a_day": 0}}
    result = sweep_until(grid([copies]), "found_rare", precision, out=tmp_path, jobs=1)
    assert (result.verdict, result.seeds) == (Verdict.PRECISE, 5)


def test_reports_have_every_measure_that_can_decide_the_number_of_seeds() -> None:
    assert set(MEASURES) <= summary_of(group(tables())).findings.keys()


@pytest.mark.release
def test_sweep_prints_the_number_of_seeds_and_why_it_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text(SCENARIO, encoding="utf-8")
    words = ["sweep", "mine.toml", "--jobs", "1", "--out", "mine", "--most", "12"]
    assert main.run([*words, "--within", "0.5"]) == 0
    assert capsys.readouterr().out.endswith(
        "mine: 10 seeds of each point, the interval is narrow enough\n"
    )
    assert main.run([*words, "--until", "0.0001", "--of", "messages"]) == 0
    output = capsys.readouterr()
    assert output.out.endswith("mine: 12 seeds of each point, the limit was reached first\n")
    assert "20 of 20 runs were there" in output.err


def test_hop_or_copy_fits_a_terminal_and_ends_with_its_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "80")
    values = "mesh.size=40", "sweep.seeds=1", "search.ttl=1,2,3,8", "measure.copy_cost=1e6"
    assert main.run(["sweep", "hop-or-copy", "--jobs=1", *(f"--set={it}" for it in values)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert max(map(len, lines)) <= 80
    assert "messages/query" in lines[0]
    assert lines[-1].startswith("at least 90 %: 1 copy, TTL 8: ")
