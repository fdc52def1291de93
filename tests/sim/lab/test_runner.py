"""Runs: results agree with exact values, and can be written and loaded."""

from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.mesh.protocol.admission_control import BURST
from meshpacs_sim.graphs import graph
from meshpacs_sim.lab import Content, Measure, Mesh, Run, Scenario, load, run, runner
from meshpacs_sim.lab.results import Format
from meshpacs_sim.lab.run_folders import write_files
from meshpacs_sim.lab.run_inputs import RunInputs, weights
from meshpacs_sim.lab.topology import Regular
from meshpacs_sim.strategies.catalogue import AskBall, AskRings

pytestmark = pytest.mark.expensive

SMALL = Scenario(
    mesh=Mesh(16, Regular(4), pruning=False),
    content=Content(contents=8, copies=(1, 3)),
    measure=Measure(queries=12, sample_s=5.0),
)


def rows(finished: Run) -> list[dict[str, object]]:
    table: list[dict[str, object]] = finished.results.queries.to_pylist()
    return table


def test_a_query_to_everyone_finds_every_copy_for_the_exact_number_of_messages() -> None:
    finished = run(SMALL)
    cost = graph.everyone(RunInputs(SMALL).overlay.graph())
    for row in rows(finished):
        assert row["ended"] == "answered"
        assert (row["complete"], row["discovered"], row["retrievable"]) == (True,) * 3
        assert row["copies_found"] == row["copies"] == row["copies_up"]
        assert row["reached"] == 15
        assert row["coverage"] == 1.0
        assert row["duplicates"] == cost.repeats
    kinds = {each["type"]: each for each in finished.results.messages.to_pylist()}
    assert kinds["Ask"]["messages"] == 12 * cost.asks
    assert kinds["Closed"]["messages"] == 12 * cost.closeds
    searched = [each for each in kinds.values() if each["purpose"] == "search"]
    for column in ("messages", "bytes"):
        assert sum(each[column] for each in searched) == sum(row[column] for row in rows(finished))  # type: ignore[misc]
    totals_table = finished.results.totals.to_pydict()
    totals = dict(zip(totals_table["what"], totals_table["value"], strict=True))
    assert totals["could_tell"] == 0  # a hit is as long as a miss
    loads = finished.results.loads.to_pydict()
    assert (
        sum(loads["received"]) == sum(loads["sent"]) == sum(r["messages"] for r in rows(finished))
    )  # type: ignore[misc]


def test_the_load_of_relays_is_a_total_if_some_members_cannot_be_dialled() -> None:
    links = {"links.reachable_percent": 30, "links.punching_percent": 0}
    with pytest.raises(LocalFault, match="reachable_percent, which takes"):
        SMALL.vary(links)
    # Who is not reached because others forward nothing is asked directly.
    others = {"adversaries": {"kind": "drop", "percent": 50}, "mesh.overlay": "own"}
    table = run(SMALL.vary({**links, **others})).results.totals.to_pydict()
    totals = dict(zip(table["what"], table["value"], strict=True))
    assert 0 < totals["busiest_relay_connections"] <= totals["relayed_connections"]
    assert 0 < totals["busiest_relay_bytes"] <= totals["relayed_bytes"]


def test_relays_carry_only_the_links_of_nodes_at_which_punching_is_said_to_fail() -> None:
    routers = SMALL.vary({"links.reachable_percent": 30, "mesh.overlay": "own"})
    none, half = (run(routers.vary({"links.punching_percent": n})) for n in (0, 50.0))

    def relayed_bytes(finished: Run) -> float:
        table = finished.results.totals.to_pydict()
        return float(table["value"][table["what"].index("relayed_bytes")])

    assert relayed_bytes(none) > relayed_bytes(half) > relayed_bytes(run(routers)) == 0


@pytest.mark.parametrize("fidelity", ["engine", "kernel"])
def test_hole_punching_changes_nothing_without_routers(fidelity: str) -> None:
    plain = SMALL.vary({"fidelity": fidelity})
    finished = run(plain.vary({"links.punching_percent": 0}))
    assert rows(finished) == rows(run(plain))
    assert "links.punching_percent has no effect" in " ".join(runner.summary(finished))


def test_the_same_seed_gives_the_same_bytes() -> None:
    files = run(SMALL).results.files()
    assert run(SMALL).results.files() == files
    other = run(SMALL.vary({"seed": 2})).results.files()
    assert other["queries.parquet"] != files["queries.parquet"]


def test_all_strategies_get_the_same_queries_on_the_same_mesh() -> None:
    ball = SMALL.vary({"search": {"strategy": "ball", "ttl": 1}})
    for one, other in zip(rows(run(SMALL)), rows(run(ball)), strict=True):
        for column in ("asked_us", "origin", "content", "copies"):
            assert one[column] == other[column]
        assert other["reached"] == 4
        holders = set(RunInputs(SMALL).copies.of(int(str(one["content"]))).tolist())
        near = set(RunInputs(SMALL).overlay.graph().neighbours[int(str(one["origin"]))])
        assert other["copies_found"] == len(holders & near)
        assert other["discovered"] == bool(holders & near)
        assert other["hops"] == (1 if holders & near else -1)


def test_an_expanding_ring_ends_with_the_first_copy_and_costs_all_its_floods() -> None:
    rings = Scenario(
        mesh=SMALL.mesh, content=SMALL.content, measure=SMALL.measure, search=AskRings((1, 2, 8))
    )
    narrow = Scenario(
        mesh=SMALL.mesh, content=SMALL.content, measure=SMALL.measure, search=AskBall(1)
    )
    for ring, ball in zip(rows(run(rings)), rows(run(narrow)), strict=True):
        assert ring["discovered"]
        if ball["discovered"]:
            assert ring["messages"] == ball["messages"]
        else:
            assert int(str(ring["messages"])) > int(str(ball["messages"]))
            assert int(str(ring["latency_us"])) > int(str(ball["took_us"]))


def test_queries_over_the_rate_limit_are_refused() -> None:
    # All nodes but one have a copy, so this one sends all queries.
    all_but_one = {"content.contents": 1, "content.copies": [15], "measure.queries": 60}
    finished = rows(run(SMALL.vary({**all_but_one, "workload.queries_per_minute": 20_000})))
    assert {row["ended"] for row in finished[:BURST]} == {"answered"}
    refused = [row for row in finished if row["ended"] == "refused"]
    assert refused
    assert not any(row["discovered"] or row["messages"] for row in refused)


def test_by_default_the_engine_prunes_floods_and_finds_the_same_copies() -> None:
    again = SMALL.vary({"measure.queries": 60})
    full, pruned = (run(again.vary({"mesh.pruning": each})) for each in (False, Mesh().pruning))
    assert pruned.results.queries["copies_found"].equals(full.results.queries["copies_found"])
    messages = [sum(each.results.queries["messages"].to_pylist()) for each in (full, pruned)]
    assert messages[1] < 0.7 * messages[0]


def test_a_run_stops_when_its_result_is_precise_enough() -> None:
    values = {"measure.queries": 90, "measure.batch": 30, "measure.half_width": 0.05}
    finished = run(SMALL.vary({**values, "measure.of": "messages"}))
    assert 30 <= len(rows(finished)) < 90


def test_a_run_ends_after_its_duration_or_number_of_queries() -> None:
    short = list(
        RunInputs(SMALL.vary({"measure.queries": 1000, "measure.duration_s": 30.0})).queries()
    )
    long = list(RunInputs(SMALL.vary({"measure.queries": 1000})).queries())
    assert short == long[: len(short)]
    assert short[-1].when < 35_000_000 <= long[len(short)].when


def test_an_interrupted_run_has_the_results_until_then(tmp_path: Path) -> None:
    finished = run(SMALL, progress=interrupt_after(6))
    assert finished.manifest["interrupted"]
    assert (
        runner.summary(finished)[0] == f"interrupted: {len(rows(finished))} of 12 queries were sent"
    )
    assert 0 < len(rows(finished)) <= 6
    uninterrupted = {row["query"]: row["messages"] for row in rows(run(SMALL))}
    assert {row["query"]: row["messages"] for row in rows(finished)} == {
        number: uninterrupted[number] for number in range(len(rows(finished)))
    }
    write_files(finished.files(), tmp_path / "out")
    assert not runner.has_results(SMALL, tmp_path / "out")


def test_a_run_longer_than_its_churn_record_says_so(tmp_path: Path) -> None:
    file = tmp_path / "record.csv"
    for hours, warned in ((0.001, True), (1, False)):
        spans = "".join(f"{node},0,{round(hours * 3.6e9)}\n" for node in range(16))
        file.write_text("node,up_us,down_us\n" + spans)
        finished = run(SMALL.vary({"churn": {"model": "recorded", "file": str(file)}}))
        lines = runner.summary(finished)
        assert lines[0].startswith("warning: The churn record ends after 0.001 h") == warned


def test_round_trips_that_are_probably_milliseconds_are_named(tmp_path: Path) -> None:
    file = tmp_path / "round-trips"
    file.write_text("0 120.5 80\n120.5 0 90\n80 90 0\n")
    roads = {"model": "king", "file": str(file)}
    (warning,) = run(SMALL.vary({"roads": roads})).manifest["warnings"]
    assert warning.startswith("Half of the round trips in round-trips are below 0.09 ms.")
    assert run(SMALL.vary({"roads": {**roads, "unit": "ms"}})).manifest["warnings"] == []


def interrupt_after(queries: int) -> Callable[[int, int], None]:
    def progress(done: int, of: int) -> None:
        if done == queries:
            raise KeyboardInterrupt

    return progress


@pytest.mark.parametrize("form", ["parquet", "csv"])
def test_written_results_are_found_and_loaded(tmp_path: Path, form: Format) -> None:
    finished, folder = run(SMALL), tmp_path / "out"
    write_files(finished.files(form), folder)
    loaded = load(folder)
    assert loaded.scenario == SMALL
    assert loaded.manifest == finished.manifest
    assert loaded.results.queries.equals(finished.results.queries)
    assert loaded.results.loads.equals(finished.results.loads)
    assert runner.has_results(SMALL, folder)


def test_folders_with_other_results_or_files_are_refused(tmp_path: Path) -> None:
    write_files(run(SMALL).files(), tmp_path / "out")
    with pytest.raises(LocalFault, match=r"another scenario, .*: seed was 1, is 9\."):
        runner.has_results(SMALL.vary({"seed": 9}), tmp_path / "out")
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "thesis.tex").touch()
    with pytest.raises(LocalFault, match="no manifest"):
        runner.has_results(SMALL, tmp_path / "mine")


def test_the_manifest_has_the_commit_of_a_clone_of_meshpacs_only(tmp_path: Path) -> None:
    (tmp_path / ".git").mkdir()
    assert runner.commit_of(tmp_path) == ""
    assert run(SMALL.vary({"measure.queries": 1})).manifest["code"] == runner.program_version()


def test_weights_follow_zipfs_law() -> None:
    assert weights(3, 0) == [1, 1, 1]
    first, second, third, *_ = weights(100, 1.0)
    assert (first, second, third) == (1 << 32, 1 << 31, round((1 << 32) / 3))


def test_the_origin_of_a_query_has_no_copy_unless_all_nodes_have() -> None:
    inputs = RunInputs(SMALL.vary({"content.copies": [15, 16]}))
    online = np.ones(16, bool)
    for query in inputs.queries():
        holders = inputs.copies.of(query.content)
        assert (inputs.origin_of(query, online) in holders) == (len(holders) == 16)
    assert inputs.origin_of(query, np.zeros(16, bool)) == -1


SEARCHES = [
    {"strategy": "everyone"},
    {"strategy": "ball", "ttl": 2},
    {"strategy": "expanding_ring", "ttls": [1, 2]},
]


@pytest.mark.parametrize("search", SEARCHES, ids=lambda each: str(each["strategy"]))
def test_both_fidelities_find_the_same_copies_and_reach_the_same_nodes(
    search: dict[str, object],
) -> None:
    values = {"search": search, "measure.queries": 20, "mesh.topology": {"kind": "random"}}
    engine = run(SMALL.vary({**values, "fidelity": "engine"}))
    kernel = run(SMALL.vary({**values, "fidelity": "kernel"}))
    same = ("query", "asked_us", "origin", "content", "ended", "copies", "copies_up")
    found = ("discovered", "retrievable", "copies_found", "reached", "coverage")
    for name in (*same, *found):
        assert engine.results.queries[name].equals(kernel.results.queries[name]), name
    if search["strategy"] == "everyone":
        assert engine.results.queries["duplicates"].equals(kernel.results.queries["duplicates"])
