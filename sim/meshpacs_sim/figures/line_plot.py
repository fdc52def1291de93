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
            _scales(each, panel.series, x, y)
    return Plot(name, title, " ".join(words), figure)


def _panel(axes: "Axes", panel: Panel, numbers: dict[str, int], x: Axis, y: Axis) -> str:
    """Draw the series of a panel, and return a text description of them."""
    words = [f"{panel.title}."] if panel.title else []
    for curve in panel.series:
        if len(curve.x):
            _curve(axes, curve, numbers[curve.name], y)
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


def _curve(axes: "Axes", curve: Curve, number: int, y: Axis) -> None:
    scale, ink = 100 if y.share else 1, colour(number)
    lows, values, highs = scale * np.array([bar_of(each) for each in curve.y]).T
    if y.logarithmic:  # 0 is not on the axis
        lows = np.where(lows > 0, lows, np.minimum(min(values[values > 0], default=1.0), values))
    line = ":" if curve.hollow else dash(number)
    face = "white" if curve.hollow else ink
    if len(values) > FEW:
        axes.fill_between(curve.x, lows, highs, color=ink, alpha=0.18, linewidth=0)
        axes.plot(curve.x, values, color=ink, linestyle=line, label=curve.name)
        return
    axes.errorbar(
        curve.x,
        values,
        yerr=[values - lows, highs - values],
        color=ink,
        linestyle=line,
        marker=marker(number),
        markerfacecolor=face,
        markersize=9 if len(values) == 1 else 5.5,  # else a curve could cover a lone point
        elinewidth=1.0,
        capsize=2.5,
        linewidth=1.0 if curve.hollow else 1.7,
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
