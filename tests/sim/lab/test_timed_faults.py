"""Timed faults change the results of a run while they last, and only then."""

from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs_sim.churn.schedule import schedule
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.lab.grid import Grid, SweepTable
from meshpacs_sim.lab.run_inputs import RunInputs
from meshpacs_sim.reports.fault_plots import fault_plots
from meshpacs_sim.reports.result_groups import ResultFolder

pytestmark = pytest.mark.expensive

BASE = Scenario.of(
    {
        "mesh": {"size": 8, "topology": {"kind": "complete"}},
        "workload": {"queries_per_minute": 20},
        "measure": {"queries": 70, "sample_s": 20, "batch": 1},
    }
)
MINUTE = {"at_s": 40, "for_s": 60}


def periods(scenario: Scenario) -> list[list[dict[str, Any]]]:
    """The queries before, during and after a fault from 40 s to 100 s."""
    rows = run(scenario).results.queries.to_pylist()
    found = [
        [row for row in rows if start <= row["asked_us"] / SECOND < end]
        for start, end in ((0, 35), (40, 80), (150, 1_000))
    ]
    assert all(found)
    return found


def test_a_query_reaches_only_its_own_side_of_a_partition() -> None:
    fault = {"kind": "partition", "nodes": [0, 1, 2], **MINUTE}
    before, during, after = periods(BASE.vary({"faults": [fault]}))
    assert all(row["complete"] and row["reached"] == 7 for row in before + after)
    for row in during:
        assert (row["complete"], row["reached"]) == (False, 2 if row["origin"] < 3 else 4)


@pytest.mark.parametrize("slow", [{"delay_ms": 400}, {"bps": 12_000}])
def test_every_report_waits_for_a_slow_node(slow: dict[str, int]) -> None:
    fault = {"kind": "slow", "nodes": [3], **slow, **MINUTE}
    links = {"lines": [{}]} if "bps" in slow else {}
    before, during, after = periods(BASE.vary({"faults": [fault], "links": links}))
    assert min(row["took_us"] for row in during) > max(row["took_us"] for row in before + after)


@pytest.mark.parametrize("fidelity", ["engine", "kernel"])
def test_a_mass_failure_takes_its_share_of_the_nodes_offline(fidelity: str) -> None:
    fault = {"kind": "crash", "percent": 30, "at_s": 30, "for_s": 40}
    scenario = BASE.vary({"faults": [fault], "fidelity": fidelity, "measure.queries": 45})
    assert run(scenario).results.availability["nodes_up"].to_pylist()[:5] == [8, 8, 5, 5, 8]


def test_a_node_is_online_if_churn_says_so_and_no_crash_lasts() -> None:
    hour = 3_600 * SECOND
    churned = BASE.vary({"churn": {"model": "sessions", "up_hours": 1.0, "down_hours": 1.0}})
    faults = [
        {"kind": "crash", "nodes": [1, 2], "at_s": 4 * 3_600, "for_s": 5 * 3_600},
        {"kind": "crash", "nodes": [0, 1], "at_s": 0, "for_s": 6 * 3_600},
        {"kind": "crash", "nodes": [2], "at_s": 15 * 3_600},
    ]
    down = [range(6), range(9), [*range(4, 9), *range(15, 24)], []]
    usual, crashed = RunInputs(churned).churn, RunInputs(churned.vary({"faults": faults})).churn
    for node, hours in enumerate(down):
        without, with_crashes = (schedule(each, 1, node, 24 * hour) for each in (usual, crashed))
        for moment in range(0, 24 * hour, hour // 20):
            expected = without.up_at(moment) and moment // hour not in hours
            assert with_crashes.up_at(moment) == expected


def test_no_batch_of_the_kernel_spans_the_beginning_or_end_of_a_crash() -> None:
    fault = {"kind": "crash", "percent": 50, **MINUTE}
    scenario = BASE.vary({"faults": [fault], "fidelity": "kernel", "measure.batch": 1_000})
    before, during, after = ({row["reached"] for row in each} for each in periods(scenario))
    assert (before, during, after) == ({7}, {3}, {7})


def test_a_sweep_varies_a_key_of_all_faults_or_of_one() -> None:
    base = BASE.vary({"faults": [{"kind": "crash", "percent": 5, "at_s": at} for at in (1, 2)]})
    table = SweepTable(grid={"faults": {"percent": [10, 30]}, "faults.1.at_s": [7]})
    assert [
        [(each.percent, each.at_s) for each in point.scenario.faults]
        for point in Grid.of(base, table).points
    ] == [[(10, 1), (10, 7)], [(30, 1), (30, 7)]]
    with pytest.raises(LocalFault, match="no such table faults"):
        base.vary({"faults.2.at_s": 7})


def test_only_a_scenario_with_faults_has_their_plots() -> None:
    for faults, count in (([], 0), ([{"kind": "crash", "percent": 50, "at_s": 10}], 2)):
        finished = run(BASE.vary({"faults": faults, "measure.queries": 10}))
        groups = ResultFolder.of([(finished, {})]).groups
        assert len([each.svg() for each in fault_plots(groups, SECOND, "seconds")]) == count


def test_a_fault_after_the_end_of_the_run_is_named() -> None:
    late = {"faults": [{"kind": "crash", "percent": 50, "at_s": 900}], "measure.queries": 1}
    (warning,) = run(BASE.vary(late)).manifest["warnings"]
    assert "before the fault at 900 s" in warning


@pytest.mark.parametrize(
    ("fault", "values", "message"),
    [
        ({"kind": "crash"}, {}, r"faults\[0\] needs either percent or nodes"),
        ({"kind": "slow", "percent": 5}, {}, "needs delay_ms or bps"),
        ({"kind": "crash", "percent": 5, "bps": 1}, {}, 'take kind = "slow"'),
        ({"kind": "slow", "percent": 5, "bps": 1}, {}, r"takes links\.lines"),
        ({"kind": "crash", "nodes": [8]}, {}, "the mesh has 8 nodes"),
        ({"kind": "partition", "percent": 5}, {"fidelity": "kernel"}, 'takes fidelity = "engine"'),
    ],
)
def test_an_impossible_fault_is_refused(fault: Any, values: Any, message: str) -> None:
    with pytest.raises(LocalFault, match=message):
        run(BASE.vary({"faults": [{"at_s": 1, **fault}], **values}))
