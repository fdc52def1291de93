"""Words of the commands that messages suggest, quoted for the shells of this system."""

import re
import shlex
import sys
from collections.abc import Iterable

_PLAIN = re.compile(r"[\w:\\/.=+-]+")
_NOT_QUOTABLE = re.compile(r'["`“”„\x00-\x1f]|\$(?=[\w{(?^$:"`“”„\x00-\x1f])|%(?=.*%)', re.DOTALL)
"""What cmd or PowerShell interprets between double quotes. They share no way to escape it."""


def quote(word: str) -> str:
    """Quote one word of a command for this system's shell."""
    return quote_for_windows(word) if sys.platform == "win32" else shlex.quote(word)


def join(words: Iterable[str]) -> str:
    """Quote these words, and join them to a command line."""
    return " ".join(map(quote, words))


def quote_for_windows(word: str) -> str:
    """One word for both cmd and PowerShell; `?` stands for what one of them would interpret.

    A word can come from the network, as an AE title does, so a pasted hint must never run it.
    """
    if _PLAIN.fullmatch(word):
        return word
    word = _NOT_QUOTABLE.sub("?", word)
    backslashes = word[len(word.rstrip("\\")) :]  # doubled, or they would escape the quote
    return f'"{word}{backslashes}"'
