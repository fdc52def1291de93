"""Measures of a graph: degrees, paths and clustering.

They are exact for small graphs. For large ones paths and triangles are sampled; the same seed gives
the same numbers.
"""

import math
from dataclasses import dataclass

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import breadth_first_order

from meshpacs_sim.graphs.csr import Bools, Csr, Int64s, components, is_among, largest
from meshpacs_sim.graphs.prng import Prng
from meshpacs_sim.statistics.intervals import gini_of

VISITS = 4_000_000
"""How many node visits the measurement of shortest paths may take: about a second.

That allows paths from all of 2,000 nodes, or from 400 of 10,000.
"""

ORIGINS = 16
"""Minimum number of origins of paths; each takes some tenths of a second with a million nodes."""

EXACT_WEDGES = 5_000_000
"""Up to this many pairs of neighbours all triangles are counted: about a second and 100 MB."""

WEDGES = 100_000
"""Sampled pairs of neighbours; the standard error is at most 0.0016."""


@dataclass(frozen=True, slots=True)
class GraphMetrics:
    """The measures of one graph."""

    name: str
    nodes: int
    edges: int
    degree_min: int
    degree_mean: float
    degree_median: int
    """The median degree; the lower one for an even number of nodes."""
    degree_max: int
    degree_gini: float
    """Gini coefficient of the degrees: 0 if all are equal, near 1 if a few nodes have all edges."""
    degree_counts: tuple[tuple[int, int], ...]
    """Each degree that occurs, in ascending order, with its number of nodes."""
    assortativity: float | None
    """Correlation of the degrees at both ends of an edge (Newman, Phys. Rev. Lett. 89, 2002); None
    if all degrees are equal."""
    pieces: int
    """Number of connected components."""
    largest_share: float
    """Share of all nodes in the largest component."""
    path_mean: float
    """Mean hops between two different nodes of the largest component."""
    path_error: float
    """Standard error of the mean, from the differences between origins; 0 if exact."""
    diameter: int
    """Longest shortest path in the largest component; a lower bound if sampled."""
    path_origins: int
    """Number of nodes from which paths were measured."""
    paths_exact: bool
    """Whether paths were measured from all nodes."""
    clustering: float
    """Mean over nodes of the share of a node's pairs of neighbours that are linked (Watts and
    Strogatz); 0 for a node with fewer than two neighbours."""
    transitivity: float
    """Share of all pairs of neighbours that are linked: three times the triangles over the
    connected triples."""
    clustering_exact: bool
    """Whether all pairs were counted, not sampled."""


def traits_of(
    csr: Csr,
    seed: int = 0,
    *,
    visits: int = VISITS,
    exact_wedges: int = EXACT_WEDGES,
    wedges: int = WEDGES,
) -> GraphMetrics:
    """Measure a graph; `seed` is for samples.

    Raises:
        ValueError: the graph has no nodes.
    """
    if not csr.size:
        raise ValueError(f"{csr.name} has no nodes")
    random = Prng(seed, b"traits")
    counts = np.bincount(csr.degrees)
    counted = tuple((d, int(counts[d])) for d in np.flatnonzero(counts).tolist())
    component_sizes = np.bincount(components(csr))
    mean, error, longest, origins = _measure_paths(largest(csr), random, visits)
    exact = int((csr.degrees**2).sum()) <= exact_wedges
    clustering, transitivity = (
        _exact_clustering(csr) if exact else _sampled_clustering(csr, random, wedges)
    )
    return GraphMetrics(
        name=csr.name,
        nodes=csr.size,
        edges=csr.edge_count,
        degree_min=counted[0][0],
        degree_mean=2 * csr.edge_count / csr.size,
        degree_median=int(np.sort(csr.degrees)[(csr.size - 1) // 2]),
        degree_max=counted[-1][0],
        degree_gini=gini_of(csr.degrees),
        degree_counts=counted,
        assortativity=_assortativity(csr, counted),
        pieces=int((component_sizes > 0).sum()),
        largest_share=int(component_sizes.max()) / csr.size,
        path_mean=mean,
        path_error=error,
        diameter=longest,
        path_origins=origins,
        paths_exact=origins == int(component_sizes.max()),
        clustering=clustering,
        transitivity=transitivity,
        clustering_exact=exact,
    )


def _assortativity(csr: Csr, counted: tuple[tuple[int, int], ...]) -> float | None:
    directed = 2 * csr.edge_count
    squares = sum(nodes * degree**2 for degree, nodes in counted)
    cubes = sum(nodes * degree**3 for degree, nodes in counted)
    products = int((np.repeat(csr.degrees, csr.degrees) * csr.degrees[csr.ends]).sum())
    spread = directed * cubes - squares**2
    return (directed * products - squares**2) / spread if spread else None


def _measure_paths(csr: Csr, random: Prng, visits: int) -> tuple[float, float, int, int]:
    """Measure shortest paths of a connected graph from all nodes, or from a sample.

    Returns their mean length, its error, the longest, and the number of origins.
    """
    origins = max(ORIGINS, visits // csr.size)
    exact = origins >= csr.size
    chosen = range(csr.size) if exact else random.order("origins", csr.size)[:origins].tolist()
    paths = Paths(csr)
    longest = 0
    farthest = 0
    hops: list[int] = []
    for origin in chosen:
        levels, last = paths.levels(origin)
        hops.append(int((levels * np.arange(len(levels))).sum()))
        if len(levels) - 1 > longest:
            longest = len(levels) - 1
            farthest = last
    if not exact:
        # The farthest node often has even longer paths.
        longest = max(longest, len(paths.levels(farthest)[0]) - 1)
    count = len(hops)
    others = max(csr.size - 1, 1)
    error = 0.0
    if not exact and count > 1:
        spread = count * sum(length**2 for length in hops) - sum(hops) ** 2
        error = math.sqrt(spread / (count**2 * (count - 1) * others**2))
    return sum(hops) / (count * others), error, longest, count


class Paths:
    """Breadth-first searches in one graph."""

    def __init__(self, csr: Csr) -> None:
        """Convert the graph for scipy, which takes as long as a few searches."""
        ones = np.ones(len(csr.ends))
        self._matrix = csr_array((ones, csr.ends, csr.starts), shape=(csr.size, csr.size))
        self._place = np.zeros(csr.size, np.int64)

    def levels(self, origin: int) -> tuple[Int64s, int]:
        """The number of nodes at 0, 1, 2, … hops from `origin`, and one of the farthest nodes.

        That node is the one with the smallest number.
        """
        order, before = breadth_first_order(self._matrix, origin, directed=True)
        self._place[order] = np.arange(len(order))
        # Nodes are ordered by hops, and so are their predecessors.
        found_from = self._place[before[order[1:]]]
        ends = [0, 1]
        while ends[-1] < len(order):
            ends.append(1 + int(np.searchsorted(found_from, ends[-1])))
        until = np.array(ends, np.int64)
        return until[1:] - until[:-1], int(order[ends[-2] :].min())


def _exact_clustering(csr: Csr) -> tuple[float, float]:
    """Clustering and transitivity from all triangles."""
    ones = np.ones(len(csr.ends), np.int64)
    matrix = csr_array((ones, csr.ends, csr.starts), shape=(csr.size, csr.size))
    closed = ((matrix @ matrix) * matrix).sum(axis=1)
    possible = csr.degrees * (csr.degrees - 1)
    some = possible > 0
    if not some.any():
        return 0.0, 0.0
    local = math.fsum((closed[some] / possible[some]).tolist()) / csr.size
    return local, int(closed.sum()) / int(possible.sum())


def _sampled_clustering(csr: Csr, random: Prng, wedges: int) -> tuple[float, float]:
    """Estimate clustering and transitivity by sampling (Schank and Wagner, JGAA 9, 2005).

    For the clustering each node has the same probability of being in the middle, for the
    transitivity each pair of neighbours.
    """
    keys = np.repeat(np.arange(csr.size), csr.degrees) * csr.size + csr.ends
    middles = random.below("node", csr.size, wedges)
    able = middles[csr.degrees[middles] > 1]
    local = int(_are_linked(csr, able, keys, random).sum()) / wedges
    until = np.cumsum(csr.degrees * (csr.degrees - 1) // 2)
    if not until[-1]:
        return 0.0, 0.0
    pairs = random.below("pair", int(until[-1]), wedges)
    middles = np.searchsorted(until, pairs, side="right")
    return local, int(_are_linked(csr, middles, keys, random).sum()) / wedges


def _are_linked(csr: Csr, middles: Int64s, keys: Int64s, random: Prng) -> Bools:
    """For each node in `middles`, whether two of its neighbours, drawn at random, are linked."""
    degrees = csr.degrees[middles]
    one = random.below_each("one", degrees)
    other = random.below_each("other", degrees - 1)
    other[other >= one] += 1  # skips the neighbour that was drawn first
    first, second = (csr.ends[csr.starts[middles] + at].astype(np.int64) for at in (one, other))
    return is_among(first * csr.size + second, keys)
