"""Overdue absences and dropouts are remembered; clean stops and nights are no dropouts."""

import pytest

from meshpacs.common.ids import SECOND
from meshpacs.operation.health.outages import DROPOUTS, HOUR_US, Outages

OWN, SOUTH, EAST = b"o" * 32, b"s" * 32, b"e" * 32
MINUTE_US = 60 * SECOND
START_US = 1000 * HOUR_US


def _after_absences(every_us, lasting_us, *, is_due=True, is_dropout=True):
    """South's outages after `DROPOUTS` absences, and the time of its last return."""
    outages = Outages(OWN)
    for left_us in range(START_US, START_US + DROPOUTS * every_us, every_us):
        assert not outages.of(SOUTH).unstable_since(left_us)
        outages.note_absent(SOUTH, left_us, left_us + 1, is_due=is_due, is_dropout=is_dropout)
        outages.note_present(SOUTH, left_us + lasting_us)
    return outages.of(SOUTH), left_us + lasting_us


@pytest.mark.parametrize(
    ("every_us", "lasts_us"), [(MINUTE_US, HOUR_US), (5 * HOUR_US, 10 * HOUR_US)]
)
def test_repeated_dropouts_are_a_problem_until_they_have_clearly_ended(every_us, lasts_us):
    south, now_us = _after_absences(every_us, 5 * SECOND)
    assert south.unstable_since(now_us + lasts_us - 1)
    assert not south.unstable_since(now_us + lasts_us)


@pytest.mark.parametrize(
    ("every_us", "lasting_us", "how"),
    [
        pytest.param(MINUTE_US, SECOND, {"is_dropout": False}, id="clean restarts"),
        pytest.param(6 * HOUR_US, 2 * HOUR_US, {"is_due": False}, id="switched off when closed"),
        pytest.param(24 * HOUR_US, MINUTE_US, {}, id="a new address each day"),
    ],
)
def test_ordinary_absences_are_no_problem(every_us, lasting_us, how):
    south, now_us = _after_absences(every_us, lasting_us, **how)
    assert not south.unstable_since(now_us)


def test_an_overdue_absence_outlasts_a_restart_unless_the_member_was_heard_since():
    before, after = Outages(OWN), Outages(OWN)
    before.note_absent(SOUTH, 1, START_US, is_due=True, is_dropout=False)
    after.restore(before.stored([SOUTH]), [SOUTH])
    for heard_us, overdue_us in ((1, START_US), (START_US + 1, 0)):
        after.note_absent(SOUTH, heard_us, 2 * START_US, is_due=False, is_dropout=False)
        assert after.of(SOUTH).overdue_us == overdue_us


@pytest.mark.parametrize("were_online", [True, False])
def test_dropouts_of_all_others_count_against_this_node_unless_it_has_just_started(were_online):
    outages, others = Outages(OWN), [SOUTH, EAST]
    for now_us in range(START_US, START_US + DROPOUTS * MINUTE_US, MINUTE_US):
        for node in others:
            outages.note_absent(node, now_us, now_us + 1, is_due=True, is_dropout=were_online)
        outages.compare(others, now_us, now_us + 1)
        assert outages.cut_off == others
        for node in others:
            outages.note_present(node, now_us + 2)
        outages.compare([], None, now_us + 2)
    unstable = [node for node in (OWN, *others) if outages.of(node).unstable_since(now_us)]
    assert unstable == [OWN] * were_online


def test_members_that_have_failed_one_after_another_do_not_blame_this_node():
    outages = Outages(OWN)
    for node, left_us in ((SOUTH, START_US), (EAST, START_US + HOUR_US)):
        outages.note_absent(node, left_us, left_us + 1, is_due=True, is_dropout=True)
    outages.compare([SOUTH, EAST], left_us, left_us + 1)
    assert not outages.cut_off
