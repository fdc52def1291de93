"""BubbleStorm: a query and a content, each at c times root n nodes, meet with probability 1 -
exp(-c^2).

Each node of the content's bubble keeps a copy, and each node of the query's bubble searches its
copies. Two random sets miss each other with probability exp(-c^2) for large n.

Bubbles grow along links (bubblecast): a node takes one part of the remaining size itself and
divides the rest between some neighbours, but not the sender. They behave like random sets only with
many links. With few links, bubbles that meet once also meet at neighbouring nodes. The mean number
of meetings stays c^2, so fewer searches have any. The plot shows degree 8 for this.
"""

from math import exp, log1p

import numpy as np

from meshpacs.mesh.protocol.prng import word
from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.graphs.csr import Csr, Int32s, Int64s
from meshpacs_sim.graphs.prng import Prng
from meshpacs_sim.graphs.random_graphs import regular
from meshpacs_sim.kernel.compiler import Word, below, compiled, draw
from meshpacs_sim.reproductions.reproduction import Reproduction, agreeing, certain, near, with_plot
from meshpacs_sim.statistics.intervals import Estimate, proportion_of

SIZE = 100_000
SPLIT = 2
MANY = 64
"""Degree of the dense mesh."""

FEW = 8
"""Degree of the sparse mesh."""

SIZE_FACTORS = (0.25, 0.5, 0.75, 1.0, 1.25, 1.5, 2.0)
"""The values of c: the size of a bubble in units of the square root of n."""
SEARCHES = 4_000
DISTANCE = 0.03
"""Allowed difference of bubblecast with many links; some effect of common neighbours remains."""


def success(graph: Csr, reach: int, seed: int) -> Estimate:
    """Share of searches whose query and content bubbles had a common node."""
    content = np.full(graph.size, -1, np.int32)
    hits = 0
    for search in range(SEARCHES):
        hits += _met(graph.starts, graph.ends, reach, np.uint64(seed), search, content)
    return proportion_of(hits, SEARCHES)


_GROW = np.uint64(word(b"bubble/split"))
_PLACE = np.uint64(word(b"bubble/place"))


@compiled
def _met(
    starts: Int64s,
    ends: Int32s,
    reach: int,
    seed: Word,
    search: int,
    content: Int32s,
) -> bool:
    """Grow both bubbles; returns whether they have a common node."""
    size = len(starts) - 1
    met = False
    counter = np.uint64(search) << np.uint64(32)
    nodes = np.empty(4 * reach + 4, np.int32)
    senders = np.empty(4 * reach + 4, np.int32)
    sizes = np.empty(4 * reach + 4, np.int64)
    for bubble in range(2):
        place = draw(seed, np.uint64(bubble), _PLACE, np.uint64(search))
        nodes[0] = below(place, size)
        senders[0] = -1
        sizes[0] = reach
        first, last = 0, 1
        while first < last:
            node = nodes[first]
            sender = senders[first]
            remaining = sizes[first] - 1
            first += 1
            if bubble == 0:
                content[node] = search
            elif content[node] == search:
                met = True
            degree = starts[node + 1] - starts[node]
            counter += np.uint64(1)
            turn = below(draw(seed, np.uint64(bubble), _GROW, counter), degree)
            part = SPLIT - 1
            while part >= 0 and remaining + part >= SPLIT:  # no copy for a part of size 0
                end = ends[starts[node] + turn % degree]
                turn += 1
                if end != sender:
                    nodes[last] = end
                    senders[last] = node
                    sizes[last] = (remaining + part) // SPLIT
                    last += 1
                    part -= 1
    return met


def sets_meet(reach: int, seed: int) -> list[bool]:
    """For each search whether two random sets of `reach` nodes meet.

    The query's nodes are drawn one after another without repeats. Each is one of the content's
    nodes with the probability of its share of the remaining ones.
    """
    random = Prng(seed, b"bubblestorm/sets")
    missed = np.ones(SEARCHES, np.bool_)
    for drawn in range(reach):
        missed &= random.below("node", SIZE - drawn, SEARCHES) >= reach
    return [not is_missed for is_missed in missed]


def reproduce() -> Reproduction:
    """Compute the whole curve."""
    many = regular(SIZE, MANY, 1)
    few = regular(SIZE, FEW, 1)
    findings = []
    by_sets = []
    by_many = []
    by_few = []
    expected = []
    for at, c in enumerate(SIZE_FACTORS):
        reach = round(c * SIZE**0.5)
        expected.append(1 - exp(-(c**2)))
        met = sets_meet(reach, at)
        # The exact probability for random sets of this size; the curve is its limit.
        exact = 1 - exp(sum(log1p(-reach / (SIZE - drawn)) for drawn in range(reach)))
        findings.append(agreeing(f"c = {c}: success of random sets", exact, met))
        by_sets.append(proportion_of(sum(met), SEARCHES))
        by_many.append(success(many, reach, at))
        what = f"c = {c}: success of bubblecast, degree {MANY}"
        findings.append(near(what, expected[-1], by_many[-1], DISTANCE))
        by_few.append(success(few, reach, at))
    series = [
        Curve("1 - exp(-c²)", SIZE_FACTORS, [certain(value) for value in expected]),
        Curve("random sets", SIZE_FACTORS, by_sets, hollow=True),
        Curve(f"bubblecast, degree {MANY}", SIZE_FACTORS, by_many),
        Curve(f"bubblecast, degree {FEW}", SIZE_FACTORS, by_few),
    ]
    title = "Probability that two bubbles meet"
    x = Axis("c: nodes of a bubble, in units of √n")
    y = Axis("successful searches", share=True)
    return with_plot("bubblestorm", findings, title, series, x, y)
