"""How many clinics shall hold a study."""

import pytest

from meshpacs.mesh.replication.copy_count import (
    HALF_LIFE_DAYS,
    KEPT_DAYS,
    demand,
)
from meshpacs.mesh.replication.policy import POLICY, Study


def wanted_copies(demand, present, least=2, most=4):
    study = Study("1.2", demand, present, least, most)
    return study.limited(POLICY.wanted_copies(study))


def test_a_use_counts_half_after_its_half_life():
    assert demand([0]) == 1
    assert demand([HALF_LIFE_DAYS, HALF_LIFE_DAYS, 0]) == 2
    assert demand([KEPT_DAYS]) < 0.004
    assert demand([]) == 0


@pytest.mark.parametrize(
    ("rate", "wanted"), [(0, 2), (1, 2), (2, 2), (2.1, 3), (4.5, 3), (4.6, 4), (1000, 4)]
)
def test_the_number_grows_with_the_square_root_between_its_limits(rate, wanted):
    assert wanted_copies(rate, present=2) == wanted


def test_the_number_falls_only_when_clearly_fewer_would_do():
    assert wanted_copies(2.3, present=4) == 4
    assert wanted_copies(2.2, present=4) == 3
    assert wanted_copies(0.9, present=3) == 2


def test_a_changed_policy_applies_at_once():
    assert wanted_copies(8, present=4, least=1, most=2) == 2
    assert wanted_copies(0, present=2, least=3, most=5) == 3


def test_three_clinics_within_a_week_give_a_third_copy_and_two_never():
    assert wanted_copies(demand([7, 7, 0]), present=2) == 3
    assert wanted_copies(demand([0, -1]), present=2) == 2


@pytest.mark.parametrize("first_uses", [[0, 0, 0], [7, 7, 0], [0] * 5])
def test_the_number_is_back_at_least_two_to_five_weeks_after_the_last_use(first_uses):
    wanted, days = 2, 0
    while (wanted := wanted_copies(demand(a + days for a in first_uses), wanted)) > 2:
        days += 1
    assert 14 <= days <= 35


def test_a_study_that_one_clinic_uses_gets_no_copy_for_that():
    assert wanted_copies(demand([0]), present=1, least=1) == 1
    assert wanted_copies(demand([0, 3]), present=1, least=1) == 2
