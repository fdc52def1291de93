"""Parses the text of the search field: a name, Patient ID, accession number or birth date.

The text does not say which of them it is. So several queries find the candidates, and
`TypedSearch.has` decides: each word must be in the study, as the beginning of a part of the name,
as the birth date or its year, or as a whole ID or accession number.
"""

import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from datetime import date
from itertools import filterfalse, product

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_SEARCH_CHARACTERS, MAX_VALUES_PER_KEY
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
from meshpacs.dataset.person_names import fold_text, wild_card
from meshpacs.query.naming import BIRTH_DATE, is_covered, whole_names
from meshpacs.query.order import DESCRIPTION, REFERRER
from meshpacs.query.query import NamedPatient, Query
from meshpacs.query.typed_names import has_digit, is_in_name, name_key, with_joined_particles
from meshpacs.typed.days import FIRST_YEAR, birth_days

ACCESSION = tag_of("AccessionNumber")

_NO_NAME = re.compile(r"[\d*?./-]*")
_MARKED_DATE = re.compile(
    r"(?<!\S)(?:\(|\*|geb\.)+\s*(\d\d?(?:\.\d\d?\.|\.? ?[^\W\d]{3,9}\.? ?)\d{4})\b\)?"
)
"""A birth date as it is written in letters: `(*14.2.1970)`, `geb. 14.2.1970`."""

_ONLY_A_DATE = re.compile(r"\d{4}\D|\D\d{4}| ")
"""Without a space, or four digits and a separator, a date can also be an ID such as 12-11-56."""

_SIX_DIGITS = re.compile(r"^(\d\d)(\d\d)(\d\d)$")
"""A birth date as `140270`. It counts only beside a name: alone, it is as likely a Patient ID."""

MAX_ID_LETTERS = 7
"""An ID with up to so many letters is searched in each mixture of cases; each letter doubles them.

Members compare IDs with their case (PS3.4 C.2.2.2.1), and a wild card would name no patient.
"""

MAX_ID_CHARACTERS = 64
"""The length of the VR LO."""

MAX_ID_SPELLINGS = MAX_VALUES_PER_KEY // 2
"""Maximum values in the key for a typed ID. The rest is for the IDs that it stands for."""


class TypedSearch(Frozen):
    """A search for studies by a text."""

    queries: tuple[Query, ...]
    """The queries for candidates. Each wanted study matches at least one of them."""
    words: tuple[str, ...]
    _today: date
    _description: tuple[str, ...] = ()
    _referrer: tuple[str, ...] = ()
    _named: tuple[NamedPatient, ...] = ()
    """The patient, if the text is only a whole name and a birth date. Similar names then match."""
    former_ids: tuple[tuple[str, PatientId], ...] = ()
    """Typed Patient IDs, each with an ID that has replaced it."""

    def has(self, record: Record) -> bool:
        """Whether a candidate that one of the queries has found matches the typed text."""
        return self.has_fields(record) and self.has_words(record)

    def has_fields(self, record: Record) -> bool:
        """Whether a study has the typed description and referring physician."""
        description = [fold_text(first_text(record, DESCRIPTION))]
        if not all(any(_is_one_of(f"*{word}*", description)) for word in self._description):
            return False
        return all(is_in_name(word, first_text(record, REFERRER)) for word in self._referrer)

    def has_words(self, record: Record) -> bool:
        """Whether a patient or study has the words of the search field."""
        numbers = {fold_text(first_text(record, tag).strip()) for tag in (PATIENT_ID, ACCESSION)}
        present = PatientId(
            stripped_text(record, PATIENT_ID), stripped_text(record, ISSUER_OF_PATIENT_ID)
        )
        numbers |= {fold_text(former) for former, new in self.former_ids if new == present}
        if any(_is_one_of(" ".join(self.words), numbers)):
            return True
        born = first_text(record, BIRTH_DATE).replace(".", "").strip()
        name = first_text(record, PATIENT_NAME)
        if any(born == day and is_covered(name, whole_names(typed)) for typed, day in self._named):
            return True

        has_name = not all(map(has_digit, self.words))

        def has_word(word: str) -> bool:
            day = _SIX_DIGITS.sub(r"\1.\2.\3", word) if has_name else word
            return (
                born in birth_dates(day, self._today)
                or (word == born[:4] and _is_year(word, self._today))
                or any(_is_one_of(word, numbers))
                or is_in_name(word, name)
            )

        readings = {self.words, with_joined_particles(self.words)}
        return any(all(map(has_word, words)) for words in readings)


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
    words = tuple(_with_joined_dates(words, today))
    days = {word: birth_dates(word, today) for word in words}
    dates = [word for word in words if days[word] and _ONLY_A_DATE.search(word)]
    others = [word for word in words if word not in dates]
    names = list(filterfalse(_NO_NAME.fullmatch, others))
    numbers = list(filter(has_digit, others))
    first_days = next(filter(None, days.values()), ("",))
    named = _named_patients(names, first_days)
    is_name_and_date = bool(named) and len(dates) == 1 and not numbers

    shared_keys = dict(filters) | _keys_of_fields(described, referring)
    if dates:
        shared_keys[BIRTH_DATE] = days[dates[0]]
    may_have_year = bool(names) and BIRTH_DATE not in shared_keys
    years = [word for word in numbers if may_have_year and _is_year(word, today)]
    may_have_id = bool(numbers) or not (is_name_and_date or PATIENT_ID in shared_keys)

    # Each attribute that the other words may belong to gets a query of its own.
    alternatives: list[dict[int, Value]] = []
    if is_name_and_date:
        alternatives.append({PATIENT_NAME: _similar_name_key(names)})
    elif years:
        year = f"{years[0]}0101-{years[0]}1231"
        alternatives.append({PATIENT_NAME: name_key(names), BIRTH_DATE: (year,)})
        alternatives.append({PATIENT_NAME: name_key(years)})  # as in `Phantom^2024`
    elif names:
        alternatives.append({PATIENT_NAME: name_key(names)})
    if may_have_id and (ids := _id_key(_possible_ids(others, numbers, years))):
        alternatives.append({PATIENT_ID: ids})
    if numbers:
        alternatives.append({ACCESSION: _id_key([" ".join(others), *numbers])})
    if not dates and (possible_days := _days_of(numbers, today)):
        alternatives.append({BIRTH_DATE: possible_days})

    def query(keys: dict[int, Value]) -> Query:
        return Query(Level.STUDY, tuple(sorted(keys.items())), named=named or None)

    queries = tuple(query(shared_keys | keys) for keys in alternatives or [{}])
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


def _possible_ids(words: Sequence[str], numbers: Sequence[str], years: Sequence[str]) -> list[str]:
    """The texts that may be a Patient ID: all words together, as it may have spaces, and each one.

    Beside a number that is no year, a word without digits is a name. So is one with a wild card.
    """
    texts = " ".join(words), *(words if numbers == years else numbers)
    return [text for text in texts if has_digit(text) or (text and not _has_wild_card(text))]


def _id_key(texts: Sequence[str]) -> Value:
    """A key that finds each of these IDs in the usual cases, and short ones in any case."""
    values = [case for text in texts for case in (text, text.upper(), text.lower(), text.title())]
    if not any(map(_has_wild_card, texts)):
        is_one_word = len(set(texts)) == 1  # several words without digits are nearly always a name
        values += (
            case for text in texts if is_one_word or has_digit(text) for case in _all_cases(text)
        )
    return tuple(dict.fromkeys(values))[:MAX_ID_SPELLINGS]


def _all_cases(text: str) -> Iterator[str]:
    """Each mixture of capitals and small letters; none if there would be too many."""
    is_short = len(text) <= MAX_ID_CHARACTERS and sum(map(str.isalpha, text)) <= MAX_ID_LETTERS
    if is_short and text.isascii():
        yield from map("".join, product(*(sorted({c.upper(), c.lower()}) for c in text)))


def _with_joined_dates(words: Sequence[str], today: date) -> Iterator[str]:
    """The words, but a date with the name of its month as one: `14 Feb 1970`."""
    at = 0
    while at < len(words):
        joined = (" ".join(words[at : at + count]) for count in (3, 2))
        word = next((text for text in joined if birth_dates(text, today)), words[at])
        yield word
        at += word.count(" ") + 1


def _is_year(word: str, today: date) -> bool:
    return re.fullmatch("[0-9]{4}", word) is not None and FIRST_YEAR <= int(word) <= today.year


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
    return tuple(word for word in words if word.strip("*?./-'’`"))


def birth_dates(word: str, today: date) -> tuple[str, ...]:
    """The days that a word can mean, as YYYYMMDD."""
    return tuple(f"{day:%Y%m%d}" for day in birth_days(word, today))


def _has_wild_card(text: str) -> bool:
    return "*" in text or "?" in text


def _is_one_of(word: str, values: Iterable[str]) -> Iterable[bool]:
    pattern = wild_card(fold_text(word))
    return (pattern.fullmatch(value) is not None for value in values if value)
