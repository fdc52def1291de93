"""Checks single numbers and terms against their rule; a violation raises `ValueError`.

Bounds on count and magnitude keep most text, dates and IDs from passing as numbers. Where a bound
is wide, a number must also not be one of the patient's, nor look like a date or an ID.
"""

import re
import struct
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from meshpacs.dataset.irregular_values import standard_form
from meshpacs.deidentification.vendors.lists import Rule, lists

BINARY = {"US": "<H", "SS": "<h", "UL": "<L", "SL": "<l", "FL": "<f", "FD": "<d"}

LONGEST_TEXT = 256

SMALLEST = 1e-30
"""The smallest allowed magnitude other than zero.

Text that is read as FD is smaller, or is beyond every bound.
"""

_NOT_SET = struct.pack("<f", 1.7e38)
"""The value that Philips writes for a number that does not apply."""

_NUMBER = re.compile(r"[+-]?(\d{1,12}(\.\d{0,24})?|\.\d{1,24})([eE][+-]?\d{1,3})?", re.ASCII)
_WORD = re.compile(r"[^\\%_, ]+")
_RUN = re.compile("[a-z]{4,}|[1-9][0-9]{4,}")

Identifiers = frozenset[str]
"""A patient's names, IDs and dates, as runs of letters or digits too long to occur by chance."""


class Kept(NamedTuple):
    """The part of a value that is kept."""

    raw: bytes | None
    dropped: frozenset[Rule] = frozenset()
    """The rules of the parts that were dropped."""


def identifiers(texts: Iterable[str], dates: Iterable[str]) -> Identifiers:
    """The identifiers in names and IDs, and in values of the VR DA."""
    forms = list(texts)
    for date in dates:
        month, day = date[4:6], date[6:]
        for year in (date[:4], date[2:4]):
            forms += [year + month + day, day + month + year, month + day + year]
    return frozenset(_RUN.findall(" ".join(forms).lower()))


def checked_texts(rule: Rule, texts: Sequence[str], own: Identifiers) -> list[str]:
    """Check the values of an attribute or entry, and return them in the form that may stay."""
    if len(texts) > rule.most_values:
        raise ValueError("too many values")
    return [checked_text(rule.form, text, own) for text in texts]


def checked_text(form: str, text: str, own: Identifiers) -> str:
    """Check a number or a term, and return it in the form that may stay."""
    if not (text := text.strip(" \0\t\r\n")):
        return ""
    if len(text) > LONGEST_TEXT:
        raise ValueError("too long")
    if form[0].isdigit():
        if not _NUMBER.fullmatch(text := standard_form("DS", text) or ""):
            raise ValueError("no number")
        _check_number(float(text), float(form), own)
        return text
    if terms := lists().terms.get(form):
        return _WORD.sub(lambda word: word[0] if word[0] in terms else "X", text)
    if not (found := lists().patterns[form].fullmatch(text)):
        raise ValueError("not a listed term")
    text = found[found.lastgroup or 0]
    _check_runs(text, own)
    return text


def check_binary(rule: Rule, vr: str, raw: bytes, own: Identifiers) -> None:
    """Check the numbers of a value with a binary VR."""
    if (vr, raw) == ("FL", _NOT_SET):
        return
    count, rest = divmod(len(raw), struct.calcsize(BINARY[vr]))
    if rest or count > rule.most_values or not rule.form[0].isdigit():
        raise ValueError("not the listed numbers")
    for (number,) in struct.iter_unpack(BINARY[vr], raw):
        _check_number(number, float(rule.form), own)
    if re.fullmatch(rb"[\w^ .-]{5,}\0*", raw):
        raise ValueError("text")
    _check_runs(raw.decode("latin_1"), own)


def has_identifier(text: str, own: Identifiers) -> bool:
    return not own.isdisjoint(_RUN.findall(text.lower()))


def resembles_identifier(number: float, own: Identifiers, *, is_large: bool = False) -> bool:
    """Whether a number has the digits of one of the patient's, or looks like a date or an ID.

    Large values that are real, such as times in microseconds, are round, unless `is_large` is set.
    """
    size = abs(number)
    whole, _, fraction = f"{size:.15g}".partition(".")
    if not is_large and size >= (1e7 if fraction else 1e6) and len(whole.rstrip("0")) > 5:
        return True
    around_point = (fraction.lstrip("0"), whole + fraction)
    return (whole in own and not fraction) or any(len(n) > 6 and n in own for n in around_point)


def _check_runs(text: str, own: Identifiers) -> None:
    if has_identifier(text, own):
        raise ValueError("an identifier")


def _check_number(number: float, limit: float, own: Identifiers) -> None:
    if number and not SMALLEST <= abs(number) <= limit:
        raise ValueError("out of bounds")
    if resembles_identifier(number, own):
        raise ValueError("an identifier")
