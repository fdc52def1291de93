"""Tables that fit the terminal, and never break a word such as a UID or an address.

Cells wrap at spaces. If that is not enough, the columns with the longest words leave the table, and
their cells get lines of their own below each row. The tables of rich cannot do that.
"""

from collections.abc import Collection, Iterator
from itertools import zip_longest
from typing import TYPE_CHECKING

from meshpacs.cli.output import console, text

if TYPE_CHECKING:
    from rich.text import Text

GAP = 2
"""Spaces between two columns."""


class Table:
    """Rows of text under headings."""

    def __init__(
        self, *headings: str, right: Collection[str] = (), max_width: int | None = None
    ) -> None:
        """If all headings are empty, none is shown. The `right` columns are right-aligned."""
        self._headings = [text(heading, "bold") for heading in headings]
        self._right = {headings.index(heading) for heading in right}
        self._max_width = max_width
        self._rows: list[list[Text]] = []

    def __len__(self) -> int:
        return len(self._rows)

    def add_row(self, *cells: "str | Text") -> None:
        """Add a row. Strings may come from files or members: they are made safe."""
        self._rows.append([text(cell) if isinstance(cell, str) else cell for cell in cells])

    def print(self) -> None:
        """Print the table, or nothing if it has no rows."""
        if self._rows:
            out = console()
            out.print(self.fitted(out.width), soft_wrap=True)

    def fits(self, width: int) -> bool:
        """Whether no cell has to be wrapped in a terminal that is `width` columns wide."""
        return _total(self._wanted_widths()) <= width

    def fitted(self, width: int) -> "Text":
        """Return the table for a terminal that is `width` columns wide."""
        lines = list(self._lines(min(width, self._max_width or width)))
        for line in lines:
            line.rstrip()
        return text("\n").join(lines)

    def _lines(self, width: int) -> Iterator["Text"]:
        widths = self._widths(width)
        if any(self._headings):
            yield from self._row_lines(self._headings, widths)
            yield text("─" * _total(widths), "dim")
        for row in self._rows:
            yield from self._row_lines(row, widths)
            for column, cell in enumerate(row):
                if column not in widths and cell:
                    label = text(f"{self._headings[column]}: ".replace("\n", " "), "dim")
                    first, *more = _wrap(label + cell, width - 2 * GAP)
                    yield text(" " * GAP) + first
                    yield from (text(" " * 2 * GAP) + line for line in more)

    def _wanted_widths(self) -> dict[int, int]:
        """Return the width of each column's longest line."""
        from rich.cells import cell_len

        return {
            column: max(cell_len(line) for cell in cells for line in cell.plain.split("\n"))
            for column, cells in enumerate(zip(self._headings, *self._rows, strict=False))
        }

    def _widths(self, width: int) -> dict[int, int]:
        """Return the width of each column that stays in the table."""
        from rich.cells import cell_len

        widths = {}
        wanted = self._wanted_widths()
        for column, heading in enumerate(self._headings):
            lines = [line for row in self._rows for line in row[column].plain.split("\n")]
            words = lines if column in self._right else " ".join(lines).split()
            widths[column] = max(map(cell_len, ["", *words, *heading.plain.split()]))
        while _total(widths) > width and len(widths) > 1:
            longest = max(list(widths)[1:], key=widths.__getitem__)
            # Narrow a column without a heading instead: elsewhere its cells would lack a label.
            if not self._headings[longest]:
                return widths | {longest: max(1, widths[longest] + width - _total(widths))}
            del widths[longest]
        for _ in range(width - _total(widths)):
            if short := [column for column in widths if widths[column] < wanted[column]]:
                widths[min(short, key=widths.__getitem__)] += 1
        return widths

    def _row_lines(self, row: "list[Text]", widths: dict[int, int]) -> Iterator["Text"]:
        for parts in zip_longest(*(_wrap(row[column], widths[column]) for column in widths)):
            cells = []
            for (column, width), part in zip(widths.items(), parts, strict=True):
                cell = part or text("")
                (cell.pad_left if column in self._right else cell.pad_right)(
                    max(0, width - cell.cell_len)
                )
                cells.append(cell)
            yield text(" " * GAP).join(cells)


def _total(widths: dict[int, int]) -> int:
    return sum(widths.values()) + GAP * (len(widths) - 1)


def _wrap(cell: "Text", width: int) -> Iterator["Text"]:
    """Break a cell at spaces. A word that is longer than `width` stays whole."""
    for paragraph in cell.split("\n"):
        if paragraph.cell_len <= width:
            yield paragraph
            continue
        line, *words = paragraph.split(" ")
        for word in words:
            if line.cell_len + 1 + word.cell_len > width:
                yield line
                line = word
            else:
                line = text(" ").join((line, word))
        yield line
