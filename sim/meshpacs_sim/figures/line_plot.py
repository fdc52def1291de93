"""Line plots of values with intervals: over a swept parameter, the number of copies, or time."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from math import isclose
from statistics import fmean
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

SPREAD, WIDEST_BAND = 0.017, 0.11
"""Distance between the points that share a label, and the limit for all; in widths of the data."""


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
    bold: bool = False
    """Whether the curve stands out by a thick, solid line, below the others."""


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
        for each, panel in zip(axes, panels, strict=True):
            _panel(each, panel, numbers, y)
            if shade is not None:
                each.axvspan(shade.low, shade.high, color="#EFEFEF", zorder=0, label=shade.label)
            each.set_ylabel(y.label)
        _scales(axes[0], every, x, y)
        axes[-1].set_xlabel(x.label)
    return Plot(name, title, " ".join(_description(each, x, y) for each in panels), figure)


def curve_grid(
    name: str, title: str, panels: Sequence[tuple[Panel, Axis]], x: Axis, columns: int = 2
) -> Plot:
    """Like `curves`, in columns. Each panel has its own y axis, named only in the description."""
    numbers = _numbers([curve for panel, _ in panels for curve in panel.series])
    titles = [each.title for each, _ in panels]
    row_in = GRID_ROW_HEIGHT if 1 < columns < len(panels) else 0
    spread = [_spread(panel) for panel, _ in panels]
    with titled_panels(titles, [*numbers], columns, row_in) as (figure, axes):
        for each, (panel, y), (drawn, bands) in zip(axes, panels, spread, strict=True):
            _panel(each, drawn, numbers, y)
            note = "; the points in a grey band belong at its centre" if drawn != panel else ""
            each.set_xlabel(x.label + note)
            if bands:
                each.margins(x=0.05)
            _scales(each, panel.series, x, y)
            if bands:
                each.set_ylim(top=1.12 * each.get_ylim()[1])
    for each, (_, y), (drawn, bands) in zip(axes, panels, spread, strict=True):
        if bands:
            _label(each, drawn, bands, y)  # now that the panels have their final positions
    return Plot(name, title, " ".join(_description(each, x, y) for each, y in panels), figure)


@dataclass(frozen=True, slots=True)
class _Band:
    """Points with the same label and x, which are drawn side by side."""

    label: str
    x: float
    reach: float
    """The factor from the centre to an edge; 1 for a single point."""
    top: float
    """The value above which the label stands."""


def _spread(panel: Panel) -> tuple[Panel, list[_Band]]:
    """Move points with the same label and x apart, on a logarithmic axis, so that none is hidden.

    The highest curve goes left. Rising curves would be moved onto each other in the other order.
    """
    stacks: dict[tuple[str, float], list[tuple[Curve, int]]] = {}
    labelled = [curve for curve in panel.series if any(curve.labels)]
    for curve in sorted(labelled, key=lambda curve: -fmean(each.value for each in curve.y)):
        for index, (label, x) in enumerate(zip(curve.labels, curve.x, strict=True)):
            near = (at for text, at in stacks if text == label and isclose(at, x, rel_tol=SAME_X))
            stacks.setdefault((label, next(near, x)), []).append((curve, index))
    if not stacks:
        return panel, []
    centres = [x for _, x in stacks]
    width = max(centres) / min(centres) if min(centres) > 0 else 1.0
    places, bands = {curve.name: list(curve.x) for curve in panel.series}, []
    for (label, x), points in stacks.items():
        count = len(points)
        step = width ** min(SPREAD, WIDEST_BAND / count) if count > 1 else 1.0
        for rank, (curve, index) in enumerate(points):
            places[curve.name][index] = x * step ** (rank - (count - 1) / 2)
        top = max(bar_of(curve.y[index])[-1] for curve, index in points)
        bands.append(_Band(label, x, step ** (count / 2), top))
    return Panel(panel.title, [replace(each, x=places[each.name]) for each in panel.series]), bands


def _label(axes: "Axes", panel: Panel, bands: Sequence[_Band], y: Axis) -> None:
    """Shade each band, and label it once."""
    from matplotlib import rc_context

    scale = 100 if y.share else 1
    axes.autoscale(enable=False)
    for band in bands:
        axes.axvspan(band.x / band.reach, band.x * band.reach, facecolor="#EFEFEF", zorder=0)
    covered = [box for curve in panel.series for box in _boxes_along(axes, curve, scale)]
    gap = 0.025 * axes.get_ylim()[1]  # clears the markers beside the centre
    points = [LabelledPoint(each.x, scale * each.top + gap, each.label, FAINT) for each in bands]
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


def _description(panel: Panel, x: Axis, y: Axis) -> str:
    """The series of a panel in words."""
    title = [f"{panel.title}."] if panel.title else []
    return " ".join(title + [_words(curve, x, y) for curve in panel.series if len(curve.x)])


def _panel(axes: "Axes", panel: Panel, numbers: dict[str, int], y: Axis) -> None:
    """Draw the series of a panel."""
    count = max(numbers.values()) + 1
    sizes = np.linspace(min(LARGEST_MARKER_PT, MARKER_PT + 1.5 * count), MARKER_PT, count)
    if any(curve.labels for curve in panel.series):
        sizes[:] = MARKER_PT + 1  # `_spread` keeps these apart
    has_hollow = any(curve.hollow for curve in panel.series)
    for curve in panel.series:
        if len(curve.x):
            number = numbers[curve.name]
            # Open markers hide nothing, so they are filled only to differ from a hollow curve's.
            is_filled = has_hollow and not curve.hollow
            _curve(axes, curve, number, y, marker_pt=sizes[number], is_filled=is_filled)
    axes.tick_params(which="minor", color=FAINT)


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
    if curve.bold:
        line = "-"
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
        linewidth=1.0 if curve.hollow else 3.0 if curve.bold else 1.5,
        zorder=1.8 if curve.bold else 2,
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
