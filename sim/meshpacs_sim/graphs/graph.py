"""Graphs in plain Python, and the exact message counts of floods on them (PROTOCOL 4.7).

Nodes are 0 to n - 1, and everything is ordered by number. The message counts hold for any latencies
if the graph does not change during the query.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property

Edge = tuple[int, int]


@dataclass(frozen=True)
class Graph:
    """An undirected graph without loops and parallel edges."""

    name: str
    size: int
    edges: tuple[Edge, ...]
    """Each pair once, the smaller node first, sorted."""

    @cached_property
    def neighbours(self) -> tuple[tuple[int, ...], ...]:
        """The neighbours of each node in rising order."""
        lists: list[list[int]] = [[] for _ in range(self.size)]
        for a, b in self.edges:
            lists[a].append(b)
            lists[b].append(a)
        return tuple(tuple(sorted(nodes)) for nodes in lists)

    def degree(self, node: int) -> int:
        """Number of neighbours of a node."""
        return len(self.neighbours[node])

    def distances(self, origin: int) -> tuple[int | None, ...]:
        """Hops from `origin` to every node; None if there is no path."""
        hops: list[int | None] = [None] * self.size
        hops[origin] = 0
        line = deque([origin])
        while line:
            node = line.popleft()
            further = (hops[node] or 0) + 1
            for neighbour in self.neighbours[node]:
                if hops[neighbour] is None:
                    hops[neighbour] = further
                    line.append(neighbour)
        return tuple(hops)

    @property
    def connected(self) -> bool:
        """Whether every node can be reached from node 0."""
        return None not in self.distances(0)


def graph(name: str, size: int, edges: Iterable[Edge]) -> Graph:
    """Build a graph from pairs in any order; repeated pairs count once.

    Raises:
        ValueError: an edge is a loop, or a node does not exist.
    """
    pairs: dict[Edge, None] = {}
    for a, b in edges:
        if a == b or not (0 <= a < size and 0 <= b < size):
            raise ValueError(f"no edge between {a} and {b} in a graph of {size}")
        pairs[(a, b) if a < b else (b, a)] = None
    return Graph(name, size, tuple(sorted(pairs)))


@dataclass(frozen=True, slots=True)
class Cost:
    """The message counts of one query to all nodes."""

    asks: int
    repeats: int
    """Asks that reach a node which had already been asked."""
    closeds: int


def everyone(graph: Graph) -> Cost:
    """The cost of querying all nodes of a connected graph; the origin does not matter.

    The origin asks all its neighbours, and every other node asks all neighbours but the first
    sender: deg(s) + sum over v != s of (deg v - 1) = 2E - (n - 1). All but n - 1 of these Asks are
    duplicates.
    """
    edges = len(graph.edges)
    others = graph.size - 1
    asks = 2 * edges - others
    return Cost(asks=asks, repeats=asks - others, closeds=asks)


def within_ttl(graph: Graph, origin: int, ttl: int) -> tuple[int, ...]:
    """All nodes within `ttl` hops in ascending order, including the origin."""
    hops = graph.distances(origin)
    return tuple(
        node for node, distance in enumerate(hops) if distance is not None and distance <= ttl
    )


def flood_asks_at_least(graph: Graph, origin: int, ttl: int) -> int:
    """M(t): the minimum number of Asks that reach all nodes within the TTL.

    With equal latencies, a flood sends exactly this number.
    """
    hops = graph.distances(origin)
    return graph.degree(origin) + sum(
        graph.degree(node) - 1
        for node, distance in enumerate(hops)
        if distance is not None and 1 <= distance <= ttl - 1
    )
