"""Quotes the words of commands that messages suggest, for the shells of this system."""

import re
import shlex
import sys
from collections.abc import Iterable

_PLAIN = re.compile(r"[\w:\\/.=+-]+")
_NOT_QUOTABLE = re.compile(r'["`“”„\x00-\x1f]|\$(?=[\w{(?^$:"`“”„\x00-\x1f])|%(?=.*%)', re.DOTALL)
"""Characters that cmd or PowerShell interprets even between double quotes.

The two shells have no common way to escape them.
"""


def quote(word: str) -> str:
    """Quote one word of a command for this system's shell."""
    return quote_for_windows(word) if sys.platform == "win32" else shlex.quote(word)


def join(words: Iterable[str]) -> str:
    """Quote these words, and join them to a command line."""
    return " ".join(map(quote, words))


def quote_for_windows(word: str) -> str:
    """Quote one word for both cmd and PowerShell.

    A character that either shell would interpret is replaced by `?`. A word can come from the
    network, as an AE title does, so pasting a hint must never execute it.
    """
    if _PLAIN.fullmatch(word):
        return word
    word = _NOT_QUOTABLE.sub("?", word)
    backslashes = word[len(word.rstrip("\\")) :]  # doubled, or they would escape the quote
    return f'"{word}{backslashes}"'
