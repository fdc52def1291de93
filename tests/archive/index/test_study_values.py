"""A study's attributes follow from its present instances, whatever their order and history."""

import sqlite3
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshpacs.archive.archive import Archive
from meshpacs.archive.versions.corrected_version import PatientCorrection
from meshpacs.dataset.attributes import PATIENT_NAME, Level
from meshpacs.query.query import Query
from meshpacs.query.study_attributes import study_attributes
from tests.archive.versions.test_split_studies import as_of_earlier_release
from tests.dataset.small_files import instance, tag_of, take

STUDY, CLASS = "2.1", "1.2.840.10008.5.1.4.1.1."
PATIENT = {"PatientID": "7", "PatientName": "Doe^Jane"}
IMAGE = {"series": "3.5", "StudyDate": "20240115", "StudyDescription": "Chest"}
RESULT = {
    "series": "3.1", "SOPClassUID": f"{CLASS}7", "StudyDate": "20260101",
    "StudyDescription": "Analysis",
}  # fmt: skip

INSTANCES = st.fixed_dictionaries(
    {
        "series": st.sampled_from(["3.1", "3.2", "3.3"]),
        "SOPClassUID": st.sampled_from([f"{CLASS}2", f"{CLASS}7", f"{CLASS}88.11"]),
    },
    optional={
        "StudyDate": st.sampled_from(["", "20240115", "20260101"]),
        "StudyTime": st.sampled_from(["0900", "1700"]),
        "StudyDescription": st.sampled_from(["", "Chest", "Analysis"]),
        "AccessionNumber": st.sampled_from(["A1", "A2"]),
        "TimezoneOffsetFromUTC": st.sampled_from(["+0100", "+0000"]),
        "ImageType": st.sampled_from(["ORIGINAL", "DERIVED"]),
    },
)


def opened(folder):
    return Archive.open(folder, sync=lambda _: None)


def store(archive, numbered):
    for n, texts in numbered:
        take(archive, instance(f"1.{n}", study=STUDY, **PATIENT | texts))
        archive.index_terms()


def shown(archive):
    """The study's attributes, and all that the index derives from them."""
    archive.index_terms()
    (row,) = archive.search(Query(Level.STUDY)).rows
    index = archive._storage.index
    return (
        study_attributes(row.record),
        index.fetch_all("SELECT study_date, accession FROM studies"),
        index.fetch_all("SELECT date, description, accession FROM sort_keys"),
        index.column("SELECT text FROM terms WHERE text LIKE 'd%'"),
    )


def expected(folder, numbered):
    with opened(folder) as archive:
        store(archive, numbered)
        return shown(archive)


def store_as_earlier_release(folder, numbered):
    with (
        opened(folder) as archive,
        mock.patch("meshpacs.archive.index.patient_and_study_rows.choose_study_attributes"),
    ):
        store(archive, numbered)
    with closing(sqlite3.connect(folder / "index.sqlite")) as con:
        con.execute("DROP TABLE study_values")
    as_of_earlier_release(folder)


@pytest.mark.expensive
@settings(max_examples=25, deadline=None)
@given(st.lists(INSTANCES, min_size=2, max_size=6), st.data())
def test_only_the_present_instances_decide(instances, data):
    numbered = [*enumerate(instances)]
    order = data.draw(st.permutations(numbered))
    before_update = data.draw(st.integers(0, len(order)))
    left = numbered[data.draw(st.integers(1, len(order) - 1)) :]
    with TemporaryDirectory() as name:
        folder = Path(name)
        of_all, of_left = expected(folder / "all", numbered), expected(folder / "left", left)
        store_as_earlier_release(folder / "a", order[:before_update])
        with opened(folder / "a") as archive:
            store(archive, order[before_update:])
            assert not archive.split_studies.split_next()
            assert shown(archive) == of_all
            archive.hidden.hide(STUDY, "x", lambda uid, _: int(uid[2:]) < left[0][0])
            assert shown(archive) == of_left
            archive.hidden.restore("x")
            assert shown(archive) == of_all
            renamed = PatientCorrection(STUDY, {PATIENT_NAME: "Roe^Jane"}, lambda _: True, "00")
            archive.corrections.correct_patient(renamed)
            assert shown(archive) == of_all
        (folder / "a/index.sqlite").unlink()
        with opened(folder / "a") as archive:
            assert shown(archive) == of_all


def test_images_replace_the_date_of_a_result_but_not_its_patient(tmp_path):
    first = RESULT | {"PatientName": "DOE^JANE", "IssuerOfPatientID": "X"}
    with opened(tmp_path / "a") as archive:
        store(archive, enumerate([first, IMAGE]))
        keys = (tag_of("StudyDate"), ("20240115",)), (tag_of("StudyDescription"), ("*hes*",))
        (row,) = archive.search(Query(Level.STUDY, keys)).rows
    assert row.record[PATIENT_NAME] + row.record[tag_of("IssuerOfPatientID")] == ("DOE^JANE", "X")


def test_a_stored_study_keeps_its_date_if_a_result_comes_before_its_files_are_read(tmp_path):
    store_as_earlier_release(tmp_path / "a", [(1, IMAGE)])
    with opened(tmp_path / "a") as archive:
        store(archive, [(2, RESULT)])
        assert shown(archive) == expected(tmp_path / "b", [(1, IMAGE)])


def test_a_series_has_one_row_and_an_erasure_leaves_none(tmp_path):
    count = "SELECT count(*) FROM study_values"
    with opened(tmp_path / "a") as archive:
        store(archive, enumerate([RESULT, IMAGE, IMAGE, IMAGE]))
        assert archive._storage.index.column(count) == (2,)
        archive.hidden.hide(STUDY, "x", lambda *_: True)
        assert archive._storage.index.column(count) == (0,)
