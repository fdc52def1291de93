"""Simulated months: what the decisions of real nodes lead to."""

from functools import cache

import numpy as np
import pytest

from meshpacs_sim.churn.models import DAY, OfficeHoursTable
from meshpacs_sim.replication.baselines import simulation_of
from meshpacs_sim.replication.calendar import Calendar
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.holders import pack
from meshpacs_sim.replication.years import CopySimulation
from tests.costs import sampled

pytestmark = pytest.mark.expensive

SIZE = 20
QUIET = {"holidays": 0, "vacation_days": 0, "outages": 0, "lost_disks_percent": 0}
SMALL = {"days": 19, "studies_a_day": 20, "requests_a_day": 20, "cache_gb": 0}


@cache
def simulate(seed=1, size=SIZE, **values):
    churn = OfficeHoursTable(stay_on_percent=40, left_on_percent=0, zones=(-1, 0, 1)).model(size)
    table = CopiesTable(**{**SMALL, **values})
    simulation = simulation_of(table, Calendar(table, churn, size, seed), seed)
    simulation.run()
    return simulation


def counts(simulation):
    """The number of holders of each study that is older than a day."""
    return simulation.copies_of(np.arange(simulation.studies.starts[-25])).counts


def test_without_absences_every_study_has_its_copies_and_none_was_needless():
    quiet = simulate(**QUIET, least=3, most=3)
    before_friday = np.arange(quiet.studies.starts[-4 * 24])
    assert set(quiet.held.count(before_friday, pack(np.ones(SIZE, bool))).tolist()) == {3}
    assert quiet.totals["copies_needless"] == 0
    assert quiet.totals["served_all"] > 0.999 * quiet.totals["requests_all"]


def test_no_copied_study_is_lost_with_single_disks():
    lossy = simulate(seed=3, lost_disks_percent=100, days=45)
    assert lossy.totals["disks_lost"] >= 1
    assert lossy.totals["studies_lost"] == 0
    assert counts(lossy).min() >= 1


@pytest.mark.release
def test_lost_studies_do_not_keep_others_from_being_copied():
    slow = {"study_mb": 2000, "space_gb": 40_000, "studies_a_day": 10}
    lossy = simulate(seed=13, lost_disks_percent=100, replaced_days=1, days=45, **slow)
    held = counts(lossy)
    assert (held == 0).any()
    assert not (held == 1).any()


def test_without_copies_a_lost_disk_takes_its_studies_with_it():
    lossy = simulate(seed=3, lost_disks_percent=100, days=45, strategy="none")
    assert lossy.totals["studies_lost_before_copy"] > 0
    assert lossy.totals["copies_made"] == 0


def test_popular_studies_get_more_copies():
    popular = simulate(requests_a_day=400, popular_percent=100, days=30)
    held = counts(popular)
    is_popular = popular.studies.is_popular(np.arange(len(held)))
    assert held[is_popular].mean() > 3
    assert held[~is_popular].mean() < 2.3


@pytest.mark.release
def test_an_oracle_makes_no_needless_copies():
    options = {"vacation_days": 100, "announced_percent": 0, "days": 45}
    assert simulate(strategy="oracle", **options).totals["copies_needless"] == 0
    assert simulate(**options).totals["copies_needless"] > 0


@pytest.mark.release
def test_short_space_removes_surplus_copies_and_never_the_last_but_one():
    full = simulate(vacation_days=100, announced_percent=0, days=45, space_gb=95)
    assert full.totals["copies_removed"] > 0
    assert (full.used <= 950).all()
    assert full.totals["studies_lost"] == 0


@pytest.mark.release
@pytest.mark.parametrize("policy", [{}, {"strategy": "even", "even_copies": 3}])
def test_extra_copies_give_way_so_that_every_study_gets_a_second_one(policy):
    scarce = {"studies_a_day": 5, "space_gb": 14.5, "popular_percent": 100, "days": 24}
    simulation = simulate(size=6, **QUIET, **scarce, **policy)
    assert simulation.totals["copies_removed"] > 0
    assert counts(simulation)[: simulation.studies.starts[-4 * 24]].min() == 2


@pytest.mark.parametrize(
    "strategy", sampled(["owner", "path", "uniform", "proportional", "square_root"], every=5)
)
def test_every_strategy_makes_copies(strategy):
    simulation = simulate(strategy=strategy)
    assert simulation.totals["copies_held"] > 1.05 * len(simulation.studies)
    assert counts(simulation).max() <= SIZE


def test_the_same_seed_gives_the_same_result():
    again = simulate.__wrapped__(strategy="owner").totals
    assert simulate(strategy="owner").totals == again != simulate(strategy="none").totals


def test_a_cache_keeps_the_latest_fetched_studies_and_saves_transfers():
    busy = {**QUIET, "days": 7, "requests_a_day": 60, "popular_one_in": 20}
    without, small, large = (simulate(**busy, cache_gb=gb).totals for gb in (0, 2, 1000))
    assert without["copies_cached"] < small["copies_cached"] < large["copies_cached"]
    assert small["copies_cached"] == pytest.approx(20 * SIZE, rel=0.2)  # some owners are off
    assert large["copies_made"] < without["copies_made"]


def test_leases_end_some_weeks_after_the_last_use():
    table = CopiesTable(**{**SMALL, **QUIET, "days": 3, "studies_a_day": 2, "popular_one_in": 5})
    calendar = Calendar(table, None, 8, 1, search_hours=24 * 70)
    calendar.activity[calendar.start :] = 0
    simulation = CopySimulation(table, calendar, 1)
    simulation.run()
    studies = np.arange(len(simulation.studies))
    assert simulation.copies_of(studies).counts.max() == 4
    simulation.advance(70 * DAY)
    assert set(simulation.copies_of(studies).counts.tolist()) == {2}
    assert simulation.used.sum() == len(studies)


def test_even_copies_do_not_follow_the_demand():
    even = simulate(**QUIET, strategy="even", even_copies=2.5, popular_one_in=10)
    held = counts(even)
    assert held.mean() == pytest.approx(2.5, abs=0.05)
    assert held[::10].mean() == pytest.approx(2.5, abs=0.1)
