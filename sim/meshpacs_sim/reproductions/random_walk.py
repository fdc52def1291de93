"""New nodes on a random walk: (d - 2)/(d - 1) of the steps reach one.

This is the probability that a walk on a d-regular tree never returns. A large random regular graph
looks like a tree to a short walk.
"""

import numpy as np

from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.graphs.csr import Csr
from meshpacs_sim.graphs.prng import Prng, scaled
from meshpacs_sim.graphs.random_graphs import regular
from meshpacs_sim.reproductions.reproduction import Reproduction, certain, with_plot, within
from meshpacs_sim.statistics.intervals import Floats, mean_of

SIZE = 200_000
DEGREES = (3, 4, 6, 8, 16)
WALKS = 300
STEPS = 1_000
SHARE = 0.01
"""Allowed relative difference from a tree: a walk that has seen 0.5 % of all nodes meets some of
them again."""


def new_node_rates(graph: Csr, seed: int) -> Floats:
    """For each walk the share of steps in its second half that reached a new node."""
    random = Prng(seed, b"random walk")
    at = random.below("start", graph.size, WALKS)
    visited = np.empty((WALKS, STEPS + 1), np.int64)
    visited[:, 0] = at
    for step in range(1, STEPS + 1):
        slot = scaled(random.bits("step", WALKS), graph.degrees[at])
        at = graph.ends[graph.starts[at] + slot].astype(np.int64)
        visited[:, step] = at
    # The first half is left out, because a walk meets more new nodes at its start.
    half = STEPS // 2
    whole = np.array([len(np.unique(row)) for row in visited])
    before = np.array([len(np.unique(row[: half + 1])) for row in visited])
    rates: Floats = (whole - before) / (STEPS - half)
    return rates


def reproduce() -> Reproduction:
    """Compare every degree."""
    ours = [mean_of(new_node_rates(regular(SIZE, d, d), d)) for d in DEGREES]
    expected = [(d - 2) / (d - 1) for d in DEGREES]
    findings = [
        within(f"degree {d}: new nodes a step", wanted, rate, SHARE)
        for d, wanted, rate in zip(DEGREES, expected, ours, strict=True)
    ]
    series = [
        Curve("(d-2)/(d-1)", DEGREES, [certain(value) for value in expected]),
        Curve("walks", DEGREES, ours, hollow=True),
    ]
    title = "New nodes on a random walk"
    x = Axis("degree")
    y = Axis("steps that reach a new node", share=True)
    return with_plot("random_walk", findings, title, series, x, y)
