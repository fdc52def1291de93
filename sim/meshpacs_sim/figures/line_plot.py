"""Line plots of values with intervals: over a swept parameter, the number of copies, or time."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import isclose
from typing import TYPE_CHECKING

import numpy as np

from meshpacs_sim.figures.figure import (
    FAINT,
    STYLE,
    Plot,
    bar_of,
    colour,
    dash,
    logarithmic_axis,
    marker,
    percent_axis,
    plain,
    refuse_too_many,
    titled_panels,
    with_interval,
)
from meshpacs_sim.figures.tradeoff_plot import LabelledPoint, label_points
from meshpacs_sim.statistics.intervals import Estimate

if TYPE_CHECKING:
    from matplotlib.axes import Axes


GRID_ROW_HEIGHT = 2.6
"""Height of one row of a grid of panels, in inches."""

FEW = 15
"""Series with more points are drawn as a line in a band, without markers and error bars."""

MARKER_PT, LARGEST_MARKER_PT = 4.5, 10.0
"""Size of the last series' markers, and the limit for earlier ones, which show around them."""

ABOVE_FIRST = ((0, 1), (-1, 0), (1, 0), (0, -1))
"""Directions from a point to its label. A diagonal one could be read as that of the next point."""

SAME_X = 0.05
"""Relative distance in x up to which points with the same label share it."""


@dataclass(frozen=True, slots=True)
class Curve:
    """One series: a value with its interval at each x."""

    name: str
    x: Sequence[float]
    y: Sequence[Estimate]
    hollow: bool = False
    """Whether the curve shows a weaker form of the measure of the curve before it.

    It then has that curve's colour, and is drawn thin and dotted, with hollow markers.
    """
    labels: Sequence[str] = ()
    """A text for each point, such as its TTL, which `curve_grid` writes beside it."""


@dataclass(frozen=True, slots=True)
class Axis:
    """Label and scale of an axis."""

    label: str
    """The axis label, with the unit."""
    logarithmic: bool = False
    share: bool = False
    """Whether the values are fractions of 1, which are written as percentages."""
    zoomed: bool = False
    """Whether a percentage axis covers only the range of the values."""


@dataclass(frozen=True, slots=True)
class Shade:
    """A shaded range of x that has a special meaning, such as the warm-up."""

    low: float
    high: float
    label: str


@dataclass(frozen=True, slots=True)
class Panel:
    """The series of one panel. Series of the same name look alike in all panels."""

    title: str
    series: Sequence[Curve]

    @property
    def has_labels(self) -> bool:
        """Whether any point has a label."""
        return any(any(curve.labels) for curve in self.series)


def curves(
    name: str, title: str, panels: Sequence[Panel], x: Axis, y: Axis, shade: Shade | None = None
) -> Plot:
    """Draw panels stacked vertically, all with the same axes.

    Raises:
        ValueError: there is nothing to draw, or too much.
    """
    every = [curve for panel in panels for curve in panel.series if len(curve.x)]
    numbers, titles = _numbers(every), [panel.title for panel in panels]
    labels = [*numbers, *([shade.label] if shade else [])]
    with titled_panels(titles, labels, sharex=True, sharey=True) as (figure, axes):
        words = [_panel(*pair, numbers, x, y) for pair in zip(axes, panels, strict=True)]
        for each in axes:
            if shade is not None:
                each.axvspan(shade.low, shade.high, color="#EFEFEF", zorder=0, label=shade.label)
            each.set_ylabel(y.label)
        _scales(axes[0], every, x, y)
        axes[-1].set_xlabel(x.label)
    return Plot(name, title, " ".join(words), figure)


def curve_grid(
    name: str, title: str, panels: Sequence[tuple[Panel, Axis]], x: Axis, columns: int = 2
) -> Plot:
    """Like `curves`, in columns. Each panel has its own y axis, named only in the description."""
    numbers, words = _numbers([curve for panel, _ in panels for curve in panel.series]), []
    titles, row_in = [each.title for each, _ in panels], GRID_ROW_HEIGHT if panels[columns:] else 0
    with titled_panels(titles, [*numbers], columns, row_in) as (figure, axes):
        for each, (panel, y) in zip(axes, panels, strict=True):
            words.append(_panel(each, panel, numbers, x, y))
            each.set_xlabel(x.label)
            if panel.has_labels:
                each.margins(x=0.1)
            _scales(each, panel.series, x, y)
            if panel.has_labels:
                each.set_ylim(top=1.07 * each.get_ylim()[1])
    for each, (panel, y) in zip(axes, panels, strict=True):
        if panel.has_labels:
            _label(each, panel, y)  # now that the panels have their final positions
    return Plot(name, title, " ".join(words), figure)


def _label(axes: "Axes", panel: Panel, y: Axis) -> None:
    """Label the points. Those with the same label and x are joined by a band, and labelled once."""
    from matplotlib import rc_context

    scale = 100 if y.share else 1
    stacks: dict[tuple[str, float], list[float]] = {}
    for curve in panel.series:
        for label, x, estimate in zip(curve.labels, curve.x, curve.y, strict=False):
            near = (at for text, at in stacks if text == label and isclose(at, x, rel_tol=SAME_X))
            stacks.setdefault((label, next(near, x)), []).append(scale * estimate.value)
    covered = [box for curve in panel.series for box in _boxes_along(axes, curve, scale)]
    points = []
    for (label, x), values in stacks.items():
        if label:
            axes.vlines(x, min(values), max(values), color="#E4E4E4", linewidth=6, zorder=1)
            points.append(LabelledPoint(x, max(values), label, FAINT))
    with rc_context(STYLE):
        label_points(axes, points, covered, ABOVE_FIRST)


def _boxes_along(axes: "Axes", curve: Curve, scale: int) -> list[tuple[float, float, float, float]]:
    """Small boxes that cover a curve's line, in the units of the axes."""
    pixels = [
        axes.transData.transform((x, scale * y.value))
        for x, y in zip(curve.x, curve.y, strict=True)
    ]
    pixels += [each for start, end in pairwise(pixels) for each in np.linspace(start, end, 8)[1:-1]]
    to_data = axes.transData.inverted().transform
    corners = (to_data([each - MARKER_PT, each + MARKER_PT]).tolist() for each in pixels)
    return [(left, low, right, high) for (left, low), (right, high) in corners]


def _panel(axes: "Axes", panel: Panel, numbers: dict[str, int], x: Axis, y: Axis) -> str:
    """Draw the series of a panel, and return a text description of them."""
    words = [f"{panel.title}."] if panel.title else []
    count = max(numbers.values()) + 1
    sizes = np.linspace(min(LARGEST_MARKER_PT, MARKER_PT + 1.5 * count), MARKER_PT, count)
    has_hollow = any(curve.hollow for curve in panel.series)
    for curve in panel.series:
        if len(curve.x):
            number = numbers[curve.name]
            # Open markers hide nothing, so they are filled only to differ from a hollow curve's.
            is_filled = has_hollow and not curve.hollow
            _curve(axes, curve, number, y, marker_pt=sizes[number], is_filled=is_filled)
            words.append(_words(curve, x, y))
    axes.tick_params(which="minor", color=FAINT)
    return " ".join(words)


def _numbers(series: Sequence[Curve]) -> dict[str, int]:
    """The number that selects each series' colour and marker, by the name of the series.

    A hollow series gets the same number as the series before it.
    """
    numbers: dict[str, int] = {}
    last = -1
    for curve in series:
        if curve.name not in numbers:
            last += not curve.hollow or last < 0
            numbers[curve.name] = last
    refuse_too_many([*numbers])
    return numbers


def _curve(
    axes: "Axes", curve: Curve, number: int, y: Axis, *, marker_pt: float, is_filled: bool
) -> None:
    scale, ink = 100 if y.share else 1, colour(number)
    lows, values, highs = scale * np.array([bar_of(each) for each in curve.y]).T
    if y.logarithmic:  # 0 is not on the axis
        lows = np.where(lows > 0, lows, np.minimum(min(values[values > 0], default=1.0), values))
    line = ":" if curve.hollow else dash(number)
    face = ink if is_filled else "none"
    if len(values) > FEW:
        axes.fill_between(curve.x, lows, highs, color=ink, alpha=0.18, linewidth=0)
        axes.plot(curve.x, values, color=ink, linestyle=line, label=curve.name)
        return
    axes.errorbar(
        curve.x,
        values,
        yerr=[values - lows, highs - values],
        color=ink,
        linestyle=line if len(values) > 1 else "none",
        marker=marker(number),
        markerfacecolor=face,
        markersize=marker_pt,
        elinewidth=1.0,
        capsize=2.5,
        linewidth=1.0 if curve.hollow else 1.5,
        label=curve.name,
    )


def _scales(axes: "Axes", series: Sequence[Curve], x: Axis, y: Axis) -> None:
    if x.logarithmic and all(value > 0 for curve in series for value in curve.x):
        axes.set_xscale("log")
        logarithmic_axis(axes.xaxis)
        values = sorted({value for curve in series for value in curve.x})
        if len(values) <= FEW // 2 and all(b > 1.2 * a for a, b in pairwise(values)):
            axes.set_xticks(values, [plain(value) for value in values], minor=False)
    elif all(value == round(value) for curve in series for value in curve.x):
        axes.locator_params(axis="x", integer=True)
    if y.zoomed:
        axes.yaxis.set_major_formatter(lambda value, _: f"{plain(round(value, 6), 5)} %")
    elif y.share:
        axes.set_ylim(-4, 104)
        percent_axis(axes.yaxis)
    elif y.logarithmic and all(each.value > 0 for curve in series for each in curve.y):
        axes.set_yscale("log")
        logarithmic_axis(axes.yaxis)
    else:
        axes.set_ylim(bottom=min(0.0, axes.get_ylim()[0]))


def _words(curve: Curve, x: Axis, y: Axis) -> str:
    """Describe a series in words by listing its points.

    Of a long series, only the first, lowest, highest and last points are listed.
    """
    points = list(zip(curve.x, curve.y, strict=True))
    if len(points) > FEW:
        values = [each.value for each in curve.y]
        telling = {0, values.index(min(values)), values.index(max(values)), len(points) - 1}
        points = [points[index] for index in sorted(telling)]
    description = "; ".join(
        f"{with_interval(value, share=y.share)} at {plain(at)}" for at, value in points
    )
    return f"{curve.name}, {y.label} by {x.label}: {description}."
