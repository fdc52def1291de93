"""Reads lists: `PACS,ARCHIVE`, an entry in each line, or `["North", "South"]` as in TOML.

A member's name with a comma is one entry even without quotes, as is each name or address in a TOML
list.
"""

import re
import tomllib
from collections.abc import Iterable
from contextlib import suppress

from meshpacs.common.errors import LocalFault

_QUOTED = r"""["“„]([^"“”„\n]*)["”“]|['‘]([^'‘’\n]*)['’]"""


def read_list(text: str, separators: str = ",;", names: Iterable[str] = ()) -> tuple[str, ...]:
    """The entries of a list. Those in quotes, and the known `names`, may contain separators.

    Raises:
        LocalFault: a quote is not closed.
    """
    text = text.strip()
    longest_first = sorted(filter(None, names), key=len, reverse=True)
    known = "|".join(r"\s*".join(map(re.escape, name.split())) for name in longest_first) or "(?!)"
    if text[:1] + text[-1:] == "[]" and not re.fullmatch(known, text, re.IGNORECASE):
        with suppress(tomllib.TOMLDecodeError):
            return tuple(map(str, tomllib.loads(f"list = {text}")["list"]))
        if not set(text[1:-1]) & set("[]"):  # the shell has removed the quotes of TOML
            text = text[1:-1]
    ends = rf"{separators}\r\n"
    entry = rf"(?:({known})|{_QUOTED})(?=[ \t]*(?:[{ends}]|$))|([^{ends}\s][^{ends}]*)"
    entries = []
    for *whole, plain in re.findall(entry, text, re.IGNORECASE):
        if len(re.findall('["“”„]', plain)) % 2:
            raise LocalFault(
                "{text!r} has an unmatched quotation mark.", "Close the quotes."
            ).format(text=text)
        entries.append("".join((*whole, plain)).strip())
    return tuple(filter(None, entries))


def read_words(text: str) -> tuple[str, ...]:
    """Like `read_list`, for entries that have no spaces, such as addresses."""
    return read_list(text, r",;\s")


def write_list(entries: Iterable[str], separator: str = ", ") -> str:
    """A text that `read_list` reads as these entries."""
    return separator.join(f'"{entry}"' if set(entry) & set(",;") else entry for entry in entries)
