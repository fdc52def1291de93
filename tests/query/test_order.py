"""All members sort studies alike."""

import pytest

from meshpacs.dataset.attributes import Level, tag_of
from meshpacs.query.order import (
    AGE,
    AGE_AND_NUMBER,
    NEWEST_FIRST,
    SERIES_NUMBER,
    STUDY_DATE,
    STUDY_TIME,
    comes_after,
    folding_matcher,
    moment_of,
    position_of,
    sort_key,
)
from meshpacs.query.query import Order, Query


def record(**texts):
    return {tag_of(keyword): (text,) for keyword, text in texts.items()}


@pytest.mark.parametrize(
    ("date", "time", "moment"),
    [
        ("20240131", "081005.25", "20240131081005"),
        ("2024.01.31", "08:10", "20240131081000"),
        ("20240131", "noon", "20240131000000"),
        ("20241331", "", "00000000000000"),
    ],
)
def test_old_and_invalid_dates_and_times_have_a_place(date, time, moment):
    assert moment_of(record(StudyDate=date, StudyTime=time)) == moment


@pytest.mark.parametrize(
    ("column", "keyword", "values"),
    [
        ("date", "StudyDate", ["", "1999.12.31", "20000101"]),
        ("patient", "PatientName", ["adler", "Ärmel^Eva", "Berg^Ida", "Berger", "山田", ""]),
        ("referrer", "ReferringPhysicianName", ["weber", "Zander", "^^"]),
        ("description", "StudyDescription", ["CT", "ct head", "MR", ""]),
        ("accession", "AccessionNumber", ["9", "10", "A9", "a10", ""]),
    ],
)
def test_values_are_sorted_as_users_expect(column, keyword, values):
    keys = [sort_key(record(**{keyword: value}), column) for value in values]
    assert keys == sorted(set(keys))


def test_of_equal_values_the_newest_study_is_the_first():
    old, new = (record(PatientName="A", StudyDate=day) for day in ("20200101", "20240101"))
    for order in (Order("patient", descending=False), NEWEST_FIRST):
        first, second = position_of(new, order), position_of(old, order)
        assert comes_after(second, first, order)
        assert not comes_after(first, first, order)
        assert comes_after(first, None, order)


def test_only_descriptions_are_matched_without_case_and_accents():
    study = record(StudyDescription="cCT Schädel", AccessionNumber="A1")
    for accession, found in (("A1", True), ("a1", False)):
        keys = record(AccessionNumber=accession, StudyDescription="*CCT schadel")
        assert folding_matcher(Query(Level.STUDY, tuple(keys.items())))(study) is found


@pytest.mark.parametrize(
    ("time", "digits"),
    [("1015", "101500"), ("101559.25", "101559"), ("10:15", "101500"), ("2460", "000000")],
)
@pytest.mark.parametrize("day", ["20240128", "20240229"])
def test_usual_and_unusual_dates_and_times_have_keys_of_one_form(day, time, digits):
    record = {STUDY_DATE: (day,), STUDY_TIME: (time,)}
    assert sort_key(record, "date") == day + digits
    assert int(sort_key(record, AGE)) == 10**14 - 1 - int(day + digits)


def test_the_series_of_a_study_are_sorted_by_number_and_those_without_one_come_first():
    numbers = ["", "-1", "x", "9", "10"]
    keys = [sort_key({SERIES_NUMBER: (number,)}, AGE_AND_NUMBER) for number in numbers]
    assert keys == sorted({*keys})
