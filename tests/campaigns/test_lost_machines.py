"""A lost machine takes nothing with it that was in its backup or at another clinic."""

import argparse
from pathlib import Path

import pytest

from tests.campaigns import lost_machines
from tests.campaigns.campaign import CampaignContext


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(300)
def test_a_clinic_gets_everything_back_after_its_host_is_lost(tmp_path: Path) -> None:
    context = CampaignContext(tmp_path, 1, print)
    outcome = lost_machines.run(argparse.Namespace(times=1), context)
    assert outcome.failures == []
    assert outcome.counts["machines lost"] == 1
