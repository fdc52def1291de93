"""Connectivity when random nodes fail: site percolation.

On a random d-regular graph with a share q of nodes online, a link leads to a small component with
probability u = 1 - q + q u^(d-1). The giant component has S = q (1 - u^d) of all nodes, and
vanishes at q = 1/(d-1).
"""

import numpy as np

from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.graphs.csr import Csr, components, from_edges
from meshpacs_sim.graphs.prng import Prng
from meshpacs_sim.graphs.random_graphs import regular
from meshpacs_sim.reproductions.reproduction import Reproduction, certain, near, with_plot
from meshpacs_sim.statistics.intervals import Estimate, mean_of

SIZE = 100_000
DEGREES = (4, 8)
UP = (0.1, 0.2, 0.25, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0)
GRAPHS = 4
DISTANCE = 0.01
"""Allowed difference. Close to the threshold, components of finite graphs differ from the limit."""


def giant_component(degree: int, up: float) -> float:
    """S, by iterating u from 0 to its smallest fixed point."""
    u = 0.0
    for _ in range(100_000):
        u = 1 - up + up * u ** (degree - 1)
    return up * (1 - u**degree)


def observed(graph: Csr, up_share: float, seed: int) -> float:
    """Share of all nodes in the largest component of online nodes."""
    order = Prng(seed, b"percolation").order("failed", graph.size)
    up = np.zeros(graph.size, np.bool_)
    up[order[: round(up_share * graph.size)]] = True
    sources = np.repeat(np.arange(graph.size), graph.degrees)
    kept = up[sources] & up[graph.ends] & (sources < graph.ends)
    remaining = from_edges("left", graph.size, sources[kept], graph.ends[kept])
    return float(np.bincount(components(remaining)[up]).max() / graph.size)


def reproduce() -> Reproduction:
    """Compare every degree and share."""
    findings = []
    series = []
    for degree in DEGREES:
        graphs = [regular(SIZE, degree, seed) for seed in range(GRAPHS)]
        ours: list[Estimate] = []
        for up in UP:
            ours.append(mean_of([observed(graph, up, at) for at, graph in enumerate(graphs)]))
            what = f"degree {degree}, {up:.0%} online: share in the largest component"
            findings.append(near(what, giant_component(degree, up), ours[-1], DISTANCE))
        theory = [certain(giant_component(degree, up)) for up in UP]
        series.append(Curve(f"degree {degree}, generating functions", UP, theory))
        series.append(Curve(f"degree {degree}, graphs", UP, ours, hollow=True))
    title = "Largest component when nodes fail"
    x = Axis("share of nodes online")
    y = Axis("share of all nodes in the largest component", share=True)
    return with_plot("percolation", findings, title, series, x, y)
