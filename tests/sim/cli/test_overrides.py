"""Commands take an example's name and `--set`, and print the results of what ran."""

from pathlib import Path

import pytest

from meshpacs_sim.cli import main
from meshpacs_sim.cli.overrides import grid_with, parse_overrides

pytestmark = pytest.mark.usefixtures("empty_folder")


@pytest.fixture
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("1,2.5,true", [1, 2.5, True]),
        ("none, own:Policy", ["none", "own:Policy"]),
        ("True,FALSE,01", [True, False, 1]),
        ("[1,10],[2]", [[1, 10], [2]]),
        ('{a="x,y", b=2},"1"', [{"a": "x,y", "b": 2}, "1"]),
    ],
)
def test_values_are_toml_or_words(text, values):
    assert parse_overrides((f"key={text}",)) == {"key": values}


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("sweep rare-study", "The examples are"),
        ("sweep rare-studies --set search.ttl", "is not KEY=VALUE"),
        ("sweep rare-studies --set search.ttl=1,", "lacks a value"),
        ("sweep rare-studies --set search.ttl=[1,2", "is not TOML"),
        ("sweep rare-studies --set search.tll=1", "Did you mean ttl?"),
        ("sweep rare-studies --set seed=1 --set seed=2", "set twice"),
        ("sweep rare-studies --set sweep.seeds=[]", "no run"),
        ("sweep rare-studies --set mesh.topology.degree=3,6", "keys here: neighbours"),
        ("run rare-studies --set search.ttl=1,2", "takes one"),
    ],
)
def test_wrong_input_is_refused_before_anything_is_written(command, message, capsys):
    assert main.run(command.split()) == main.BROKEN
    assert message in capsys.readouterr().err
    assert not Path("results").exists()


@pytest.mark.parametrize(
    ("texts", "seeds"),
    [
        (("sweep.seeds=2", "seed=7"), {7, 8}),
        (("sweep.seeds=3,9",), {3, 9}),
        (("seed=3,9",), {3, 9}),
    ],
)
def test_seeds_can_be_set(texts, seeds):
    grid = grid_with(Path("rare-studies"), parse_overrides(texts))
    assert {each.scenario.seed for each in grid.points} == seeds


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("command", "text"),
    [("describe", "14 nodes"), ("graph", "(14,"), ("churn", "14 nodes"), ("run", "rare found")],
)
def test_every_command_takes_an_example_and_values(command, text, capsys):
    assert main.run([command, "rare-studies", "--set", "mesh.size=14"]) == 0
    assert text in capsys.readouterr().out


@pytest.mark.expensive
def test_a_sweep_prints_a_row_for_each_point_and_names_its_files(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    values = "search.ttl=1,2", "copies.strategy=none,meshpacs", "sweep.seeds=1", "mesh.size=14"
    assert main.run(["sweep", "rare-studies", "--jobs=1", *(f"--set={it}" for it in values)]) == 0
    output = capsys.readouterr().out
    head, *rows = output.splitlines()[:5]
    assert " ".join(head.split()) == (
        "search.ttl copies.strategy requests served rare found popular found messages/query"
        " of these, queries duplicates/query bytes/query"
    )
    points = [[ttl, policy] for ttl in "12" for policy in ("none", "meshpacs")]
    assert [row.split()[:2] for row in rows] == points
    assert "paired by seed" in output
    for name in ("pictures/hit-rates.svg", "resolved-scenario.toml"):
        file = Path("results/rare-studies-sweep", name)
        assert str(file) in output
        assert file.exists()
