"""A sample of the pairs of decisions holds, and the model finds a fault that is planted."""

from random import Random
from unittest.mock import AsyncMock

import pytest

from meshpacs.features.practice_software.proposals import ProposalWatcher
from meshpacs.features.practice_software.results.outbox import Outbox
from meshpacs.node.decisions.identity_notes import IdentityNotes
from tests.campaigns.lifecycle.histories import Runner
from tests.campaigns.lifecycle.pairs.steps import PAIRS, pair_steps
from tests.campaigns.lifecycle.steps import read_steps
from tests.campaigns.lifecycle.world import Rule
from tests.costs import sampled

pytestmark = [pytest.mark.timeout(300), pytest.mark.slow]


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    return Runner(tmp_path_factory.mktemp("histories"), subject="pairs")


@pytest.mark.parametrize("seed", sampled(Random(1).sample(range(len(PAIRS)), 10), every=4))
def test_the_rules_hold_for_a_pair(runner, seed):
    history = runner.replay(seed, pair_steps(seed))
    assert history.violation is None, str(history)


@pytest.mark.release
@pytest.mark.parametrize(
    ("fault", "steps", "rule"),
    [
        ((ProposalWatcher, "_follow_studies"), "merge_her; scan", Rule.RIGHT_PATIENT),
        ((Outbox, "withdraw"), "scan; merge_her; take_back undo", Rule.RIGHT_CHART),
        ((IdentityNotes, "sign_change"), "scan; merge_her; restore_clinic", Rule.RIGHT_CHART),
    ],
)
def test_a_planted_fault_is_found(runner, monkeypatch, fault, steps, rule):
    monkeypatch.setattr(*fault, AsyncMock())
    assert runner.replay(1, read_steps(f"admit unknown; {steps}")).violation.rule is rule
