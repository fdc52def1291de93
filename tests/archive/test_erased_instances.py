"""Erased instances are out of reach, can be restored, and are deleted at the end."""

from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.erased_instances import ErasedInstances
from meshpacs.archive.index.writer import StoreOutcome
from meshpacs.archive.recovery import RepairReport
from meshpacs.common.errors import Unavailable
from meshpacs.common.instances import Content
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from tests.dataset.small_files import blobs, instance, take

STUDY = "1.2.3.1"


def identities(archive: Archive) -> list[tuple[str, Content]]:
    return [(entry.sop_uid, entry.content) for entry in archive.study_entries(STUDY)]


def but(kept):
    """Everything is erased but these instances."""
    return lambda *one: one not in {(uid, content.root) for uid, content in kept}


def test_hidden_instances_are_not_found_sent_or_counted(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        root = take(archive, instance("1.1")).entry.root
        take(archive, instance("1.2"))
        before = archive.study_entries(STUDY)
        assert archive.study_uids() == (STUDY,)
        assert archive.hidden.hide(STUDY, "x", but(())) == 2
        assert archive.hidden.hide(STUDY, "x", but(())) == 0
        assert archive.hidden.names() == ("x",)
        assert archive.study_uids() == archive.study_entries(STUDY) == ()
        assert not archive.search(Query(Level.PATIENT)).rows
        assert Contents(archive).leaves(root) is None
        assert archive.counts().bytes == 0
        assert blobs(tmp_path) == []
    with Archive.open(tmp_path) as archive:
        assert archive.repaired == RepairReport()
        assert archive.hidden.restore("x") == 2
        assert archive.study_entries(STUDY) == archive.own_entries(STUDY) == before
        assert Contents(archive).read_leaf(root, 0)
        assert archive.hidden.names() == ()


def test_what_others_vouch_for_stays_and_counts_are_right(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1", Modality="CT"))
        kept = identities(archive)
        take(archive, instance("1.2", Modality="MR", SeriesInstanceUID="1.2.3.1.9"))
        take(archive, instance("1.1", InstanceNumber="7"))  # a conflict
        assert archive.counts().conflicts == 1
        assert archive.hidden.hide(STUDY, "x", but(kept)) == 2
        assert identities(archive) == kept
        counts = archive.counts()
        assert (counts.series, counts.instances, counts.conflicts) == (1, 1, 0)
        (row,) = archive.search(Query(Level.STUDY)).rows
        assert row.record[0x0008_0061] == ("CT",)
        assert archive.hidden.restore("x") == 2
        assert archive.counts().conflicts == 1


def test_a_corrected_study_can_be_stored_while_the_wrong_one_is_hidden(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1"))
        archive.hidden.hide(STUDY, "x", but(()))
        assert take(archive, instance("1.1", InstanceNumber="2")).outcome is StoreOutcome.STORED
        assert archive.hidden.delete("x") == 1
        assert archive.hidden.delete("x") == 0
        assert len(archive.study_entries(STUDY)) == 1


def test_a_crash_before_the_index_is_changed_hides_nothing(tmp_path: Path, monkeypatch) -> None:
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1"))
        with monkeypatch.context() as patch:
            patch.setattr("meshpacs.archive.erased_instances.recount_study", _fail)
            with pytest.raises(Unavailable):
                archive.hidden.hide(STUDY, "x", but(()))
        assert len(archive.study_entries(STUDY)) == 1
        assert archive.hidden.hide(STUDY, "x", but(())) == 1


def _fail(*_: object) -> None:
    raise Unavailable("The disk fails.")


def test_what_cannot_be_deleted_is_an_error(tmp_path: Path, monkeypatch) -> None:
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1"))
        archive.hidden.hide(STUDY, "x", but(()))
        monkeypatch.setattr("meshpacs.archive.erased_instances.shutil.rmtree", _refuse)
        with pytest.raises(Unavailable):
            archive.hidden.delete("x")
        assert archive.hidden.names() == ("x",)


def _refuse(*_: object, **__: object) -> None:
    raise OSError(5, "Input/output error")


def test_a_damaged_file_is_not_restored(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1"))
        archive.hidden.hide(STUDY, "x", but(()))
        (path,) = archive.hidden.files("x").values()
        path.write_bytes(b"nonsense")
        assert ErasedInstances(archive._storage).restore("x") == 0
        assert archive.study_entries(STUDY) == ()
        assert archive.hidden.names() == ()


def test_what_comes_in_again_after_an_erasure_is_new(tmp_path: Path, monkeypatch) -> None:
    clock = iter(range(100))
    monkeypatch.setattr("meshpacs.archive.index.writer.wall_us", lambda: next(clock))
    with Archive.open(tmp_path) as archive:
        for number in ("1.1", "1.2"):
            take(archive, instance(number))
        take(archive, instance("1.3"), own=False)
        take(archive, instance("1.2", InstanceNumber="7"), own=False)  # a conflict
        erased_us = next(clock)
        take(archive, instance("1.1"))
        assert archive.own_entries(STUDY, erased_us) == ()  # nothing was erased yet
        archive.hidden.note_erasure(STUDY, 9)
        for number in ("1.1", "1.3"):
            assert take(archive, instance(number)).outcome is StoreOutcome.UNCHANGED
        again = archive.own_entries(STUDY, erased_us)
        assert [entry.sop_uid for entry in again] == ["1.1", "1.3"]
        take(archive, instance("1.2", InstanceNumber="7"))
        assert archive.hidden.hide(STUDY, "x", but(identities(archive)), erased_us) == 0
        assert archive.counts().conflicts == 1
