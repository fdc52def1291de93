"""Random graphs as arrays, up to a million nodes: with equal degrees, or with random edges."""

from collections import Counter
from collections.abc import Iterator

import numpy as np

from meshpacs_sim.graphs.csr import (
    Csr,
    Int64s,
    all_pairs,
    edge_keys,
    first_occurrences,
    from_edges,
    is_among,
    is_connected,
)
from meshpacs_sim.graphs.prng import Prng

TRIES = 100
"""Maximum number of graphs drawn until one is connected. With degree 3 or more, nearly all are."""

SWITCHES = 100
"""Maximum number of switchings for each edge; about two are needed."""

Ends = tuple[Int64s, Int64s]


def regular(size: int, degree: int, seed: int) -> Csr:
    """A connected random graph in which every node has `degree` neighbours.

    Stubs are paired at random. A pair that would be a loop or a parallel edge is exchanged with a
    random other pair if that gives two valid edges (switchings of McKay and Wormald). The result is
    not exactly uniform over all regular graphs; nothing here relies on that. Degree 2 gives a ring
    of nodes in random order. A degree above half the nodes gives the complement of a graph with a
    low degree.

    Raises:
        ValueError: no such graph exists, or none was found.
    """
    check_regular(size, degree)
    name = f"regular({size},{degree},seed={seed})"
    if degree == 2:
        order = Prng(seed, b"regular/ring").order("shuffle", size)
        return from_edges(name, size, order, np.roll(order, 1))
    others = size - 1 - degree
    for attempt in range(TRIES):
        chance = Prng(seed, b"regular/%d" % attempt)
        ends = _paired(size, min(degree, others), chance)
        if ends is not None:
            found = from_edges(name, size, *(ends if degree <= others else _rest(size, ends)))
            if is_connected(found):
                return found
    raise ValueError(f"no connected regular graph found in {TRIES} tries (seed {seed})")


def check_regular(size: int, degree: int) -> None:
    """Check that a connected graph exists in which `size` nodes have this degree.

    Raises:
        ValueError: there is no such graph.
    """
    if size * degree % 2 or not 0 < degree < size or (degree == 1 and size > 2):
        raise ValueError(f"no connected graph of {size} nodes has degree {degree} everywhere")


def erdos_renyi(size: int, mean_degree: float, seed: int) -> Csr:
    """G(n, m) of Erdős and Rényi: size * mean_degree / 2 edges, all pairs with equal probability.

    It is connected only if the mean degree is well above ln n; `csr.largest` takes the largest
    component. It equals `topologies.random` if that connects at the first try.

    Raises:
        ValueError: there are more edges than pairs.
    """
    edges = round(size * mean_degree / 2)
    pairs = size * (size - 1) // 2
    if not 0 <= edges <= pairs:
        raise ValueError(f"{size} nodes have {pairs} pairs, too few for {edges} edges")
    chance = Prng(seed, b"random/0")
    one, other = np.zeros(0, np.int64), np.zeros(0, np.int64)
    while len(one) < edges:
        # In sparse graphs nearly all drawn edges are new; in dense ones many are repeated.
        more = max(edges - len(one), edges // 8) + 64
        ends = chance.below("end", size, 2 * more).reshape(-1, 2)
        one = np.concatenate((one, ends[:, 0]))
        other = np.concatenate((other, ends[:, 1]))
        good = (one != other) & first_occurrences(edge_keys(size, one, other))
        one, other = one[good], other[good]
    name = f"erdos_renyi({size},{mean_degree},seed={seed})"
    return from_edges(name, size, one[:edges], other[:edges])


def _paired(size: int, degree: int, chance: Prng) -> Ends | None:
    """Both ends of each edge of a regular graph; None if switchings failed."""
    stubs = chance.order("shuffle", size * degree) // max(degree, 1)
    one, other = stubs[0::2].copy(), stubs[1::2].copy()
    drawn = edge_keys(size, one, other)
    bad = np.flatnonzero((one == other) | ~first_occurrences(drawn))
    if not len(bad):
        return one, other
    known = np.sort(drawn)
    changed = Counter[int]()

    def times(a: int, b: int) -> int:
        key = min(a, b) * size + max(a, b)
        first = np.searchsorted(known, key)
        last = np.searchsorted(known, key, "right")
        return int(last - first) + changed[key]

    def change(at: int, a: int, b: int) -> None:
        for key, by in ((drawn[at], -1), (min(a, b) * size + max(a, b), 1)):
            changed[int(key)] += by
        one[at] = a
        other[at] = b
        drawn[at] = min(a, b) * size + max(a, b)

    switches = _switches(len(one), chance)
    for at in bad.tolist():
        a, b = int(one[at]), int(other[at])
        while a == b or times(a, b) > 1:
            partner = next(switches, None)
            if partner is None:
                return None
            c, d = int(one[partner]), int(other[partner])
            if a != d and c != b and {a, d} != {c, b} and not times(a, d) and not times(c, b):
                change(at, a, d)
                change(partner, c, b)
                break
    return one, other


def _switches(edges: int, chance: Prng) -> Iterator[int]:
    """Random edges to switch with, up to the limit."""
    for _ in range(0, edges * SWITCHES, 1024):
        yield from chance.below("switch", edges, 1024).tolist()


def _rest(size: int, ends: Ends) -> Ends:
    """Both ends of each edge of the complement graph: the edges that are not in `ends`."""
    low, high = all_pairs(size)
    absent = ~is_among(edge_keys(size, low, high), np.sort(edge_keys(size, *ends)))
    return low[absent], high[absent]
