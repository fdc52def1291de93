"""Reads and writes edge lists, as in Stanford's network collection (snap.stanford.edu/data).

A line has two node numbers; `meshpacs_sim.table_files` reads the lines. The files can have each
edge in one or both directions, loops, and gaps in the numbering. Here each edge counts once, loops
are left out, and nodes are renumbered.
"""

from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from meshpacs.common.errors import LocalFault
from meshpacs_sim.graphs.csr import Csr, Int64s, from_edges
from meshpacs_sim.table_files import number_rows, whole_number

EDGES_MOST = 50_000_000
"""Maximum number of edges in one file; each needs 16 bytes while it is read. Only two of SNAP's
social graphs are larger."""

LINE_MOST = 4_096
"""Maximum length of a line; lines of SNAP are below 200."""

NO_DATA = frozenset({"", "{}"})
"""Trailing cells that carry no data and are ignored.

A separator at the end of a line leaves an empty cell, and networkx writes `{}`.
"""

DIGITS_MOST = 18
"""Maximum digits of a node's number, so that it fits into 63 bits."""


@dataclass(frozen=True, eq=False)
class Imported:
    """A graph read from a file, with counts of the edges that were left out."""

    csr: Csr
    numbers: Int64s
    """Shape (n,): the number of each node in the file, rising."""
    loops: int
    """Number of loops, which are left out."""
    doubled: int
    """Number of repeated edges, in either direction."""


def read_snap(path: Path, edges_most: int = EDGES_MOST) -> Imported:
    """Read an edge list; takes about three seconds for a million edges.

    Rows without any number before the first edge are titles. Some collections write the numbers of
    nodes and edges in the first row; such a row is not read as an edge.

    Raises:
        LocalFault: the file cannot be read, a line is no edge, or there are too many edges.
    """
    one, other = array("q"), array("q")
    first = 0
    for number, cells in number_rows(path, LINE_MOST):
        while len(cells) > 2 and cells[-1] in NO_DATA:
            cells.pop()
        try:
            here, there = map(_node, cells)
        except ValueError:
            if not one and not any(cell[:1].isdigit() for cell in cells):
                continue
            raise LocalFault(
                f"{path}, line {number}: an edge has two node numbers, not "
                f"{' '.join(cells)[:60]!r}.",
                "Remove other columns, and begin comments with #.",
            ) from None
        if len(one) == edges_most:
            raise LocalFault(
                f"{path}, line {number}: more than {edges_most} edges.", "Take a part of the graph."
            )
        first = first or number
        one.append(here)
        other.append(there)
    if not one:
        raise LocalFault(f"{path}: the file has no edges.", "Name an edge list.")
    ends = np.array(one, np.int64), np.array(other, np.int64)
    if _begins_with_counts(*ends, f"{path}, line {first}"):
        ends = ends[0][1:], ends[1][1:]
    return _numbered_anew(path.name, *ends)


def write_snap(path: Path, csr: Csr, numbers: Sequence[int] = ()) -> None:
    """Write each edge once, with the nodes' `numbers` if given. Isolated nodes do not appear."""
    numbers = numbers or range(csr.size)
    with path.open("w", encoding="utf-8") as file:
        file.write(f"# Nodes: {csr.size} Edges: {csr.edge_count}\n")
        for node in range(csr.size):
            others = csr.neighbours(node).tolist()
            file.writelines(
                f"{numbers[node]} {numbers[other]}\n" for other in others if node < other
            )


def _node(cell: str) -> int:
    if cell.isascii() and cell.isdigit() and len(cell) <= DIGITS_MOST:
        return int(cell)
    return whole_number(cell)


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


def _numbered_anew(name: str, one: Int64s, other: Int64s) -> Imported:
    numbers = np.sort(np.concatenate((one, other)))
    numbers = numbers[np.append(True, numbers[1:] != numbers[:-1])]
    proper = one != other
    csr = from_edges(
        f"snap({name})",
        len(numbers),
        np.searchsorted(numbers, one[proper]),
        np.searchsorted(numbers, other[proper]),
    )
    loops = len(one) - int(proper.sum())
    return Imported(csr, numbers, loops, len(one) - loops - csr.edge_count)
