"""Parses the text of the search field: a name, Patient ID, accession number or birth date.

The text does not say which of them it is. So several queries find the candidates, and
`TypedSearch.has` decides: each word must be in the study, as the beginning of a part of the name,
as the birth date, or as a whole number.
"""

import re
import unicodedata
from collections.abc import Iterable, Sequence
from datetime import date
from itertools import filterfalse, product

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_SEARCH_CHARACTERS
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    Level,
    Record,
    Value,
    first_text,
    stripped_text,
    tag_of,
)
from meshpacs.dataset.person_names import TRANSLITERATED, fold_text, spellings, wild_card
from meshpacs.query.naming import BIRTH_DATE, is_covered, whole_names
from meshpacs.query.order import DESCRIPTION, REFERRER
from meshpacs.query.query import NamedPatient, Query
from meshpacs.typed.days import birth_days

ACCESSION = tag_of("AccessionNumber")

_NO_NAME = re.compile(r"[\d*?./-]*")
_MARKED_DATE = re.compile(r"(?<!\S)(?:\(|\*|geb\.)+\s*(\d\d?\.\d\d?\.\d{4})\b\)?")
"""A birth date as it is written in letters: `(*14.2.1970)`, `geb. 14.2.1970`."""

_FULL_YEAR = re.compile(r"\d{4}\D|\D\d{4}")
"""Without a year of four digits and a separator, a date can also be an ID such as 12-11-56."""

MAX_UMLAUTS = 3
"""Maximum places in a name at which both spellings are searched. Each doubles the key's values."""


class TypedSearch(Frozen):
    """A search for studies by a text."""

    queries: tuple[Query, ...]
    """The queries for candidates. Each wanted study matches at least one of them."""
    _words: tuple[str, ...]
    _today: date
    _description: tuple[str, ...] = ()
    _referrer: tuple[str, ...] = ()
    _named: tuple[NamedPatient, ...] = ()
    """The patient, if the text is only a whole name and a birth date. Similar names then match."""
    former_ids: tuple[tuple[str, PatientId], ...] = ()
    """Typed Patient IDs, each with an ID that has replaced it."""

    def has(self, record: Record) -> bool:
        """Whether a candidate that one of the queries has found matches the typed text."""
        description = [fold_text(first_text(record, DESCRIPTION))]
        if not all(any(_is_one_of(f"*{word}*", description)) for word in self._description):
            return False
        if not all(is_in_name(word, first_text(record, REFERRER)) for word in self._referrer):
            return False
        numbers = {fold_text(first_text(record, tag).strip()) for tag in (PATIENT_ID, ACCESSION)}
        present = PatientId(
            stripped_text(record, PATIENT_ID), stripped_text(record, ISSUER_OF_PATIENT_ID)
        )
        numbers |= {fold_text(former) for former, new in self.former_ids if new == present}
        if any(_is_one_of(" ".join(self._words), numbers)):
            return True
        born = first_text(record, BIRTH_DATE).replace(".", "").strip()
        name = first_text(record, PATIENT_NAME)
        if any(born == day and is_covered(name, whole_names(typed)) for typed, day in self._named):
            return True
        return all(
            born in birth_dates(word, self._today)
            or any(_is_one_of(word, numbers))
            or is_in_name(word, name)
            for word in self._words
        )


def read_search(
    text: str,
    filters: Iterable[tuple[int, Value]],
    today: date,
    *,
    description: str = "",
    referrer: str = "",
) -> TypedSearch:
    """Read a text; an empty one finds all studies that match the filters.

    Each word of `description` must be in the study's description, and each of `referrer` must begin
    a part of the referring physician's name.

    Raises:
        LocalFault: a text is too long.
    """
    if max(map(len, (text, description, referrer))) > MAX_SEARCH_CHARACTERS:
        raise LocalFault(
            "The text has more than {limit} characters.",
            "Type a name, a Patient ID or a birth date.",
        ).format(limit=MAX_SEARCH_CHARACTERS)
    text = _MARKED_DATE.sub(r"\1", text)
    words, described, referring = map(typed_words, (text, description, referrer))
    days = {word: birth_dates(word, today) for word in words}
    dates = [word for word in words if days[word] and _FULL_YEAR.search(word)]
    others = [word for word in words if word not in dates]
    names = list(filterfalse(_NO_NAME.fullmatch, others))
    numbers = list(filter(_has_digit, others))
    first_days = next(filter(None, days.values()), ("",))
    named = _named_patients(names, first_days)
    is_name_and_date = bool(named) and len(dates) == 1 and not numbers

    shared_keys = dict(filters) | _keys_of_fields(described, referring)
    if dates:
        shared_keys[BIRTH_DATE] = days[dates[0]]

    # Each attribute that the other words may belong to gets a query of its own.
    alternatives: dict[int, Value] = {}
    if is_name_and_date:
        alternatives[PATIENT_NAME] = _similar_name_key(names)
    elif names:
        alternatives[PATIENT_NAME] = name_key(names)
    if numbers:
        ids = _id_key([" ".join(others), *numbers])  # an ID may contain spaces
        alternatives |= {PATIENT_ID: ids, ACCESSION: ids}
    if not dates and (possible_days := _days_of(numbers, today)):
        alternatives[BIRTH_DATE] = possible_days

    def query(keys: dict[int, Value]) -> Query:
        return Query(Level.STUDY, tuple(sorted(keys.items())), named=named or None)

    if others:
        queries = tuple(query(shared_keys | {tag: value}) for tag, value in alternatives.items())
    else:
        queries = (query(shared_keys),)
    similar_to = named if is_name_and_date else ()
    return TypedSearch(queries, words, today, described, referring, similar_to)


def _keys_of_fields(description: Sequence[str], referrer: Sequence[str]) -> dict[int, Value]:
    """The keys for the words in the fields for the description and the referring physician."""
    keys: dict[int, Value] = {}
    if description:
        # Unsorted queries compare descriptions with their case (PS3.4 C.2.2.2.1).
        longest = max(description, key=len)
        cases = longest, longest.lower(), longest.upper(), longest.capitalize()
        keys[DESCRIPTION] = tuple(f"*{spelling}*" for spelling in dict.fromkeys(cases))
    if referrer:
        keys[REFERRER] = name_key(referrer)
    return keys


def _similar_name_key(words: Sequence[str]) -> Value:
    """A key that finds a name even if it lacks one of these words."""
    longest_words = sorted(words, key=len)[-3:]
    return tuple(value for word in longest_words for value in name_key([word]))


def _id_key(texts: Iterable[str]) -> Value:
    """A key that finds each of these IDs, as it is typed or in upper case."""
    return tuple(dict.fromkeys(spelling for text in texts for spelling in (text, text.upper())))


def _days_of(words: Iterable[str], today: date) -> tuple[str, ...]:
    """All birth dates that any of these words can mean."""
    return tuple(day for word in words for day in birth_dates(word, today))


def _named_patients(words: Sequence[str], days: Iterable[str]) -> tuple[NamedPatient, ...]:
    """One `NamedPatient` for each possible birth date.

    Titles such as `Dr.` are left out if the name is whole without them.
    """
    names = " ".join(word for word in words if not word.endswith(".")), " ".join(words)
    name = next(filter(whole_names, names), "")
    return tuple(NamedPatient(name, day) for day in days if name)


def typed_words(text: str) -> tuple[str, ...]:
    # Some people type digits of full width; `Muster^Eva` is copied from elsewhere.
    plain = re.sub(r"[,;^=]", " ", unicodedata.normalize("NFKC", text))
    words = re.sub(r"(\d\.)\s+(?=\d)", r"\1", plain).split()
    return tuple(word for word in words if word.strip("*?./-"))


def name_key(words: Sequence[str]) -> Value:
    """A key that finds names containing the longest part of these words.

    It has a value for each spelling of that part's umlauts.
    """
    parts = [part for word in words if not _has_digit(word) for part in re.split("-+", word)]
    longest = max(parts or words, key=len)
    # The shorter spellings match the umlauts, from which members remove the dots.
    written = max(spellings(longest), key=len)
    pieces = re.split(f"({TRANSLITERATED.pattern})", written, maxsplit=MAX_UMLAUTS)
    choices = ((piece, "") if place % 2 else (piece,) for place, piece in enumerate(pieces))
    return tuple(
        f"*{spelling}*" for spelling in dict.fromkeys((longest, *map("".join, product(*choices))))
    )


def is_in_name(word: str, name: str) -> bool:
    """Whether each part of a word begins a part of a name."""
    known = [part for spelling in spellings(name) for part in re.split(r"[\s^=-]+", spelling)]
    return all(
        any(any(_is_one_of(f"{spelling}*", known)) for spelling in spellings(part))
        for part in re.split("-+", word.strip("-"))
    )


def birth_dates(word: str, today: date) -> tuple[str, ...]:
    """The days that a word can mean, as YYYYMMDD."""
    return tuple(f"{day:%Y%m%d}" for day in birth_days(word, today))


def _has_digit(word: str) -> bool:
    return re.search(r"\d", word) is not None


def _is_one_of(word: str, values: Iterable[str]) -> Iterable[bool]:
    pattern = wild_card(fold_text(word))
    return (pattern.fullmatch(value) is not None for value in values if value)
