"""Redundant copies of a query: relative message redundancy, m/(n-1) - 1.

m counts copies of the query only, without notices, acknowledgements and answers. The protocol's
flood and Gnutella's flood send equally many, because no TTL ends before all nodes have been asked.
"""

import numpy as np

from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.graphs.prng import Prng
from meshpacs_sim.graphs.random_graphs import regular
from meshpacs_sim.reproductions.reproduction import (
    SIZE,
    Finding,
    Reproduction,
    all_online,
    certain,
    with_plot,
)
from meshpacs_sim.statistics.intervals import mean_of
from meshpacs_sim.strategies.broadcast_tree import BroadcastTree
from meshpacs_sim.strategies.flooding import Everyone, TtlFlood
from meshpacs_sim.strategies.placement import random_holders
from meshpacs_sim.strategies.strategy import Int64s, Kind, Searches, Strategy

DEGREES = (3, 4, 6, 8, 16)
SEARCHES = 10
MAX_HOPS = 100
"""TTL of Gnutella's flood; all meshes here have a smaller diameter."""

STRATEGIES: dict[str, Strategy] = {
    "asking everyone": Everyone(),
    "Gnutella's flood": TtlFlood(ttl=MAX_HOPS),
    "broadcast tree": BroadcastTree(),
}


def redundancies(strategy: Strategy, size: int, degree: int) -> Int64s:
    """For each search the copies of the query beyond one for each other node."""
    origins = Prng(1, b"reproductions/plumtree").below("origin", size, SEARCHES)
    searches = Searches(origins.astype(np.int32), np.zeros(SEARCHES, np.int32))
    scene = all_online(regular(size, degree, degree), random_holders(np.ones(1, np.int64), size, 1))
    asks: Int64s = strategy.search(scene, searches).kinds[:, Kind.ASK]
    return asks - (size - 1)


def flood_redundancy(size: int, degree: int) -> int:
    """Expected redundant copies: nd - 2n + 2, because 2E - (n - 1) are sent (PROTOCOL 4.7)."""
    return size * degree - 2 * size + 2


def compare_with_formula(size: int, degree: int) -> list[Finding]:
    """Compare every strategy on one mesh."""
    findings = []
    for name, strategy in STRATEGIES.items():
        wanted = 0 if isinstance(strategy, BroadcastTree) else flood_redundancy(size, degree)
        ours = redundancies(strategy, size, degree)
        what = f"degree {degree}, {name}: redundancy"
        expected = wanted / (size - 1)
        mean = mean_of(ours / (size - 1))
        rule = "equal, each search"
        passed = bool((ours == wanted).all())
        findings.append(Finding(what, expected, mean, rule, passed))
    return findings


def reproduce() -> Reproduction:
    """Compare every degree."""
    by_degree = [compare_with_formula(SIZE, degree) for degree in DEGREES]
    # Both floods send equally many, so one is drawn.
    floods, _, trees = (
        [findings[at].ours for findings in by_degree] for at in range(len(STRATEGIES))
    )
    series = [
        Curve("d - 2", DEGREES, [certain(degree - 2) for degree in DEGREES]),
        Curve("floods", DEGREES, floods, hollow=True),
        Curve("broadcast tree", DEGREES, trees),
    ]
    findings = [value for row in by_degree for value in row]
    title = f"Redundant copies of a query with {SIZE} nodes"
    x = Axis("neighbours of each node")
    y = Axis("relative message redundancy")
    return with_plot("plumtree", findings, title, series, x, y)
