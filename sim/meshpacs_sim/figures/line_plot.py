"""Line plots of values with intervals: over a swept parameter, the number of copies, or time."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import TYPE_CHECKING

import numpy as np

from meshpacs_sim.figures.figure import (
    FAINT,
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
from meshpacs_sim.statistics.intervals import Estimate

if TYPE_CHECKING:
    from matplotlib.axes import Axes


GRID_ROW_HEIGHT = 2.6
"""Height of one row of a grid of panels, in inches."""

FEW = 15
"""Series with more points are drawn as a line in a band, without markers and error bars."""

MARKER_PT = 4.5
"""Size of the last series' markers."""

LARGEST_MARKER_PT = 10.0
"""Size limit for the markers of earlier series, which show around those of later ones."""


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
    bold: bool = False
    """Whether the curve stands out by a thick, solid line."""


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
    numbers = _numbers(every)
    titles = [panel.title for panel in panels]
    labels = [*numbers, *([shade.label] if shade else [])]
    with titled_panels(titles, labels, sharex=True, sharey=True) as (figure, axes):
        for ax, panel in zip(axes, panels, strict=True):
            _panel(ax, panel, numbers, y)
            if shade is not None:
                ax.axvspan(shade.low, shade.high, color="#EFEFEF", zorder=0, label=shade.label)
            ax.set_ylabel(y.label)
        _scales(axes[0], every, x, y)
        axes[-1].set_xlabel(x.label)
    return Plot(name, title, " ".join(_description(panel, x, y) for panel in panels), figure)


def curve_grid(
    name: str, title: str, panels: Sequence[tuple[Panel, Axis]], x: Axis, columns: int = 2
) -> Plot:
    """Like `curves`, in columns. Each panel has its own y axis, named only in the description."""
    numbers = _numbers([curve for panel, _ in panels for curve in panel.series])
    titles = [panel.title for panel, _ in panels]
    row_in = GRID_ROW_HEIGHT if 1 < columns < len(panels) else 0
    with titled_panels(titles, list(numbers), columns, row_in) as (figure, all_axes):
        for axes, (panel, y) in zip(all_axes, panels, strict=True):
            _panel(axes, panel, numbers, y)
            axes.set_xlabel(x.label)
            _scales(axes, panel.series, x, y)
    return Plot(name, title, " ".join(_description(panel, x, y) for panel, y in panels), figure)


def _description(panel: Panel, x: Axis, y: Axis) -> str:
    """The series of a panel in words."""
    title = [f"{panel.title}."] if panel.title else []
    return " ".join(title + [_words(curve, x, y) for curve in panel.series if len(curve.x)])


def _panel(axes: "Axes", panel: Panel, numbers: dict[str, int], y: Axis) -> None:
    """Draw the series of a panel."""
    count = max(numbers.values()) + 1
    sizes = np.linspace(min(LARGEST_MARKER_PT, MARKER_PT + 1.5 * count), MARKER_PT, count)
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
            if not curve.hollow or last < 0:
                last += 1
            numbers[curve.name] = last
    refuse_too_many(list(numbers))
    return numbers


def _curve(
    axes: "Axes", curve: Curve, number: int, y: Axis, *, marker_pt: float, is_filled: bool
) -> None:
    scale = 100 if y.share else 1
    ink = colour(number)
    lows, values, highs = scale * np.array([bar_of(estimate) for estimate in curve.y]).T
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
        yerr=np.array([values - lows, highs - values]),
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
    elif y.logarithmic and all(estimate.value > 0 for curve in series for estimate in curve.y):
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
        values = [estimate.value for estimate in curve.y]
        telling = {0, values.index(min(values)), values.index(max(values)), len(points) - 1}
        points = [points[index] for index in sorted(telling)]
    description = "; ".join(
        f"{with_interval(value, share=y.share)} at {plain(at)}" for at, value in points
    )
    return f"{curve.name}, {y.label} by {x.label}: {description}."
