"""Times of day and durations, as people type them."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.typed.times import read_duration, read_time, seconds_of


@pytest.mark.parametrize(
    ("text", "time"),
    [("1430", "14:30"), ("2:30pm", "14:30"), ("12am", "00:00"), ("noon", "12:00"),
     ("14:30:00", "14:30"), ("14.30.15", "14:30:15")],
)  # fmt: skip
def test_a_time_is_read_on_the_24_hour_clock(text: str, time: str) -> None:
    assert read_time(text) == time


@pytest.mark.parametrize("text", ["", "24:00", "14:60", "13pm", "soon"])
def test_a_time_outside_the_day_is_refused(text: str) -> None:
    with pytest.raises(LocalFault, match=repr(text)):
        read_time(text)


@pytest.mark.parametrize(
    ("text", "duration", "seconds"),
    [("90m", "90m", 5400), ("1 Min", "1m", 60), ("72 hours", "72h", 259_200),
     ("2 Std", "2h", 7200), ("2 days", "2d", 172_800)],
)  # fmt: skip
def test_a_duration_is_a_number_of_minutes_hours_or_days(
    text: str, duration: str, seconds: int
) -> None:
    assert read_duration(text) == duration
    assert seconds_of(duration) == seconds


@pytest.mark.parametrize("text", ["", "5", "0h", "1M", "1 month", "30s", "2 weeks"])
def test_a_duration_without_a_clear_unit_or_length_is_refused(text: str) -> None:
    with pytest.raises(LocalFault, match=repr(text)):
        read_duration(text)
