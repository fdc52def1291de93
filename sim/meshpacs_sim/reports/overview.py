"""The results of a sweep as one table: the main measures for a terminal, or all as data."""

from collections.abc import Collection, Iterator, Sequence
from itertools import groupby
from math import isfinite
from typing import Any

import numpy as np
import pyarrow as pa

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab.grid import brief
from meshpacs_sim.lab.sweeps import Sweep, joined, label_columns
from meshpacs_sim.reports.result_groups import Group, ResultFolder
from meshpacs_sim.reports.summaries import Summary, summary_of
from meshpacs_sim.statistics.intervals import Estimate, proportion_of
from meshpacs_sim.statistics.replications import REPLICATIONS, share_over
from meshpacs_sim.strategies.placement import GivenCounts

MODELS = {
    "kernel": "kernel (fast models of the protocol)",
    "engine": "engine (the protocol code of real nodes)",
}

SERVED, QUERIES = "requests served", "of these, queries"

COSTS = {
    "messages": "messages/query",
    "query_messages": QUERIES,
    "duplicates": "duplicates/query",
    "bytes": "bytes/query",
    "list_bytes": "lists: bytes/node/hour",
    "clinic_sent": "times sent by the clinic",
    "last_complete_s": "seconds until complete",
}
"""The column heads of the measures that follow the hit rates."""

MAX_KEY_COLUMNS = 4
"""With more swept keys than this, one column has the name of each point instead."""

SUMMARY = pa.schema(
    [
        ("seeds", pa.int32()),
        ("measure", pa.string()),
        ("value", pa.float64()),
        ("low", pa.float64()),
        ("high", pa.float64()),
        ("meaning", pa.string()),
    ]
)
"""One row for each point of a sweep and measure, with its confidence interval."""


def overview(sweep: Sweep) -> str:
    """The table that `meshpacs-sim sweep` prints.

    Raises:
        LocalFault: no run is finished, or there are too many points.
    """
    groups = ResultFolder.load(sweep.folder).groups
    return "\n".join(overview_lines([summary_of(group) for group in groups]))


def overview_lines(summaries: Sequence[Summary]) -> list[str]:
    """A row for each point, with its swept values and main measures; then a legend."""
    rows = [_measure_cells(each) for each in summaries]
    if not any(rows):
        return []
    labels = _labels(summaries)
    heads = dict.fromkeys(head for row in (*labels, *rows) for head in row)
    cells = [
        [(label | row).get(head, "-") for head in heads]
        for label, row in zip(labels, rows, strict=True)
    ]
    return [*aligned([list(heads), *cells]), *_legend([each.group for each in summaries], heads)]


def _legend(groups: Sequence[Group], heads: Collection[str]) -> Iterator[str]:
    """Name the model, explain the columns, and warn of figures that would mislead."""
    scenarios = [each.scenario for each in groups]
    if models := sorted({MODELS[each.fidelity] for each in scenarios if not each.viewers.count}):
        yield f"Model: {' or '.join(models)}."
    if SERVED in heads:
        yield "Served: a copy was online, at any distance, when another clinic requested the study."
    if SERVED in heads and "rare found" in heads:
        yield "Found: from separate searches, without the holidays and outages that requests meet."
    if QUERIES in heads:
        yield "Messages include acknowledgements and answers; papers often count only the queries."
        if any(each.measure.warm_up_queries for each in scenarios):
            yield f'Only the column "{QUERIES}" includes the warm-up.'
    levels = sorted({each.measure.confidence for each in scenarios})
    seeds = sorted({len(each.runs) for each in groups})
    yield (
        f"In brackets: {' or '.join(f'{100 * each:g}%' for each in levels)} confidence intervals; "
        f"seeds for each point: {' or '.join(map(str, seeds))}."
    )
    if seeds[0] < REPLICATIONS:
        yield (
            f"warning: With fewer than {REPLICATIONS} seeds, intervals can be too narrow: they "
            f"hold only for the simulated meshes. Use --set sweep.seeds={REPLICATIONS}."
        )
    for warning in dict.fromkeys(each.model_warning for each in groups if each.model_warning):
        yield f"warning: {warning}"


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """The rows of a table as lines, with columns of equal width."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def _labels(summaries: Sequence[Summary]) -> list[dict[str, str]]:
    """The cells that tell the points apart."""
    groups = [each.group for each in summaries]
    given = [{key: it for key, it in each.values.items() if it is not None} for each in groups]
    rows = label_columns([(it, each.scenario.tree) for it, each in zip(given, groups, strict=True)])
    keys = [key for key in rows[0] if any(row[key] != rows[0][key] for row in rows)]
    if len(keys) > MAX_KEY_COLUMNS:
        return [{"point": each.name} for each in groups]
    return [{key: "-" if row[key] is None else brief(row[key]) for key in keys} for row in rows]


def _measure_cells(summary: Summary) -> dict[str, str]:
    """The requests served, if there is `[copies]`; then the hit rates and costs of searches."""
    cells = {}
    if served := _served(summary):
        cells[SERVED] = _cell(served, scale=100, unit="%")
    if summary.group.measures_searches:
        cells |= hit_rate_cells(summary) | _cost_cells(summary)
    return cells


def _served(summary: Summary) -> Estimate | None:
    """The requests served. Without a miss the interval is Wilson's, as Student's has no width."""
    served, group = summary.estimate("served_elsewhere"), summary.group
    if served is None or served.low < 1:
        return served
    count = int(
        sum(it.totals["requests_rare"] + it.totals["requests_popular"] for it in group.runs)
    )
    return proportion_of(count, count, confidence=group.scenario.measure.confidence)


def hit_rate_cells(summary: Summary) -> dict[str, str]:
    """The shares of searches that found a copy online; for rare and popular studies if they differ.

    Without `[copies]`, these are the studies with the lowest and the highest of `content.copies`.
    """
    rare, popular = summary.estimate("found_rare"), summary.estimate("found_popular")
    content = summary.group.scenario.content
    if isinstance(content.placement, GivenCounts) and len(set(content.copies)) > 1:
        rare = _found_with(summary, min(content.copies))
        popular = _found_with(summary, max(content.copies))
    shares = {"rare found": rare, "popular found": popular}
    if not (rare or popular):
        shares = {"found": summary.estimate("retrievable")}
    return {head: _cell(each, scale=100, unit="%") for head, each in shares.items() if each}


def _found_with(summary: Summary, copies: int) -> Estimate | None:
    """The hit rate of the studies to which `content.copies` gives this number of holders."""
    scenario, hits = summary.group.scenario, []
    for run in summary.group.runs:
        holders = np.take(scenario.content.copies, run.column("content").astype(int), mode="wrap")
        hits.append(run.share("retrievable", holders == copies))
    found = share_over(hits, scenario.measure.confidence)
    return found.estimate if found else None


def _cost_cells(summary: Summary) -> dict[str, str]:
    return {head: _cell(found) for key, head in COSTS.items() if (found := summary.estimate(key))}


def _cell(estimate: Estimate, scale: int = 1, unit: str = "") -> str:
    """A value and both ends of its interval, which is not symmetric for a share."""
    digits = 0 if estimate.value >= 100 else 1
    value, low, high = (
        f"{each * scale:,.{digits}f}" for each in (estimate.value, estimate.low, estimate.high)
    )
    return f"{value}{unit} [{low}, {high}]" if estimate.bounded else f"{value}{unit} [unknown]"


def summary_table(sweep: Sweep) -> Any:
    """All measures of each point; a bound that is unknown is null.

    Raises:
        LocalFault: no run is finished.
    """
    points, tables = [], []
    for values, runs in groupby(sweep.done(), lambda each: each.values):
        (group,) = ResultFolder.of([(each.load(), values) for each in runs]).groups
        rows = [
            (len(group.runs), each.key, *map(_known, (it.value, it.low, it.high)), each.label)
            for each in summary_of(group).findings.values()
            if (it := each.estimate) is not None
        ]
        points.append(values)
        tables.append(pa.table(list(zip(*rows, strict=True)), schema=SUMMARY))
    if not tables:
        raise LocalFault(f"{sweep.folder} has no finished run.", "Run the sweep again.")
    return joined(points, tables)


def _known(bound: float) -> float | None:
    return bound if isfinite(bound) else None
