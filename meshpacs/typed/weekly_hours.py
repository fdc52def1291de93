"""Reads days and hours in free text: `Mon-Fri 8:00-18:00, sat`, `weekdays 8 to 6pm`.

Hours that pass midnight belong to the day on which they begin. Days without hours are whole days.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import groupby

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, replace
from meshpacs.typed.days import plain
from meshpacs.typed.lists import read_list
from meshpacs.typed.times import DAY_MINUTES, SUFFIX, clock_time, no_time

WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_NAMES = (
    "monday montag", "tuesday dienstag", "wednesday mittwoch", "thursday donnerstag",
    "friday freitag", "saturday samstag", "sunday sonntag",
)  # fmt: skip
EVERY_DAY = frozenset(range(7))
GROUPS = {
    "daily": EVERY_DAY, "täglich": EVERY_DAY, "weekday": frozenset(range(5)),
    "weekend": frozenset((5, 6)), "wochenende": frozenset((5, 6)),
}  # fmt: skip

_DASH = re.compile(r" ?- ?| (?:to|until|through|bis) ", re.IGNORECASE)
_TIME = rf"(?:\d\d?(?:[:.h]?\d\d)? ?(?:{SUFFIX}|)|noon|midnight)"
_HOURS = re.compile(rf"(?<!\w)({_TIME}-{_TIME})(?!\w)", re.IGNORECASE)
_FILLERS = {"", "and", "und", "from", "von"}


class Hours(Frozen):
    """A span of hours on certain weekdays.

    A span past midnight belongs to the day on which it begins.
    """

    days: frozenset[int] = EVERY_DAY
    """The weekdays; 0 is Monday."""
    span: tuple[int, int] | None = None
    """Start and end in minutes after midnight, at most a day apart; None for the whole day."""

    def applies(self, weekday: int, minute: int) -> bool:
        """Whether this minute of this day is within the hours."""
        begin, end = self.span or (0, DAY_MINUTES)
        if weekday in self.days and begin <= minute < end:
            return True
        return (weekday - 1) % 7 in self.days and minute + DAY_MINUTES < end

    def __str__(self) -> str:
        runs = [
            [WEEKDAYS[day] for day in days]
            for is_in, days in groupby(range(7), self.days.__contains__)
            if is_in
        ]
        days = ",".join(f"{run[0]}-{run[-1]}" if run[2:] else ",".join(run) for run in runs)
        days = "daily" if self.days == EVERY_DAY else days
        if self.span is None:
            return days
        begin, end = self.span
        end = end if begin < end <= DAY_MINUTES else end - DAY_MINUTES
        hours = f"{begin // 60:02}:{begin % 60:02}-{end // 60:02}:{end % 60:02}"
        if 0 < end <= begin < 13 * 60 and begin >= 60:  # `09:00-05:00` would be refused
            hours = "-".join(map(_with_half, (begin, end)))
        return f"{days} {hours}"


def _with_half(minutes: int) -> str:
    return f"{minutes // 60 % 12 or 12}:{minutes % 60:02}{'am' if minutes < 720 else 'pm'}"


def clean_hours(text: str) -> tuple[str, ...]:
    """Read hours that a user has typed, and write each part as a separate entry.

    Raises:
        LocalFault: they cannot be read, or can mean different things.
    """
    parts = read_list(text, ";")
    return tuple(str(hours) for part in parts for hours in read_hours(part, strict=True))


def read_hours(text: str, *, strict: bool = False) -> tuple[Hours, ...]:
    """Read one or more groups of days with their hours.

    Hours without days apply to the days before them. Without `strict`, some ambiguous text is
    accepted, because values that earlier releases have stored must stay readable.

    Raises:
        LocalFault: a word is no day or time, or it is unclear which hours belong to which days.
    """
    gaps = (parts := _HOURS.split(_with_hyphens(text)))[::2]
    spans = parts[1::2]
    *before, after = map(days_of, gaps)
    if spans and after and not before[0]:  # `8-18 mon-fri`
        if spans[1:] or (strict and re.match(r" ?(,|and\b)", gaps[1])):
            raise _ambiguous(text)
        before = [after]
        after = frozenset()
    if strict and any(map(_is_two_groups, gaps if spans else ())):
        raise _ambiguous(text)
    found = [Hours()]
    for days, span in zip(before, spans, strict=True):
        hours = replace(found[-1], days=days or found[-1].days, span=span_of(span))
        if strict and not days and _may_be_afternoon(span, found[-1]):
            raise _before_noon(span)
        found.append(hours)
    whole_days = [Hours(after)] if after else []
    return (*found[1:], *whole_days) or (Hours(),)


def _may_be_afternoon(span: str, earlier: Hours) -> bool:
    """Whether a span may mean the afternoon, like the second one in `8-12, 1-5`."""
    is_open = re.fullmatch(r"[1-9](?:[:.]\d\d)? ?-[1-9](?:[:.]\d\d)? ?", span)
    return bool(is_open and earlier.span and span_of(span)[0] < earlier.span[0])


def _before_noon(span: str) -> LocalFault:
    return LocalFault(
        "{text} can be before or after noon.", "Write hours after noon as 17:00 or 5pm."
    ).format(text=span)


def _is_two_groups(text: str) -> bool:
    """Whether the days may be two groups, as in `sat,sun, mon-fri`.

    The hours might then be meant only for the last group.
    """
    return 1 < len(_words(text)) < 7 and days_of(text) == EVERY_DAY


def _ambiguous(text: str) -> LocalFault:
    return LocalFault(
        "{text!r} does not say which hours belong to which days.",
        'Write the days first, and a semicolon after each part: "sat,sun; mon-fri 19:00-06:00".',
    ).format(text=text)


def _with_hyphens(text: str) -> str:
    return _DASH.sub("-", plain(text))


def span_of(text: str) -> tuple[int, int]:
    """Start and end of a span such as `8-18`.

    With `am` or `pm` at only one end, the shorter of the possible spans is chosen.

    Raises:
        LocalFault: one is no time of day, or the hours are ambiguous.
    """
    first, last = text.lower().split("-")
    begin, end = _minutes(first), _minutes(last)
    has_half = [re.search("[ap]|noon", time) for time in (first, last)]
    is_open = [re.fullmatch(r"(0?[1-9]|1[0-2])([:.]\d\d)? ?", time) for time in (first, last)]
    half = DAY_MINUTES // 2
    if is_open[0] and has_half[1] and first[0] != "0":  # `2-6pm` begins at 14:00, `8-6pm` at 8:00
        begin = (end - ((end - begin) % half or half)) % DAY_MINUTES
    elif has_half[0] and is_open[1] and last[0] != "0":  # `9am-5`
        end = begin + ((end - begin) % half or half)
    elif is_open[0] and 0 < end <= begin:
        raise LocalFault(
            "{text} ends before it begins.", "Write hours after noon as 17:00 or 5pm."
        ).format(text=text)
    return begin, end if begin < end else end + DAY_MINUTES


def _minutes(text: str) -> int:
    if not (time := clock_time(text)):
        raise no_time(text.strip())
    return 60 * int(time[:2]) + int(time[3:5])


def read_weekdays(text: str) -> tuple[str, ...]:
    """The days of `days_of` as `mon` to `sun`. Raises the same errors as `days_of`."""
    return tuple(WEEKDAYS[day] for day in sorted(days_of(text)))


def days_of(text: str) -> frozenset[int]:
    """The days of a list such as `mon-wed, sat`, from 0 for Monday.

    Raises:
        LocalFault: a word is no day.
    """
    return frozenset(_days(_words(_with_hyphens(text))))


def _words(text: str) -> list[str]:
    return [word for word in re.split(r"[\s,;:/+&]+", text.lower()) if word not in _FILLERS]


def _days(words: Iterable[str]) -> Iterator[int]:
    for word in words:
        if group := GROUPS.get(word.removesuffix("s")):
            yield from group
            continue
        first, dash, last = word.partition("-")
        begin = _day(first)
        yield from ((begin + n) % 7 for n in range((_day(last) - begin) % 7 + 1 if dash else 1))


def _day(word: str) -> int:
    """The number of a day, which can be shortened to two letters."""
    name = word.removesuffix(".").removesuffix("s")
    for number, names in enumerate(_NAMES):
        if len(name) >= 2 and f" {name}" in f" {names}":
            return number
    raise LocalFault(
        "{text!r} is not a day of the week.", 'Write it like "mon-fri" or "sat,sun".'
    ).format(text=word)
