"""Plots success against messages per query, and beside it the upkeep of each strategy."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import log10
from typing import TYPE_CHECKING, Any

from meshpacs_sim.figures.figure import (
    FAINT,
    Plot,
    bar_of,
    colour,
    logarithmic_axis,
    marker,
    percent,
    percent_axis,
    plain,
    refuse_too_many,
    styled_figure,
    with_interval,
)
from meshpacs_sim.statistics.intervals import CONFIDENCE, Estimate

if TYPE_CHECKING:
    from matplotlib.axes import Axes


TITLE = "Success and cost"

LOWEST_MESSAGES = 0.1
"""A logarithmic axis has no 0. Strategies with fewer messages per query, which have an index of
everything, are drawn here."""

MIN_BAR_ROWS = 8
"""The panel of upkeep has space for at least this many bars, so that few are not very thick."""

BAR_CHARACTERS = 36
"""Space for a name beside its number. A longer one keeps its end, which has the parameters."""


@dataclass(frozen=True, slots=True)
class StrategyPoint:
    """Success and cost of one strategy."""

    name: str
    messages: Estimate
    """Messages per query."""
    retrievable: Estimate
    """Share of queries that found a copy online."""
    discovered: Estimate
    """Share of queries that discovered a holder, online or not."""
    upkeep: Estimate | None = None
    """Bytes per node and hour between queries; None if unknown."""


@dataclass(frozen=True, slots=True)
class TradeoffPanel:
    """All strategies under the same conditions."""

    title: str
    strategies: Sequence[StrategyPoint]


def tradeoff(
    panels: Sequence[TradeoffPanel],
    name: str = "tradeoff",
    title: str = TITLE,
    confidence: float = CONFIDENCE,
) -> Plot:
    """Plot the share of successful queries against messages per query, on a logarithmic axis.

    A strategy has the same colour and marker in every panel. If it discovered more holders than
    were online, a hollow marker above shows them. An index makes queries cheap at the cost of
    upkeep, so bars beside each panel show that, unless no strategy has any.

    Raises:
        ValueError: there is nothing to draw, or too much.
    """
    refuse_too_many(panels)
    names = list(dict.fromkeys(strategy.name for panel in panels for strategy in panel.strategies))
    refuse_too_many(names)
    offline = any(_only_offline(strategy) for panel in panels for strategy in panel.strategies)
    height = 0.6 + 3.6 * len(panels)
    most = max(
        (it.upkeep.value for panel in panels for it in panel.strategies if it.upkeep), default=0
    )
    widths = [3, 2] if most else [1]
    with styled_figure(
        len(panels), len(widths), height_in=height, sharex="col", width_ratios=widths
    ) as (figure, all_axes):
        axes = all_axes[:: len(widths)]
        if most:
            for ax, panel in zip(all_axes[1::2], panels, strict=True):
                _upkeep_bars(ax, panel, names, most)
            all_axes[-1].set_xlabel("upkeep: bytes per node and hour")
        axes[0].set_xscale("log")
        axes[0].set_xlim(*_range(panels))
        logarithmic_axis(axes[0].xaxis)
        labellers = [_points(ax, panel, names) for ax, panel in zip(axes, panels, strict=True)]
        axes[-1].set_xlabel("messages per query, sent by all nodes together (logarithmic)")
        legend = _legend(confidence, offline=offline, upkeep=bool(most))
        figure.suptitle(legend, x=0.01, ha="left", fontsize=8.5, color=FAINT)
        # Labels come last, because titles and axes change the position of the panels.
        for add_labels in labellers:
            add_labels()
    description = " ".join(_words(panel, len(panels) > 1) for panel in panels)
    return Plot(name, title, description, figure)


def _legend(confidence: float, *, offline: bool, upkeep: bool) -> str:
    text = "Higher: more is found. Left: cheaper queries."
    text += f" Error bars: {100 * confidence:g} % confidence."
    where = "is shown on the right" if upkeep else "is not included"
    text += f"\nUpkeep between queries, such as pings and indexes, {where}."
    if offline:
        text += "\nHollow: a holder was found, but none that was online."
    return text


def _only_offline(strategy: StrategyPoint) -> bool:
    return strategy.discovered.value > strategy.retrievable.value


def _points(axes: "Axes", panel: TradeoffPanel, names: Sequence[str]) -> Callable[[], None]:
    """Draw the marks of a panel; returns a function that labels them."""
    axes.set(title=panel.title, ylim=(-4, 106), ylabel="queries that found a copy online")
    percent_axis(axes.yaxis)
    points = []
    bars = []
    for strategy in panel.strategies:
        index = names.index(strategy.name)
        look: Any = {"color": colour(index), "marker": marker(index)}
        left, x, right = bar_of(strategy.messages, LOWEST_MESSAGES)
        low, y, high = (100 * share for share in bar_of(strategy.retrievable, 0, 1))
        up = [[y - low], [high - y]]
        across = [[x - left], [right - x]]
        axes.errorbar(x, y, up, across, ls="", elinewidth=1.2, capsize=2.5, zorder=3, **look)
        points.append(LabelledPoint(x, y, strategy.name, colour(index)))
        bars += [(x * 0.98, low, x * 1.02, high), (left, y - 0.5, right, y + 0.5)]
        if _only_offline(strategy):
            top = 100 * strategy.discovered.value
            axes.plot([x, x], [y, top], ":", markerfacecolor="white", markevery=[1], lw=0.8, **look)
            bars += [(x * 0.98, y, x * 1.02, top), (x * 0.93, top - 2, x * 1.07, top + 2)]
    return lambda: label_points(axes, points, bars)


def _upkeep_bars(axes: "Axes", panel: TradeoffPanel, names: Sequence[str], most: float) -> None:
    """Draw a bar for each strategy in its colour, with its name and its number."""
    rows = max(MIN_BAR_ROWS, len(panel.strategies))
    axes.set(xlim=(0, most), ylim=(rows - 0.5, -0.5), xticks=[], yticks=[])
    for row, strategy in enumerate(panel.strategies):
        value = strategy.upkeep.value if strategy.upkeep else 0
        axes.barh(row, value, color=colour(names.index(strategy.name)), alpha=0.35)
        number = plain(float(f"{value:.3g}")) if strategy.upkeep else "unknown"
        name = strategy.name
        name = name if len(name) <= BAR_CHARACTERS else f"…{name[1 - BAR_CHARACTERS :]}"
        for x, side, text in ((0.02, "left", name), (0.98, "right", number)):
            axes.text(x * most, row, text, ha=side, va="center", fontsize=7.5, clip_on=True)


def _range(panels: Sequence[TradeoffPanel]) -> tuple[float, float]:
    """Limits of the axis: the outermost error bars, and space for labels."""
    bars = [
        bar_of(strategy.messages, LOWEST_MESSAGES)
        for panel in panels
        for strategy in panel.strategies
    ]
    low, high = min(bar[0] for bar in bars), max(bar[2] for bar in bars)
    margin = 10 ** (0.25 + 0.1 * log10(high / low))
    return low / margin, high * margin


def _words(panel: TradeoffPanel, titled: bool) -> str:
    strategies = [
        f"{strategy.name}: {with_interval(strategy.retrievable, share=True)} found at"
        f" {with_interval(strategy.messages)} messages"
        + (f", {with_interval(strategy.upkeep)} bytes of upkeep" if strategy.upkeep else "")
        + (
            f", a holder known in {percent(strategy.discovered.value)}"
            if _only_offline(strategy)
            else ""
        )
        for strategy in panel.strategies
    ]
    head = f"{panel.title}. " if titled else ""
    return head + "; ".join(strategies) + "."


# Labels beside points, where they cover neither a point nor another label.

DIRECTIONS = ((1, 0), (-1, 0), (0, 1), (0, -1), (1, 1), (1, -1), (-1, 1), (-1, -1))
"""The directions in which a label may lie from its point, the best first."""

DISTANCES_PT = (8.0, 14.0, 22.0, 34.0, 48.0)
"""The distances to try from the centre of a point to its label, in typographic points."""

MARKER_RADIUS_PT = 4.5

FONT_PT = 8.5

CROSSING_COST = 20.0
"""The penalty if the line from a point to its label crosses something, in square points.

It is added for each of the line's `STEPS` sample positions that is covered. Nobody has measured
better values.
"""

STEPS = 12


@dataclass(frozen=True, slots=True)
class LabelledPoint:
    """A point in the units of the axes, with its label."""

    x: float
    y: float
    name: str
    colour: str


@dataclass(frozen=True, slots=True)
class Box:
    """A rectangle in the figure, in pixels."""

    left: float
    low: float
    right: float
    high: float

    def common(self, other: "Box") -> float:
        """Area of the intersection with another box."""
        wide = min(self.right, other.right) - max(self.left, other.left)
        tall = min(self.high, other.high) - max(self.low, other.low)
        return max(0.0, wide) * max(0.0, tall)

    def holds(self, x: float, y: float) -> bool:
        """Whether a point lies inside."""
        return self.left < x < self.right and self.low < y < self.high

    @property
    def area(self) -> float:
        return (self.right - self.left) * (self.high - self.low)


def label_points(
    axes: "Axes",
    points: Sequence[LabelledPoint],
    bars: Sequence[tuple[float, float, float, float]] = (),
    directions: Sequence[tuple[int, int]] = DIRECTIONS,
) -> None:
    """Write each point's name beside it.

    Labels are placed in turn, each where it covers least: points, other labels, `bars` (left, low,
    right, high in the units of the axes), and the outside of the panel. A thin line connects a
    distant label with its point. The result does not depend on chance.
    """
    from matplotlib.backends.backend_agg import FigureCanvasAgg

    figure = axes.get_figure(root=True)
    assert figure is not None
    canvas: Any = FigureCanvasAgg(figure)
    canvas.draw()  # computes the position of the panel
    renderer = canvas.get_renderer()
    pixels_per_point = figure.dpi / 72
    panel = axes.get_window_extent(renderer)
    frame = Box(panel.x0, panel.y0, panel.x1, panel.y1)

    def to_pixels(x: float, y: float) -> tuple[float, float]:
        across, up = axes.transData.transform((x, y))
        return float(across), float(up)

    occupied = [
        Box(*to_pixels(left, low), *to_pixels(right, high)) for left, low, right, high in bars
    ]
    marks = [to_pixels(point.x, point.y) for point in points]
    mark = MARKER_RADIUS_PT * pixels_per_point
    occupied += [Box(x - mark, y - mark, x + mark, y + mark) for x, y in marks]
    for point, middle in zip(points, marks, strict=True):
        note = axes.text(point.x, point.y, point.name, fontsize=FONT_PT)
        size = note.get_window_extent(renderer)
        note.remove()
        right, up, distance, box = _best_place(
            middle, (size.width, size.height), occupied, frame, pixels_per_point, directions
        )
        occupied.append(box)
        line = {
            "arrowstyle": "-",
            "color": point.colour,
            "linewidth": 0.7,
            "shrinkB": MARKER_RADIUS_PT,
        }
        written = axes.annotate(
            point.name,
            (point.x, point.y),
            (right * distance, up * distance),
            textcoords="offset points",
            ha=("right", "center", "left")[right + 1],
            va=("top", "center", "bottom")[up + 1],
            fontsize=FONT_PT,
            arrowprops=line if distance > DISTANCES_PT[1] else None,
        )
        written.set_in_layout(False)  # keeps the panel at its position


def _best_place(
    middle: tuple[float, float],
    size: tuple[float, float],
    occupied: Sequence[Box],
    frame: Box,
    pixels_per_point: float,
    directions: Sequence[tuple[int, int]],
) -> tuple[int, int, float, Box]:
    """Direction, distance and box of the cheapest place for a label; the first one wins a tie."""
    places = []
    for distance in DISTANCES_PT:
        for right, up in directions:
            left = middle[0] + right * distance * pixels_per_point - size[0] * (1 - right) / 2
            low = middle[1] + up * distance * pixels_per_point - size[1] * (1 - up) / 2
            box = Box(left, low, left + size[0], low + size[1])
            covered = sum(box.common(other) for other in occupied)
            outside = box.area - box.common(frame)
            cost = (
                covered
                + 4 * outside
                + pixels_per_point * pixels_per_point * _crossing_cost(middle, box, occupied)
            )
            places.append((cost, right, up, distance, box))
    return min(places, key=lambda place: place[0])[1:]


def _crossing_cost(middle: tuple[float, float], box: Box, occupied: Sequence[Box]) -> float:
    """The penalty for everything that the line from a point to its label crosses."""
    end = ((box.left + box.right) / 2, (box.low + box.high) / 2)
    cost = 0.0
    for step in range(1, STEPS):
        x, y = (
            start + (stop - start) * step / STEPS for start, stop in zip(middle, end, strict=True)
        )
        if not box.holds(x, y) and any(
            other.holds(x, y) and not other.holds(*middle) for other in occupied
        ):
            cost += CROSSING_COST
    return cost
