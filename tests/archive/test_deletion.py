"""Removing studies, also when it is interrupted or the disk is full."""

import errno
import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.deletion import remove_study
from meshpacs.archive.files.blob_store import BlobName, BlobStore
from meshpacs.archive.files.disk_space import DiskSpace
from meshpacs.archive.index.database import IndexTransaction, NewManifest
from meshpacs.archive.index.writer import StoreOutcome
from meshpacs.archive.recovery import RepairReport
from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from meshpacs.upgrades.indexes import complete_index
from tests.dataset.small_files import blobs, instance, take

ONE, TWO = "1.2.3.1", "1.2.3.2"


def filled(archive: Archive) -> None:
    """Store two studies of one patient, with two instances and with one."""
    take(archive, instance("1.1"))
    take(archive, instance("1.2"))
    take(archive, instance("2.1", StudyInstanceUID=TWO, SeriesInstanceUID="1.2.3.2.1"))


def remove(archive: Archive, study: str = ONE) -> int:
    return archive.remove_study(study, archive.study_entries(study))


def test_removing_a_study_removes_its_blobs_and_no_other_study(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        filled(archive)
        archive.manifests.keep(ONE, b"n", 1, b"first")
        assert archive.remove_study(ONE, archive.study_entries(ONE), NewManifest(b"n", 2, b"")) == 0
        assert archive.study_entries(ONE) == ()
        assert archive.manifests.of(ONE) == {b"n": (2, b"")}
        rows = archive.search(Query(Level.STUDY)).rows
        assert len(rows) == 1
        counts = archive.counts()
        assert (counts.patients, counts.studies, counts.series, counts.instances) == (1, 1, 1, 1)
        assert len(blobs(tmp_path)) == 1
        remove(archive, TWO)
        assert archive.counts().patients == 0
        assert blobs(tmp_path) == []
    with Archive.open(tmp_path) as archive:
        assert archive.repaired == RepairReport()
        assert take(archive, instance("1.1")).outcome is StoreOutcome.STORED


def test_removing_a_study_removes_its_conflicts(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        filled(archive)
        take(archive, instance("1.1", InstanceNumber="8"))
        take(archive, instance("1.2", InstanceNumber="8", StudyInstanceUID=TWO))
        assert archive.counts().conflicts == 2
        assert remove(archive) == 1
        (left,) = archive.versions.conflicts()
        assert left.study_uid == TWO
        assert left.kept is None


def test_a_study_that_has_changed_is_not_removed(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        filled(archive)
        seen = archive.study_entries(ONE)
        take(archive, instance("1.3"))
        with pytest.raises(LocalFault, match="changed in the meantime"):
            archive.remove_study(ONE, seen)
        assert len(archive.study_entries(ONE)) == 3
        assert len(blobs(tmp_path)) == 4


def test_a_start_finishes_a_removal_that_a_crash_interrupted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Archive.open(tmp_path) as archive:
        filled(archive)
        with monkeypatch.context() as patch:
            patch.setattr(Path, "unlink", _denied)
            remove(archive)
        assert len(blobs(tmp_path)) == 3
    with Archive.open(tmp_path) as archive:
        assert archive.repaired == RepairReport(removed=2)
        assert archive.repaired.sentences == ("Instances whose deletion was finished: 2.",)
        assert archive.study_entries(ONE) == ()
        assert len(blobs(tmp_path)) == 1
    with Archive.open(tmp_path) as archive:
        assert archive.repaired == RepairReport()


def test_a_start_makes_removals_durable_before_it_forgets_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Archive.open(tmp_path) as archive:
        filled(archive)
        here = set(blobs(tmp_path))
        remove(archive)
        gone = {path.parent for path in here.difference(blobs(tmp_path))}
    sync_folder = BlobStore.sync_folder
    noted: dict[Path, int] = {}

    def syncing(self: BlobStore, folder: Path) -> None:
        with closing(sqlite3.connect(tmp_path / "index.sqlite")) as con:
            (noted[folder],) = con.execute("SELECT count(*) FROM removed").fetchone()
        sync_folder(self, folder)

    monkeypatch.setattr(BlobStore, "sync_folder", syncing)
    with Archive.open(tmp_path):
        assert {shelf: noted.get(shelf) for shelf in gone} == dict.fromkeys(gone, 2)
    noted.clear()
    with Archive.open(tmp_path):
        assert not gone & noted.keys()


def test_an_instance_stored_again_after_its_removal_survives_a_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Archive.open(tmp_path) as archive:
        filled(archive)
        with monkeypatch.context() as patch:
            patch.setattr(Path, "unlink", _denied)
            remove(archive)
        take(archive, instance("1.1"))
    with Archive.open(tmp_path) as archive:
        assert archive.repaired == RepairReport(removed=1)
        (entry,) = archive.study_entries(ONE)
        assert Contents(archive).read_leaf(entry.root, 0)


def test_a_blob_that_is_stored_again_in_the_same_commit_is_not_removed(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        filled(archive)
        seen = archive.study_entries(ONE)

        def work(tx: IndexTransaction) -> None:
            rows = tx.con.execute("SELECT * FROM contents").fetchall()
            remove_study(tx, archive._storage.blobs, ONE, seen)
            for row in rows:
                tx.con.execute("INSERT OR IGNORE INTO contents VALUES (?, ?, ?, ?, ?, ?, ?)", row)

        archive._storage.index.write(work)
        assert len(blobs(tmp_path)) == 3


def test_a_late_reader_does_not_report_another_content_as_lost(
    tmp_path: Path,
) -> None:
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1"))
        (entry,) = archive.study_entries(ONE)
        looked_up = Contents(archive)._get(entry.root, "")
        remove(archive)
        take(archive, instance("1.9", InstanceNumber="9"))
        (other,) = archive.study_entries(ONE)
        assert Contents(archive)._get(other.root, "").number == looked_up.number
        assert isinstance(
            Contents(archive).remove_lost(looked_up, "its file is missing"), Unavailable
        )
        assert archive.losses() == ()
        assert Contents(archive).read_leaf(other.root, 0)


@pytest.mark.parametrize("own", [True, False])
def test_a_late_reader_does_not_report_a_content_that_was_stored_again_as_lost(
    tmp_path: Path, own: bool
) -> None:
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1"), own=own)
        (entry,) = archive.study_entries(ONE)
        looked_up = Contents(archive)._get(entry.root, "")
        remove(archive)
        take(archive, instance("1.1"))
        assert Contents(archive)._get(entry.root, "").number == looked_up.number
        assert isinstance(
            Contents(archive).remove_lost(looked_up, "its file is missing"), Unavailable
        )
        assert archive.losses() == ()
        assert archive.study_entries(ONE) == (entry,)
        assert Contents(archive).read_leaf(entry.root, 0)


def test_removing_a_study_from_a_full_disk_uses_the_reserve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Archive.open(tmp_path, keep_free_bytes=1) as archive:
        filled(archive)
        reserve = tmp_path / "reserve"
        assert reserve.stat().st_size > 0
        index = archive._storage.index
        write = index.write

        def full(work: object) -> object:
            if reserve.exists():
                raise DiskFull("The disk is full.")
            return write(work)  # type: ignore[arg-type]

        monkeypatch.setattr(index, "write", full)
        with pytest.raises(DiskFull):
            archive.keep_boot(b"n", 1)
        monkeypatch.setattr(DiskSpace, "index_free_bytes", lambda _: 0)
        assert remove(archive) == 0
        assert not reserve.exists()
        monkeypatch.undo()
        archive.disk.maintain_free_space()
        assert reserve.exists()
        reserve.unlink()
        monkeypatch.setattr(index, "write", _full)
        with pytest.raises(DiskFull):
            remove(archive, TWO)
    assert len(blobs(tmp_path)) == 1


def _denied(*_: object, **__: object) -> None:
    raise OSError(errno.EPERM, os.strerror(errno.EPERM))


def _full(*_: object) -> None:
    raise DiskFull("The disk is full.")


def lose(archive: Archive, study_uid: str) -> None:
    (entry,) = archive.study_entries(study_uid)
    contents = Contents(archive)
    found = contents._get(entry.root, "")
    archive._storage.blobs.path(BlobName(entry.root, entry.transfer_syntax, fetched=False)).unlink()
    contents.remove_lost(found, "its file is missing")


def traces_of_losses(archive: Archive) -> tuple[str, ...]:
    return archive._storage.index.column(
        "SELECT sop_uid FROM lost_arrivals UNION ALL SELECT study_uid FROM lost_studies"
    )


def test_a_replaced_image_leaves_no_name_after_its_study_is_removed(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1", PatientName="Einzig^Erna"))
        lose(archive, ONE)
        assert traces_of_losses(archive) == ("1.1", ONE)
        take(archive, instance("1.1", PatientName="Einzig^Erna"))
        assert traces_of_losses(archive) == ()
        remove(archive)
    assert not any(b"Einzig" in each.read_bytes() for each in tmp_path.glob("index.sqlite*"))


@pytest.mark.parametrize("lacking", ["lost_arrival_ended", "lost_study_ended"])
def test_an_update_removes_only_the_rows_of_losses_that_have_ended(
    tmp_path: Path, lacking: str
) -> None:
    with Archive.open(tmp_path) as archive:
        archive._storage.index.execute(f"DROP TRIGGER {lacking}")  # as with release 0.6.0
        take(archive, instance("1.1"))
        take(archive, instance("2.1", StudyInstanceUID=TWO))
        lose(archive, ONE)
        lose(archive, TWO)
        take(archive, instance("1.1"))
        assert len(traces_of_losses(archive)) == 3
        archive._storage.index.execute("DELETE FROM facts WHERE name = 'format'")
    complete_index(tmp_path / "index.sqlite")
    with Archive.open(tmp_path) as archive:
        assert traces_of_losses(archive) == ("2.1", TWO)
