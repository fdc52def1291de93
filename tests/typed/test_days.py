"""How dates are read. `tests/cli/test_typed_options.py` tries generated spellings."""

from datetime import date

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.typed.days import read_age, read_day

TODAY = date(2026, 12, 23)


@pytest.mark.parametrize(
    ("text", "near", "ahead"),
    [
        ("28.12.26", "2026-12-28", "2026-12-28"),
        ("1.1.70", "1970-01-01", "2070-01-01"),
        ("7.1.", "2027-01-07", "2027-01-07"),
        ("3rd Dec", "2026-12-03", "2027-12-03"),
        ("December 3", "2026-12-03", "2027-12-03"),
        ("Tomorrow", "2026-12-24", "2026-12-24"),
        ("2026-01-31 00:00:00", "2026-01-31", "2026-01-31"),
    ],
)
def test_a_missing_year_or_century_is_the_nearest_or_the_next(text, near, ahead):
    assert str(read_day(text, TODAY)) == near
    assert str(read_day(text, TODAY, ahead=True)) == ahead


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("7/1/2027", "several days: 2027-01-07, 2027-07-01"),
        ("28-12-26", "several days: 2026-12-28, 2028-12-26"),
        ("29 February", "is not a date"),
        ("31.2.2027", "is not a date"),
        ("Dec 2026", "is not a date"),
        ("12.26", "is not a date"),
        ("3 Decimal 2026", "is not a date"),
        ("soon", "is not a date"),
    ],
)
def test_what_is_not_exactly_one_day_is_refused(text, cause):
    with pytest.raises(LocalFault, match=cause):
        read_day(text, TODAY)


@pytest.mark.parametrize(
    ("text", "days"),
    [
        ("0", 0), ("730", 730), ("20250101", 20250101), ("730d", 730), ("30 Tage", 30),
        ("2y", 730), ("3 Years", 1096), ("2026-12-20", 3), ("20.12.26", 3),
        ("52w", 364), ("2 Wochen", 14), ("18 months", 548), ("18mo", 548), ("12 Monate", 365),
    ],
)  # fmt: skip
def test_an_age_is_days_weeks_months_years_or_a_past_date(text, days):
    assert read_age(text, TODAY) == days


def test_a_year_before_a_leap_day_is_no_shorter_than_a_year():
    assert read_age("1y", date(2028, 2, 29)) == 366
    assert read_age("1mo", date(2027, 3, 31)) == 31


@pytest.mark.parametrize("text", ["", "6m", "6M", "12h", "-1", "1.5", "1.5y", "today", "1.1.2030"])
def test_an_age_that_could_select_far_too_much_is_refused(text):
    with pytest.raises(LocalFault, match="not an age"):
        read_age(text, TODAY)
