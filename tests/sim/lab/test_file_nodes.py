"""Scenarios and results use the nodes and latencies of a graph file, or the run warns."""

from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.cli import main
from meshpacs_sim.lab import Scenario, load, run, sweep
from meshpacs_sim.lab.run_folders import write_files
from meshpacs_sim.lab.run_inputs import RunInputs

pytestmark = pytest.mark.expensive

STAR = "2 4\n2 5\n2 9\n"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def star(numbers="file", edges=STAR + "0 3\n", **tables) -> Scenario:
    Path("edges.txt").write_text(edges, encoding="utf-8")
    mesh = {"topology": {"kind": "snap", "file": "edges.txt", "numbers": numbers}}
    return Scenario.of({"mesh": mesh, "measure": {"queries": 8, "trace": True}, **tables})


def crash(node):
    return [{"kind": "crash", "nodes": [node], "at_s": 1}]


def record(*nodes):
    lines = "".join(f"{node},0,999000000\n" for node in nodes)
    Path("churn.csv").write_text(f"node,up_us,down_us\n{lines}", encoding="utf-8")
    return {"model": "recorded", "file": "churn.csv"}


@pytest.mark.parametrize("form", ["csv", "parquet"])
def test_renumbered_nodes_get_a_warning_and_a_column(form):
    write_files(run(star("consecutive")).files(form), Path("out"))
    finished = load("out")
    assert "its node 2 is node 0" in finished.manifest["warnings"][0]
    assert finished.results.loads["file_node"].to_pylist() == [2, 4, 5, 9]


def test_numbers_from_0_without_gaps_get_no_warning():
    assert not run(star("consecutive", "0 1\n1 2\n")).manifest["warnings"]
    (warning,) = run(star("consecutive", "0 1\n1 2\n7 8\n")).manifest["warnings"]
    assert "is not connected" in warning


def test_faults_and_results_can_use_the_numbers_of_the_file():
    finished = run(star(faults=crash(2)))
    (warning,) = finished.manifest["warnings"]
    assert "is not connected" in warning
    assert finished.results.loads["node"].to_pylist() == [2, 4, 5, 9]
    assert set(finished.results.queries["origin"].to_pylist()) == {4, 5, 9}
    assert set(finished.results.trace["sender"].to_pylist()) - {2} == {4, 5, 9}


def test_churn_links_and_diaries_can_use_the_numbers_of_the_file():
    head = "when_us,clinic,kind,content,study,modality,instances,bytes"
    Path("diary.csv").write_text(f"{head}\n-1,9,new,1,1,CT,1,1\n9000000,4,exact,1,,,,\n")
    scenario = star(
        churn=record(2, 4, 9),
        links={"roads": [{"src": 9, "dst": 2, "bps": 10**6}]},
        workload={"kind": "diary", "file": "diary.csv"},
    )
    (link,) = RunInputs(scenario).links.roads
    assert (link.src, link.dst) == (3, 0)
    results = run(scenario).results
    assert results.queries["origin"].to_pylist() == [4]
    assert [row["node"] for row in results.loads.to_pylist() if row["sent"]] == [2, 4, 9]


@pytest.mark.parametrize("node", [1, 3, 10])
def test_a_fault_of_a_node_that_is_not_simulated_is_refused(node):
    with pytest.raises(LocalFault, match=f"has node {node}, which is not in"):
        run(star(faults=crash(node)))


def test_written_edges_and_records_keep_the_numbers_of_the_file():
    Path("star.toml").write_text(star(churn=record(9)).text)
    assert main.run(["graph", "star.toml", "--edges", "written.txt"]) == 0
    assert main.run(["churn", "star.toml", "--record", "written.csv"]) == 0
    assert Path("written.txt").read_text().endswith(STAR)
    assert Path("written.csv").read_text().endswith("\n9,0,999000000\n")


@pytest.mark.parametrize(("nodes", "warnings"), [((1, 2, 3), 1), ((0, 1, 2, 3), 0), ((1, 2), 0)])
def test_a_record_of_churn_that_counts_from_1_gets_a_warning(nodes, warnings):
    scenario = Scenario.of({"mesh": {"size": 3}, "churn": record(*nodes)})
    assert len(RunInputs(scenario).warnings(0)) == warnings


def test_a_notebook_shows_the_warning_once_for_a_run_or_a_sweep(caplog):
    run(star("consecutive"))
    assert caplog.text.count("its node 2 is node 0") == 1
    caplog.clear()
    sweep(star("consecutive"), out="out", seeds=2, jobs=1)
    assert caplog.text.count("its node 2 is node 0") == 1


NAMED = "Köln,007\nKöln,New York\nKöln,NA\nHof,Ulm\n"


@pytest.mark.parametrize("form", ["csv", "parquet"])
def test_faults_and_stored_results_use_the_names_of_the_file(form):
    write_files(run(star("consecutive", NAMED, faults=crash("NA"))).files(form), Path("out"))
    results = load("out").results
    names = results.loads["node_name"].to_pylist()
    assert names == ["007", "Köln", "NA", "New York"]
    for table, column in (
        (results.queries, "origin"),
        (results.trace, "sender"),
        (results.trace, "receiver"),
    ):
        assert all(row[f"{column}_name"] == names[row[column]] for row in table.to_pylist())
    assert "NA" not in results.queries["origin_name"].to_pylist()


def test_churn_links_and_diaries_use_the_names_of_the_file():
    head = "when_us,clinic,kind,content,study,modality,instances,bytes"
    Path("diary.csv").write_text(f"{head}\n-1,New York,new,1,1,CT,1,1\n9000000,007,exact,1,,,,\n")
    scenario = star(
        edges=NAMED,
        churn=record("Köln", "007", "New York", "Ulm"),
        links={"roads": [{"src": "New York", "dst": "Köln", "bps": 10**6}]},
        workload={"kind": "diary", "file": "diary.csv"},
    )
    (link,) = RunInputs(scenario).links.roads
    assert (link.src, link.dst) == (3, 1)
    results = run(scenario).results
    assert results.queries["origin_name"].to_pylist() == ["007"]
    senders = [row["node_name"] for row in results.loads.to_pylist() if row["sent"]]
    assert senders == ["007", "Köln", "New York"]


def test_a_written_record_has_the_names_of_the_file():
    scenario = star(edges=NAMED, churn=record("Köln"))
    Path("star.toml").write_text(scenario.text)
    assert main.run(["churn", "star.toml", "--record", "written.csv"]) == 0
    again = RunInputs(scenario.vary({"churn.file": "written.csv"})).churn
    assert [bool(schedule.spans) for schedule in again.schedules] == [False, True, False, False]


@pytest.mark.parametrize(
    ("node", "said"), [("Koln", "such as 'Köln'"), (0, "not in the graph file"), ("Ulm", "largest")]
)
def test_a_fault_of_a_name_that_is_not_simulated_is_refused(node, said):
    with pytest.raises(LocalFault) as caught:
        run(star(edges=NAMED, faults=crash(node)))
    assert said in caught.value.what + caught.value.mend


def test_a_name_is_refused_without_a_graph_file():
    with pytest.raises(LocalFault, match="only the nodes of a graph file have names"):
        run(Scenario.of({"faults": crash("Ulm")}))


def test_a_number_in_quotes_means_the_node_of_the_file():
    assert RunInputs(star("consecutive", faults=crash("4"))).faults[0].nodes == {1}


@pytest.mark.parametrize("fidelity", ["engine", "kernel"])
def test_an_answer_takes_the_latencies_of_the_links_on_its_path(fidelity):
    Path("edges.txt").write_text("a b 100\nb c 250\n")
    topology = {"kind": "snap", "file": "edges.txt", "latency": 3}
    scenario = {"fidelity": fidelity, "mesh": {"topology": topology}, "measure": {"queries": 30}}
    scenario["roads"] = {"model": "constant", "one_way_us": 100}  # the engine also links a and c
    queries = run(Scenario.of(scenario)).results.queries
    assert {us // 10_000 for us in queries["latency_us"].to_pylist()} == {20, 50, 70}
