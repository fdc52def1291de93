"""Churn, latencies, lines and adversaries of scenarios."""

from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import Run, Scenario, run
from meshpacs_sim.lab.run_inputs import RunInputs

pytestmark = pytest.mark.expensive

CHURN = {
    "mesh": {"size": 16, "topology": {"kind": "regular", "degree": 4}},
    "churn": {"model": "sessions", "up_hours": 0.05, "down_hours": 0.03},
    "content": {"contents": 6, "copies": [1, 4]},
    "measure": {"queries": 20, "batch": 1, "sample_s": 20.0},
}


def run_with(**more: Any) -> Run:
    return run(Scenario.of({**CHURN, **more}))


def test_both_fidelities_have_the_same_online_times_and_queries() -> None:
    engine, kernel = run_with(), run_with(fidelity="kernel")
    for name in ("asked_us", "origin", "content", "copies", "copies_up"):
        assert engine.results.queries[name].equals(kernel.results.queries[name]), name
    samples = min(len(engine.results.availability), len(kernel.results.availability))
    assert engine.results.availability.slice(0, samples).equals(
        kernel.results.availability.slice(0, samples)
    )
    up = engine.results.availability["nodes_up"].to_pylist()
    assert len(set(up)) > 1
    assert max(up) <= 16


def test_a_query_only_misses_copies_of_offline_holders() -> None:
    rows = run_with().results.queries.to_pylist()
    assert any(row["copies_up"] == 0 and not row["discovered"] for row in rows)
    for row in rows:
        if row["ended"] == "answered" and row["copies_up"] == row["copies"]:
            assert row["discovered"] or not row["complete"]


def test_a_query_is_lost_when_its_origin_goes_offline() -> None:
    short_sessions = {"model": "sessions", "up_hours": 0.0008, "down_hours": 0.0004}
    ended = run_with(churn=short_sessions).results.queries["ended"].to_pylist()
    assert {"answered", "lost"} <= set(ended)


@pytest.mark.parametrize(
    "churn",
    [
        {"model": "office_hours", "stay_on_percent": 0, "left_on_percent": 0, "begins": 3.0},
        {"model": "sessions", "up_hours": 0.02, "down_hours": 0.1},
        {"model": "recorded", "file": "record.csv"},
    ],
    ids=lambda churn: str(churn["model"]),
)
def test_a_scenario_can_select_every_churn_model(
    churn: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    lines = "".join(f"{node},0,{10_000_000 * (node + 1)}\n" for node in range(16))
    Path("record.csv").write_text(f"node,up_us,down_us\n{lines}", encoding="utf-8")
    results = run_with(churn=churn, fidelity="kernel").results
    up = results.availability["nodes_up"].to_pylist()
    if churn["model"] == "office_hours":
        assert up[0] == 0
        assert set(results.queries["ended"].to_pylist()) == {"nobody"}
    if churn["model"] == "recorded":
        assert up == [16, 14]


def test_an_own_overlay_reaches_every_node() -> None:
    mesh = {"size": 12, "overlay": "own"}
    steady = {"queries": 3, "warm_up_s": 130.0}
    rows = run(Scenario.of({"mesh": mesh, "measure": steady})).results.queries.to_pylist()
    assert all(row["reached"] == 11 and row["complete"] for row in rows)


def test_slow_lines_delay_answers() -> None:
    unlimited: dict[str, Any] = {}
    slow: dict[str, Any] = {"lines": [{"down_bps": 400_000, "up_bps": 100_000}]}
    tables = {"mesh": CHURN["mesh"], "measure": {"queries": 5}}
    first, second = (run(Scenario.of({**tables, "links": links})) for links in (unlimited, slow))
    for fast_us, slow_us in zip(
        first.results.queries["latency_us"].to_pylist(),
        second.results.queries["latency_us"].to_pylist(),
        strict=True,
    ):
        assert slow_us > fast_us + 50_000


@pytest.mark.parametrize("kind", ["drop", "lie"])
def test_queries_of_honest_members_find_all_copies_that_adversaries_do_not_hold(
    kind: str,
) -> None:
    tables = {"mesh": CHURN["mesh"], "content": {"contents": 4, "copies": [16]}}
    adversaries = {"kind": kind, "percent": 20}
    scenario = Scenario.of({**tables, "adversaries": adversaries, "measure": {"queries": 6}})
    rows = run(scenario).results.queries.to_pylist()
    assert all(row["discovered"] for row in rows)
    if kind == "drop":
        assert all(row["copies_found"] == 16 - 1 - 4 and not row["complete"] for row in rows)


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"links": {"loss_ppm": 5}}, "the table links, which takes fidelity"),
        ({"roads": {"model": "lognormal"}}, "roads.model that is neither uniform nor constant"),
        ({"adversaries": {"kind": "drop"}}, "the table adversaries"),
    ],
)
def test_tables_that_only_the_engine_supports_are_refused_with_the_kernel(
    more: dict[str, Any], message: str
) -> None:
    with pytest.raises(LocalFault, match=message):
        Scenario.of({"fidelity": "kernel", **more})


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"churn": {"model": "sessions", "lengths": "pareto"}}, "pareto shape is from 1.2"),
        (
            {"links": {"lines": [{"down_bps": -1}]}},
            "down_bps is wrong: expected a whole number >= 0",
        ),
        (
            {"links": {"lines": [{"sideways_bps": 1}]}},
            r"links.lines\[0\].sideways_bps is not known",
        ),
        ({"roads": {"low_us": 5, "model": "uniform", "high_us": 1}}, "high_us not below low_us"),
    ],
)
def test_impossible_parameters_of_models_are_refused(more: dict[str, Any], message: str) -> None:
    with pytest.raises(LocalFault, match=message):
        _ = RunInputs(Scenario.of(more)).churn
