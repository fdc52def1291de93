"""A clinic finds its part of a study as if the other owner's instances were not in the archive."""

import sqlite3
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshpacs.archive.index.database import NewManifest, save_manifest
from meshpacs.archive.index.reader_filter import ReaderFilter
from meshpacs.archive.index.search import PATIENT_COUNTS, START
from meshpacs.common.disk import ObjectInColdStorage
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.query.order import AGE, AGE_AND_NUMBER, COLUMNS, position_of
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Order, Query
from meshpacs.upgrades.indexes import complete_index
from tests.archive.index.test_study_values import STUDY, opened, store, store_as_earlier_release
from tests.archive.versions.test_split_studies import as_of_earlier_release
from tests.dataset.small_files import instance, take

NODE, OTHER_OWNER = b"n" * 32, b"o" * 32
OWN, FOREIGN = 100, 200
"""The numbers from which the two owners' instances count."""

PATIENTS = st.fixed_dictionaries(
    {
        "PatientID": st.sampled_from(["", "7", "3"]),
        "PatientName": st.sampled_from(["", "Doe^Jane", "Unknown", "Zorn^Jane"]),
        "PatientBirthDate": st.sampled_from(["", "19700214"]),
    }
)
INSTANCES = st.lists(
    st.fixed_dictionaries(
        {
            "series": st.sampled_from(["3.1", "3.2"]),
            "StudyDate": st.sampled_from(["", "20240115", "20260101"]),
            "StudyDescription": st.sampled_from(["", "Chest", "Skull"]),
            "AccessionNumber": st.sampled_from(["", "A1", "A9"]),
            "SeriesDescription": st.sampled_from(["axial", "coronal"]),
            "Modality": st.sampled_from(["CT", "MR"]),
        }
    ),
    min_size=1,
    max_size=2,
)
BETWEEN = {
    "PatientID": "5", "PatientName": "Miller^Max", "StudyDate": "20250101",
    "StudyDescription": "Knee", "AccessionNumber": "A5",
}  # fmt: skip
"""Another study, which sorts between the values above."""

KEYS = {
    Level.PATIENT: [
        "PatientName=*",
        "PatientName=Doe*",
        "PatientID=7",
        "PatientBirthDate=19700214",
    ],
    Level.STUDY: [
        "PatientName=Z*",
        "AccessionNumber=A9",
        "StudyDate=20250101-",
        "ModalitiesInStudy=MR",
    ],
    Level.SERIES: ["PatientName=*", "SeriesDescription=axial", "Modality=CT"],
    Level.IMAGE: ["PatientName=*", "StudyDescription=Skull"],
}
TEXTS = "Doe", "axial", "Chest coronal", "-axial", "Jane -Skull"

ANNA = {
    "PatientName": "Muster^Anna",
    "PatientBirthDate": "19700214",
    "AccessionNumber": "A1",
    "series": "3.1",
    "SeriesDescription": "Mrs Muster",
}
NAMELESS = {"PatientName": "", "PatientID": "", "AccessionNumber": "A9", "series": "3.1"}


def is_own(sop_uid):
    return int(sop_uid[2:]) < FOREIGN


def own_part_only(archive):
    """Give the study two origins, and return a filter for the one that the other limits."""
    for origin in (NODE, OTHER_OWNER):
        manifest = NewManifest(origin, 1, b"")
        archive._storage.index.write(lambda tx, each=manifest: save_manifest(tx, STUDY, each))
    own = [each for each in archive.study_entries(STUDY) if is_own(each.sop_uid)]
    return ReaderFilter((), NODE, frozenset({NODE}), tuple, lambda _: False, lambda _: own)


def seen(rows):
    return [
        ({t: v for t, v in row.record.items() if v and t not in PATIENT_COUNTS}, row.snippet)
        for row in rows
    ]


def sorted_rows(archive, query, order, withheld):
    """Read a sorted list in pages of one row."""
    while rows := archive.search(replace(query, order=order), withheld).rows:
        yield from rows
        order = replace(order, after=position_of(rows[-1].record, order))


def paged_rows(archive, query, withheld):
    position = START
    with mock.patch("meshpacs.archive.index.search.ROWS_PER_PAGE", 1):
        while position is not None:
            page = archive.search_page(query, position, withheld)
            yield from page.rows
            position = page.end


def answers(archive, withheld=()):
    """The results of many searches, by a description of each."""
    archive.text.catch_up()
    queries = {(level, key): parse_query([key], level) for level in KEYS for key in KEYS[level]}
    queries |= {text: Query(Level.STUDY, text=text) for text in ("Knee", *TEXTS)}
    queries["all"] = Query(Level.STUDY)
    found = {"listed": unordered(archive.instance_rows(STUDY, (), withheld))}
    for name, query in queries.items():
        found[name] = unordered(archive.search(query, withheld).rows)
        found[name, "pages"] = seen(paged_rows(archive, query, withheld))
        orders = [] if query.level is Level.PATIENT else [(AGE_AND_NUMBER, False)]
        if query.level is Level.STUDY:
            orders = [(column, down) for column in (*COLUMNS, AGE) for down in (False, True)]
        for column, down in orders:
            order = Order(column, descending=down, count=1)
            found[name, column, down] = seen(sorted_rows(archive, query, order, withheld))
    return found


def unordered(rows):
    return sorted(seen(rows), key=lambda each: sorted(each[0].items()))


@pytest.mark.expensive
@settings(max_examples=15, deadline=None)
@given(PATIENTS, INSTANCES, PATIENTS, INSTANCES, st.booleans())
def test_the_other_owners_instances_change_no_answer(patient, own, stranger, foreign, is_first):
    own = [*enumerate((patient | each for each in own), OWN)]
    foreign = [*enumerate((stranger | each for each in foreign), FOREIGN)]
    with (
        TemporaryDirectory() as name,
        opened(Path(name, "a")) as alone,
        opened(Path(name, "b")) as joint,
    ):
        store(alone, own)
        store(joint, own + foreign if is_first else foreign + own)
        for archive in (alone, joint):
            take(archive, instance("1.1", study="2.2", series="3.9", **BETWEEN))
        assert answers(joint, own_part_only(joint)) == answers(alone)


def test_a_part_is_found_without_reading_its_files(tmp_path):
    with opened(tmp_path / "a") as archive:
        store(archive, [(FOREIGN, ANNA), (OWN, NAMELESS)])
        limited = own_part_only(archive)
        with mock.patch.object(archive._storage.blobs, "open", side_effect=OSError):
            assert archive.search(parse_query(["AccessionNumber=A9"], Level.STUDY), limited).rows


def as_joint_study_of_earlier_release(folder):
    as_of_earlier_release(folder)
    with closing(sqlite3.connect(folder / "index.sqlite")) as con, con:
        con.executescript("DROP TRIGGER joint_added; DROP TABLE joint_studies")
        con.execute("DELETE FROM facts WHERE name = 'format'")
        con.execute("DROP TABLE IF EXISTS study_values")
        rows = [(STUDY, origin) for origin in (NODE, OTHER_OWNER)]
        con.executemany("INSERT INTO manifests VALUES (?, ?, 1, x'')", rows)
    complete_index(folder / "index.sqlite")


def finish_update(archive):
    (uid,) = archive.assumed_joint_studies()
    archive.split_studies.separate_parts(uid)
    assert not archive.assumed_joint_studies()


@pytest.mark.parametrize("progress", ["none", "assumed", "one file", "no patients"])
def test_a_part_has_its_own_values_before_the_update_is_finished(tmp_path, progress):
    store_as_earlier_release(
        tmp_path / "a", [(FOREIGN, ANNA), (OWN, NAMELESS), (FOREIGN + 1, ANNA)]
    )
    as_joint_study_of_earlier_release(tmp_path / "a")
    with opened(tmp_path / "a") as archive:
        if progress == "assumed":
            store(archive, [(FOREIGN + 2, ANNA | {"series": "3.2", "PatientSex": "F"})])
        elif progress == "one file":
            with mock.patch("meshpacs.archive.versions.split_studies.FILES_AT_ONCE", 1):
                assert archive.split_studies.split_next()
        elif progress == "no patients":
            finish_update(archive)
            archive._storage.index.execute("UPDATE study_values SET patient = NULL")
        limited = own_part_only(archive)
        for level in Level:
            (row,) = archive.search(Query(level), limited).rows
            assert "Muster" not in str(row)
            assert level is Level.PATIENT or "'A9'" in str(row)
        assert "Muster" not in str(archive.patients_of(STUDY, [f"1.{OWN}"]))
        assert "Muster" in str(archive.patients_of(STUDY, [f"1.{FOREIGN}"]))
        finish_update(archive)


@pytest.mark.parametrize("fault", [ObjectInColdStorage(""), OSError()])
def test_an_unreadable_part_gets_no_values_from_the_other_owner(tmp_path, fault):
    store_as_earlier_release(tmp_path / "a", [(FOREIGN, ANNA), (OWN, NAMELESS)])
    as_joint_study_of_earlier_release(tmp_path / "a")
    with opened(tmp_path / "a") as archive:
        limited = own_part_only(archive)
        with mock.patch.object(archive._storage.blobs, "open", side_effect=fault):
            archive.split_studies.separate_parts(STUDY)
            (row,) = archive.search(Query(Level.IMAGE), limited).rows
        assert "Muster" not in str(row)
        finish_update(archive)


def test_an_update_separates_the_texts_of_two_patients_in_one_series(tmp_path):
    nobody = mock.patch("meshpacs.archive.text.index._OF_OTHER_PATIENTS", "SELECT ? WHERE 0")
    with opened(tmp_path / "a") as archive, nobody:
        store(archive, [(FOREIGN, ANNA), (OWN, {"PatientID": "8", "series": "3.1"})])
        archive.text.catch_up()
    as_joint_study_of_earlier_release(tmp_path / "a")
    with opened(tmp_path / "a") as archive:
        limited = own_part_only(archive)
        assert not archive.search(Query(Level.STUDY, text="Muster"), limited).rows
        archive.text.catch_up()
        assert archive.search(Query(Level.STUDY, text="Doe"), limited).rows


def test_an_update_removes_a_patient_whom_an_earlier_release_has_erased(tmp_path):
    with opened(tmp_path / "a") as archive:
        store(archive, [(FOREIGN, ANNA), (OWN, NAMELESS)])
        with mock.patch("meshpacs.archive.erased_instances.forget_removed_values"):
            archive.hidden.hide(STUDY, "x", lambda uid, _: not is_own(uid))
    as_joint_study_of_earlier_release(tmp_path / "a")
    with opened(tmp_path / "a") as archive:
        finish_update(archive)
        (row,) = archive.search(Query(Level.SERIES)).rows
    assert "Muster" not in str(row)


def test_an_update_separates_the_parts_that_an_earlier_release_has_indexed(tmp_path):
    store_as_earlier_release(tmp_path / "a", [(FOREIGN, ANNA), (OWN, NAMELESS)])
    as_joint_study_of_earlier_release(tmp_path / "a")
    with opened(tmp_path / "a") as archive:
        finish_update(archive)
        query = parse_query(["AccessionNumber=A9", "PatientName"], Level.STUDY)
        (row,) = archive.search(query, own_part_only(archive)).rows
    assert "Muster" not in str(row)


def test_an_erased_patient_does_not_stay_on_the_other_owners_nameless_file(tmp_path):
    with opened(tmp_path / "a") as archive:
        store(archive, [(FOREIGN, ANNA), (OWN, NAMELESS)])
        own_part_only(archive)
        archive.hidden.hide(STUDY, "x", lambda uid, _: not is_own(uid))
        for level in (Level.PATIENT, Level.STUDY, Level.SERIES):
            (row,) = archive.search(Query(level)).rows
            assert "Muster" not in str(row)
        archive.hidden.restore("x")
        assert "Muster" in str(archive.search(Query(Level.STUDY)).rows)
