"""A short migration from each real source, with a kill of either side."""

import argparse
from pathlib import Path

import pytest

from testbed.nodes import NotHere
from tests.campaigns import migration
from tests.campaigns.campaign import CampaignContext

pytestmark = pytest.mark.release


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(600)
def test_nothing_is_missing_or_twice_and_a_removed_instance_is_found(tmp_path: Path) -> None:
    options = argparse.Namespace(
        source=None, instances=200, studies=40, limit=10, kills=2, speed=False
    )
    try:
        outcome = migration.run(options, CampaignContext(tmp_path, 1, print))
    except NotHere as reason:
        pytest.skip(str(reason))
    assert outcome.failures == []
    assert outcome.counts["removed instances found"] == len(migration.SOURCES)
    assert outcome.counts["instances exported into Orthanc"] == options.instances
