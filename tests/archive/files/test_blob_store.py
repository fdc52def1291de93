"""Writing files, keeping disk space free, and measuring syncs."""

import errno
import os
import shutil
from collections import namedtuple
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.file_import.importer import Importer
from meshpacs.archive.file_import.views import ImportStatus
from meshpacs.archive.files.disk_space import (
    SYNC_AGE_S,
    SYNCS_NEEDED,
    DiskSpace,
    SyncTimes,
    free_reserve_to_start,
)
from meshpacs.archive.writers.instance_writer import SPACE_CHECK_BYTES
from meshpacs.common.disk import DiskReadOnly, DiskReserveReached, open_private, write_all
from meshpacs.common.limits import LEAF_BYTES, RESERVE_FILE_BYTES
from tests.archive.writers.test_staging import LARGE, begin, parts
from tests.dataset.small_files import instance, take

PIECES = b"", b"a preface", b"", memoryview(b"the data set itself"), bytearray(b".")


@pytest.mark.parametrize("most", [1, 9, 10, 28, 1000])
def test_write_all_writes_everything_in_order_even_if_the_system_takes_little_at_a_time(
    most: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = 0

    def sparing(number: int, pieces: Sequence[memoryview]) -> int:
        nonlocal calls
        calls += 1
        return os.write(number, b"".join(pieces)[:most])

    monkeypatch.setattr(os, "writev", sparing, raising=False)
    with open_private(tmp_path / "file", "xb") as file:
        write_all(file, *PIECES)
        write_all(file)
    assert (tmp_path / "file").read_bytes() == b"".join(PIECES)
    assert calls == {1: 28, 9: 4, 10: 3, 28: 1, 1000: 1}[most]


def test_write_all_writes_one_piece_at_a_time_where_writev_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "writev", raising=False)
    with open_private(tmp_path / "file", "xb") as file:
        write_all(file, *PIECES)
    assert (tmp_path / "file").read_bytes() == b"".join(PIECES)


MIB = 1024 * 1024
KEEP = 100 * MIB

Usage = namedtuple("Usage", "total used free")  # noqa: PYI024  # as shutil's


class Disk:
    """A disk whose free space the test sets."""

    def __init__(self) -> None:
        self.free = 10**12
        self.error: int | None = None

    def usage(self, _folder: object) -> Usage:
        if self.error is not None:
            raise OSError(self.error, os.strerror(self.error))
        return Usage(10**12, 10**12 - self.free, self.free)


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk()
    monkeypatch.setattr(shutil, "disk_usage", disk.usage)
    return disk


@pytest.fixture
def archive(tmp_path: Path, disk: Disk) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive", keep_free_bytes=KEEP) as opened:
        yield opened


def test_only_instances_are_refused_when_the_space_kept_free_is_reached(
    archive: Archive, disk: Disk
) -> None:
    take(archive, instance("1.1"))
    disk.free = KEEP - 1
    with pytest.raises(
        DiskReserveReached, match=r"99 MiB are free on the disk of .*, and the last 100 are"
    ):
        take(archive, instance("1.2"))
    with pytest.raises(DiskReserveReached):
        begin(archive.stage("s"), LARGE, "1.2.5", 1)
    with pytest.raises(DiskReserveReached):
        archive.disk.check()
    assert list((archive.folder / "arriving").iterdir()) == []
    archive.keep_boot(b"n", 1)
    (entry,) = archive.study_entries("1.2.3.1")
    assert Contents(archive).read_leaf(entry.root, 0)
    archive.remove_study("1.2.3.1", [entry])
    disk.free = KEEP + MIB
    take(archive, instance("1.2"))
    archive.disk.check()


def test_a_disk_is_full_when_an_instance_of_1_mib_does_not_fit(
    archive: Archive, disk: Disk
) -> None:
    disk.free = KEEP + MIB - 1
    take(archive, instance("1.1"))
    with pytest.raises(DiskReserveReached, match=r"no room for an instance of 1\.0 MiB"):
        archive.disk.check()


def test_an_instance_of_unknown_size_is_refused_while_it_is_received(
    archive: Archive, disk: Disk
) -> None:
    with archive.write_instance() as writer:
        writer.write(instance("1.1"))
        disk.free = KEEP
        for _ in range(SPACE_CHECK_BYTES // MIB - 1):
            writer.write(bytes(MIB))
        with pytest.raises(DiskReserveReached):
            writer.write(bytes(MIB))
    assert list((archive.folder / "arriving").iterdir()) == []


def test_fetching_a_large_instance_stops_and_resumes_with_the_free_space(
    archive: Archive, disk: Disk
) -> None:
    stage = archive.stage("s")
    begin(stage, LARGE, "1.2.5", 1)
    disk.free = KEEP + LEAF_BYTES - 1
    with pytest.raises(DiskReserveReached):
        stage.write(parts(LARGE, "1.2.5", 1, 2))
    stage.close()
    disk.free += 1
    stage = archive.stage("s")
    assert begin(stage, LARGE, "1.2.5", 2) == 1
    stage.close()


def test_a_disk_whose_free_space_cannot_be_read_is_a_mesh_error(
    archive: Archive, disk: Disk
) -> None:
    disk.error = errno.EACCES
    with pytest.raises(DiskReadOnly):
        archive.disk.require_space(1, "something")
    with pytest.raises(DiskReadOnly):
        take(archive, instance("1.1"))


def test_an_import_refuses_each_file_until_there_is_space(
    archive: Archive, disk: Disk, tmp_path: Path
) -> None:
    for number in range(3):
        (tmp_path / f"{number}.dcm").write_bytes(instance(f"1.{number}"))
    paths = sorted(tmp_path.glob("*.dcm"))
    disk.free = 0
    outcomes = list(Importer(archive, paths))
    assert {outcome.name for outcome in outcomes} == {str(path) for path in paths}
    assert {outcome.taken for outcome in outcomes} == {ImportStatus.REFUSED}
    assert {outcome.reason for outcome in outcomes} == {"no-room"}
    disk.free = 10**12
    assert {outcome.taken for outcome in Importer(archive, paths)} == {ImportStatus.STORED}


@pytest.fixture
def sparse_reserve() -> None:
    """The tests of this file get a real reserve."""


def test_the_reserve_is_created_once_and_only_if_there_is_space(
    tmp_path: Path, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    space = DiskSpace(tmp_path, KEEP)
    disk.free = KEEP + RESERVE_FILE_BYTES - 1
    space.create_reserve()
    assert not (tmp_path / "reserve").exists()
    assert not space.remove_reserve()
    disk.free += 1
    space.create_reserve()
    space.create_reserve()
    facts = (tmp_path / "reserve").stat()
    assert facts.st_size == RESERVE_FILE_BYTES
    assert facts.st_blocks * 512 >= RESERVE_FILE_BYTES
    assert space.remove_reserve()

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr("meshpacs.archive.files.disk_space._allocate", full)
    space.create_reserve()
    assert not (tmp_path / "reserve").exists()


def test_an_incomplete_reserve_is_completed(tmp_path: Path, disk: Disk) -> None:
    space = DiskSpace(tmp_path, KEEP)
    (tmp_path / "reserve").touch()
    assert space.keep_free_bytes == KEEP + RESERVE_FILE_BYTES
    disk.free = KEEP + RESERVE_FILE_BYTES
    space.create_reserve()
    assert (tmp_path / "reserve").stat().st_blocks * 512 >= RESERVE_FILE_BYTES
    assert space.keep_free_bytes == KEEP


def test_instances_may_not_use_the_space_of_a_missing_reserve(archive: Archive, disk: Disk) -> None:
    assert archive.disk.keep_free_bytes == KEEP
    (archive.folder / "reserve").unlink()
    assert archive.disk.keep_free_bytes == KEEP + RESERVE_FILE_BYTES
    disk.free = KEEP + RESERVE_FILE_BYTES - 1
    with pytest.raises(DiskReserveReached):
        take(archive, instance("1.1"))
    disk.free += 1
    archive.disk.maintain_free_space()
    disk.free -= RESERVE_FILE_BYTES
    take(archive, instance("1.1"))


def test_the_log_of_the_index_is_truncated_when_little_space_is_free(
    archive: Archive, disk: Disk
) -> None:
    take(archive, instance("1.1"))
    log = archive.folder / "index.sqlite-wal"
    archive.disk.maintain_free_space()
    assert log.stat().st_size > 0
    disk.free = KEEP + RESERVE_FILE_BYTES - 1
    archive.disk.maintain_free_space()
    assert log.stat().st_size == 0
    take(archive, instance("1.2"))
    disk.error = errno.EIO
    archive.disk.maintain_free_space()  # ignores errors
    assert archive.counts().instances == 2


def test_without_space_to_keep_free_there_is_no_reserve(tmp_path: Path, disk: Disk) -> None:
    with Archive.open(tmp_path) as archive:
        disk.free = 0
        archive.disk.require_space(10**9, "anything")
        archive.disk.maintain_free_space()
        assert not (tmp_path / "reserve").exists()


def test_a_start_on_a_full_disk_removes_the_reserve(tmp_path: Path, disk: Disk) -> None:
    Archive.open(tmp_path, keep_free_bytes=KEEP).close()
    free_reserve_to_start(tmp_path)
    assert (tmp_path / "reserve").exists()
    disk.free = 0
    free_reserve_to_start(tmp_path)
    assert not (tmp_path / "reserve").exists()
    free_reserve_to_start(tmp_path / "not there yet")


def test_the_percentile_of_sync_times_needs_enough_recent_syncs() -> None:
    now, takes = 0.0, 0.01
    done = []

    def sync(handle: int) -> None:
        nonlocal now
        done.append(handle)
        now += takes

    pace = SyncTimes(sync, lambda: now)
    for number in range(SYNCS_NEEDED - 1):
        pace.sync(number)
    assert pace.p95_us() is None
    pace.sync(99)
    assert done == [*range(SYNCS_NEEDED - 1), 99]
    assert pace.p95_us() == 10_000
    takes = 2.0
    pace.sync(1)
    pace.sync(1)
    assert pace.p95_us() == 2_000_000  # two of 22 are more than one in twenty
    now += SYNC_AGE_S
    assert pace.p95_us() is None
