"""An image sent again with another description corrects it; another image needs a decision."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.context import CorrectionPolicy
from meshpacs.archive.export import export_study
from meshpacs.archive.index.writer import StoreOutcome
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from meshpacs.common.errors import Damaged, LocalFault, Refused
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from tests.dataset.small_files import (
    CT,
    EXPLICIT,
    IMPLICIT,
    blobs,
    dataset,
    part10,
    store,
    stored_file,
    tag_of,
    take,
    without_originals,
)

STUDY = "1.2.3.1"
NAME, NUMBER = tag_of("PatientName"), tag_of("PatientID")


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


def send(archive: Archive, sop: str, name: str, number: str = "7", **more: object) -> StoreOutcome:
    data = dataset(sop, PatientName=name, PatientID=number, **more)  # type: ignore[arg-type]
    outcome = store(archive, data, sop).outcome
    archive.versions.correct_resent_studies()
    return outcome


def names(archive: Archive, level: Level = Level.STUDY) -> list[str]:
    return [str(row.record[NAME][0]) for row in archive.search(Query(level)).rows]


def delivered(archive: Archive, sop: str, *, whole: bool = False) -> bytes:
    entry = archive.instance(sop).entry
    assert entry is not None
    data = Contents(archive).read_corrected(entry.content, archive.corrections.of(STUDY))
    return data if whole else without_originals(data)


def test_a_study_that_its_device_sends_again_gets_the_new_name(archive: Archive) -> None:
    for sop in ("1.1", "1.2"):
        assert send(archive, sop, "Mutser^Eva") is StoreOutcome.STORED
    before = archive.study_entries(STUDY)
    assert send(archive, "1.1", "Muster^Eva") is StoreOutcome.CONFLICT
    assert names(archive) == ["Mutser^Eva"]  # the rest may be another patient's
    assert send(archive, "1.2", "Muster^Eva") is StoreOutcome.CONFLICT
    assert names(archive) == names(archive, Level.PATIENT) == ["Muster^Eva"]
    assert send(archive, "1.1", "Muster^Eva") is StoreOutcome.UNCHANGED
    assert archive.study_entries(STUDY) == before
    assert len(blobs(archive.folder)) == 4
    archive.corrections.set_published(*archive.corrections.unpublished()[0])
    assert len(blobs(archive.folder)) == 2  # the correction says the same as the others
    assert archive.counts().conflicts == 0
    for sop in ("1.1", "1.2"):
        assert delivered(archive, sop) == dataset(sop, PatientName="Muster^Eva", PatientID="7")


def test_images_of_another_patient_in_a_corrected_study_keep_their_name(archive: Archive) -> None:
    send(archive, "1.1", "Mutser^Eva")
    send(archive, "1.1", "Muster^Eva")
    send(archive, "1.2", "Mutser^Eva")  # late, from the same examination
    send(archive, "1.3", "Mutser^Eva", number="8")
    send(archive, "1.4", "Other^Ann")
    shown = {
        str(row.record[NUMBER][0]) + str(row.record[NAME][0])
        for row in archive.search(Query(Level.STUDY)).rows
    }
    assert shown == {"7Muster^Eva", "7Other^Ann", "8Mutser^Eva"}
    assert b"Muster^Eva" in delivered(archive, "1.2")
    assert b"Mutser^Eva" in delivered(archive, "1.3")
    assert b"Other^Ann" in delivered(archive, "1.4")


def test_only_the_images_that_came_again_get_the_new_name_if_some_did_not(archive: Archive) -> None:
    for sop in ("1.1", "1.2"):
        send(archive, sop, "A")
    send(archive, "1.1", "B", "8")
    assert names(archive) == ["A"]
    archive.versions.use(STUDY, newer=True)
    assert sorted(names(archive)) == ["A", "B"]
    assert b"B" in delivered(archive, "1.1")
    assert delivered(archive, "1.2") == dataset("1.2", PatientName="A", PatientID="7")


def test_images_that_get_different_names_need_a_decision(archive: Archive) -> None:
    for sop, name in (("1.1", "A"), ("1.2", "A"), ("1.1", "Doe"), ("1.2", "Roe")):
        send(archive, sop, name)
    assert names(archive) == ["A"]
    assert archive.counts().conflicts == 2
    archive.versions.use(STUDY, newer=True)
    assert [b"Roe" in delivered(archive, sop) for sop in ("1.1", "1.2")] == [False, True]


def test_what_a_workstation_has_added_does_not_hinder_a_correction(archive: Archive) -> None:
    send(archive, "1.1", "A")
    take(archive, part10(dataset("1.2", PatientName="A", PatientID="7"), sop="1.2"))
    send(archive, "1.1", "B")
    assert all(b"B" in delivered(archive, sop) for sop in ("1.1", "1.2"))


def test_a_study_that_came_again_just_before_a_stop_is_corrected_after_the_start(
    archive: Archive,
) -> None:
    for name in ("A", "B", "C"):
        store(archive, dataset("1.1", PatientName=name), "1.1")
        archive._storage.resent.clear()
        while archive.versions.settle_old_conflicts():
            pass
        archive.versions.correct_resent_studies()
        assert names(archive) == [name]


def test_another_ae_cannot_correct_a_study(archive: Archive) -> None:
    send(archive, "1.1", "A")
    data = dataset("1.1", PatientName="B", PatientID="7")
    with archive.write_instance(AnnouncedInstance(CT, "1.1", EXPLICIT, "OTHER")) as writer:
        writer.write(data)
        assert writer.commit().outcome is StoreOutcome.CONFLICT
    archive._storage.resent[STUDY] = None
    archive.versions.correct_resent_studies()
    assert names(archive) == ["A"]


def test_a_second_correction_replaces_the_first(archive: Archive) -> None:
    for name, number in (("A", "1"), ("B", "1"), ("C", "2")):
        send(archive, "1.1", name, number)
    assert names(archive) == ["C"]
    assert delivered(archive, "1.1") == dataset("1.1", PatientName="C", PatientID="2")
    assert archive.counts().patients == 1


def test_another_device_or_another_image_needs_a_decision(archive: Archive) -> None:
    send(archive, "1.1", "Mutser^Eva")
    corrected = dataset("1.1", PatientName="Muster^Eva", PatientID="7")
    assert take(archive, part10(corrected, sop="1.1")).outcome is StoreOutcome.CONFLICT
    send(archive, "1.2", "Mutser^Eva")
    assert send(archive, "1.2", "Muster^Eva", pixels=b"\0\0") is StoreOutcome.CONFLICT
    assert names(archive) == ["Mutser^Eva"]
    (study,) = archive.versions.studies()
    assert (study.undecided, study.same_image) == (2, True)
    assert [(d.tag, d.used, d.other) for d in study.differences] == [
        (NAME, ("Mutser^Eva",), ("Muster^Eva",))
    ]
    with pytest.raises(LocalFault, match="no version was chosen"):
        archive.versions.remove(STUDY)


@pytest.mark.parametrize("corrections", [CorrectionPolicy.FIRST, CorrectionPolicy.ASK])
def test_the_first_description_stays_if_the_administrator_wants_it(
    tmp_path: Path, corrections: CorrectionPolicy
) -> None:
    with Archive.open(tmp_path, corrections=corrections) as archive:
        send(archive, "1.1", "Mutser^Eva")
        assert send(archive, "1.1", "Muster^Eva") is StoreOutcome.CONFLICT
        assert names(archive) == ["Mutser^Eva"]
        assert archive.counts().conflicts == (corrections is CorrectionPolicy.ASK)
        assert archive.versions.use(STUDY, newer=True) == 1
        assert names(archive) == ["Muster^Eva"]


def test_a_name_is_corrected_whose_character_set_was_declared_wrongly(archive: Archive) -> None:
    for term, shown in ((b"ISO_IR 100", "MÃ¼ller"), (b"ISO_IR 192", "Müller")):
        more = {0x0008_0005: ("CS", term), NAME: ("PN", "Müller".encode())}
        store(archive, dataset("1.1", PatientID="7", more=more), "1.1")
        archive.versions.correct_resent_studies()
        assert names(archive) == [shown]
    assert "Müller".encode("latin_1") in delivered(archive, "1.1")


def test_each_series_gets_its_own_correction(archive: Archive) -> None:
    for name, description in (("A", "old"), ("B", "new")):
        for sop, text in (("1.1", "same"), ("1.2", description)):
            texts = {"PatientName": name, "SeriesDescription": text}
            store(archive, dataset(sop, series=f"2.{sop}", **texts), sop)
    archive.versions.correct_resent_studies()
    archive.corrections.set_published(*archive.corrections.unpublished()[0])
    assert len(blobs(archive.folder)) == 2
    assert b"same" in delivered(archive, "1.1")
    assert b"new" in delivered(archive, "1.2")


def test_a_large_image_is_corrected_without_reading_it_whole(archive: Archive) -> None:
    for syntax, sop in ((EXPLICIT, "1.1"), (IMPLICIT, "1.2")):
        for name in ("A", "Muster^Eva"):
            pixels = bytes(range(256)) * 10_000
            data = dataset(sop, PatientName=name, PatientID="7", pixels=pixels, syntax=syntax)
            store(archive, data, sop, syntax)
            archive.versions.correct_resent_studies()
        entry = archive.instance(sop).entry
        assert entry is not None
        correction = archive.corrections.of(STUDY)
        found = Contents(archive).read_corrected_beginning(entry.content, correction)
        assert found is not None
        beginning, following = found
        assert len(beginning) < 1 << 21
        rest = [Contents(archive).read_leaf(entry.root, n, syntax) for n in range(following, 3)]
        assert b"".join((beginning, *rest)) == Contents(archive).read_corrected(
            entry.content, correction
        )
        assert b"Muster^Eva" in beginning


def test_an_image_with_another_time_of_creation_is_kept_and_corrects_nothing(
    archive: Archive,
) -> None:
    for time in ("120000", "130000"):
        send(archive, "1.1", "A", more={0x0008_0013: ("TM", time.encode())})
    assert archive.corrections.unpublished() == ()
    (study,) = archive.versions.studies()
    assert (study.undecided, study.kept, study.corrected) == (0, 1, False)
    archive.versions.use(STUDY, newer=True)
    assert b"130000" in delivered(archive, "1.1")


def test_notes_that_say_what_is_in_use_change_nothing(archive: Archive) -> None:
    send(archive, "1.1", "A")
    send(archive, "1.1", "B")
    archive.corrections.set_published(*archive.corrections.unpublished()[0])
    assert not archive.corrections.use(STUDY, archive.corrections.of(STUDY), "")


def test_a_correction_that_another_clinic_has_withdrawn_can_be_used_again(archive: Archive) -> None:
    send(archive, "1.1", "A")
    send(archive, "1.1", "B")
    archive.corrections.set_published(*archive.corrections.unpublished()[0])
    assert archive.corrections.use(STUDY, (), "")
    assert names(archive) == ["A"]
    archive.versions.use(STUDY, newer=True)
    assert names(archive) == ["B"]
    assert [study.corrected for study in archive.versions.studies()] == [True]


def test_a_correction_that_notes_cannot_hold_is_not_replaced_by_an_older_one(
    archive: Archive,
) -> None:
    send(archive, "1.1", "A")
    send(archive, "1.1", "B")
    older = archive.corrections.of(STUDY)
    archive.corrections.set_published(*archive.corrections.unpublished()[0])
    send(archive, "1.1", "C", PatientComments="long")
    archive.corrections.set_published(*archive.corrections.unpublished()[0], whole=False)
    assert not archive.corrections.use(STUDY, older, "")
    assert names(archive) == ["C"]


def test_a_deleted_study_leaves_no_name_behind(archive: Archive) -> None:
    send(archive, "1.1", "Mutser^Eva")
    send(archive, "1.1", "Muster^Eva")
    archive.corrections.set_published(*archive.corrections.unpublished()[0])
    archive.corrections.forget(STUDY)
    assert archive.corrections.of(STUDY)  # the study is still here
    archive.remove_study(STUDY, archive.study_entries(STUDY))
    assert archive.corrections.of(STUDY) == ()


def test_a_choice_can_be_changed_until_the_other_versions_are_removed(archive: Archive) -> None:
    send(archive, "1.1", "Mutser^Eva")
    send(archive, "1.1", "Muster^Eva", pixels=b"\0\0")
    first, newer = (
        dataset("1.1", PatientName=n, PatientID="7", pixels=p)
        for n, p in (("Mutser^Eva", b"\1\2\3\4"), ("Muster^Eva", b"\0\0"))
    )
    for choice, expected in ((True, newer), (False, first), (True, newer), (True, newer)):
        assert archive.versions.use(STUDY, newer=choice) == 1
        assert delivered(archive, "1.1") == expected
        assert archive.counts().conflicts == 0
        assert [s.kept for s in archive.versions.studies()] == [1]
    assert names(archive) == ["Muster^Eva"]
    assert archive.versions.remove(STUDY) == 1
    assert len(blobs(archive.folder)) == 1
    assert archive.versions.studies() == ()
    with pytest.raises(LocalFault, match="only one version"):
        archive.versions.use(STUDY, newer=False)


def test_exported_files_have_the_new_name(archive: Archive, tmp_path: Path) -> None:
    send(archive, "1.1", "Mutser^Eva")
    send(archive, "1.1", "Muster^Eva")
    entries, correction = archive.study_entries(STUDY), archive.corrections.of(STUDY)
    for _ in range(2):
        assert export_study(Contents(archive), entries, tmp_path / "out", correction) == 1
    (file,) = (path for path in (tmp_path / "out").rglob("*") if path.is_file())
    assert file.read_bytes().endswith(delivered(archive, "1.1", whole=True))
    with pytest.raises(LocalFault, match="exists with different content"):
        export_study(Contents(archive), entries, tmp_path / "out")


def test_an_image_that_is_too_large_to_correct_is_not_given_with_the_old_name(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    send(archive, "1.1", "Mutser^Eva")
    send(archive, "1.1", "Muster^Eva")
    monkeypatch.setattr("meshpacs.archive.contents.MAX_CONVERTED_BYTES", 10)
    with pytest.raises(Refused, match="cannot be corrected"):
        delivered(archive, "1.1")


def test_one_choice_decides_about_all_versions_of_an_image(tmp_path: Path) -> None:
    with Archive.open(tmp_path, corrections=CorrectionPolicy.ASK) as archive:
        for name in ("A", "B", "C"):
            send(archive, "1.1", name)
        archive.versions.use(STUDY, newer=True)
        assert names(archive) == ["C"]
        assert archive.counts().conflicts == 0


def test_a_correction_can_be_withdrawn_and_used_again(archive: Archive) -> None:
    send(archive, "1.1", "Mutser^Eva")
    send(archive, "1.1", "Muster^Eva")
    for newer, name in ((False, "Mutser^Eva"), (True, "Muster^Eva")):
        archive.versions.use(STUDY, newer=newer)
        assert names(archive) == [name]
        assert name.encode() in delivered(archive, "1.1")


def test_a_version_that_was_kept_inactive_replaces_a_lost_one_when_it_comes_again(
    archive: Archive,
) -> None:
    send(archive, "1.1", "A")
    entry = archive.study_entries(STUDY)[0]
    send(archive, "1.1", "A", InstanceNumber="2")
    stored_file(archive, entry.root)[0].unlink()
    with pytest.raises(Damaged):
        Contents(archive).read_leaf(entry.root, 0)
    assert archive.counts().conflicts == 1
    assert send(archive, "1.1", "A", InstanceNumber="2") is StoreOutcome.STORED
    assert (archive.counts().conflicts, archive.losses()) == (0, ())


def test_the_choice_survives_the_loss_of_the_index(archive: Archive) -> None:
    send(archive, "1.1", "Mutser^Eva")
    send(archive, "1.1", "Muster^Eva", pixels=b"\0\0")
    archive.versions.use(STUDY, newer=True)
    archive.close()
    for file in archive.folder.glob("index.sqlite*"):
        file.unlink()
    with Archive.open(archive.folder) as again:
        assert names(again) == ["Muster^Eva"]
        assert again.counts().conflicts == 1
