"""Own search protocols meet the engine's network, and are measured like built-in searches."""

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import Scenario, load, own_code, run, sweep
from meshpacs_sim.lab.grid import Grid
from meshpacs_sim.lab.run_folders import write_files
from meshpacs_sim.lab.runner import summary
from meshpacs_sim.reports.overview import summary_table
from meshpacs_sim.reports.report import html_of
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.result_plots import plot
from meshpacs_sim.strategies.protocol import SearchProtocol

ROOT = Path(__file__).parents[3]
EXAMPLE = ROOT / "sim/examples/own_protocol.py"
GOSSIP = {"strategy": "own_protocol:Gossip", "rounds": 1}
RING = {
    "mesh": {"size": 6, "topology": {"kind": "ring"}},
    "roads": {"model": "constant", "one_way_us": 10_000},
    "measure": {"queries": 12},
    "search": GOSSIP,
}


@pytest.fixture(autouse=True)
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(own_code, "_imported", {})  # as in a new process
    (tmp_path / EXAMPLE.name).write_text(EXAMPLE.read_text())
    yield tmp_path / EXAMPLE.name
    sys.modules.pop(EXAMPLE.stem, None)


def rows(**tables: Any) -> list[dict[str, Any]]:
    return run(Scenario.of(RING | tables)).results.queries.to_pylist()


def test_messages_bytes_and_hops_are_exact_on_a_ring() -> None:
    floods = rows(search={"strategy": "ball", "ttl": 3})
    for row, flood in zip(rows(), floods, strict=True):
        for column in ("origin", "content", "ended", "hops", "reached", "retrievable"):
            assert row[column] == flood[column]
        assert (row["messages"], row["bytes"], row["duplicates"]) == (11, 10 * 288 + 1086, 5)
        assert row["latency_us"] >= 10_000 * (row["hops"] + 1)


def test_a_seed_repeats_a_run() -> None:
    assert rows(search=GOSSIP | {"fanout": 1}) == rows(search=GOSSIP | {"fanout": 1})


@pytest.mark.parametrize(
    "tables",
    [
        {"faults": [{"kind": "partition", "at_s": 1, "nodes": [0, 2, 4]}]},
        {"faults": [{"kind": "crash", "at_s": 1, "nodes": [0, 2, 4]}]},
        {"faults": [{"kind": "slow", "at_s": 1, "percent": 100, "delay_ms": 4000}]},
        {"links": {"lines": [{"up_bps": 800}]}},
        {"adversaries": {"kind": "drop", "percent": 80}},
    ],
)
def test_faults_of_the_network_stop_its_messages(tables: dict[str, Any]) -> None:
    assert [row["discovered"] for row in rows(**tables)] == [False] * 12


def test_a_query_is_lost_with_its_origin_even_if_a_hit_comes_after_the_restart() -> None:
    slow = {"model": "constant", "one_way_us": 300_000}
    row = max(rows(roads=slow), key=lambda each: each["hops"])
    at_s = row["asked_us"] / 1e6 + 0.4
    crash = {"kind": "crash", "at_s": at_s, "for_s": 0.01, "nodes": [row["origin"]]}
    assert rows(roads=slow, faults=[crash])[row["query"]]["ended"] == "lost"


@pytest.mark.parametrize("origin_leaves", [False, True])
def test_a_hit_stays_when_nodes_leave_later(origin_leaves: bool) -> None:
    before = rows()[0]
    nodes = [each for each in range(6) if (each == before["origin"]) == origin_leaves]
    row = rows(faults=[{"kind": "crash", "at_s": 14, "nodes": nodes}])[0]
    assert (row["ended"], row["retrievable"]) == ("answered", True)
    assert row["latency_us"] == before["latency_us"]


@pytest.mark.parametrize("last", ["yield", "return [1]"])
def test_a_search_with_a_result_is_an_error(module: Path, last: str) -> None:
    module.write_text(EXAMPLE.read_text().replace("self.tell(node, query, 1, self.rounds)", last))
    with pytest.raises(LocalFault, match=r"search\(\) must return None.*node\.found.*py, line"):
        rows()


def test_state_in_the_shared_object_is_referred_to_the_node(module: Path) -> None:
    module.write_text(EXAMPLE.read_text().replace("node.state.seen =", "self.seen ="))
    with pytest.raises(LocalFault, match=r"node\.state"):
        rows()


def test_a_node_without_the_content_is_no_hit(module: Path) -> None:
    module.write_text(EXAMPLE.read_text().replace("if node.holds", "if not node.holds"))
    assert not any(row["discovered"] for row in rows())


@pytest.mark.expensive
def test_it_finds_the_copies_that_clinics_make() -> None:
    found = rows(
        mesh={"size": 4}, copies={"days": 2, "studies_a_day": 2}, search=GOSSIP | {"fanout": 3}
    )
    assert [row["copies_found"] for row in found] == [row["copies_up"] for row in found] != []


HEARD: list[list[float]] = []


@dataclass(frozen=True)
class Ticks(SearchProtocol):
    def start(self, node):
        node.state.ticks = getattr(node.state, "ticks", [])
        if node.number == 0:
            node.after(1, self.tick)

    def tick(self, node):
        node.state.ticks.append(node.now_s)
        node.send(3, "tick", node.state.ticks, size=10)
        if node.now_s < 4:
            node.after(1, self.tick)

    def search(self, node, query):
        assert node.contents == [each for each in range(100) if node.holds(each)] != []

    def receive(self, node, message):
        HEARD.append(message.data)


def test_a_crash_ends_timers_and_state_and_messages_without_a_query_are_upkeep(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys.modules["__main__"], "Ticks", Ticks, raising=False)
    monkeypatch.setattr(Ticks, "__module__", "__main__")
    crash = {"kind": "crash", "at_s": 2.25, "for_s": 0.25, "nodes": [0]}
    made = run(Scenario.of(RING | {"search": {"strategy": "__main__:Ticks"}, "faults": [crash]}))
    assert HEARD == [[1], [1, 2], [3.5], [3.5, 4.5]]
    ticks = {"purpose": "upkeep", "type": "tick", "messages": 4, "bytes": 40}
    assert ticks in made.results.messages.to_pylist()


@pytest.mark.parametrize(
    ("right", "wrong", "reason"),
    [
        ("= set()", "= sett()", "NameError"),
        ("= set()", "= set(", "SyntaxError"),
        ("= 0.2", "= 1 / 0", "ZeroDivisionError"),
        ("holds(query.content)", "holds(query)", "such as query.content"),
        ("start(self, node):", "start(self, node):\n        yield", "wait with node.after"),
        ("send(peer,", "send(-1,", "another node from 0 to 5"),
        ('"rumour", hops, query=query', '"rumour", hops, query=1', "`query` a query"),
        ("self.tell(node, query, hops + 1, self.rounds)", "node.found(query, 1)", "query.origin"),
        ("receive(self, node, message)", "receive(self, message)", "takes 2 positional"),
        ('node.send(peer, "r', 'while True: node.send(peer, "r', "1,000 messages"),
        ("node.state.seen = set()", "node.count('two words')", "letters, digits"),
        ("node.state.seen = set()", "node.observe('size', float('nan'))", "finite"),
        ("node.state.seen = set()", "[node.count(f'n{n}') for n in range(101)]", "at most 100"),
    ],
)
def test_an_error_names_its_line(module: Path, right: str, wrong: str, reason: str) -> None:
    text = EXAMPLE.read_text()
    module.write_text(text.replace(right, wrong))
    line = text[: text.index(right)].count("\n") + 1
    with pytest.raises(LocalFault, match=rf"{reason}.*own_protocol\.py, line {line}\)"):
        rows()


def change(module: Path, old: str, new: str) -> None:
    assert old in module.read_text()
    module.write_text(module.read_text().replace(old, new))


@pytest.mark.parametrize(
    ("endless", "cause"),
    [
        ("node.after(0, self.start)", r"timers for Gossip\.start\(\)"),
        ("node.after(1e-6, self.start)", r"timers for Gossip\.start\(\)"),
        ("[node.after(0.1, self.start) for _ in 'ab']", r"timers for Gossip\.start\(\)"),
        ("while True: node.send((node.number + 1) % 6, 'hi')", "messages 'hi' without a query"),
    ],
)
def test_a_protocol_that_makes_no_progress_is_ended(module: Path, endless: str, cause: str) -> None:
    change(module, "node.state.seen = set()", endless)
    with pytest.raises(LocalFault, match=rf"no progress.*{cause}.*py, line 17\).*max_events_per_s"):
        rows(search=GOSSIP | {"max_events_per_s": 1}, content={"contents": 10})


def test_publishing_all_contents_at_once_is_progress(module: Path) -> None:
    publish = "[node.send((node.number + 1) % 6, 'have') for _ in node.contents * 20]"
    change(module, "= set()", f"= set(); {publish}")
    change(module, "elif query not", "elif query and query not")
    assert len(rows(search=GOSSIP | {"max_events_per_s": 1})) == 12


def test_a_cancelled_timer_does_not_expire(module: Path) -> None:
    once = rows()
    assert rows(search=GOSSIP | {"rounds": 2}) != once
    change(module, "hops, rounds - 1)", "hops, rounds - 1).cancel()")
    assert rows(search=GOSSIP | {"rounds": 2}) == once


def test_a_method_may_return_its_timer(module: Path) -> None:
    change(module, "self.tell(node, query, 1,", "return node.after(0, self.tell, query, 1,")
    assert all(row["discovered"] for row in rows())


def record_measures(module: Path) -> None:
    change(module, "= set()", "= set(); node.count('starts'); node.observe('drift', -node.number)")
    change(module, '"hit":', '"hit":\n            node.count("hits", 0.5, query=query)')


@pytest.mark.parametrize("form", ["parquet", "csv"])
def test_own_measures_are_stored_and_summarised(module: Path, tmp_path: Path, form: Any) -> None:
    record_measures(module)
    write_files(run(Scenario.of(RING)).files(form), tmp_path / "out")
    made = load(tmp_path / "out")
    assert made.results.queries["own_hits_per_query"].to_pylist() == [0.5] * 12
    assert summary(made)[-3:] == [
        "hits per query = 0.5",
        "drift: mean = -2.5",
        "starts: total of a run = 6",
    ]


@pytest.mark.expensive
def test_own_measures_are_reported_beside_built_in_searches(module: Path, tmp_path: Path) -> None:
    record_measures(module)
    points = [{"search": {"strategy": "everyone"}}, {"search": GOSSIP}]
    done = sweep(Scenario.of(RING), points=points, seeds=2, out=tmp_path / "out", jobs=1)
    assert done.table()["own_hits_per_query"].to_pylist() == [None] * 24 + [0.5] * 24
    values = {row["measure"]: row["value"] for row in summary_table(done).to_pylist()}
    assert (values["own_drift_mean"], values["own_starts_total"]) == (-2.5, 6)
    page = html_of(ResultFolder.load(tmp_path / "out")).decode()
    assert "Hits per query</th><td>–</td><td>0.5" in page


@pytest.mark.parametrize("tables", [{"fidelity": "kernel"}, {"adversaries": {"kind": "lie"}}])
def test_the_kernel_and_liars_are_refused(tables: dict[str, Any]) -> None:
    with pytest.raises(LocalFault, match="custom protocol"):
        Scenario.of(RING | tables)


@pytest.mark.expensive
def test_the_example_of_the_manual_is_plotted_beside_built_in_searches(tmp_path: Path) -> None:
    manual, file = (ROOT / "docs/own-protocols.md").read_text(), EXAMPLE.with_suffix(".toml")
    assert EXAMPLE.read_text().partition("\n\n")[2] in manual
    assert file.read_text() in manual
    grid = Grid.load(file)
    small = grid.base.vary({"mesh.size": 12, "measure.queries": 10})
    sweep(small, points=[each.values for each in grid.points[::5]], out=tmp_path / "out", jobs=1)
    (figure,) = plot(tmp_path / "out", tmp_path, "svg", ["tradeoff"])
    for words in ("Gossip, fanout 2", "ball, ttl 2", "everyone", "upkeep: bytes per node"):
        assert words in figure.read_text()
