"""Plots: reproducible bytes, readable labels, and a description with the same numbers."""

import hashlib
import re
import subprocess
import sys
import xml.etree.ElementTree as ET
from dataclasses import replace
from functools import cache
from itertools import combinations
from math import inf
from typing import Any

import numpy as np
import pytest
from matplotlib.text import Text

from meshpacs_sim.figures.distribution_plot import Observed, cumulative_plot, lorenz_plot
from meshpacs_sim.figures.figure import Plot, styled_figure
from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, Shade, curves
from meshpacs_sim.figures.table_plots import Column, Marks, dot_plot
from meshpacs_sim.figures.tradeoff_plot import (
    FONT_PT,
    LabelledPoint,
    StrategyPoint,
    TradeoffPanel,
    label_points,
    tradeoff,
)
from meshpacs_sim.statistics.intervals import Estimate, proportion_of
from tests.costs import sampled

SVG = "{http://www.w3.org/2000/svg}"


def about(value: float) -> Estimate:
    return Estimate(value, value * 0.9, value * 1.1, 20)


def way(name: str, messages: float, hits: int, known: int = 0) -> StrategyPoint:
    found = proportion_of(hits, 100)
    return StrategyPoint(name, about(messages), found, proportion_of(max(hits, known), 100))


@cache
def test_upkeep_is_drawn_beside_the_cost_of_a_query_if_a_strategy_has_any() -> None:
    flood = way("flood", 160, 90)
    index = replace(way("index", 3, 90), upkeep=about(58_000))
    assert len(tradeoff([TradeoffPanel("", [flood])]).figure.axes) == 1
    _, bars = tradeoff([TradeoffPanel("", [flood, index])]).figure.axes
    assert [bar.get_width() for bar in bars.patches] == [0, 58_000]
    assert [text.get_text() for text in bars.texts][:3] == ["flood", "unknown", "index"]


def sample_tradeoff() -> Plot:
    ways = [way("everyone", 60_000, 100), way("32 walkers", 2_000, 20, 31), way("index", 2, 97)]
    return tradeoff([TradeoffPanel("Rare", ways), TradeoffPanel("Popular", ways[:2])])


@cache
def sample_curves(name: str = "sweep") -> Plot:
    rising = Curve("everyone", [1, 10, 100], [about(5), about(50), about(400)])
    band = Curve("walkers", list(range(1, 40)), [about(1 + x) for x in range(1, 40)])
    x, y = Axis("nodes", logarithmic=True), Axis("messages", logarithmic=True)
    return curves(name, "Messages", [Panel("", [rising, band])], x, y)


@cache
def sample_latencies() -> Plot:
    values = np.arange(1, 2_000) ** 2
    series = [Observed("everyone", values, 4_000), Observed("nobody", [], 10)]
    return cumulative_plot("latency", "Latency", [("", series)], "microseconds", logarithmic=True)


@cache
def sample_dot_plot() -> Plot:
    shares = [proportion_of(hits, 100) for hits in (10, 60)]
    known = Marks("rare: a holder known", [proportion_of(90, 100)] * 2, hollow=True)
    columns = [
        Column("found", [Marks("rare", shares), known, Marks("popular", shares[::-1])], share=True),
        Column("messages", [Marks("rare", [about(7), about(9_000)])]),
        Column("upkeep\nan hour", [Marks("", [about(0), about(3)])]),
    ]
    return dot_plot("rows", "Beside", ["flood", "index"], columns)


@cache
def sample_lorenz_plot() -> Plot:
    series = [("all", [5, 5, 5]), ("index", [0, 0, 9])]
    return lorenz_plot("load", "Load", [("", series)], "messages received")


@pytest.mark.release
@pytest.mark.expensive
def test_the_same_numbers_give_the_same_bytes_in_another_process() -> None:
    code = (
        "import hashlib, sys; sys.path[:0] = ['sim', '.'];"
        "import meshpacs_sim.figures.figure as sheet, meshpacs_sim.figures.tradeoff_plot;"
        "import meshpacs_sim.figures.line_plot, meshpacs_sim.figures.distribution_plot;"
        "assert 'matplotlib' not in sys.modules, 'drawing is loaded before it is wanted';"
        "import tests.sim.figures.test_plots as these;"
        "print(hashlib.sha256(these.sample_lorenz_plot().svg()).hexdigest())"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], check=True, capture_output=True, text=True
    )
    assert result.stdout.strip() == hashlib.sha256(sample_lorenz_plot().svg()).hexdigest()


@pytest.mark.expensive
@pytest.mark.parametrize(
    "draw", sampled([sample_curves, sample_latencies, sample_dot_plot, sample_lorenz_plot], every=4)
)
def test_the_same_numbers_give_the_same_bytes_twice(draw: Any) -> None:
    picture, other = draw(), draw.__wrapped__()  # drawn earlier, and drawn again
    assert picture.svg() == other.svg() == picture.svg()
    assert picture.png(50) == other.png(50)


def test_a_file_names_neither_a_date_nor_a_program() -> None:
    svg = sample_curves().svg().decode()
    assert "<dc:" in svg
    assert not re.search(r"<dc:(date|creator|source)", svg)
    assert b"Software" not in sample_curves().png(50)


def test_a_dot_plots_description_goes_row_by_row_and_zeros_are_written() -> None:
    result = sample_dot_plot().description
    assert result.startswith(
        "flood: found, rare 10.0 % (5.5 % to 17.4 %); found, rare: a holder known"
    )
    assert "index: found, rare 60.0 %" in result
    assert "upkeep an hour 0. index" in result
    axes = sample_dot_plot().figure.axes
    assert [text.get_text() for text in axes[2].texts] == ["0", "3"]
    assert [text.get_text() for text in axes[1].texts] == ["7", "9\N{NARROW NO-BREAK SPACE}000"]


def test_a_logarithmic_axis_can_begin_at_0() -> None:
    series = [Observed("digests", [0, 0, 2], 4), Observed("walkers", [30, 400_000], 4)]
    picture = cumulative_plot("latency", "Latency", [("", series)], "ms", logarithmic=True)
    (axes,) = picture.figure.axes
    zero, two, hundred = (axes.transData.transform((x, 0))[0] for x in (0, 2, 100))
    assert axes.get_xscale() == "symlog"
    assert zero < two < hundred < axes.transData.transform((400_000, 0))[0]


@pytest.mark.expensive
def test_ids_of_plots_in_one_page_are_unique() -> None:
    pictures = [
        sample_tradeoff(),
        sample_curves(),
        sample_curves("other"),
        sample_latencies(),
        sample_dot_plot(),
        sample_lorenz_plot(),
    ]
    seen: set[str] = set()
    for picture in pictures:
        element = ET.fromstring(picture.inline())
        names = [each.get("id") for each in element.iter() if each.get("id")]
        assert len(names) == len(set(names))
        assert not seen & set(map(str, names))
        seen.update(map(str, names))
        wanted = re.findall(r'(?:href="|url\()#([^")]+)', picture.inline())
        assert wanted
        assert set(wanted) <= set(map(str, names))


def test_an_inline_plot_has_a_role_and_a_label_and_styles_only_itself() -> None:
    element = ET.fromstring(sample_lorenz_plot().inline())
    assert element.get("role") == "img"
    assert "index: Gini 0.67" in str(element.get("aria-label"))
    assert element.get("width") is None
    (style,) = element.iter(f"{SVG}style")
    assert str(style.text).startswith("#load-figure_1 *{")


def test_names_are_never_taken_for_formulas_or_html() -> None:
    nasty = 'a $x_1$ & <b onload="x">--></b>'
    picture = tradeoff([TradeoffPanel(nasty, [way(nasty, 10, 50), way("$", 12, 60)])], title=nasty)
    element = ET.fromstring(picture.inline())
    assert nasty in str(element.get("aria-label"))
    assert not [each for each in element.iter() if each.tag in {f"{SVG}b", f"{SVG}script"}]


@pytest.mark.expensive
def test_descriptions_have_the_numbers_with_their_intervals() -> None:
    result = sample_tradeoff().description
    assert (
        "32 walkers: 20.0 % (13.3 % to 28.9 %) found at 2\u202f000 (1\u202f800 to 2\u202f200)"
        in result
    )
    assert "a holder known in 31.0 %" in result
    assert "everyone, messages by nodes: 5 (4.5 to 5.5) at 1;" in sample_curves().description
    assert (
        "everyone: 50.0 % of all; half of these by 1\u202f000\u202f000"
        in sample_latencies().description
    )
    assert "nobody: none." in sample_latencies().description
    assert "the busiest tenth has 100 %" in sample_lorenz_plot().description


def test_the_description_of_a_long_curve_has_its_first_lowest_highest_and_last_point() -> None:
    wave = [about(10 + abs(20 - x)) for x in range(60)]
    many = [Panel("", [Curve("a", list(range(60)), wave)])]
    result = curves("t", "T", many, Axis("x"), Axis("y")).description
    assert [f" at {x}" in result for x in (0, 20, 59, 30)] == [True, True, True, False]


def test_a_cumulative_curve_ends_at_the_share_of_successful_trials() -> None:
    picture = cumulative_plot("c", "C", [("", [Observed("half", [1, 2, 2, 9], 8)])], "hops")
    (line,) = picture.figure.axes[0].lines
    x, y = (np.asarray(line.get_data()[side]).tolist() for side in (0, 1))
    assert (x, y) == ([1, 1, 2, 9, 9], [0, 12.5, 37.5, 50, 50])


def test_long_curves_are_thinned_and_keep_their_ends() -> None:
    (line, *_) = sample_latencies().figure.axes[0].lines
    x = np.asarray(line.get_xdata())
    assert len(x) < 500
    assert (x[0], x[-1]) == (1, 1_999**2)


@pytest.mark.expensive
def test_zeros_and_unknown_ends_can_be_drawn() -> None:
    free = StrategyPoint(
        "free", Estimate(0, 0, 0, 9), Estimate(0.5, -inf, inf, 1), Estimate(0.5, 0, 1, 9)
    )
    assert (
        "free: 50.0 % (interval unknown) found at 0 messages"
        in tradeoff([TradeoffPanel("", [free])]).description
    )
    unknown = Curve("a", [1, 2], [Estimate(1, -inf, inf, 1), Estimate(2, 0, 3, 2)])
    single = Curve("b", [5], [about(3)])
    for logarithmic in (False, True):
        x, y = Axis("x", logarithmic=logarithmic), Axis("y", logarithmic=logarithmic)
        assert (
            "interval unknown" in curves("u", "U", [Panel("", [unknown, single])], x, y).description
        )
        assert curves("v", "V", [Panel("", [single])], x, y).svg()


def test_a_hollow_curve_has_the_colour_of_the_one_before_it() -> None:
    ones = [about(0.5), about(0.6)]
    series = [
        Curve("a", [1, 2], ones),
        Curve("b", [1, 2], ones, hollow=True),
        Curve("c", [1, 2], ones),
    ]
    shade = Shade(1, 1.2, "warm-up")
    picture = curves("s", "S", [Panel("", series)], Axis("x"), Axis("y", share=True), shade)
    inks = [
        line.get_color() for line in picture.figure.axes[0].lines if line.get_linestyle() != "None"
    ]
    assert inks[0] == inks[1] != inks[2]


def test_labels_cover_neither_points_nor_each_other() -> None:
    chance = np.random.default_rng(3)
    points = [
        LabelledPoint(
            float(10 ** chance.uniform(0, 5)), float(chance.uniform(0, 100)), f"way {n}", "#000"
        )
        for n in range(14)
    ]
    with styled_figure() as (figure, (axes,)):
        axes.set_xscale("log")
        axes.set_ylim(0, 100)
        axes.plot([point.x for point in points], [point.y for point in points], "o")
        label_points(axes, points)
        figure.draw_without_rendering()
        boxes = [Text.get_window_extent(each) for each in axes.texts]  # without the line
        assert len(boxes) == 14
        assert not [1 for one, other in combinations(boxes, 2) if one.overlaps(other)]
        marks = [axes.transData.transform((point.x, point.y)) for point in points]
        assert not [1 for box in boxes for mark in marks if box.contains(*mark)]
        assert {text.get_fontsize() for text in axes.texts} == {FONT_PT}
        assert figure.axes == [axes]


def test_labels_of_equal_points_do_not_cover_each_other() -> None:
    with styled_figure() as (figure, (axes,)):
        axes.plot([1, 2], [1, 2])
        label_points(
            axes, [LabelledPoint(1.5, 1.5, f"the {n}th of all", "#000") for n in range(10)]
        )
        figure.draw_without_rendering()
        boxes = [Text.get_window_extent(each) for each in axes.texts]  # without the line
        assert not [1 for one, other in combinations(boxes, 2) if one.overlaps(other)]


def test_a_series_looks_the_same_in_all_panels_and_a_long_legend_makes_the_figure_higher() -> None:
    names = [f"a way to search with a long name, number {n}" for n in range(12)]
    both = [Panel("one", [Curve(name, [1, 2], [about(1), about(2)]) for name in names])]
    both.append(Panel("other", both[0].series[3:5]))
    picture = curves("p", "P", both, Axis("x"), Axis("y"))
    inks = [
        dict(
            zip(labels, [bar.get_children()[0].properties()["color"] for bar in bars], strict=True)
        )
        for bars, labels in (axes.get_legend_handles_labels() for axes in picture.figure.axes)
    ]
    assert picture.figure.get_figheight() > 8
    assert [axes.get_title(loc="left") for axes in picture.figure.axes] == ["one", "other"]
    assert picture.description.startswith("one. a way")
    panels = [axes.get_position().height for axes in picture.figure.axes]
    assert min(panels) * picture.figure.get_figheight() > 1.8
    assert {name: inks[0][name] for name in inks[1]} == inks[1]
    assert (len(inks[0]), len(inks[1])) == (12, 2)


def test_lorenz_curves_have_two_panels_in_a_row() -> None:
    panels = [(f"mesh {n}", [("all", [1, 2, n])]) for n in range(3)]
    picture = lorenz_plot("l", "L", panels, "messages")
    assert len(picture.figure.axes) == 3
    assert "mesh 2. all: Gini" in picture.description
    one, other = (picture.figure.axes[n].get_position() for n in (0, 1))
    assert (one.y0, one.x0 < other.x0) == (pytest.approx(other.y0), True)


@pytest.mark.parametrize("count", [0, 41])
def test_plots_need_between_1_and_40_series(count: int) -> None:
    series = [Curve(str(n), [1], [about(1)]) for n in range(count)]
    with pytest.raises(ValueError, match=r"nothing to draw|at most 40 series"):
        curves("n", "N", [Panel("", series)], Axis("x"), Axis("y"))
