"""Results are filed under the code that made them, whenever a user edits a class."""

import importlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import Scenario, Sweep, run, runner, sweep, sweeps

pytestmark = pytest.mark.expensive

TINY = Scenario.of(
    {"mesh": {"size": 6, "topology": {"kind": "complete"}}, "measure": {"queries": 1}}
)
OWN = {"churn": {"model": "own_some:Some"}}
CODE = """
from dataclasses import dataclass
from meshpacs_sim.churn.schedule import Span
{head}

def is_online(node):
    return node < ONLINE

@dataclass(frozen=True)
class Some:
    silent_percent: int = 0
    def model(self, size):
        return self
    def spans(self, seed, node):
        return iter([Span(0, 10**12)] if is_online(node) else [])
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder for modules, whose bytecode Python caches."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    yield tmp_path
    for name in [each for each in sys.modules if each.startswith("own_")]:
        del sys.modules[name]


def edit(file: Path, text: str) -> None:
    """Write a file within the same second as before."""
    file.write_text(text)
    os.utime(file, (4e9, 4e9))


def online(finished: Sweep) -> list[int]:
    return [each.load().results.availability["nodes_up"][0].as_py() for each in finished.done()]


def test_a_process_that_lives_on_runs_the_edited_module(folder: Path) -> None:
    for count in (5, 3):
        edit(folder / "own_some.py", CODE.format(head=f"ONLINE = {count}"))
        assert online(sweep(TINY.vary(OWN), out=folder / "out", jobs=1)) == [count]


def test_an_edit_of_a_module_that_the_class_imports_counts(folder: Path) -> None:
    edit(folder / "own_some.py", CODE.format(head="from own_tools.sizes import ONLINE"))
    (folder / "own_tools").mkdir()
    for count in (5, 3):
        edit(folder / "own_tools" / "sizes.py", f"ONLINE = {count}")
        assert online(sweep(TINY.vary(OWN), out=folder / "out", jobs=1)) == [count]


def test_an_edit_after_the_users_own_import_counts(folder: Path) -> None:
    edit(folder / "own_some.py", CODE.format(head="ONLINE = 5"))
    importlib.invalidate_caches()
    churn = importlib.import_module("own_some").Some()
    edit(folder / "own_some.py", CODE.format(head="ONLINE = 3"))
    finished = run(Scenario(mesh=TINY.mesh, measure=TINY.measure, churn=churn))
    assert finished.results.availability["nodes_up"][0].as_py() == 3


def test_a_class_in_a_notebook_is_run_again_only_if_its_code_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    notebook = type(sys)("__main__")
    monkeypatch.setitem(sys.modules, "__main__", notebook)
    kept = []
    for head, count in (("ONLINE = 5", 5), ("size = 1\nONLINE = 5", 5), ("ONLINE = 3", 3)):
        exec(CODE.format(head=head), vars(notebook))
        scenario = Scenario(mesh=TINY.mesh, measure=TINY.measure, churn=notebook.Some())
        finished = sweep(scenario, out=tmp_path, jobs=1, progress=lambda *n: kept.append(n[2]))
        assert online(finished) == [count]
    assert kept == [0, 0, 1, 0, 0]


def test_an_edit_during_a_sweep_mixes_no_results(folder: Path) -> None:
    edit(folder / "own_some.py", CODE.format(head="ONLINE = 5"))

    def edit_after_one(done: int, *_: int) -> None:
        if done == 1:
            edit(folder / "own_some.py", CODE.format(head="ONLINE = 3"))

    with pytest.raises(LocalFault, match="another version of a custom class"):
        sweep(TINY.vary(OWN), out=folder / "out", seeds=2, jobs=1, progress=edit_after_one)
    assert online(Sweep.load(folder / "out")) == [5]
    assert online(sweep(TINY.vary(OWN), out=folder / "out", seeds=2, jobs=1)) == [3, 3]


def test_a_sweep_has_no_runs_of_an_earlier_program_or_of_an_outdated_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sweep(TINY, out=tmp_path, seeds=2, jobs=1)
    outdated = dict(sweeps.run_here([TINY.vary({"seed": 2})], "parquet"))[0]
    monkeypatch.setattr(runner, "_SOURCE", "edited, with the same version and commit")
    current = dict(sweeps.run_here([TINY], "parquet"))[0]

    def two_workers(*_: Any) -> Any:
        return enumerate([current, outdated])

    monkeypatch.setattr(sweeps, "run_here", two_workers)
    with pytest.raises(LocalFault, match="seed 2: its process has another version of meshpacs"):
        sweep(TINY, out=tmp_path, seeds=2, jobs=1)
    assert [each.seed for each in Sweep.load(tmp_path).done()] == [1]
