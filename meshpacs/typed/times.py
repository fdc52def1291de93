"""Reads times of day (`14:30`, `14.30`, `1430`, `2:30pm`) and durations (`90m`, `2 days`)."""

import re

from meshpacs.common.errors import LocalFault
from meshpacs.typed.days import plain

DAY_MINUTES = 24 * 60

SUFFIX = r"[ap]\.? ?m\b\.?|uhr|h"
"""The suffixes that may follow a time."""

_TIME = re.compile(
    r"(?P<hour>\d\d?)(?:(?P<sign>[:.h]?)(?P<minute>\d\d)(?:(?P=sign)(?P<second>[0-5]\d)"
    rf"(?:\.\d+)?)?)? ?(?P<suffix>{SUFFIX}|)"
)
_NAMED = {"noon": "12", "midnight": "0"}

UNITS = {
    "m": ("minutes", "minuten", "mins"), "h": ("hours", "hrs", "stunden", "std"),
    "d": ("days", "tage"),
}  # fmt: skip
UNIT_SECONDS = {"m": 60, "h": 3600, "d": 86_400}


def clock_time(text: str) -> str:
    """Read a time as HH:MM or HH:MM:SS, up to 24:00; empty if the text is not a time."""
    text = plain(text).lower()
    found = _TIME.fullmatch(_NAMED.get(text, text))
    if found is None:
        return ""
    hour = int(found["hour"])
    minute = int(found["minute"] or 0)
    second = found["second"]
    if found["suffix"].startswith(("a", "p")):
        if not 1 <= hour <= 12:
            return ""
        hour = hour % 12 + (12 if found["suffix"].startswith("p") else 0)
    if minute > 59 or 60 * hour + minute > DAY_MINUTES:
        return ""
    return f"{hour:02}:{minute:02}" + (f":{second}" if second else "")


def read_time(text: str) -> str:
    """Read a time of day as HH:MM, or as HH:MM:SS if it has seconds.

    Raises:
        LocalFault: it is none.
    """
    if not "" < (found := clock_time(text)) < "24":
        raise no_time(text)
    return found.removesuffix(":00") if found[5:] else found


def no_time(text: str) -> LocalFault:
    return LocalFault("{text!r} is not a time of day.", "Write it like 14:30 or 2:30pm.").format(
        text=text
    )


def read_duration(text: str) -> str:
    """Read a duration as a number with `m`, `h` or `d`. `1M` is refused: it may be a month.

    Raises:
        LocalFault: it is none.
    """
    if found := re.fullmatch(r"([1-9][0-9]{0,5}) ?(?!M$)([A-Za-z]+)", plain(text)):
        for unit, words in UNITS.items():
            if any(word.startswith(found[2].lower()) for word in words) and found[2] not in "sS":
                return found[1] + unit
    raise LocalFault("{text!r} is not a duration.", "Write it like 90m, 72h or 7d.").format(
        text=text
    )


def seconds_of(duration: str) -> int:
    """The seconds of a duration that `read_duration` has returned."""
    return int(duration[:-1]) * UNIT_SECONDS[duration[-1]]
