"""Opening hours, and the week that all sites share."""

from itertools import islice

import pytest

from meshpacs_sim.churn.schedule import FOREVER, schedule
from meshpacs_sim.planning.opening_hours import (
    DAY,
    WEEK,
    SharedWeek,
    parse_hours,
    shifted,
    utc_offset_minutes,
)
from meshpacs_sim.units import MINUTE_US

BREAK = ((480, 720), (840, 1080))
"""Minutes of a day with a break at noon."""


def test_opening_hours_become_minutes_of_the_week() -> None:
    spans = parse_hours("Mon-Tue 08:00-12:00, mon 14:00-18:30, Sun-Mon 23:00-24:00")
    assert spans == (
        (480, 720),
        (840, 1110),
        (1380, 1440),
        (DAY + 480, DAY + 720),
        (6 * DAY + 1380, WEEK),
    )
    assert parse_hours("always on") == ((0, WEEK),)
    assert parse_hours("never") == ()


@pytest.mark.parametrize(
    "text",
    [
        "Mon–Fri 08:00–12:00, Mon–Fri 14:00–18:00, Sat 22:00–24:00, Sun 00:00–02:00",
        "Monday-Friday 8.00-12.00, 14.00-18.00; Saturday 22:00-02:00",
        "weekdays: 8am-12pm and 2-6pm, sat: 10pm-2am",
    ],
)
def test_opening_hours_are_read_as_people_write_them(text: str) -> None:
    weekdays = [(day * DAY + start, day * DAY + end) for day in range(5) for start, end in BREAK]
    assert parse_hours(text) == (*weekdays, (5 * DAY + 1320, 6 * DAY + 120))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("Mon-Xyz 08:00-18:00", "'xyz' is not a day"),
        ("Mon 08:00-24:01", "'24:01' is not a time of day"),
        ("Mon 08:61-18:00", "'08:61' is not a time of day"),
        ("Mon 08:00-18:00, Sat", "'sat' has no hours"),
        ("Mon-Fri", "'Mon-Fri' has no hours"),
        ("", "'' has no hours"),
    ],
)
def test_wrong_opening_hours_are_refused_with_the_reason(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_hours(text)


def test_time_zones_are_names_or_offsets() -> None:
    assert utc_offset_minutes("Europe/Berlin") == 60
    assert utc_offset_minutes("-03:30") == -210
    assert utc_offset_minutes("UTC") == 0
    for nowhere in ("Middle/Earth", "+15:00", "../etc/passwd"):
        with pytest.raises(ValueError, match=r"time zone|14 hours"):
            utc_offset_minutes(nowhere)


def test_shifted_hours_continue_at_the_other_end_of_the_week() -> None:
    assert shifted(((0, 60),), -30) == ((0, 30), (WEEK - 30, WEEK))


def test_stretches_and_minutes_have_the_same_open_sites() -> None:
    week = SharedWeek([parse_hours("Mon-Fri 08:00-12:00"), parse_hours("Mon 10:00-14:00"), ()])
    masks = {}
    for start, end, mask in week.stretches(0, 2 * WEEK):
        masks.update(dict.fromkeys(range(start, end), mask))
    assert masks == {minute: week.mask(minute) for minute in range(2 * WEEK)}
    assert week.open_minutes(0, 0, WEEK) == 5 * 240
    assert week.first_common_minute(0, DAY, 0, 0b10) == 600
    assert week.first_common_minute(720, DAY, 0, 0b10) is None
    assert [week.ever_connected_with(site) for site in range(3)] == [0b10, 0b01, 0]
    assert week.with_always_open(2).mask(0) == 0b100
    assert week.longest_closed(0) == 2 * DAY + 20 * 60
    assert week.longest_closed(2) == WEEK


def test_sites_connect_while_one_is_open_that_others_can_dial() -> None:
    hours = ("Mon 08:00-12:00", "Mon 10:00-16:00", "Mon 09:00-11:00, Tue 08:00-09:00")
    week = SharedWeek([parse_hours(each) for each in hours], reachable=0b100)
    at = [week.mask(60 * hour) for hour in (8, 9, 10, 11, 32)]
    assert at == [0, 0b101, 0b111, 0, 0b100]
    assert [week.open_minutes(site, 0, WEEK) for site in range(3)] == [240, 360, 180]
    assert week.first_common_minute(0, WEEK, 0, 0b010) == 600
    assert week.with_always_open(2).mask(11 * 60) == 0b111


@pytest.mark.parametrize(
    "text", ["Mon-Fri 08:00-12:00", "Sun-Mon 00:00-24:00", "Tue 00:00-24:00, Wed 00:00-01:00"]
)
def test_a_node_is_online_exactly_while_its_site_is_open(text: str) -> None:
    week = SharedWeek([parse_hours(text)])
    online = schedule(week, 1, 0, 3 * WEEK * MINUTE_US)
    assert all(
        online.up_at(minute * MINUTE_US) == bool(week.mask(minute)) for minute in range(3 * WEEK)
    )


def test_nodes_that_never_change_have_one_span_or_none() -> None:
    week = SharedWeek([parse_hours("always on"), parse_hours("never")])
    assert [tuple(each) for each in islice(week.spans(1, 0), 2)] == [(0, FOREVER)]
    assert list(week.spans(1, 1)) == []
