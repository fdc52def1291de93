"""Curves with the same points do not hide each other."""

from typing import Any

import pytest

from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, curve_grid
from meshpacs_sim.statistics.intervals import Estimate


@pytest.mark.expensive
def test_many_equal_points_are_drawn_as_categories_and_described_at_their_true_place():
    values = [Estimate(0.5, 0.4, 0.6, 5)] * 2
    series = [Curve(name, [10, 100], values, labels=["TTL 1", "TTL 2"]) for name in "abc"]
    panels = [(Panel("", series), Axis("found", share=True))]
    plot = curve_grid("", "", panels, Axis("messages", logarithmic=True), columns=1)
    (axes,) = plot.figure.axes
    left, _, right = (each.lines[0].get_xdata()[0] for each in axes.containers)
    assert left < 0 < right
    assert [tick.get_text() for tick in axes.get_xticklabels()] == ["TTL 1\n(10)", "TTL 2\n(100)"]
    assert plot.description.count(" at 10;") == 3


def drawn(costs: dict[str, dict[str, float]]) -> Any:
    """The axes of a panel with a curve for each name, and a point for each label and cost."""
    found = Estimate(0.5, 0.4, 0.6, 5)
    series = [
        Curve(name, [*points.values()], [found] * len(points), labels=[*points])
        for name, points in costs.items()
    ]
    panels = [(Panel("", series), Axis("found", share=True))]
    plot = curve_grid("", "", panels, Axis("cost", logarithmic=True, unit="messages"), columns=1)
    (axes,) = plot.figure.axes
    assert axes.get_xscale() == "log"
    for container, points in zip(axes.containers, costs.values(), strict=True):
        assert list(container.lines[0].get_xdata()) == [*points.values()]
    return axes


@pytest.mark.expensive
def test_two_curves_and_a_lone_point_are_drawn_at_their_costs_with_their_values():
    flood = {"TTL 1": 10.0, "TTL 2": 100.0}
    axes = drawn({"a": flood, "b": flood, "c": {"default": 90.0}})
    ticks = [tick.get_text() for tick in axes.get_xticklabels()]
    assert ticks == ["TTL 1\n10 messages", "TTL 2\n100 messages"]
    texts = sorted(text.get_text() for text in axes.texts)
    assert texts == [*["50.0 %"] * 4, "default: 50.0 %\n90 messages"]


@pytest.mark.expensive
def test_a_label_at_two_costs_gives_curves_on_a_common_axis():
    sparse = {"TTL 1": 10.0, "TTL 2": 40.0}
    dense = {"TTL 1": 30.0, "TTL 2": 300.0}
    axes = drawn({"a": sparse, "b": sparse, "c": sparse, "d": dense})
    assert not any("TTL" in tick.get_text() for tick in axes.get_xticklabels())
    assert [text.get_text() for text in axes.texts] == ["TTL 1", "TTL 1", "TTL 2", "TTL 2"]


@pytest.mark.expensive
def test_labels_that_would_overlap_below_the_axis_stand_at_their_points():
    axes = drawn({"a": {"TTL 1": 10.0, "TTL 2": 900.0, "TTL 3": 1000.0}})
    assert [text.get_text() for text in axes.texts] == ["TTL 1", "TTL 2", "TTL 3"]


@pytest.mark.expensive
def test_a_label_does_not_stand_above_an_unlabelled_point():
    sparse = {"TTL 1": 10.0, "TTL 2": 40.0}
    dense = {"TTL 1": 20.0, "TTL 2": 300.0}
    axes = drawn({"a": sparse, "b": dense, "c": {"default": 41.0}, "d": {"default": 90.0}})
    is_above = {text.xy[0]: text.xy[1] > 50 for text in axes.texts}
    assert is_above == {10: True, 20: True, 40: False, 300: True}
