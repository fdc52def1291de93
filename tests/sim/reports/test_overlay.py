"""A run draws its overlay with the query that its tables count."""

from pathlib import Path
from typing import Any

import networkx as nx
import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.cli import main
from meshpacs_sim.lab import Scenario, load, run
from meshpacs_sim.lab.run_folders import write_files
from meshpacs_sim.reports.overlay import view_of

pytestmark = pytest.mark.expensive

BASE = Scenario.of(
    {
        "mesh": {"size": 40, "topology": {"kind": "regular", "degree": 4}},
        "content": {"copies": [12]},
        "measure": {"queries": 4, "drawn_query": 2},
    }
)
CRASH = [{"kind": "crash", "percent": 20, "at_s": 1}]


@pytest.mark.parametrize(
    "values",
    [
        {"search": {"strategy": "ball", "ttl": 3}},
        {"search": {"strategy": "everyone"}},
        {"fidelity": "kernel", "search": {"strategy": "ball", "ttl": 3}},
        {"fidelity": "kernel", "search": {"strategy": "ttl_flood", "ttl": 4}},
        {"fidelity": "kernel", "search": {"strategy": "everyone"}, "faults": CRASH},
    ],
)
def test_the_drawing_has_the_nodes_duplicates_and_holders_of_its_query(values: Any) -> None:
    results = run(BASE.vary(values)).results
    row = results.queries.to_pylist()[2]
    view = view_of(results)
    assert view.origins == [row["origin"]]
    assert len(view.reached) == row["reached"]
    assert len(view.duplicates) == row["duplicates"] > 0
    assert {tuple(sorted(it)) for it in (*view.first_arrivals, *view.duplicates)} <= {*view.links}
    assert not {*view.offline} & {*view.reached}
    found = {*view.holders} & {*view.reached}
    assert len(found) == row["copies_found"] > 0
    hops = nx.shortest_path_length(nx.DiGraph(view.to_holders), row["origin"])
    assert all(hops[holder] <= values["search"].get("ttl", 40) for holder in found)


def test_recalls_after_a_crash_are_not_drawn_as_the_path_of_the_flood() -> None:
    results = run(BASE.vary({"search": {"strategy": "ball", "ttl": 2}, "faults": CRASH})).results
    view = view_of(results)
    assert view.recalls
    assert len(view.reached) + len(view.recalls) == results.queries.to_pylist()[2]["reached"]
    assert {tuple(sorted(it)) for it in (*view.first_arrivals, *view.to_holders)} <= {*view.links}


@pytest.mark.parametrize("fidelity", ["engine", "kernel"])
def test_drawing_changes_no_result(fidelity: str) -> None:
    scenario = BASE.vary({"fidelity": fidelity})
    drawn = run(scenario).results.files()
    del drawn["overlay.parquet"]
    assert drawn == run(scenario.vary({"measure.drawn_query": -1})).results.files()


def test_a_strategy_without_a_path_marks_the_receivers() -> None:
    walkers = BASE.vary({"fidelity": "kernel", "search": {"strategy": "random_walkers"}})
    view = view_of(run(walkers).results)
    assert view.reached
    assert not view.first_arrivals


@pytest.mark.parametrize(
    ("names", "keys"),
    [("Bonn Köln Ulm", {}), ("10 20 30", {}), ("10 20 30", {"numbers": "file"})],
)
def test_stored_nodes_have_the_names_of_their_file(tmp_path: Path, names: str, keys: Any) -> None:
    first, second, third = names.split()
    file = tmp_path / "edges.txt"
    file.write_text(f"{first} {second}\n{second} {third}\n", encoding="utf-8")
    topology = {"kind": "snap", "file": str(file)} | keys
    made = run(BASE.vary({"mesh.topology": topology, "content.copies": [1]}), quiet=True)
    write_files(made.files("csv"), tmp_path / "out")
    view = view_of(load(tmp_path / "out").results)
    links = [(view.names[node], view.names[peer]) for node, peer in view.links]
    assert links == [(first, second), (second, third)]


def test_the_report_has_the_overlay_as_svg(tmp_path: Path) -> None:
    write_files(run(BASE.vary({"faults": CRASH}), quiet=True).files(), tmp_path)
    assert main.run(["report", str(tmp_path)]) == 0
    page = (tmp_path / "report.html").read_text(encoding="utf-8")
    assert 'role="img" aria-label="The overlay and one query. Query 2' in page


def test_a_large_mesh_is_refused_before_the_run() -> None:
    with pytest.raises(LocalFault, match="at most 500 can be drawn"):
        run(BASE.vary({"mesh.size": 502}))


def test_a_query_that_is_never_asked_gets_a_warning() -> None:
    made = run(BASE.vary({"measure.drawn_query": 4}), quiet=True)
    assert made.results.overlay is None
    assert "lower measure.drawn_query" in made.manifest["warnings"][0]
