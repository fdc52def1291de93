"""Searches after simulated days in which clinics have kept copies."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import run
from meshpacs_sim.lab.description import described
from meshpacs_sim.lab.grid import Grid, SweepTable
from meshpacs_sim.lab.runner import summary
from meshpacs_sim.lab.scenario import Scenario
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.summaries import summary_of

pytestmark = pytest.mark.expensive

TREE = {
    "fidelity": "kernel",
    "mesh": {"size": 12},
    "copies": {"days": 8, "studies_a_day": 20, "lost_disks_percent": 0},
    "content": {"contents": 10},
    "measure": {"queries": 40},
}


def test_searches_find_the_studies_that_the_simulated_days_have_left():
    steps = []
    finished = run(Scenario.of(TREE), progress=lambda *step: steps.append(step))
    assert steps[-1] == (8, 8)
    assert steps == sorted(steps)
    assert set(finished.results.queries["content"].to_pylist()) <= set(range(10))
    assert min(finished.results.queries["copies"].to_pylist()) >= 2
    lines = summary(finished)
    assert lines[0] == "8 days and the searches: 1,920 studies"
    assert lines[1].startswith("a copy was online for 100.000% of all requests")
    (group,) = ResultFolder.of([(finished, {})]).groups
    measured = summary_of(group)
    assert measured.estimate("served").value == 1
    assert measured.estimate("found_rare").value == 1
    assert measured.estimate("holders").value >= 2


def test_a_scenario_with_copies_says_so():
    grid = Grid.of(Scenario.of(TREE), SweepTable())
    assert (
        "Copies: for 8 days, and then during the searches, each clinic stores 20 studies"
        in described(grid)
    )


@pytest.mark.parametrize(
    ("table", "values", "message"),
    [
        ("workload", {"kind": "clinics"}, "workload that sets who holds what, which takes"),
        ("content", {"copies": [3]}, "more than the number of contents"),
        ("copies", {"days": 1, "least": 5}, "copies.most 4, less than copies.least 5"),
        ("copies", {"days": 1, "studies_a_day": 0}, "has 0 studies in copies.days"),
        ("mesh", {"size": 5_000}, "at most 2,000 can be"),
    ],
)
def test_what_excludes_copies_is_named(table, values, message):
    with pytest.raises(LocalFault, match=message):
        Scenario.of({**TREE, "content": {}, table: values})
