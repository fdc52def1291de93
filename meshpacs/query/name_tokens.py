"""The tokens by which two clinics find a common patient without disclosing names (PROTOCOL 5.15).

They must follow `naming.is_covered`: a patient is found only if both sides have the same token.
"""

import re
from collections.abc import Collection
from itertools import combinations, product

from meshpacs.query.naming import (
    COMMON_WORDS,
    UNSPACED,
    birth_day,
    is_placeholder_group,
    name_components,
    whole_names,
)
from meshpacs.query.query import NamedPatient


def asked_tokens(patient: NamedPatient) -> list[bytes]:
    """The birth day with each whole name, and with each pair of its words (PROTOCOL 5.15).

    One of these is among the `stored_tokens` of each name that `is_covered` accepts.
    """
    day = birth_day(patient.birth_date) or 0
    names = whole_names(patient.name)
    pairs = (pair for words in names for pair in combinations(words, 2))
    return sorted({_token(day, words) for words in (*names, *pairs)})


def stored_tokens(name: str, day: int) -> set[bytes]:
    """The birth day with each family name and each other word that tells patients apart.

    A name without such a pair, or in a script without spaces, has one token with all its words.
    """
    tokens = set()
    for group in name_components(name):
        plain = [word for part in group for word in part]
        if len(plain) < 2 or is_placeholder_group(plain):
            continue
        telling = set(plain) - COMMON_WORDS
        if len(group[0]) == 1:
            telling.add(group[0][0])
        family = telling.intersection(next(filter(None, group)))
        pairs = [{first, second} for first, second in product(family, telling) if first != second]
        is_unspaced = re.search(f"[{UNSPACED}]", plain[-1])
        for words in [set(plain)] if is_unspaced or not pairs else pairs:
            tokens.add(_token(day, words))
    return tokens


def _token(day: int, words: Collection[str]) -> bytes:
    return f"{day} {' '.join(sorted(words))}".encode(errors="replace")
