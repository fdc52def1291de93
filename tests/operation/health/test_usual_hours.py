"""Usual hours are shown in local time."""

import time
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime

import pytest

from meshpacs.common.ids import HOUR_S
from meshpacs.mesh.replication.presence import ALWAYS
from meshpacs.operation.health.usual_hours import hours_in_words
from meshpacs.web.page.advice import advice_text

BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"


def _hours(days: Iterable[int], first: int, end: int) -> int:
    return sum(1 << 24 * day + hour for day in days for hour in range(first, end))


@pytest.fixture
def set_zone() -> Iterator[Callable[[str], None]]:
    def set_zone(zone: str) -> None:
        patch.setenv("TZ", zone)
        time.tzset()
        hours_in_words.cache_clear()

    with pytest.MonkeyPatch.context() as patch:
        yield set_zone
    time.tzset()
    hours_in_words.cache_clear()


@pytest.mark.parametrize(
    ("zone", "hours", "words"),
    [
        (BERLIN, 0, ""),
        (BERLIN, ALWAYS, "around the clock"),
        (BERLIN, _hours(range(5), 7, 17), "Mon–Fri 08:00–18:00"),
        ("UTC", _hours(range(5), 8, 12) | _hours((0, 1, 3), 14, 18),
         "Mon, Tue, Thu 08:00–12:00, 14:00–18:00; Wed, Fri 08:00–12:00"),
        ("EST5", _hours([0], 2, 8), "Mon 00:00–03:00; Sun 21:00–24:00"),
        ("IST-5:30", _hours([0], 3, 19), "Mon 08:30–24:00; Tue 00:00–00:30"),
    ],
)  # fmt: skip
def test_days_with_the_same_local_hours_are_named_together(set_zone, zone, hours, words):
    set_zone(zone)
    assert "; ".join(hours_in_words(hours, 100)) == words


def test_a_change_of_the_clocks_within_the_week_does_not_show(set_zone):
    set_zone(BERLIN)
    thursday = int(datetime(2027, 3, 25, tzinfo=UTC).timestamp()) // HOUR_S
    (words,) = hours_in_words(_hours((3, 4), 7, 17) | _hours(range(3), 6, 16), thursday)
    assert (words, advice_text("de", words)) == ("Mon–Fri 08:00–18:00", "Mo–Fr 08:00–18:00")
