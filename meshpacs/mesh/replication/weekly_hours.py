"""Reads days and hours in free text: `Mon-Fri 8:00-18:00`, `weekdays 8 to 6pm`."""

import re

DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
EVERY_DAY = frozenset(range(7))
GROUPS = {"daily": EVERY_DAY, "weekday": frozenset(range(5)), "weekend": frozenset((5, 6))}

DAY_MINUTES = 24 * 60

_DASH = re.compile(r"\s*[-–—]\s*|\s+to\s+")
_HALVES = frozenset({"am", "pm"})
_TIME = r"(\d{1,2})(?:[:.](\d\d))? ?(am|pm|h|)"

HOURS = re.compile(rf"(?<!\w){_TIME}-{_TIME}(?!\w)", re.IGNORECASE)
"""Finds hours in what `with_plain_dashes` returns."""


def with_plain_dashes(text: str) -> str:
    """The text in one line, with a hyphen for `–` and `to`, and no spaces around it."""
    return _DASH.sub("-", " ".join(text.split()))


def minutes_of(hours: re.Match[str]) -> tuple[int, int]:
    """Begin and end of hours in minutes after midnight; the end is later by at most a day.

    Raises:
        ValueError: one is no time of day, or the hours are ambiguous; the message names them.
    """
    hour, minute, half, *last = hours.groups()
    begin, end, end_half = _minutes(hour, minute, half), _minutes(*last), last[2].lower()
    if not half and 1 <= int(hour) <= 12:
        if end_half in _HALVES:
            # `2-6pm` begins at 14:00, `8-6pm` at 8:00.
            begin = _minutes(hour, minute, end_half)
            if begin >= end:
                begin = (begin + DAY_MINUTES // 2) % DAY_MINUTES
        elif 0 < end <= begin:
            raise ValueError(
                f"{hours[0]} ends before it begins; write hours after noon as 17:00 or 5pm"
            )
    return begin, end if begin < end else end + DAY_MINUTES


def _minutes(hour: str, minute: str | None, half: str) -> int:
    hours, minutes = int(hour), int(minute or 0)
    if half.lower() in _HALVES:
        valid = 1 <= hours <= 12
        hours = hours % 12 + 12 * (half.lower() == "pm")
    else:
        valid = True
    if not valid or minutes > 59 or 60 * hours + minutes > DAY_MINUTES:
        shown = f"{hour}:{minute}" if minute else hour
        raise ValueError(f"{shown}{half} is no time of day")
    return 60 * hours + minutes


def days_of(text: str) -> frozenset[int]:
    """The days of a list such as `mon-wed, sat`, from 0 for Monday.

    Raises:
        ValueError: a word is no day; the message names it.
    """
    found: set[int] = set()
    words = [word for word in re.split(r"[\s,;:]+", text.lower()) if word not in {"", "and"}]
    for word in words:
        if group := GROUPS.get(word.removesuffix("s")):
            found |= group
            continue
        first, dash, last = word.partition("-")
        day = _day(first)
        found.add(day)
        while dash and day != _day(last):
            day = (day + 1) % 7
            found.add(day)
    return frozenset(found)


def _day(word: str) -> int:
    """The number of a day, which can be shortened to two letters."""
    name = word.removesuffix("s")
    for number, day in enumerate(DAYS):
        if len(name) >= 2 and day.startswith(name):
            return number
    raise ValueError(f"{word!r} is no day")
