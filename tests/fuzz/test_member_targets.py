"""Input with a member's valid keys is accepted or refused, at every stage of a connection."""

import pytest

from tests.fuzz.fuzzer import FRAME_TARGETS, Report, run_block
from tests.fuzz.targets import READERS

SEED = 2
INPUTS = 200


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in FRAME_TARGETS if name not in READERS])
def test_any_input_of_a_member_is_accepted_or_refused(node, name):
    report = Report()
    run_block(node, name, SEED, 0, INPUTS, report)
    assert report.findings == [], f"seed {SEED}"
    assert report.inputs[name] == INPUTS
    assert len(report.outcomes) > 1, "a target with one outcome for all input tests nothing"
