"""The simulator's benchmark measures complete floods, and plots are reproducible."""

from pathlib import Path

import pytest

from benchmarks import simulator


@pytest.mark.expensive
def test_all_programs_send_the_calculated_number_of_messages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # More messages than a flood from each node has, so that each node is the origin again.
    monkeypatch.setattr(simulator, "ENOUGH", dict.fromkeys(simulator.ENOUGH, 15_000))
    graph = str(tmp_path / "graph")
    made = simulator.make_graph(graph, 50, 4, 1)
    result = simulator.measure_floods(graph, 50, list(simulator.ENOUGH), 2, 1)
    assert result["asks"] == [made["asks"]] == [2 * 100 - 49]
    assert {len(rates) for rates in result["rates"].values()} == {2}
    assert all(rate > 0 for rates in result["rates"].values() for rate in rates)


def test_each_run_of_the_engines_scenario_has_a_time() -> None:
    assert len(simulator.measure_engines(12, 2, 1)["seconds"]) == 2


@pytest.mark.expensive
def test_the_same_figures_make_the_same_plot(tmp_path: Path) -> None:
    rates = {"rounds": (90.0, 110.0, 100.0), "events": (5.0, 6.0, 7.0), "heap": (0.5, 0.6, 0.7)}
    speeds = [simulator.Speed(size, rates, {}) for size in (1_000, 10_000)]
    for folder in ("one", "other"):
        simulator.draw(speeds, tmp_path / folder)
    one, other = ((tmp_path / folder / "sim-growth.svg") for folder in ("one", "other"))
    assert one.read_bytes() == other.read_bytes()
