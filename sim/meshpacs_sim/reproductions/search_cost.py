"""The README's figure: hit rates against messages, from the example `search-cost`."""

from collections.abc import Mapping, Sequence
from tempfile import TemporaryDirectory

from meshpacs_sim.lab.sweeps import sweep
from meshpacs_sim.reports.copy_plots import search_label
from meshpacs_sim.reports.hit_rates import hit_rate_plots
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.summaries import Summary, summary_of
from meshpacs_sim.reproductions.reproduction import (
    Finding,
    Reproduction,
    at_least,
    near,
    published,
    within,
)
from meshpacs_sim.statistics.intervals import Estimate

HIT_RATES = {"found_rare": "rare studies found", "found_popular": "popular studies found"}

HIT_RATE_DISTANCE = 0.02
"""Largest difference from a published hit rate."""

MESSAGES_SHARE = 0.05
"""Largest relative difference from a published number of messages."""


def estimates_of(summaries: Sequence[Summary]) -> dict[str, Estimate]:
    """The values that the figure shows, by their names in the published file."""
    estimates = {}
    for summary in summaries:
        is_replicated = summary.group.scenario.copies.strategy != "none"
        policy = "replication" if is_replicated else "no replication"
        for key, measure in (HIT_RATES | {"messages": "messages"}).items():
            if estimate := summary.estimate(key):
                estimates[f"{search_label(summary.group)}, {policy}: {measure}"] = estimate
    return estimates


def compare(values: Mapping[str, float], ours: Mapping[str, Estimate]) -> list[Finding]:
    """Compare the published values with ours, and the two policies' intervals at TTL 1."""
    findings = [
        within(what, value, ours[what], MESSAGES_SHARE)
        if what.endswith("messages")
        else near(what, value, ours[what], HIT_RATE_DISTANCE)
        for what, value in values.items()
    ]
    for measure in HIT_RATES.values():
        what = f"TTL 1, replication: {measure}"
        without = ours[f"TTL 1, no replication: {measure}"]
        findings.append(at_least(f"{what}, above the interval without", without.high, ours[what]))
    return findings


def reproduce() -> Reproduction:
    """Run the example's sweep, on all cores."""
    with TemporaryDirectory() as folder:
        sweep("search-cost", out=folder)
        summaries = [summary_of(group) for group in ResultFolder.load(folder).groups]
    source = published("search_cost")
    figure = next(hit_rate_plots(summaries))
    return Reproduction(source, compare(source.values, estimates_of(summaries)), [figure])
