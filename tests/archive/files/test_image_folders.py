"""Images on another disk than the index."""

import os
import shutil
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.file_import.other_archives import ArchiveFiles
from meshpacs.archive.files.folder_id import ArchiveMissing, FolderId
from meshpacs.archive.files.image_folders import BESIDE_BLOBS
from meshpacs.common.disk import DiskFull, DiskReadOnly
from meshpacs.common.errors import Unavailable
from tests.dataset.small_files import dataset, instance, store, take

STUDY = "1.2.3.1"


def opened(home, images="", **options):
    folder_id = FolderId(home, home / "archive", has_run=False, images=str(images))
    return Archive.open(home / "archive", folder_id=folder_id, **options)


def move(source, target, names=("blobs", *BESIDE_BLOBS)):
    target.mkdir(exist_ok=True)
    for name in names:
        if (source / name).exists():
            shutil.move(source / name, target / name)


@pytest.fixture
def home(tmp_path):
    """A home with one received image, and a hidden one."""
    home = tmp_path / "home"
    home.mkdir()
    with opened(home) as archive:
        take(archive, instance("1.1"))
        take(archive, instance("1.2"))
        archive.hidden.hide(STUDY, "erased", lambda sop_uid, _: sop_uid == "1.2")
    return home


@pytest.fixture
def disk(tmp_path):
    """An empty folder on another file system than `tmp_path`."""
    for place in map(Path, ("/dev/shm", "/var/tmp")):
        if place.is_dir() and place.stat().st_dev != tmp_path.stat().st_dev:
            with tempfile.TemporaryDirectory(dir=place) as folder:
                yield Path(folder)
            return
    pytest.skip("There is no second file system.")


def works(archive):
    """Store further images in both ways, and see that nothing is lost."""
    take(archive, instance("1.3"))
    for sop in ("1.4", "1.5"):
        store(archive, dataset(sop), sop)
    archive.disk.check()
    assert archive.hidden.count("erased") == 1
    assert (archive.counts().instances, archive.losses()) == (4, ())


def test_moved_images_are_used_and_can_move_back(home, disk):
    move(home / "archive", disk)
    with opened(home, disk) as archive:
        works(archive)
    assert not [*home.rglob("*.dcm"), *disk.rglob("*.sqlite*")]
    move(disk, home / "archive")
    with opened(home) as archive:
        works(archive)


def test_blobs_on_a_disk_of_their_own_have_the_other_folders_inside(home, disk):
    move(home / "archive", disk, ["blobs"])
    (home / "archive/blobs").symlink_to(disk / "blobs")
    with pytest.raises(ArchiveMissing, match=r"still images in .*archive/hidden"):
        opened(home)
    move(home / "archive", disk / "blobs", BESIDE_BLOBS)
    with opened(home) as archive:
        works(archive)
    (home / "mesh.json").touch()
    (hidden,) = home.glob("archive/blobs/hidden/*/*.dcm")
    assert ArchiveFiles(disk).recognize(hidden).kind == "hidden"


@pytest.mark.parametrize("moved", [(), ("blobs",), ("hidden",)])
@pytest.mark.parametrize("accepted", [False, True])
def test_an_unfinished_move_loses_nothing(home, tmp_path, moved, accepted):
    move(home / "archive", tmp_path / "images", moved)
    if accepted:
        (tmp_path / "images/accept").touch()
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(ArchiveMissing, match="still images"):
        opened(home, tmp_path / "images")
    assert sorted(tmp_path.rglob("*")) == before


def test_an_unfinished_second_move_is_noticed_too(home, tmp_path):
    move(home / "archive", tmp_path / "first")
    opened(home, tmp_path / "first").close()
    move(tmp_path / "first", tmp_path / "second", ["blobs"])
    with pytest.raises(ArchiveMissing, match="first/hidden"):
        opened(home, tmp_path / "second")


def test_the_emptied_folder_does_not_pass_for_the_archive(home, tmp_path):
    shutil.copytree(home / "archive", tmp_path / "images")
    for image in home.rglob("*.dcm"):
        image.unlink()
    opened(home, tmp_path / "images").close()
    (tmp_path / "images").rename(tmp_path / "unmounted")
    with pytest.raises(ArchiveMissing, match="not mounted"):
        opened(home)


def test_a_new_archive_begins_neither_in_a_mount_point_nor_among_other_images(home, tmp_path):
    for name in ("new", "mount point"):
        (tmp_path / name).mkdir()
    for images in (tmp_path / "mount point", tmp_path / "absent", home / "archive"):
        with pytest.raises(ArchiveMissing, match="not mounted"):
            opened(tmp_path / "new", images)
    assert not [*(tmp_path / "mount point").iterdir(), *(tmp_path / "new").iterdir()]
    (tmp_path / "mount point/accept").touch()
    opened(tmp_path / "new", tmp_path / "mount point").close()


def test_a_folder_that_is_being_copied_does_not_count_as_mounted(home):
    written_ns = (home / "archive/blobs/archive.id").stat().st_ctime_ns
    folder_id = FolderId(home, home / "archive", has_run=True)
    assert folder_id.was_mounted(time.time_ns() + 1)
    assert not folder_id.was_mounted(written_ns)


def test_nothing_is_reported_as_deleted_from_an_absent_disk(home, tmp_path):
    move(home / "archive", tmp_path / "images")
    with opened(home, tmp_path / "images") as archive:
        (tmp_path / "images").rename(tmp_path / "unmounted")
        with pytest.raises(ArchiveMissing):
            archive.hidden.delete("erased")


@pytest.mark.parametrize("full", ["images", "home/archive"])
def test_images_are_refused_if_either_disk_is_full(home, tmp_path, monkeypatch, full):
    move(home / "archive", tmp_path / "images")
    with opened(home, tmp_path / "images", keep_free_bytes=10**6) as archive:
        monkeypatch.setattr(
            shutil, "disk_usage", lambda at: SimpleNamespace(free=10**12 * (at != tmp_path / full))
        )
        for work in (archive.disk.check, lambda: take(archive, instance("1.3"))):
            with pytest.raises(DiskFull, match=f"disk of {tmp_path / full},"):
                work()


def test_the_check_of_the_disk_fails_where_an_image_would(home, disk, monkeypatch):
    with opened(home) as archive:
        with monkeypatch.context() as patch:
            patch.setattr(os, "access", lambda path, _: not str(path).endswith("blobs/7f"))
            with pytest.raises(DiskReadOnly):
                archive.disk.check()
        move(home / "archive", disk, ["fetched"])
        (home / "archive/fetched").symlink_to(disk / "fetched")
        with pytest.raises(Unavailable, match="different disks"):
            archive.disk.check()


def test_a_damaged_index_stays_on_its_disk_and_is_rebuilt(home, disk):
    move(home / "archive", disk)
    (home / "archive/index.sqlite").write_bytes(b"damaged" * 1000)
    with opened(home, disk) as archive:
        works(archive)
        assert archive.hidden.damaged_index()
