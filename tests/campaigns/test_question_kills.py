"""A few kills neither lose nor double a question."""

import argparse

import pytest

from tests.campaigns import question_kills
from tests.campaigns.campaign import CampaignContext


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(300)
def test_each_question_and_answer_arrives_once(tmp_path):
    options = argparse.Namespace(questions=10, kill_every=5)
    outcome = question_kills.run(options, CampaignContext(tmp_path, 1, print))
    assert outcome.failures == []
    assert (outcome.counts["kills"], outcome.counts["checks"]) == (4, 20)
