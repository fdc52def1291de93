"""Sweeps work from a notebook, and as a job array."""

import shutil
import sys
from types import ModuleType

import pytest

from meshpacs_sim.lab import Measure, Mesh, Scenario, sweep
from meshpacs_sim.reports.overview import overview

pytestmark = pytest.mark.expensive

BASE = Scenario(mesh=Mesh(size=4), measure=Measure(queries=3))

CELL = """
from dataclasses import dataclass
from meshpacs_sim.strategies.protocol import SearchProtocol

@dataclass(frozen=True)
class Probe(SearchProtocol):
    size: int = 1
    def search(self, node, query):
        node.send(node.neighbours[0], "probe", query=query, size=self.size)
    def receive(self, node, message):
        pass
"""


def test_objects_of_a_notebook_are_swept_and_printed_with_their_bytes(tmp_path, monkeypatch):
    notebook = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", notebook)
    exec(CELL, vars(notebook))
    probes = [notebook.Probe(size=size) for size in (300, 900)]
    assert BASE.vary({"search": probes[0]}).search == probes[0]
    done = sweep(BASE, {"search": probes}, out=tmp_path, jobs=2)
    head, small, large = overview(done).splitlines()[:3]
    assert not done.warnings
    assert "of these, queries" in head
    column = head.index("bytes/query")
    assert small[column:].startswith("300")
    assert large[column:].startswith("900")


def test_the_folders_of_a_job_array_are_joined_without_another_run(tmp_path):
    for seed in (1, 2):
        job = sweep(BASE, seeds=[seed], out=tmp_path / f"job-{seed}")
        shutil.copytree(job.folder, tmp_path / "all", dirs_exist_ok=True)
    steps = []
    sweep(BASE, seeds=2, out=tmp_path / "all", progress=lambda *counts: steps.append(counts))
    assert steps == [(2, 2, 2)]
