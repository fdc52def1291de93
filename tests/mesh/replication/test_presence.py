"""Usual hours, and when absence makes a member's copies count as lost."""

import pytest

from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication.presence import (
    ALWAYS,
    GONE_HOURS,
    WEEK,
    Attendance,
    OwnHours,
    count_hour,
    hour_of_week,
    is_usual,
    pack_hours,
    unpack_hours,
)

A, B, C, D = (NodeId(bytes([number]) * 32) for number in range(4))
MONDAY = 96  # 5 January 1970, 00:00 UTC, in hours since the epoch
OFFICE = sum(1 << 24 * day + hour for day in range(5) for hour in range(8, 18))


def follow(own, first_day, days, hours=OFFICE):
    """Run a node in these hours of the week, and only then."""
    for hour in range(MONDAY + 24 * first_day, MONDAY + 24 * (first_day + days)):
        if is_usual(hours, hour):
            own.note(hour)


def test_bit_0_is_monday_at_midnight_utc():
    assert hour_of_week(MONDAY) == 0
    assert hour_of_week(0) == 72  # the epoch was a Thursday
    assert is_usual(1, MONDAY + 5 * WEEK)
    assert not is_usual(1, MONDAY + 1)


def test_packed_hours_have_21_bytes_and_can_be_unpacked():
    assert len(pack_hours(OFFICE)) == 21
    assert unpack_hours(pack_hours(OFFICE)) == OFFICE


def test_a_node_without_history_has_no_usual_hours():
    assert OwnHours().hours == 0


def test_after_one_day_other_days_are_taken_to_be_alike():
    own = OwnHours()
    follow(own, 0, 1)
    own.note(MONDAY + 24 + 8)  # Tuesday morning: the night is known, too
    hours = own.hours
    assert all(hours >> 24 * day + 9 & 1 for day in range(7))
    assert not any(hours >> 24 * day + 2 & 1 for day in range(7))


def test_after_two_weeks_the_hours_are_exact():
    own = OwnHours()
    follow(own, 0, 14)
    own.note(MONDAY + 2 * WEEK + 8)
    assert own.hours == OFFICE


def test_a_vacation_of_any_length_changes_no_usual_hours():
    own = OwnHours()
    follow(own, 0, 28)
    follow(own, 70, 1)
    assert own.hours == OFFICE


def test_hours_that_are_missed_for_three_weeks_are_not_usual_any_more():
    own, without_friday = OwnHours(), OFFICE & (1 << 96) - 1
    follow(own, 0, 70)
    follow(own, 70, 15, without_friday)
    assert own.hours == OFFICE
    follow(own, 85, 7, without_friday)
    assert own.hours == without_friday


def test_a_new_node_that_is_left_on_once_has_no_usual_hours_at_night():
    own = OwnHours()
    follow(own, 0, 5, ALWAYS)
    follow(own, 5, 10)
    assert own.hours == OFFICE


def test_hours_can_be_stored_and_continued():
    own, stored = OwnHours(), OwnHours()
    follow(own, 0, 20)
    follow(stored, 0, 10)
    stored = OwnHours(stored.shares, stored.last_hour)
    follow(stored, 10, 10)
    assert stored.shares == own.shares


@pytest.mark.parametrize("hour", [MONDAY, MONDAY - 1])
def test_an_hour_counts_once_and_a_clock_set_back_changes_nothing(hour):
    own = OwnHours()
    own.note(MONDAY)
    before = list(own.shares)
    own.note(hour)
    assert (own.shares, own.last_hour) == (before, MONDAY)


def test_a_member_is_gone_after_36_expected_hours():
    members = {A: Attendance(OFFICE), B: Attendance(), C: Attendance(), D: Attendance()}
    counted = 0
    for hour in range(MONDAY, MONDAY + WEEK):
        assert members[A].gone == (counted >= GONE_HOURS)
        count_hour(members, [B, C, D], hour)
        counted += is_usual(OFFICE, hour)
    assert members[A].absent_hours == counted == 50
    assert not members[B].gone


def test_an_answer_ends_the_absence():
    members = {A: Attendance(absent_hours=GONE_HOURS), B: Attendance()}
    count_hour(members, [A, D], MONDAY)  # D is no member that shares copies
    assert not members[A].gone


def test_an_announced_absence_does_not_count():
    members = {A: Attendance(away_until_hour=MONDAY + 2), B: Attendance(), C: Attendance()}
    for hour in range(MONDAY, MONDAY + 3):
        count_hour(members, [B, C], hour)
    assert members[A].absent_hours == 1


def test_nobody_is_absent_when_most_of_the_expected_members_are():
    members = {node: Attendance() for node in (A, B, C, D)}
    count_hour(members, [A], MONDAY)
    assert [members[node].absent_hours for node in members] == [0, 0, 0, 0]
    count_hour(members, [A, B], MONDAY)
    assert [members[node].absent_hours for node in members] == [0, 0, 1, 1]


def test_of_three_nodes_one_can_be_gone():
    members = {A: Attendance(), B: Attendance()}
    count_hour(members, [A], MONDAY)
    assert members[B].absent_hours == 1


def test_members_that_are_gone_do_not_keep_others_from_being_counted():
    members = {node: Attendance(absent_hours=GONE_HOURS) for node in (A, B)}
    members |= {C: Attendance(), D: Attendance()}
    count_hour(members, [C], MONDAY)
    assert members[D].absent_hours == 1


def test_a_clock_that_was_far_ahead_does_not_stop_the_learning():
    own = OwnHours()
    own.note(MONDAY + 100 * WEEK)
    own.note(MONDAY)
    assert own.last_hour == MONDAY


def test_absence_is_counted_also_in_a_mesh_of_two():
    members = {A: Attendance()}
    count_hour(members, [], MONDAY)
    assert members[A].absent_hours == 1


def test_a_member_that_is_always_online_has_all_hours():
    own = OwnHours()
    follow(own, 0, 7, ALWAYS)
    assert own.hours == ALWAYS


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 1), (-5, -4)])
@pytest.mark.parametrize("local_hours", [OFFICE, ALWAYS], ids=["office", "always"])
def test_the_coming_week_is_right_on_every_day_around_a_change_of_the_clocks(
    before, after, local_hours
):
    change = MONDAY + 4 * WEEK - 23

    def offset(hour):
        return before if hour < change else after

    def is_open(hour):
        return is_usual(local_hours, hour + offset(hour))

    own = OwnHours()
    for now in filter(is_open, range(MONDAY, change + 2 * WEEK)):
        own = OwnHours(own.shares, own.last_hour, offset)
        own.note(now)
        if now > change - 2 * WEEK and now % 6 == 0:
            for first in (now, now + 3 * WEEK):
                hours, week = own.week_from(first), range(first, first + WEEK)
                assert [is_usual(hours, hour) for hour in week] == [*map(is_open, week)]
