"""Nodes reached after each hop on random regular graphs: the mean-field recursion.

The origin has d open stubs. In each round every open stub is paired with a random free stub,
possibly another open one. Nodes found for the first time open their remaining stubs in the next
round.
"""

import numpy as np

from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.graphs.random_graphs import regular
from meshpacs_sim.kernel.floods import NOBODY, flood
from meshpacs_sim.reproductions.reproduction import (
    Finding,
    Reproduction,
    certain,
    with_plot,
    within,
)
from meshpacs_sim.statistics.intervals import Estimate, mean_of

SIZE = 10_000
DEGREES = (3, 4, 6, 8, 16)
GRAPHS = 10
ORIGINS = 5
SHARE = 0.005
"""Allowed relative difference."""


def mean_field(size: int, degree: int) -> list[float]:
    """Expected nodes reached within 0, 1, 2, … hops, until another hop reaches less than one."""
    unasked = size - 1.0
    stubs = float(degree)
    asked = [1.0]
    while unasked > 0.5:
        p = stubs / (degree * unasked + stubs)
        missed = 1 - p
        stubs = degree * unasked * missed * (1 - missed ** (degree - 1))
        unasked *= missed**degree
        if size - unasked - asked[-1] < 0.5:
            break
        asked.append(size - unasked)
    return asked


def observed(size: int, degree: int, hops: int) -> list[Estimate]:
    """Observed nodes reached by floods within each number of hops; a graph is one observation."""
    means = []
    for seed in range(GRAPHS):
        graph = regular(size, degree, seed)
        reached = np.zeros((ORIGINS, hops + 1))
        for turn in range(ORIGINS):
            distances = flood(graph, turn * (size // ORIGINS)).hops()
            found = np.cumsum(np.bincount(distances[distances != NOBODY]))[: hops + 1]
            reached[turn, : len(found)] = found
            reached[turn, len(found) :] = found[-1]
        means.append(reached.mean(axis=0))
    return [mean_of([mean[hop] for mean in means]) for hop in range(hops + 1)]


def reproduce() -> Reproduction:
    """Compare every degree and hop."""
    findings: list[Finding] = []
    series: list[Curve] = []
    for degree in DEGREES:
        expected = mean_field(SIZE, degree)
        ours = observed(SIZE, degree, len(expected) - 1)
        hops = range(len(expected))
        findings += [
            within(f"degree {degree}: nodes asked in {hop} hops", expected[hop], ours[hop], SHARE)
            for hop in hops
        ]
        series.append(Curve(f"degree {degree}, recursion", hops, [certain(x) for x in expected]))
        series.append(Curve(f"degree {degree}, floods", hops, ours, hollow=True))
    title = "Nodes reached after each hop"
    x = Axis("hops")
    y = Axis(f"nodes reached, of {SIZE}", logarithmic=True)
    return with_plot("mean_field", findings, title, series, x, y)
