"""An archive whose disk is not mounted is missing, not empty."""

import shutil

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.files.folder_id import ArchiveMissing, FolderId
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from tests.mesh.fetching.fetch_nodes import instance


def open_archive(home, *, has_run=True, **options):
    folder_id = FolderId(home, home / "archive", has_run=has_run)
    return Archive.open(home / "archive", folder_id=folder_id, **options)


def store(archive, number=1):
    with archive.write_instance() as writer:
        writer.write(instance(number))
        writer.commit()


@pytest.fixture
def home(tmp_path):
    """A home whose archive has one instance."""
    with open_archive(tmp_path, has_run=False) as archive:
        store(archive)
    return tmp_path


def count(home):
    with open_archive(home) as archive:
        return archive.counts().instances


def test_an_archive_is_opened_again(home):
    assert count(home) == 1


@pytest.mark.parametrize("left", ["nothing", "an empty folder", "folders without images"])
def test_an_archive_that_is_not_mounted_is_missing_and_nothing_is_written(home, left):
    (home / "archive").rename(home / "disk")
    if left != "nothing":
        (home / "archive").mkdir()
    if left == "folders without images":
        Archive.open(home / "archive").close()
    before = sorted(home.rglob("*"))
    with pytest.raises(ArchiveMissing, match=r"disk is not mounted.*accept"):
        open_archive(home)
    assert sorted(home.rglob("*")) == before


def test_the_archive_of_another_home_is_not_used_until_a_person_accepts_it(home):
    with open_archive(home / "other", has_run=False) as archive:
        store(archive, 2)
        store(archive, 3)
    shutil.rmtree(home / "archive")
    (home / "other/archive").rename(home / "archive")
    with pytest.raises(ArchiveMissing):
        open_archive(home)
    (home / "archive/accept").touch()
    assert count(home) == 2
    assert not (home / "archive/accept").exists()
    assert count(home) == 2


def test_an_empty_folder_is_the_archive_once_a_person_accepts_it(home):
    shutil.rmtree(home / "archive")
    (home / "archive").mkdir()
    (home / "archive/accept").touch()
    assert count(home) == 0
    assert count(home) == 0


def test_the_former_disk_does_not_take_the_place_of_an_accepted_folder_unnoticed(home):
    (home / "archive").rename(home / "disk")
    (home / "archive").mkdir()
    (home / "archive/accept").touch()
    assert count(home) == 0
    (home / "archive").rename(home / "meanwhile")
    (home / "disk").rename(home / "archive")
    with pytest.raises(ArchiveMissing):
        open_archive(home)


def test_an_archive_of_a_home_without_id_is_recognized_from_its_first_start_on(home):
    (home / "archive.id").unlink()
    (home / "archive/blobs/archive.id").unlink()
    assert count(home) == 1
    shutil.rmtree(home / "archive")
    with pytest.raises(ArchiveMissing):
        open_archive(home)


def test_a_home_without_id_that_has_run_has_an_archive(tmp_path):
    with pytest.raises(ArchiveMissing):
        open_archive(tmp_path, has_run=True)


def test_an_archive_that_lost_its_index_or_its_id_is_still_the_archive(home):
    (home / "archive/index.sqlite").unlink()
    (home / "archive/blobs/archive.id").unlink()
    assert count(home) == 1


def test_a_full_disk_does_not_prevent_that_an_archive_is_used(tmp_path, monkeypatch):
    def fails(_path, _data):
        raise OSError

    monkeypatch.setattr("meshpacs.archive.files.folder_id.write_durably", fails)
    with open_archive(tmp_path, has_run=False) as archive:
        store(archive)
        assert archive.counts().instances == 1


def test_nothing_is_found_stored_or_lost_while_the_folder_of_a_running_node_is_missing(
    home, monkeypatch
):
    monkeypatch.setattr("meshpacs.archive.index.database.READ_CHECK_S", 0.0)
    with open_archive(home) as archive:
        (entry,) = archive.study_entries(archive.study_uids()[0])
        (home / "archive").rename(home / "disk")
        for work in (
            archive.disk.check,
            archive.counts,
            lambda: archive.search(Query(Level.STUDY)),
            lambda: Contents(archive).read_leaf(entry.root, 0),
            lambda: store(archive, 2),
        ):
            with pytest.raises(ArchiveMissing):
                work()
        (home / "disk").rename(home / "archive")
        assert archive.counts().losses == 0
        store(archive, 2)
        assert archive.counts().instances == 2
