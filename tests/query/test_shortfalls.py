"""The list of reasons why a result may be incomplete."""

from itertools import product

import pytest

from meshpacs.common.ids import NodeId, QueryId, short
from meshpacs.common.structs import replace
from meshpacs.query.merge import QueryResult, least_complete
from meshpacs.query.query import Absence, CompletenessReport, MemberAnswer, ReaderLimits, Status
from meshpacs.query.shortfalls import Reason, Shortfall, in_order

NORTH, SOUTH = NodeId(b"n" * 32), NodeId(b"s" * 32)
LOCAL = QueryResult((), None, truncated=False, unresolved=0, names={NORTH: "North"})
ANSWERED = MemberAnswer(NORTH, Status.ANSWERED)
BLOCKED = ReaderLimits((), (NORTH,), is_named=False)
COVERED = Absence("", covered=True)


def reasons(result):
    return [shortfall.reason for shortfall in result.shortfalls]


def result_of(*answers, **fields):
    return replace(LOCAL, report=CompletenessReport(QueryId(bytes(16)), answers, 0, **fields))


def test_all_reasons_are_listed_and_the_most_important_comes_first():
    own = replace(ANSWERED, lost=3, locked=2, unindexed=1)
    result = result_of(own, MemberAnswer(SOUTH, Status.BUSY), limits=BLOCKED)
    result = replace(result, truncated=True, unresolved=1, lacks_own_study=True)
    assert reasons(result) == list(Reason)
    assert Shortfall(Reason.MISSING, short(SOUTH)) in result.shortfalls
    assert result.shortfalls[-1] == Shortfall(Reason.LOST, "North", 3)


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        (result_of(ANSWERED, MemberAnswer(SOUTH, Status.UNREACHABLE, absence=COVERED)), []),
        (result_of(ANSWERED, MemberAnswer(SOUTH, Status.OUTSIDE)), []),
        (result_of(MemberAnswer(SOUTH, Status.UNREACHABLE), cancelled=True), [Reason.MISSING]),
        (result_of(ANSWERED, no_path=True), [Reason.UNCERTAIN]),
        (replace(result_of(MemberAnswer(SOUTH, Status.TRUNCATED)), truncated=True), ["truncated"]),
        (replace(LOCAL, truncated=True), [Reason.TRUNCATED]),
        (replace(LOCAL, own=replace(ANSWERED, lost=1)), [Reason.LOST]),
    ],
)
def test_a_result_has_no_needless_reason(result, expected):
    assert reasons(result) == expected


def test_a_result_is_covered_unless_it_has_a_reason_that_clinics_could_still_remove():
    for status, count, cancelled, limits in product(Status, (0, 1), (False, True), (None, BLOCKED)):
        answer = MemberAnswer(SOUTH, status, lost=1, locked=1, unindexed=count)
        result = result_of(answer, cancelled=cancelled, limits=limits)
        result = replace(result, lacks_own_study=True)
        others = set(reasons(result)) - {Reason.OTHER_NAME, Reason.LOCKED, Reason.LOST}
        assert result.covered == (not others)


def test_a_reason_that_several_queries_have_is_listed_once():
    few, many = (Shortfall(Reason.LOST, "North", count) for count in (1, 2))
    assert in_order([many, few]) == (many,)


def test_a_search_with_several_queries_keeps_the_loss_that_one_of_them_has_met():
    lost = result_of(replace(ANSWERED, lost=1))
    assert least_complete([LOCAL, result_of(ANSWERED), lost]) is lost
