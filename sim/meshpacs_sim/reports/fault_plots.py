"""Plots of success and traffic over time, for scenarios with timed faults."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from meshpacs.common.ids import SECOND
from meshpacs_sim.figures.figure import SERIES, Plot
from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, Shade, curves
from meshpacs_sim.reports.result_groups import Group
from meshpacs_sim.statistics.intervals import Estimate, mean_of


def fault_plots(groups: Sequence[Group], unit_us: float, unit: str) -> Iterator[Plot]:
    """The plots `faults-found` and `faults-traffic`, with a point for each sampling interval."""
    faults = {fault for group in groups for fault in group.scenario.faults}
    if not faults:
        return
    found: list[Curve] = []
    traffic: dict[str, list[Curve]] = defaultdict(list)
    for group in groups[: SERIES // 4]:
        shares: dict[float, list[float]] = defaultdict(list)
        rates: dict[str, dict[float, list[float]]] = defaultdict(lambda: defaultdict(list))
        interval_us = round(group.scenario.measure.sample_s * SECOND)
        for run in group.runs:
            intervals = run.column("asked_us") // interval_us
            hits = run.column("retrievable")
            for interval in np.unique(intervals).tolist():
                shares[(interval + 0.5) * interval_us / unit_us].append(
                    hits[intervals == interval].mean()
                )
            for row in run.results.traffic.to_pylist():
                if row["until_us"] - row["from_us"] == interval_us:
                    rate = row["messages"] * SECOND / interval_us / run.size
                    rates[row["purpose"]][(row["from_us"] + interval_us / 2) / unit_us].append(rate)
        found += [time_curve(group, shares)] if shares else []
        for purpose, by_time in rates.items():
            traffic[purpose].append(time_curve(group, by_time))
    x_axis = Axis(f"simulated time ({unit})")
    shade = None
    if len({(fault.kind, fault.at_s, fault.for_s) for fault in faults}) == 1 and found:
        fault = faults.pop()
        start = fault.at_s * SECOND / unit_us
        end = max(curve.x[-1] for curve in found)
        end = min(end, start + fault.for_s * SECOND / unit_us) if fault.for_s else end
        shade = Shade(start, end, fault.kind) if start < end else None
    if found:
        y_axis = Axis("queries that found a copy online", share=True)
        yield curves("faults-found", "Success over time", [Panel("", found)], x_axis, y_axis, shade)
    if traffic:
        panels = [Panel(purpose, series) for purpose, series in traffic.items()]
        y_axis = Axis("messages per node and second")
        yield curves("faults-traffic", "Traffic over time", panels, x_axis, y_axis, shade)


def time_curve(group: Group, by_time: Mapping[float, list[float]], least: int = 5) -> Curve:
    """The mean of the runs at each time; with fewer than `least` runs, without an interval."""
    times = sorted(by_time)
    means = []
    for values in map(by_time.__getitem__, times):
        mean = sum(values) / len(values)
        if len(values) < least:
            means.append(Estimate(mean, mean, mean, len(values)))
        else:
            means.append(mean_of(values, group.scenario.measure.confidence))
    return Curve(group.name, times, means)
