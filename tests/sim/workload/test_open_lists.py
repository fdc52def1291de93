"""Open lists cost what those of real nodes cost, and are counted apart from searches."""

import runpy
from pathlib import Path
from statistics import median

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.web.page.studies.studies import REFRESH_S
from meshpacs.web.page.studies.study_filters import PAGE_ROWS, RETURNED
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.workload.open_lists import LIST_QUERY, OpenLists

pytestmark = pytest.mark.expensive

BASE = Scenario.of(
    {
        "mesh": {"size": 5},
        "lists": {"clinics": 1, "changes_per_hour": 0},
        "measure": {"queries": 2, "duration_s": 90, "trace": True},
    }
)


def list_messages(values, kind):
    trace = run(BASE.vary(values)).results.trace.to_pylist()
    return [row for row in trace if row["purpose"] == "lists" and row["type"] == kind]


def test_a_list_asks_as_the_web_page_does():
    assert LIST_QUERY.returns == RETURNED
    assert LIST_QUERY.order.count == PAGE_ROWS
    assert OpenLists().pause_us(5) == REFRESH_S * SECOND


def test_unchanged_rows_are_sent_once_and_have_the_size_of_real_ones():
    sizes = [row["bytes"] for row in list_messages({}, "Part")]
    assert sizes == pytest.approx([16_442] * 4, rel=0.01)


def test_an_unchanged_refresh_costs_the_bytes_of_five_real_nodes():
    traffic = run(BASE.vary({"measure.sample_s": 10})).results.traffic.to_pylist()
    sizes = [row["bytes"] for row in traffic if row["purpose"] == "lists"]
    assert median(sizes) == pytest.approx(2_696, rel=0.05)


def test_each_change_costs_one_answer():
    parts = list_messages({"lists.changes_per_hour": 120, "measure.duration_s": 300}, "Part")
    assert 4 * 10 <= len(parts) <= 4 * 12


def test_a_list_goes_on_after_a_restart_of_its_node():
    crash = {"kind": "crash", "nodes": [0], "at_s": 30, "for_s": 20}
    parts = list_messages({"faults": [crash]}, "Part")
    assert len([row for row in parts if row["when_us"] > 50 * SECOND]) == 4


def test_lists_do_not_count_as_searches():
    results = run(BASE).results
    searches = [row["bytes"] for row in results.messages.to_pylist() if row["purpose"] == "search"]
    assert sum(searches) == sum(results.queries["bytes"].to_pylist())
    assert sum(searches) == sum(results.loads["sent_bytes"].to_pylist())
    assert sum(searches) == sum(results.loads["received_bytes"].to_pylist())


def test_the_kernel_refuses_lists():
    with pytest.raises(LocalFault, match=r"lists\.clinics"):
        BASE.vary({"fidelity": "kernel", "measure.trace": False})


def test_the_manual_has_the_working_day_of_the_example():
    root = Path(__file__).parents[3]
    example = runpy.run_path(str(root / "sim/examples/working_day.py"))
    cells = [f"{sent / 1e6:.1f}" for sent in example["bytes_a_day"](5)]
    assert f"| 5 | {' | '.join(cells)} |" in (root / "docs/sizing.md").read_text(encoding="utf-8")
