"""One holder answers for all only if no other could add a row or change a value."""

import pytest

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import StudyState
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level, tag_of
from meshpacs.query.equal_answers import answer_equally
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Row

OWN, OTHER, EMPTY = (NodeId(bytes([number]) * 32) for number in range(3))
STATE = StudyState("1.2", Digest(bytes(32)), 2)


def series(uid, **values):
    values = {"StudyInstanceUID": "1.2", "SeriesInstanceUID": uid, "PatientID": "7"} | values
    return Row({tag_of(keyword): (value,) for keyword, value in values.items()}, (STATE,))


FIRST, SECOND = series("1.2.1"), series("1.2.2")


def are_equal(other, *keys, own=(FIRST, SECOND), returns=("SeriesDescription", "PatientID")):
    query = parse_query(["StudyInstanceUID=1.2", *keys], Level.SERIES)
    query = replace(query, returns=tuple(sorted(map(tag_of, returns))))
    return answer_equally(query, {OWN: own, OTHER: other, EMPTY: ()}, OWN)


def test_the_order_of_rows_and_members_without_the_study_do_not_count():
    assert are_equal((SECOND, FIRST), "PatientID=7", "Modality=MR")


@pytest.mark.parametrize(
    "second",
    [
        series("1.2.3"),
        series("1.2.2", PatientID="8"),
        series("1.2.2", IssuerOfPatientID="SOUTH"),
        series("1.2.2", SeriesDescription="knee"),
        replace(SECOND, origin=OTHER),
        replace(SECOND, studies=(replace(STATE, count=3),)),
    ],
)
def test_another_series_value_owner_or_state_is_a_difference(second):
    assert not are_equal((FIRST, second))


def test_a_value_counts_only_if_it_is_matched_or_returned():
    other = FIRST, series("1.2.2", SeriesNumber="4")
    assert are_equal(other)
    assert not are_equal(other, "SeriesNumber=4")
    assert not are_equal(other, returns=())


def test_a_patient_whom_this_archive_does_not_show_is_sought_at_the_others():
    assert not are_equal((FIRST, SECOND), "PatientID=8")


def test_no_holder_answers_for_a_study_that_it_lacks_or_that_has_two_patients():
    assert not are_equal((), own=())
    mixed = (replace(FIRST, patients=(("7", "A", ""), ("8", "B", ""))),)
    assert not are_equal(mixed, own=mixed)
