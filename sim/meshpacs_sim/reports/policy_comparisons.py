"""Compares the replication policies of a sweep with that of real nodes, paired by seed."""

from collections.abc import Sequence

import numpy as np

from meshpacs_sim.figures.figure import NOTHING
from meshpacs_sim.figures.html_page import Table
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.policies import Meshpacs
from meshpacs_sim.reports.result_groups import Group, short_values
from meshpacs_sim.reports.summaries import COPY_SHARES, Summary, copy_measures
from meshpacs_sim.statistics.intervals import Estimate
from meshpacs_sim.statistics.replications import mean_of_runs

POLICY_KEYS = tuple(f"copies.{key}" for key in ("strategy", "even", "least", "most", "cache"))
"""The beginnings of the keys that make a policy. All other swept keys are conditions."""

HEADS = {
    "found_requested": "hit rate",
    "served_elsewhere": "served",
    "stored_gb": "GB a clinic",
    "copies_made": "transfers a study",
    "studies_lost": "studies lost",
}

Policies = dict[str, list[Summary]]
"""By the name of a policy, its points: they differ in its parameters."""


def name_of(table: CopiesTable) -> str:
    """How copies are kept, in a few words."""
    if (name := table.policy_name) != "meshpacs":
        return {"even": "spread evenly", "none": "no replication"}.get(name, name)
    leases = f"{table.least} copies" if table.least == table.most else "square-root leases"
    return f"{leases} and cache" if table.cache_gb else leases


def by_conditions(summaries: Sequence[Summary]) -> dict[str, tuple[Group, Policies]]:
    """For each condition with several policies, the point to compare with, and all policies."""
    found: dict[str, Policies] = {}
    for each in summaries:
        values, table = each.group.values, each.group.scenario.copies
        words = short_values(values, [key for key in values if not key.startswith(POLICY_KEYS)])
        if table.days:
            found.setdefault(words, {}).setdefault(name_of(table), []).append(each)
    return {
        words: (max((each.group for its in some.values() for each in its), key=_likeness), some)
        for words, some in found.items()
        if len(some) > 1
    }


def _likeness(group: Group) -> tuple[bool, ...]:
    """Is highest for the policy of real nodes."""
    table = group.scenario.copies
    return table.strategy in ("meshpacs", Meshpacs()), table.least < table.most, table.cache_gb > 0


def difference(points: Sequence[Summary], base: Group, key: str) -> Estimate | None:
    """A measure of a policy minus that of `base`, paired by seed.

    Several points are interpolated at the bytes of `base`, for the seeds where they enclose them.
    """
    runs, found = [run for each in points for run in each.group.runs], []
    for other in base.runs:
        ours = [copy_measures(run) for run in runs if run.scenario.seed == other.scenario.seed]
        theirs = copy_measures(other)
        if ours and all(key in each for each in (*ours, theirs)):
            x, y = np.array(sorted((each.get("stored_gb", 0), each[key]) for each in ours)).T
            at = theirs.get("stored_gb", -1)
            if len(points) == 1 or x[0] <= at <= x[-1]:
                found.append(float(np.interp(at, x, y)) - theirs[key])
    return mean_of_runs(found, base.scenario.measure.confidence)


def policy_differences(summaries: Sequence[Summary]) -> Table | None:
    """The differences between the policies of a sweep, if it has several."""
    rows, caption = [], ""
    for words, (base, policies) in by_conditions(summaries).items():
        caption = f"Each policy minus {name_of(base.scenario.copies)}, paired by seed"
        for name, points in policies.items():
            if any(each.group is base for each in points):
                continue
            compared = {f"{name}, same bytes" if points[1:] else name: points}
            if not difference(points, base, "holders"):  # no points enclose the bytes of `base`
                compared = {each.group.name: [each] for each in points}
            for label, some in compared.items():
                found = {key: difference(some, base, key) for key in HEADS}
                seeds = max(each.n if each else 0 for each in found.values())
                rows.append([words, label, str(seeds), *map(_signed, found, found.values())])
    caption += "; hit rate and requests served in percentage points"
    return Table(caption, ["", "policy", "seeds", *HEADS.values()], rows) if rows else None


def _signed(key: str, found: Estimate | None) -> str:
    if found is None:
        return NOTHING
    scale = 100 if key in COPY_SHARES else 1
    half = f" ± {scale * (found.high - found.value):.2f}" if found.bounded else ""
    return f"{scale * found.value:+z.2f}{half}"
