"""Histories of orders, reports and results hold, and find a fault that is planted."""

from unittest.mock import AsyncMock

import pytest

from meshpacs.features.practice_software.hl7 import services
from meshpacs.features.practice_software.model import charts, examinations
from meshpacs.features.practice_software.results.outbox import Outbox
from meshpacs.features.reports import versions
from tests.campaigns.lifecycle.histories import Runner
from tests.campaigns.lifecycle.steps import read_steps
from tests.campaigns.lifecycle.world import Rule
from tests.costs import sampled

pytestmark = [pytest.mark.timeout(300), pytest.mark.slow]

EXAMINED = "place_order 1 now; place_order 2 now; examine 1"
BOTH = "place_order 4 now; examine 3; send_report 4 F now"
OVERTAKEN = "place_order 3 later; cancel_order 3 now; place_order 3 now; cancel_order 3 now"
REPORTED = "place_order 1 now; send_report 1 P now"


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    return Runner(tmp_path_factory.mktemp("histories"), subject="orders")


@pytest.mark.parametrize("seed", sampled([1, 2], every=2))
def test_the_rules_hold_in_a_random_history(runner, seed):
    history = runner.random(seed, 40)
    assert history.violation is None, str(history)


@pytest.mark.parametrize(
    "steps",
    [
        "place_order 3 now; cancel_order 3 now; place_order 3 later; cancel_order 3 now; catch_up",
        f"{EXAMINED}; cancel_order 1 now; send_report 2 P now",
        f"save backup; {EXAMINED}; restore backup; sign 1; reassign 1",
        f"{BOTH}; place_order 3 later; send_report 3 F later; send_report 3 C now",
        f"{BOTH}; place_order 3 now; send_report 3 F now; cancel_order 3 now; send_report 3 W now",
        f"save snapshot; {REPORTED}; place_order 2 now; examine 2; restore snapshot",
        f"{OVERTAKEN}; {EXAMINED}; reassign 1; erase_study 1 wrong-patient; catch_up",
    ],
)
def test_a_history_that_has_found_a_fault_holds(runner, steps):
    history = runner.replay(1, read_steps(steps))
    assert history.violation is None, str(history)


@pytest.mark.release
@pytest.mark.parametrize(
    ("fault", "steps", "rule"),
    [
        ((Outbox, "withdraw", AsyncMock()), "reassign 1", Rule.RIGHT_CHART),
        ((charts, "reason_to_wait", lambda _: ""), "import_cd; sign 4", Rule.RIGHT_CHART),
        (
            (versions, "_is_earlier", lambda *_: False),
            "send_report 1 F later; send_report 1 C now; catch_up",
            Rule.VERSIONS,
        ),
        (
            (services.Triage, "purpose_of", lambda *_: services.Purpose.IMAGING),
            "send_other_messages 1",
            Rule.NO_STAFF,
        ),
        ((examinations, "_agree", lambda *_: False), "change_order 1 now", Rule.NOTHING_MISSING),
    ],
)
def test_a_planted_fault_is_found(runner, monkeypatch, fault, steps, rule):
    monkeypatch.setattr(*fault)
    assert runner.replay(1, read_steps(f"{EXAMINED}; {steps}")).violation.rule is rule
