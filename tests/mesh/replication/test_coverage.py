"""How long a clean stop is believed, and when the copies of an absent member leave a gap."""

import pytest

from meshpacs.common.ids import HOUR_S
from meshpacs.mesh.replication.coverage import coverage_of, is_likely_closed, is_stop_believed
from meshpacs.mesh.replication.holder_sets import PREFIX_BYTES, HolderSets, Partner
from meshpacs.mesh.replication.presence import ALWAYS, WEEK, Attendance
from meshpacs.query.query import MemberAnswer, Status
from tests.mesh.replication.mesh_of_tables import NORTH, SOUTH

MONDAY = 2900 * WEEK + 96
OFFICE = sum(1 << 24 * day + hour for day in range(5) for hour in range(8, 18))


def at(hours):
    return round((MONDAY + hours) * HOUR_S)


@pytest.mark.parametrize(
    ("usual", "away_until", "stop", "end"),
    [
        pytest.param(OFFICE, 0, 17.5, 24 + 8, id="a night"),
        pytest.param(OFFICE, 0, 4 * 24 + 18, WEEK + 8, id="a weekend"),
        pytest.param(OFFICE, 0, 7.75, 8.75, id="just before opening"),
        pytest.param(OFFICE, 0, 12.5, 13.5, id="at noon"),
        pytest.param(OFFICE, 3 * WEEK, 12.5, 3 * WEEK + 8, id="a vacation"),
        pytest.param(ALWAYS, 0, 22.5, 23.5, id="a hub"),
        pytest.param(0, 0, 22.5, 23.5, id="no usual hours"),
    ],
)
def test_a_stop_is_believed_until_the_next_expected_hour_and_for_an_hour(
    usual, away_until, stop, end
):
    stated, member = HolderSets(at(stop), True, 0, (), ()), Attendance(usual, MONDAY + away_until)
    assert is_stop_believed(stated, member, at(stop))
    assert is_stop_believed(stated, member, at(end) - 1)
    assert not any(is_stop_believed(stated, member, at(end + later)) for later in range(WEEK))


@pytest.mark.parametrize(
    ("made", "stopped", "missed_hours", "expected"),
    [(0, True, 35, True), (0, True, 36, False), (0, False, 0, False), (2 * WEEK, True, 0, False)],
)
def test_a_stopped_member_is_likely_closed_until_it_is_gone(made, stopped, missed_hours, expected):
    stated = HolderSets(at(made), stopped, 0, (), ())
    assert is_likely_closed(stated, Attendance(absent_hours=missed_hours), at(WEEK)) == expected


def test_a_stop_in_the_future_is_not_believed():
    assert not is_stop_believed(HolderSets(at(WEEK), True, 0, (), ()), Attendance(), at(0))


@pytest.mark.parametrize(("vouched", "unconfirmed"), [(7, ()), (8, (SOUTH,))])
def test_an_absent_owner_must_vouch_for_the_very_copies_that_its_absent_holder_keeps(
    vouched, unconfirmed
):
    owner = Partner(SOUTH[:PREFIX_BYTES], uids=0, versions=0, kept=7, vouched=0)
    holder = Partner(NORTH[:PREFIX_BYTES], uids=0, versions=0, kept=0, vouched=vouched)
    statements = {
        NORTH: HolderSets(at(0), True, 0, (owner,), ()),
        SOUTH: HolderSets(at(0), True, 0, (holder,), ()),
    }
    answers = [MemberAnswer(node, Status.UNREACHABLE) for node in statements]
    coverage = coverage_of(NORTH, statements, answers, {}, Attendance(), at(0))
    assert coverage.unconfirmed == unconfirmed
    assert coverage.is_covered == (not unconfirmed)
