"""A study has one row for each person, whichever release has stored it."""

import sqlite3
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.index import patient_and_study_rows as index_rows
from meshpacs.archive.versions import split_studies
from meshpacs.common.disk import BucketUnavailable, ObjectUnavailable
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from tests.dataset.small_files import instance, tag_of, take
from tests.patient_pairs import PAIRS, each_pair, keywords

COUNT = tag_of("NumberOfStudyRelatedInstances")


def test_split_studies_are_joined_and_others_stay(tmp_path: Path) -> None:
    patients = [
        {},
        {"PatientID": "P1", "PatientName": "Doe"},
        {"PatientID": "P1", "IssuerOfPatientID": "X", "AccessionNumber": "A1"},
    ]
    with Archive.open(tmp_path / "archive") as archive:
        with mock.patch.object(index_rows, "_SIMILAR_STUDY", "SELECT ?1, ?2, ?3, ?4 LIMIT 0"):
            for n, texts in enumerate(patients):
                for series in ("8.1", f"9.{n}"):
                    take(archive, instance(f"1.{series}.{n}", study="2.1", series=series, **texts))
            for n, number in enumerate(("P1", "P2")):
                take(archive, instance(f"1.2.{n}", study="2.2", series=f"3.{n}", PatientID=number))
        entries = archive.study_entries("2.1")
        assert len(archive.search(Query(Level.STUDY)).rows) == 5
        assert archive.split_studies.join() == 2
        assert archive.split_studies.join() == 0
        rows = archive.search(Query(Level.STUDY)).rows
        assert sorted(row.record[COUNT] for row in rows) == [("1",), ("1",), ("6",)]
        (row,) = [row for row in rows if row.record[COUNT] == ("6",)]
        texts = {"PatientID": "P1", "PatientName": "Doe", "AccessionNumber": "A1"}
        assert {key: row.record[tag_of(key)][0] for key in texts} == texts
        assert archive.study_entries("2.1") == entries
        assert len(archive.search(Query(Level.SERIES)).rows) == 6
        assert archive.counts().patients == 3


def add(archive, *patients, study="2.1"):
    for n, patient in enumerate(patients):
        texts = keywords(patient) | {"PatientName": patient.patient_name.replace("ü", "ue")}
        take(archive, instance(f"{study}.1.{n}", study=study, series=f"{study}.1", **texts))


def counts(archive):
    return sorted(int(row.record[COUNT][0]) for row in archive.search(Query(Level.STUDY)).rows)


def as_of_earlier_release(folder, fact="uncompared"):
    (index,) = folder.rglob("index.sqlite")
    with closing(sqlite3.connect(index)) as con, con:
        con.execute("DELETE FROM facts WHERE name = ?", (fact,))


def never_split(*_):
    return False


def split_by_name(_con, _row, study, record):
    return index_rows._names(index_rows.unpack(study)) != index_rows._names(record)


@each_pair
@pytest.mark.parametrize("earlier_rule", [None, never_split, split_by_name])
def test_only_another_person_or_id_splits_a_new_or_stored_study(tmp_path, pair, earlier_rule):
    rule = earlier_rule or index_rows.is_another_persons
    with (
        Archive.open(tmp_path / "a") as archive,
        mock.patch.object(index_rows, "is_another_persons", rule),
    ):
        add(archive, pair.one, pair.other, pair.one)
        entries = archive.study_entries("2.1")
    if earlier_rule:
        as_of_earlier_release(tmp_path)
    with Archive.open(tmp_path / "a") as archive:
        archive.split_studies.join()
        assert not archive.split_studies.split_next()
        are_two = pair.are_strangers or pair.one.number != pair.other.number
        assert counts(archive) == ([1, 2] if are_two else [3])
        assert archive.split_studies.with_two_patients() == (["2.1"] if pair.are_strangers else [])
        assert archive.study_entries("2.1") == entries


RELATIVES = next(each for each in PAIRS if each.verdict == "other")


def named(*given_names):
    return [RELATIVES.one._replace(patient_name=f"Nowak^{name}") for name in given_names]


def test_a_study_that_was_split_for_one_letter_is_joined(tmp_path):
    with Archive.open(tmp_path / "a") as archive:
        with mock.patch.object(index_rows, "is_another_persons", split_by_name):
            add(archive, *named("Eva", "Ewa"))
        assert archive.split_studies.join() == 1
        assert counts(archive) == [2]


def test_mixed_rows_are_sought_until_all_are_split(tmp_path, monkeypatch):
    with (
        Archive.open(tmp_path / "a") as archive,
        mock.patch.object(index_rows, "is_another_persons", never_split),
    ):
        add(archive, *named("William", "Bill"))
        add(archive, *named("Eva", "Ewa"), study="2.2")
    as_of_earlier_release(tmp_path, "mixed_rows")
    with Archive.open(tmp_path / "a") as archive:
        with mock.patch.object(split_studies, "reindex_study", side_effect=ObjectUnavailable("")):
            assert archive.split_studies.split_mixed_rows() == 0
        assert archive.split_studies.split_mixed_rows() == 1
        assert archive.split_studies.with_two_patients() == ["2.1"]
        assert counts(archive) == [1, 1, 2]
    monkeypatch.delattr(split_studies, "patients_in_row")
    with Archive.open(tmp_path / "a") as archive:
        assert archive.split_studies.split_mixed_rows() == 0


def test_an_instance_joins_the_same_person_before_a_doubtful_one(tmp_path):
    with Archive.open(tmp_path / "a") as archive:
        other = RELATIVES.other
        add(archive, RELATIVES.one, other, other, other._replace(birth_date=""))
        assert counts(archive) == [1, 3]


@pytest.mark.parametrize("limit", ["FILES_AT_ONCE", "ROWS_AT_ONCE"])
def test_stored_studies_are_compared_once_across_restarts(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(split_studies, limit, 2)
    with (
        Archive.open(tmp_path / "a") as archive,
        mock.patch.object(index_rows, "is_another_persons", never_split),
    ):
        for study in ("2.1", "2.2"):
            add(archive, RELATIVES.one, RELATIVES.other, study=study)
    as_of_earlier_release(tmp_path)
    for study, has_more in (("2.2", True), ("2.1", False)):
        with Archive.open(tmp_path / "a") as archive:
            assert archive.split_studies.split_next() == has_more
            assert archive.split_studies.with_two_patients() == [study]
    monkeypatch.delattr(split_studies, "read_header")
    with Archive.open(tmp_path / "a") as archive:
        assert not archive.split_studies.split_next()


def test_files_that_cannot_be_read_are_compared_in_the_next_pass(tmp_path, monkeypatch):
    monkeypatch.setattr(split_studies, "FILES_AT_ONCE", 1)
    with (
        Archive.open(tmp_path / "a") as archive,
        mock.patch.object(index_rows, "is_another_persons", never_split),
    ):
        add(archive, RELATIVES.one, RELATIVES.other)
    as_of_earlier_release(tmp_path)
    with Archive.open(tmp_path / "a") as archive:
        step = archive.split_studies.split_next
        with (
            mock.patch.object(
                archive._storage.blobs, "open", side_effect=BucketUnavailable("Away.")
            ),
            pytest.raises(BucketUnavailable),
        ):
            step()
        with mock.patch.object(archive._storage.blobs, "open", side_effect=OSError):
            assert [step(), step()] == [True, False]
        assert [step(), step(), step()] == [True, False, False]
        assert counts(archive) == [1, 1]
