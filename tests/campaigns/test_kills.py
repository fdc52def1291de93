"""A few kills lose nothing that was acknowledged, and the check finds what is lost."""

import argparse
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.file_import.importer import Importer
from meshpacs.common.errors import Unavailable
from tests.campaigns import kills
from tests.campaigns.acknowledged import Acknowledged, write_study
from tests.campaigns.campaign import CampaignContext, Outcome
from tests.campaigns.interruption import BackgroundTask


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(240)
def test_killed_nodes_have_all_that_they_acknowledged(tmp_path: Path) -> None:
    options = argparse.Namespace(times=4, minutes=3, instances=80)
    outcome = kills.run(options, CampaignContext(tmp_path, 1, print))
    assert outcome.failures == []
    assert outcome.counts["kills"] >= 4


def stored_study(folder: Path) -> tuple[Acknowledged, str, Archive]:
    """An archive with a study of three instances, all acknowledged."""
    study = write_study(9, folder, {8: 2, 16: 1}, seed=1)
    assert len(set(study.roots.values())) == 3
    acknowledged = Acknowledged(sent={study.uid: study.roots})
    acknowledged.add_instances(study.uid, study.roots)
    archive = Archive.open(folder / "archive", sync=lambda _: None)
    list(Importer(archive, [study.folder]))
    return acknowledged, study.uid, archive


def test_an_archive_with_all_acknowledged_instances_passes(tmp_path: Path) -> None:
    acknowledged, _, archive = stored_study(tmp_path)
    outcome = Outcome()
    with archive:
        acknowledged.check_archive(archive, outcome, "Nord")
    assert outcome.failures == []
    assert outcome.counts["instances read back byte for byte"] == 3


def test_a_lost_a_changed_and_an_unknown_instance_are_found(tmp_path: Path) -> None:
    acknowledged, uid, archive = stored_study(tmp_path)
    first, second, third = sorted(roots := dict(acknowledged.sent[uid]))
    acknowledged.add_instances(uid, {"2.25.99": roots[first]})
    acknowledged.sent[uid] = {first: roots[first], second: roots[third]}
    outcome = Outcome()
    with archive:
        acknowledged.check_archive(archive, outcome, "Nord")
    assert outcome.failures == [
        "Nord: lost 2.25.99, which was acknowledged",
        f"Nord: {second} is not as it was sent",
        f"Nord: {third} is not as it was sent",
    ]


def test_an_interrupted_task_has_the_error_of_the_node() -> None:
    def act() -> None:
        raise Unavailable("The node stopped.")

    task = BackgroundTask(act).join()
    assert not task.running
    assert str(task.error) == "The node stopped."


def test_an_error_of_the_campaign_itself_is_raised() -> None:
    def act() -> int:
        return {"stored": 1}["sorted"]

    with pytest.raises(KeyError, match="sorted"):
        BackgroundTask(act).join()
