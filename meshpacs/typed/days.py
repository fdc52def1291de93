"""Reads dates: `2026-12-28`, `28.12.26`, `28122026`, `12/28/2026`, `28 Dec 2026`, `tomorrow`.

A date without a year or century is the nearest such day, but the next one for an appointment, an
absence or the end of a collection. A birth date needs its year, and its century if two are
possible.
"""

import re
import unicodedata
from calendar import monthrange
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, timedelta

from meshpacs.common.errors import LocalFault

FIRST_YEAR = 1850
"""Digits that would mean a year before this one are not read as a date."""

YEARS_AHEAD = 20
"""A two-digit year that would be more than this many years ahead belongs to the last century."""

MONTHS = (
    "january januar", "february februar", "march märz maerz mrz", "april", "may mai", "june juni",
    "july juli", "august", "september", "october oktober", "november", "december dezember",
)  # fmt: skip

RELATIVE = {"yesterday": -1, "today": 0, "tomorrow": 1, "gestern": -1, "heute": 0, "morgen": 1}

_DAY = r"(?P<day>\d\d?)"
_MONTH = r"(?P<month>\d\d?)"
_NAME = r"(?P<month>[^\W\d]{3,9})\.?"
_YEAR = r"(?P<year>\d{4}|\d\d)"
_ORDINAL = r"(?:\.|st|nd|rd|th)?"
_FORMS = (
    r"(?P<year>\d{4})(?P<month>\d\d)(?P<day>\d\d)",
    r"(?P<day>\d\d)(?P<month>\d\d)(?P<year>(?:1[89]|2[0-9])\d\d)",
    rf"(?P<year>\d{{4}})(?P<sign>[-./]){_MONTH}(?P=sign){_DAY}",
    rf"{_DAY}(?P<sign>[-./]){_MONTH}(?P=sign){_YEAR}",
    rf"{_MONTH}(?P<sign>[-/]){_DAY}(?P=sign){_YEAR}",  # as in the USA
    r"(?P<year>\d\d)-(?P<month>\d\d)-(?P<day>\d\d)",
    rf"{_DAY}{_ORDINAL}[ /-]?{_NAME}[ /-]?{_YEAR}",
    rf"{_NAME} ?{_DAY}{_ORDINAL} {_YEAR}",
)

_MIDNIGHT = r"[t ]00:00(?::00(?:\.0+)?)?$"
"""A time that spreadsheets add to dates. With a time zone the date could be another one."""

DASHES = str.maketrans(dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2212", "-"))
"""Replaces the dashes and the minus sign of word processors by a hyphen."""


def plain(text: str) -> str:
    """The text in one line, with the digits, spaces and hyphens of ASCII."""
    return " ".join(unicodedata.normalize("NFKC", text).translate(DASHES).split())


def possible_days(text: str, years: range = range(FIRST_YEAR, 10_000)) -> tuple[date, ...]:
    """The days within these years that a text can mean. `14.2.70` can be in 2070 or in 1970."""
    text = re.sub(_MIDNIGHT, "", plain(text.replace(",", " ")).lower())
    text = re.sub(r"(?<=\d\.) (?=\d)", "", text)
    found = (day for form in _FORMS for day in _days(re.fullmatch(form, text)))
    return tuple(dict.fromkeys(day for day in found if day.year in years))


def _days(written: re.Match[str] | None) -> Iterator[date]:
    if written is None:
        return
    year = written["year"]
    month = written["month"]
    named = (number for number, names in enumerate(MONTHS, 1) if f" {month}" in f" {names}")
    number = int(month) if month.isdecimal() else next(named, 0)
    for century in ("20", "19") if len(year) == 2 else ("",):
        with suppress(ValueError):
            yield date(int(century + year), number, int(written["day"]))


def read_day(text: str, today: date, *, ahead: bool = False) -> date:
    """Read a date. Without a year it is the nearest such day, or with `ahead` the next one.

    Raises:
        LocalFault: it is no date, or can mean several days.
    """
    if (offset := RELATIVE.get(text.strip().lower())) is not None:
        return today + timedelta(days=offset)
    days = possible_days(text)
    if days:
        latest = today.year + (99 - YEARS_AHEAD if ahead else YEARS_AHEAD)
        days = possible_days(text, range(latest - 99, latest + 1)) or days
    elif not re.search(r"\d{3}", text):
        years = range(today.year - 1, today.year + 2)
        dated = (day for year in years for day in possible_days(f"{text} {year}"))
        near = [day for day in dated if day >= today or not ahead]
        days = tuple(sorted(near, key=lambda day: abs(day - today))[:1])
    return _only_day(text, days)


def read_age(text: str, today: date) -> int:
    """Read an age as days: `730`, `730d`, `52w`, `18mo`, `2y` or a past date with its year.

    Minutes and hours are refused, as `6m` is probably meant to be months.

    Raises:
        LocalFault: it is no age, or is ambiguous.
    """
    written = plain(text).lower()
    if found := re.fullmatch(r"([0-9]{1,9}) ?(?:d|days?|tage?n?|)", written):
        return int(found[1])
    if found := re.fullmatch(r"([0-9]{1,4}) ?(?:w|weeks?|wochen?)", written):
        return 7 * int(found[1])
    months = r"([0-9]{1,3}) ?(?:mos?|months?|monate?n?|(y|yrs?|years?|jahre?n?))"
    if found := re.fullmatch(months, written):
        count = int(found[1]) * (12 if found[2] else 1)
        year, month = divmod(12 * today.year + today.month - 1 - count, 12)
        day = min(today.day, monthrange(year, month + 1)[1])
        return (today - date(year, month + 1, day)).days
    if possible_days(text) and (age := (today - read_day(text, today)).days) >= 0:
        return age
    raise LocalFault(
        "{text!r} is not an age.",
        "Write it like 730d, 52w, 18mo or 2y, or give a past date such as 2025-01-31.",
    ).format(text=text)


def birth_days(text: str, today: date) -> tuple[date, ...]:
    """The birth dates that a text can mean."""
    return tuple(day for day in possible_days(text) if day <= today)


def read_birth_day(text: str, today: date) -> date:
    """Read a birth date.

    Raises:
        LocalFault: there is no such day until today, or it is not clear which one is meant.
    """
    if not (days := birth_days(text, today)):
        if possible_days(text):
            raise LocalFault("The birth date {text!r} is in the future.", "Check its year.").format(
                text=text
            )
        raise LocalFault("{text!r} is not a birth date.", "Write it like 1964-02-29.").format(
            text=text
        )
    return _only_day(text, days)


def _only_day(text: str, days: tuple[date, ...]) -> date:
    if not days:
        raise LocalFault("{text!r} is not a date.", "Write it like 2026-01-31.").format(text=text)
    if days[1:]:
        raise LocalFault(
            "{text!r} can mean several days: {days}.", "Write it like 2026-01-31."
        ).format(text=text, days=", ".join(map(str, sorted(days))))
    return days[0]
