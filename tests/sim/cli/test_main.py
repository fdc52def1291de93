"""The commands of `meshpacs-sim`, as users call them."""

import importlib.util
import re
from pathlib import Path

import pytest

from meshpacs_sim.cli import main
from meshpacs_sim.cli.options import ProgressDisplay

SCENARIO = """
name = "Four"
[mesh]
size = 4
[mesh.topology]
kind = "complete"
[content]
contents = 3
[measure]
queries = 3
[sweep]
seeds = 2
"""


@pytest.fixture
def scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.chdir(tmp_path)
    Path("four.toml").write_text(SCENARIO, encoding="utf-8")
    return "four.toml"


def test_run_writes_results_once(scenario: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["run", scenario]) == 0
    output = capsys.readouterr().out
    assert "3 of 3 queries found a copy (100.0%)" in output
    assert "results/four: availability.parquet" in output
    assert main.run(["run", scenario]) == 0
    assert "already has the results" in capsys.readouterr().out
    assert main.run(["run", scenario, "--seed", "7"]) == main.BROKEN
    assert "another scenario" in capsys.readouterr().err


def test_anew_replaces_results_but_no_other_files(
    scenario: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["run", scenario]) == 0
    Path(scenario).write_text(SCENARIO.replace("size = 4", "size = 5"), encoding="utf-8")
    assert main.run(["run", scenario]) == main.BROKEN
    assert "mesh.size was 4, is 5" in (output := capsys.readouterr().err)
    assert "`run --anew` replaces it" in output
    assert main.run(["run", scenario, "--anew"]) == 0
    assert "size = 5" in Path("results/four/scenario.toml").read_text(encoding="utf-8")
    Path("mine").mkdir()
    Path("mine/letter.txt").write_text("dear", encoding="utf-8")
    assert main.run(["run", scenario, "--anew", "--out", "mine"]) == main.BROKEN
    assert Path("mine/letter.txt").exists()


def test_sweep_writes_a_folder_for_each_run(
    scenario: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["sweep", scenario, "--jobs", "1", "--format", "csv"]) == 0
    assert "results/four-sweep: 2 runs" in capsys.readouterr().out
    assert len(list(Path("results/four-sweep/runs").glob("*/queries.csv"))) == 2


def test_an_interrupted_sweep_prints_how_to_continue(
    scenario: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: ProgressDisplay, done: int, *_rest: int) -> None:
        if done == 1:
            raise KeyboardInterrupt

    monkeypatch.setattr(ProgressDisplay, "__call__", interrupt)
    assert main.run(["sweep", scenario, "--jobs", "1"]) == main.INTERRUPTED
    assert (
        "runs in results/four-sweep: 1; repeat the command to continue" in capsys.readouterr().err
    )


def test_describe_prints_a_scenario_in_words_or_as_toml(
    scenario: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["describe", scenario]) == 0
    output = capsys.readouterr().out
    assert "Mesh: 4 nodes" in output
    assert "Sweep: 2 runs" in output
    assert main.run(["describe", scenario, "--toml"]) == 0
    assert 'kind = "complete"' in capsys.readouterr().out


@pytest.mark.expensive
def test_keys_lists_one_table_or_all(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["keys", "content"]) == 0
    assert "copies = [1]" in capsys.readouterr().out
    assert main.run(["keys"]) == 0
    assert main.run(["keys", "nonsense"]) == main.BROKEN


def test_new_lists_scenarios_and_copies_one_without_replacing_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main.run(["new"]) == 0
    assert "first-look\n    Sixty clinics" in capsys.readouterr().out
    assert main.run(["new", "mine.toml"]) == 0
    assert main.run(["describe", "mine.toml"]) == 0
    assert main.run(["new", "mine.toml"]) == main.BROKEN
    assert main.run(["new", "other.toml", "--from", "nonsense"]) == main.BROKEN
    assert "There are" in capsys.readouterr().err


def test_errors_are_printed_without_a_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["run", "nowhere.toml"]) == main.BROKEN
    output = capsys.readouterr().err
    assert "nowhere.toml does not exist" in output
    assert "Traceback" not in output


def test_without_the_extra_commands_print_how_to_install_it(
    scenario: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    find = importlib.util.find_spec
    monkeypatch.setattr(
        importlib.util, "find_spec", lambda name: None if name == "numba" else find(name)
    )
    assert main.run(["run", scenario]) == main.BROKEN
    assert 'pip install "meshpacs[sim]"' in capsys.readouterr().err
    assert main.run(["--help"]) == 0


def test_a_mistyped_command_gets_a_hint(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["swep"]) == main.BROKEN
    assert "Did you mean `meshpacs-sim sweep`?" in capsys.readouterr().err


@pytest.mark.expensive
@pytest.mark.parametrize(
    "values",
    [
        pytest.param(["measure.warm_up_queries=20"], id="the warm-up has the unpruned floods"),
        pytest.param(["workload.queries_per_minute=1e6", "measure.queries=900"], id="unsent"),
        pytest.param(
            ["fidelity=kernel", "search.strategy=central_index", "churn.model=sessions"],
            id="offline holders",
        ),
    ],
)
def test_run_and_sweep_print_the_same_means(
    scenario: str, values: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    keys = dict(value.split("=") for value in ["measure.queries=30", *values])
    words = [scenario, *(f"--set={key}={value}" for key, value in keys.items())]
    assert main.run(["run", *words]) == 0
    of_run = re.search(
        r"a copy \((\S+)\).*on average (\S+) mess", capsys.readouterr().out, re.DOTALL
    )
    assert main.run(["sweep", *words, "--set=sweep.seeds=1", "--jobs=1"]) == 0
    of_sweep = re.search(r"(\S+%) \[.*?\] +(\S+) \[", capsys.readouterr().out)
    assert of_run
    assert of_sweep
    assert of_run.groups() == of_sweep.groups()


def test_a_run_that_is_all_warm_up_prints_no_mean(
    scenario: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["run", scenario, "--set=measure.warm_up_queries=3"]) == 0
    output = capsys.readouterr().out
    assert "all queries were part of the warm-up" in output
    assert "on average" not in output
