"""Each name and birth date in a study's images finds it."""

import pytest

from meshpacs.archive.versions.corrected_version import PatientCorrection
from meshpacs.dataset.attributes import PATIENT_NAME, Level
from meshpacs.query.fuzzy_names import fuzzy_query
from meshpacs.query.order import AGE, COLUMNS
from meshpacs.query.query import Order
from meshpacs.upgrades.indexes import complete_index
from tests.archive.index.test_alternatives import asking
from tests.archive.index.test_readable_parts import (
    FOREIGN,
    OWN,
    own_part_only,
    paged_rows,
    sorted_rows,
)
from tests.archive.index.test_study_values import STUDY, opened, store
from tests.dataset.small_files import instance, take
from tests.upgrades.old_homes import run_sql

WRONG = {"series": "3.1", "PatientName": "Qastel^Irma", "PatientBirthDate": "19700214"}
RIGHT = WRONG | {"series": "3.2", "PatientName": "Quastel^Irma"}


@pytest.fixture
def archive(tmp_path):
    with opened(tmp_path / "a") as archive:
        store(archive, [(OWN, WRONG), (FOREIGN, RIGHT)])
        yield archive


def names(rows):
    return [row.record[PATIENT_NAME][0] for row in rows]


def found(archive, *keys, level=Level.STUDY):
    return names(archive.search(asking(*keys, level=level)).rows)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (["PatientName=quastel^irma", "PatientBirthDate=19700214"], ["Quastel^Irma"]),
        (["PatientName=Qu*", "PatientID=7"], ["Quastel^Irma"]),
        (["PatientName=Q*"], ["Qastel^Irma"]),
        (["PatientName=Qu*", "PatientID=8"], []),
        (["PatientName=Qu*", "PatientBirthDate=19700215"], []),
    ],
)
def test_each_kind_of_list_has_the_study_once_with_the_matching_name(archive, keys, expected):
    for level, count in (Level.PATIENT, 1), (Level.STUDY, 1), (Level.IMAGE, 2):
        assert found(archive, *keys, level=level) == count * expected
        assert names(paged_rows(archive, asking(*keys, level=level), ())) == count * expected
    for column in (*COLUMNS, AGE):
        assert (
            names(sorted_rows(archive, asking(*keys), Order(column, descending=False, count=1), ()))
            == expected
        )


def test_a_birth_date_that_was_mended_within_a_series_finds_the_study(archive):
    store(archive, [(OWN + 1, WRONG | {"PatientBirthDate": "19700215"})])
    assert found(archive, "PatientBirthDate=19700215") == ["Qastel^Irma"]


def test_a_fuzzy_search_gets_the_name_that_it_has_asked_for(tmp_path):
    with opened(tmp_path / "a") as archive:
        store(archive, enumerate([RIGHT | {"PatientName": "Quastel^Irna"}, RIGHT]))
        query, selects = fuzzy_query(asking("PatientName=Quastel^Irma"))
        assert [selects(row.record) for row in archive.search(query).rows] == [True]


def test_a_patient_who_has_a_row_with_the_right_name_is_listed_once(archive):
    take(archive, instance("1.999", study="2.2", **RIGHT | {"series": "3.9", "PatientID": "7"}))
    assert found(archive, "PatientName=Qu*", level=Level.PATIENT) == ["Quastel^Irma"]
    assert len(found(archive, "PatientName=Qu*")) == 2


def test_a_strangers_name_finds_only_his_images(archive):
    stranger = {"series": "3.3", "PatientName": "Roth^Karl", "PatientBirthDate": "19400101"}
    store(archive, [(OWN + 1, stranger)])
    assert found(archive, "PatientName=Roth*", level=Level.IMAGE) == ["Roth^Karl"]


def test_a_corrected_name_finds_nothing(archive):
    renamed = PatientCorrection(STUDY, {PATIENT_NAME: "Kastel^Irma"}, lambda _: True, "00")
    archive.corrections.correct_patient(renamed)
    assert found(archive, "PatientName=Q*") == []


@pytest.mark.parametrize(("erased", "left"), [(OWN, "Quastel^Irma"), (FOREIGN, "Qastel^Irma")])
def test_an_erased_name_finds_nothing_until_it_is_restored(archive, erased, left):
    def both():
        return found(archive, "PatientName=Qa*") + found(archive, "PatientName=Qu*")

    archive.hidden.hide(STUDY, "x", lambda uid, _: uid == f"1.{erased}")
    assert both() == [left]
    assert not archive._storage.index.column("SELECT study FROM patient_alternatives")
    archive.hidden.restore("x")
    assert len(both()) == 2


def test_a_name_in_images_that_the_asker_may_not_read_finds_nothing(archive):
    query = asking("PatientName=Qu*")
    assert not archive.search(query, [STUDY]).rows
    assert not archive.search(query, own_part_only(archive)).rows


def test_an_index_of_an_earlier_release_gets_the_names(tmp_path):
    with opened(tmp_path / "a") as archive:
        store(archive, enumerate([WRONG, RIGHT]))
    index = tmp_path / "a/index.sqlite"
    run_sql(index, "DROP TABLE patient_alternatives; REPLACE INTO facts VALUES ('format', 3)")
    complete_index(index)
    with opened(tmp_path / "a") as archive:
        assert found(archive, "PatientName=Qu*") == ["Quastel^Irma"]
