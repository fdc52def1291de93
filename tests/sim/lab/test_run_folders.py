"""New results replace the files of the old run, and no others."""

import json
import re
from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import Run, Scenario, load, run, runner, sweep
from meshpacs_sim.lab.run_folders import write_files

pytestmark = pytest.mark.expensive

TINY = Scenario.of(
    {"mesh": {"size": 4, "topology": {"kind": "complete"}}, "measure": {"queries": 2}}
)


@pytest.fixture(scope="module")
def finished() -> Run:
    return run(TINY)


def test_a_users_files_stay_also_if_the_run_needs_their_names(
    tmp_path: Path, finished: Run
) -> None:
    write_files(finished.files(), tmp_path)
    (tmp_path / "plots").mkdir()
    for name in ("plots/mine.svg", "queries.csv", "queries.csv.1"):
        (tmp_path / name).write_text(name)
    others = write_files(finished.files("csv"), tmp_path)
    assert others == ["plots", "queries.csv.1", "queries.csv.2"]
    assert (tmp_path / "plots/mine.svg").exists()
    assert [(tmp_path / name).read_text() for name in others[1:]] == [
        "queries.csv.1",
        "queries.csv",
    ]
    assert load(tmp_path).results.queries.equals(finished.results.queries)


def test_results_of_an_earlier_release_are_loaded_and_replaced_only_on_request(
    tmp_path: Path, finished: Run
) -> None:
    write_files(finished.files("csv"), tmp_path)
    text = re.sub(r"(faults|gaps) = .*\n", "", TINY.text).replace('"auto"', '"frozen"')
    old = {"scenario": text, "digest": "old", "code": {"version": "0.2.0"}}
    (tmp_path / "manifest.json").write_text(json.dumps(finished.manifest | old))  # lists no tables
    (tmp_path / "scenario.toml").write_text(text)
    assert load(tmp_path).scenario.workload.gaps == "uniform"
    with pytest.raises(LocalFault, match="gaps was uniform, is exponential"):
        runner.has_results(TINY, tmp_path)
    assert not runner.has_results(TINY, tmp_path, anew=True)
    (tmp_path / "traffic.csv").write_text("mine")
    assert not len(load(tmp_path).results.traffic)
    assert write_files(finished.files(), tmp_path) == ["traffic.csv"]


def test_a_failed_replacement_leaves_no_mixed_results_and_can_be_repeated(
    tmp_path: Path, finished: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_files(finished.files(), tmp_path)

    def fail(*_: object) -> None:
        raise OSError("the disk fails")

    for step, is_left in (("os.fsync", True), ("pathlib.Path.rename", False)):
        with monkeypatch.context() as patch:
            patch.setattr(step, fail)
            with pytest.raises(LocalFault, match="the disk fails"):
                write_files(finished.files(), tmp_path)
        assert runner.has_results(TINY, tmp_path) == is_left
    assert write_files(finished.files(), tmp_path) == []


def test_the_manifest_of_another_program_is_not_replaced(tmp_path: Path) -> None:
    (tmp_path / "manifest.json").write_text('{"name": "my web page"}')
    with pytest.raises(LocalFault, match="no manifest of results"):
        runner.has_results(TINY, tmp_path, anew=True)


def test_a_sweep_keeps_notes_beside_a_damaged_run(tmp_path: Path) -> None:
    (only,) = sweep(TINY, out=tmp_path, jobs=1).runs
    (only.folder / "notes.txt").write_text("mine")
    (only.folder / "manifest.json").unlink()
    assert len(sweep(TINY, out=tmp_path, jobs=1).table()) == 2
    assert (only.folder / "notes.txt").read_text() == "mine"
