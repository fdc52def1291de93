"""Writes a member's usual hours in this host's local time: `Mon–Fri 07:00–18:00`."""

from collections.abc import Collection, Iterator
from functools import lru_cache
from itertools import groupby, pairwise
from time import localtime

from meshpacs.common.ids import HOUR_S
from meshpacs.common.limits import MAX_MEMBERS
from meshpacs.common.phrases import joined, phrase
from meshpacs.mesh.replication.presence import ALWAYS, WEEK, is_usual

_DAYS = (
    phrase("Mon"), phrase("Tue"), phrase("Wed"), phrase("Thu"), phrase("Fri"), phrase("Sat"),
    phrase("Sun"),
)  # fmt: skip


@lru_cache(MAX_MEMBERS)
def hours_in_words(hours: int, first_hour: int) -> tuple[str, ...]:
    """One text for each group of weekdays with the same hours.

    `hours` are in UTC, and were published for the week that begins with `first_hour`. The clocks
    may change within that week.
    """
    if hours == ALWAYS:
        return (phrase("around the clock"),)
    week: list[dict[str, bool]] = [{} for _ in _DAYS]
    for hour in range(first_hour, first_hour + WEEK):
        local = localtime(hour * HOUR_S)
        start = f"{local.tm_hour:02}:{local.tm_min:02}"
        week[local.tm_wday].setdefault(start, is_usual(hours, hour))
    days_by_spans: dict[str, list[int]] = {}
    for day, starts in enumerate(week):
        # In some time zones, the last hour of a day ends after midnight.
        _, at_midnight = max(week[day - 1].items())
        if spans := ", ".join(_spans({"00:00": at_midnight} | starts)):
            days_by_spans.setdefault(spans, []).append(day)
    return tuple(
        phrase("{days} {spans}", days=joined(*_day_ranges(days), by=", "), spans=spans)
        for spans, days in days_by_spans.items()
    )


def _spans(is_on_from: dict[str, bool]) -> Iterator[str]:
    """The spans of one day in which a member is on, given its state from each time of that day."""
    changes = [next(run) for _, run in groupby(sorted(is_on_from), is_on_from.get)]
    return (f"{start}–{end}" for start, end in pairwise([*changes, "24:00"]) if is_on_from[start])


def _day_ranges(days: Collection[int]) -> Iterator[str]:
    """The names of weekdays, with three or more in a row as a range."""
    for is_listed, run in groupby(range(len(_DAYS)), lambda day: day in days):
        names = [_DAYS[day] for day in run]
        if is_listed:
            yield from [joined(names[0], names[-1], by="–")] if len(names) > 2 else names
