"""Moves in the kernel: node 0 is always on, and three practices have the same hours."""

from dataclasses import dataclass

import numpy as np
import pytest

from meshpacs.mesh.replication.policy import Policy
from meshpacs_sim.churn.models import DAY, OfficeHoursTable
from meshpacs_sim.replication.baselines import simulation_of
from meshpacs_sim.replication.calendar import Calendar
from meshpacs_sim.replication.copies_table import CopiesTable

pytestmark = pytest.mark.expensive

QUIET = {"holidays": 0, "vacation_days": 0, "outages": 0, "lost_disks_percent": 0}
HALF_FITS = {"days": 42, "studies_a_day": 2, "requests_a_day": 0, "space_gb": (15.0, 30.0)}


def simulate(always_on=1, **values):
    """After the days come three weeks without studies and requests."""
    churn = OfficeHoursTable(stay_on_percent=0, left_on_percent=0, always_on=always_on).model(4)
    table = CopiesTable(**QUIET | HALF_FITS | values)
    calendar = Calendar(table, churn, 4, seed=1, search_hours=24 * 21)
    calendar.activity[calendar.start :] = 0
    simulation = simulation_of(table, calendar, seed=1)
    simulation.run()
    return simulation


def at_hub(simulation):
    """For each study of the practices, the oldest first, whether the hub has it."""
    return simulation.held.has(np.flatnonzero(simulation.studies.origins), 0)


def test_a_full_hub_has_the_newest_studies_with_moves_and_else_the_oldest():
    moved, unmoved = at_hub(simulate()), at_hub(simulate(moves=False))
    assert (moved[:80].sum(), moved[-80:].sum()) == (0, 80)
    assert (unmoved[:80].sum(), unmoved[-80:].sum()) == (80, 0)


@pytest.mark.parametrize("most", [2, 4])
def test_a_late_hub_is_filled_with_the_newest_studies(most):
    simulation = simulate(join_days=(38,), most=most)
    assert at_hub(simulation)[-60:].all()
    assert simulation.copies_of(np.arange(len(simulation.studies))).counts.max() == min(most, 3)


def test_moves_come_to_rest_and_leave_every_study_its_copies():
    simulation = simulate(join_days=(14,), requests_a_day=4, cache_gb=0, most=2)
    simulation.advance(10 * DAY)
    moved = simulation.totals["copies_moved"]
    simulation.advance(21 * DAY)
    assert simulation.totals["copies_moved"] == moved
    assert simulation.totals["most_moves"] == 2
    assert simulation.copies_of(np.arange(len(simulation.studies))).counts.min() == 2


@pytest.mark.parametrize("values", [{"always_on": 0}, {"space_gb": 100.0}, {"least": 1}])
def test_nothing_moves_without_a_gain_or_without_replication(values):
    assert simulate(days=14, **values).totals["copies_moved"] == 0


@dataclass(frozen=True)
class KeepsEven(Policy):
    def make_way(self, study, holder, candidates, hours):
        assert study.age_days > 7
        assert holder in study.holders
        return super().make_way(study, holder, candidates, hours) if int(study.uid) % 2 else None


def test_an_own_policy_decides_about_each_study():
    simulation = simulate(strategy=KeepsEven())
    oldest = np.flatnonzero(simulation.studies.origins)[:10]
    assert (simulation.held.has(oldest, 0) == (oldest % 2 == 0)).all()
