"""Online times over years."""

import numpy as np
import pytest

from meshpacs_sim.churn.models import OfficeHoursTable
from meshpacs_sim.replication.calendar import LEARNING_DAYS, Calendar
from meshpacs_sim.replication.copies_table import CopiesTable

QUIET = {"holidays": 0, "vacation_days": 0, "outages": 0, "lost_disks_percent": 0}
SIZE = 60
OFFICE = OfficeHoursTable(stay_on_percent=50, left_on_percent=0, zones=(-1, 0, 1)).model(SIZE)


def calendar(**values):
    return Calendar(CopiesTable(days=365, **{**QUIET, **values}), OFFICE, SIZE, seed=1)


USUAL = calendar()
ALWAYS_ON = USUAL.online.all(axis=0)


def missing_hours(other):
    assert not (other.online & ~USUAL.online).any()
    return (USUAL.online & ~other.online).sum(axis=0)


def test_clinics_are_online_in_their_office_hours():
    assert 0.3 < ALWAYS_ON.mean() < 0.7
    weekly = USUAL.online[: 7 * 24].sum(axis=0)
    assert set(weekly[~ALWAYS_ON].tolist()) == {50}
    assert Calendar(CopiesTable(days=1, **QUIET), None, 3, 1).online.all()


def test_holidays_close_all_clinics_of_a_zone_but_no_node_that_is_always_on():
    missing = missing_hours(calendar(holidays=20))
    assert (missing[ALWAYS_ON] == 0).all()
    closing = np.flatnonzero(~ALWAYS_ON).tolist()
    by_zone = {(OFFICE.zone_us(1, clinic), int(missing[clinic])) for clinic in closing}
    assert len(by_zone) == 3  # all clinics of a zone miss the same hours
    assert all(0 < hours <= 210 for _, hours in by_zone)


def test_each_clinic_has_one_vacation_a_year_and_announces_some():
    vacations = calendar(vacation_days=14)
    missing = missing_hours(vacations)
    assert (missing[ALWAYS_ON] == 0).all()
    assert missing.max() == 100
    assert 0.5 < len(vacations.announced) / (~ALWAYS_ON).sum() < 1
    assert not calendar(vacation_days=14, announced_percent=0).announced


def test_outages_concern_every_node():
    assert (missing_hours(calendar(outages=20, outage_hours=6))[ALWAYS_ON] > 60).all()


def test_lost_disks_are_replaced_after_some_days():
    lost = calendar(lost_disks_percent=100, replaced_days=3)
    assert len(lost.losses) == SIZE
    for loss in lost.losses:
        assert loss.end == min(loss.start + 3 * 24 + 1, lost.start)
        assert not lost.online[loss.start : loss.end, loss.clinic].any()
    assert 0 < len(calendar(lost_disks_percent=20).losses) < SIZE / 2


@pytest.mark.parametrize("seed", range(3))
def test_patients_come_while_a_clinic_is_online_and_never_in_the_first_weeks(seed):
    made = Calendar(CopiesTable(days=30), OFFICE, SIZE, seed)
    assert not made.activity[~made.online].any()
    assert not made.activity[: 24 * LEARNING_DAYS].any()
    assert made.activity.any(axis=0).all()


def test_days_off_are_whole_days_of_single_clinics_and_are_not_announced():
    made = calendar(days_off=10)
    missing = missing_hours(made)
    assert not missing[ALWAYS_ON].any()
    assert 60 < missing[~ALWAYS_ON].mean() < 80  # five in seven are working days
    assert not (missing % 10).any()
    assert not made.announced


def test_only_clinics_that_close_switch_off_hard():
    assert not USUAL.hard_off
    closing = set(np.flatnonzero(~ALWAYS_ON).tolist())
    assert set() < calendar(hard_off_percent=1).hard_off < closing
    assert calendar(hard_off_percent=100).hard_off == closing


def test_a_node_is_off_until_it_joins_and_changes_no_other_absence():
    early, late = (calendar(holidays=10, outages=4, join_days=(0, day)) for day in (0, 100))
    early.online[: 24 * (LEARNING_DAYS + 100), 1] = False
    early.online[late.joins[1], 1] = True
    assert (late.online == early.online).all()
