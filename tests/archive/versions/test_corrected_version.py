"""What a person has typed corrects the images of one patient, until it is withdrawn."""

import io
from collections.abc import Iterator, Mapping
from pathlib import Path

import pydicom
import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.index.writer import StoreOutcome
from meshpacs.archive.versions import corrected_version as patient_correction
from meshpacs.archive.versions.corrected_version import CorrectedImages, PatientCorrection
from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import Level, first_text
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.query.query import Query
from tests.dataset.small_files import (
    blobs,
    dataset,
    part10,
    store,
    tag_of,
    without_originals,
)

STUDY = "1.2.3.1"
NAME, NUMBER, BORN, SEX = map(
    tag_of, ("PatientName", "PatientID", "PatientBirthDate", "PatientSex")
)
EVA = {"PatientName": "Mutser^Eva", "PatientID": "7", "PatientBirthDate": "19640228"}


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


def correct(
    archive: Archive, values: Mapping[int, str] | None, *, number: str = "", confirmed: bool = True
) -> CorrectedImages:
    wanted = PatientCorrection(
        STUDY,
        values,
        lambda record: not number or first_text(record, NUMBER) == number,
        "ab" * 32,
    )
    return archive.corrections.correct_patient(wanted, confirmed=confirmed)


def patients(archive: Archive) -> set[tuple[str, ...]]:
    rows = archive.search(Query(Level.STUDY)).rows
    return {tuple(first_text(row.record, tag) for tag in (NAME, NUMBER, BORN, SEX)) for row in rows}


def delivered(archive: Archive, sop: str) -> pydicom.Dataset:
    entry = archive.instance(sop).entry
    assert entry is not None
    data = Contents(archive).read_corrected(entry.content, archive.corrections.of(STUDY))
    return pydicom.dcmread(io.BytesIO(part10(data, entry.transfer_syntax, sop)))


def test_a_study_has_the_typed_values_until_they_are_withdrawn(archive: Archive) -> None:
    for sop in ("1.1", "1.2"):
        store(archive, dataset(sop, **EVA), sop)
    before = archive.study_entries(STUDY)
    values = {NAME: "Muster^Eva", BORN: "19640229", SEX: "F"}
    preview = correct(archive, values, confirmed=False)
    assert patients(archive) == {("Mutser^Eva", "7", "19640228", "")}
    assert correct(archive, values) == preview
    assert preview.images == 2
    assert [(each.tag, each.other, each.used) for each in preview.differences] == [
        (NAME, ("Mutser^Eva",), ("Muster^Eva",)),
        (BORN, ("19640228",), ("19640229",)),
        (SEX, (), ("F",)),
    ]
    assert patients(archive) == {("Muster^Eva", "7", "19640229", "F")}
    assert correct(archive, values).images == 0
    store(archive, dataset("1.3", **EVA), "1.3")  # late, with the old values
    assert patients(archive) == {("Muster^Eva", "7", "19640229", "F")}
    assert correct(archive, None).images == 3
    assert patients(archive) == {("Mutser^Eva", "7", "19640228", "")}
    assert archive.corrections.of(STUDY) == ()
    assert archive.study_entries(STUDY)[:2] == before


def test_receivers_find_the_replaced_values_with_source_and_time(archive: Archive) -> None:
    store(archive, dataset("1.1", **EVA), "1.1")
    correct(archive, {NAME: "Muster^Eva", SEX: "F"})
    (entry,) = delivered(archive, "1.1").OriginalAttributesSequence
    (previous,) = entry.ModifiedAttributesSequence
    assert {each.keyword: each.value or "" for each in previous} == {
        "PatientName": "Mutser^Eva",
        "PatientSex": "",
    }
    assert entry.AttributeModificationDateTime.startswith("20")
    assert (entry.ModifyingSystem, entry.SourceOfPreviousValues) == ("meshpacs", "MODALITY")
    assert entry.ReasonForTheAttributeModification == "CORRECT"


def test_earlier_original_attributes_stay(archive: Archive) -> None:
    store(archive, dataset("1.1", **EVA), "1.1")
    correct(archive, {NAME: "Muster^Eva"})
    entry = archive.instance("1.1").entry
    assert entry is not None
    sent_on = Contents(archive).read_corrected(entry.content, archive.corrections.of(STUDY))
    archive.corrections.set_published(*archive.corrections.unpublished()[0])
    archive.remove_study(STUDY, archive.study_entries(STUDY))
    store(archive, sent_on, "1.1")
    correct(archive, {NAME: "Maier^Eva"})
    names = [
        each.ModifiedAttributesSequence[0].PatientName
        for each in delivered(archive, "1.1").OriginalAttributesSequence
    ]
    assert names == ["Mutser^Eva", "Muster^Eva"]


def test_images_of_another_patient_in_the_study_stay(archive: Archive) -> None:
    store(archive, dataset("1.1", **EVA), "1.1")
    store(archive, dataset("1.2", PatientName="Maier^Karl", PatientID="8"), "1.2")
    assert correct(archive, {NUMBER: "9"}, number="7").images == 1
    assert correct(archive, {NAME: "Meier^Karl"}, number="8").images == 1
    assert {each[:2] for each in patients(archive)} == {("Mutser^Eva", "9"), ("Meier^Karl", "8")}
    assert correct(archive, None, number="9").images == 1
    assert {each[:2] for each in patients(archive)} == {("Mutser^Eva", "7"), ("Meier^Karl", "8")}


def test_the_newest_correction_counts_and_adds_to_earlier_ones(archive: Archive) -> None:
    store(archive, dataset("1.1", **EVA), "1.1")
    for values in ({NAME: "Muster^Eva"}, {SEX: "F"}, {NAME: "Maier^Eva"}):
        correct(archive, values)
    assert patients(archive) == {("Maier^Eva", "7", "19640228", "F")}
    correct(archive, {NAME: "Mutser^Eva", SEX: ""})
    assert archive.corrections.of(STUDY) == ()  # as it came in


def test_a_corrected_image_that_comes_back_is_not_kept_twice(archive: Archive) -> None:
    store(archive, dataset("1.1", **EVA), "1.1")
    correct(archive, {NAME: "Müster^Eva"})
    archive.corrections.set_published(*archive.corrections.unpublished()[0])
    entry = archive.instance("1.1").entry
    assert entry is not None
    sent_on = Contents(archive).read_corrected(entry.content, archive.corrections.of(STUDY))
    assert store(archive, sent_on, "1.1").outcome is StoreOutcome.UNCHANGED
    assert len(blobs(archive.folder)) == 1
    # A modality that has the right name by then says nothing of the old one.
    assert store(archive, without_originals(sent_on), "1.1").outcome is StoreOutcome.UNCHANGED


def test_too_many_names_in_one_study_are_refused(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(patient_correction, "MAX_RULES", 1)
    for sop, name in (("1.1", "A"), ("1.2", "B")):
        store(archive, dataset(sop, PatientName=name, syntax=EXPLICIT_LITTLE), sop)
    with pytest.raises(LocalFault, match="in 2 ways"):
        correct(archive, {NUMBER: "9"})
