"""A rebuilt index knows who owns each study."""

import shutil

import pytest

from meshpacs.archive import owner_record
from meshpacs.archive.archive import Archive
from meshpacs.archive.files.folder_id import FolderId
from meshpacs.common.errors import MeshError
from meshpacs.common.structs import replace
from tests.archive.versions.test_new_pixels import NEW, send
from tests.dataset.small_files import dataset, instance, store, take

STUDY, SOP = "1.2.3.1", "1.2.840.99.4711"
MANIFESTS = {b"first": (1, b"the signed manifest")}


def opened(home, *, without=""):
    for file in home.glob(without) if without else ():
        file.unlink()
    return Archive.open(home / "archive", folder_id=FolderId(home, home / "archive", has_run=False))


def rebuilt(home):
    """The manifests and the received instances, according to a new index."""
    with opened(home, without="archive/index.sqlite*") as archive:
        return archive.manifests.of(STUDY), [each.sop_uid for each in archive.own_entries(STUDY)]


def receive_too(archive):
    """Fetch two instances, and then receive one of them by C-STORE."""
    archive.manifests.keep(STUDY, b"first", *MANIFESTS[b"first"])
    take(archive, instance("1.1"), own=False)
    take(archive, instance(SOP), own=False)
    store(archive, dataset(SOP), SOP)


def test_an_acknowledged_receipt_survives_a_kill_that_takes_the_index(tmp_path):
    with opened(tmp_path / "live") as archive:
        receive_too(archive)
        shutil.copytree(tmp_path / "live", tmp_path / "killed")
    for home in ("killed", "killed", "live"):
        assert rebuilt(tmp_path / home) == (MANIFESTS, [SOP])


@pytest.mark.parametrize("is_recorded_later", [False, True])
def test_first_and_newer_keep_their_meaning_in_a_rebuilt_index(tmp_path, is_recorded_later):
    with opened(tmp_path) as archive:
        first, newer = send(archive), send(archive, pixels=NEW)
    if is_recorded_later:  # as in the home of an older release
        with opened(tmp_path, without="owners.sqlite*") as archive:
            list(archive.owners.compare())
    for _ in range(2):
        with opened(tmp_path, without="archive/index.sqlite*") as archive:
            list(archive.owners.compare())
            assert archive.study_entries(STUDY) == newer
            assert not archive.versions.pairs(STUDY)[0].is_first_active
            assert not archive.versions.studies()[0].unordered
    with opened(tmp_path) as archive:
        for is_newer, wanted in ((True, newer), (False, first)):
            archive.versions.use(STUDY, newer=is_newer)
            assert archive.study_entries(STUDY) == wanted


def test_an_order_that_was_lost_with_the_record_stays_unknown(tmp_path):
    with opened(tmp_path) as archive:
        send(archive)
        send(archive, pixels=NEW)
    (tmp_path / "owners.sqlite").unlink()
    for _ in range(2):
        with opened(tmp_path, without="archive/index.sqlite*") as archive:
            list(archive.owners.compare())
            assert archive.versions.studies()[0].unordered


def test_a_version_that_arrives_after_a_rebuild_is_known_to_be_newer(tmp_path):
    with opened(tmp_path) as archive:
        send(archive)
    with opened(tmp_path, without="archive/index.sqlite*") as archive:
        newer = send(archive, pixels=NEW)
    with opened(tmp_path, without="archive/index.sqlite*") as archive:
        assert not archive.versions.studies()[0].unordered
        archive.versions.use(STUDY, newer=True)
        assert archive.study_entries(STUDY) == newer


def test_new_instances_write_nothing_into_the_record(tmp_path):
    with opened(tmp_path) as archive:
        store(archive, dataset(SOP), SOP)
    assert not (tmp_path / "owners.sqlite").exists()
    assert rebuilt(tmp_path) == ({}, [SOP])


def test_an_owner_that_has_erased_a_study_and_holds_it_for_another_stays_a_holder(tmp_path):
    with opened(tmp_path) as archive:
        take(archive, instance(SOP))
        archive.hidden.note_erasure(STUDY, 1)
    with opened(tmp_path, without="archive/index.sqlite*") as archive:
        assert archive.own_entries(STUDY, since_us=1, erased_version=1) == ()


@pytest.mark.parametrize("is_erased", [True, False])
def test_no_byte_of_an_erased_or_deleted_study_stays_in_the_record(tmp_path, is_erased):
    def traces():
        stored = b"".join(file.read_bytes() for file in tmp_path.glob("owners.sqlite*"))
        return [text.encode() in stored for text in (STUDY, SOP, "the signed manifest")]

    with opened(tmp_path) as archive:
        receive_too(archive)
    with opened(tmp_path) as archive:
        assert all(traces())
        if is_erased:
            archive.hidden.hide(STUDY, "x", lambda *_: True)
        else:
            archive.remove_study(STUDY, archive.study_entries(STUDY))
        assert not any(traces())


def test_a_study_whose_erasure_was_stopped_is_recorded_again(tmp_path):
    with opened(tmp_path) as archive:
        receive_too(archive)
        archive.hidden.hide(STUDY, "x", lambda *_: True)
        archive.hidden.restore("x")
    assert rebuilt(tmp_path) == (MANIFESTS, [SOP])


@pytest.mark.parametrize("left", [b"", b"damaged" * 1000], ids=["empty", "damaged"])
def test_a_comparison_writes_a_lost_record_anew(tmp_path, monkeypatch, left):
    for name, table in owner_record.TABLES.items():
        monkeypatch.setitem(owner_record.TABLES, name, replace(table, step_rows=0))
    with opened(tmp_path) as archive:
        receive_too(archive)
    (tmp_path / "owners.sqlite").write_bytes(left)
    with opened(tmp_path) as archive:
        list(archive.owners.compare())
    assert rebuilt(tmp_path) == (MANIFESTS, [SOP])


def test_a_comparison_removes_what_an_older_release_has_deleted(tmp_path):
    with opened(tmp_path) as archive:
        receive_too(archive)
    with Archive.open(tmp_path / "archive") as archive:
        archive.remove_study(STUDY, archive.study_entries(STUDY))
    with opened(tmp_path) as archive:
        list(archive.owners.compare())
        take(archive, instance(SOP), own=False)
    assert rebuilt(tmp_path) == (MANIFESTS, [])


def test_a_damaged_record_does_not_keep_an_index_from_being_rebuilt(tmp_path):
    with opened(tmp_path) as archive:
        take(archive, instance(SOP))
    (tmp_path / "owners.sqlite").write_bytes(b"damaged" * 1000)
    assert rebuilt(tmp_path) == ({}, [SOP])


def test_a_record_that_cannot_be_written_fails_only_the_comparison_and_catches_up(tmp_path):
    with opened(tmp_path) as archive:
        list(archive.owners.compare())
        (tmp_path / "owners.sqlite").mkdir()
        receive_too(archive)
        assert archive.owners.needs_comparison
        with pytest.raises(MeshError, match=r"owners\.sqlite"):
            list(archive.owners.compare())
        (tmp_path / "owners.sqlite").rmdir()
        list(archive.owners.compare())
        assert not archive.owners.needs_comparison
    assert rebuilt(tmp_path) == (MANIFESTS, [SOP])
