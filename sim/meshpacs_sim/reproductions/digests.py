"""Digests of radius r save r hops: S_r(t) = S_0(t + r).

If every node knows exactly what others within r hops hold, a query with TTL t finds the copies
within t + r hops, like a query with TTL t + r without digests. These copies are counted on the
graph, and each search with each radius, also 0, must find the same number.
"""

import numpy as np

from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, curves
from meshpacs_sim.graphs.csr import Csr
from meshpacs_sim.graphs.prng import Prng
from meshpacs_sim.kernel import floods
from meshpacs_sim.reproductions.reproduction import (
    Finding,
    Reproduction,
    all_online,
    certain,
    published,
    sample_meshes,
)
from meshpacs_sim.statistics.intervals import Estimate, proportion_of
from meshpacs_sim.strategies.digests import Digests
from meshpacs_sim.strategies.placement import random_holders
from meshpacs_sim.strategies.strategy import Copies, Int64s, Searches

RADII = (0, 1, 2, 3)
MAX_HOPS = 12
"""The largest distance that is compared.

The comparison stops earlier once every search has a copy in reach.
"""
COPIES = 50
SEARCHES = 200
DRAWN = ("8-regular", "PLRG", "grid")
OWN_COPY_HOPS = MAX_HOPS + 1
"""The distance assigned to a copy at the origin: out of reach, as it is not searched for."""


def hops_to_copies(mesh: Csr, searches: Searches, copies: Copies) -> Int64s:
    """Shape (searches, copies): the hops from each origin to each copy of its content."""
    rows = []
    for origin, content in zip(searches.origins.tolist(), searches.contents.tolist(), strict=True):
        hops = floods.flood(mesh, origin).hops()[copies.of(content)].astype(np.int64)
        hops[hops == 0] = OWN_COPY_HOPS
        rows.append(hops)
    return np.array(rows)


def compare_with_count(
    kind: str, mesh: Csr, copies: int = COPIES, searched: int = SEARCHES
) -> tuple[list[Finding], list[Curve]]:
    """Compare every radius and TTL on one mesh; returns findings and success by TTL."""
    held = random_holders(np.full(searched, copies), mesh.size, 1)
    origins = Prng(1, b"reproductions/digests").below("origin", mesh.size, searched)
    searches = Searches(origins.astype(np.int32), np.arange(searched, dtype=np.int32))
    scene = all_online(mesh, held)
    hops = hops_to_copies(mesh, searches, held)
    findings: list[Finding] = []
    success: dict[int, dict[int, Estimate]] = {radius: {} for radius in RADII}
    for reach in range(1, MAX_HOPS + 1):
        within = (hops <= reach).sum(axis=1)
        for radius in RADII[: reach + 1]:
            ttl = reach - radius
            strategy = Digests(radius=radius, ttl=ttl, false_positives=0.0)
            found = strategy.search(scene, searches).copies_found
            hits = int((found > 0).sum())
            what = f"{kind}, radius {radius}, TTL {ttl}: successful searches"
            passed = bool((found == within).all())
            rule = "equal, with equal copies in each search"
            findings.append(Finding(what, int((within > 0).sum()), certain(hits), rule, passed))
            success[radius][ttl] = proportion_of(hits, searched)
        if within.all():
            break
    series = [
        Curve(f"radius {radius}", list(by_ttl), list(by_ttl.values()))
        for radius, by_ttl in success.items()
    ]
    return findings, series


def reproduce() -> Reproduction:
    """Compare on every kind of mesh."""
    findings: list[Finding] = []
    panels: list[Panel] = []
    for kind, mesh in sample_meshes().items():
        found, series = compare_with_count(kind, mesh)
        findings += found
        if kind in DRAWN:
            panels.append(Panel(kind, series))
    picture = curves(
        "digests",
        "Success by TTL and radius of digests",
        panels,
        Axis("TTL, hops"),
        Axis("successful searches", share=True),
    )
    return Reproduction(published("digests"), findings, [picture])
