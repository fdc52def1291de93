"""The power fails after each change that a node makes on a recorded disk."""

import random
import shutil
import subprocess
import sys
import tempfile
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from benchmarks.measurement import memory_folder
from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.file_import.importer import Importer
from meshpacs.archive.file_import.views import ImportStatus
from meshpacs.archive.writers.staging import ReceivedLeaf
from meshpacs.node.core.config import Config
from meshpacs.node.core.founding import found
from meshpacs.node.core.home import Home
from testbed.nodes import NotHere
from tests.campaigns import power_cuts
from tests.campaigns.acknowledged import Acknowledged, write_study
from tests.campaigns.campaign import CampaignContext, Outcome
from tests.campaigns.power_cuts import History, PowerCutCampaign
from tests.campaigns.recorded_disk import (
    RecordedDisk,
    Recording,
    recorded_disk,
    require_recorded_disks,
)

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.no_fork]

SEED = 20_261_125


@pytest.fixture
def folder() -> Iterator[Path]:
    """In memory: the recorded disks are, and a real one would only be slower."""
    path = Path(tempfile.mkdtemp(prefix="meshpacs-cuts-", dir=memory_folder()))
    try:
        yield path
    finally:
        shutil.rmtree(path)


class Work:
    """Work on a recorded disk, and what was acknowledged meanwhile."""

    def __init__(self, folder: Path, work: Callable[["Work"], None]) -> None:
        try:
            require_recorded_disks()
        except NotHere as reason:
            pytest.skip(str(reason))
        self.folder = folder
        self.state = Acknowledged()
        self.history = History(self.state)
        self.opened_at = 0
        """Length of the recording when the archive was open."""
        with recorded_disk(folder) as self.disk:
            work(self)
        self.recording = Recording.read(folder / "recording")

    def found(self) -> Home:
        """Create a home whose node has founded a mesh."""
        home = Home(self.disk.folder / "home")
        self.state.node = found(home, Config(name="Nord"), "Verbund").node.hex()
        self.acknowledged()
        return home

    def acknowledged(self) -> None:
        """`state` has changed just now."""
        self.history.add(self.disk, self.state)

    @contextmanager
    def open_archive(self, home: Home) -> Iterator[Archive]:
        """Open the home's archive for the first time, which creates hundreds of folders."""
        with home.lock(), Archive.open(home.archive) as archive:
            self.opened_at = self.disk.position
            yield archive

    def cut_power(self, every: int = 1) -> Outcome:
        """Check the disk after so many changes each; less often while the archive is created."""
        outcome = Outcome()
        positions = self.recording.positions
        opened = bisect_left(positions, self.opened_at)
        moments = [*range(0, opened, 60), *range(opened, len(positions), every), len(positions) - 1]
        cuts = self.recording.power_cuts(moments, random.Random(SEED), self.folder)
        for left, position, description in cuts:
            state = self.history.at(position)
            state.check_home(Home(left / "home"), outcome, f"seed {SEED}, {description}")
        return outcome


def test_a_founded_mesh_survives_every_power_cut(folder: Path) -> None:
    work = Work(folder, lambda work: work.found() and None)
    assert work.cut_power().failures == []
    # The check finds something if nothing is synced.
    recording = work.recording
    kept = [n for n, change in enumerate(recording.changes) if change[0] != "sync"]
    positions = [0, *(recording.positions[n + 1] for n in kept)]
    work.recording = Recording([recording.changes[n] for n in kept], positions)
    assert work.cut_power().failures


def test_acknowledged_instances_survive_every_power_cut(folder: Path) -> None:
    study = write_study(7, folder, {8: 2, 256: 1}, SEED)

    def import_study(work: Work) -> None:
        home = work.found()
        work.state.sent[study.uid] = study.roots
        with work.open_archive(home) as archive:
            for imported in Importer(archive, [study.folder]):
                assert imported.taken is ImportStatus.STORED
                work.state.add_instances(study.uid, study.instance(Path(imported.name).name))
                work.acknowledged()

    outcome = Work(folder, import_study).cut_power(every=5)
    assert outcome.failures == []
    assert outcome.counts["instances read back byte for byte"] > 10


def test_a_fetched_study_survives_every_power_cut_and_is_never_shown_in_part(folder: Path) -> None:
    study = write_study(7, folder, {8: 5}, SEED)
    with Archive.open(folder / "holder") as holder:
        list(Importer(holder, [study.folder]))
        brought = [
            ReceivedLeaf(entry, Contents(holder).read_leaf(entry.root, 0), "Süd")
            for entry in holder.study_entries(study.uid)
        ]

    def fetch(work: Work, *, sync_folders: bool = True) -> None:
        home = work.found()
        work.state.sent[study.uid] = study.roots
        with work.open_archive(home) as archive:
            if not sync_folders:
                archive._storage.index._sync_folder = lambda _: None
            stage = archive.stage("s", study.uid)
            for some in (brought[:2], brought[2:]):
                assert set(stage.write(some)) == {None}
                stage.commit()
            assert archive.adopt("s").stored == len(brought)
            work.state.add_instances(study.uid, study.roots)
            work.acknowledged()

    outcome = Work(folder / "synced", fetch).cut_power(every=10)
    assert outcome.failures == []
    assert outcome.counts["instances read back byte for byte"] > 10
    # The check finds something if no folder is synced.
    unsynced = Work(folder / "unsynced", lambda work: fetch(work, sync_folders=False))
    assert unsynced.cut_power(every=20).failures


def test_a_node_ends_before_its_disk_is_unmounted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    campaign = PowerCutCampaign(CampaignContext(tmp_path, 1, print), Outcome(), cuts=1)
    running: list[bool] = []

    @contextmanager
    def disk(folder: Path, _content: Path) -> Iterator[RecordedDisk]:
        try:
            yield RecordedDisk(folder, folder / "recording")
        finally:
            running.append(campaign.founder.process is not None)

    def interrupted() -> None:
        command = [sys.executable, "-c", "import time; time.sleep(60)"]
        campaign.founder.process = subprocess.Popen(command, encoding="utf-8")
        raise KeyboardInterrupt

    monkeypatch.setattr(power_cuts, "recorded_disk", disk)
    monkeypatch.setattr(campaign, "_work", interrupted)
    with pytest.raises(KeyboardInterrupt):
        campaign.work_round(tmp_path)
    assert running == [False]
