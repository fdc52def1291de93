"""The tokens that FTS5 gets for a document, and those that a term looks for.

Words are split here, as FTS5's tokenizers neither fold `ß` and `ł` nor split Japanese. Each word is
a token by itself, and once more after its attribute's tag. A sign tells the other tokens apart:

    _00081030_lung   a word in an attribute     @00080020_20260131   a date or time
    =1.2.840.1       a UID, which is one word   #00180050_c000…      a number, sortable as text
    ^meier           a word of a person's name  _                    the end of a value
"""

import re
import struct
from collections.abc import Iterator
from functools import lru_cache

from meshpacs.archive.text.documents import Document, Kind
from meshpacs.dataset.person_names import spellings
from meshpacs.dataset.words import split_words, word_spans
from meshpacs.query.query import Snippet
from meshpacs.query.text import Term, attribute_name, moment_in, number_in

TOKENIZER = "ascii tokenchars '_=^@#.'"
NAME = "^"

AROUND = 50
"""Characters of a snippet before and after the match."""

_WITHOUT_WORDS = Kind.NUMBER, Kind.TIME
_UID = re.compile(r"\d+(\.\d+){2,}\.?")


def tokens_of(document: Document) -> str:
    """All tokens of a document. FTS5 needs the same ones again to remove it."""
    return " ".join(
        (_cached_tokens if len(value) <= 64 else _tokens)(tag, kind, value)
        for tag, kind, values in document
        for value in values
    )


def _tokens(tag: int, kind: Kind, value: str) -> str:
    if kind is Kind.UID:
        uid = ".".join(split_words(value))
        return f"={uid} ={tag:08x}_{uid}"
    tokens = [_sortable(tag, kind, value)]
    if kind not in _WITHOUT_WORDS:
        words = split_words(value)
        tokens += [*words, "_", *(f"_{tag:08x}_{word}" for word in words), "_"]
    if kind is Kind.NAME:
        tokens += [NAME + word for each in sorted(spellings(value)) for word in split_words(each)]
    return " ".join(tokens)


_cached_tokens = lru_cache(maxsize=4096)(_tokens)


def _sortable(tag: int, kind: Kind, value: str) -> str:
    """The token by which ranges find a value; empty for text."""
    if kind is Kind.NUMBER:
        return _number(tag, number_in(value) or 0)
    if kind in (Kind.DATE, Kind.TIME):
        digits = re.sub(r"\D", "", value if kind is Kind.DATE else re.split("[.+-]", value)[0])
        return f"@{tag:08x}_{digits:0<14}"
    return ""


def _number(tag: int, number: float) -> str:
    """IEEE 754 numbers sort like their bits, once the sign and negative ones are inverted."""
    (bits,) = struct.unpack(">Q", struct.pack(">d", number + 0.0))
    return f"#{tag:08x}_{bits ^ (2**64 - 1 if bits >> 63 else 2**63):016x}"


def phrases_of(term: Term) -> str:
    """The FTS5 query for the words of a term; empty for a range."""
    if not term.words:
        return ""
    tag, end = "" if term.tag is None else f"{term.tag:08x}_", "*" * term.is_prefix
    phrases = [" ".join(f"_{tag}{word}" if tag else word for word in term.words)]
    if _UID.fullmatch(term.typed):
        phrases.append(f"={tag}{term.typed}")
    return " OR ".join(f'"{phrase}"{end}' for phrase in phrases)


@lru_cache(maxsize=64)
def ranges_of(term: Term) -> tuple[tuple[str, str], ...]:
    """The first and last token of the numbers, and of the dates or times, that a term can mean."""
    if term.tag is None or term.is_prefix:
        return ()
    low, high, ranges = term.low or term.typed, term.high or term.typed, []
    least, most = number_in(low or "-1e999"), number_in(high or "1e999")
    if least is not None and most is not None:
        ranges.append((_number(term.tag, least), _number(term.tag, most)))
    first, last = low and moment_in(low), high and moment_in(high)
    if first is not None and last is not None:
        ranges.append((f"@{term.tag:08x}_{first}", f"@{term.tag:08x}_{last}~"))
    return tuple(ranges)


def snippets_of(document: Document, term: Term) -> Iterator[Snippet]:
    """The places at which a document matches a term."""
    ranges = ranges_of(term)
    for tag, kind, values in document:
        if term.tag is None or term.tag == tag:
            for value in values:
                if ranges and any(a <= _sortable(tag, kind, value) <= b for a, b in ranges):
                    yield _snippet(tag, value, 0, len(value))
                elif span := _span(term, kind, value):
                    yield _snippet(tag, value, *span)


def _span(term: Term, kind: Kind, value: str) -> tuple[int, int] | None:
    if not term.words or kind in _WITHOUT_WORDS:
        return None
    if kind is Kind.UID:
        is_same = value.startswith(term.typed) if term.is_prefix else value == term.typed
        return (0, len(value)) if is_same and _UID.fullmatch(term.typed) else None
    if value.isascii() and term.words[0] not in value.lower():
        return None
    spans, wanted = [*word_spans(value)], term.words
    for first in range(len(spans) - len(wanted) + 1):
        if not spans[first][2].startswith(wanted[0]):
            continue
        *words, last = (word for _, _, word in spans[first : first + len(wanted)])
        if (*words, last[: len(wanted[-1])] if term.is_prefix else last) == wanted:
            return spans[first][0], spans[first + len(words)][1]
    return None


def _snippet(tag: int, value: str, start: int, end: int) -> Snippet:
    end = min(end, start + 4 * AROUND)
    before, after = value[max(0, start - AROUND) : start], value[end : end + AROUND]
    if start > AROUND:
        before = "…" + before.split(" ", 1)[-1]
    if end + AROUND < len(value):
        after = (after.rsplit(" ", 1)[0] or after) + "…"
    parts = (re.sub(r"\s+", " ", part) for part in (before, value[start:end], after))
    return Snippet(attribute_name(tag), *parts)
