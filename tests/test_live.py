"""Queries in a real mesh cost what the simulator says, and `scripts/live` finds differences."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from live import FLOOD, SETTLED, NotEqual, Outcome, PlannedQuery, compare
from meshpacs.common.structs import replace
from meshpacs_sim.graphs.topologies import ring

SCRIPT = Path(__file__).parents[1] / "scripts" / "live.py"
LIMIT_S = 540
"""Only stops what hangs. 150 s were too short on a busy machine."""


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(LIMIT_S + 60)
def test_queries_in_a_real_mesh_cost_what_the_simulator_says() -> None:
    small = ("--nodes", "6", "--degree", "3", "--queries", "10", "--origins", "1")
    done = subprocess.run(
        [sys.executable, str(SCRIPT), *small],
        capture_output=True,
        encoding="utf-8",
        check=False,
        timeout=LIMIT_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    # 9 links, 6 nodes: 2 * 9 - 5.
    assert "A full flood: 13 Asks" in done.stdout
    assert "2 settled floods: 5 Asks each" in done.stdout
    assert "16 floods with a TTL: exactly the members within it answered" in done.stdout
    assert "live equals simulated" in done.stdout


def outcomes() -> list[Outcome]:
    """What node 0 in a ring of four must pay for a full flood, a pruned one, and one hop."""
    none, weight = dict.fromkeys(FLOOD, 0), dict.fromkeys(FLOOD, 1000)
    return [
        Outcome(none | {"Ask": 5, "Got": 5, "Closed": 5, "Part": 1}, weight, (0, 1, 2, 3), 4, 1.0),
        Outcome(none | {"Ask": 3, "Got": 3, "Closed": 3, "Part": 1}, weight, (0, 1, 2, 3), 4, 1.0),
        Outcome(none | {"Ask": 2, "Got": 2, "Closed": 2, "Part": 2}, weight, (0, 1, 3), 2, 1.0),
    ]


PLANNED = [PlannedQuery(0, 0), PlannedQuery(0, 0, SETTLED), PlannedQuery(0, 1)]


def test_equal_costs_pass(capsys: pytest.CaptureFixture[str]) -> None:
    compare(ring(4), PLANNED, outcomes(), outcomes())
    assert "1 settled floods: 3 Asks each" in capsys.readouterr().out


@pytest.mark.parametrize("which", [0, 1, 2])
@pytest.mark.parametrize("side", ["live", "simulated"])
@pytest.mark.parametrize(
    "planted",
    [
        {"counts": {"Ask": 1, "Got": 1, "Closed": 1}},
        {"counts": {"Closed": 4}},
        {"counts": {"Got": 4}},
        {"counts": {"Part": 3}},
        {"counts": {"Recall": 1}},
        {"counts": {"Cancel": 1}},
        {"answered": (0, 1)},
    ],
    ids=str,
)
def test_a_wrong_number_of_messages_or_answers_is_found(
    which: int, side: str, planted: dict[str, Any]
) -> None:
    wrong = outcomes()
    counts = wrong[which].counts | planted.get("counts", {})
    wrong[which] = replace(wrong[which], **(planted | {"counts": counts}))
    with pytest.raises(NotEqual, match=side):
        compare(ring(4), PLANNED, *((wrong, outcomes()) if side == "live" else (outcomes(), wrong)))


def test_a_further_recall_or_many_more_bytes_are_found() -> None:
    right = outcomes()[1]
    recalled = replace(right, counts=right.counts | {"Recall": 1, "Got": 4, "Closed": 4})
    for pruned in (recalled, replace(right, bytes=right.bytes | {"Closed": 2000})):
        wrong = outcomes()
        wrong[1] = pruned
        with pytest.raises(NotEqual, match=r"live .*, simulated "):
            compare(ring(4), PLANNED, wrong, outcomes())
