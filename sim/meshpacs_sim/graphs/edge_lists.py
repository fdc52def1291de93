"""Reads and writes edge lists, as in Stanford's network collection (snap.stanford.edu/data).

A line has two nodes, and may have further columns or networkx's `{'weight': 1.5}`. A list is first
read as numbers, which is fast. If a node is no number, it is read again as names.
"""

import csv
import re
from array import array
from collections.abc import Iterator, Sequence
from itertools import islice, takewhile
from pathlib import Path

import numpy as np

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MILLISECOND, Micros
from meshpacs_sim.graphs.csr import Csr, Int64s
from meshpacs_sim.graphs.file_edges import (
    TIME_UNITS_US,
    FileEdges,
    can_be_latencies,
    is_decimal,
    is_latency,
    latency_of,
    no_such_latency,
    node_name,
    node_number,
    unit_in_title,
)
from meshpacs_sim.table_files import (
    MAX_TITLE_ROWS,
    NOT_MEASURED,
    Row,
    column_name,
    is_legacy,
    number_cells,
    split_cells,
    table_lines,
)

EDGES_MOST = 50_000_000
"""Maximum number of edges in one file; each needs 16 bytes while it is read. Only two of SNAP's
social graphs are larger."""

LINE_MOST = 4_096
"""Maximum length of a line; lines of SNAP are below 200."""

DIGITS_MOST = 18
"""Maximum digits of a node's number, so that it fits into 63 bits. A longer one is a name."""

END_COLUMNS = (
    ("source", "target"), ("source", "destination"), ("from", "to"), ("src", "dst"),
    ("fromnodeid", "tonodeid"), ("node1", "node2"), ("node_1", "node_2"), ("v1", "v2"), ("u", "v"),
    ("origin", "destination"), ("node_a", "node_b"), ("von", "nach"), ("quelle", "ziel"),
)  # fmt: skip
"""Usual titles of the columns with the two nodes."""

_UNQUOTED_NAMES = (
    "If names have spaces, give networkx's write_edgelist a delimiter such as a tab, or save the "
    "graph as GraphML."
)

_NO_NAME = re.compile(
    r"|[-+−]?[0-9]*[.,]?[0-9]+(?:[eE][-+]?[0-9]+)?|[\[{]?[0-9,\s]+[\]}]?|#.*|.*[:,]"
)
"""Matches damaged numbers, errors of spreadsheets, and parts of adjacency lists."""

_ATTRIBUTES = re.compile(r"""[\s,;]"?\{(?:['"].*)?\}"?\s*$""")
_ATTRIBUTE = re.compile(r"""['"]([^'"]+)['"]+: *(?:np\.\w+\()?['"]*([^,'")}]*)""")
_QUOTED = re.compile(r'"[^"]*"')
_TUPLE = re.compile(r'(?<![^\s,;])\([^()"]*,[^()"]*\)(?![^\s,;])')


class _NamedNode(Exception):
    """A list that was read as numbers has a name."""


def read_edge_list(
    path: Path, latency: str | int = "", edges_most: int = EDGES_MOST, unit_us: Micros = MILLISECOND
) -> FileEdges:
    """Read an edge list. `latency` is a column's title or number from 1, or an attribute.

    Raises:
        LocalFault: the file cannot be read, a line is no edge, or there are too many edges.
    """
    try:
        return _Reader(path, latency, unit_us, named=False).read(edges_most)
    except _NamedNode:
        return _Reader(path, latency, unit_us, named=True).read(edges_most)


def write_edge_list(
    path: Path, csr: Csr, names: Sequence[int] | Sequence[str], latencies_us: Int64s | None = None
) -> None:
    """Write each edge once. `latencies_us` has the order of `csr.ends`, and is written in ms."""
    with path.open("w", encoding="utf-8", newline="") as file:
        file.write(f"# Nodes: {csr.size} Edges: {csr.edge_count}\n")
        rows = csv.writer(file, delimiter=" ", lineterminator="\n", quoting=csv.QUOTE_NONNUMERIC)
        if latencies_us is not None:
            file.write("source target latency\n")
        for node in range(csr.size):
            for slot, other in enumerate(csr.neighbours(node).tolist(), csr.starts[node]):
                if node < other:
                    latency = () if latencies_us is None else (int(latencies_us[slot]) / 1000,)
                    rows.writerow((names[node], names[other], *latency))


class _Reader:
    """Reads a list once, either as numbers or as names."""

    def __init__(self, path: Path, latency: str | int, unit_us: Micros, *, named: bool) -> None:
        self._path = path
        self._latency = latency
        self._named = named
        self._indexes: dict[str, int] = {}
        """The index of each name."""
        self._attributes: dict[str, str] = {}
        """The last value of each of networkx's attributes."""
        self._comments: list[str] = []
        self._separator = self._common_separator() if named else None
        self._header_line, self._titles = self._header()
        self._ends = _end_columns(self._titles) or (0, 1)
        self._latency_column = self._find_latency_column()
        self._unit_us = unit_in_title(self._latency_title(), unit_us)
        self._width = 0
        """The most cells in a row that has more than the two nodes."""

    def read(self, edges_most: int) -> FileEdges:
        """All edges below the header."""
        one, other, latencies = array("q"), array("q"), array("d")
        plain = not self._named and not self._latency and self._ends == (0, 1)
        first = 0
        for number, text in table_lines(self._path, LINE_MOST):
            if number <= self._header_line:
                continue
            cells = text.split()
            if plain and len(cells) == 2 and _is_digits(cells[0]) and _is_digits(cells[1]):
                here, there = int(cells[0]), int(cells[1])
            else:
                cells, attributes = self._cells(text)
                if attributes and len(cells) > 2:
                    raise self._no_edge(number, cells, _UNQUOTED_NAMES)
                here, there = self._edge(number, cells)
                self._attributes |= attributes
                if self._latency:
                    latencies.append(self._latency_in(number, cells, attributes))
            if len(one) == edges_most:
                raise LocalFault(
                    f"{self._path}, line {number}: more than {edges_most} edges.",
                    "Take a part of the graph.",
                )
            first = first or number
            one.append(here)
            other.append(there)
        if not one:
            raise LocalFault(f"{self._path}: the file has no edges.", "Name another file.")
        ends = np.array(one, np.int64), np.array(other, np.int64)
        skipped = not self._named and _begins_with_counts(*ends, f"{self._path}, line {first}")
        titled = _end_columns(self._titles) and len(self._titles) >= self._width
        if self._width and not titled and not self._latency:
            self._refuse_adjacency(first if skipped else self._header_line, len(one) - skipped)
        if self._latency and np.isnan(latencies).all():
            raise no_such_latency(self._path, self._latency, self._further_columns())
        return FileEdges(
            one=ends[0][int(skipped) :],
            other=ends[1][int(skipped) :],
            names=list(self._indexes),
            latencies_us=np.array(latencies)[int(skipped) :] if self._latency else None,
            unused=self._further_columns(),
            directed=any(comment.lower().startswith("directed") for comment in self._comments),
            notes=list(self._notes_on_names()),
        )

    # ---- rows and their cells

    def _rows(self, after: int = 0) -> Iterator[Row]:
        for number, text in table_lines(self._path, LINE_MOST):
            if number > after:
                yield number, self._cells(text)[0]

    def _cells(self, text: str) -> tuple[list[str], dict[str, str]]:
        """The cells of a line without empty ones at its end, and networkx's attributes."""
        attributes = {}
        if "{" in text and (found := _ATTRIBUTES.search(text)):
            attributes = dict(_ATTRIBUTE.findall(found[0]))
            text = text[: found.start()]
        text = _with_quoted_tuples(text)
        cells = split_cells(text, self._separator) if self._named else number_cells(text)
        while len(cells) > 2 and not cells[-1]:
            cells.pop()
        return cells, attributes

    def _common_separator(self) -> str | None:
        """The separator of most lines; None for spaces. One line cannot tell: names have them."""
        sample = islice(table_lines(self._path, LINE_MOST), 2 * MAX_TITLE_ROWS)
        lines = [_QUOTED.sub("", _with_quoted_tuples(_ATTRIBUTES.sub("", it))) for _, it in sample]
        for separator in "\t;,":
            if 2 * sum(separator in line for line in lines) > len(lines):
                return separator
        return None

    def _edge(self, number: int, cells: list[str]) -> tuple[int, int]:
        source, target = self._ends
        if len(cells) <= max(source, target):
            raise self._no_edge(number, cells)
        if len(cells) > 2:
            self._width = max(self._width, len(cells))
        return self._node(number, cells, source), self._node(number, cells, target)

    def _node(self, number: int, cells: list[str], column: int) -> int:
        """The number of a node, or the index of its name."""
        cell = cells[column]
        if self._named:
            if (index := self._indexes.get(cell)) is not None:
                return index
        elif (node := int(cell) if _is_digits(cell) else node_number(cell)) is not None:
            return node
        if "\N{REPLACEMENT CHARACTER}" in cell or "\0" in cell:
            raise self._no_edge(number, cells, "Save the file with the encoding UTF-8.")
        if _NO_NAME.fullmatch(cell) and not cell.isdigit():
            raise self._no_edge(number, cells)
        if not self._named:
            raise _NamedNode
        return self._indexes.setdefault(node_name(cell), len(self._indexes))

    def _no_edge(self, number: int, cells: list[str], remedy: str = "") -> LocalFault:
        return LocalFault(
            f"{self._path}, line {number}: an edge has two node numbers or names, not "
            f"{' '.join(cells)[:60]!r}.",
            remedy
            or "Write one edge in each line; adjacency lists are not read. Quote names with "
            "spaces, and begin comments with #.",
        )

    def _notes_on_names(self) -> Iterator[str]:
        """Notes if names may have wrong letters, or a few names among numbers may be mistakes."""
        example = next((name for name in self._indexes if not name.isascii()), "")
        if example and is_legacy(self._path):
            yield f"It is read as Windows-1252. If {example!r} is wrong, save it as UTF-8."
        names = [name for name in self._indexes if not name.isdigit()]
        if names and 2 * len(names) < len(self._indexes):
            yield f"Most nodes are numbers, but {names[0]!r} is not, so all are read as names."

    # ---- columns

    def _header(self) -> tuple[int, list[str]]:
        """The last line above the edges, or 0, and the titles of the columns."""
        lines = table_lines(self._path, LINE_MOST, self._comments.append)
        rows = [(number, self._cells(text)[0]) for number, text in islice(lines, MAX_TITLE_ROWS)]
        words = list(takewhile(lambda row: not any(map(self._is_value, row[1])), rows))
        usual = next((row for row in words if self._names_columns(row[1])), None)
        if not self._named:  # all rows above the numbers are titles
            if words and len(words) == len(rows):
                raise _NamedNode
            return (words[-1][0], (usual or words[-1])[1]) if words else (0, [])
        # Other titles are known by standing above a row with as many cells, one of them a number.
        if not usual and len(words) == 1 < len(rows) and len(rows[0][1]) == len(rows[1][1]):
            usual = words[0]
        return usual if usual and not self._is_edge(usual) else (0, [])

    def _is_value(self, cell: str) -> bool:
        return is_decimal(cell) or is_latency(cell) if self._named else cell[:1].isdigit()

    def _names_columns(self, cells: list[str]) -> bool:
        titles = map(column_name, cells)
        return bool(_end_columns(cells)) or column_name(str(self._latency) or "?") in titles

    def _is_edge(self, row: Row) -> bool:
        """Whether a row that looks like a header has nodes of other rows, as `v1 v2` can."""
        line, titles = row
        ends = set(titles[:2]) - {""}
        return any(number != line and not ends.isdisjoint(row[:2]) for number, row in self._rows())

    def _find_latency_column(self) -> int | None:
        """The index of the latency's column; None if it can only be an attribute."""
        if not self._latency:
            return None
        if isinstance(self._latency, int):
            return self._latency - 1
        comments = (self._cells(comment)[0] for comment in self._comments)
        for cells in (self._titles, *filter(_end_columns, comments)):
            titles = [column_name(cell) for cell in cells]
            if column_name(self._latency) in titles:
                return titles.index(column_name(self._latency))
        return None

    def _latency_title(self) -> str:
        column = self._latency_column
        if column is None or column >= len(self._titles):
            return str(self._latency)
        title, following, *_ = *self._titles[column:], ""
        # Spaces also separate `delay (us)`.
        return title + following if following.startswith(("(", "[")) else title

    def _latency_in(self, number: int, cells: list[str], attributes: dict[str, str]) -> float:
        column = self._latency_column
        if column is not None and column < len(cells):
            value = cells[column]
            if (unit := "".join(cells[column + 1 : column + 2])) in TIME_UNITS_US:
                value += unit if is_decimal(value) else ""  # spaces also separate `10 ms`
        else:
            value = attributes.get(str(self._latency), "")
        return latency_of(value, f"{self._path}, line {number}", self._unit_us)

    def _further_columns(self) -> list[str]:
        """The values that `latency` can have, as in a scenario."""
        titles = dict(enumerate(self._titles)) if len(self._titles) <= self._width else {}
        _, first = next(self._rows(self._header_line))
        columns = [
            f'"{titles[column]}"' if titles.get(column) else str(column + 1)
            for column in range(self._width)
            if column not in self._ends
            and can_be_latencies(titles.get(column, ""), first[column : column + 1])
        ]
        names = [name for name, last in self._attributes.items() if can_be_latencies(name, [last])]
        return [*columns, *(f'"{name}"' for name in names)]

    def _refuse_adjacency(self, after: int, count: int) -> None:
        """Refuse `count` rows whose untitled further columns can be nodes.

        An adjacency list has rows of different lengths, or else one row for each node, in which no
        node occurs twice. An adjacency matrix has as many rows as columns.
        """
        widths: set[int] = set()
        firsts: set[str] = set()
        nodes: set[str] = set()
        further: set[str] = set()
        repeats = False
        suspect: Row | None = None
        for number, cells in self._rows(after):
            widths.add(len(cells))
            repeats = repeats or cells[0] in firsts or len(set(cells)) < len(cells)
            if not repeats:
                firsts.add(cells[0])
                nodes.update(cells[:2])
                further.update(cells[2:])
            if len(cells) > 2 and self._can_be_node(cells[2]):
                suspect = suspect or (number, cells)
            elif len(cells) > 2 and not self._named:
                return
        if suspect and (
            len(widths) > 1 or count == self._width > 3 or (not repeats and further <= nodes)
        ):
            raise self._no_edge(
                *suspect,
                "Adjacency lists and matrices are not read: write one edge in each line, and quote "
                "names with spaces. If the further columns are weights, add a first line such as "
                "`source target weight`.",
            )

    def _can_be_node(self, cell: str) -> bool:
        if not self._named:
            return cell.isdigit()
        return cell in self._indexes or not (is_decimal(cell) or cell.lower() in NOT_MEASURED)


def _with_quoted_tuples(text: str) -> str:
    """Quote nodes such as `(0, 1)`, as networkx writes those of a grid."""
    return _TUPLE.sub(r'"\g<0>"', text) if text.startswith("(") else text


def _is_digits(cell: str) -> bool:
    return cell.isdigit() and cell.isascii() and len(cell) <= DIGITS_MOST


def _end_columns(cells: list[str]) -> tuple[int, int] | None:
    """The columns of the two nodes, if a row has their usual titles."""
    titles = [column_name(cell) for cell in cells]
    for source, target in END_COLUMNS:
        if source in titles and target in titles:
            return titles.index(source), titles.index(target)
    return None


def _begins_with_counts(one: Int64s, other: Int64s, place: str) -> bool:
    """Whether the first row has the numbers of nodes and edges instead of an edge.

    Raises:
        LocalFault: it can be both.
    """
    nodes = int(one[0])
    edges = int(other[0])
    if edges != len(one) - 1 or not edges:
        return False
    known = np.unique(np.concatenate((one[1:], other[1:])))
    if nodes < len(known):
        return False
    # Nodes are numbered without large gaps, so no edge leads to a number far beyond all others.
    if edges > int(known[-1]) + 1:
        return True
    raise LocalFault(
        f"{place}: '{nodes} {edges}' can be an edge, or the numbers of nodes and edges.",
        "Begin the line with # if it has the numbers; move it to the end if it is an edge.",
    )
