"""A study that is corrected to another person has nothing of the former one for receivers."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.index.stored_corrections import (
    Originals,
    Rule,
    read_rule,
    replaces_person,
    with_originals,
    write_rule,
)
from meshpacs.archive.index.writer import StoreOutcome
from meshpacs.archive.versions.corrected_version import PatientCorrection
from meshpacs.dataset.attributes import Level, first_text
from meshpacs.dataset.uids import EXPLICIT_BIG, EXPLICIT_LITTLE, IMPLICIT_LITTLE
from meshpacs.query.query import Query
from meshpacs.transcoding.corrections import write_item
from meshpacs.upgrades.indexes import complete_index
from tests.archive.versions.test_corrected_version import (
    BORN,
    NAME,
    NUMBER,
    SEX,
    STUDY,
    correct,
    delivered,
)
from tests.dataset.small_files import dataset, store, tag_of

KARL = {"PatientName": "Maier^Karl", "PatientID": "K-808", "PatientBirthDate": "19500101"}
HIS = {"PatientSex": "M", "PatientAge": "076Y", "OtherPatientIDs": "X-17", "PatientWeight": "93.5"}
UNINDEXED = {
    0x0009_0010: ("LO", b"VENDOR"),
    0x0009_1001: ("LO", b"K-808"),
    0x0010_1040: ("LO", b"Amselweg 1"),
    0x0029_0010: ("LO", b"VENDOR"),
    0x0029_1001: ("OB", b"header of Maier^Karl" * 500),
    0x0029_1002: ("LO", b"b=1000"),
    0x0038_0010: ("LO", b"VISIT-5"),
}
TRACES = "Maier", "K-808", "19500101", "076Y", "X-17", "93.5", "Amselweg", "VISIT-5", "Earlier"

EVA = {NAME: "Muster^Eva", NUMBER: "7", BORN: "19640229"}
AGE = tag_of("PatientAge")


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


def sent(archive: Archive, originals: Originals = Originals.OF_SAME_PERSON) -> bytes:
    (entry,) = archive.study_entries(STUDY)
    correction = with_originals(archive.corrections.of(STUDY), originals)
    return Contents(archive).read_corrected(entry.content, correction)


def traces(archive: Archive) -> list[str]:
    """What the data set, the metadata and the index have of Karl."""
    ((_, metadata),) = Contents(archive).metadata.of_series(STUDY, "1.2.3.1.1").instances()
    assert "00291001" not in json.loads(metadata) or b"bulkdata/00291001" not in metadata
    rows = archive.search(Query(Level.STUDY, returns=tuple(map(tag_of, HIS)))).rows
    found = repr((sent(archive), metadata, [row.record for row in rows]))
    return [trace for trace in TRACES if trace in found]


@pytest.mark.parametrize(
    ("after", "is_replaced"),
    [
        ("K-808 Muster^Eva 19640229", True),
        ("7 Muster^Eva 19640229", True),
        ("7 Maier^Karl 19710630", True),
        ("7 Maier^Kurt 19500101", True),
        ("7 Mayer^Karl 19500101", False),
        ("7 Maier^Karl 19500101", False),
        ("7 Maier^Karl 19500107", False),
        ("7 Maier^Karl 19510101", False),
        ("7 Schulz^Karl 19500101", False),
        ("K-808 Maier^Karl 19710630", False),
        ("K-808 Maier^Kurt 19500101", False),
    ],
)
def test_a_twin_or_namesake_is_another_person_and_a_fixed_or_merged_one_is_not(after, is_replaced):
    before = {tag_of(keyword): (text,) for keyword, text in KARL.items()}
    new = {tag: (text,) for tag, text in zip((NUMBER, NAME, BORN), after.split(), strict=True)}
    assert replaces_person(before, new) is is_replaced


@pytest.mark.parametrize("syntax", [EXPLICIT_LITTLE, IMPLICIT_LITTLE, EXPLICIT_BIG])
def test_receivers_get_nothing_of_the_former_patient_until_the_undo(archive, syntax):
    stored = dataset("1.1", syntax=syntax, more=UNINDEXED, **KARL, **HIS)
    store(archive, stored, "1.1", syntax)
    correct(archive, EVA)
    assert traces(archive) == []
    assert b"b=1000" in sent(archive)
    assert delivered(archive, "1.1").PatientSex == ""
    assert all(trace.encode() in sent(archive, Originals.ALWAYS) for trace in TRACES[:-1])
    correct(archive, None)
    assert sent(archive) == stored


def test_the_record_of_an_earlier_correction_goes_too(archive):
    earlier = write_item({0x0400_0550: (b"SQ", write_item({NAME: (b"PN", b"Earlier^Name")}))})
    store(archive, dataset("1.1", more={0x0400_0561: ("SQ", earlier)}, **KARL), "1.1")
    correct(archive, EVA)
    assert traces(archive) == []


def test_a_second_correction_drops_the_values_that_the_first_has_set(archive):
    store(archive, dataset("1.1", PatientName="Unknown", PatientID="T1"), "1.1")
    correct(archive, {tag_of(keyword): text for keyword, text in (KARL | HIS).items()})
    correct(archive, EVA)
    assert traces(archive) == []


def test_a_new_id_of_the_same_person_keeps_all_values(archive):
    store(archive, dataset("1.1", more=UNINDEXED, **KARL, **HIS), "1.1")
    correct(archive, {NUMBER: "7"})
    assert all(trace.encode() in sent(archive) for trace in TRACES[:-1])


def test_an_equal_sex_is_no_condition_for_later_instances(archive):
    store(archive, dataset("1.1", **KARL, **HIS), "1.1")
    correct(archive, EVA | {SEX: "M"})
    store(archive, dataset("1.2", **KARL), "1.2")
    for sop in ("1.1", "1.2"):
        assert (delivered(archive, sop).PatientID, delivered(archive, sop).PatientSex) == ("7", "M")


@pytest.mark.parametrize("originals", Originals)
def test_a_corrected_instance_that_comes_back_is_no_conflict(archive, originals):
    store(archive, dataset("1.1", more=UNINDEXED, **KARL, **HIS), "1.1")
    correct(archive, EVA)
    assert store(archive, sent(archive, originals), "1.1").outcome is StoreOutcome.UNCHANGED
    assert not archive.versions.studies_in_conflict()


def test_a_modality_that_sends_it_again_confirms_sex_and_weight_but_not_the_address(archive):
    otto = {"PatientName": "Berg^Otto", "PatientID": "9", "PatientBirthDate": "19500303"}
    for patient in (KARL, otto):
        store(archive, dataset("1.1", more=UNINDEXED, **patient, **HIS), "1.1")
    archive.versions.correct_resent_studies()
    assert traces(archive) == ["076Y", "93.5"]
    assert delivered(archive, "1.1").PatientSex == "M"


def test_an_upgrade_takes_the_former_patient_out_of_the_index(tmp_path, monkeypatch):
    def ages(archive: Archive) -> list[str]:
        rows = archive.search(Query(Level.STUDY, returns=(AGE,))).rows
        return [first_text(row.record, AGE) for row in rows]

    with Archive.open(tmp_path) as archive, monkeypatch.context() as earlier:
        earlier.setattr(Rule, "replaces_person", False)
        store(archive, dataset("1.1", **KARL, **HIS), "1.1")
        correct(archive, EVA)
        assert ages(archive) == ["076Y"]
        archive._storage.index.execute("UPDATE facts SET value = 3 WHERE name = 'format'")
    complete_index(next(tmp_path.rglob("index.sqlite")))
    with Archive.open(tmp_path) as archive:
        for uid in archive.late_marked_studies():
            archive.reindex_additions(uid)
        assert (ages(archive), archive.late_marked_studies()) == ([""], ())


def merge(archive: Archive, values: dict[int, str]) -> None:
    wanted = PatientCorrection(STUDY, values, lambda _: True, "ab" * 32, keeps_person=True)
    archive.corrections.correct_patient(wanted)


def test_a_merge_keeps_all_values_and_its_rule_carries_none(archive):
    store(archive, dataset("1.1", more=UNINDEXED, **KARL, **HIS), "1.1")
    merge(archive, EVA)
    for values in ({}, {NAME: "Neu^Eva"}):
        correct(archive, values)
        (rule,) = archive.corrections.of(STUDY)
        assert delivered(archive, "1.1").PatientWeight == 93.5
        assert not read_rule(write_rule(rule)).replaces_person
        assert rule.tags == EVA.keys()
        assert b"93.5" not in write_rule(rule)
    assert store(archive, sent(archive), "1.1").outcome is StoreOutcome.UNCHANGED
    correct(archive, {tag_of(keyword): text for keyword, text in KARL.items()})
    assert archive.corrections.of(STUDY) == ()


@pytest.mark.parametrize("steps", [(merge, correct), (correct, merge)])
def test_a_merge_keeps_nothing_for_a_third_person(archive, steps):
    store(archive, dataset("1.1", more=UNINDEXED, **KARL, **HIS), "1.1")
    ida = {NAME: "Roth^Ida", NUMBER: "8", BORN: "19710503"}
    for step, values in zip(steps, (EVA, ida), strict=True):
        step(archive, values)
    assert traces(archive) == []
