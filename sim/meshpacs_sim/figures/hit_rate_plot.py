"""Draws hit rate against cost: curves whose points are the values of one swept key."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import isclose, log
from textwrap import fill
from typing import TYPE_CHECKING, Any

import numpy as np

from meshpacs_sim.figures.figure import (
    COLOURS,
    FAINT,
    INK,
    LEGEND_LINE_HEIGHT,
    MARKERS,
    STYLE,
    Plot,
    bar_of,
    colour,
    dash,
    legend_columns,
    logarithmic_axis,
    marker,
    percent,
    percent_axis,
    plain,
    styled_figure,
    with_interval,
)
from meshpacs_sim.figures.html_page import Table
from meshpacs_sim.figures.tradeoff_plot import LOWEST_MESSAGES, LabelledPoint, label_points
from meshpacs_sim.statistics.intervals import Estimate

if TYPE_CHECKING:
    from matplotlib.axes import Axes

SAME_COST = 0.1
"""Relative difference up to which costs count as the same."""

MAX_TICKS = 8
"""Maximum named ticks that fit below a panel of full width."""

MAX_VALUES = 8
"""Maximum points of a panel that have their hit rates written beside them."""

CIRCLE_CHARACTERS = 2
"""Characters that fit into a point's circle."""

NOTE_CHARACTERS = 112
TABLE_LINE_HEIGHT = 0.21
"""Height of one line of a table, in inches."""

UPWARDS = ((-1, 1), (1, 1))
"""Directions from a point to its label, which leave its error bar free."""

DOWNWARDS = ((1, -1), (-1, -1))
"""The same for a point below another, whose value must not be read as that of the other."""

CHOSEN = "\N{BLACK RIGHT-POINTING SMALL TRIANGLE} "
"""The beginning of a table cell that stands out."""


@dataclass(frozen=True, slots=True)
class CostPoint:
    """One point of a sweep."""

    curve: str
    """The name of its curve, which has the same colour in all panels."""
    label: str
    """Its value of the key along the curves, with the key: `TTL 3`."""
    value: str
    """The same without the key: `3`."""
    cost: float
    found: Estimate
    is_lone: bool = False
    """Whether it lacks the key along the curves, so that no line reaches it."""


@dataclass(frozen=True, slots=True)
class CostPanel:
    """The points under one condition, in the order in which lines join them."""

    title: str
    points: Sequence[CostPoint]
    table: Table | None = None
    """A table to print below the panel."""

    @property
    def joined(self) -> list[CostPoint]:
        """The points that lie on curves."""
        return [point for point in self.points if not point.is_lone]


def hit_rate_plot(
    name: str, panels: Sequence[CostPanel], *, key: str, cost: str, note: str, bold: Sequence[str]
) -> Plot:
    """Draw panels with common axes, below a note that explains them.

    `key` names the key along the curves, `cost` the horizontal axis, and `bold` the curves that
    stand out. A point shows its value of the key in the first way that fits: by a tick that all
    curves share, by a number in its circle, or by its marker.
    """
    every = [point for panel in panels for point in panel.points]
    curves = list(dict.fromkeys(point.curve for point in every))
    values = {point.label: point.value for panel in panels for point in panel.joined}
    columns = 2 if len(panels) > 2 and not any(panel.table for panel in panels) else 1
    is_flat = is_same_cost([point.cost for point in every]) and len(values) > 1
    # Points of one cost would hide each other, so they stand in the order of their values.
    places = {label: float(at) for at, label in enumerate(dict.fromkeys(p.label for p in every))}
    ticks = [places if is_flat else _shared_ticks(panel, every, columns) for panel in panels]
    if all(ticks):
        shown_by = "ticks"
    elif len(values) > len(MARKERS) or all(len(it) <= CIRCLE_CHARACTERS for it in values.values()):
        shown_by = "numbers"
        note = f"The number in a point is its {key}. {note}"
    else:
        shown_by = "markers"
    style = _Style(curves, list(values), bold, shown_by, places if is_flat else None)
    note = fill(note, NOTE_CHARACTERS)
    handles = style.handles()
    labels = [handle.get_label() for handle in handles]
    heights = []
    for panel in panels[::columns]:
        heights.append(3.8 if len(panels) == 1 else 3.0)
        if panel.table:
            heights.append(TABLE_LINE_HEIGHT * (len(panel.table.rows) + 3))
    lines = note.count("\n") + 1 + -(-len(labels) // legend_columns(labels))
    height = sum(heights) + LEGEND_LINE_HEIGHT * lines
    drawn = []
    with styled_figure(len(heights), columns, height_in=height, height_ratios=heights) as made:
        figure, free = made
        figure.suptitle(note, x=0.01, ha="left", fontsize=8, color=INK)
        for panel, named in zip(panels, ticks, strict=True):
            axes = free.pop(0)
            drawn.append(axes)
            style.draw(axes, panel)
            top = 135 if style.has_values(panel) else 108  # room for labels
            axes.set(title=fill(panel.title, 80 // columns), ylim=(-6, top), ylabel="hit rate")
            percent_axis(axes.yaxis)
            if is_flat:
                _value_axis(axes, places, values, f"{key}; about {plain(every[0].cost)} messages")
            else:
                _cost_axis(axes, every, named if shown_by == "ticks" else {}, cost, columns)
            if panel.table:
                _table(free.pop(0), panel.table)
        for axes in free:
            axes.remove()
        if handles:
            figure.legend(handles=handles, loc="outside lower left", ncols=legend_columns(labels))
    for axes, panel in zip(drawn, panels, strict=True):  # only now are the panels in their places
        style.write_values(axes, panel)
    return Plot(name, "Hit rate against messages", " ".join(map(_words, panels)), figure)


def is_same_cost(costs: Sequence[float]) -> bool:
    """Whether an axis of costs could not tell these apart."""
    return isclose(min(costs), max(costs), rel_tol=SAME_COST)


@dataclass(frozen=True, slots=True)
class _Style:
    """How the curves and points of one plot look."""

    curves: Sequence[str]
    labels: Sequence[str]
    bold: Sequence[str]
    shown_by: str
    """How a point shows its value: by `ticks`, `numbers` or `markers`."""
    places: dict[str, float] | None
    """The x of each label, if the axis does not show costs."""

    def x_of(self, point: CostPoint) -> float:
        return self.places[point.label] if self.places else max(LOWEST_MESSAGES, point.cost)

    def line(self, curve: str) -> dict[str, Any]:
        """The look of a curve. More curves than colours get a gradient, which shows their order."""
        from matplotlib import colormaps

        number = self.curves.index(curve)
        is_bold = curve in self.bold
        many = len(self.curves) > len(COLOURS)
        return {
            "color": colormaps["turbo"](number / len(self.curves)) if many else colour(number),
            "linestyle": "-" if is_bold else dash(number),
            "linewidth": 3.0 if is_bold else 1.5,
            "marker": marker(number) if self.shown_by == "ticks" else "",
            "markerfacecolor": "none",
            "label": curve,
        }

    def handles(self) -> list[Any]:
        """The entries of the legend."""
        from matplotlib.lines import Line2D

        handles = [Line2D([], [], **self.line(curve)) for curve in self.curves if curve]
        for number, label in enumerate(self.labels if self.shown_by == "markers" else ()):
            handles.append(Line2D([], [], ls="", color=INK, marker=marker(number), label=label))
        return handles

    def draw(self, axes: "Axes", panel: CostPanel) -> None:
        """Draw the lines, error bars and points of a panel."""
        for curve in self.curves:
            look = self.line(curve)
            ink = look["color"]
            joined = [point for point in panel.joined if point.curve == curve]
            if joined:
                axes.plot([*map(self.x_of, joined)], [100 * p.found.value for p in joined], **look)
            points = [point for point in panel.points if point.curve == curve]
            for point in points:
                self._mark(axes, point, ink)
            if points:
                low, y, high = 100 * np.array([bar_of(point.found, 0, 1) for point in points]).T
                bars = np.array([y - low, high - y])
                x = [*map(self.x_of, points)]
                axes.errorbar(x, y, bars, ls="", color=ink, elinewidth=1.0, capsize=2.5)

    def _mark(self, axes: "Axes", point: CostPoint, ink: Any) -> None:
        at = self.x_of(point), 100 * point.found.value
        if point.is_lone:
            axes.scatter(*at, 150, color=ink, marker="*", edgecolors=INK, lw=0.6, zorder=5)
        elif self.shown_by == "markers":
            axes.scatter(
                *at, 30, color=ink, marker=marker(self.labels.index(point.label)), zorder=3
            )
        elif self.shown_by == "numbers":
            circle = {"boxstyle": "circle,pad=0.15", "fc": "white", "ec": ink}
            axes.text(*at, point.value, ha="center", va="center", size=6.5, bbox=circle)

    def has_values(self, panel: CostPanel) -> bool:
        """Whether a panel has room to write the hit rate beside each point."""
        return self.shown_by == "ticks" and len(panel.points) <= MAX_VALUES

    def write_values(self, axes: "Axes", panel: CostPanel) -> None:
        """Name the lone points; in a panel with few points, also write the hit rates."""
        from matplotlib import rc_context

        is_sparse = self.has_values(panel)
        written: dict[tuple[str, str], LabelledPoint] = {}
        for point in sorted(panel.points, key=lambda point: not point.is_lone):
            text = percent(point.found.value) if is_sparse else ""
            if point.is_lone:
                text = (
                    f"{point.label}: {text}\n{plain(point.cost)} messages" if text else point.label
                )
            if text:
                placed = LabelledPoint(self.x_of(point), 100 * point.found.value, text, FAINT)
                written.setdefault((point.label, text), placed)
        highest = {
            label: max(it.y for (of, _), it in written.items() if of == label)
            for label, _ in written
        }
        upper = [it for (label, _), it in written.items() if it.y == highest[label]]
        lower = [it for it in written.values() if it not in upper]
        with rc_context(STYLE):
            for points, directions in ((upper, UPWARDS), (lower, DOWNWARDS)):
                if points:
                    label_points(axes, points, _boxes_along_lines(axes), directions)


def _boxes_along_lines(axes: "Axes") -> list[tuple[float, float, float, float]]:
    """Small boxes that cover the lines of a panel, in the units of its axes."""
    pixels = [
        pixel
        for line in axes.lines
        if line.get_linestyle() != "None"
        for start, end in pairwise(axes.transData.transform(line.get_xydata()))
        for pixel in np.linspace(start, end, 24)
    ]
    to_data = axes.transData.inverted().transform
    corners = (to_data([pixel - 3, pixel + 3]).tolist() for pixel in pixels)
    return [(left, low, right, high) for (left, low), (right, high) in corners]


def _limits(every: Sequence[CostPoint]) -> tuple[float, float]:
    costs = [max(LOWEST_MESSAGES, point.cost) for point in every]
    margin = 1.1 * (max(costs) / min(costs)) ** 0.1
    return min(costs) / margin, max(costs) * margin


def _shared_ticks(panel: CostPanel, every: Sequence[CostPoint], columns: int) -> dict[str, float]:
    """The cost of each label; empty unless it is the same on all curves, and the labels fit."""
    costs: dict[str, list[float]] = {}
    for point in panel.joined:
        costs.setdefault(point.label, []).append(max(LOWEST_MESSAGES, point.cost))
    if not all(map(is_same_cost, costs.values())):
        return {}
    ticks = {label: same[0] for label, same in costs.items()}
    low, high = _limits(every)
    gaps = [log(right / left) for left, right in pairwise(sorted(ticks.values()))]
    return ticks if all(gap > log(high / low) * columns / (MAX_TICKS + 2) for gap in gaps) else {}


def _cost_axis(
    axes: "Axes", every: Sequence[CostPoint], ticks: dict[str, float], label: str, columns: int
) -> None:
    axes.set(xscale="log", xlim=_limits(every))
    axes.set_xlabel(fill(f"{label} (logarithmic)", 90 // columns))
    logarithmic_axis(axes.xaxis)
    if ticks:
        unit = " messages" if len(ticks) * columns < MAX_TICKS // 2 else ""
        texts = [f"{fill(name, 12)}\n{plain(cost)}{unit}" for name, cost in ticks.items()]
        axes.set_xticks([*ticks.values()], texts)
        axes.set_xticks([], minor=True)


def _value_axis(axes: "Axes", places: dict[str, float], values: dict[str, str], label: str) -> None:
    shown = [*places][:: -(-len(places) // MAX_TICKS)]
    axes.set_xticks([places[it] for it in shown], [fill(values.get(it, it), 12) for it in shown])
    axes.set(xlabel=label, xlim=(-0.5, len(places) - 0.5))


def _table(axes: "Axes", table: Table) -> None:
    axes.set_axis_off()
    axes.set_title(table.caption, fontsize=9)
    rows = [table.heads, *table.rows]
    axes.set(xlim=(-0.1, len(table.heads) - 0.3), ylim=(len(rows) - 0.5, -0.5))
    axes.axhline(0.5, color=FAINT, linewidth=0.8)
    for line, row in enumerate(rows):
        for column, text in enumerate(row):
            weight = "bold" if text.startswith(CHOSEN) else "normal"
            x = column + 0.65 if column else -0.1
            side = "right" if column else "left"
            written = axes.text(x, line, text, ha=side, va="center", size=7.5, weight=weight)
            written.set_in_layout(False)


def _words(panel: CostPanel) -> str:
    points = (
        ", ".join(filter(None, (point.curve, point.label)))
        + f": {with_interval(point.found, share=True)} at {plain(point.cost)} messages"
        for point in panel.points
    )
    text = ". ".join(filter(None, (panel.title, "; ".join(points))))
    if table := panel.table:
        text += f". {table.caption}: " + "; ".join(map(", ".join, [table.heads, *table.rows]))
    return f"{text}."
