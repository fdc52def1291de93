"""Workloads of scenarios that have their own contents: clinics and files."""

from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.lab.run_inputs import RunInputs
from meshpacs_sim.units import DAY_US
from meshpacs_sim.workload import models
from meshpacs_sim.workload.clinics import EXACT, Clinics

pytestmark = pytest.mark.expensive

CLINICS = {"kind": "clinics", "patients": 60, "studies_before": 150, "questions_a_day": 2_000}
MESH = {"size": 10, "topology": {"kind": "regular", "degree": 4}}


def clinics(**more: Any) -> Scenario:
    return Scenario.of({"mesh": MESH, "workload": CLINICS, "measure": {"queries": 8}, **more})


def test_engine_and_kernel_find_the_same_patients() -> None:
    engine, kernel = run(clinics()), run(clinics(fidelity="kernel"))
    for name in ("asked_us", "origin", "content", "copies", "copies_found", "reached"):
        assert engine.results.queries[name].equals(kernel.results.queries[name]), name
    for row in engine.results.queries.to_pylist():
        assert row["copies_found"] == row["copies"] > 0


def test_queries_have_the_times_and_origins_of_the_workload() -> None:
    stage = RunInputs(clinics())
    model = stage.scenario.workload
    assert isinstance(model, Clinics)
    exact = {
        (each.when, each.origin, each.content)
        for each in model.arrivals(stage.seed("workload"), 10, DAY_US)
        if each.kind == EXACT
    }
    queries = list(stage.queries())
    assert len(queries) == 8
    patients = stage.content_numbers
    assert {(each.when, each.origin, patients[each.content]) for each in queries} <= exact
    assert all(len(set(stage.copies.of(each.content)) - {each.origin}) for each in queries)


def test_a_workload_from_a_file_gives_the_same_run(tmp_path: Path) -> None:
    stage = RunInputs(clinics())
    model = stage.scenario.workload
    assert isinstance(model, Clinics)
    file = tmp_path / "diary.csv"
    models.write(model.arrivals(stage.seed("workload"), 10, DAY_US), file)
    read = RunInputs(clinics(workload={"kind": "diary", "file": str(file)}))
    assert list(read.queries()) == list(stage.queries())
    assert read.copies.holders.tolist() == stage.copies.holders.tolist()


def test_a_workload_with_its_own_contents_refuses_a_table_content() -> None:
    with pytest.raises(LocalFault, match="has a table content, and a workload"):
        clinics(content={"contents": 5})
