"""Line plots of values with intervals: over a swept parameter, the number of copies, or time."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import inf
from typing import TYPE_CHECKING

from meshpacs_sim.figures.figure import (
    FAINT,
    PANEL_HEIGHT,
    Plot,
    colour,
    dash,
    legend_below,
    legend_height,
    logarithmic_axis,
    marker,
    panels_height,
    percent_axis,
    plain,
    refuse_too_many,
    styled_figure,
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
    """Thin, dotted, with hollow markers, in the colour of the curve before it: a weaker form of the
    same measure."""


@dataclass(frozen=True, slots=True)
class Axis:
    """Label and scale of an axis."""

    label: str
    """The axis label, with the unit."""
    logarithmic: bool = False
    share: bool = False
    """Whether the values are shares of 1, written in per cent."""
    zoomed: bool = False
    """Whether an axis of shares has only the range of the values."""


@dataclass(frozen=True, slots=True)
class Shade:
    """A range of x with another meaning, such as a warm-up."""

    low: float
    high: float
    label: str


@dataclass(frozen=True, slots=True)
class Panel:
    """Series in one panel. Those with the same name look the same in all panels."""

    title: str
    series: Sequence[Curve]


def curves(
    name: str,
    title: str,
    panels: Sequence[Panel],
    x: Axis,
    y: Axis,
    shade: Shade | None = None,
) -> Plot:
    """Draw panels below each other, all with the same axes.

    Raises:
        ValueError: there is nothing to draw, or too much.
    """
    refuse_too_many(panels)
    every = [curve for panel in panels for curve in panel.series if len(curve.x)]
    refuse_too_many(list(dict.fromkeys(curve.name for curve in every)))
    numbers = _numbers(every)
    labels = [*numbers, *([shade.label] if shade else [])]
    height = panels_height(len(panels)) + legend_height(labels)
    with styled_figure(len(panels), 1, height_in=height, sharex=True, sharey=True) as (
        figure,
        axes,
    ):
        for each, panel in zip(axes, panels, strict=True):
            for curve in panel.series:
                if len(curve.x):
                    _curve(each, curve, numbers[curve.name], y)
            if panel.title:
                each.set_title(panel.title)
            if shade is not None:
                each.axvspan(shade.low, shade.high, color="#EFEFEF", zorder=0, label=shade.label)
            each.set_ylabel(y.label)
            each.tick_params(which="minor", color=FAINT)
        _scales(axes[0], every, x, y)
        axes[-1].set_xlabel(x.label)
        legend_below(figure, max(axes, key=lambda each: len(each.get_legend_handles_labels()[1])))
    description = " ".join(
        (f"{panel.title}. " if panel.title else "")
        + " ".join(_words(curve, x, y) for curve in panel.series if len(curve.x))
        for panel in panels
    )
    return Plot(name, title, description, figure)


def curve_grid(
    name: str, title: str, panels: Sequence[tuple[Panel, Axis]], x: Axis, columns: int = 2
) -> Plot:
    """Draw whole rows of panels in some columns. They have the same series, and each its own y
    axis, whose label is only in the description.

    Raises:
        ValueError: there is nothing to draw, or too much.
    """
    refuse_too_many(panels[0][0].series)
    numbers, rows = (
        _numbers([e for panel, _ in panels for e in panel.series]),
        len(panels) // columns,
    )
    height = max(PANEL_HEIGHT, GRID_ROW_HEIGHT * rows) + legend_height([*numbers])
    with styled_figure(rows, columns, height_in=height) as (figure, axes):
        for each, (panel, y) in zip(axes, panels, strict=True):
            for curve in panel.series:
                _curve(each, curve, numbers[curve.name], y)
            each.set_title(panel.title)
            each.set_xlabel(x.label)
            each.tick_params(which="minor", color=FAINT)
            _scales(each, panel.series, x, y)
        legend_below(figure, axes[0])
    words = (_words(curve, x, y) for panel, y in panels for curve in panel.series)
    return Plot(name, title, " ".join(words), figure)


def _numbers(series: Sequence[Curve]) -> dict[str, int]:
    """The number of each series for its colour and marker; a hollow one has that of the series
    before.
    """
    numbers: dict[str, int] = {}
    last = -1
    for curve in series:
        if curve.name not in numbers:
            last += not curve.hollow or last < 0
            numbers[curve.name] = last
    return numbers


def _curve(axes: "Axes", curve: Curve, number: int, y: Axis) -> None:
    scale, ink = 100 if y.share else 1, colour(number)
    values = [scale * each.value for each in curve.y]
    lows = [
        scale * each.low if each.low > -inf else v for each, v in zip(curve.y, values, strict=True)
    ]
    highs = [
        scale * each.high if each.high < inf else v for each, v in zip(curve.y, values, strict=True)
    ]
    if y.logarithmic:  # 0 is not on the axis
        least = min((value for value in values if value > 0), default=1.0)
        lows = [
            low if low > 0 else min(least, value) for low, value in zip(lows, values, strict=True)
        ]
    line = ":" if curve.hollow else dash(number)
    face = "white" if curve.hollow else ink
    if len(values) > FEW:
        axes.fill_between(curve.x, lows, highs, color=ink, alpha=0.18, linewidth=0)
        axes.plot(curve.x, values, color=ink, linestyle=line, label=curve.name)
        return
    down = [max(0.0, value - low) for value, low in zip(values, lows, strict=True)]
    up = [max(0.0, high - value) for value, high in zip(values, highs, strict=True)]
    axes.errorbar(
        curve.x,
        values,
        yerr=[down, up],
        color=ink,
        linestyle=line,
        marker=marker(number),
        markerfacecolor=face,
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
    """All points of a short series; of a long one the first, lowest, highest and last."""
    points = list(zip(curve.x, curve.y, strict=True))
    if len(points) > FEW:
        values = [each.value for each in curve.y]
        telling = {0, values.index(min(values)), values.index(max(values)), len(points) - 1}
        points = [points[index] for index in sorted(telling)]
    description = "; ".join(
        f"{with_interval(value, share=y.share)} at {plain(at)}" for at, value in points
    )
    return f"{curve.name}, {y.label} by {x.label}: {description}."
