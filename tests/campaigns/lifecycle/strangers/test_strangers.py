"""Histories with shared Patient IDs hold, and find a fault that is planted."""

from unittest.mock import AsyncMock

import pytest

from meshpacs.node.local_ids.local_patients import LocalPatients
from tests.campaigns.lifecycle.histories import Runner
from tests.campaigns.lifecycle.steps import read_steps
from tests.campaigns.lifecycle.world import Rule
from tests.costs import sampled

pytestmark = [pytest.mark.timeout(300), pytest.mark.slow]


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    return Runner(tmp_path_factory.mktemp("histories"), subject="strangers")


@pytest.mark.parametrize("seed", sampled([1, 2, 3], every=3))
def test_the_rules_hold_in_a_random_history(runner, seed):
    history = runner.random(seed, 30)
    assert history.violation is None, str(history)
    assert len(history.steps) == 30


@pytest.mark.release
def test_a_listed_stranger_is_found(runner, monkeypatch):
    steps = read_steps("examine_person North A; bring_cd North B 71")
    assert runner.replay(1, steps).violation is None
    monkeypatch.setattr(LocalPatients, "strangers_among", AsyncMock(return_value={}))
    assert runner.replay(1, steps).violation.rule is Rule.ONE_PERSON
