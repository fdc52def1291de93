"""The results of a sweep as one table: the main measures for a terminal, or all as data."""

from collections.abc import Collection, Iterator, Sequence
from itertools import groupby
from math import isfinite
from textwrap import wrap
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

SERVED = "requests served"
QUERIES = "of these, queries"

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

FURTHER_COSTS = (QUERIES, COSTS["duplicates"], COSTS["bytes"])
"""The columns that a narrow terminal does without."""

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


def overview_lines(summaries: Sequence[Summary], width: int = 10_000) -> list[str]:
    """A row for each point, with its swept values and main measures; then a legend."""
    rows = [_measure_cells(summary) for summary in summaries]
    if not any(rows):
        return []
    labels = _labels(summaries)
    heads = [*dict.fromkeys(head for row in (*labels, *rows) for head in row)]
    cells = [
        [(label | row).get(head, "-") for head in heads]
        for label, row in zip(labels, rows, strict=True)
    ]
    table = [heads, *cells]
    left_out: list[str] = []
    while heads[-1] in FURTHER_COSTS and max(map(len, aligned(table))) > width:
        left_out.insert(0, heads[-1])
        for row_cells in table:
            row_cells.pop()
    legend = [*_legend([summary.group for summary in summaries], heads)]
    if left_out:
        legend.append(f"A wider terminal or `meshpacs-sim table` shows: {'; '.join(left_out)}.")
    return [*aligned(table), *(line for text in legend for line in wrap(text, width))]


def _legend(groups: Sequence[Group], heads: Collection[str]) -> Iterator[str]:
    """Name the model, explain the columns, and warn of figures that would mislead."""
    scenarios = [group.scenario for group in groups]
    if models := sorted(
        {MODELS[scenario.fidelity] for scenario in scenarios if not scenario.viewers.count}
    ):
        yield f"Model: {' or '.join(models)}."
    if SERVED in heads:
        yield "Served: a copy was online, at any distance, when another clinic requested the study."
    if SERVED in heads and "rare found" in heads:
        yield "Found: from separate searches, without the holidays and outages that requests meet."
    if QUERIES in heads:
        yield "Messages include acknowledgements and answers; papers often count only the queries."
        if any(scenario.measure.warm_up_queries for scenario in scenarios):
            yield f'Only the column "{QUERIES}" includes the warm-up.'
    levels = sorted({scenario.measure.confidence for scenario in scenarios})
    seeds = sorted({len(group.runs) for group in groups})
    percents = " or ".join(f"{100 * level:g}%" for level in levels)
    yield (
        f"In brackets: {percents} confidence intervals; "
        f"seeds for each point: {' or '.join(map(str, seeds))}."
    )
    if seeds[0] < REPLICATIONS:
        yield (
            f"warning: With fewer than {REPLICATIONS} seeds, intervals can be too narrow: they "
            f"hold only for the simulated meshes. Use --set sweep.seeds={REPLICATIONS}."
        )
    for warning in dict.fromkeys(group.model_warning for group in groups if group.model_warning):
        yield f"warning: {warning}"


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """The rows of a table as lines, with columns of equal width."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def _labels(summaries: Sequence[Summary]) -> list[dict[str, str]]:
    """The cells that tell the points apart."""
    groups = [summary.group for summary in summaries]
    given = [{key: it for key, it in group.values.items() if it is not None} for group in groups]
    rows = label_columns(
        [(it, group.scenario.tree) for it, group in zip(given, groups, strict=True)]
    )
    keys = [key for key in rows[0] if any(row[key] != rows[0][key] for row in rows)]
    if len(keys) > MAX_KEY_COLUMNS:
        return [{"point": group.name} for group in groups]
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
    served = summary.estimate("served_elsewhere")
    group = summary.group
    if served is None or served.low < 1:
        return served
    count = int(
        sum(it.totals["requests_rare"] + it.totals["requests_popular"] for it in group.runs)
    )
    return proportion_of(count, count, confidence=group.scenario.measure.confidence)


def hit_rate_cells(summary: Summary) -> dict[str, str]:
    """The hit rates as texts, by the heads of their columns."""
    return {head: _cell(it, scale=100, unit="%") for head, it in hit_rates_of(summary).items()}


def hit_rates_of(summary: Summary) -> dict[str, Estimate]:
    """The shares of searches that found a copy online; for rare and popular studies if they differ.

    Without `[copies]`, these are the studies with the lowest and the highest of `content.copies`.
    """
    rare = summary.estimate("found_rare")
    popular = summary.estimate("found_popular")
    content = summary.group.scenario.content
    if isinstance(content.placement, GivenCounts) and len(set(content.copies)) > 1:
        rare = _found_with(summary, min(content.copies))
        popular = _found_with(summary, max(content.copies))
    shares = {"rare found": rare, "popular found": popular}
    if not (rare or popular):
        shares = {"found": summary.estimate("retrievable")}
    return {head: share for head, share in shares.items() if share}


def _found_with(summary: Summary, copies: int) -> Estimate | None:
    """The hit rate of the studies to which `content.copies` gives this number of holders."""
    scenario = summary.group.scenario
    hits = []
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
        f"{value * scale:,.{digits}f}" for value in (estimate.value, estimate.low, estimate.high)
    )
    return f"{value}{unit} [{low}, {high}]" if estimate.bounded else f"{value}{unit} [unknown]"


def summary_table(sweep: Sweep) -> Any:
    """All measures of each point; a bound that is unknown is null.

    Raises:
        LocalFault: no run is finished.
    """
    points = []
    tables = []
    for values, runs in groupby(sweep.done(), lambda run: run.values):
        (group,) = ResultFolder.of([(run.load(), values) for run in runs]).groups
        rows = [
            (len(group.runs), finding.key, *map(_known, (it.value, it.low, it.high)), finding.label)
            for finding in summary_of(group).findings.values()
            if (it := finding.estimate) is not None
        ]
        points.append(values)
        tables.append(pa.table(list(zip(*rows, strict=True)), schema=SUMMARY))
    if not tables:
        raise LocalFault(f"{sweep.folder} has no finished run.", "Run the sweep again.")
    return joined(points, tables)


def _known(bound: float) -> float | None:
    return bound if isfinite(bound) else None
