"""Graphs as arrays (compressed sparse rows), for compiled code and for millions of edges."""

from dataclasses import dataclass
from functools import cached_property

import numpy as np
import numpy.typing as npt

from meshpacs_sim.graphs.graph import Graph

Bools = npt.NDArray[np.bool_]
Floats = npt.NDArray[np.float64]
Int32s = npt.NDArray[np.int32]
Int64s = npt.NDArray[np.int64]


@dataclass(frozen=True, eq=False)
class Csr:
    """An undirected graph without loops and parallel edges; `Graph` is the same in plain Python."""

    name: str
    starts: Int64s
    """Shape (n + 1,): where each node's neighbours begin in `ends`."""
    ends: Int32s
    """Shape (2E,): the neighbours of each node in rising order."""

    @property
    def size(self) -> int:
        """Number of nodes."""
        return len(self.starts) - 1

    @property
    def edge_count(self) -> int:
        """Number of undirected edges."""
        return len(self.ends) // 2

    @cached_property
    def degrees(self) -> Int64s:
        """Shape (n,): the number of neighbours of each node."""
        return np.diff(self.starts)

    def neighbours(self, node: int) -> Int32s:
        """The neighbours of one node in rising order."""
        return self.ends[self.starts[node] : self.starts[node + 1]]

    def graph(self) -> Graph:
        """The same graph as a `Graph`, for thousands of nodes."""
        sources = np.repeat(np.arange(self.size, dtype=np.int32), self.degrees)
        once = sources < self.ends
        pairs = zip(sources[once].tolist(), self.ends[once].tolist(), strict=True)
        return Graph(self.name, self.size, tuple(pairs))


def from_edges(
    name: str, size: int, one: npt.NDArray[np.integer], other: npt.NDArray[np.integer]
) -> Csr:
    """Build a graph from both ends of each edge, in any order; parallel edges count once.

    Raises:
        ValueError: an edge is a loop, or a node does not exist.
    """
    low = np.minimum(one, other).astype(np.int64)
    high = np.maximum(one, other).astype(np.int64)
    if len(low) and (low.min() < 0 or high.max() >= size or (low == high).any()):
        raise ValueError(f"an edge of {name} is a loop, or leaves the {size} nodes")
    edge_keys = np.sort(np.concatenate((low * size + high, high * size + low)))
    # np.unique takes ten times as long for millions of edges.
    if (edge_keys[1:] == edge_keys[:-1]).any():
        edge_keys = edge_keys[np.append(True, edge_keys[1:] != edge_keys[:-1])]
    sources, ends = np.divmod(edge_keys, max(size, 1))
    starts = np.zeros(size + 1, np.int64)
    np.cumsum(np.bincount(sources, minlength=size), out=starts[1:])
    return Csr(name, starts, ends.astype(np.int32))


def from_graph(graph: Graph) -> Csr:
    """Convert a `Graph` to arrays."""
    pairs = np.array(graph.edges, np.int64).reshape(-1, 2)
    return from_edges(graph.name, graph.size, pairs[:, 0], pairs[:, 1])


def largest(csr: Csr) -> Csr:
    """The largest connected component, with its nodes renumbered in the same order.

    Among components of equal size, the one with the smallest node wins. A connected graph is
    returned unchanged.
    """
    inside = in_largest(csr)
    if inside.all():
        return csr
    number = np.cumsum(inside) - 1
    sources = np.repeat(np.arange(csr.size), csr.degrees)
    once = inside[sources] & (sources < csr.ends)
    return from_edges(
        f"largest piece of {csr.name}",
        int(inside.sum()),
        number[sources[once]],
        number[csr.ends[once]],
    )


def in_largest(csr: Csr) -> Bools:
    """A mask that marks the nodes of the largest connected component."""
    component = components(csr)
    inside: Bools = component == np.argmax(np.bincount(component, minlength=1))
    return inside


def is_connected(csr: Csr) -> bool:
    """Whether every node can be reached from node 0."""
    return csr.size > 0 and not components(csr).any()


def components(csr: Csr) -> Int64s:
    """Shape (n,): for each node the smallest node of its connected component."""
    # Imported here, because it takes a third of the simulator's start, and few runs need it.
    from scipy.sparse import csr_array
    from scipy.sparse.csgraph import connected_components

    ones = np.ones(len(csr.ends), np.int8)
    matrix = csr_array((ones, csr.ends, csr.starts), shape=(csr.size, csr.size))
    # Every edge has both directions, so strong components are the same, and faster to find.
    count, labels = connected_components(matrix, directed=True, connection="strong")
    smallest: Int64s = np.zeros(count, np.int64)
    # If an index occurs several times, the last value is kept: the smallest node.
    smallest[labels[::-1]] = np.arange(csr.size)[::-1]
    of: Int64s = smallest[labels]
    return of


# Edges as numbers, so that arrays of them can be sorted and searched.


def edge_keys(size: int, one: Int64s, other: Int64s) -> Int64s:
    """Encode each undirected edge among `size` nodes as a single integer."""
    keys: Int64s = np.minimum(one, other) * size + np.maximum(one, other)
    return keys


def first_occurrences(numbers: Int64s) -> Bools:
    """A mask that marks the first occurrence of each value. Fast if few values are repeated."""
    first = np.ones(len(numbers), np.bool_)
    order = np.sort(numbers)
    # np.unique takes ten times as long for millions of numbers.
    doubled = np.flatnonzero(is_among(numbers, order[1:][order[1:] == order[:-1]]))
    again = numbers[doubled]
    first[doubled] = False
    first[doubled[np.unique(again, return_index=True)[1]]] = True
    return first


def is_among(numbers: Int64s, known: Int64s) -> Bools:
    """A mask that marks the numbers that occur in `known`, which must be sorted."""
    if not len(known):
        return np.zeros(len(numbers), np.bool_)
    at = np.minimum(np.searchsorted(known, numbers), len(known) - 1)
    found: Bools = known[at] == numbers
    return found


def all_pairs(size: int) -> tuple[Int64s, Int64s]:
    """Both ends of every possible edge, size * (size - 1) / 2 of them."""
    low, high = np.triu_indices(size, 1)
    return low.astype(np.int64), high.astype(np.int64)
