"""Scenario files: values, defaults, own classes, and errors with file, line, key and reason."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import run
from meshpacs_sim.lab.description import page, tables
from meshpacs_sim.lab.run_inputs import RunInputs
from meshpacs_sim.lab.scenario import Content, Mesh, Scenario
from meshpacs_sim.lab.topology import TOPOLOGIES, Complete, Grid, Regular, SmallWorld, Topology
from meshpacs_sim.planning.plan import Plan

pytestmark = pytest.mark.expensive

ROOT = Path(__file__).parents[3]

GOOD = """
name = "Ten"
seed = 4

[mesh]
size = 10

[mesh.topology]
kind = "grid"
width = 5

[search]
strategy = "ball"
ttl = 2
"""


def error_of(tmp_path: Path, text: str) -> str:
    file = tmp_path / "wrong.toml"
    file.write_text(text, encoding="utf-8")
    with pytest.raises(LocalFault) as fault:
        Scenario.load(file)
    return str(fault.value).replace(str(tmp_path) + "/", "")


def test_keys_that_a_file_lacks_have_their_default(tmp_path: Path) -> None:
    file = tmp_path / "good.toml"
    file.write_text(GOOD, encoding="utf-8")
    scenario = Scenario.load(file)
    assert scenario.mesh == Mesh(10, Grid(5))
    assert scenario.content == Content()


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("ttl = 2", "tll = 2", "line 14: search.tll is not known. Did you mean ttl?"),
        ("[mesh]", "[mash]", "line 5: mash is not known. Did you mean mesh?"),
        ("size = 10", 'size = "ten"', "line 6: mesh.size is wrong: expected a whole number, got"),
        ("size = 10", "size = 1", "line 6: mesh.size is wrong: expected a whole number >= 2"),
        ("width = 5", "", "line 8: mesh.topology.width is missing"),
        ('"grid"', '"gird"', "line 9: mesh.topology.kind cannot be 'gird'. Did you mean grid?"),
        ('"ball"', '"walkers"', "search.strategy cannot be 'walkers'"),
        ('kind = "grid"', "", "line 8: mesh.topology.kind is missing. It is one of meshpacs,"),
        ("size = 10", "size = 10_000", "line 6: the scenario has mesh.size 10,000, but the engine"),
        (
            "[search]",
            "[content]\ncopies = [11]\n[search]",
            "line 13: the scenario has content.copies 11, but only 10",
        ),
        ("width = 5", "width = 3", "line 8: mesh.topology is wrong: a grid 3 wide cannot have 10"),
        ("seed = 4", 'fidelity = "kernal"', "Did you mean kernel? It is one of engine, kernel."),
        ("seed = 4", 'fidelity = "fast"', "is wrong: 'fast'. It is one of engine, kernel."),
        ('"ball"', '"log_dht"', 'log_dht takes fidelity = "kernel", at the top of the file.'),
        (
            "[search]",
            '[roads]\nmodel = "constant"\none_way_us = -1\n[search]',
            "line 14: roads.one_way_us is wrong: expected a whole number >= 0",
        ),
        (
            "[search]",
            '[workload]\nkind = "clinics"\nhours = [1]\n[search]',
            "line 14: workload.hours is not 24 numbers",
        ),
        ("[search]", "[content]\nzipf = nan\n[search]", "content.zipf is nan"),
        ('"ball"\nttl = 2', '"expanding_ring"\nttls = [2, 1]', "line 12: search has ttls [2, 1]"),
        ("[mesh]\n", "[mesh\n", "is not TOML"),
        ("[search]", "mesh = 3\n[search]", "wrong.toml"),
    ],
)
def test_errors_have_the_line_the_key_and_the_reason(
    tmp_path: Path, old: str, new: str, message: str
) -> None:
    assert old in GOOD
    error = error_of(tmp_path, GOOD.replace(old, new, 1))
    assert error.startswith("wrong.toml")
    assert message in error


def test_a_missing_file_is_named() -> None:
    with pytest.raises(LocalFault, match=r"nowhere.toml does not exist"):
        Scenario.load("nowhere.toml")


def test_the_canonical_text_is_the_same_scenario(tmp_path: Path) -> None:
    scenario = Scenario(name='quotes " and ümlaut', about="two\nlines", mesh=Mesh(12, Grid(3)))
    file = tmp_path / "again.toml"
    file.write_text(scenario.text, encoding="utf-8")
    again = Scenario.load(file)
    assert again == scenario
    assert again.digest == scenario.digest
    assert scenario.vary({"seed": 2}).digest != scenario.digest


def test_values_are_varied_by_dotted_keys() -> None:
    varied = Scenario().vary({"mesh.size": 12, "search": {"strategy": "ball", "ttl": 1}})
    assert varied.mesh.size == 12
    assert varied.search.ttl == 1
    with pytest.raises(LocalFault, match=r"mesh\.sice is not known"):
        Scenario().vary({"mesh.sice": 12})


def test_files_are_relative_to_the_scenario_and_part_of_its_digest(tmp_path: Path) -> None:
    edges = tmp_path / "edges.txt"
    edges.write_text("# three\n1 2\n2 3\n7 8\n", encoding="utf-8")
    file = tmp_path / "snap.toml"
    file.write_text("[mesh.topology]\nkind = 'snap'\nfile = 'edges.txt'\n", encoding="utf-8")
    scenario = Scenario.load(file)
    assert RunInputs(scenario).size == 3
    before = scenario.digest
    edges.write_text("1 2\n", encoding="utf-8")
    assert scenario.digest != before
    edges.unlink()
    with pytest.raises(LocalFault, match=r"edges\.txt cannot be read"):
        _ = scenario.digest


@pytest.mark.parametrize(
    ("topology", "size", "message"),
    [
        (Regular(7), 5, "no connected graph of 5 nodes has degree 7"),
        (Regular(3), 5, "no connected graph of 5 nodes has degree 3"),
        (SmallWorld(5), 60, "an even degree up to 30, not 5"),
        (Grid(3), 10, "a grid 3 wide cannot have 10 nodes"),
        (Complete(), 2001, "at most 2000 nodes, not 2001"),
    ],
)
def test_an_impossible_topology_is_refused_before_it_is_built(
    topology: Topology, size: int, message: str
) -> None:
    with pytest.raises(ValueError, match=f"^topology: .*{message}.*; mesh.size is {size:,}$"):
        Mesh(size, topology)
    assert Mesh(size, topology, overlay="own").size == size  # ignores the topology


def test_the_nodes_of_an_edge_list_limit_the_copies(tmp_path: Path) -> None:
    edges = tmp_path / "edges.txt"
    edges.write_text("".join(f"{node} {node + 1}\n" for node in range(99)), encoding="utf-8")
    tree = {"size": 2, "topology": {"kind": "snap", "file": str(edges)}}
    held = RunInputs(Scenario.of({"mesh": tree, "content": {"copies": [100]}})).copies
    assert len(held.of(0)) == 100
    with pytest.raises(LocalFault, match=r"has content\.copies 101, but only 100 nodes"):
        _ = RunInputs(Scenario.of({"mesh": tree, "content": {"copies": [101]}})).copies


@pytest.mark.parametrize("kind", [kind for kind in TOPOLOGIES if kind != "snap"])
def test_a_scenario_can_select_every_topology(kind: str) -> None:
    more = {"width": 6} if kind == "grid" else {}
    inputs = RunInputs(Scenario().vary({"mesh.size": 18, "mesh.topology": {"kind": kind, **more}}))
    assert 8 <= inputs.size <= 18
    assert inputs.copies.holders.max() < inputs.size


OWN_CLASSES = """
from dataclasses import dataclass

from meshpacs_sim.churn.models import Sessions
from meshpacs_sim.lab.topology import Ring
from meshpacs_sim.strategies import placement, replication
from meshpacs_sim.strategies.flooding import Ball
from meshpacs_sim.workload.clinics import EXACT, NEW, Arrival

class Search(Ball):
    "Inherits the parameters."

class Churn(Sessions):
    "Inherits the parameters."

class Replication(replication.Replication):
    "Lacks a method."

class Keep(replication.Replication):
    "All nodes on the way keep a copy."

    def new_holders(self, search, seed, path, visited):
        return path.tolist()

class Placement(placement.Placement):
    "The first study has most copies."

    def weights(self, rates):
        return rates * 0 + [8, 1]

class Topology(Ring):
    "Inherits the parameters."

@dataclass(frozen=True)
class Workload:
    patients: int = 3

    def arrivals(self, seed, size, until):
        for patient in range(self.patients):
            yield Arrival(-1, patient, NEW, patient, patient, 0, 1, 1)
        for patient in range(self.patients):
            yield Arrival(10_000_000 + patient, size - 1, EXACT, patient)

class NoDataclass:
    pass
"""


@pytest.fixture
def own_classes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The module `own_classes`, which can be imported."""
    (tmp_path / "own_classes.py").write_text(OWN_CLASSES, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("own_classes", None)


@pytest.mark.usefixtures("own_classes")
def test_a_scenario_can_name_own_classes_and_their_parameters() -> None:
    scenario = Scenario.of(
        {
            "fidelity": "kernel",
            "mesh": {"size": 8, "topology": {"kind": "own_classes:Topology"}},
            "search": {"strategy": "own_classes:Search", "ttl": 4},
            "churn": {"model": "own_classes:Churn", "up_hours": 8e4, "down_hours": 1e-3},
            "workload": {"kind": "own_classes:Workload", "patients": 2},
        }
    )
    assert scenario.search.ttl == 4
    assert Scenario.of(scenario.tree) == scenario
    assert run(scenario).results.queries["discovered"].to_pylist() == [True, True]


@pytest.mark.usefixtures("own_classes")
def test_own_classes_can_decide_who_holds_copies() -> None:
    placed = {"contents": 2, "placement": {"by": "own_classes:Placement", "budget": 9}}
    scenario = Scenario.of({"fidelity": "kernel", "mesh": {"size": 12}, "content": placed})
    assert RunInputs(scenario).copies.counts.tolist() == [8, 1]
    kept = scenario.vary({"content.replication": {"rule": "own_classes:Keep"}})
    assert min(RunInputs(kept).copies.counts.tolist()) > 8


@pytest.mark.usefixtures("own_classes")
def test_a_change_of_an_own_class_makes_another_scenario() -> None:
    scenario = Scenario.of({"churn": {"model": "own_classes:Churn"}})
    before, (file,) = scenario.digest, scenario.inputs
    Path(file).write_text(OWN_CLASSES + "# changed", encoding="utf-8")
    assert scenario.digest != before


@pytest.mark.usefixtures("own_classes")
@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({"churn": {"model": "nowhere:Churn"}}, "churn.model names nowhere:Churn, which cannot be"),
        ({"churn": {"model": "own_classes:Chrun"}}, "which cannot be imported: AttributeError"),
        ({"churn": {"model": "own_classes:NoDataclass"}}, "which is not a dataclass"),
        ({"churn": {"model": "own_classes:Topology"}}, "which lacks model, silent_percent"),
        ({"churn": {"model": "own_classes:Churn", "up": 1}}, "churn.up is not known"),
        (
            {"content": {"replication": {"rule": "own_classes:Replication"}}},
            "content.replication Can't instantiate abstract class Replication",
        ),
        ({"roads": {"model": "own_classes:Churn"}}, "roads.model cannot be 'own_classes:Churn'"),
        (
            {"search": {"strategy": "own_classes:Search"}},
            'search.strategy that takes fidelity = "k',
        ),
    ],
)
def test_own_classes_that_a_table_cannot_use_are_refused(
    table: dict[str, Any], message: str
) -> None:
    with pytest.raises(LocalFault, match=re.escape(message)):
        Scenario.of(table)


def test_every_table_and_key_has_a_description() -> None:
    for table in [*tables(), *tables(Plan)]:
        assert table.about, table.table
        assert all(key.means for key in table.keys), table.table


def test_the_page_of_keys_is_up_to_date() -> None:
    document = (ROOT / "docs" / "simulator-keys.md").read_text(encoding="utf-8")
    assert document == page(), "python -m meshpacs_sim.lab.description docs/simulator-keys.md"


def test_the_page_of_keys_lists_keys_once_that_several_choices_share() -> None:
    placements = page().partition("### `[content.placement]`")[2].partition("###")[0]
    assert placements.count("**`by = ") == 4
    assert placements.count("- `budget = 1000`") == 1


def test_the_page_of_keys_has_selected_and_repeated_tables_and_the_plan() -> None:
    text = page()
    for heading in ('`[search]` with `fidelity = "kernel"`', "`[[links.lines]]`", "`[[site]]`"):
        assert f"\n### {heading}\n" in text
