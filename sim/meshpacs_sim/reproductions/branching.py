"""The hit rates of the example `hop-or-copy`, against a branching process.

Each node that a flood reaches passes it to its other neighbours. A plain branching process would
reach more nodes than the mesh has, so `mean_field` removes those that were reached before. A search
fails if no holder is among the nodes reached.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import prod
from tempfile import TemporaryDirectory

from meshpacs_sim.lab.sweeps import sweep
from meshpacs_sim.reports.hit_rates import hit_rate_plots
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.summaries import Summary, summary_of
from meshpacs_sim.reproductions.mean_field import mean_field
from meshpacs_sim.reproductions.reproduction import Finding, Reproduction, near, published

DISTANCE = 0.05
"""Largest difference from the expected hit rate."""


def hit_rate(*, size: int, degree: int, ttl: int, copies: int) -> float:
    """The probability that a flood reaches one of the random holders; the origin does not count."""
    reached = mean_field(size, degree)[: ttl + 1][-1] - 1
    return 1 - prod(max(0.0, 1 - reached / (size - placed)) for placed in range(copies))


def compare(summaries: Sequence[Summary]) -> list[Finding]:
    """Compare the hit rate of each point of a sweep of floods on regular graphs."""
    findings = []
    for summary in summaries:
        scenario = summary.group.scenario
        (copies,) = scenario.content.copies
        ttl = scenario.search.ttl
        degree = scenario.tree["mesh"]["topology"]["degree"]
        expected = hit_rate(size=scenario.mesh.size, degree=degree, ttl=ttl, copies=copies)
        ours = summary.estimate("retrievable")
        assert ours is not None
        findings.append(near(f"TTL {ttl}, copies {copies}: hit rate", expected, ours, DISTANCE))
    return findings


def reproduce() -> Reproduction:
    """Run the example's sweep, on all cores."""
    with TemporaryDirectory() as folder:
        sweep("hop-or-copy", out=folder)
        summaries = [summary_of(group) for group in ResultFolder.load(folder).groups]
    figure = replace(next(hit_rate_plots(summaries)), name="hop-or-copy")
    return Reproduction(published("branching"), compare(summaries), [figure])
