"""The studies of a patient are found by number and issuer, and left out of searches for others."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.search import START
from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level, first_text
from meshpacs.query.query import Query
from tests.dataset.small_files import instance, take


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    """Four studies: of 4711 two, of another issuer's 4711 one, and of 12 one."""
    with Archive.open(tmp_path, issuer="NORTH") as archive:
        for number, values in enumerate(
            (
                {"PatientID": "4711", "PatientName": "Roe^Jane"},
                {"PatientID": "4711 ", "PatientName": "ROE^JANE", "IssuerOfPatientID": "NORTH"},
                {"PatientID": "4711", "PatientName": "Doe^John", "IssuerOfPatientID": "SOUTH"},
                {"PatientID": "12", "PatientName": "Poe^Ann"},
            )
        ):
            uid = f"1.2.{number}"
            take(archive, instance(f"{uid}.1.1", study=uid, series=f"{uid}.1", **values))
        yield archive


def test_a_number_finds_the_studies_of_all_issuers(archive: Archive) -> None:
    assert {each.study_uid: each.patient for each in archive.patient_studies(["4711", "1"])} == {
        "1.2.0": PatientId("4711", ""),
        "1.2.1": PatientId("4711", "NORTH"),
        "1.2.2": PatientId("4711", "SOUTH"),
    }


def test_only_studies_that_have_changed_since_a_transaction_are_listed(archive: Archive) -> None:
    begun, ended = archive.transactions
    assert begun == ended
    archive.note_changed(["1.2.3"])
    assert archive.studies_since(ended) == ["1.2.3"]


def test_names_that_differ_in_capital_letters_are_one(archive: Archive) -> None:
    assert archive.patient_names(["1.2.0", "1.2.1", "1.2.2"]) == ("Doe^John", "Roe^Jane")


@pytest.mark.parametrize("level", Level)
def test_a_search_says_nothing_of_withheld_studies(archive: Archive, level: Level) -> None:
    query, withheld = Query(level), {"1.2.0", "1.2.1"}
    key = UNIQUE_KEYS[level]

    def keys(rows: object) -> set[str]:
        return {first_text(row.record, key) for row in rows}  # type: ignore[attr-defined]

    left = {
        Level.PATIENT: {"4711", "12"},  # the other issuer's
        Level.STUDY: {"1.2.2", "1.2.3"},
        Level.SERIES: {"1.2.2.1", "1.2.3.1"},
        Level.IMAGE: {"1.2.2.1.1", "1.2.3.1.1"},
    }[level]
    assert len(archive.search(query).rows) > len(archive.search(query, withheld).rows) == 2
    assert keys(archive.search(query, withheld).rows) == left
    assert keys(archive.search_page(query, START, withheld).rows) == left


def test_the_number_of_a_patients_studies_is_not_told_if_one_is_withheld(archive: Archive) -> None:
    take(archive, instance("1.2.4.1.1", study="1.2.4", PatientID="12", PatientName="Poe^Ann"))
    count = 0x0020_1200
    rows = archive.search(Query(Level.STUDY, returns=(count,)), {"1.2.4"}).rows
    told = {first_text(row.record, UNIQUE_KEYS[Level.STUDY]): count in row.record for row in rows}
    assert told == {"1.2.0": True, "1.2.1": True, "1.2.2": True, "1.2.3": False}


def test_contents_lead_to_their_studies(archive: Archive) -> None:
    (entry,) = archive.study_entries("1.2.3")
    assert archive.studies_with([entry.root]) == {entry.root: {"1.2.3"}}


def test_a_study_can_be_reported_as_changed_again(archive: Archive) -> None:
    last = archive.changed_studies((0, 0), 9)[-1].position
    archive.note_changed(["1.2.0"])
    assert [each.study_uid for each in archive.changed_studies(last, 9)] == ["1.2.0"]
