"""Draws the plots of a folder of results, for `meshpacs-sim plot` and for the report."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import reduce
from itertools import chain, islice
from pathlib import Path
from typing import Any, Literal, get_args

import numpy as np

from meshpacs.common.errors import LocalFault
from meshpacs_sim.figures.distribution_plot import Observed, cumulative_plot, lorenz_plot
from meshpacs_sim.figures.figure import SERIES, Plot
from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, Shade, curves
from meshpacs_sim.figures.table_plots import Column, Marks, dot_plot
from meshpacs_sim.figures.tradeoff_plot import StrategyPoint, TradeoffPanel, tradeoff
from meshpacs_sim.lab.own_measures import PREFIX, label_of
from meshpacs_sim.reports.copy_plots import (
    copies_kept,
    hit_rates_by_key,
    lines_of,
    mechanisms,
    panel_of,
    served_by_bytes,
)
from meshpacs_sim.reports.fault_plots import fault_plots, time_curve
from meshpacs_sim.reports.hit_rates import hit_rate_plots
from meshpacs_sim.reports.overlay import overlay_plots
from meshpacs_sim.reports.result_groups import Group, ResultFolder
from meshpacs_sim.reports.summaries import MILLISECOND_US, ByCopies, Summary, summary_of
from meshpacs_sim.statistics.intervals import Estimate
from meshpacs_sim.units import HOUR_US

Form = Literal["svg", "png", "pdf"]

PANELS = 4
"""Maximum number of panels of one plot, so that it fits on a page."""

SWEPT_MEASURES = (
    ("retrievable", "queries that found a copy online", "found"),
    ("messages", "messages per query", "messages"),
    ("upkeep_bytes", "bytes of upkeep per node and hour", "upkeep"),
    ("latency_p50_ms", "milliseconds to the first copy, median", "latency"),
    ("received_max", "messages of the busiest node for 1,000 queries", "busiest"),
    ("clinic_sent", "bytes sent by the clinic, in multiples of the study's size", "sent"),
    ("last_complete_s", "seconds until all browsers had the study", "complete"),
)
"""Measures drawn over a swept number: key, label, end of the file name."""

LOGARITHMIC_FROM = 50
"""Ratio of the largest to the smallest value from which an axis is logarithmic."""

UNITS = (("days", 24.0, 72.0), ("hours", 1.0, 2.0), ("minutes", 1 / 60, 1 / 20))
"""Units of simulated time: name, length in hours, and the shortest run (in hours) that uses it.

Shorter times are in seconds.
"""


def plot(results: Path, out: Path, form: Form = "svg", only: Sequence[str] = ()) -> list[Path]:
    """Draw the plots of a folder from `run` or `sweep` into files; returns their paths.

    The same results give the same bytes.

    Args:
        results: the folder with the results.
        out: the folder for the plots.
        form: the file format.
        only: names of plots; all if empty.

    Raises:
        LocalFault: there are no results, no such plot, or a file cannot be written.
        Damaged: a table cannot be read.
    """
    folder = ResultFolder.load(results)
    plots = list(plots_of(folder, [summary_of(group) for group in folder.groups]))
    names = [picture.name for picture in plots]
    for name in only:
        if name not in names:
            available = f"Available plots: {', '.join(names)}." if names else ""
            raise LocalFault(f"{results} has no plot {name!r}.", available)
    return [_write(picture, out, form) for picture in plots if not only or picture.name in only]


def main_plots(summaries: Sequence[Summary], out: Path) -> Iterator[str]:
    """Draw the main plots of a sweep into the folder `out`; yields the file and title of each.

    Other plots there may be of an earlier sweep. A last line names them, as they are not removed.
    """
    others = {file for form in get_args(Form) for file in out.glob(f"*.{form}")}
    plots = list(_leading_plots(summaries))
    for picture in plots or islice(chain(_tradeoffs(summaries), _sweeps(summaries)), 2):
        others.discard(file := _write(picture, out, "svg"))
        yield f"{file}: {picture.title}"
    if names := ", ".join(sorted(file.name for file in others)):
        yield f"warning: not drawn again, and perhaps of an earlier sweep: {names}"


def _write(drawn: Plot, out: Path, form: Form) -> Path:
    file = out / f"{drawn.name}.{form}"
    try:
        out.mkdir(parents=True, exist_ok=True)
        file.write_bytes(getattr(drawn, form)())
    except OSError as error:
        raise LocalFault(f"{file} cannot be written: {error}.", "Name another --out.") from error
    return file


def plots_of(folder: ResultFolder, summaries: Sequence[Summary]) -> Iterator[Plot]:
    """All plots for which the results have data, the most important first."""
    yield from _leading_plots(summaries)
    yield from overlay_plots(folder.groups)
    yield from copies_kept(summaries)
    yield from _tradeoffs(summaries)
    yield from _by_copies(summaries)
    yield from _sweeps(summaries)
    yield from _distributions(folder.groups)
    yield from _loads(folder.groups)
    yield from availability_plots(folder.groups)
    hours, unit = _unit(folder.groups)
    yield from fault_plots(folder.groups, hours * HOUR_US, unit)


def _leading_plots(summaries: Sequence[Summary]) -> Iterator[Plot]:
    yield from mechanisms(summaries)
    yield from hit_rate_plots(summaries)
    yield from hit_rates_by_key(summaries, _swept_key(summaries)[0])
    yield from served_by_bytes(summaries)


def _tradeoffs(summaries: Sequence[Summary]) -> Iterator[Plot]:
    by_conditions: dict[str, list[StrategyPoint]] = {}
    for summary in summaries:
        messages, retrievable, discovered = map(
            summary.estimate, ("messages", "retrievable", "discovered")
        )
        if messages and retrievable and discovered:
            name = summary.group.search
            search = summary.group.scenario.search
            name += f", ttl {search.ttl}" if name == "ball" else ""
            by_conditions.setdefault(summary.group.conditions, []).append(
                StrategyPoint(
                    name, messages, retrievable, discovered, summary.estimate("upkeep_bytes")
                )
            )
    if len(by_conditions) == 1 and len(summaries) > 1:
        yield from _rare_and_popular(summaries)
    panels = [TradeoffPanel(title, points[:SERIES]) for title, points in by_conditions.items()]
    for first in range(0, len(panels), PANELS):
        number = f"-{first // PANELS + 1}" if len(panels) > PANELS else ""
        confidence = summaries[0].group.scenario.measure.confidence
        yield tradeoff(panels[first : first + PANELS], f"tradeoff{number}", confidence=confidence)


def _rare_and_popular(summaries: Sequence[Summary]) -> Iterator[Plot]:
    """Success, cost and upkeep for contents with the fewest and the most copies."""
    copies = sorted({row.copies for summary in summaries for row in summary.by_copies})
    if len(copies) < 2 or len(summaries) > SERIES:
        return
    ends = (copies[0], copies[-1])
    measured: list[tuple[Summary, list[ByCopies], list[Estimate]]] = []
    for summary in summaries:
        rows = [row for row in summary.by_copies if row.copies in ends]
        costs = [row.messages for row in rows if row.messages]
        if len(costs) == len(ends):
            measured.append((summary, rows, costs))
    if not measured:
        return
    # The strategy with the highest cost for rare content is at the top.
    measured.sort(key=lambda row: -row[2][0].value)
    found = []
    cost = []
    for at, count in enumerate(ends):
        kind = f"{count} {'copy' if count == 1 else 'copies'}"
        retrievable = [rows[at].retrievable for _, rows, _ in measured]
        discovered = [rows[at].discovered for _, rows, _ in measured]
        found.append(Marks(kind, retrievable))
        if retrievable != discovered:
            found.append(Marks(f"{kind}: holder online or not", discovered, hollow=True))
        cost.append(Marks(kind, [costs[at] for _, _, costs in measured]))
    columns = [
        Column("queries that found\na copy online", found, share=True),
        Column("messages per query,\nof all nodes", cost),
    ]
    upkeep = [estimate for summary, _, _ in measured if (estimate := summary.estimate("upkeep"))]
    if len(upkeep) == len(measured):
        title = "upkeep: messages per\nnode and hour"
        if any(summary.group.scenario.fidelity == "kernel" for summary in summaries):
            title += "\n(kernel: without pings)"
        columns.append(Column(title, [Marks("", upkeep)]))
    names = [summary.group.search for summary, _, _ in measured]
    yield dot_plot("rare-and-popular", "Rare and popular content", names, columns)


def _by_copies(summaries: Sequence[Summary]) -> Iterator[Plot]:
    if not any(len(summary.by_copies) > 1 for summary in summaries):
        return
    both = any(
        row.discovered != row.retrievable for summary in summaries for row in summary.by_copies
    )
    rows_of = {id(summary.group): summary.by_copies for summary in summaries}
    panels = []
    for title, named in _panels([summary.group for summary in summaries]):
        series = []
        for name, group in named[: SERIES // 2]:
            rows = rows_of[id(group)]
            copies = [row.copies for row in rows]
            label = f"{name}: copy online" if both else name
            series.append(Curve(label, copies, [row.retrievable for row in rows]))
            if both:
                discovered = [row.discovered for row in rows]
                series.append(Curve(f"{name}: discovered", copies, discovered, hollow=True))
        panels.append(Panel(title, series))
    yield curves(
        "copies",
        "Success by number of copies",
        panels,
        Axis("copies of the content, online or not", logarithmic=True),
        Axis("queries" if both else "queries that found a copy online", share=True),
    )


def _panels(groups: Sequence[Group]) -> list[tuple[str, list[tuple[str, Group]]]]:
    """Panels of (title, series of (name, group)).

    There is a panel for the conditions of each group and a series for each strategy, or one panel
    for all if there is only one strategy. If there are too many panels, an evenly spaced selection
    is kept, including the first and the last.
    """
    by_conditions: dict[str, list[tuple[str, Group]]] = {}
    for group in groups:
        by_conditions.setdefault(group.conditions, []).append((group.search, group))
    if all(len(series) == 1 for series in by_conditions.values()):
        return [("", [(group.name, group) for group in groups[:SERIES]])]
    panels = [(title, series[:SERIES]) for title, series in by_conditions.items()]
    last = len(panels) - 1
    some = sorted({last * step // (PANELS - 1) for step in range(PANELS)})
    return panels if last < PANELS else [panels[at] for at in some]


def _sweeps(summaries: Sequence[Summary]) -> Iterator[Plot]:
    key, numbers = _swept_key(summaries)
    if not numbers:
        return
    words = key.rsplit(".", 1)[-1].replace("_", " ")
    steep = numbers[0] > 0 and numbers[-1] >= 10 * numbers[0]
    own = sorted(
        {name for summary in summaries for name in summary.findings if name.startswith(PREFIX)}
    )
    for measure, label, file in (
        *SWEPT_MEASURES,
        *((name, label_of(name), name.replace("_", "-")) for name in own),
    ):
        swept = [
            it for it in summaries if it.estimate(measure) and it.group.values[key] is not None
        ]
        lines = panel_of("", lines_of(swept, lambda it: it.name_without(key)), key, measure).series
        if not 0 < len(lines) <= SERIES:
            continue
        share = swept[0].findings[measure].share
        values = [estimate.value for line in lines for estimate in line.y]
        if measure == "upkeep_bytes" and not any(values):
            continue
        wide = min(values) > 0 and max(values) >= 10 * min(values)
        yield curves(
            f"by-{words.replace(' ', '-')}-{file}",
            f"{label[0].upper()}{label[1:]}, by {words}",
            [Panel("", lines)],
            Axis(f"{words} ({key})", logarithmic=steep),
            Axis(label, logarithmic=wide and not share, share=share),
        )


def _swept_key(summaries: Sequence[Summary]) -> tuple[str, list[float]]:
    """The numeric swept key with the most distinct values, and these values in ascending order.

    Both are empty if there is no such key.
    """
    best: tuple[str, list[float]] = ("", [])
    for key in summaries[0].group.values:
        values = [summary.group.values.get(key) for summary in summaries]
        if all(
            type(value) is not bool and isinstance(value, int | float | None) for value in values
        ):
            numbers = sorted({float(value) for value in values if value is not None})
            if len(numbers) > max(1, len(best[1])):
                best = key, numbers
    return best


def _distributions(groups: Sequence[Group]) -> Iterator[Plot]:
    latency = "milliseconds until the origin knew of a copy"
    hops = "hops from the origin to the first copy"
    for name, column, title, label, unit in (
        ("latency", "latency_us", "Time to the first copy", latency, MILLISECOND_US),
        ("hops", "hops", "Hops to the first copy", hops, 1),
    ):
        panels = [
            (conditions, [_observations(label, group, column, unit) for label, group in named])
            for conditions, named in _panels(groups)
        ]
        values = [sample.values for _, series in panels for sample in series if len(sample.values)]
        if values:
            low, high = min(map(np.min, values)), max(map(np.max, values))
            logarithmic = unit > 1 or bool(high >= LOGARITHMIC_FROM * low)
            yield cumulative_plot(name, title, panels, label, logarithmic=logarithmic)


def _observations(name: str, group: Group, column: str, unit: int) -> Observed:
    values = np.concatenate([run.found(column) for run in group.runs]) / unit
    return Observed(name, values, sum(int(run.counted.sum()) for run in group.runs))


def _loads(groups: Sequence[Group]) -> Iterator[Plot]:
    panels: list[tuple[str, list[tuple[str, Any]]]] = []
    for conditions, named in _panels(groups):
        loads = [(name, group.runs[0].load("received")) for name, group in named]
        measured = [(name, load) for name, load in loads if load is not None]
        if measured:
            panels.append((conditions, measured))
    if panels:
        yield lorenz_plot("load", "Load of the nodes", panels, "share of all messages received")


def availability_plots(groups: Sequence[Group]) -> Iterator[Plot]:
    """Plot the shares of copies and of contents that are online over time.

    A group is left out if none of its copies went offline, or if it would repeat another group's
    curve.
    """
    series: list[Curve] = []
    scale, unit = _unit(groups)
    for group in groups[: SERIES // 2]:
        online, copies = (
            _over_time(group, column, scale) for column in ("contents_available", "copies_up")
        )
        if len(online.x) < 2 or all(estimate.value == 1 for estimate in copies.y):
            continue  # no node ever went offline
        if any(curve.y == online.y for curve in series[::2]):
            continue  # another strategy on the same mesh
        name = group.conditions + ": " if group.conditions else ""
        labels = "contents with a copy online", "copies online"
        if group.scenario.viewers.count:
            labels = "all browsers together", "each browser"
        series += [replace(online, name=name + labels[0]), replace(copies, name=name + labels[1])]
    if series:
        shade = _warm_up(groups, scale)
        x_axis = Axis(f"simulated time ({unit})")
        y_axis = Axis("share", share=True)
        panels = [Panel("", series)]
        yield curves("availability", "Availability over time", panels, x_axis, y_axis, shade)


def _unit(groups: Sequence[Group]) -> tuple[float, str]:
    """The unit of time for the longest run: its length in hours, and its name."""
    hours = max(run.sample_times.max(initial=0) for group in groups for run in group.runs) / HOUR_US
    for name, scale, least in UNITS:
        if hours >= least:
            return scale, name
    return 1 / 3_600, "seconds"


def _over_time(group: Group, column: str, scale: float) -> Curve:
    """A share at the times at which all runs of a group were sampled."""
    times = reduce(np.intersect1d, (run.sample_times for run in group.runs))
    rows = np.array([run.relative(column)[np.isin(run.sample_times, times)] for run in group.runs])
    return time_curve(group, dict(zip(times / HOUR_US / scale, rows.T.tolist(), strict=True)), 2)


def _warm_up(groups: Sequence[Group], scale: float) -> Shade | None:
    """The time until the last query of the warm-up."""
    runs = [run for group in groups for run in group.runs]
    end = max(run.column("asked_us")[~run.counted].max(initial=0) for run in runs)
    return Shade(0.0, end / HOUR_US / scale, "warm-up, not counted") if end else None
