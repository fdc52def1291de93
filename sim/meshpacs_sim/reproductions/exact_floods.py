"""Exact message counts of floods: 2E - (n - 1) for everyone, M(t) with TTL t."""

import numpy as np

from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.graphs import graph as identities
from meshpacs_sim.kernel import floods
from meshpacs_sim.reproductions.reproduction import (
    Finding,
    Reproduction,
    certain,
    exactly,
    sample_meshes,
    with_plot,
)
from meshpacs_sim.strategies.flooding import Ball
from meshpacs_sim.strategies.placement import random_holders
from meshpacs_sim.strategies.strategy import Scene, Searches

MAX_TTL = 8
SEED = 1
"""Seed of the latencies. They change neither the cost of asking everyone nor the reach of a TTL
(PROTOCOL 4.7)."""


def reproduce() -> Reproduction:
    """Ask everyone, and flood with every TTL, on every kind of mesh."""
    findings: list[Finding] = []
    series: list[Curve] = []
    for kind, mesh in sample_meshes().items():
        asks = 2 * mesh.edge_count - (mesh.size - 1)
        everyone = floods.flood(mesh, 0)
        findings.append(exactly(f"{kind}: Asks to everyone", asks, everyone.messages))
        repeats = asks - (mesh.size - 1)
        findings.append(exactly(f"{kind}: repeats", repeats, everyone.duplicates))
        uneven = floods.timed_flood(mesh, 0, SEED)
        findings.append(exactly(f"{kind}: Asks, random latencies", asks, uneven.messages))
        graph = mesh.graph()
        costs = []
        content = random_holders(np.ones(1, np.int64), mesh.size, 1)
        scene = Scene(SEED, mesh, np.ones(mesh.size, np.bool_), content)
        search = Searches(np.zeros(1, np.int32), np.zeros(1, np.int32))
        for ttl in range(1, MAX_TTL + 1):
            flood = floods.flood(mesh, 0, ttl)
            least = identities.flood_asks_at_least(graph, 0, ttl)
            asked = len(identities.within_ttl(graph, 0, ttl))
            findings.append(
                exactly(f"{kind}: Asks of a flood with TTL {ttl}", least, flood.messages)
            )
            findings.append(
                exactly(f"{kind}: nodes in a flood with TTL {ttl}", asked, len(flood.order))
            )
            kept = 1 + int(Ball(ttl).search(scene, search).reached[0])
            findings.append(exactly(f"{kind}: the same, random latencies", asked, kept))
            costs.append(certain(flood.messages))
        series.append(Curve(kind, range(1, MAX_TTL + 1), costs))
    title = "Cost of a flood by TTL"
    x = Axis("TTL, hops")
    y = Axis("Asks", logarithmic=True)
    return with_plot("exact_floods", findings, title, series, x, y)
