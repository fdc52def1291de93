"""Plots in rows: a dot plot of several measures, and a heat map of the hours of a week."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from meshpacs_sim.figures.figure import (
    FAINT,
    INK,
    Plot,
    colour,
    legend_below,
    marker,
    percent,
    plain,
    refuse_too_many,
    styled_figure,
    with_interval,
)
from meshpacs_sim.statistics.intervals import Estimate

if TYPE_CHECKING:
    from matplotlib.axes import Axes


ROW_HEIGHT = 0.42
"""Height of one row of a dot plot, in inches."""

OTHER_HEIGHT = 1.2
"""Height of a dot plot's titles, axis and legend together, in inches."""

DIGITS = 2
"""Significant digits of the number beside a dot."""


@dataclass(frozen=True, slots=True)
class Marks:
    """A series of a dot plot, which has one mark in each row."""

    kind: str
    """Marks of one kind look alike in every column. Empty if the column has only one kind."""
    values: Sequence[Estimate]
    hollow: bool = False
    """Whether the marks show a weaker form of the measure.

    They are then drawn hollow and without error bars, in the colour of their kind.
    """


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a dot plot, which shows one measure."""

    title: str
    """The column's title: short, but it may have several lines."""
    marks: Sequence[Marks]
    share: bool = False
    """Whether the values are fractions of 1, which are written as percentages.

    Other values are on a logarithmic scale with their numbers beside them.
    """
    numbered: bool = False
    """Whether shares have their numbers beside them, too."""


def dot_plot(name: str, title: str, rows: Sequence[str], columns: Sequence[Column]) -> Plot:
    """Draw rows from the top down, and a column for each measure.

    Unlike points in a plane, equal values do not cover each other here.

    Raises:
        ValueError: there is nothing to draw, or too much.
    """
    refuse_too_many(rows)
    refuse_too_many(columns)
    full = [marks.kind for column in columns for marks in column.marks if not marks.hollow]
    kinds = list(dict.fromkeys(full))
    height = OTHER_HEIGHT + ROW_HEIGHT * len(rows)
    with styled_figure(1, len(columns), height_in=height, sharey=True) as (figure, axes):
        for ax, column in zip(axes, columns, strict=True):
            ax.set_title(column.title, fontsize=9)
            ax.tick_params(axis="y", length=0)
            if column.share:
                _shares(ax, column, kinds)
            else:
                _numbers(ax, column, kinds)
        axes[0].set_yticks(range(len(rows)), rows)
        axes[0].set_ylim(len(rows) - 0.5, -0.5)
        legend_below(figure, axes[0])
    description = " ".join(
        f"{row}: {'; '.join(_words(columns, at))}." for at, row in enumerate(rows)
    )
    return Plot(name, title, description, figure)


def _shares(axes: "Axes", column: Column, kinds: Sequence[str]) -> None:
    axes.set_xlim(-6, 106)
    axes.set_xticks([0, 50, 100], ["0 %", "50 %", "100 %"])
    place = 0
    for marks in column.marks:
        place = place if marks.hollow else kinds.index(marks.kind)
        for row, estimate in enumerate(marks.values):
            value = 100 * estimate.value
            y = row + _offset(place, kinds)
            ends = (max(0.0, estimate.low), min(1.0, estimate.high))
            reach = [[value - 100 * ends[0]], [100 * ends[1] - value]]
            axes.errorbar(
                value,
                y,
                xerr=None if marks.hollow else reach,
                fmt=marker(place),
                color=colour(place),
                markerfacecolor="white" if marks.hollow else colour(place),
                elinewidth=1.2,
                zorder=2 if marks.hollow else 3,
                label="" if row else marks.kind,
            )
            if column.numbered:
                is_left = value > 50
                axes.annotate(
                    percent(estimate.value),
                    (100 * ends[0 if is_left else 1], y),
                    (-5 if is_left else 5, 0),
                    textcoords="offset points",
                    ha="right" if is_left else "left",
                    va="center",
                    fontsize=7.5,
                )


def _numbers(axes: "Axes", column: Column, kinds: Sequence[str]) -> None:
    values = [estimate.value for marks in column.marks for estimate in marks.values]
    above = [value for value in values if value > 0] or [1.0]
    low, high = min(above) / 4, max(above)
    axes.set_xscale("log")
    # Numbers are written to the right of their marks.
    axes.set_xlim(low / 2, high * (high / low) ** 0.5 * 4)
    axes.set_xticks([])
    axes.minorticks_off()
    for marks in column.marks:
        place = kinds.index(marks.kind)
        label = marks.kind
        for row, estimate in enumerate(marks.values):
            x, y = max(estimate.value, low), row + _offset(place, kinds if marks.kind else [""])
            if estimate.value > 0:
                ink = colour(place) if marks.kind else INK
                axes.plot(x, y, marker(place), color=ink, label=label)
                label = ""
            axes.annotate(
                plain(float(f"{estimate.value:.{DIGITS}g}")),
                (x, y),
                (6 if estimate.value > 0 else 0, 0),
                textcoords="offset points",
                va="center",
                fontsize=7.5,
                color=INK if estimate.value > 0 else FAINT,
            )


def _offset(place: int, kinds: Sequence[str]) -> float:
    """Vertical offset of a mark, in rows, so that marks in one row do not cover each other."""
    several = sum(map(bool, kinds))
    return 0.5 * (place - (several - 1) / 2) / several if several > 1 and kinds[place] else 0.0


def _words(columns: Sequence[Column], row: int) -> Iterator[str]:
    for column in columns:
        measure = " ".join(column.title.split())
        for marks in column.marks:
            of = f", {marks.kind}" if marks.kind else ""
            yield f"{measure}{of} {with_interval(marks.values[row], share=column.share)}"


HEAT_ROW_HEIGHT = 0.26
"""Height of one row of a heat map, in inches."""

HEAT_OTHER_HEIGHT = 1.35
"""Height of a heat map without its rows, in inches."""

DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")

HOURS = 168

Row = tuple[str, Sequence[float | None]]
"""A row of a heat map: a name, and a share for each hour of the week (None without a value)."""


def week(name: str, title: str, rows: Sequence[Row], label: str, *, bad_is_low: bool) -> Plot:
    """Draw a heat map of shares by hour of the week. Bad values are dark, whether low or high.

    Raises:
        ValueError: there is nothing to draw, or too much, or a row has not 168 hours.
    """
    refuse_too_many(rows)
    if any(len(values) != HOURS for _, values in rows):
        raise ValueError(f"a row has {HOURS} hours")
    import numpy as np
    from matplotlib import colormaps

    height = HEAT_OTHER_HEIGHT + HEAT_ROW_HEIGHT * len(rows)
    shares = np.array(
        [[np.nan if value is None else 100 * min(1.0, value) for value in row] for _, row in rows]
    )
    colours = colormaps["cividis" if bad_is_low else "Blues"].with_extremes(bad="#FFFFFF")
    with styled_figure(height_in=height) as (figure, (axes,)):
        drawn = axes.pcolormesh(shares, cmap=colours, vmin=0, vmax=100)
        axes.grid(visible=False)
        axes.set_yticks(
            [row + 0.5 for row in range(len(rows))], [description for description, _ in rows]
        )
        axes.set_xticks([24 * day + 12 for day in range(7)], DAYS)
        axes.tick_params(length=0)
        for day in range(1, 7):
            axes.axvline(24 * day, color="white", linewidth=1.2)
        axes.invert_yaxis()
        bar = figure.colorbar(drawn, ax=axes, location="bottom", aspect=50, label=label)
        bar.set_ticks([0, 25, 50, 75, 100], labels=["0 %", "25 %", "50 %", "75 %", "100 %"])
    description = " ".join(_heat_words(row, bad_is_low=bad_is_low) for row in rows)
    return Plot(name, title, f"{label}. {description}", figure)


def _heat_words(row: Row, *, bad_is_low: bool) -> str:
    known = [(value, hour) for hour, value in enumerate(row[1]) if value is not None]
    if not known:
        return f"{row[0]}: nothing."
    low = min(known)
    high = max(known, key=lambda cell: (cell[0], -cell[1]))
    worst = low if bad_is_low else high
    when = f"{DAYS[worst[1] // 24]} {worst[1] % 24:02}:00"
    return f"{row[0]}: {percent(low[0])} to {percent(high[0])}, worst on {when}."
