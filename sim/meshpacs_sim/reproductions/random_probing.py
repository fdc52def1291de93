"""Random probing: nodes are asked in random order until one holds a copy."""

import numpy as np

from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.graphs.csr import from_edges
from meshpacs_sim.reproductions.reproduction import (
    Reproduction,
    agreeing,
    all_online,
    certain,
    with_plot,
)
from meshpacs_sim.statistics.intervals import mean_of
from meshpacs_sim.strategies.placement import random_holders
from meshpacs_sim.strategies.random_search import RandomProbing
from meshpacs_sim.strategies.strategy import Int64s, Kind, Searches

SIZE = 10_000
"""Nodes that can be asked: all but the origin, which has no copy."""
COPIES = (1, 3, 10, 30, 100, 300, 1_000)
SEARCHES = 5_000


def probes(copies: int, searched: int, *, again: bool) -> Int64s:
    """Number of nodes that each search asks. Links do not matter."""
    nobody = np.zeros(0, np.int64)
    scene = all_online(
        from_edges("no links", SIZE + 1, nobody, nobody),
        random_holders(np.array([copies]), SIZE, copies),
    )
    origin = np.full(searched, SIZE, np.int32)  # the last node, which has no copy
    searches = Searches(origin, np.zeros(searched, np.int32))
    return RandomProbing(again=again).search(scene, searches).kinds[:, Kind.ASK]


def reproduce() -> Reproduction:
    """Compare with and without repeats, for every number of copies."""
    findings = []
    repeats = []
    none = []
    for copies in COPIES:
        again = probes(copies, SEARCHES, again=True)
        once = probes(copies, SEARCHES, again=False)
        findings.append(agreeing(f"{copies} copies, with repeats: probes", SIZE / copies, again))
        findings.append(
            agreeing(f"{copies} copies, without repeats: probes", (SIZE + 1) / (copies + 1), once)
        )
        repeats.append(mean_of(again))
        none.append(mean_of(once))
    series = [
        Curve("1/p", COPIES, [certain(SIZE / r) for r in COPIES]),
        Curve("with repeats", COPIES, repeats, hollow=True),
        Curve("(n+1)/(r+1)", COPIES, [certain((SIZE + 1) / (r + 1)) for r in COPIES]),
        Curve("without repeats", COPIES, none, hollow=True),
    ]
    title = "Probes until a copy is found"
    x = Axis(f"copies among {SIZE} nodes", logarithmic=True)
    y = Axis("nodes asked, mean", logarithmic=True)
    return with_plot("random_probing", findings, title, series, x, y)
