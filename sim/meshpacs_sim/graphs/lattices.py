"""Regular graphs as arrays, up to a million nodes: ring, grid, complete graph and small world."""

from fractions import Fraction

import numpy as np

from meshpacs_sim.graphs.csr import (
    Csr,
    all_pairs,
    edge_keys,
    first_occurrences,
    from_edges,
    is_among,
)
from meshpacs_sim.graphs.prng import Prng

ROUNDS = 1_000
"""Maximum number of rounds in which new ends are drawn for rewired edges.

A few are enough unless nearly all nodes are linked.
"""


def ring(size: int) -> Csr:
    """A ring, which has the longest paths of all connected graphs of degree 2.

    Raises:
        ValueError: fewer than 3 nodes.
    """
    if size < 3:
        raise ValueError(f"a ring needs at least 3 nodes, not {size}")
    here = np.arange(size)
    return from_edges(f"ring({size})", size, here, (here + 1) % size)


def complete(size: int) -> Csr:
    """The complete graph, with size * (size - 1) / 2 edges; for up to thousands of nodes."""
    return from_edges(f"complete({size})", size, *all_pairs(size))


def grid(width: int, height: int, *, wrap: bool = False) -> Csr:
    """A grid in which each inner node has four neighbours; `wrap` makes it a torus.

    The node at (x, y) has the number x + width * y. Sides of one or two nodes are not wrapped.

    Raises:
        ValueError: it has no nodes.
    """
    if width < 1 or height < 1:
        raise ValueError(f"a grid of {width} by {height} has no nodes")
    place = np.arange(width * height).reshape(height, width)
    one = [place[:, :-1], place[:-1, :]]
    other = [place[:, 1:], place[1:, :]]
    if wrap and width > 2:
        one.append(place[:, -1:])
        other.append(place[:, :1])
    if wrap and height > 2:
        one.append(place[-1:, :])
        other.append(place[:1, :])
    return from_edges(
        f"grid({width},{height}{',wrap' if wrap else ''})",
        width * height,
        np.concatenate([ends.ravel() for ends in one]),
        np.concatenate([ends.ravel() for ends in other]),
    )


def watts_strogatz(size: int, degree: int, rewired: float, seed: int) -> Csr:
    """The small world of Watts and Strogatz (Nature 393, 1998): a ring with some edges moved.

    Each node has `degree` neighbours, half on each side. Then each edge is moved with probability
    `rewired`: it keeps its first end and gets a random other one. The original moves one edge after
    another. Here all are moved at once, so that a moved edge avoids the edges that stay, not those
    that will be moved. The graph may be disconnected, as in the original.

    Raises:
        ValueError: the degree is odd or above half the nodes, or `rewired` is no probability.
    """
    check_small_world(size, degree, rewired)
    chance = Prng(seed, b"watts_strogatz")
    here = np.tile(np.arange(size), degree // 2)
    there = (here + np.repeat(np.arange(1, degree // 2 + 1), size)) % size
    # A float has 53 bits; comparing it with 53 random bits gives the exact probability.
    threshold = int(Fraction(rewired) * (1 << 53))
    moved = (chance.bits("moved", len(here)) >> np.uint64(11)).astype(np.int64) < threshold
    waiting = here[moved]
    one = [here[~moved]]
    other = [there[~moved]]
    taken = np.sort(edge_keys(size, one[0], other[0]))
    for _ in range(ROUNDS):
        if not len(waiting):
            name = f"watts_strogatz({size},{degree},{rewired},seed={seed})"
            return from_edges(name, size, np.concatenate(one), np.concatenate(other))
        ends = chance.below("end", size, len(waiting))
        drawn = edge_keys(size, waiting, ends)
        good = (ends != waiting) & ~is_among(drawn, taken) & first_occurrences(drawn)
        one.append(waiting[good])
        other.append(ends[good])
        taken = np.sort(np.concatenate((taken, drawn[good])))
        waiting = waiting[~good]
    raise ValueError(f"no small world found in {ROUNDS} rounds (seed {seed})")


def check_small_world(size: int, degree: int, rewired: float) -> None:
    """Check the parameters of `watts_strogatz`.

    Raises:
        ValueError: the degree is odd or above half the nodes, or `rewired` is no probability.
    """
    if degree % 2 or not 0 < degree <= size // 2 or not 0 <= rewired <= 1:
        raise ValueError(
            f"a small world of {size} nodes needs an even degree up to {size // 2}, not {degree}, "
            f"and a probability from 0 to 1, not {rewired}"
        )
