"""A short run of the campaign `orders`."""

import argparse

import pytest

from tests.campaigns import order_kills
from tests.campaigns.campaign import CampaignContext


@pytest.mark.slow
@pytest.mark.live
def test_each_acknowledged_order_is_in_the_worklist_once(tmp_path):
    options = argparse.Namespace(orders=40, kills=3)
    outcome = order_kills.run(options, CampaignContext(tmp_path, 1, print))
    assert outcome.failures == []
    assert outcome.counts["repeated"] > 0
