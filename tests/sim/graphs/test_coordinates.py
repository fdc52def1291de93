"""The coordinates of a graph file give its links their latencies, and its nodes their places."""

import math
import re
from itertools import combinations
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pytest

from meshpacs_sim.cli import main
from meshpacs_sim.figures.overlay_plot import _map, overlay_plot
from meshpacs_sim.graphs.graph_files import read_graph
from meshpacs_sim.lab import Scenario, load, run
from meshpacs_sim.lab.grid import Grid
from meshpacs_sim.lab.run_folders import write_files
from meshpacs_sim.lab.run_inputs import RunInputs
from meshpacs_sim.lab.stored_scenarios import differences
from meshpacs_sim.reports.overlay import view_of

CAPITALS = {
    "Lisbon": (38.72, -9.14), "Madrid": (40.42, -3.70), "Paris": (48.86, 2.35),
    "London": (51.51, -0.13), "Dublin": (53.35, -6.26), "Amsterdam": (52.37, 4.90),
    "Bern": (46.95, 7.45), "Rome": (41.90, 12.50), "Berlin": (52.52, 13.40),
    "Copenhagen": (55.68, 12.57), "Oslo": (59.91, 10.75), "Stockholm": (59.33, 18.07),
    "Helsinki": (60.17, 24.94), "Riga": (56.95, 24.11), "Warsaw": (52.23, 21.01),
    "Vienna": (48.21, 16.37), "Belgrade": (44.79, 20.45), "Athens": (37.98, 23.73),
    "Bucharest": (44.43, 26.10), "Kyiv": (50.45, 30.52),
}  # fmt: skip


def fibre_us(one: str, other: str) -> float:
    """By the spherical law of cosines, twice the distance, and light in glass."""
    (a, x), (b, y) = np.radians([CAPITALS[one], CAPITALS[other]])
    angle = math.acos(math.sin(a) * math.sin(b) + math.cos(a) * math.cos(b) * math.cos(x - y))
    return 2 * angle * 6_371_009 * 1.468 / 299.792458


def europe() -> nx.Graph:
    """Links between all capitals that are up to 1,100 km apart."""
    graph = nx.Graph(pair for pair in combinations(CAPITALS, 2) if fibre_us(*pair) < 10_800)
    for name, (latitude, longitude) in CAPITALS.items():
        graph.add_node(name, Latitude=latitude, Longitude=longitude)
    return graph


def tables_with(graph: nx.Graph, folder: Path) -> dict[str, Any]:
    nx.write_graphml(graph, folder / "map.graphml")
    return {
        "mesh": {"topology": {"kind": "snap", "file": str(folder / "map.graphml")}},
        "measure": {"queries": 1, "drawn_query": 0},
    }


@pytest.mark.expensive
@pytest.mark.parametrize(("fidelity", "form"), [("engine", "csv"), ("kernel", "parquet")])
def test_a_flood_arrives_by_the_shortest_paths(tmp_path, fidelity, form):
    scenario = Scenario.of(tables_with(europe(), tmp_path) | {"fidelity": fidelity})
    write_files(run(scenario, quiet=True).files(form), tmp_path / "out")
    view = view_of(load(tmp_path / "out").results)
    (origin,) = (view.names[node] for node in view.origins)
    shortest = nx.shortest_path_length(europe(), origin, weight=lambda a, b, _: fibre_us(a, b))
    arrived = {view.names[node]: when for node, when in view.arrived_us.items()}
    assert arrived | {origin: 0} == pytest.approx(shortest, abs=5)
    assert {view.names[node]: place for node, place in view.coordinates.items()} == CAPITALS


def test_a_link_has_its_own_latency_or_else_that_of_its_length_or_else_the_median(tmp_path):
    graph = nx.path_graph("abcde")
    graph.edges["a", "b"]["delay"] = "7 ms"
    for node, longitude in zip("abcde", (0, 179.5, -179.5, -179.5, "unknown"), strict=True):
        graph.add_node(node, lat=0, lon=longitude)
    nx.write_gml(graph, tmp_path / "map.gml")
    read = read_graph(tmp_path / "map.gml", latency="delay", us_per_m=0.01)
    assert read.latencies_us[::2].tolist() == [7_000, 1_112, 1, 1_112]
    assert "from the coordinates (2 of 4: b – c, c – d)" in read.notes[0]
    assert "(1 of 4: d – e) get the median, 1.112 ms" in read.notes[1]


@pytest.mark.expensive
def test_a_map_crosses_the_date_line_and_hides_no_node(tmp_path):
    graph = nx.path_graph("abcde")
    for node, longitude in zip("abcd", (140, 178, -158, -158), strict=True):
        graph.add_node(node, Latitude=20, Longitude=longitude)
    places = _map(view_of(run(Scenario.of(tables_with(graph, tmp_path)), quiet=True).results))
    assert places[0][0] < places[1][0] < places[2][0]
    assert min(math.dist(*pair) for pair in combinations(places.values(), 2)) > 0.02


@pytest.mark.expensive
def test_no_label_covers_another_or_a_node(tmp_path):
    graph = europe()
    for twin in range(12):
        graph.add_node(f"Vienna {twin}", **graph.nodes["Vienna"])
        graph.add_edge("Vienna", f"Vienna {twin}")
    view = view_of(run(Scenario.of(tables_with(graph, tmp_path)), quiet=True).results)
    (axes,) = overlay_plot(view, "").figure.axes
    boxes = [text.get_window_extent() for text in axes.texts]
    assert len(boxes) >= len(CAPITALS)
    assert not any(one.overlaps(other) for one, other in combinations(boxes, 2))
    spots = axes.transData.transform([*_map(view).values()])
    assert not any(box.padded(3).count_contains(spots) for box in boxes)


def test_impossible_coordinates_and_junctions_are_named(tmp_path):
    graph = nx.path_graph(["Tokyo", "None"])
    graph.add_node("Tokyo", Latitude=139.69, Longitude=35.68)
    graph.add_node("None", hyperedge=1)
    nx.write_gml(graph, tmp_path / "map.gml")
    junctions, impossible = read_graph(tmp_path / "map.gml", us_per_m=0.01).notes
    assert "'junction 1') count as nodes" in junctions
    assert "'Tokyo' has latitude 139.69 and longitude 35.68. Convert" in impossible


@pytest.mark.parametrize(
    ("text", "latency"),
    [
        ("source,target,latency (us)\na,b,500", "latency (us)"),
        ("source,target,Latency [\u00b5s]\n1,2,500", 3),
        ("source target latency (us)\na b 500", "latency"),
        ("a b {'delay_us': 500}", "delay_us"),
        ("source,target,delay (s)\na,b,0.5 milliseconds", 3),
        ("source,target,status\na,b,0.5", 3),
    ],
)
def test_a_latency_has_the_unit_of_its_value_or_else_of_its_title(tmp_path, text, latency):
    (tmp_path / "edges").write_text(text, encoding="utf-8")
    assert read_graph(tmp_path / "edges", latency=latency).latencies_us[0] == 500


def test_roads_replace_the_coordinates_even_with_their_default_values(tmp_path):
    tables = tables_with(europe(), tmp_path)
    on_map = Scenario.of(tables)
    for scenario in (on_map, Scenario.of(on_map.tree), Scenario().vary(tables)):
        assert RunInputs(scenario).latencies_us is not None
    for scenario in (
        Scenario.of(tables | {"roads": {"model": "uniform"}}),
        on_map.vary({"roads.high_us": on_map.roads.high_us}),
        on_map.vary({"mesh.topology.coordinates": False}),
        Scenario.of({"roads": {"model": "constant"}}).vary(tables),
    ):
        assert RunInputs(scenario).latencies_us is None
        assert "without a latency get one from roads" in RunInputs(scenario).file_warnings()[0]


def test_a_map_that_ran_with_drawn_latencies_keeps_them(tmp_path, capsys):
    tables = tables_with(europe(), tmp_path)
    today = Scenario.of(tables)
    stored = today.text.replace("coordinates = true\n", "")
    (tmp_path / "copy.toml").write_text(stored, encoding="utf-8")
    assert not Scenario.load(tmp_path / "copy.toml").uses_coordinates
    assert main.run(["describe", str(tmp_path / "copy.toml")]) == 0
    assert "Latency: Uniform" in capsys.readouterr().out
    assert differences(stored, today) == "mesh.topology.coordinates was False, is True"
    nx.write_graphml(nx.path_graph(3), tmp_path / "map.graphml")
    assert differences(stored, today) == ""


def test_a_stored_sweep_keeps_the_drawn_latencies_of_each_point(tmp_path):
    topologies = [{"kind": "ring"}, tables_with(europe(), tmp_path)["mesh"]["topology"]]
    text = Grid.load("first-look", {"mesh.topology": topologies}).text
    file = tmp_path / "resolved-scenario.toml"
    (tmp_path / "sweep.json").touch()
    for stored, uses in ((text, True), (re.sub(", coordinates = true", "", text), False)):
        file.write_text(stored, encoding="utf-8")
        assert any(point.scenario.uses_coordinates for point in Grid.load(file).points) == uses
