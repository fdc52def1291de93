"""One table has the results of a whole sweep."""

import csv
from pathlib import Path

import pyarrow.parquet
import pytest

from meshpacs_sim.cli import main
from meshpacs_sim.lab import Scenario, Sweep, sweep

RING = {"mesh": {"size": 8, "topology": {"kind": "ring"}}, "measure": {"queries": 3}}
GRID = {
    "search": [{"strategy": "everyone"}, {"strategy": "ball", "ttl": 1}],
    "content.copies": [[1], [1, 2]],
}


@pytest.fixture(scope="module")
def swept(tmp_path_factory: pytest.TempPathFactory) -> Sweep:
    return sweep(Scenario.of(RING), GRID, out=tmp_path_factory.mktemp("sweep"), seeds=2, jobs=1)


@pytest.mark.expensive
def test_each_row_of_each_run_has_its_swept_values_and_seed(swept: Sweep, tmp_path: Path) -> None:
    file = tmp_path / "all.parquet"
    assert main.run(["table", str(swept.folder), "queries", "--out", str(file)]) == 0
    assert pyarrow.parquet.read_table(file).to_pylist() == [
        {
            "search.strategy": each.values["search"]["strategy"],
            "search.ttl": each.values["search"].get("ttl"),
            "content.copies": str(each.values["content.copies"]),
            "seed": each.seed,
            **row,
        }
        for each in swept.runs
        for row in each.load().results.queries.to_pylist()
    ]


def test_the_summary_has_each_measure_of_each_point(
    swept: Sweep, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["table", str(swept.folder)]) == 0
    rows = csv.DictReader(capsys.readouterr().out.splitlines())
    reached = [
        (row["search.ttl"], row["seeds"], row["value"])
        for row in rows
        if row["measure"] == "reached"
    ]
    assert reached == [("", "2", "7")] * 2 + [("1", "2", "2")] * 2
