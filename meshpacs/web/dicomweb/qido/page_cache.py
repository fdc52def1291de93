"""Caches the answers to searches, from which clients get the later pages.

That way no match is left out or repeated when a study arrives between two pages.
After any decision about a patient, the next page is searched anew, and begins at a `Bookmark`.

A request without `offset` searches again. If the client then continues its earlier paging, a match
may be repeated, but none is skipped.
"""

import zlib
from collections.abc import Hashable, Sequence
from typing import Any

import msgspec
import trio

from meshpacs.common.cache import Cache, Stamp, unchanging
from meshpacs.common.limits import (
    KEPT_SEARCH_S,
    MAX_BOOKMARKS,
    MAX_KEPT_ANSWERS,
    MAX_KEPT_SEARCH_BYTES,
)
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import Record
from meshpacs.query.query import Position

MATCHES_PER_BLOCK = 100
"""Matches that are compressed together. Reading one page decompresses at most one block more."""

_UNPACK = msgspec.msgpack.Decoder(tuple[dict[int, tuple[Any, ...]], str])


def pack_match(record: Record, availability: str) -> bytes:
    """Pack a match and its Instance Availability into a quarter of the memory."""
    return msgspec.msgpack.encode((record, availability))


def unpack_match(packed: bytes) -> tuple[Record, str]:
    """Undo `pack_match`."""
    return _UNPACK.decode(packed)


class SearchAnswer(Frozen):
    """The answer to a search, or a part of it."""

    matches: Sequence[bytes]
    """The results of `pack_match`, in the order in which clients get them."""
    total: int
    """Number of all matches."""
    missing: str
    """The sentences that say why matches may be missing, or empty."""
    after: Position | None = None
    """Where the search continues, if older studies were not searched; `total` then lacks them."""


class Bookmark(Frozen):
    """Where a page has ended. It holds no match, so it outlasts decisions."""

    index: int
    """The place of the next page in the answer that was cached at the time."""
    last: str
    """The `order_key` of the last match that the client has got."""
    readers: int = 1
    """How many have read up to here, and have not requested the next page yet."""


class _KeptSearch(Frozen):
    answer: SearchAnswer
    """The answer, whose `matches` are compressed blocks."""
    count: int
    """Number of matches in the blocks."""


class PageCache:
    """A cache of the answers to recent searches, by a key that identifies the search."""

    def __init__(self, revision: Stamp) -> None:
        self._kept = Cache[_KeptSearch](
            MAX_KEPT_SEARCH_BYTES, KEPT_SEARCH_S, revision, trio.current_time
        )
        self.revision = revision
        self._bookmarks = Cache[Bookmark](
            MAX_BOOKMARKS, KEPT_SEARCH_S, unchanging, trio.current_time
        )

    def add_bookmark(self, search: Hashable, offset: int, mark: Bookmark) -> None:
        """Remember where the page with this offset begins.

        Two tabs with one search cannot be told apart. While both may want the page, it begins at
        the earlier of their places: one tab gets a match twice, but neither misses one.
        """
        other = self._bookmarks.get((search, offset))
        if other is not None and other.readers:
            earlier = min(mark, other, key=lambda candidate: candidate.last)
            mark = replace(earlier, readers=other.readers + 1)
        self._bookmarks.add((search, offset), mark, 1)

    def use_bookmark(self, search: Hashable, offset: int) -> Bookmark | None:
        """Where the page with this offset begins; None if no page has ended there."""
        if (mark := self._bookmarks.get((search, offset))) is not None:
            self._bookmarks.add(
                (search, offset), replace(mark, readers=max(0, mark.readers - 1)), 1
            )
        return mark

    def remove_used_bookmark(self, search: Hashable, offset: int) -> None:
        """Forget a page of an earlier reading of a list, unless somebody may still want it."""
        mark = self._bookmarks.get((search, offset))
        if mark is not None and not mark.readers:
            self._bookmarks.remove((search, offset))

    async def keep(self, search: Hashable, answer: SearchAnswer, revision: object) -> None:
        """Keep an answer instead of the previous one. `revision` was read before the search."""
        if len(answer.matches) <= 2 * MATCHES_PER_BLOCK:  # a thread would cost more
            blocks = _compress(answer.matches)
        else:
            blocks = await trio.to_thread.run_sync(_compress, answer.matches)
        weight = max(sum(map(len, blocks)), MAX_KEPT_SEARCH_BYTES // MAX_KEPT_ANSWERS)
        if weight <= MAX_KEPT_SEARCH_BYTES:
            kept = _KeptSearch(replace(answer, matches=blocks), len(answer.matches))
            self._kept.add(search, kept, weight, revision)

    def page(self, search: Hashable, first: int, last: int) -> SearchAnswer | None:
        """The matches from `first` up to but excluding `last`; None if they are not cached."""
        kept = self._kept.get(search)
        if kept is None:
            return None
        is_whole = kept.count == kept.answer.total and kept.answer.after is None
        if last > kept.count and not is_whole:
            return None
        begin = first // MATCHES_PER_BLOCK
        blocks = kept.answer.matches[begin : -(-last // MATCHES_PER_BLOCK)]
        matches = [match for block in blocks for match in _decompress(block)]
        begin *= MATCHES_PER_BLOCK
        return replace(kept.answer, matches=matches[first - begin : last - begin])

    def newest(self, search: Hashable) -> SearchAnswer | None:
        """A search's cached answer if it covers only the newest studies, otherwise None."""
        kept = self._kept.get(search)
        if kept is None or kept.answer.after is None:
            return None
        return self.page(search, 0, kept.count)


def _compress(matches: Sequence[bytes]) -> list[bytes]:
    # At level 1 a match takes 20 to 100 bytes, and 10,000 matches take 30 ms (measured).
    return [
        zlib.compress(msgspec.msgpack.encode(matches[start : start + MATCHES_PER_BLOCK]), 1)
        for start in range(0, len(matches), MATCHES_PER_BLOCK)
    ]


def _decompress(block: bytes) -> list[bytes]:
    return msgspec.msgpack.decode(zlib.decompress(block), type=list[bytes])
