"""Graphs with power-law degrees as arrays, up to a million nodes."""

from fractions import Fraction
from itertools import count

import numpy as np

from meshpacs_sim.graphs.csr import Csr, from_edges
from meshpacs_sim.graphs.prng import Int64s, Prng
from meshpacs_sim.graphs.topologies import preferential_attachment

RANK_EXPONENT = Fraction(4, 5)
"""Exponent of the degrees by rank.

The exponent of the degree distribution is 1 + 1/this, or 2.25. This is the value of Lv et al. (ICS
2002) for their PLRG, quoted from memory and not checked against the paper.
"""

DENOMINATOR_MOST = 100
"""Largest denominator of the exponent, so that powers are computed quickly."""


def plrg(
    size: int, seed: int, rank_exponent: Fraction = RANK_EXPONENT, most: int | None = None
) -> Csr:
    """A power-law random graph: the node of rank i has most / i^rank_exponent stubs.

    Degrees by rank are the form of Lv et al. (ICS 2002). Aiello, Chung and Lu (STOC 2000) count
    nodes by degree, which is the same law. Stubs are paired at random. Loops and parallel edges are
    left out, so the nodes with the highest degrees have slightly fewer edges. Node 0 has the most.
    About a tenth of the nodes is outside the largest component (`csr.largest`).

    Raises:
        ValueError: such degrees are impossible.
    """
    stubs = np.repeat(np.arange(size), plrg_degrees(size, rank_exponent, most))
    # If their number is odd, the node with the highest degree loses one.
    stubs = stubs[len(stubs) % 2 :]
    stubs = stubs[Prng(seed, b"plrg").order("shuffle", len(stubs))]
    one, other = stubs[0::2], stubs[1::2]
    proper = one != other
    name = f"plrg({size},{rank_exponent}{f',most={most}' if most else ''},seed={seed})"
    return from_edges(name, size, one[proper], other[proper])


def plrg_degrees(
    size: int, rank_exponent: Fraction = RANK_EXPONENT, most: int | None = None
) -> Int64s:
    """Shape (n,): floor(most / i^rank_exponent) for i = 1 to size, but at least 1; falling.

    By default `most` is size^rank_exponent, so that the last node has exactly 1. Computed with
    integers, because the last digit of pow() differs between hosts: with the exponent p / q, a
    node of rank i has at least degree k if i^p * k^q <= most^q.

    Raises:
        ValueError: the exponent is not between 0 and 1, its denominator is too large, or `most`
            is not below `size`.
    """
    p, q = rank_exponent.numerator, rank_exponent.denominator
    if not 0 < rank_exponent < 1 or q > DENOMINATOR_MOST:
        raise ValueError(
            f"the rank exponent of a PLRG lies between 0 and 1 and has a denominator up to "
            f"{DENOMINATOR_MOST}: not {rank_exponent}"
        )
    if size < 2 or not 1 <= (most or 1) < size:
        raise ValueError(f"the most connected of {size} nodes cannot have {most} neighbours")
    top = size**p if most is None else most**q
    degrees = np.ones(size, np.int64)
    degree = 2
    while ranks := _root(top // degree**q, p):
        degrees[:ranks] += 1
        degree += 1
    return degrees


def barabasi_albert(size: int, links: int, seed: int) -> Csr:
    """The graph of `topologies.power_law` as arrays, with random numbers drawn in blocks."""
    chance = Prng(seed, b"power_law")
    bits = (word for _ in count() for word in chance.bits("end", 4096).tolist())
    ends = np.array(preferential_attachment(size, links, bits.__next__))
    return from_edges(f"barabasi_albert({size},{links},seed={seed})", size, ends[0::2], ends[1::2])


def _root(number: int, degree: int) -> int:
    """The integer root, rounded down, by Newton's method from above."""
    if number < 2:
        return number
    root = 1 << -(-number.bit_length() // degree)
    while True:
        better = ((degree - 1) * root + number // root ** (degree - 1)) // degree
        if better >= root:
            return root
        root = better
