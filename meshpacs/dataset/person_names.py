"""Compares names of persons, VR PN (PS3.5 6.2.1, PS3.4 C.2.2.2).

PS3.4 leaves open whether case and accents matter. Here they do not, because users type a name as
they heard it. Accents are removed from Latin, Greek and Cyrillic letters; the voicing marks of kana
stay, as they make different letters. Letters that Unicode does not decompose are replaced by a
table, so that "Soren" matches "Søren".
"""

import re
import unicodedata
from functools import lru_cache
from itertools import product

GROUPS = 3
"""Component groups of a name: alphabetic, ideographic, phonetic (PS3.5 6.2.1.1)."""

_ACCENTS = re.compile("[\u0300-\u036f]")
"""Combining Diacritical Marks, without U+3099 and U+309A, which distinguish か and が."""

_LETTERS = str.maketrans(
    {
        "ø": "o",
        "ł": "l",
        "đ": "d",
        "ð": "d",
        "ħ": "h",
        "ı": "i",
        "þ": "th",
        "æ": "ae",
        "œ": "oe",
        "’": "'",
        "‘": "'",
        "ʼ": "'",
        "‐": "-",
        "‑": "-",
        "–": "-",
    }
)


_TRANSLITERATIONS = str.maketrans({"ä": "ae", "ö": "oe", "ü": "ue", "ø": "oe", "å": "aa"})
"""Transliterations as in passports, and in systems that have only ASCII."""

TRANSLITERATED = re.compile("(?<=[aou])e|(?<=a)a")
"""Matches the second letter of a transliteration, such as `ue`, in a folded text."""

MAX_UMLAUTS = 3
"""Maximum places in a name at which both spellings are searched. Each doubles the key's values."""


def fold_text(text: str) -> str:
    """Remove case, width and accents from text. Doing it twice changes nothing."""
    if text.isascii():
        return text.lower()
    apart = unicodedata.normalize("NFKD", text).casefold()
    bare = _ACCENTS.sub("", unicodedata.normalize("NFKD", apart))
    return unicodedata.normalize("NFC", bare.translate(_LETTERS))


def fold_name(text: str) -> str:
    """A PN value in the form in which names are compared.

    Groups (`=`) and components (`^`) keep their positions. Repeated spaces, spaces around
    components, and empty components and groups at the end, which are optional (PS3.5 6.2.1.1), are
    removed.
    """
    return "=".join(fold_groups(text))


@lru_cache(maxsize=4096)
def fold_groups(text: str) -> tuple[str, ...]:
    """The groups of a folded PN value: at most three, without empty ones at the end."""
    groups = [
        "^".join(map(_fold_component, group.split("^"))).rstrip("^")
        for group in text.split("=")[:GROUPS]
    ]
    while groups and not groups[-1]:
        groups.pop()
    return tuple(groups)


def _fold_component(text: str) -> str:
    folded = fold_text(text.replace("\0", " "))
    if not text.isascii():
        # Full-width signs, as in ジャン＝ポール, fold to delimiters, but are not delimiters.
        folded = folded.replace("=", " ").replace("^", " ")
    return " ".join(folded.split())


def spellings(text: str) -> frozenset[str]:
    """The folded text, and its transliteration of umlauts: `muller` and `mueller` for Müller."""
    return frozenset((fold_text(text), fold_text(_transliterated(text))))


def umlaut_spellings(text: str) -> list[str]:
    """The folded text with each umlaut in both spellings, also if it is typed as `ue`."""
    # The shorter spellings match the umlauts, from which members remove the dots.
    written = max(spellings(text), key=len)
    pieces = re.split(f"({TRANSLITERATED.pattern})", written, maxsplit=MAX_UMLAUTS)
    choices = ((piece, "") if place % 2 else (piece,) for place, piece in enumerate(pieces))
    return list(map("".join, product(*choices)))


def _transliterated(text: str) -> str:
    return unicodedata.normalize("NFC", text).lower().translate(_TRANSLITERATIONS)


def are_same_name(one: str, other: str) -> bool:
    """Whether two PN values have a group in common, whatever its case, accents and umlauts."""
    return not comparable_groups(one).isdisjoint(comparable_groups(other))


def comparable_groups(name: str) -> set[str]:
    """The folded groups of a PN value, also with transliterated umlauts."""
    return {*fold_groups(name), *fold_groups(_transliterated(name))} - {""}


def differ_in_writing(one: str, other: str) -> bool:
    """Whether two PN values that are the same name have other ideographs, or other accents.

    Twins' names may differ in nothing else, as Hùng and Hưng do. A value without any ideographs or
    accents says nothing about them, since many systems cannot write them.
    """
    return any(
        ours and theirs and ours.isdisjoint(theirs)
        for ours, theirs in (
            (_ideographs(one), _ideographs(other)),
            (_accented_groups(one), _accented_groups(other)),
        )
    )


def _ideographs(name: str) -> set[str]:
    """The ideographs of each group that has some."""
    return {
        "".join(c for c in group if unicodedata.name(c, "").startswith("CJK"))
        for group in fold_groups(name)
    } - {""}


def _accented_groups(name: str) -> set[str]:
    """The letters of each group that has accents, in lower case and with transliterated umlauts."""
    accented = set()
    for group in name.split("=")[:GROUPS]:
        lower = unicodedata.normalize("NFKC", group.casefold())
        lower = lower.replace("ı", "i").replace("i\u0307", "i")  # Turkish pairs them with I and İ
        letters = "".join(c for c in lower if unicodedata.category(c)[0] in "LM")
        if fold_text(letters) != letters:
            accented.add(_transliterated(letters))
    return accented


def readable_names(value: str) -> tuple[str, ...]:
    """Each component group of a PN value that is not empty, as `family, prefix given`."""
    return tuple(_readable(group) for group in value.split("=") if group.strip("^ "))


def _readable(group: str) -> str:
    family, *rest = group.split("^")
    with_prefix = *rest[2:3], *rest[:2], *rest[3:]  # in DICOM, "Dr." follows the given names
    given = " ".join(" ".join(with_prefix).split())
    return f"{family}, {given}" if family and given else family or given


class NameKey:
    """A PN key, prepared to be matched with many values.

    A key with one group may match any group of a value, since users cannot know in which script a
    name was entered. A key with several groups is compared group by group; an empty group or `*`
    matches everything.
    """

    def __init__(self, text: str) -> None:
        """Fold the key and compile its wild cards."""
        groups = fold_groups(text)
        self._anywhere = "=" not in text
        self._patterns = tuple(None if not g.strip("*") else wild_card(g) for g in groups)
        # Some letters fold to two ("ß" to "ss"), of which `?` would match only one. So a key with
        # `?` is also compared without folding anything but case.
        self._exact = wild_card(text.lower()) if "?" in text and self._anywhere else None

    def matches(self, value: str) -> bool:
        """Whether a stored PN value matches the key."""
        groups = fold_groups(value)
        if not self._anywhere:
            padded = groups + ("",) * (GROUPS - len(groups))
            return all(
                pattern is None or pattern.fullmatch(group) is not None
                for pattern, group in zip(self._patterns, padded, strict=False)
            )
        pattern = self._patterns[0] if self._patterns else None
        if pattern is None or any(pattern.fullmatch(group) for group in groups):
            return True
        return self._exact is not None and any(
            self._exact.fullmatch(group.rstrip("^ ")) for group in value.lower().split("=")
        )


@lru_cache(maxsize=1024)
def wild_card(text: str) -> re.Pattern[str]:
    """Compile a key with `*` (any characters or none) and `?` (exactly one); PS3.4 C.2.2.2.4."""
    # Atomic groups: each `*` ends at the first occurrence of the text after it, without
    # backtracking. This finds every match in time proportional to the length of key times value;
    # simple `.*` would take exponential time for "*a*a*a*a*".
    head, *rest = re.split(r"\*+", text)
    if not rest:
        return re.compile(_literal(head), re.DOTALL)
    *middle, tail = rest
    body = "".join(f"(?>.*?{_literal(part)})" for part in middle if part)
    return re.compile(f"{_literal(head)}{body}.*{_literal(tail)}", re.DOTALL)


def _literal(text: str) -> str:
    return "".join("." if c == "?" else re.escape(c) for c in text)


def person_name(value: str) -> str:
    """Write the first component group that is not empty as `family, given`."""
    return next(iter(readable_names(value)), "")
