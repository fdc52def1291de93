"""Splits text into words, the same way wherever words are compared.

A word is a run of letters and digits, without case and accents. In scripts that put no spaces
between words each character is a word, so that a phrase finds any part of a text.
"""

import re
import unicodedata
from collections.abc import Iterator
from functools import lru_cache

from meshpacs.dataset.person_names import fold_text

_ASCII_WORD = re.compile("[a-z0-9]+")

_WITHOUT_SPACES = re.compile(
    "[\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff"  # Thai, Lao, Myanmar, Khmer
    "\u3005-\u3007\u3040-\u30ff\u31f0-\u31ff\uff66-\uff9f"  # kana
    "\u3400-\u9fff\uf900-\ufaff\U00020000-\U0003ffff\uac00-\ud7a3]"  # Han, Hangul
)

_WORD_OF_KINDS = re.compile("sm*|l[lm]*")
"""A word, in a text whose characters are replaced by their `_kind`."""


@lru_cache(maxsize=8192)
def _kind(character: str) -> str:
    """Classify a character for `_WORD_OF_KINDS`.

    `m` is a combining mark, `s` a character that is a word by itself, `l` any other letter or
    digit, and a space anything else.
    """
    category = unicodedata.category(character)[0]
    if category == "M" or character in "\uff9e\uff9f":  # the voicing marks of half-width kana
        return "m"
    if category not in "LN" or character == "\u02bc":  # a letter that is used as an apostrophe
        return " "
    return "s" if _WITHOUT_SPACES.match(character) else "l"


def _spans(text: str) -> Iterator[tuple[int, int]]:
    return (found.span() for found in _WORD_OF_KINDS.finditer("".join(map(_kind, text))))


def word_spans(text: str) -> Iterator[tuple[int, int, str]]:
    """Start and end of each word in the text, and the folded word.

    Words that only folding separates, as in `½`, have the same start and end.
    """
    if text.isascii():
        yield from ((*found.span(), found[0]) for found in _ASCII_WORD.finditer(text.lower()))
        return
    for start, end in _spans(text):
        folded = fold_text(text[start:end])
        yield from ((start, end, folded[first:last]) for first, last in _spans(folded))


def split_words(text: str) -> list[str]:
    """The folded words of a text."""
    if text.isascii():
        return _ASCII_WORD.findall(text.lower())
    return [word for _, _, word in word_spans(text)]
