"""A node on a full, read-only, failing and slow disk loses nothing, and reports the disk."""

import argparse
import shutil
from pathlib import Path

import pytest

from testbed.nodes import NotHere
from tests.campaigns import disks
from tests.campaigns.campaign import CampaignContext
from tests.campaigns.small_disk import small_disk


def test_a_small_disk_can_be_filled_to_the_last_byte(tmp_path: Path) -> None:
    try:
        with small_disk(tmp_path / "disk", 1) as disk:
            disk.fill(3 * 4096)
            assert disk.free_bytes() == 3 * 4096
            disk.fill()
            assert disk.free_bytes() == 0
            with pytest.raises(OSError, match="No space"):
                (disk.folder / "more").write_bytes(b"1")
            disk.remove_filler()
            assert disk.free_bytes() > 900_000
    except NotHere as reason:
        pytest.skip(str(reason))
    assert not list((tmp_path / "disk").iterdir())


def test_a_host_that_cannot_mount_a_small_disk_is_told_why(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "which", lambda _name: None)
    with pytest.raises(NotHere, match="Only root on Linux"), small_disk(tmp_path / "disk", 1):
        pytest.fail("it was mounted")


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(600)
def test_a_full_read_only_failing_and_slow_disk_loses_nothing_and_is_reported(
    tmp_path: Path,
) -> None:
    try:
        outcome = disks.run(argparse.Namespace(rounds=1), CampaignContext(tmp_path, 1, print))
    except NotHere as reason:
        pytest.skip(str(reason))
    assert outcome.failures == []
    assert outcome.counts["disks that were read-only"] == 1
