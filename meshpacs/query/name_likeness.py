"""Says how alike two names are. `same_person.py` decides what that means for their patients.

Only names in Latin letters can be mistyped. Newborns' names are neither mistyped nor variants.
"""

import unicodedata
from contextlib import suppress
from difflib import SequenceMatcher
from enum import IntEnum, auto
from functools import lru_cache
from itertools import product
from typing import NamedTuple

from meshpacs.dataset.person_names import TRANSLITERATED, are_same_name, fold_groups, wild_card
from meshpacs.query.naming import DESCRIPTIONS, PARTICLES, is_abbreviated, is_placeholder

MAX_CHARACTERS = 256
"""Only so much of a name is searched for spellings. A valid PN value has at most 194."""

NEARLY = 0.75
"""The share of letters that a mistyped word keeps: three of four, as in Mohammed and Muhammad."""

LEAST_LETTERS = 3
"""A shorter given name has no variants."""

_EAST_ASIAN = frozenset({"BOP", "CJK", "HAN", "HIR", "KAT"})
"""Bopomofo, ideographs, Hangul and kana, in which siblings' names often differ in one character."""

_TITLES = frozenset({"dr", "prof", "med", "mr", "mrs", "herr", "frau"})


class Likeness(IntEnum):
    """How two names compare. Of several component groups, the lowest value counts."""

    EQUAL = auto()
    """They differ at most in case, accents and the spelling of umlauts."""
    SPELLING = auto()
    """They differ in order, titles, punctuation, character set, or a further name."""
    OTHER_FAMILY_NAME = auto()
    MISTYPED_GIVEN_NAME = auto()
    """The family names are equal, and the given names nearly so."""
    OTHER_GIVEN_NAME = auto()
    PARTIAL = auto()
    """One is abbreviated or has lost letters, or its family name is mistyped."""
    INCOMPARABLE = auto()
    """They are in different scripts, or one is a newborn's, such as `Roth^Baby A`."""
    UNRELATED = auto()
    ONE_MISSING = auto()
    BOTH_MISSING = auto()
    PLACEHOLDER = auto()
    SAME_PLACEHOLDER = auto()
    TWO_PLACEHOLDERS = auto()


class _Group:
    """The words of one folded component group. Transliterated umlauts are reduced: `ue` is `u`."""

    def __init__(self, group: str) -> None:
        plain = group.replace("'", "").replace("\ufffd", "?")
        family, *further = plain.split("^" if "^" in plain else ",")[:3]
        self.family = _words(TRANSLITERATED.sub("", family))
        self.given = _words(TRANSLITERATED.sub("", " ".join(further)))
        self.unreduced_given = _words(" ".join(further))
        self.words = {*self.family, *self.given}
        self.letters = "".join((*self.family, *self.given))
        self.scripts = {unicodedata.name(c, "")[:3] for c in self.letters if c.isalpha()}
        self.is_newborn = not DESCRIPTIONS.isdisjoint(self.given)


def _words(text: str) -> list[str]:
    # Vowel signs, as in Devanagari, are part of a word, though `\w` does not match them.
    kept = (c if c == "?" or unicodedata.category(c)[0] in "LMN" else " " for c in text)
    words = [word for word in "".join(kept).split() if word.strip("?")]
    return [word for word in words if word not in _TITLES] or words


@lru_cache(maxsize=1024)
def likeness(one: str, other: str) -> Likeness:
    """Compare two PN values. Their order does not matter."""
    if are_same_name(one, other):
        return Likeness.SAME_PLACEHOLDER if _names_nobody(one, other) else Likeness.EQUAL
    ours, theirs = _groups(one), _groups(other)
    if not (ours and theirs):
        return Likeness.ONE_MISSING if ours or theirs else Likeness.BOTH_MISSING
    if _names_nobody(one, other):
        is_same = ours[0].words == theirs[0].words
        return Likeness.SAME_PLACEHOLDER if is_same else Likeness.TWO_PLACEHOLDERS
    if _names_nobody(one) or _names_nobody(other):
        return Likeness.PLACEHOLDER
    comparable = _in_same_script(ours, theirs)
    return min((_of_groups(*pair) for pair in comparable), default=Likeness.INCOMPARABLE)


def _in_same_script(ours: list[_Group], theirs: list[_Group]) -> list[tuple[_Group, _Group]]:
    return [(one, other) for one, other in product(ours, theirs) if one.scripts & other.scripts]


@lru_cache(maxsize=1024)
def are_variants(one: str, other: str) -> bool:
    """Whether two PN values differ only by a variant of a given name, in all common scripts.

    A variant has one other letter, as in Eva and Ewa, or is cut short, as in Max and Maximilian.
    """
    comparable = _in_same_script(_groups(one), _groups(other))
    return bool(comparable) and all(_are_variant_groups(*pair) for pair in comparable)


def _are_variant_groups(one: _Group, other: _Group) -> bool:
    if one.is_newborn or other.is_newborn or (one.scripts | other.scripts) & _EAST_ASIAN:
        return False
    pairs = zip(one.unreduced_given, other.unreduced_given, strict=False)
    differing = [(ours, theirs) for ours, theirs in pairs if ours != theirs]
    return one.family == other.family and len(differing) == 1 and _are_variant_words(*differing[0])


def _are_variant_words(one: str, other: str) -> bool:
    short, long = sorted((one, other), key=len)
    if len(short) < LEAST_LETTERS or any(map(str.isdigit, one + other)):
        return False
    if long.startswith(short):
        return True
    at = next(at for at, letter in enumerate(short) if letter != long[at])
    return long[at + 1 :] in (short[at + 1 :], short[at:])  # a letter was replaced, or added


class Nearness(IntEnum):
    """How two family names, or two given names, compare."""

    DIFFERENT = auto()
    NEAR = auto()
    """One is mistyped, or has a further word."""
    EQUAL = auto()


class NameParts(NamedTuple):
    """How the family names and the given names of two patients compare."""

    family: Nearness = Nearness.DIFFERENT
    given: Nearness = Nearness.DIFFERENT
    are_swapped: bool = False
    """Whether they compare better if one patient's family name is taken for the given name."""

    @property
    def alike(self) -> int:
        """The number of parts that are equal or near."""
        return sum(nearness is not Nearness.DIFFERENT for nearness in (self.family, self.given))


@lru_cache(maxsize=1024)
def compare_parts(one: str, other: str) -> NameParts:
    """Compare the parts of two PN values, in either order. A placeholder is like no other name."""
    if _names_nobody(one) or _names_nobody(other):
        return NameParts()
    found = [NameParts()]
    for ours, theirs in product(_groups(one), _groups(other)):
        (family, given), (first, second) = _parts(ours), _parts(theirs)
        found.append(NameParts(_nearness(family, first), _nearness(given, second)))
        found.append(
            NameParts(_nearness(family, second), _nearness(given, first), are_swapped=True)
        )
    return max(found, key=lambda likeness: likeness.alike)


def _parts(group: _Group) -> tuple[list[str], list[str]]:
    """The words of the family and the given name. Some modalities have one field for both."""
    if group.is_newborn:
        return group.family, []
    return (group.family, group.given) if group.given else (group.family[:1], group.family[1:])


def _nearness(one: list[str], other: list[str]) -> Nearness:
    if one and one == other:
        return Nearness.EQUAL
    ours, theirs = set(one) - PARTICLES, set(other) - PARTICLES
    has_further_word = bool(ours and theirs) and (ours <= theirs or theirs <= ours)
    if has_further_word or _are_near(one, other) or _is_mistyped("".join(one), "".join(other)):
        return Nearness.NEAR
    return Nearness.DIFFERENT


def is_full_name(name: str) -> bool:
    """Whether a name is complete, and is neither a placeholder nor a newborn's."""
    is_newborn = any(group.is_newborn for group in _groups(name))
    return not (is_newborn or _names_nobody(name) or is_abbreviated(name))


def _names_nobody(*names: str) -> bool:
    return all(is_placeholder(name) or not any(map(str.isalpha, name)) for name in names)


def _groups(name: str) -> list[_Group]:
    with suppress(UnicodeError):  # UTF-8 that was read as Latin-1
        name = name.encode("latin-1").decode()
    return [group for group in map(_Group, fold_groups(name[:MAX_CHARACTERS])) if group.words]


def _of_groups(one: _Group, other: _Group) -> Likeness:
    if one.words == other.words or one.letters == other.letters:
        return Likeness.SPELLING
    if one.is_newborn != other.is_newborn:
        return Likeness.INCOMPARABLE
    if one.is_newborn and one.given != other.given:
        return Likeness.OTHER_GIVEN_NAME  # twins may differ in one further letter
    common = one.words & other.words
    if len(common) > 1 and common in (one.words, other.words):
        return Likeness.SPELLING
    if _is_part(one, other) or _is_part(other, one):
        return Likeness.PARTIAL
    is_mistyped = _is_mistyped(" ".join(one.family), " ".join(other.family))
    if is_mistyped and _has_given_names(one, other):
        return Likeness.PARTIAL
    if one.given and other.given and _has_given_names(one, other):
        return Likeness.OTHER_FAMILY_NAME
    if one.family == other.family and _are_near(one.given, other.given):
        return Likeness.MISTYPED_GIVEN_NAME
    return Likeness.OTHER_GIVEN_NAME if common or is_mistyped else Likeness.UNRELATED


def _is_mistyped(one: str, other: str) -> bool:
    """Whether two single words are nearly equal."""
    if not ((one + other).isascii() and one.isalpha() and other.isalpha()):
        return False
    return SequenceMatcher(a=min(one, other), b=max(one, other)).ratio() >= NEARLY


def _are_near(one: list[str], other: list[str]) -> bool:
    """Whether two names are equal or mistyped, word by word. One may have further words."""
    pairs = list(zip(one, other, strict=False))
    return bool(pairs) and all(
        ours == theirs or _is_mistyped(ours, theirs) for ours, theirs in pairs
    )


def _has_given_names(one: _Group, other: _Group) -> bool:
    """Whether the given names are equal, except that one name may have further ones."""
    return all(ours == theirs for ours, theirs in zip(one.given, other.given, strict=False))


def _is_part(part: _Group, whole: _Group) -> bool:
    """Whether each word of a name stands for a word of another. `?` is a lost letter."""
    left = sorted(whole.words - part.words)
    for word in sorted(part.words - whole.words):
        if (full := next((other for other in left if _stands_for(word, other)), None)) is None:
            return False
        left.remove(full)
    return True


def _stands_for(word: str, full: str) -> bool:
    if len(word) == 1:
        return word.isascii() and word.isalpha() and full.startswith(word)
    return "?" in word and wild_card(word.replace("?", "*")).fullmatch(full) is not None
