"""Instances of a C-STORE wait for one flush of the disk, and a power cut takes none of them."""

import errno
import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshpacs.archive import recovery
from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.context import Storage
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.files.prepared_files import MAX_PREPARED_BYTES, PREPARED
from meshpacs.archive.index.writer import StoreOutcome, WrittenInstance
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from meshpacs.common.disk import DiskFull, Unavailable
from tests.dataset.small_files import CT, EXPLICIT, blobs, dataset, instance, store, take

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="files are prepared on Linux only")

STUDY = "1.2.3.1"


class Syncs:
    """What was made durable, by inode."""

    def __init__(self) -> None:
        self.inodes: list[int] = []
        self.error = 0

    def __call__(self, number: int) -> None:
        if self.error:
            raise OSError(self.error, os.strerror(self.error))
        self.inodes.append(os.fstat(number).st_ino)


@pytest.fixture
def syncs() -> Syncs:
    return Syncs()


@pytest.fixture
def archive(tmp_path: Path, syncs: Syncs) -> Iterator[Archive]:
    """An archive that has received one instance, after which files are prepared."""
    with Archive.open(tmp_path / "archive", sync=syncs) as opened:
        send(opened, "1.1")
        opened.note_changed(())
        yield opened


def send(archive: Archive, sop: str, **what: object) -> StoreOutcome:
    return store(archive, dataset(sop, **what), sop).outcome  # type: ignore[arg-type]


def received(folder: Path) -> list[Path]:
    """Files in use."""
    return [path for path in (folder / "received").iterdir() if path.stat().st_size]


def sop_uids(archive: Archive, study: str = STUDY) -> list[str]:
    return [entry.sop_uid for entry in archive.study_entries(study)]


@contextmanager
def power_cut(archive: Archive, act: Callable[[], object]) -> Iterator[Archive]:
    """The archive that a power cut leaves if only what `act` must make durable is on the disk."""
    left = archive.folder.with_name("left")
    names = [INDEX_FILE, f"{INDEX_FILE}-wal"]
    before = {name: (archive.folder / name).read_bytes() for name in names}
    durable = blobs(archive.folder)
    act()
    shutil.copytree(archive.folder, left)
    (left / f"{INDEX_FILE}-shm").unlink()
    for name, content in before.items():
        (left / name).write_bytes(content)
    for path in blobs(archive.folder):
        if path not in durable:
            (left / path.relative_to(archive.folder)).unlink()
    with Archive.open(left) as opened:
        yield opened
    with Archive.open(left) as again:
        assert again.repaired.sentences == ()


def test_a_received_instance_waits_only_for_its_own_bytes(archive: Archive, syncs: Syncs) -> None:
    syncs.inodes.clear()
    assert send(archive, "1.2") is StoreOutcome.STORED
    (path,) = received(archive.folder)
    assert syncs.inodes == [path.stat().st_ino]
    assert sop_uids(archive) == ["1.1", "1.2"]


def test_a_power_cut_takes_no_received_instance(archive: Archive) -> None:
    sent = [f"1.2.{number}" for number in range(10, 15)]
    with power_cut(archive, lambda: [send(archive, sop) for sop in sent]) as left:
        assert left.repaired.sentences == (
            "Instances stored after a crash had interrupted them: 5.",
        )
        assert sop_uids(left) == ["1.1", *sent]
        for entry in left.study_entries(STUDY):
            Contents(left).read_leaf(entry.root, 0)


def test_a_partly_written_instance_is_removed_after_a_power_cut(archive: Archive) -> None:
    def write_partly() -> None:
        send(archive, "1.2")
        (path,) = received(archive.folder)
        with path.open("r+b") as file:
            file.seek(-1, os.SEEK_END)
            file.write(b"\0")

    with power_cut(archive, write_partly) as left:
        assert left.repaired.temporary_removed == 1
        assert received(left.folder) == []


def test_an_unfinished_instance_is_removed_at_the_next_start(archive: Archive) -> None:
    with (
        archive.write_instance(AnnouncedInstance(CT, "1.2", EXPLICIT)) as arrival,
        power_cut(archive, lambda: arrival.write(dataset("1.2"))) as left,
    ):
        assert left.repaired.temporary_removed == 1
        assert sop_uids(left) == ["1.1"]


def test_of_two_conflicting_instances_the_first_one_is_visible_after_a_power_cut(
    archive: Archive,
) -> None:
    def both() -> None:
        for number, sop in enumerate(("1.2", "1.2")):
            send(archive, sop, pixels=bytes([number, 0]))
        for path in received(archive.folder):
            os.utime(path, ns=(0, int(path.stem.rpartition("-")[2])))

    with power_cut(archive, both) as left:
        (_, entry) = left.study_entries(STUDY)
        assert Contents(left).read_leaf(entry.root, 0).endswith(b"\0\0")
        (conflict,) = left.versions.conflicts()
        assert conflict.came_from == "MODALITY"


def test_a_fetched_instance_that_was_also_received_stays_own_after_a_power_cut(
    archive: Archive,
) -> None:
    take(archive, instance("1.2"), own=False)
    with power_cut(archive, lambda: send(archive, "1.2")) as left:
        assert left.own_entries(STUDY) == left.study_entries(STUDY)


def test_everything_received_is_durable_before_anything_else_is_written(
    archive: Archive, syncs: Syncs
) -> None:
    before = blobs(archive.folder)
    send(archive, "1.2")
    (blob,) = set(blobs(archive.folder)) - set(before)
    wanted = archive.folder / "received", archive.folder / f"{INDEX_FILE}-wal", blob.parent
    syncs.inodes.clear()
    archive.note_changed(())
    assert {path.stat().st_ino for path in wanted} <= set(syncs.inodes)
    assert received(archive.folder) == []
    assert blob.stat().st_nlink == 1


def test_a_study_is_deleted_after_its_names_in_received_are_durably_gone(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    durable: list[Path] = []
    sync_folder = archive._storage.blobs.prepared._sync_folder

    def sync(folder: Path) -> None:
        sync_folder(folder)
        durable[:] = received(archive.folder)

    monkeypatch.setattr(archive._storage.blobs.prepared, "_sync_folder", sync)
    with archive.write_instance(AnnouncedInstance(CT, "1.2", EXPLICIT)) as slow:
        slow.write(dataset("1.2", "1.9", "1.9.1"))
        archive.note_changed(())
        send(archive, "1.3")
        archive.note_changed(())
        assert len(durable) == 1
        slow.commit()
    archive.remove_study("1.9", archive.study_entries("1.9"))
    assert durable == []


def test_a_deleted_study_does_not_come_back_from_a_name_that_could_not_be_removed(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(self: Path, *, missing_ok: bool = False) -> None:
        raise OSError(errno.EIO, "Input/output error")

    send(archive, "1.2", study="1.9", series="1.9.1")
    with monkeypatch.context() as failing:
        failing.setattr(Path, "unlink", fail)
        with pytest.raises(Unavailable):
            archive.remove_study("1.9", archive.study_entries("1.9"))
    archive.remove_study("1.9", archive.study_entries("1.9"))
    assert received(archive.folder) == []


def test_an_instance_that_was_refused_while_the_disk_was_unmounted_does_not_come_back(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    away = archive.folder.with_name("away")

    def unmounted(*_: object, **__: object) -> None:
        archive.folder.rename(away)
        raise Unavailable("The disk is not there.")

    with monkeypatch.context() as failing:
        failing.setattr(archive._storage.index, "write", unmounted)
        with pytest.raises(Unavailable):
            send(archive, "1.2")
    away.rename(archive.folder)
    archive.note_changed(())
    assert received(archive.folder) == []


def test_a_prepared_file_that_somebody_has_removed_is_not_used(archive: Archive) -> None:
    for path in (archive.folder / "received").iterdir():
        path.unlink()
    assert send(archive, "1.2") is StoreOutcome.STORED


def test_a_start_succeeds_although_a_received_file_cannot_be_read(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_blob = recovery._read_blob

    def fail(storage: Storage, path: Path, name: BlobName | None) -> WrittenInstance:
        if path.stat().st_size:
            raise OSError(errno.EIO, "Input/output error")
        return read_blob(storage, path, name)

    def send_and_damage() -> None:
        send(archive, "1.2")
        monkeypatch.setattr(recovery, "_read_blob", fail)

    with power_cut(archive, send_and_damage) as left:
        assert left.repaired.damaged == 1
        assert sop_uids(left) == ["1.1"]


def test_a_rebuilt_index_shows_the_same_one_of_two_conflicting_instances(archive: Archive) -> None:
    send(archive, "1.2", pixels=b"\0\0")
    archive.note_changed(())
    assert send(archive, "1.2", pixels=b"\1\1") is StoreOutcome.CONFLICT
    left = archive.folder.with_name("left")
    shutil.copytree(archive.folder, left)
    for path in left.glob(f"{INDEX_FILE}*"):
        path.unlink()
    with Archive.open(left) as rebuilt:
        (_, entry) = rebuilt.study_entries(STUDY)
        assert Contents(rebuilt).read_leaf(entry.root, 0).endswith(b"\0\0")


def test_many_instances_are_made_durable_together(archive: Archive, syncs: Syncs) -> None:
    syncs.inodes.clear()
    for number in range(PREPARED):
        send(archive, f"1.2.{number}")
    assert len(syncs.inodes) == len(received(archive.folder)) == PREPARED
    send(archive, "1.3")
    assert received(archive.folder) == []


def test_a_large_instance_is_durable_at_once(archive: Archive) -> None:
    send(archive, "1.2", pixels=bytes(MAX_PREPARED_BYTES))
    assert received(archive.folder) == []


def test_a_refused_instance_leaves_nothing(archive: Archive, syncs: Syncs) -> None:
    syncs.error = errno.ENOSPC
    with pytest.raises(DiskFull):
        send(archive, "1.2")
    syncs.error = 0
    assert received(archive.folder) == []
    assert len(blobs(archive.folder)) == 1


def test_an_instance_that_the_index_cannot_take_leaves_nothing(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr("meshpacs.archive.index.writer.add_row", fail)
    with pytest.raises(Unavailable):
        send(archive, "1.2")
    assert received(archive.folder) == []
    assert len(blobs(archive.folder)) == 1


def test_a_disk_that_fails_later_is_reported_to_whoever_writes_next(
    archive: Archive, syncs: Syncs
) -> None:
    send(archive, "1.2")
    syncs.error = errno.EIO
    with pytest.raises(Unavailable):
        archive.note_changed(())
    assert len(received(archive.folder)) == 1
    syncs.error = 0
    archive.note_changed(())
    assert received(archive.folder) == []


@pytest.mark.parametrize(
    ("error", "tries"), [(errno.EOPNOTSUPP, 1), (errno.ENOSPC, 3)], ids=["never", "later"]
)
def test_without_hard_links_everything_is_durable_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int, tries: int
) -> None:
    tried = 0

    def fail(*_: object) -> None:
        nonlocal tried
        tried += 1
        raise OSError(error, os.strerror(error))

    monkeypatch.setattr(Path, "hardlink_to", fail)
    with Archive.open(tmp_path) as archive:
        for sop in ("1.1", "1.2", "1.3"):
            assert send(archive, sop) is StoreOutcome.STORED
            assert list((tmp_path / "received").iterdir()) == []
    assert tried == tries


def test_a_clean_stop_leaves_nothing_to_store_again(archive: Archive) -> None:
    send(archive, "1.2")
    archive.close()
    with Archive.open(archive.folder) as again:
        assert again.repaired.sentences == ()
        assert sop_uids(again) == ["1.1", "1.2"]


def test_a_failed_flush_is_told_and_its_rows_are_written_anew(
    archive: Archive, syncs: Syncs
) -> None:
    send(archive, "1.2")
    index, syncs.error = archive._storage.index, errno.EIO
    index.flush()
    syncs.error = 0  # the system reports it once
    with pytest.raises(Unavailable, match="Input/output error"):
        send(archive, "1.3")
    assert received(archive.folder)
    index.flush()
    assert not (archive.folder / f"{INDEX_FILE}-wal").stat().st_size
    assert (sop_uids(archive), received(archive.folder)) == (["1.1", "1.2"], [])
