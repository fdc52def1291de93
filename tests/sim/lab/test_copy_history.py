"""Runs that differ only in the search share a history of copies, and keep their results."""

from unittest.mock import Mock

import pytest

from meshpacs_sim.lab import Scenario, run, run_inputs, sweeps
from meshpacs_sim.lab.copy_history import MAX_CONTENTS, MAX_GROUP, history_groups
from meshpacs_sim.replication.years import CopySimulation

BASE = {
    "fidelity": "kernel",
    "mesh": {"size": 8, "topology": {"kind": "ring"}},
    "search": {"strategy": "ball"},
    "content": {"contents": 10},
    "copies": {"days": 2, "studies_a_day": 4, "requests_a_day": 8},
    "workload": {"queries_per_minute": 0.02},
    "measure": {"queries": 20, "batch": 2, "sample_s": 10_000},
}


def runs(values=None, seeds=(1,), ttls=(1, 2)):
    base = Scenario.of(BASE).vary(values or {})
    return [base.vary({"search.ttl": ttl, "seed": seed}) for ttl in ttls for seed in seeds]


def without_manifest(files):
    return files | {"manifest.json": b""}


def test_only_runs_that_differ_in_nothing_but_the_search_share_a_history():
    scenarios = runs(seeds=(1, 2)) + runs({"measure.batch": 3})
    assert history_groups(scenarios, workers=1) == [[0, 2], [1, 3], [4, 5]]


@pytest.mark.parametrize(
    "values",
    [
        {"fidelity": "engine"},
        {"copies.days": 0},
        {"measure.half_width": 0.1},
        {"content.contents": MAX_CONTENTS + 1},
    ],
)
def test_a_run_whose_copies_cannot_be_replayed_stays_alone(values):
    assert history_groups(runs(values), workers=1) == [[0], [1]]


def test_groups_are_limited_and_leave_work_for_other_workers():
    assert history_groups(runs() * 2, workers=2) == [[0, 1], [2, 3]]
    assert len(history_groups(runs() * MAX_GROUP, workers=1)) == 2
    assert history_groups([], workers=0) == []


@pytest.mark.expensive
def test_a_shared_history_is_simulated_once_and_changes_no_table(monkeypatch):
    scenarios = runs(seeds=(1, 2))
    simulate = Mock(wraps=run_inputs.simulation_of)
    monkeypatch.setattr(run_inputs, "simulation_of", simulate)
    shared = dict(sweeps.run_here(scenarios, "csv", jobs=1))
    assert simulate.call_count == 2
    for number, scenario in enumerate(scenarios):
        assert without_manifest(shared[number]) == without_manifest(run(scenario).files("csv"))


@pytest.mark.expensive
def test_a_history_that_a_failure_has_cut_off_is_not_replayed(monkeypatch):
    serve = CopySimulation._serve_requests

    def fail_during_the_searches(self, hour):
        if hour == self.calendar.start + 1:
            raise OverflowError
        serve(self, hour)

    monkeypatch.setattr(CopySimulation, "_serve_requests", fail_during_the_searches)
    outcomes = dict(sweeps.run_here(runs(), "csv", jobs=1))
    assert "OverflowError" in outcomes[0]
    assert outcomes[1] == outcomes[0]
