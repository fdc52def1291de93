"""Repairs at the start, and lost or damaged files that a reader finds."""

import errno
import os
import sqlite3
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from meshpacs.archive import recovery
from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.export import export_study
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.database import IndexDatabase
from meshpacs.archive.index.writer import StoreOutcome, WrittenInstance
from meshpacs.archive.recovery import RepairReport
from meshpacs.archive.unreadable import FileUnreadable
from meshpacs.archive.writers.instance_writer import Storage
from meshpacs.common.disk import DiskFull, DiskReadOnly, IndexBusy, IndexDamaged, disk_fault
from meshpacs.common.errors import Damaged, LocalFault, Unavailable
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from tests.archive.writers.test_staging import LARGE, begin, fetch
from tests.dataset.small_files import blobs, dataset, instance, store, stored_file, take

STUDY = "1.2.3.1"


def reopened(folder: Path) -> RepairReport:
    with Archive.open(folder) as archive:
        return archive.repaired


def filled(folder: Path, count: int = 3) -> None:
    with Archive.open(folder) as archive:
        for i in range(count):
            take(archive, instance(f"1.2.{i}", InstanceNumber=str(i)))


def test_after_a_clean_stop_there_is_nothing_to_repair(tmp_path: Path) -> None:
    filled(tmp_path)
    report = reopened(tmp_path)
    assert report == RepairReport()
    assert report.sentences == ()


def test_partly_received_files_are_removed_and_stages_kept(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        stage = archive.stage("kept")
        begin(stage, LARGE, "1.2.5", 1)
        stage.close()
    (tmp_path / "arriving" / "1-1.part").write_bytes(b"half")
    (tmp_path / "staging" / "forgotten").mkdir()
    (tmp_path / "staging" / "forgotten" / "x.part").write_bytes(b"half")
    report = reopened(tmp_path)
    assert (report.temporary_removed, report.stages_removed) == (1, 1)
    assert report.unfinished == ("kept",)
    assert report.sentences == (
        "Partly received files removed: 1.",
        "Abandoned fetches removed: 1.",
    )
    assert len(list((tmp_path / "staging").rglob("*.part"))) == 1
    assert list((tmp_path / "arriving").iterdir()) == []


def test_a_received_blob_without_a_row_is_added_to_the_index(tmp_path: Path) -> None:
    filled(tmp_path)
    con = sqlite3.connect(tmp_path / INDEX_FILE)
    with con:
        con.execute("DELETE FROM instances WHERE sop_uid = '1.2.1'")
        con.execute("DELETE FROM contents WHERE content NOT IN (SELECT content FROM instances)")
    con.close()
    with Archive.open(tmp_path) as archive:
        assert archive.repaired.recovered == 1
        assert {entry.sop_uid for entry in archive.study_entries(STUDY)} == {
            "1.2.0",
            "1.2.1",
            "1.2.2",
        }


def test_a_disk_that_is_full_while_the_index_is_rebuilt_loses_no_blob(tmp_path: Path) -> None:
    filled(tmp_path)
    for path in tmp_path.glob(f"{INDEX_FILE}*"):
        path.unlink()
    is_full = False

    def sync(number: int) -> None:
        nonlocal is_full
        is_full |= stat.S_ISREG(os.fstat(number).st_mode)  # a blob is being added
        if is_full and stat.S_ISDIR(os.fstat(number).st_mode):
            raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.raises(DiskFull):
        Archive.open(tmp_path, sync=sync)
    assert len(blobs(tmp_path)) == 3


def test_a_damaged_blob_without_a_row_is_moved_to_damaged(tmp_path: Path) -> None:
    filled(tmp_path, 1)
    (path,) = blobs(tmp_path)
    other = path.with_name("ab" * 32 + path.name[64:])
    shelf = tmp_path / "blobs" / "ab"
    shelf.mkdir(exist_ok=True)
    (shelf / other.name).write_bytes(path.read_bytes())
    (shelf / ("ab" + "cd" * 31 + path.name[64:])).write_bytes(b"torn")
    for name in ("notes.txt", "xy" * 32 + "-1.2.dcm", "ab-1.2.dcm"):
        (shelf / name).write_bytes(b"not ours")
    (tmp_path / "blobs" / "stray").write_bytes(b"")
    report = reopened(tmp_path)
    assert (report.damaged, report.recovered) == (5, 0)
    assert len(list((tmp_path / "damaged").iterdir())) == 5
    assert reopened(tmp_path) == RepairReport()


def test_a_fetched_blob_without_a_row_is_removed(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        fetch(archive.stage("s"), dataset("1.2.7"), "1.2.7")
        fetch(archive.stage("s"), dataset("1.2.8"), "1.2.8")
    con = sqlite3.connect(tmp_path / INDEX_FILE)
    with con:
        con.execute("DELETE FROM staged WHERE sop_uid = '1.2.7'")
        con.execute("DELETE FROM contents WHERE content NOT IN (SELECT content FROM staged)")
    con.close()
    report = reopened(tmp_path)
    assert (report.fetched_removed, report.recovered) == (1, 0)
    with Archive.open(tmp_path) as archive:
        assert [entry.sop_uid for entry in archive.stage("s").entries()] == ["1.2.8"]


@pytest.mark.parametrize("missing", [True, False])
def test_a_start_lists_lost_instances_until_they_are_stored_again(
    tmp_path: Path, missing: bool
) -> None:
    with Archive.open(tmp_path) as archive:
        lost = take(archive, instance("1.2.0", InstanceNumber="0")).entry
        kept = take(archive, instance("1.2.1", Modality="MR", series="1.3")).entry
        store(archive, dataset("1.2.1", PatientName="aside"), "1.2.1")
        path, _, _ = stored_file(archive, lost.root)
    if missing:
        path.unlink()
    else:
        path.write_bytes(path.read_bytes()[:-1])
    with Archive.open(tmp_path) as archive:
        assert archive.repaired.lost == 1
        assert archive.repaired.damaged == (0 if missing else 1)
        assert archive.study_entries(STUDY) == (kept,)
        (row,) = archive.search(Query(Level.STUDY)).rows
        assert row.record[0x0020_1208] == ("1",)
        assert row.record[0x0020_1206] == ("1",)
        assert row.record[0x0008_0061] == ("MR",)
        assert [loss.sop_uid for loss in archive.losses()] == ["1.2.0"]
        assert archive.counts().losses == 1
        assert take(archive, instance("1.2.0", InstanceNumber="0")).outcome is StoreOutcome.STORED
        assert archive.losses() == ()
        assert archive.study_entries(STUDY) == tuple(sorted((lost, kept)))


def test_an_image_of_another_study_with_the_same_uid_ends_no_loss(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        path, _, _ = stored_file(archive, take(archive, instance("1.2.0")).entry.root)
    path.unlink()
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.2.0", study="1.9", series="1.9.1"))
        assert [loss.study_uid for loss in archive.losses()] == [STUDY]
        take(archive, instance("1.2.0"))
        assert archive.losses() == ()


@pytest.mark.parametrize("what", ["flipped", "gone", "short"])
def test_damaged_leaves_are_never_returned(tmp_path: Path, what: str) -> None:
    with Archive.open(tmp_path) as archive:
        only = store(archive, LARGE, "1.2.5").entry
        path, offset, _ = stored_file(archive, only.root)
        raw = bytearray(path.read_bytes())
        if what == "flipped":
            raw[offset + LEAF_BYTES + 7] ^= 4
            path.write_bytes(raw)
        elif what == "short":
            path.write_bytes(raw[: offset + LEAF_BYTES + 7])
        else:
            path.unlink()
        if what != "gone":
            assert Contents(archive).read_leaf(only.root, 0) == LARGE[:LEAF_BYTES]
        with pytest.raises(Damaged, match="Instances lost: 1"):
            Contents(archive).read_leaf(only.root, 1)
        with pytest.raises(Unavailable):
            Contents(archive).read_leaf(only.root, 0)
        assert archive.study_entries(STUDY) == ()
        counts = archive.counts()
        assert (counts.patients, counts.studies, counts.series, counts.losses) == (0, 0, 0, 1)
        assert len(list((tmp_path / "damaged").iterdir())) == (0 if what == "gone" else 1)
        assert store(archive, LARGE, "1.2.5").outcome is StoreOutcome.STORED
        assert Contents(archive).read_leaf(only.root, 1) == LARGE[LEAF_BYTES : 2 * LEAF_BYTES]


@pytest.mark.parametrize("gone", [True, False])
def test_damaged_instances_are_not_exported(tmp_path: Path, gone: bool) -> None:
    with Archive.open(tmp_path / "a") as archive:
        entry = take(archive, instance()).entry
        path, _, _ = stored_file(archive, entry.root)
        if gone:
            path.unlink()
        else:
            path.write_bytes(path.read_bytes()[:-4] + b"torn")
        with pytest.raises(Damaged):
            export_study(Contents(archive), [entry], tmp_path / "out")
        assert not [*tmp_path.glob("out/*/*")]


def test_storing_an_instance_again_replaces_a_missing_blob(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        entry = take(archive, instance()).entry
        path, _, _ = stored_file(archive, entry.root)
        path.unlink()
        assert store(archive, dataset(), "1.2.3").outcome is StoreOutcome.UNCHANGED
        assert Contents(archive).read_leaf(entry.root, 0) == dataset()


def test_a_missing_index_is_rebuilt_from_the_blobs(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        first = take(archive, instance("1.2.0", PatientName="first")).entry
        second = take(archive, instance("1.2.0", PatientName="second")).entry
        fetched = fetch(archive.stage("s"), dataset("1.2.9"), "1.2.9")
        archive.adopt("s")
        for age, entry in ((20, first), (10, second)):
            path, _, _ = stored_file(archive, entry.root)
            stamp = path.stat().st_mtime - age
            os.utime(path, (stamp, stamp))
    for name in tmp_path.glob(f"{INDEX_FILE}*"):
        name.unlink()
    with Archive.open(tmp_path) as archive:
        assert archive.repaired.index_rebuilt
        assert archive.repaired.recovered == 3
        assert archive.study_entries(STUDY) == tuple(sorted((first, fetched)))
        assert archive.own_entries(STUDY) == (first,)
        assert [conflict.aside for conflict in archive.versions.conflicts()] == [second.content]
    assert reopened(tmp_path) == RepairReport()


def test_a_missing_staged_file_is_fetched_again_and_not_listed_as_lost(
    tmp_path: Path,
) -> None:
    with Archive.open(tmp_path) as archive:
        stage = archive.stage("s")
        gone = fetch(stage, dataset("1.2.7"), "1.2.7")
        kept = fetch(stage, dataset("1.2.8"), "1.2.8")
        path, _, _ = stored_file(archive, gone.root)
    path.unlink()
    with Archive.open(tmp_path, check=False) as archive:
        assert archive.repaired == RepairReport(unfinished=("s",))
        assert archive.losses() == ()
        stage = archive.stage("s")
        assert stage.entries() == (kept,)
        fetch(stage, dataset("1.2.7"), "1.2.7")
        assert archive.adopt("s").stored == 2
        assert Contents(archive).read_leaf(gone.root, 0) == dataset("1.2.7")


def forget_clean_stop(folder: Path) -> None:
    """Leave the index as after a crash."""
    con = sqlite3.connect(folder / INDEX_FILE)
    with con:
        con.execute("DELETE FROM facts WHERE name = 'clean'")
    con.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    con.close()


def damage_index(folder: Path, where: int, size: int) -> None:
    forget_clean_stop(folder)
    index = folder / INDEX_FILE
    raw = bytearray(index.read_bytes())
    where %= len(raw)
    raw[where : where + size] = b"\0" * size
    index.write_bytes(raw)


@pytest.mark.parametrize(("where", "size"), [(0, 40_000), (5000, 40_000), (-4088, 32)])
def test_a_damaged_index_is_rebuilt(tmp_path: Path, where: int, size: int) -> None:
    filled(tmp_path, 40)
    damage_index(tmp_path, where, size)
    with Archive.open(tmp_path) as archive:
        assert archive.repaired.index_rebuilt
        assert archive.repaired.sentences[0].startswith("The index was missing or damaged")
        assert len(archive.study_entries(STUDY)) == 40
    assert (tmp_path / "damaged" / INDEX_FILE).exists()


def test_a_study_never_lists_images_whose_files_were_lost_before_the_start(tmp_path: Path) -> None:
    filled(tmp_path)
    blobs(tmp_path)[0].unlink()
    with Archive.open(tmp_path, check=False) as archive:
        assert len(archive.study_entries(STUDY)) == len(archive.own_entries(STUDY)) == 2
        assert len(archive.losses()) == archive.repaired.lost == 1


def test_an_image_stored_while_files_are_compared_is_not_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Archive.open(tmp_path / "other") as other:
        root = take(other, instance()).entry.root
    with Archive.open(tmp_path / "archive", check=False) as archive:
        read_rows = recovery._read_rows

        def store_after_listing(
            index: IndexDatabase, subfolder: str, *, fetched: bool
        ) -> list[tuple[BlobName, int]]:
            if subfolder == root[:1].hex():
                take(archive, instance())
            return list(read_rows(index, subfolder, fetched=fetched))

        monkeypatch.setattr(recovery, "_read_rows", store_after_listing)
        monkeypatch.setattr(recovery, "_subfolders_with_rows", lambda _: {root[:1].hex()})
        for _ in archive.compare_files():
            pass
        assert archive.repaired == RepairReport(is_new_index=True)
        Contents(archive).read_leaf(root, 0)


def test_an_image_sent_again_while_its_file_is_recovered_keeps_its_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    filled(tmp_path, 1)
    con = sqlite3.connect(tmp_path / INDEX_FILE)
    with con:
        con.execute("DELETE FROM instances")
        con.execute("DELETE FROM contents")
    con.close()
    with Archive.open(tmp_path, check=False) as archive:
        read_blob = recovery._read_blob

        def send_again(storage: Storage, path: Path, name: BlobName) -> WrittenInstance:
            written = read_blob(storage, path, name)
            take(archive, instance("1.2.0", InstanceNumber="0"))
            return written

        monkeypatch.setattr(recovery, "_read_blob", send_again)
        for _ in archive.compare_files():
            pass
        assert archive.repaired == RepairReport()
        (entry,) = archive.study_entries(STUDY)
        Contents(archive).read_leaf(entry.root, 0)


def test_an_image_deleted_while_files_are_compared_does_not_come_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    filled(tmp_path)
    with Archive.open(tmp_path, check=False) as archive:
        read_rows = recovery._read_rows

        def delete(
            index: IndexDatabase, subfolder: str, *, fetched: bool
        ) -> list[tuple[BlobName, int]]:
            rows = list(read_rows(index, subfolder, fetched=fetched))
            if rows:
                archive.remove_study(STUDY, archive.study_entries(STUDY))
            return rows

        monkeypatch.setattr(recovery, "_read_rows", delete)
        for _ in archive.compare_files():
            pass
        assert archive.study_entries(STUDY) == ()
        assert archive.repaired == RepairReport()
    assert blobs(tmp_path) == []


def test_a_damaged_index_that_is_found_in_use_is_rebuilt_at_the_next_start(tmp_path: Path) -> None:
    filled(tmp_path, 40)
    damage_index(tmp_path, -4088, 32)  # where a start does not read
    archive = Archive.open(tmp_path, check=False)
    with pytest.raises(IndexDamaged, match="Restart the node"):
        archive.check_index()
    archive.close()
    with Archive.open(tmp_path, check=False) as archive:
        assert archive.repaired.index_rebuilt
        assert len(archive.study_entries(STUDY)) == 40


def test_an_index_that_was_not_checked_after_a_crash_is_checked_at_the_next_start(
    tmp_path: Path,
) -> None:
    filled(tmp_path)
    forget_clean_stop(tmp_path)
    for _ in range(2):
        with Archive.open(tmp_path, check=False) as archive:
            assert archive.repaired.unclean
    with Archive.open(tmp_path, check=False) as archive:
        archive.check_index()
    assert not reopened(tmp_path).unclean


def test_an_index_of_a_newer_version_is_refused(tmp_path: Path) -> None:
    filled(tmp_path, 1)
    con = sqlite3.connect(tmp_path / INDEX_FILE)
    con.execute("PRAGMA user_version = 99")
    con.close()
    with pytest.raises(LocalFault, match="newer meshpacs"):
        Archive.open(tmp_path)


def test_a_start_that_fails_raises_a_mesh_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    filled(tmp_path, 1)

    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as patch:
        patch.setattr("meshpacs.archive.recovery._read_rows", full)
        with pytest.raises(Unavailable):
            Archive.open(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "mkdir", full)
        with pytest.raises(Unavailable):
            Archive.open(tmp_path)
    with pytest.raises(LocalFault, match="EBCDIC"):
        Archive.open(tmp_path, default_charset="EBCDIC")


def test_a_closed_archive_raises_an_error(tmp_path: Path) -> None:
    archive = Archive.open(tmp_path)
    archive.close()
    with pytest.raises(LocalFault, match="closed"):
        archive.counts()
    with pytest.raises(LocalFault, match="closed"):
        archive.keep_boot(b"n", 1)


def test_a_temporary_file_of_an_earlier_process_is_not_overwritten(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        (tmp_path / "arriving" / f"{os.getpid()}-0.part").write_bytes(b"theirs")
        assert take(archive, instance()).outcome is StoreOutcome.STORED


def test_a_read_error_does_not_mark_instances_as_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def denied(*_: object, **__: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    with Archive.open(tmp_path) as archive:
        entry = take(archive, instance()).entry
        with monkeypatch.context() as patch:
            patch.setattr(archive._storage.blobs, "open", denied)
            with pytest.raises(FileUnreadable, match="Permission denied"):
                Contents(archive).read_leaf(entry.root, 0)
            with pytest.raises(FileUnreadable):
                export_study(Contents(archive), [entry], tmp_path / "out")
            patch.setattr("shutil.disk_usage", denied)
            with pytest.raises(DiskReadOnly):
                archive.disk.free_bytes()
        assert Contents(archive).read_leaf(entry.root, 0) == dataset()


def test_an_archive_that_could_not_note_its_stop_opens_as_unclean(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive = Archive.open(tmp_path)
    take(archive, instance())

    def full(*_: object) -> None:
        raise DiskReadOnly("It cannot be written.")

    monkeypatch.setattr(archive._storage.index, "write", full)
    archive.close()
    with Archive.open(tmp_path) as again:
        assert again.repaired.unclean
        assert again.repaired.sentences == ()
        assert len(again.study_entries(STUDY)) == 1


def test_disk_errors_have_types_and_name_no_files(tmp_path: Path) -> None:
    for code, kind in (
        (sqlite3.SQLITE_READONLY, DiskReadOnly),
        (sqlite3.SQLITE_BUSY, IndexBusy),
        (sqlite3.SQLITE_CORRUPT, IndexDamaged),
        (sqlite3.SQLITE_INTERNAL, Unavailable),
    ):
        error = sqlite3.OperationalError("words")
        error.sqlite_errorcode = code
        assert type(disk_fault(error, tmp_path)) is kind
    patient = OSError(errno.EIO, "Input/output error", "/media/DOE^JANE/1.dcm")
    assert "DOE" not in str(disk_fault(patient, tmp_path))


# A killed process

KILLED = """
import os, sys, threading
from pathlib import Path
from meshpacs.archive.archive import Archive
from tests.dataset.small_files import instance, take

archive = Archive.open(Path(sys.argv[1]))
out = os.fdopen(1, "wb", buffering=0)

def work(part):
    for i in range(part, 100_000, 3):
        entry = take(archive, instance(f"1.2.{i}", pixels=os.urandom(2000))).entry
        out.write(f"{entry.sop_uid} {entry.root.hex()}\\n".encode())

# The main thread waits, because Python starts no threads after its end, and the index needs some.
threads = [threading.Thread(target=work, args=(part,)) for part in range(3)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
"""


@pytest.mark.parametrize("count", [5, 60])
def test_a_killed_import_loses_nothing_that_was_acknowledged(tmp_path: Path, count: int) -> None:
    command = [sys.executable, "-c", KILLED, str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            said = [process.stdout.readline() for _ in range(count)]
        finally:
            process.kill()
        said += process.stdout.read().splitlines(keepends=True)
    acknowledged = dict(line.decode().split() for line in said if line.endswith(b"\n"))
    with Archive.open(tmp_path) as archive:
        assert archive.repaired.unclean
        assert archive.repaired.lost == 0
        found = {entry.sop_uid: entry.root for entry in archive.study_entries(STUDY)}
        assert len(acknowledged) >= count
        assert {uid: found[uid].hex() for uid in acknowledged} == acknowledged
        for root in found.values():
            Contents(archive).read_leaf(root, 0)
        assert archive.versions.conflicts() == ()
    assert reopened(tmp_path) == RepairReport()


def test_empty_subfolders_take_no_steps_of_a_comparison(tmp_path: Path) -> None:
    archive = Archive.open(tmp_path)
    try:
        assert list(archive.compare_files()) == []
    finally:
        archive.close()
