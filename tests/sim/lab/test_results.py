"""The tables of a run: traffic by time and purpose, times of queries, numbers of patients."""

from collections import Counter
from pathlib import Path

import numpy as np
import pytest
from scipy import stats

from meshpacs.common.ids import SECOND
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.lab.run_inputs import RunInputs

pytestmark = pytest.mark.expensive

SMALL = Scenario.of(
    {
        "mesh": {"size": 6, "topology": {"kind": "complete"}},
        "measure": {"queries": 20, "warm_up_s": 12, "sample_s": 5},
    }
)


@pytest.mark.parametrize("fidelity", ["engine", "kernel"])
def test_traffic_over_time_adds_up_to_the_messages_of_the_run(fidelity: str) -> None:
    results = run(SMALL.vary({"fidelity": fidelity})).results
    rows = results.traffic.to_pylist()
    purposes = {"search", "upkeep"} if fidelity == "engine" else {"search"}
    assert {row["purpose"] for row in rows} == purposes
    for purpose in purposes:
        for column in ("messages", "bytes"):
            over_time, by_type = (
                sum(row[column] for row in table if row["purpose"] == purpose)
                for table in (rows, results.messages.to_pylist())
            )
            assert over_time == by_type > 0
    searches = [row for row in rows if row["purpose"] == "search"]
    assert [row["from_us"] for row in searches] == [5 * SECOND * n for n in range(len(searches))]
    assert [row["until_us"] for row in searches[:-1]] == [row["from_us"] for row in searches[1:]]
    assert [row["messages"] > 0 for row in searches[:4]] == [False, False, True, True]


def test_queries_of_attackers_are_neither_upkeep_nor_searches() -> None:
    attack = {"kind": "flood", "queries": 5, "from_us": 6 * SECOND}
    results = run(SMALL.vary({"adversaries": attack})).results
    counts = Counter(
        {(r["purpose"], r["type"]): r["messages"] for r in results.messages.to_pylist()}
    )
    assert counts["attack", "Ask"] >= 5 * 5
    upkeep = {name for purpose, name in counts if purpose == "upkeep"}
    assert not upkeep & {"Ask", "Got", "Part", "Closed"}
    searches = sum(count for (purpose, _), count in counts.items() if purpose == "search")
    assert searches == sum(results.queries["messages"].to_pylist())


@pytest.mark.parametrize(
    ("workload", "distribution"),
    [({}, stats.expon(scale=SECOND)), ({"gaps": "uniform"}, stats.uniform(scale=2 * SECOND))],
)
def test_queries_are_a_poisson_process_unless_gaps_are_uniform(workload, distribution) -> None:
    inputs = RunInputs(SMALL.vary({"workload": workload, "measure.queries": 4_000}))
    gaps = np.diff([query.when for query in inputs.queries()])
    assert stats.kstest(gaps, distribution.cdf).pvalue > 0.01


def test_a_patient_of_a_diary_can_have_any_number_and_keeps_it(tmp_path: Path) -> None:
    patient, diary = 276_000_004_004_711, tmp_path / "diary.csv"
    diary.write_text(
        "when_us,clinic,kind,content,study,modality,instances,bytes\n"
        f"-2,0,new,{patient},1,CT,1,1000\n-1,2,new,7,2,CT,1,1000\n"
        f"20000000,1,exact,{patient},,,,\n21000000,1,exact,5,,,,\n22000000,1,exact,7,,,,\n"
    )
    queries = run(SMALL.vary({"workload": {"kind": "diary", "file": str(diary)}})).results.queries
    assert queries["content"].to_pylist() == [patient, 7]
    assert queries["discovered"].to_pylist() == [True, True]
