"""Decides whether a query names a patient, and whose names it covers (PROTOCOL 5.12).

A patient is named by an exact birth date, a family name and a given name, as in the demographic
query of IHE XCPD. Patient IDs, accession numbers and UIDs name nobody, because they can be
enumerated.
"""

import re
import unicodedata
from collections.abc import Callable, Collection

from meshpacs.dataset.attributes import PATIENT_NAME, STUDY_INSTANCE_UID, Level, tag_of
from meshpacs.dataset.dates import DAY_US, parse_da
from meshpacs.dataset.person_names import TRANSLITERATED, fold_groups
from meshpacs.query.order import STUDY_DATE
from meshpacs.query.query import NamedPatient, Query, QueryPurpose

BIRTH_DATE = tag_of("PatientBirthDate")

MOST_WORDS = 10
"""Maximum words of a name, so that one name cannot be a list of guesses."""

_UNSPACED = "\u1100-\u11ff\u3040-\u30ff\u3400-\u9fff\uac00-\ud7af"
_WORD = re.compile(rf"[{_UNSPACED}]|[^\W{_UNSPACED}]+")
"""A word, or one character of a script in which names are written without spaces."""


def _components(name: str) -> list[list[list[str]]]:
    """For each group of a PN value, the words of its family, given and middle name.

    Transliterated umlauts are reduced, so `ue` becomes `u`.
    """
    groups = (TRANSLITERATED.sub("", re.sub("['’]", "", group)) for group in fold_groups(name))
    composed = (unicodedata.normalize("NFC", group) for group in groups)
    return [[_WORD.findall(part) for part in group.split("^")[:3]] for group in composed]


def whole_names(name: str) -> list[frozenset[str]]:
    """The words of each group of a name that has at least two words.

    A name with a wildcard gives no groups.
    """
    if "*" in name or "?" in name:
        return []
    groups = ([word for part in group for word in part] for group in _components(name))
    return [frozenset(words) for words in groups if 1 < len(words) <= MOST_WORDS]


def is_covered(
    name: str, named: Collection[frozenset[str]], key: Callable[[str], str] = str
) -> bool:
    """Whether a stored name is similar to one of the names in `named`.

    `named` has results of `whole_names`, with `key` applied to each word. Order and punctuation do
    not count, and one of the two names may lack a further name. But they must share a family name
    and a given name.
    """
    for group in _components(name):
        parts = [{*map(key, part)} for part in group if part]
        stored = set[str]().union(*parts)
        for words in named if sum(map(len, group)) > 1 else ():
            is_similar = len(words & stored) > 1 and (words < stored or stored < words)
            if words == stored or (is_similar and all(words & part for part in parts[:2])):
                return True
    return False


def birth_day(birth_date: str) -> int | None:
    """The ordinal of a date, as the index stores it; None unless the text is one whole date."""
    day = parse_da(birth_date)
    return None if day is None else day.first_us // DAY_US


def is_whole(patient: NamedPatient) -> bool:
    """Whether a name and a birth date are enough to name a patient."""
    return birth_day(patient.birth_date) is not None and bool(whole_names(patient.name))


def is_abbreviated(name: str) -> bool:
    """Whether a name counts as whole only because of an initial.

    Such a name does not cover the name when it is written out.
    """
    words = ([word for part in group for word in part] for group in _components(name))
    return all(sum(len(word) > 1 or not word.islower() for word in each) < 2 for each in words)


def exact_values(query: Query, tag: int) -> tuple[str, ...]:
    """The values of a key; none if one of them is empty or has a wildcard."""
    values = tuple(str(value).strip(" \0") for value in dict(query.keys).get(tag, ()))
    return values if all(value.strip('"') and not {*value} & {*"*?"} for value in values) else ()


def named_by_keys(query: Query) -> tuple[NamedPatient, ...]:
    """The patient whom the matching keys name, if any.

    Queries of all releases can name a patient this way.
    """
    names, days = exact_values(query, PATIENT_NAME), exact_values(query, BIRTH_DATE)
    if len(names) != 1 or len(days) != 1:
        return ()
    first, is_range, last = days[0].partition("-")
    patient = NamedPatient(names[0], first)  # some workstations send a day as a range
    return (patient,) if is_whole(patient) and (not is_range or first == last) else ()


def named_in(query: Query) -> tuple[NamedPatient, ...]:
    """All patients whom a query names, by its matching keys or in `Query.named`."""
    return (*named_by_keys(query), *filter(is_whole, query.named or ()))


def is_for_upkeep(query: Query) -> bool:
    """Whether a query only asks who holds which study, as deletions and repairs need to."""
    keys = {tag for tag, _ in query.keys}
    return (
        (query.purpose, query.level) == (QueryPurpose.ADMIN, Level.STUDY)
        and keys <= {STUDY_INSTANCE_UID, STUDY_DATE}
        and (query.text, query.order) == (None, None)
    )
