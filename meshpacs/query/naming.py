"""Decides whether a query names a patient, and whose names it covers (PROTOCOL 5.12).

A patient is named by an exact birth date, a family name and a given name, as in the demographic
query of IHE XCPD. Patient IDs, accession numbers and UIDs name nobody, because they can be
enumerated. Nor do placeholders such as `Unknown^Unknown` or 1900-01-01, which many people share.
"""

import re
import unicodedata
from collections.abc import Callable, Collection

from meshpacs.dataset.ages import UNKNOWN_DATE
from meshpacs.dataset.attributes import PATIENT_NAME, STUDY_INSTANCE_UID, Level, tag_of
from meshpacs.dataset.dates import DAY_US, parse_da
from meshpacs.dataset.person_names import TRANSLITERATED, fold_groups
from meshpacs.query.order import STUDY_DATE
from meshpacs.query.query import NamedPatient, Placeholder, Query, QueryPurpose

BIRTH_DATE = tag_of("PatientBirthDate")

MAX_WORDS = 10
"""Maximum words of a name, so that one name cannot be a list of guesses."""

UNSPACED = "\u1100-\u11ff\u3040-\u30ff\u3400-\u9fff\uac00-\ud7af"
"""The characters of scripts in which names are written without spaces."""

_WORD = re.compile(rf"[{UNSPACED}]|[^\W{UNSPACED}]+")
"""A word, or one character of a script in which names are written without spaces."""


def name_components(name: str) -> list[list[list[str]]]:
    """For each group of a PN value, the words of its family, given and middle name.

    Transliterated umlauts are reduced, so `ue` becomes `u`.
    """
    groups = (TRANSLITERATED.sub("", re.sub("['’]", "", group)) for group in fold_groups(name))
    composed = (unicodedata.normalize("NFC", group) for group in groups)
    return [[_WORD.findall(part) for part in group.split("^")[:3]] for group in composed]


def _words(name: str) -> list[list[str]]:
    """The words of each group of a PN value."""
    return [[word for part in group for word in part] for group in name_components(name)]


def _folded(text: str) -> frozenset[str]:
    return frozenset(_words(text)[0])


_UNIDENTIFIED = _folded(
    "unknown unk unidentified anonymous anonymized anonymised anonym anonymisiert unbekannt"
    " unbekannte unbekannter inconnu inconnue onbekend desconocido noname nn emergency notfall"
    " trauma schockraum test testpatient testperson dummy demo phantom"
)
"""Words that staff and modalities write in the place of a name."""

_ALIASES = _folded(
    "alpha alfa bravo charlie delta echo foxtrot golf hotel india juliet juliett kilo lima mike"
    " november oscar papa quebec romeo sierra tango uniform victor whiskey xray yankee zulu beta"
    " gamma one two three four five eins zwei drei vier fünf red blue green rot blau grün qa qc"
)
"""Words by which unidentified patients are told apart, as in `Trauma^Alpha`."""

_STOCK = "john doe, jane doe, n n, no name, name vorname, max mustermann, erika mustermann"
_STOCK_NAMES = frozenset(map(_folded, _STOCK.split(",")))
"""Whole names that stand for an unidentified patient, or for a test patient."""

_TEST_MARK = re.compile("zz+test")
"""The beginning of a test patient's name, which sorts it last. No real name begins so."""

DESCRIPTIONS = _folded(
    "baby boy girl babyboy babygirl bb bg newborn infant twin neugeborenes säugling junge mädchen"
    " zwilling sohn tochter patient patientin male female männlich weiblich"
)
"""Words that describe a patient. Beside a family name they stand for a missing given name."""

PARTICLES = _folded("thi van von der den de la del di da al el bin binti")
"""Parts of names that a large share of a population has."""

COMMON_WORDS = _UNIDENTIFIED | DESCRIPTIONS | PARTICLES
"""The words that do not tell two patients apart."""


def is_placeholder_group(words: Collection[str]) -> bool:
    """Whether the words of one group stand for an unidentified patient."""
    if any(map(_TEST_MARK.match, words)):
        return True
    stems = {word.rstrip("0123456789") for word in words}
    if not _UNIDENTIFIED.isdisjoint(stems):  # one such word beside a name may be a name, too
        return not any(len(word) > 1 and word.isalpha() for word in stems - COMMON_WORDS - _ALIASES)
    plain = frozenset(word for word in words if not word.isdecimal())
    return bool(plain) and (plain in _STOCK_NAMES or plain <= DESCRIPTIONS)


def is_placeholder(name: str) -> bool:
    """Whether a name stands for an unidentified patient, so that many people share it."""
    groups = [words for words in _words(name) if words]
    return bool(groups) and all(map(is_placeholder_group, groups))


def whole_names(name: str) -> list[frozenset[str]]:
    """The words of each group that has at least two of them; none if there is a wildcard."""
    if "*" in name or "?" in name:
        return []
    return [frozenset(words) for words in _words(name) if 1 < len(words) <= MAX_WORDS]


def is_covered(
    name: str, named: Collection[frozenset[str]], key: Callable[[str], str] = str
) -> bool:
    """Whether a stored name is similar to one of the `whole_names`, whose words have passed `key`.

    Order and punctuation do not count, and one of the two may lack a further name. But then they
    must share a family name and a given name that tell patients apart, as `Baby` and `Thi` do not.
    A family name of one word always does, as in `Male^Tom`. A further character, as in Chinese,
    makes another name. A placeholder is never covered, and a newborn only by its whole name, since
    twins may differ in one letter.
    """
    for group in name_components(name):
        plain = [word for part in group for word in part]
        if len(plain) < 2 or is_placeholder_group(plain):
            continue
        stored = set(map(key, plain))
        if any(words == stored for words in named):
            return True
        is_unspaced = re.search(f"[{UNSPACED}]", plain[-1])
        is_described = any(word in DESCRIPTIONS for part in group[1:] for word in part)
        if is_unspaced or is_described:
            continue  # only the whole name covers it
        telling = _telling_words(group, key)
        for words in named:
            one_lacks_a_name = words < stored or stored < words
            if one_lacks_a_name and _shares_family_and_given_name(words, telling):
                return True
    return False


def _telling_words(group: list[list[str]], key: Callable[[str], str]) -> list[set[str]]:
    """For each component of a name that is not empty, the words that tell patients apart."""
    telling = [{key(word) for word in part if word not in COMMON_WORDS} for part in group if part]
    family_name = group[0]
    if len(family_name) == 1:
        telling[0] = {key(family_name[0])}
    return telling


def _shares_family_and_given_name(words: frozenset[str], telling: list[set[str]]) -> bool:
    """Whether `words` has two of a name's `_telling_words`, from its family and given name."""
    shared = words & set[str]().union(*telling)
    return len(shared) > 1 and all(words & part for part in telling[:2])


def birth_day(birth_date: str) -> int | None:
    """The ordinal of a date, as the index stores it; None unless the text is one whole date."""
    day = parse_da(birth_date)
    return None if day is None else day.first_us // DAY_US


def is_whole(patient: NamedPatient) -> bool:
    """Whether a name and a birth date are enough to name a patient. Placeholders are not."""
    is_born = (birth_day(patient.birth_date) or 0) > UNKNOWN_DATE.toordinal()
    return is_born and bool(whole_names(patient.name)) and not is_placeholder(patient.name)


def is_distinct(patient: NamedPatient) -> bool:
    """Whether a node may name a patient by itself. Twins who are both `Huber^Baby` are not."""
    given = [word for group in name_components(patient.name) for part in group[1:] for word in part]
    return is_whole(patient) and not (given and set(given) <= DESCRIPTIONS)


def is_abbreviated(name: str) -> bool:
    """Whether a name is whole only by an initial or a hyphen, so it does not cover the full one."""
    groups = _words(name.replace("-", ""))
    return all(sum(len(word) > 1 or not word.islower() for word in group) < 2 for group in groups)


def exact_values(query: Query, tag: int) -> tuple[str, ...]:
    """The values of a key; none if one of them is empty or has a wildcard."""
    values = tuple(str(value).strip(" \0") for value in dict(query.keys).get(tag, ()))
    are_exact = all(value.strip('"') and not set(value) & set("*?") for value in values)
    return values if are_exact else ()


def named_by_keys(query: Query) -> tuple[NamedPatient, ...]:
    """The patient whom the matching keys name, if any."""
    names = exact_values(query, PATIENT_NAME)
    days = exact_values(query, BIRTH_DATE)
    if len(names) != 1 or len(days) != 1:
        return ()
    first, is_range, last = days[0].partition("-")
    patient = NamedPatient(names[0], first)  # some workstations send a day as a range
    return (patient,) if is_whole(patient) and (not is_range or first == last) else ()


def named_in(query: Query) -> tuple[NamedPatient, ...]:
    """All patients whom a query names, by its matching keys or in `Query.named`."""
    return (*named_by_keys(query), *filter(is_whole, query.named or ()))


def placeholder_in(query: Query) -> Placeholder | None:
    """Which value of a search is a placeholder, if any."""
    typed = query.named or ()
    names = (*(patient.name for patient in typed), *exact_values(query, PATIENT_NAME))
    if any(map(is_placeholder, names)):
        return "name"
    dates = (*(patient.birth_date for patient in typed), *exact_values(query, BIRTH_DATE))
    days = list(filter(None, map(birth_day, dates)))
    return "birth_date" if days and max(days) <= UNKNOWN_DATE.toordinal() else None


def is_for_upkeep(query: Query) -> bool:
    """Whether a query only asks who holds which study, as deletions and repairs need to."""
    keys = {tag for tag, _ in query.keys}
    return (
        (query.purpose, query.level) == (QueryPurpose.ADMIN, Level.STUDY)
        and keys <= {STUDY_INSTANCE_UID, STUDY_DATE}
        and (query.text, query.order) == (None, None)
    )
