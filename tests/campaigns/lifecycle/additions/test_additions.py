"""A sample of the histories with additions holds, and the model finds a wrong attribution."""

import pytest

from meshpacs.node.ownership.attribution import Attribution
from tests.campaigns.lifecycle.additions.steps import HISTORIES, addition_steps
from tests.campaigns.lifecycle.histories import Runner
from tests.campaigns.lifecycle.steps import read_steps
from tests.campaigns.lifecycle.world import Rule
from tests.costs import sampled

pytestmark = [pytest.mark.timeout(300), pytest.mark.slow]


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    return Runner(tmp_path_factory.mktemp("histories"), subject="additions")


@pytest.mark.parametrize("seed", sampled(range(0, len(HISTORIES), 14), every=4))
def test_the_rules_hold_with_an_addition(runner, seed):
    history = runner.replay(seed, addition_steps(seed))
    assert history.violation is None, str(history)


@pytest.mark.release
@pytest.mark.parametrize(
    ("always", "steps", "rule"),
    [
        (Attribution.OWN, "restrict South A1; save_result East 1", Rule.RESTRICTED_STAYS_IN),
        (Attribution.OWN, "return_images East 1; claim_study East 1", Rule.ADDITIONS),
        (Attribution.COPY, "receive_too East 1; erase South 1", Rule.AVAILABLE),
    ],
)
def test_a_wrong_attribution_is_found(runner, monkeypatch, always, steps, rule):
    monkeypatch.setattr("meshpacs.node.incoming.arrival_gate.attribute", lambda _: always)
    history = runner.replay(1, read_steps(f"receive South 1 A1; fetch East 1; {steps}"))
    assert history.violation.rule is rule
