"""The table of a sweep explains itself."""

import pytest

from meshpacs_sim.lab import Scenario
from meshpacs_sim.replication.studies import TOTALS
from meshpacs_sim.reports.overview import overview_lines
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.summaries import summary_of
from tests.sim.reports.sample_results import run, tables


def printed(values, seeds=5, **contents) -> str:
    scenarios = [Scenario().vary(values | {"seed": seed}) for seed in range(seeds)]
    (group,) = ResultFolder.of([(run(tables(**contents), each), {}) for each in scenarios]).groups
    return "\n".join(overview_lines([summary_of(group)]))


@pytest.mark.parametrize(("fidelity", "ask"), [("kernel", "ask"), ("engine", "Ask")])
def test_the_model_is_named_and_queries_stand_beside_all_messages(fidelity, ask):
    text = printed({"fidelity": fidelity}, kinds=[("search", "Got", 56, 1), ("search", ask, 24, 1)])
    assert f"Model: {fidelity}" in text
    assert "of these, queries" in text
    assert "10.0 [10.0, 10.0]  3.0 [3.0, 3.0]" in text


def test_a_run_without_asks_or_a_first_kind_has_no_column_of_queries():
    assert "of these" not in printed({}, kinds=[("search", "rumour", 80, 1)])


def test_fewer_than_five_seeds_get_a_warning():
    assert "too narrow" in printed({}, seeds=4)
    assert "warning" not in printed({}, seeds=5)


@pytest.mark.parametrize(
    ("fidelity", "strategy", "warns"),
    [("kernel", "everyone", True), ("kernel", "ball", False), ("engine", "everyone", False)],
)
def test_only_the_kernel_warns_that_it_does_not_prune(fidelity, strategy, warns):
    assert ("full flood" in printed({"fidelity": fidelity, "search.strategy": strategy})) == warns


@pytest.mark.parametrize("queries", [1, 8])
def test_copies_lead_with_the_requests_served_and_omit_a_single_search(queries):
    totals = dict.fromkeys(TOTALS, 0) | {"requests_rare": 200, "served_rare": 150}
    values = {"fidelity": "kernel", "copies.days": 2, "measure.queries": queries}
    text = printed(values, totals=totals)
    assert text.startswith("requests served")
    assert text.splitlines()[1].startswith("75.0%")
    assert ("found" in text) == ("warning" in text) == (queries > 1)


def test_runs_without_a_miss_do_not_claim_certainty():
    totals = dict.fromkeys(TOTALS, 0) | {"requests_rare": 20, "served_rare": 20}
    assert "100.0% [96.3, 100.0]" in printed({"copies.days": 2}, totals=totals)
