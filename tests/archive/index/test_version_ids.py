"""The Patient ID of an inactive version finds its study."""

import pytest

from meshpacs.archive.index.database import NewManifest, save_manifest
from meshpacs.archive.index.stored_corrections import Rule
from meshpacs.archive.index.version_ids import CANDIDATES
from meshpacs.archive.versions.active_version import use_versions
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID
from tests.archive.index.test_alternatives import asking
from tests.archive.index.test_readable_parts import NODE, OTHER_OWNER, own_part_only
from tests.archive.index.test_study_values import STUDY, opened
from tests.dataset.small_files import instance, take

EVA = {"PatientName": "Muster^Eva", "PatientBirthDate": "19700214"}


@pytest.fixture
def archive(tmp_path):
    with opened(tmp_path / "a") as archive:
        archive._storage.node = NODE
        take(archive, instance("1.1", study=STUDY, PatientID="7", IssuerOfPatientID="N", **EVA))
        yield archive


def add_copy(archive, number, patient=EVA):
    """Add a version that another owner's manifest lists."""
    entry = take(
        archive, instance("1.1", study=STUDY, PatientID=number, **patient), own=False
    ).entry
    manifest = NewManifest(OTHER_OWNER, 2, entry.root)
    archive._storage.index.write(lambda tx: save_manifest(tx, STUDY, manifest))


def found(archive, number, withheld=()):
    rows = archive.search(asking(f"PatientID={number}"), withheld).rows
    return [row.record[PATIENT_ID][0] for row in rows]


@pytest.mark.parametrize("number", ["W77", "W" * 40])
def test_another_owners_id_finds_the_study_and_does_not_get_our_issuer(archive, number):
    add_copy(archive, number)
    (row,) = archive.search(asking(f"PatientID={number}")).rows
    assert (row.record[PATIENT_ID], row.record[ISSUER_OF_PATIENT_ID]) == ((number,), ())
    assert row.origin == OTHER_OWNER
    assert [found(archive, key) for key in ("W*", "*", "W", "7")] == [[number], ["7"], [], ["7"]]


def test_another_persons_version_does_not_list_the_study_as_his(archive):
    add_copy(archive, "W77", {"PatientName": "Roth^Karl", "PatientBirthDate": "19400101"})
    assert not found(archive, "W77")


def test_a_version_finds_nothing_for_an_asker_who_may_not_read_it(archive):
    add_copy(archive, "W77")
    assert not found(archive, "W77", [STUDY])
    reader = own_part_only(archive)
    assert not found(archive, "W77", replace(reader, may_read=lambda _: True))


@pytest.mark.parametrize(("newer", "left"), [(True, "8"), (False, "7")])
def test_a_received_version_counts_only_until_one_is_chosen(archive, newer, left):
    take(archive, instance("1.1", study=STUDY, PatientID="8", StudyDescription="x", **EVA))
    assert found(archive, "8") == ["8"]
    use_versions(archive._storage, STUDY, newer=newer)
    assert found(archive, "7") + found(archive, "8") == [left]


def test_a_corrected_id_finds_nothing(archive):
    add_copy(archive, "W77")
    old, new = (pack_values(number) for number in ("W77", "W78"))
    assert archive.corrections.use(STUDY, (Rule(old, new),), "")
    assert not found(archive, "W77")


def pack_values(number):
    return bytes.fromhex("10002000") + b"LO\4\0" + number.encode() + b" "


def test_versions_are_found_by_an_index(archive):
    plan = archive._storage.index.fetch_all(f"EXPLAIN QUERY PLAN {CANDIDATES}", "[]")
    assert "conflicts_patient_id (<expr>>? AND <expr><?)" in str(plan)
