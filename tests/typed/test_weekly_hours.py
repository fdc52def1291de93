"""How hours are read. `test_speed_limits.py` and `test_opening_hours.py` test them with days."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.typed.weekly_hours import clean_hours, days_of, read_weekdays, span_of


@pytest.mark.parametrize(
    ("text", "begin", "end"),
    [
        ("2-6pm", 14, 18),
        ("8-6pm", 8, 18),
        ("9-12pm", 9, 12),
        ("12-2pm", 12, 14),
        ("10-2am", 22, 26),
        ("11-12am", 23, 24),
        ("14-6pm", 14, 18),
        ("0-6am", 0, 6),
        ("9am-5", 9, 17),
        ("7pm-6", 19, 30),
        ("7pm-11", 19, 23),
        ("9am-05:00", 9, 29),
        ("noon-5", 12, 17),
        ("22-6", 22, 30),
        ("12:00-0:00", 12, 24),
    ],
)
def test_hours_may_go_over_midnight_and_need_am_or_pm_once(text: str, begin: int, end: int) -> None:
    assert span_of(text) == (60 * begin, 60 * end)


@pytest.mark.parametrize("text", ["9-5", "8:00-6:00", "8-8"])
def test_hours_that_can_end_in_the_afternoon_or_after_midnight_are_refused(text: str) -> None:
    with pytest.raises(LocalFault, match=f"{text} ends before it begins"):
        span_of(text)


@pytest.mark.parametrize(
    ("text", "days"), [("wed", {2}), ("mon-wed, sat", {0, 1, 2, 5}), ("sat-mon", {5, 6, 0})]
)
def test_a_range_of_days_has_both_ends_and_may_go_over_the_weekend(
    text: str, days: set[int]
) -> None:
    assert days_of(text) == days


@pytest.mark.parametrize(
    ("typed", "clean"),
    [
        ("mon-fri 19:00-06:00, sat,sun", ("mon-fri 19:00-06:00", "sat,sun")),
        ("weekends; Mo.–Fr. von 19 bis 6 Uhr", ("sat,sun", "mon-fri 19:00-06:00")),
        ("9am-5am fri-mon", ("mon,fri-sun 9:00am-5:00am",)),
        ("22-0", ("daily 22:00-24:00",)),
    ],
)
def test_days_after_hours_are_whole_days_if_the_hours_have_their_own(typed, clean) -> None:
    assert clean_hours(typed) == clean_hours(";".join(clean)) == clean


@pytest.mark.parametrize("text", ["19-6, sat,sun", "sat,sun, mon-fri 19-6", "8-18 mon, 9-12 sat"])
def test_hours_that_can_belong_to_different_days_are_refused(text: str) -> None:
    with pytest.raises(LocalFault, match="which hours belong to which days"):
        clean_hours(text)


def test_hours_after_a_lunch_break_are_not_read_as_those_of_the_night():
    with pytest.raises(LocalFault, match="before or after noon"):
        clean_hours("mon-fri 8-12, 1-5")
    assert clean_hours("8-12, 01:00-05:00") == ("daily 08:00-12:00", "daily 01:00-05:00")
    assert clean_hours("1-3, 4-6") == ("daily 01:00-03:00", "daily 04:00-06:00")


def test_weekdays_are_listed_once_each_from_monday_on() -> None:
    assert read_weekdays("sat, tue-wed, mon-tue") == ("mon", "tue", "wed", "sat")
