"""Reads speed limits such as `mon-fri 08:00-18:00 2 Mbit/s`, and applies them."""

import math
import re
from collections.abc import Iterable
from functools import cache

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.mesh.replication import weekly_hours

LEAST_BIT_S = 100_000
"""The lowest limit. Below it peers would take the links for lost (`COPY_STALL_S` in
`bulk_server.py`)."""

EXAMPLES = (
    'Write it like "mon-fri 08:00-18:00 2 Mbit/s", "sat,sun unlimited" or "20 Mbit/s" (at all '
    "other times)."
)

_SPEED = re.compile(
    r"(?<![\d.,:])(?:(?P<number>\d+(?:[.,]\d+)?) ?(?P<factor>[kKMmGg])"
    r"(?P<unit>[Bb]its?|[Bb])(?:/s|ps)?|unlimited)(?![\w/])"
)


class SpeedLimit(Frozen):
    """A limit for some hours of some days. Hours over midnight belong to the day they begin on."""

    days: frozenset[int]
    """The weekdays; 0 is Monday."""
    begin: int
    """The start, in minutes after midnight."""
    end: int
    """The end in the same unit: later than `begin`, by at most a day."""
    bytes_s: float
    """Bytes per second; infinity for no limit."""

    def applies(self, weekday: int, minute: int) -> bool:
        """Whether the limit applies in this minute of this day."""
        if weekday in self.days and self.begin <= minute < self.end:
            return True
        return (weekday - 1) % 7 in self.days and minute + weekly_hours.DAY_MINUTES < self.end


def speed_at(limits: Iterable[SpeedLimit], weekday: int, minute: int) -> float:
    """Bytes per second by the first limit that applies; infinity if none does."""
    return next((each.bytes_s for each in limits if each.applies(weekday, minute)), math.inf)


@cache
def read_limits(texts: tuple[str, ...]) -> tuple[SpeedLimit, ...]:
    """Read the limits of a configuration.

    Raises:
        LocalFault: one cannot be read, is too low, or never applies.
    """
    limits = tuple(map(_read, texts))
    for position, limit in enumerate(limits[:-1]):
        if (
            limit.days == weekly_hours.EVERY_DAY
            and limit.end - limit.begin == weekly_hours.DAY_MINUTES
        ):
            raise LocalFault(
                "{text!r} never applies, because {other!r} comes before it and applies always.",
                "The first limit that fits applies: put the general one last.",
            ).format(text=texts[position + 1], other=texts[position])
    return limits


def _read(text: str) -> SpeedLimit:
    rest = weekly_hours.with_plain_dashes(text)
    speed = _SPEED.search(rest)
    if speed is None:
        raise LocalFault("{text!r} has no speed.", EXAMPLES).format(text=text)
    rest = rest[: speed.start()] + rest[speed.end() :]
    begin, end = 0, weekly_hours.DAY_MINUTES
    try:
        if hours := weekly_hours.HOURS.search(rest):
            rest = rest[: hours.start()] + rest[hours.end() :]
            begin, end = weekly_hours.minutes_of(hours)
        days = weekly_hours.days_of(rest) or weekly_hours.EVERY_DAY
    except ValueError as error:
        raise LocalFault("{text!r}: {error}.", EXAMPLES).format(text=text, error=error) from error
    return SpeedLimit(days, begin, end, _bytes_s(text, speed))


def _bytes_s(text: str, speed: re.Match[str]) -> float:
    if speed["number"] is None:
        return math.inf
    factor = {"k": 10**3, "m": 10**6, "g": 10**9}[speed["factor"].lower()]
    bit_s = float(speed["number"].replace(",", ".")) * factor * (8 if speed["unit"] == "B" else 1)
    if bit_s < LEAST_BIT_S:
        raise LocalFault(
            "{text!r} is too slow for anything to arrive.", "Use at least 0.1 Mbit/s."
        ).format(text=text)
    return bit_s / 8
