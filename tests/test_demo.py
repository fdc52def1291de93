"""The demo reads a flood from its nodes' traces, and the simulator counts the same messages."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from demo import COLUMNS, NEIGHBOURS
from meshpacs.cli import clinic_health
from meshpacs_sim.graphs.graph import Graph, everyone, graph
from testbed.demo_studies import CLINICS, HARBOUR, LAKESIDE, LINKS, STUDIES
from testbed.flood_trace import join_traces, simulate_searches
from testbed.nodes import Json

SCRIPTS = Path(__file__).parents[1] / "scripts"


def overlay_without(*absent: str) -> Graph:
    names = [name for name in CLINICS if name not in absent]
    links = [(names.index(a), names.index(b)) for a, b in LINKS if a in names and b in names]
    return graph("demo", len(names), links)


def trace(*passes: tuple[str, str], duplicates: str = "") -> Json:
    """A node's trace. Each pass is its parent and its children; a name is one letter."""
    return {
        "passes": [
            {
                "parent": {"name": parent} if parent else None,
                "children": [{"name": name} for name in children],
            }
            for parent, children in passes
        ],
        "duplicates": [{"name": name} for name in duplicates],
    }


SQUARE = {
    "A": trace(("", "BC")),
    "B": trace(("A", "D")),
    "C": trace(("A", "D"), duplicates="D"),
    "D": trace(("B", "C"), duplicates="C"),
}


def test_the_overlay_has_three_hops_and_survives_the_loss_of_any_clinic() -> None:
    assert overlay_without().distances(CLINICS.index(HARBOUR))[CLINICS.index(LAKESIDE)] == 3
    assert all(overlay_without(name).connected for name in CLINICS)


def test_the_traces_of_all_nodes_give_paths_messages_and_duplicates() -> None:
    flood = join_traces("A", SQUARE)
    assert ["".join(path) for path in flood.paths()] == ["A", "AB", "ABD", "AC"]
    assert len(flood.sent) == 5
    assert [flood.dropped_at(name) for name in "ABCD"] == [[], [], ["D"], ["C"]]
    assert flood.has_arrived
    assert not flood.was_repeated


def test_a_flood_has_not_arrived_while_a_duplicate_is_under_way() -> None:
    assert not join_traces("A", SQUARE | {"C": trace(("A", "D"))}).has_arrived


def test_a_second_flood_is_noticed_and_does_not_change_the_paths() -> None:
    again = {"A": trace(("", "BC"), ("", "BC")), "D": trace(("B", "C"), ("C", "B"))}
    flood = join_traces("A", SQUARE | again)
    assert flood.was_repeated
    assert ("A", "B", "D") in flood.paths()


def test_the_first_simulated_search_takes_all_links_and_the_second_only_a_tree() -> None:
    cost = everyone(overlay_without())
    expected = [(cost.asks, cost.repeats), (len(CLINICS) - 1, 0)]
    assert simulate_searches(NEIGHBOURS, HARBOUR, 2) == expected


@pytest.mark.expensive
def test_the_simulation_imports_no_package_of_the_extra_sim() -> None:
    code = (
        "import sys; from testbed.flood_trace import simulate_searches;"
        "simulate_searches({'A': 'B', 'B': 'A'}, 'A', 1); print(*sys.modules)"
    )
    modules = subprocess.check_output([sys.executable, "-c", code], cwd=SCRIPTS, text=True).split()
    assert "meshpacs_sim" in modules
    assert not {"matplotlib", "numba", "numpy", "platformdirs", "pyarrow", "scipy"} & set(modules)


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(330)  # seven nodes make copies beside other tests
def test_the_demo_shows_the_mesh_briefly_and_its_logs_name_no_patient(tmp_path: Path) -> None:
    folder = tmp_path / "demo"
    done = subprocess.run(
        [sys.executable, str(SCRIPTS / "demo.py"), "--keep", str(folder)],
        capture_output=True,
        encoding="utf-8",
        check=False,
        timeout=300,
        cwd=tmp_path,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    expected = [
        "hop 3 ",
        "dropped (a duplicate|duplicates) from",
        r"first search +10 \(4\) +10 \(4\)|flooded twice",
        "popular head CT +Lakeside, Old Town, Riverside +found +found",
        "rare bone scan +Lakeside, Old Town +missed +found",
        "finds 11 of 13 studies",
        r"Harbour \w+ +(fine|degraded +Lakeside)",  # once it has found that clinic absent
        r"Hillside \w+ +unknown +not shared",
        "Lakeside Hospital +unknown +no answer",
        "2 studies back",
        "meshpacs-sim",
        "page Mesh",
    ]
    assert [each for each in expected if not re.search(each, done.stdout)] == [], done.stdout
    lines = done.stdout.splitlines()
    assert len(lines) <= 55
    assert max(map(len, lines)) <= clinic_health.COLUMNS
    without_health = re.sub(r"(?s)health --all.*?A search", "", done.stdout)
    assert max(map(len, without_health.splitlines())) <= COLUMNS
    logs = list(folder.glob("*/log"))
    assert len(logs) == len(CLINICS)
    text = "\n".join(log.read_text(encoding="utf-8") for log in logs)
    assert text.count('"ready"') >= len(CLINICS)
    for study in STUDIES:
        assert study.name.partition("^")[0] not in text
        assert study.born not in text
