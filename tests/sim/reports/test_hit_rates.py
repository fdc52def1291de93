"""The plot `hit-rates` gives each swept key a role, and counts what it says."""

from collections.abc import Callable, Mapping, Sequence
from itertools import product
from typing import Any

import pytest

from meshpacs_sim.figures.figure import Plot
from meshpacs_sim.lab import Scenario
from meshpacs_sim.reports.hit_rates import hit_rate_plots
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.summaries import summary_of
from tests.sim.reports.sample_results import queries, run, tables

pytestmark = pytest.mark.expensive

BASE = Scenario.of({"fidelity": "kernel", "search": {"strategy": "ball", "ttl": 1}})


def grid(lists: Mapping[str, Sequence[Any]]) -> list[dict[str, Any]]:
    return [dict(zip(lists, values, strict=True)) for values in product(*lists.values())]


def by_ttl(scenario: Scenario) -> int:
    return int(10 ** getattr(scenario.search, "ttl", 2.5))


def plots(
    points: Sequence[Mapping[str, Any]],
    messages: Callable[[Scenario], int] = by_ttl,
    base: Scenario = BASE,
) -> list[Plot]:
    """The plots of made-up runs, in which TTL × copies of 8 queries succeed."""
    runs = []
    for values in points:
        scenario = base.vary(values)
        copies = scenario.content.copies[0]
        hits = [at < copies * getattr(scenario.search, "ttl", 8) for at in range(8)]
        rows = queries(8, messages=[messages(scenario)] * 8, retrievable=hits)
        made = tables(rows, sample_times=[(0, 10, 1, copies, copies)], totals={"contents": 1})
        runs.append((run(made, scenario), values))
    return [*hit_rate_plots([summary_of(group) for group in ResultFolder.of(runs).groups])]


def curves(axes: Any) -> dict[str, list[float]]:
    return {line.get_label(): [*line.get_xdata()] for line in axes.get_legend_handles_labels()[0]}


def test_the_ttl_runs_along_curves_of_the_second_key_in_panels_of_the_third():
    lists = {"search.strategy": ["ball", "ttl_flood"], "mesh.size": [20, 30], "search.ttl": [2, 1]}
    (plot,) = plots(grid(lists))
    assert plot.name == "hit-rates"
    assert [axes.get_title("left") for axes in plot.figure.axes] == ["size 20", "size 30"]
    for axes in plot.figure.axes:
        assert curves(axes) == {"ball": [10, 100], "ttl flood": [10, 100]}
        ticks = [tick.get_text() for tick in axes.get_xticklabels()]
        assert ticks == ["TTL 1\n10 messages", "TTL 2\n100 messages"]


def test_without_a_ttl_the_key_that_changes_the_messages_runs_along_the_curves():
    lists = {"content.zipf": [0.0, 1.0], "mesh.size": [20, 200]}
    (plot,) = plots(grid(lists), lambda scenario: scenario.mesh.size)
    assert curves(plot.figure.axes[0]) == {"zipf 0": [20, 200], "zipf 1": [20, 200]}


def test_keys_that_vary_together_share_their_curves():
    pairs = [{"mesh.size": 20, "content.zipf": 0.0}, {"mesh.size": 30, "content.zipf": 1.0}]
    (plot,) = plots([pair | {"search.ttl": ttl} for pair in pairs for ttl in (1, 2)])
    (axes,) = plot.figure.axes
    assert [*curves(axes)] == ["size 20, zipf 0", "size 30, zipf 1"]


def test_points_show_their_ttl_if_it_has_another_cost_on_each_curve():
    lists = {"search.ttl": [1, 2], "mesh.size": [20, 60]}
    (plot,) = plots(grid(lists), lambda scenario: scenario.mesh.size * by_ttl(scenario))
    assert [text.get_text() for text in plot.figure.axes[0].texts] == ["1", "2", "1", "2"]


def test_points_of_one_cost_stand_apart():
    (plot,) = plots(grid({"content.copies": [[1], [2]], "content.zipf": [0.0, 1.0]}))
    (axes,) = plot.figure.axes
    assert curves(axes) == {"zipf 0": [0, 1], "zipf 1": [0, 1]}
    assert axes.get_xlabel() == "copies; about 10 messages"


def test_a_search_without_a_ttl_is_a_named_point_beside_the_curves():
    searches = [{"strategy": "ball", "ttl": ttl} for ttl in (1, 2)] + [{"strategy": "everyone"}]
    (plot,) = plots(grid({"search": searches, "content.copies": [[1], [2]]}))
    (axes,) = plot.figure.axes
    assert curves(axes) == {"1 copy": [10, 100], "2 copies": [10, 100]}
    assert any(text.get_text().startswith("everyone") for text in axes.texts)


def test_strategies_with_one_ttl_each_are_named_by_their_strategy():
    searches = [{"strategy": "ball", "ttl": 1}, {"strategy": "ttl_flood", "ttl": 2}]
    (plot,) = plots(grid({"search": searches, "mesh.size": [20, 30]}))
    assert curves(plot.figure.axes[0]) == {"ball": [10, 10], "ttl flood": [100, 100]}


def test_strategies_that_share_their_ttls_get_a_curve_each():
    (plot,) = plots(grid({"search.strategy": ["ball", "ttl_flood"], "search.ttl": [1, 2]}))
    assert curves(plot.figure.axes[0]) == {"ball": [10, 100], "ttl flood": [10, 100]}


def test_no_panel_is_left_out():
    lists = {"search.ttl": [1, 2], "content.zipf": [0.0, 1.0], "mesh.size": range(20, 27)}
    drawn = plots(grid(lists))
    assert {it.name: len(it.figure.axes) for it in drawn} == {"hit-rates": 6, "hit-rates-2": 1}


HOP_OR_COPY = grid({"search.ttl": [1, 2, 3, 4], "content.copies": [[1], [2]]})


def test_the_plot_says_that_copies_are_not_counted_unless_they_have_a_cost():
    (plot,) = plots(HOP_OR_COPY)
    assert "copies is not counted" in " ".join(plot.figure.get_suptitle().split())
    assert "cheapest" not in plot.description


@pytest.mark.parametrize(
    ("cost", "winner", "prices"),
    [
        (50, "2 copies, ▸ TTL 2: 150", "0 to 9 900 messages"),
        (20_000, "1 copy, ▸ TTL 4", "9 900 or more, in this sweep"),
    ],
)
def test_the_cost_of_a_copy_moves_its_curve_and_decides_the_cheapest_point(cost, winner, prices):
    (plot,) = plots(HOP_OR_COPY, base=BASE.vary({"measure.copy_cost": cost}))
    drawn = curves(plot.figure.axes[0])
    assert drawn["2 copies"] == [messages + cost for messages in drawn["1 copy"]]
    words = " ".join(plot.description.split())
    assert winner in words
    assert f"wins if a copy costs, {prices}" in words
    assert words.count("not reached") == 2  # one copy finds half at most
