"""Chooses which rows can be merged while the holders still send theirs (PROTOCOL 5.7).

Each holder sends its rows in the order of their unique keys. Once all holders have sent a larger
key than that of a row, no further row can belong to the same match.
"""

from collections.abc import Iterable

from meshpacs.common.ids import NodeId
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level, first_text
from meshpacs.query.query import Row


class PagedRows:
    """The rows of one query that are not merged yet."""

    def __init__(self, level: Level) -> None:
        self._tag = UNIQUE_KEYS[level]
        self._rows: dict[NodeId, list[Row]] = {}
        self._reached: dict[NodeId, str] = {}
        """The largest key that each holder has sent, for the holders that may send more."""
        self._taken = ""
        """The key below which `take` has returned all rows."""

    def _key(self, row: Row) -> str:
        return first_text(row.record, self._tag).strip(" \0")

    def expect(self, holder: NodeId) -> None:
        """Wait for the pages of this holder."""
        self._reached[holder] = ""

    def add(self, holder: NodeId, rows: Iterable[Row], *, last: bool) -> None:
        """Add rows of a holder. `last` means that no more will follow."""
        new = [row for row in rows if self._key(row) >= self._taken]
        self._rows.setdefault(holder, []).extend(new)
        if last:
            self._reached.pop(holder, None)
        elif new:
            self._reached[holder] = max(self._reached[holder], self._key(new[-1]))

    def awaited(self) -> list[NodeId]:
        """Holders whose next pages are needed before more rows can be taken; empty at the end."""
        bound = min(self._reached.values(), default="")
        return [holder for holder, reached in self._reached.items() if reached == bound]

    def take(self) -> dict[NodeId, tuple[Row, ...]]:
        """Remove and return the rows of all matches to which no more rows can belong."""
        if not self._reached:
            taken = {holder: tuple(rows) for holder, rows in self._rows.items()}
            self._rows.clear()
            return taken
        self._taken = bound = min(self._reached.values())
        taken = {}
        for holder, rows in self._rows.items():
            # Patients without a Patient ID are never merged.
            ready = [(key := self._key(row)) < bound or not key for row in rows]
            taken[holder] = tuple(row for row, now in zip(rows, ready, strict=True) if now)
            self._rows[holder] = [row for row, now in zip(rows, ready, strict=True) if not now]
        return {holder: rows for holder, rows in taken.items() if rows}
