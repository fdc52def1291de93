"""`meshpacs-sim churn`."""

from pathlib import Path

import pytest

from meshpacs_sim.churn.schedule import Presence, read_record
from meshpacs_sim.cli import main
from meshpacs_sim.lab.grid import Grid
from meshpacs_sim.lab.run_inputs import RunInputs

pytestmark = pytest.mark.expensive

OFFICE = """[mesh]
size = 12
[churn]
model = "office_hours"
ragged_minutes = 0
stay_on_percent = 0
left_on_percent = 0
"""


def test_churn_prints_online_times(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "office.toml"
    path.write_text(OFFICE)
    assert main.run(["churn", str(path)]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "12 nodes over 168 hours",
        "  online        29.76% of the time",
        "  by node       29.76% to 29.76%, median 29.76%",
        "  nodes online  0 to 12, 12 at the beginning",
        "  sessions      60, mean 10 hours within this time",
    ]


def test_recorded_online_times_are_the_same_churn_in_another_scenario(tmp_path: Path) -> None:
    path, record = tmp_path / "sessions.toml", tmp_path / "record.csv"
    path.write_text('[mesh]\nsize = 12\n[churn]\nmodel = "sessions"\n')
    assert main.run(["churn", str(path), "--hours", "50", "--record", str(record)]) == 0
    inputs = RunInputs(Grid.load(path).base)
    assert inputs.churn is not None
    drawn, recorded = (
        Presence(churn, inputs.seed("world"), 12) for churn in (inputs.churn, read_record(record))
    )
    for moment in range(0, 50 * 3_600_000_000, 1_800_000_000):
        assert drawn.at(moment) == recorded.at(moment)
    path.write_text(f'[mesh]\nsize = 12\n[churn]\nmodel = "recorded"\nfile = "{record}"\n')
    assert main.run(["churn", str(path), "--hours", "50"]) == 0


def test_churn_without_a_model_and_with_a_file_that_cannot_be_written(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "mine.toml"
    path.write_text("[mesh]\nsize = 12\n")
    assert main.run(["churn", str(path)]) == 0
    assert "All nodes are always online" in capsys.readouterr().out
    path.write_text(OFFICE)
    assert main.run(["churn", str(path), "--record", str(tmp_path / "no" / "x.csv")]) == main.BROKEN
    assert "cannot be written" in capsys.readouterr().err
