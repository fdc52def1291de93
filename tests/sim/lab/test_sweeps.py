"""Sweeps run what is missing, keep what is finished, and refuse folders of other scenarios."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from meshpacs.common.errors import Damaged, LocalFault
from meshpacs_sim.lab import Content, Measure, Mesh, Scenario, sweep, sweeps
from meshpacs_sim.lab.grid import Grid, SweepTable
from meshpacs_sim.lab.run_inputs import RunInputs
from meshpacs_sim.lab.sweeps import Sweep
from meshpacs_sim.lab.topology import Complete

pytestmark = pytest.mark.expensive

TINY = Scenario(mesh=Mesh(4, Complete()), content=Content(contents=3), measure=Measure(queries=3))
BALL = {"strategy": "ball", "ttl": 1}


def test_every_point_is_run_with_every_combination_and_seed() -> None:
    table = SweepTable(
        (1, 5), {"mesh.size": [4, 5]}, ({"search": BALL}, {"content": {"contents": 2}})
    )
    grid = Grid.of(TINY, table)
    assert [(dict(p.values), p.scenario.seed) for p in grid.points] == [
        ({**point, "mesh.size": size}, seed)
        for point in ({"search": BALL}, {"content.contents": 2})
        for size in (4, 5)
        for seed in (1, 5)
    ]


def test_a_parameter_of_a_selected_class_can_be_varied(tmp_path: Path) -> None:
    file = tmp_path / "s.toml"
    for line in ('"churn.up_hours" = [1.0, 2.0]', "churn.up_hours = [1.0, 2.0]"):
        file.write_text(f"[churn]\nmodel = 'sessions'\n[sweep.grid]\n{line}\n", encoding="utf-8")
        hours = [each.scenario.churn.model(4) for each in Grid.load(file).points]
        assert len(hours) == 2
        assert hours[0] != hours[1]


def test_swept_files_are_found_beside_the_scenario(tmp_path: Path) -> None:
    file = tmp_path / "s.toml"
    for name, edges in (("a.txt", "0 1\n1 2\n"), ("b.txt", "0 1\n1 2\n2 3\n")):
        (tmp_path / name).write_text(edges)
    head = "fidelity = 'kernel'\n[mesh.topology]\nkind = 'snap'\nfile = 'a.txt'\n[sweep.grid]\n"
    for line in (
        '"mesh.topology.file" = ["a.txt", "b.txt"]',
        'mesh.topology.file = ["a.txt", "b.txt"]',
        'mesh.topology = [{kind = "snap", file = "a.txt"}, {kind = "snap", file = "b.txt"}]',
    ):
        file.write_text(head + line)
        sizes = [RunInputs(each.scenario).size for each in Grid.load(file).points]
        assert sizes == [3, 4]


def test_keys_can_be_dotted_or_nested(tmp_path: Path) -> None:
    file = tmp_path / "s.toml"
    head = (
        "[mesh]\nsize = 4\n[mesh.topology]\nkind = 'complete'\n[sweep]\nseeds = 2\n[sweep.grid]\n"
    )
    points = []
    for line in ("mesh.size = [4, 5]", '"mesh.size" = [4, 5]', "mesh = {size = [4, 5]}"):
        file.write_text(head + line, encoding="utf-8")
        points.append([each.scenario for each in Grid.load(file).points])
    assert points[0] == points[1] == points[2]
    assert len(points[0]) == 4


@pytest.mark.parametrize(
    ("table", "message"),
    [
        (SweepTable(grid={"mesh.sizes": [4]}), r"mesh\.sizes is not known"),
        (SweepTable(grid={"mesh.size": [1]}), r"at mesh\.size 1: mesh\.size is wrong"),
        (SweepTable(grid={"mesh.size": 4}), "is not a list"),
        (SweepTable(grid={"mesh.size": [4, 4]}), "two runs are the same"),
        (SweepTable(grid={"seed": [4]}), r"sweep\.seeds"),
        (
            SweepTable(grid={"measure.queries": list(range(1, 400))}, seeds=300),
            "more than 100000 runs",
        ),
    ],
)
def test_an_impossible_sweep_is_refused(table: SweepTable, message: str) -> None:
    with pytest.raises(LocalFault, match=message):
        Grid.of(TINY, table)


def test_an_interrupted_sweep_continues_and_gives_the_same_bytes(
    tmp_path: Path,
) -> None:
    grid = {"search": [{"strategy": "everyone"}, BALL]}
    uninterrupted = sweep(TINY, grid, out=tmp_path / "a", seeds=2, jobs=1)

    def stop(done: int, of: int, before: int) -> None:
        if done == 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        sweep(TINY, grid, out=tmp_path / "b", seeds=2, jobs=1, progress=stop)
    assert len(list(Sweep.load(tmp_path / "b").done())) == 2
    calls = []
    interrupted = sweep(
        TINY,
        grid,
        out=tmp_path / "b",
        seeds=2,
        jobs=1,
        progress=lambda *numbers: calls.append(numbers),
    )
    assert calls == [(2, 4, 2), (3, 4, 2), (4, 4, 2)]
    for first, second in zip(uninterrupted.runs, interrupted.runs, strict=True):
        for name in ("queries", "loads", "messages", "availability", "totals"):
            file = f"{name}.parquet"
            assert (first.folder / file).read_bytes() == (second.folder / file).read_bytes()


def test_a_sweep_can_get_more_seeds_but_no_other_base(tmp_path: Path) -> None:
    sweep(TINY, out=tmp_path, seeds=1, jobs=1)
    calls = []
    sweep(TINY, out=tmp_path, seeds=2, jobs=1, progress=lambda *numbers: calls.append(numbers))
    assert calls == [(1, 2, 1), (2, 2, 1)]
    with pytest.raises(LocalFault, match=r"another scenario, .*: mesh\.size was 4, is 5\."):
        sweep(TINY.vary({"mesh.size": 5}), out=tmp_path, jobs=1)


def test_damaged_runs_and_those_of_another_version_are_repeated(tmp_path: Path) -> None:
    finished = sweep(TINY, out=tmp_path, seeds=2, jobs=1)
    (finished.runs[0].folder / "manifest.json").write_text("{", encoding="utf-8")
    old = json.loads((finished.runs[1].folder / "manifest.json").read_text(encoding="utf-8"))
    old["code"]["version"] = "0.0.9"
    (finished.runs[1].folder / "manifest.json").write_text(json.dumps(old), encoding="utf-8")
    calls = []
    sweep(TINY, out=tmp_path, seeds=2, jobs=1, progress=lambda *numbers: calls.append(numbers))
    assert calls[0] == (0, 2, 0)


def test_results_of_a_version_with_fewer_keys_are_repeated_not_refused(tmp_path: Path) -> None:
    (run_before,) = sweep(TINY, out=tmp_path, jobs=1).runs
    index = json.loads((tmp_path / "sweep.json").read_text(encoding="utf-8"))
    index |= {"base": "of fewer keys", "text": index["text"].replace("sample_s = 60.0\n", "")}
    (tmp_path / "sweep.json").write_text(json.dumps(index), encoding="utf-8")
    file = run_before.folder / "manifest.json"
    manifest = json.loads(file.read_text(encoding="utf-8"))
    text = manifest["scenario"].replace("sample_s = 60.0\n", "")
    manifest |= {"digest": "of fewer keys", "scenario": text, "code": {"version": "0.0.9"}}
    file.write_text(json.dumps(manifest), encoding="utf-8")
    calls = []
    sweep(TINY, out=tmp_path, jobs=1, progress=lambda *numbers: calls.append(numbers))
    assert calls == [(0, 1, 0), (1, 1, 0)]
    manifest["scenario"] = text.replace("queries = 3", "queries = 4")
    file.write_text(json.dumps(manifest), encoding="utf-8")
    with pytest.raises(LocalFault, match=r"measure\.queries was 4, is 3"):
        sweep(TINY, out=tmp_path, jobs=1)


def test_other_runs_are_finished_if_one_fails(tmp_path: Path) -> None:
    topologies = [{"kind": "barabasi_albert", "links": 5}, {"kind": "ring"}]
    with pytest.raises(LocalFault, match=r"A run failed at mesh\.topology barabasi_albert"):
        sweep(TINY, {"mesh.topology": topologies}, out=tmp_path, jobs=1)
    assert len(list(Sweep.load(tmp_path).done())) == 1


def test_each_cause_of_a_failure_is_reported_once(tmp_path):
    topologies = [{"kind": "barabasi_albert", "links": links} for links in (5, 6)]
    with pytest.raises(LocalFault) as raised:
        sweep(TINY, {"mesh.topology": topologies}, out=tmp_path, seeds=2, jobs=1)
    first, second = raised.value.what.splitlines()
    assert "5" in first
    assert "6" in second
    assert second.endswith("2 more failed.")


FAULTY = """
import os
from dataclasses import dataclass

from meshpacs_sim.churn.models import NoChurn

@dataclass(frozen=True)
class Churn(NoChurn):
    fault: str = ""

    def model(self, size):
        if self.fault == "error":
            raise OverflowError("too large")
        if self.fault == "killed":
            os._exit(9)
"""


@pytest.mark.parametrize(
    ("fault", "jobs", "message"),
    [
        ("error", 1, r"OverflowError: too large \(faulty\.py, line 13\)"),
        ("killed", 2, "its process was killed, perhaps because memory ran out.*__main__"),
    ],
)
def test_a_fault_of_an_own_class_ends_no_other_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str, jobs: int, message: str
) -> None:
    (tmp_path / "faulty.py").write_text(FAULTY, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "faulty", raising=False)
    churn = [{"model": "faulty:Churn", "fault": each} for each in (fault, "", "none")]
    with pytest.raises(LocalFault, match=rf"fault {fault}\), seed 1: {message}"):
        sweep(TINY, {"churn": churn}, out=tmp_path / "out", jobs=jobs)
    assert len(list(Sweep.load(tmp_path / "out").done())) == 2


KILLED_SWEEP = """
import os
from meshpacs_sim.lab import Scenario, sweeps

tiny = Scenario.of({"mesh": {"size": 4}, "measure": {"queries": 1}})
for _ in sweeps.run_here([tiny, tiny], "csv", jobs=2):
    os._exit(9)
"""


def test_workers_end_with_their_parent() -> None:
    command = [sys.executable, "-c", KILLED_SWEEP]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as parent:
        try:
            parent.communicate(timeout=60)  # the pipe stays open until the last worker has ended
        except subprocess.TimeoutExpired:
            os.killpg(parent.pid, signal.SIGKILL)
            raise
    assert parent.returncode == 9


def test_runs_are_repeated_when_a_file_of_the_scenario_has_changed(tmp_path: Path) -> None:
    record = tmp_path / "record.csv"
    base = TINY.vary({"churn": {"model": "recorded", "file": str(record)}})
    calls, found = [], []
    for nodes in (4, 4, 1):
        spans = "".join(f"{node},0,3600000000\n" for node in range(nodes))
        record.write_text("# nodes: 4\nnode,up_us,down_us\n" + spans)
        finished = sweep(
            base, out=tmp_path / "out", jobs=1, progress=lambda *numbers: calls.append(numbers)
        )
        (only,) = finished.done()
        found.append(sum(only.load().results.queries["discovered"].to_pylist()))
    assert calls == [(0, 1, 0), (1, 1, 0), (1, 1, 1), (0, 1, 0), (1, 1, 0)]
    assert found == [3, 3, 0]


def test_warnings_of_runs_are_those_of_their_sweep(tmp_path: Path) -> None:
    (tmp_path / "record.csv").write_text("node,up_us,down_us\n3,0,9\n")
    churn = [{"model": "recorded", "file": str(tmp_path / "record.csv")}, {"model": "none"}]
    finished = sweep(TINY, {"churn": churn}, out=tmp_path / "out", seeds=2, jobs=1)
    assert [each[:28] for each in finished.warnings] == ["The churn record ends after "]


def test_several_processes_give_the_same_results_as_one(tmp_path: Path) -> None:
    scenarios = [TINY.vary({"seed": seed}) for seed in range(2)]
    here = dict(sweeps.run_here(scenarios, "csv", jobs=1))
    there = dict(sweeps.run_here(scenarios, "csv", jobs=2))
    for number in range(2):
        first, second = here[number], there[number]
        assert isinstance(first, dict)
        assert isinstance(second, dict)
        assert first.keys() == second.keys()
        for name in first.keys() - {"manifest.json"}:
            assert first[name] == second[name]


@pytest.mark.parametrize("name", ["queries.csv", "scenario.toml"])
def test_a_run_that_is_cut_off_is_not_read_but_repeated(tmp_path: Path, name: str) -> None:
    finished = sweep(TINY, out=tmp_path, jobs=1, form="csv")
    file = finished.runs[0].folder / name
    whole = file.read_bytes()
    file.write_bytes(b"".join(whole.splitlines(keepends=True)[:-1]))
    with pytest.raises(Damaged, match="cut off"):
        finished.table()
    sweep(TINY, out=tmp_path, jobs=1, form="csv")
    assert file.read_bytes() == whole


def test_labels_come_from_the_runs_even_if_an_old_index_has_others(tmp_path: Path) -> None:
    sweep(TINY, points=[{"mesh.size": 5}, {"content.contents": 2}], out=tmp_path, jobs=1)
    index = tmp_path / "sweep.json"
    index.write_text(index.read_text().replace('"mesh.size": 5', '"mesh.size": 9'))
    assert Sweep.load(tmp_path).table()["mesh.size"].to_pylist() == [5, 5, 5, None, None, None]


@pytest.mark.parametrize("fidelity", ["engine", "kernel"])
@pytest.mark.parametrize("churn", ["none", "sessions"])
def test_the_real_overlay_has_the_swept_degree(tmp_path: Path, fidelity: str, churn: str) -> None:
    base = TINY.vary(
        {"fidelity": fidelity, "mesh": {"size": 24}, "search": BALL, "churn.model": churn}
    )
    finished = sweep(base, {"mesh.topology.neighbours": [1, 8]}, out=tmp_path, jobs=1)
    reached = finished.table()["reached"].to_pylist()
    assert 0 < 1.5 * sum(reached[:3]) < sum(reached[3:])  # with churn, few nodes are online
    assert not finished.warnings
