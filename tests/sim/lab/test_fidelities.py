"""The kernel and the engine can share a figure: they simulate the same mesh, and count alike."""

from collections import Counter
from statistics import fmean

import pytest

from meshpacs_sim.lab import Run, run
from meshpacs_sim.lab.grid import Grid

pytestmark = pytest.mark.expensive

SMALL = {"mesh.size": 24, "copies.studies_a_day": 2, "measure.queries": 24}
PINGS = {"mesh.ping_s": 3_600}


def both(values: dict[str, object]) -> tuple[Run, Run]:
    """A small form of the README's example, in the kernel and in the engine."""
    scenario = Grid.load("search-cost").base.vary(SMALL | values)
    search = {"strategy": "ball", "ttl": 2}
    kernel = run(scenario.vary({"search": search}), quiet=True)
    engine = run(scenario.vary({"fidelity": "engine", "search": search} | PINGS), quiet=True)
    return kernel, engine


def column(finished: Run, name: str) -> list[int]:
    return finished.results.queries[name].to_pylist()


def search_messages(finished: Run) -> Counter[str]:
    rows = finished.results.messages.to_pylist()
    return Counter(
        {row["type"].lower(): row["messages"] for row in rows if row["purpose"] == "search"}
    )


def test_on_the_same_links_both_send_the_same_messages_and_find_the_same_studies() -> None:
    kernel, engine = both(
        {
            "copies.strategy": "none",
            "mesh.topology": {"kind": "regular", "degree": 4},
            "roads": {"model": "constant"},
            "churn.begins": 65,  # at 17:00, so that clinics close during the searches
        }
    )
    for name in ("asked_us", "origin", "content", "copies_up", "retrievable", "messages"):
        assert column(kernel, name) == column(engine, name), name
    assert set(column(kernel, "retrievable")) == {True, False}
    assert set(column(kernel, "copies_up")) == {0, 1}
    assert search_messages(kernel) == search_messages(engine)
    assert search_messages(engine).total() == sum(column(engine, "messages"))


def test_with_their_own_overlays_and_copies_both_meet_the_same_queries_at_a_similar_cost() -> None:
    # Each model draws its overlay by the same rules, so only means over seeds can agree.
    pairs = [both({"seed": seed}) for seed in range(1, 5)]
    for kernel, engine in pairs:
        for name in ("asked_us", "content"):
            assert column(kernel, name) == column(engine, name), name
    for name in ("messages", "copies"):
        of_kernel = fmean(value for kernel, _ in pairs for value in column(kernel, name))
        of_engine = fmean(value for _, engine in pairs for value in column(engine, name))
        assert of_kernel == pytest.approx(of_engine, rel=0.05), name


def test_the_readmes_points_differ_only_in_model_search_and_policy() -> None:
    grid = Grid.load("search-cost")
    base = grid.base.vary(PINGS).tree
    for point in grid.points:
        tree = point.scenario.vary({"copies.strategy": "meshpacs"} | PINGS).tree
        differing = {key for key, value in base.items() if tree[key] != value}
        assert differing <= {"fidelity", "search", "seed"}
    assert len(grid.points) == 5 * len({repr(point.values) for point in grid.points})
