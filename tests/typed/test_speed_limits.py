"""How speed limits are read, and when they apply."""

import math

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.typed.speed_limits import clean_limits, read_limits, speed_at
from meshpacs.typed.weekly_hours import Hours

MBIT = 125_000
MON, FRI, SAT, SUN = 0, 4, 5, 6


@pytest.mark.parametrize(
    "text",
    [
        "mon-fri 08:00-18:00 2 Mbit/s",
        "Mon - Fri 8:00 - 18:00 2Mbit/s",
        "monday to friday, 8 to 18h, 2 Mbps",
        "weekdays 8-18 2,0 mbit",
        "mo,tu,we,th,fr 8am–6pm 2000 kbit/s",
        "2 Mb/s Mondays-Fridays 08.00-18.00",
        "mon, tues, wed, thurs and fri: 8-6pm 250 kB/s",
    ],
)
def test_limits_are_read_as_people_write_them(text: str) -> None:
    (limit,) = read_limits((text,))
    assert limit.hours == Hours(frozenset(range(5)), (8 * 60, 18 * 60))
    assert limit.bytes_s == 2 * MBIT


def test_without_days_or_hours_a_limit_applies_always() -> None:
    (limit,) = read_limits(("1 Gbit/s",))
    assert limit.hours == Hours()
    assert limit.bytes_s == 1000 * MBIT


def test_the_first_limit_that_applies_is_used() -> None:
    limits = read_limits(("mon-fri 8-18 2 Mbit/s", "sat,sun unlimited", "20 Mbit/s"))
    assert speed_at(limits, MON, 8 * 60 - 1) == 20 * MBIT
    assert speed_at(limits, MON, 8 * 60) == 2 * MBIT
    assert speed_at(limits, FRI, 18 * 60 - 1) == 2 * MBIT
    assert speed_at(limits, FRI, 18 * 60) == 20 * MBIT
    assert speed_at(limits, SAT, 12 * 60) == math.inf
    assert speed_at(limits[:1], SUN, 0) == math.inf


def test_hours_over_midnight_belong_to_the_day_on_which_they_begin() -> None:
    limits = read_limits(("sun 22:00-06:00 1 Mbit/s",))
    at = [(SUN, 21), (SUN, 22), (SUN, 5), (MON, 5), (MON, 6)]
    assert [speed_at(limits, day, 60 * hour) < math.inf for day, hour in at] == [
        False, True, False, True, False,
    ]  # fmt: skip


def test_days_can_go_over_the_end_of_the_week() -> None:
    (limit,) = read_limits(("sat-mon 12pm-12am 1 Mbit/s",))
    assert limit.hours == Hours(frozenset({5, 6, 0}), (720, 1440))


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("", "'' has no speed"),
        ("mon-fri 8-18", "has no speed"),
        ("mon-fri 8-18 0", "has no speed"),
        ("20 MBPS", "has no speed"),
        ("2 Mbit/s mon, 3 Mbit/s tue", "'tue' has no speed"),
        ("2 Mbit/second", "has no speed"),
        ("mon-fri 8-18 0 Mbit/s", "too slow"),
        ("50 kbit/s", "too slow"),
        ("mon-fry 2 Mbit/s", "'fry' is not a day"),
        ("m 2 Mbit/s", "'m' is not a day"),
        ("mon 8 2 Mbit/s", "'8' is not a day"),
        ("mon 8:00-25:00 2 Mbit/s", "'25:00' is not a time of day"),
        ("mon 8:60-9 2 Mbit/s", "'8:60' is not a time of day"),
        ("mon 8-18pm 2 Mbit/s", "'18pm' is not a time of day"),
        ("2 Mbit/s 3 Mbit/s", "'3 Mbit/s' never applies"),
    ],
)
def test_errors_name_what_is_wrong(text: str, what: str) -> None:
    with pytest.raises(LocalFault, match=what):
        read_limits((text,))


def test_a_limit_that_never_applies_is_refused() -> None:
    with pytest.raises(LocalFault, match="'mon 2 Mbit/s' never applies, because '20 Mbit/s'"):
        read_limits(("20 Mbit/s", "mon 2 Mbit/s"))


@pytest.mark.parametrize(
    ("typed", "clean"),
    [
        ("1,000 Mbit/s", ["1000 Mbit/s"]),
        ("0,125 MByte/s", ["1 Mbit/s"]),
        ("2048 kbit/s", ["2.0480 Mbit/s"]),
        ("1 MiB/s", ["8.388608 Mbit/s"]),
        ("sat Unlimited,20 Mbps", ["sat unlimited", "20 Mbit/s"]),
        ("mon 8-12, 14-18 2 Mbit", ["mon 08:00-12:00 2 Mbit/s", "mon 14:00-18:00 2 Mbit/s"]),
    ],
)
def test_typed_limits_get_one_spelling_that_reads_the_same_again(typed, clean) -> None:
    assert clean_limits(typed) == clean_limits("\n".join(clean)) == tuple(clean)


@pytest.mark.parametrize(
    ("text", "cause", "stored"),
    [
        ("1,500 Mbit/s", "can mean 1500 or 1.5", "1.5 Mbit/s"),
        ("1.000 Mbit/s", "can mean 1000 or 1", "1 Mbit/s"),
        ("mon 2 Mbit/s, sat", "'sat' has no speed", "mon,sat 2 Mbit/s"),
        ("8-18, sat 2 Mbit/s", "which hours", "sat 08:00-18:00 2 Mbit/s"),
    ],
)
def test_an_ambiguous_limit_is_refused_but_a_stored_one_keeps_its_meaning(text, cause, stored):
    with pytest.raises(LocalFault, match=cause):
        clean_limits(text)
    assert [*map(str, read_limits((text,)))] == [stored]


def test_a_stored_text_that_now_has_two_limits_is_still_accepted() -> None:
    assert len(read_limits(("mon 8-18, daily 2 Mbit/s", "20 Mbit/s"))) == 2
    assert len(read_limits(("daily 0-24, sat 2 Mbit/s",))) == 1
