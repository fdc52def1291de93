"""Reads speed limits such as `mon-fri 08:00-18:00 2 Mbit/s`, and applies them.

An ambiguous rate in config.toml does not stop the node: its comma or point is a decimal mark,
except that `,000` means thousands. `config check` shows how it is read.
"""

import math
import re
from collections.abc import Iterable, Iterator
from functools import cache

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.typed.days import plain
from meshpacs.typed.lists import read_list
from meshpacs.typed.numbers import has_group, read_number
from meshpacs.typed.times import DAY_MINUTES
from meshpacs.typed.weekly_hours import EVERY_DAY, Hours, read_hours

LEAST_BIT_S = 100_000
"""The lowest limit.

Below it, peers would consider the links lost (`COPY_STALL_S` in `bulk_server.py`).
"""

EXAMPLES = (
    'Write it like "mon-fri 08:00-18:00 2 Mbit/s", "sat,sun unlimited" or "20 Mbit/s" (at all '
    "other times)."
)

_SPEED = re.compile(
    r"(?<![\d.:])(?<!\d,)(?:(?P<number>\d+(?:[.,]\d+)?) ?(?P<factor>[kKMmGg])(?P<binary>i)?"
    r"(?P<unit>(?i:bits?|bytes?|b))(?:/s(?:ec)?|ps)?|(?i:unlimited|unbegrenzt))(?![\w/])"
)


class SpeedLimit(Frozen):
    hours: Hours
    bytes_s: float
    """Bytes per second; infinity for no limit."""

    def __str__(self) -> str:
        number = f"{self.bytes_s / 125_000:f}".rstrip("0").rstrip(".")
        if has_group(number):  # 1.125 could be read as 1125
            number += "0"
        speed = "unlimited" if self.bytes_s == math.inf else f"{number} Mbit/s"
        return f"{self.hours} {speed}".removeprefix("daily ")


def speed_at(limits: Iterable[SpeedLimit], weekday: int, minute: int) -> float:
    """Bytes per second by the first limit that applies; infinity if none does."""
    return next(
        (limit.bytes_s for limit in limits if limit.hours.applies(weekday, minute)), math.inf
    )


def clean_limits(text: str) -> tuple[str, ...]:
    """Read limits that a user has typed, and write each as a separate entry.

    Raises:
        LocalFault: as for `read_limits`, or one can mean different things.
    """
    return tuple(map(str, read_limits(read_list(text, ";"), strict=True)))


@cache
def read_limits(texts: tuple[str, ...], *, strict: bool = False) -> tuple[SpeedLimit, ...]:
    """Read the limits of a configuration; `strict` as for `read_hours`.

    Raises:
        LocalFault: one cannot be read, is too low, or never applies.
    """
    limits = [(text, limit) for text in texts for limit in _read(text, strict=strict)]
    for position, (text, limit) in enumerate(limits[:-1]):
        begin, end = limit.hours.span or (0, DAY_MINUTES)
        if limit.hours.days == EVERY_DAY and end - begin == DAY_MINUTES:
            if not strict and len(_SPEED.findall(plain(text))) == 1 < len(list(_read(text))):
                del limits[position + 1 :]  # releases have read this text as one limit
                break
            raise LocalFault(
                "{text!r} never applies, because {other!r} comes before it and always applies.",
                "The first limit that matches applies: put the general one last.",
            ).format(text=str(limits[position + 1][1]), other=str(limit))
    return tuple(limit for _, limit in limits)


def _read(text: str, *, strict: bool = False) -> Iterator[SpeedLimit]:
    """Read the limits in one text.

    A single speed may stand anywhere. If there are several, each must follow its days and hours.
    """
    rest = plain(text)
    speeds = list(_SPEED.finditer(rest))
    if not speeds:
        raise LocalFault("{text!r} has no speed.", EXAMPLES).format(text=text)
    starts = [0, *(speed.end() for speed in speeds)]
    parts = [rest[start : speed.start()] for start, speed in zip(starts, speeds, strict=False)]
    after = rest[starts[-1] :]
    is_followed = after.strip(" ,;")
    if is_followed and (speeds[1:] or (strict and after[0] == "," and parts[0].strip())):
        raise LocalFault("{text!r} has no speed.", EXAMPLES).format(text=is_followed)
    parts[-1] += after
    for part, speed in zip(parts, speeds, strict=True):
        bytes_s = _bytes_s(text, speed, strict=strict)
        yield from (SpeedLimit(hours, bytes_s) for hours in read_hours(part, strict=strict))


def _bytes_s(text: str, speed: re.Match[str], *, strict: bool) -> float:
    if (number := speed["number"]) is None:
        return math.inf
    power = 1 + "kmg".index(speed["factor"].lower())
    amount = read_number(number, speed[0], strict=strict)
    is_bytes = speed["unit"] == "B" or speed["unit"].lower().startswith("by")
    bit_s = amount * (1024 if speed["binary"] else 1000) ** power * (8 if is_bytes else 1)
    if bit_s < LEAST_BIT_S:
        raise LocalFault(
            "{text!r} is too slow for anything to arrive.", "Use at least 0.1 Mbit/s."
        ).format(text=text)
    return float(bit_s / 8)
