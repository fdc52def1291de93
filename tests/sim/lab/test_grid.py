"""The labels and descriptions of a sweep are those of its runs."""

from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import Scenario
from meshpacs_sim.lab.description import described
from meshpacs_sim.lab.grid import Grid, SweepTable
from meshpacs_sim.lab.scenario import flat_values
from meshpacs_sim.lab.sweeps import label_columns

BASE = Scenario.of({"mesh": {"size": 12}, "search": {"strategy": "ball", "ttl": 2}})

VALUES = {
    "search": [
        {"strategy": "ball", "budget_s": 2},
        {"strategy": "ball", "ttl": 5},
        {"strategy": "everyone"},
    ],
    "search.strategy": ["ball", "everyone"],
    "search.ttl": [1, 6],
    "mesh": [{"size": 14}, {"pruning": False}],
    "mesh.size": [10, 16],
    "mesh.topology": [{"kind": "regular", "degree": 3}, {"kind": "meshpacs"}],
    "mesh.topology.degree": [4, 5],
    "mesh.topology.neighbours": [2, 3],
    "content.copies": [[2], [1, 3]],
}
KEYS = st.lists(st.sampled_from(list(VALUES)), max_size=2, unique=True)


@st.composite
def grids(draw):
    return {
        key: draw(st.permutations(VALUES[key]))[: draw(st.integers(1, 2))] for key in draw(KEYS)
    }


POINTS = grids().map(lambda grid: {key: values[0] for key, values in grid.items()})


@pytest.mark.expensive
@settings(max_examples=60, deadline=None)
@given(grids(), st.lists(POINTS, max_size=2), st.lists(POINTS, max_size=1), grids())
def test_each_rows_labels_equal_its_runs_values(grid, points, once, overrides):
    try:
        sweep = Grid.of(BASE, SweepTable(2, grid, tuple(points), tuple(once)), "", overrides)
    except LocalFault as error:
        reasons = "two runs are the same", "is not known", "has no key", "kind is missing"
        assert any(each in error.what for each in reasons)  # noqa: PT017
        return
    runs = [(each.values, each.scenario.tree) for each in sweep.points]
    for row, (_, tree) in zip(label_columns(runs), runs, strict=True):
        ran = flat_values(tree)
        assert row == {key: ran.get(key) for key in row}
        assert all(ran[key] in overrides[key] for key in overrides.keys() & ran.keys())
    with TemporaryDirectory() as folder:
        Path(folder, "saved.toml").write_text(sweep.text, encoding="utf-8")
        again = Grid.load(Path(folder, "saved.toml"))
    assert {each.scenario for each in again.points} == {each.scenario for each in sweep.points}


def test_a_float_without_a_fraction_is_a_whole_number():
    sweep = Grid.of(BASE, SweepTable(grid={"search.ttl": [1.0, 2.0]}))
    assert [repr(each.scenario.search.ttl) for each in sweep.points] == ["1", "2"]
    with pytest.raises(LocalFault, match="whole number"):
        Grid.of(BASE, SweepTable(grid={"search.ttl": [1.5]}))


def test_single_keys_apply_after_tables():
    table = SweepTable(grid={"search": [{"strategy": "ball"}]}, points=({"search.ttl": 6},))
    sweep = Grid.of(BASE, table)
    assert (sweep.typical.search.ttl, sweep.warnings) == (6, ())


def test_a_value_that_another_replaces_is_reported():
    sweep = Grid.of(BASE, SweepTable(grid={"search.ttl": [4]}, points=({"search.ttl": 6},)))
    assert sweep.warnings == ("search.ttl is set twice in the sweep: 4 replaces 6.",)


def test_a_strategy_without_a_swept_key_runs_once():
    grid = {"search": {"strategy": ["ball", "everyone"], "ttl": [1, 2]}}
    sweep = Grid.of(BASE, SweepTable(grid=grid))
    labels = [list(each.values.values()) for each in sweep.points]
    assert labels == [["ball", 1], ["ball", 2], ["everyone"]]
    assert "search.ttl is left out" in sweep.warnings[0]


def test_an_override_replaces_its_key_in_grid_and_points():
    points = {"search.ttl": 1}, {"search": {"strategy": "ball", "ttl": 6}}
    sweep = Grid.of(BASE, SweepTable(1, {"search.ttl": [2, 3]}, points), "", {"search.ttl": [4, 5]})
    assert [each.scenario.search.ttl for each in sweep.points] == [4, 5]
    assert not sweep.warnings
    assert "ttl 4" in " ".join(described(sweep).split())


def test_a_degree_is_swept_only_with_a_topology_that_has_one():
    degrees = {"mesh.topology.degree": [3, 4]}
    with pytest.raises(LocalFault, match="Known keys here: neighbours"):
        Grid.of(BASE, SweepTable(grid=degrees))
    sweep = Grid.of(BASE, SweepTable(grid=degrees | {"mesh.topology.kind": ["regular"]}))
    assert [point.scenario.mesh.topology.degree for point in sweep.points] == [3, 4]


def test_a_policy_that_was_named_by_a_word_takes_parameters():
    varied = BASE.vary({"copies.strategy.per_root": 1.5})
    assert varied == BASE.vary({"copies.strategy": {"policy": "meshpacs", "per_root": 1.5}})


@pytest.mark.parametrize("values", [range(1, 3), np.arange(1, 3), list(np.arange(1, 3))])
def test_ranges_and_numpy_values_are_plain_numbers(values):
    sweep = Grid.of(BASE, SweepTable(grid={"search.ttl": values}))
    assert [repr(each.scenario.search.ttl) for each in sweep.points] == ["1", "2"]


@pytest.mark.parametrize("table", [SweepTable(seeds=()), SweepTable(grid={"search.ttl": range(0)})])
def test_a_sweep_without_runs_is_refused(table):
    with pytest.raises(LocalFault):
        Grid.of(BASE, table)
