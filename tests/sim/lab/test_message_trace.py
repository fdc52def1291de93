"""The trace has each message that the other tables count."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import Scenario, message_trace, run, sweep

pytestmark = pytest.mark.expensive

PLAIN = Scenario.of({"mesh": {"size": 5}, "measure": {"queries": 4}})
TRACED = PLAIN.vary({"measure.trace": True})


@pytest.mark.parametrize("form", ["csv", "parquet"])
def test_a_stored_trace_adds_up_to_the_other_tables(tmp_path, monkeypatch, form):
    monkeypatch.setattr(message_trace, "BATCH", 7)
    done = sweep(TRACED, out=tmp_path, form=form)
    trace = done.table("trace").to_pylist()
    assert len(trace) == sum(done.table("messages")["messages"].to_pylist())
    for query in done.table("queries").to_pylist():
        messages = [row for row in trace if row["query"] == query["query"]]
        assert sum(row["bytes"] for row in messages) == query["bytes"]
        assert messages[0]["when_us"] == query["asked_us"]
        assert messages[0]["sender"] == query["origin"]


def test_a_trace_changes_no_other_table():
    files = run(TRACED).results.files()
    del files["trace.parquet"]
    assert files == run(PLAIN).results.files()


def test_a_full_trace_gets_a_warning(monkeypatch):
    monkeypatch.setattr(message_trace, "MAX_MESSAGES", 10)
    finished = run(TRACED)
    assert len(finished.results.trace) == 10
    assert "first 10 messages" in finished.manifest["warnings"][0]


def test_a_missing_trace_is_an_error(tmp_path):
    with pytest.raises(LocalFault, match="has no trace"):
        sweep(PLAIN, out=tmp_path).table("trace")
