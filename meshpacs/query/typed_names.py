"""Finds names as people type them: `mueller` for Müller, `obrien`, `vanderberg`.

A member gets wild cards that any release can match, and the asker tests the candidates.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import islice

from meshpacs.dataset.attributes import Value
from meshpacs.dataset.person_names import fold_text, spellings, umlaut_spellings, wild_card

_PARTICLES = {
    particle: signs
    for particles, signs in (
        ("van von vom vd der den dem ten ter te zu zur zum op in", " "),
        ("de del della di da das do dos du des la le lo mc mac san", " "),
        ("al el abu abd ben bin st saint", " -"),
        ("o d l n m t dell dall", "' "),
    )
    for particle in particles.split()
}
"""Beginnings of family names that people join to the rest, each with the signs that may follow."""

_APOSTROPHES = re.compile("['’‘ʼ`]")

MAX_SPELLINGS = 64
"""Maximum values in the key for one word."""


def name_key(words: Sequence[str]) -> Value:
    """A key that finds names containing the longest part of these words.

    It has a value for each spelling of that part's umlauts, and with its particles set apart.
    """
    plain = (_APOSTROPHES.sub("-", word) for word in words if not has_digit(word))
    parts = [part for word in plain for part in word.split("-") if part]
    longest = max(parts or words, key=len)
    written = umlaut_spellings(longest)
    values = [longest, *written]
    if len(longest) < MAX_SPELLINGS:
        for text in written:
            values += islice(_with_particles_apart(text), MAX_SPELLINGS)
    return tuple(f"*{value}*" for value in dict.fromkeys(values))[:MAX_SPELLINGS]


def _with_particles_apart(word: str, most: int = 3) -> Iterator[str]:
    """The other ways to write a folded word: `van derberg`, `van der berg`, `vander berg`."""
    for particle, signs in _PARTICLES.items() if most else ():
        rest = word.removeprefix(particle)
        if rest and rest != word:
            # A single letter stands only before the name itself.
            further = [] if len(particle) == 1 else list(_with_particles_apart(rest, most - 1))
            yield from (particle + sign + text for sign in signs for text in (rest, *further))
            yield from (particle + text for text in further)


def with_joined_particles(words: Sequence[str]) -> tuple[str, ...]:
    """The words with each particle joined to the next one, to find Vanderberg by `van der Berg`."""
    joined = "".join(word if fold_text(word) in _PARTICLES else f"{word}\n" for word in words)
    return tuple(filter(None, joined.split("\n")))


def is_in_name(word: str, name: str) -> bool:
    """Whether each part of a word begins a part of a name.

    It may go on into the next parts of the same component, as if nothing stood between them.
    """
    beginnings = [
        "".join(parts[at:])
        for spelling in spellings(name)
        for component in re.split("[=^]", spelling)
        for parts in [re.split(r"[\s'`-]+", component)]
        for at in range(len(parts))
    ]
    return all(
        any(
            wild_card(f"{spelling}*").fullmatch(beginning)
            for spelling in spellings(part)
            for beginning in beginnings
            if beginning
        )
        for part in re.split("-+", _APOSTROPHES.sub("", word).strip("-"))
    )


def has_digit(word: str) -> bool:
    return re.search(r"\d", word) is not None
