"""How many clinics shall hold a study."""

import pytest

from meshpacs.mesh.replication.copy_count import (
    HALF_LIFE_DAYS,
    KEPT_DAYS,
    CopyPolicy,
    demand,
    wanted_copies,
)

POLICY = CopyPolicy(least=2, most=4)


def test_a_use_counts_half_after_its_half_life():
    assert demand([0]) == 1
    assert demand([HALF_LIFE_DAYS, HALF_LIFE_DAYS, 0]) == 2
    assert demand([KEPT_DAYS]) < 0.004
    assert demand([]) == 0


@pytest.mark.parametrize(
    ("rate", "wanted"), [(0, 2), (1, 2), (2, 2), (2.1, 3), (4.5, 3), (4.6, 4), (1000, 4)]
)
def test_the_number_grows_with_the_square_root_between_its_limits(rate, wanted):
    assert wanted_copies(POLICY, rate, present=2) == wanted


def test_the_number_falls_only_when_clearly_fewer_would_do():
    assert wanted_copies(POLICY, 2.3, present=4) == 4
    assert wanted_copies(POLICY, 2.2, present=4) == 3
    assert wanted_copies(POLICY, 0.9, present=3) == 2


def test_a_changed_policy_applies_at_once():
    assert wanted_copies(CopyPolicy(least=1, most=2), 8, present=4) == 2
    assert wanted_copies(CopyPolicy(least=3, most=5), 0, present=2) == 3


def test_three_clinics_within_a_week_give_a_third_copy_and_two_never():
    assert wanted_copies(POLICY, demand([7, 7, 0]), present=2) == 3
    assert wanted_copies(POLICY, demand([0, -1]), present=2) == 2


@pytest.mark.parametrize("first_uses", [[0, 0, 0], [7, 7, 0], [0] * 5])
def test_the_number_is_back_at_least_two_to_five_weeks_after_the_last_use(first_uses):
    wanted, days = 2, 0
    while (wanted := wanted_copies(POLICY, demand(a + days for a in first_uses), wanted)) > 2:
        days += 1
    assert 14 <= days <= 35


def test_a_study_that_one_clinic_uses_gets_no_copy_for_that():
    assert wanted_copies(CopyPolicy(least=1), demand([0]), present=1) == 1
    assert wanted_copies(CopyPolicy(least=1), demand([0, 3]), present=1) == 2
