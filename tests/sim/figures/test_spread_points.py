"""Curves with the same points do not hide each other."""

import pytest

from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, curve_grid
from meshpacs_sim.statistics.intervals import Estimate


@pytest.mark.expensive
def test_equal_points_are_drawn_as_categories_and_described_at_their_true_place():
    values = [Estimate(0.5, 0.4, 0.6, 5)] * 2
    series = [Curve(name, [10, 100], values, labels=["TTL 1", "TTL 2"]) for name in "ab"]
    panels = [(Panel("", series), Axis("found", share=True))]
    plot = curve_grid("", "", panels, Axis("messages", logarithmic=True), columns=1)
    (axes,) = plot.figure.axes
    left, right = (each.lines[0].get_xdata()[0] for each in axes.containers)
    assert left < 0 < right
    assert [tick.get_text() for tick in axes.get_xticklabels()] == ["TTL 1\n(10)", "TTL 2\n(100)"]
    assert plot.description.count(" at 10;") == 2
