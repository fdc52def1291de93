"""A few kills break no promise."""

import argparse
from pathlib import Path

import pytest

from tests.campaigns import copy_kills
from tests.campaigns.campaign import CampaignContext


@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(300)
def test_killed_nodes_keep_the_copies_that_they_have_promised(tmp_path: Path) -> None:
    outcome = copy_kills.run(
        argparse.Namespace(times=3, nodes=2, minutes=3), CampaignContext(tmp_path, 1, print)
    )
    assert outcome.failures == []
    assert outcome.counts["complete copies"] > 0
