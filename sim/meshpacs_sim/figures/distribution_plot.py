"""Plots of distributions: cumulative distribution functions and Lorenz curves."""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from meshpacs_sim.figures.figure import (
    FAINT,
    Plot,
    colour,
    dash,
    logarithmic_axis,
    percent,
    percent_axis,
    plain,
    refuse_too_many,
    titled_panels,
)
from meshpacs_sim.statistics.intervals import Floats, Numbers, floats, gini_of, lorenz_of

STEPS = 400
"""Maximum number of points of one curve. More would not be visible, and would bloat the page."""


@dataclass(frozen=True, slots=True)
class Observed:
    """The values of one series."""

    name: str
    values: Numbers
    """The observed values. A trial without a result has no entry."""
    tries: int
    """The number of all trials. The curve ends at the share of trials that gave a value."""


Panels = Sequence[tuple[str, Sequence[Observed]]]
"""The title and the series of each panel. Series of the same name look alike in all panels."""


def cumulative_plot(
    name: str, title: str, panels: Panels, label: str, *, logarithmic: bool = False
) -> Plot:
    """Draw cumulative distributions: the share of all trials whose value is at most x.

    The panels are stacked vertically.

    Raises:
        ValueError: there is nothing to draw, or too much.
    """
    panels = [(head, [sample for sample in series if sample.tries]) for head, series in panels]
    names = list(dict.fromkeys(sample.name for _, series in panels for sample in series))
    refuse_too_many(names)
    filled = [sample.values for _, series in panels for sample in series if len(sample.values)]
    end = max((float(np.max(values)) for values in filled), default=1.0)
    with titled_panels([head for head, _ in panels], names, sharex=True) as (figure, axes):
        for ax, (_, series) in zip(axes, panels, strict=True):
            for observed in series:
                x, y = _steps(observed, end)
                number = names.index(observed.name)
                look = {"color": colour(number), "linestyle": dash(number)}
                ax.step(x, 100 * y, where="post", label=observed.name, **look)
            ax.set_ylim(0, 102)
            percent_axis(ax.yaxis)
            ax.set_ylabel("share of all queries")
        if logarithmic and end > 0:
            least = min(float(np.min(values)) for values in filled)
            if least > 0:
                axes[0].set_xscale("log")
            else:  # 0 needs a place on the axis, too
                every = np.concatenate([floats(values) for values in filled])
                above = float(every[every > 0].min())
                axes[0].set_xscale("symlog", linthresh=above, linscale=ZERO_DISTANCE)
                axes[0].set_xlim(left=0)
            logarithmic_axis(axes[0].xaxis)
        else:
            axes[0].set_xlim(left=0)
        axes[-1].set_xlabel(label)
    description = " ".join(
        (f"{head}. " if head else "") + " ".join(map(_words, series)) for head, series in panels
    )
    return Plot(name, title, f"{label}. {description}", figure)


ZERO_DISTANCE = 0.3
"""Distance from 0 to the smallest other value on a logarithmic axis that begins at 0, in powers of
ten."""


def lorenz_plot(
    name: str,
    title: str,
    panels: Sequence[tuple[str, Sequence[tuple[str, Numbers]]]],
    label: str,
) -> Plot:
    """Draw Lorenz curves: the share of the total load that the least loaded nodes carry.

    Each row has two panels. Each series is a name and the load of each node.

    Raises:
        ValueError: there is nothing to draw, or too much.
    """
    panels = [(head, [curve for curve in series if len(curve[1])]) for head, series in panels]
    names = list(dict.fromkeys(label for _, series in panels for label, _ in series))
    refuse_too_many(names)
    columns, row_in = (2, 3.7) if panels[1:] else (1, 4.6)
    with titled_panels([head for head, _ in panels], [EVEN, *names], columns, row_in) as (
        figure,
        axes,
    ):
        for ax, (_, series) in zip(axes, panels, strict=True):
            ax.plot([0, 100], [0, 100], color=FAINT, linewidth=1, label=EVEN)
            for series_name, shares in series:
                number = names.index(series_name)
                nodes, cumulative = lorenz_of(shares)
                kept = _drawn_indexes(len(nodes))
                look = {"color": colour(number), "linestyle": dash(number)}
                ax.plot(100 * nodes[kept], 100 * cumulative[kept], label=series_name, **look)
            ax.set(xlim=(0, 100), ylim=(0, 100), aspect="equal")
            percent_axis(ax.xaxis)
            percent_axis(ax.yaxis)
            ax.set(xlabel="nodes, the least loaded first", ylabel=label)
    description = " ".join(
        (f"{head}. " if head else "") + " ".join(_lorenz_words(*curve) for curve in series)
        for head, series in panels
    )
    return Plot(name, title, description, figure)


EVEN = "equal load"
"""Label of the diagonal."""


def _lorenz_words(name: str, shares: Numbers) -> str:
    gini = plain(gini_of(shares), 2)
    return f"{name}: Gini {gini}, the busiest tenth has {percent(_busiest_tenth(shares))}."


def _busiest_tenth(shares: Numbers) -> float:
    """The share of the total load that the busiest tenth of the nodes (at least one) carries."""
    rising = np.sort(np.asarray(shares, np.float64))
    total = float(rising.sum())
    return float(rising[-max(1, len(rising) // 10) :].sum()) / total if total else 0.0


def _steps(observed: Observed, end: float) -> tuple[Floats, Floats]:
    """The points of a cumulative distribution, with a flat end up to `end`."""
    values = np.sort(np.asarray(observed.values, np.float64))
    if not len(values):
        return np.zeros(1), np.zeros(1)
    x, last = np.unique(values, return_index=True)
    y = np.append(last[1:], len(values)) / observed.tries
    kept = _drawn_indexes(len(x))
    return (
        np.concatenate((x[:1], x[kept], [end])),
        np.concatenate(([0.0], y[kept], y[-1:])),
    )


def _drawn_indexes(count: int) -> "np.typing.NDArray[np.int64]":
    """Indexes of the points to draw, always including the first and the last."""
    return np.unique(np.arange(STEPS, dtype=np.int64) * (count - 1) // (STEPS - 1))


def _words(observed: Observed) -> str:
    values = np.sort(np.asarray(observed.values, np.float64))
    if not len(values):
        return f"{observed.name}: none."
    half = plain(values[(len(values) - 1) // 2])
    most = plain(values[-1])
    share = percent(len(values) / observed.tries)
    return f"{observed.name}: {share} of all; half of these by {half}, the last at {most}."
