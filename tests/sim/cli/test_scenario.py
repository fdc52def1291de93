"""The scenarios and examples that come with the simulator."""

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from meshpacs_sim.lab.description import described
from meshpacs_sim.lab.grid import Grid
from meshpacs_sim.lab.sweeps import Sweep
from tests.costs import sampled

pytestmark = pytest.mark.expensive

SIM = Path(__file__).parents[3] / "sim"
SCENARIOS = sorted((SIM / "scenarios").glob("*.toml"))
EXAMPLES = sorted((SIM / "examples").glob("*.py"))
OWN_CLASSES = [file for file in EXAMPLES if file.stem.startswith("own_")]


@pytest.mark.parametrize("file", SCENARIOS, ids=lambda file: file.stem)
def test_every_shipped_scenario_loads_and_has_a_purpose(file: Path) -> None:
    grid = Grid.load(file)
    assert grid.base.about
    assert grid.base.about.split()[0] in described(grid)


@pytest.mark.parametrize("file", sampled(EXAMPLES, every=5), ids=lambda file: file.stem)
def test_every_example_is_short_and_runs(
    file: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert len(file.read_text(encoding="utf-8").splitlines()) < 60
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(file), run_name="__main__")
    assert capsys.readouterr().out or file in OWN_CLASSES


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.live
def test_the_examples_of_own_classes_run_in_a_parallel_sweep(tmp_path: Path) -> None:
    file, out = SIM / "examples" / "own_classes.toml", tmp_path / "out"
    text = "".join(each.read_text(encoding="utf-8") for each in file.parent.glob("*.toml"))
    assert all(f'"{each.stem}:' in text for each in OWN_CLASSES)
    # In a process of its own, because the command looks for modules in the current folder.
    command = "from meshpacs_sim.cli.main import main; main()"
    words = ["sweep", file.name, "--jobs", "2", "--out", str(out)]
    subprocess.run([sys.executable, "-P", "-c", command, *words], cwd=file.parent, check=True)
    assert len(list(Sweep.load(out).done())) == 4


def test_there_are_scenarios_and_examples() -> None:
    assert len(SCENARIOS) >= 1
    assert len(EXAMPLES) >= 2


@pytest.mark.parametrize("name", ["rare-studies", "mechanisms"])
def test_the_readmes_examples_have_working_days_many_popular_studies_and_seeds(name: str) -> None:
    grid = Grid.load(SIM / "scenarios" / f"{name}.toml")
    copies = grid.base.copies
    assert 3 <= grid.base.tree["churn"]["begins"] / 24 < 5
    assert (
        copies.days - 1
    ) * copies.studies_a_day * grid.base.mesh.size >= 20 * copies.popular_one_in
    assert len({each.scenario.seed for each in grid.points}) >= 5
