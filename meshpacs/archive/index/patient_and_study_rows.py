"""Decides which patient, study and series of the index an instance joins, and writes their rows.

Patients are told apart by PatientID, its issuer and the name. Two names with one PatientID are two
patients, because wrongly merged patients hide one of them and wrongly split ones do not. Instances
of one study with the same PatientID and issuer are one study, even if the name is spelled in two
ways or one of them lacks PatientID or issuer. A study whose instances have two PatientIDs, or are
of two people (`mixed_studies.py`), is two rows. Without a PatientID each study has its own patient.

Each patient attribute comes from the first instance that has it, the series attributes from the
series' first instance. The study attributes come from its images (`query/study_attributes.py`).
Further names and birth dates find the study, too (`patient_alternatives.py`).
"""

import sqlite3
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from meshpacs.archive.index import study_values
from meshpacs.archive.index.added_series import is_added
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import TAGS, Header, pack, unpack
from meshpacs.archive.index.instance_patients import patients_in_row
from meshpacs.archive.index.sort_keys import write_sort_keys
from meshpacs.common.structs import replace
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, Record, first_text
from meshpacs.dataset.dates import DAY_US, parse_da
from meshpacs.dataset.person_names import fold_name
from meshpacs.query.mixed_studies import (
    NAME_AND_BIRTH_DATE,
    find_strangers,
    other_descriptions,
    patient_of,
)
from meshpacs.query.same_person import Ids, compare_records
from meshpacs.query.study_attributes import study_attributes

STUDY_DATE = 0x0008_0020
BIRTH_DATE = 0x0010_0030
ACCESSION = 0x0008_0050

NOT_COMPARABLE = "\0"
"""Marks a value that SQL cannot compare as the matching rules do: the row is always a candidate."""

SEPARATOR = "\n"
"""Separates the values of a multi-valued column."""


def add_to_series(tx: IndexTransaction, header: Header) -> int:
    """Count an instance in its series and study, and return the series' row.

    The series, study and patient are added if they are missing.
    """
    found = _find_study(tx, header)
    row = found or _StudyRow(_add_study(tx, _without_added_issuer(tx.con, header)))
    study = row.study
    series = row.series
    con = tx.con
    new_series = series is None
    if new_series:
        series = con.execute(
            "INSERT INTO series (study, series_uid, instance_count, record) VALUES (?, ?, 1, ?)",
            (study, header.series_uid, pack(header.part(Level.SERIES))),
        ).lastrowid
    else:
        con.execute(
            "UPDATE series SET instance_count = instance_count + 1 WHERE series = ?", (series,)
        )
    # A study with two PatientIDs has two rows and one state, so `changed` is set in both.
    con.execute(
        "UPDATE studies SET changed = ?1, instance_count = instance_count + (study = ?2),"
        " series_count = series_count + (study = ?2) * ?3,"
        " modalities = CASE study WHEN ?2 THEN ?4 ELSE modalities END,"
        " sop_classes = CASE study WHEN ?2 THEN ?5 ELSE sop_classes END WHERE study_uid = ?6",
        (tx.number, study, new_series, _add_value(row.modalities, header.modality),
         _add_value(row.sop_classes, header.sop_class), header.study_uid),
    )  # fmt: skip
    assert series is not None
    values = study_values.values_of(header, row.series_record)
    if values != row.series_values:
        may_change = (
            found is not None
            and (
                values.record != pack(study_attributes(unpack(row.record)))
                or study_values.has_alternatives(con, study)
            )
            and not study_values.has_values(con, series, values)
        )
        scope = study_values.WHOLE_SERIES if new_series else header.sop_uid
        study_values.write_values(con, series, scope, values)
        if may_change:
            choose_study_attributes(tx, header.study_uid)
        elif found is not None and values.patient[1:] not in row.record:  # seldom
            write_patient_alternatives(con, study)
    return series


def write_patient_alternatives(con: sqlite3.Connection, study: int) -> None:
    """Store the names and birth dates of a row's images that differ from its own."""
    (packed,) = con.execute("SELECT record FROM studies WHERE study = ?", (study,)).fetchone()
    record = unpack(packed)
    con.execute("DELETE FROM patient_alternatives WHERE study = ?", (study,))
    patients = map(patient_of, study_values.patients_in_images(con, study))
    known = {(_names(record), _date(record, BIRTH_DATE))}
    for other in other_descriptions(record, patients):
        if (columns := (_names(other), _date(other, BIRTH_DATE))) not in known:
            known.add(columns)
            values = pack({tag: other[tag] for tag in NAME_AND_BIRTH_DATE if tag in other})
            table = "patient_alternatives (study, record, names, birth_date)"
            con.execute(f"INSERT INTO {table} VALUES (?, ?, ?, ?)", (study, values, *columns))  # noqa: S608


def choose_study_attributes(tx: IndexTransaction, study_uid: str) -> None:
    """Give a study the attributes that follow from its present instances. Its patient stays."""
    con = tx.con
    rows = con.execute("SELECT study, record FROM studies WHERE study_uid = ?", (study_uid,))
    for study, packed in rows.fetchall():
        study_values.assume_missing_values(con, study)
        study_values.remove_unused_values(con, study)
        before = unpack(packed)
        record = study_values.patient_attributes(before) | study_values.choose_values(con, study)
        if record != before:
            con.execute(
                "UPDATE studies SET study_date = ?, accession = ?, record = ? WHERE study = ?",
                (_date(record, STUDY_DATE), _single(record, ACCESSION), pack(record), study),
            )
            con.execute(
                "UPDATE studies SET changed = ? WHERE study_uid = ?", (tx.number, study_uid)
            )
            write_sort_keys(con, study, record)
        write_patient_alternatives(con, study)


class _StudyRow(NamedTuple):
    """A study in the index, and the series of an instance if the study has it."""

    study: int
    record: bytes = b""
    modalities: str = ""
    sop_classes: str = ""
    series: int | None = None
    series_record: bytes | None = None
    series_values: tuple[object, ...] = ()
    """The `StudyValues` of the series."""


def _find_study(tx: IndexTransaction, header: Header) -> _StudyRow | None:
    """Find the rows of an instance's study and series, and complete the study's patient.

    This usually takes one statement, because each statement acquires the GIL several times, and the
    threads that store instances compete for it (measured: a third of the time of four
    associations).
    """
    key = (
        header.series_uid, header.study_uid, _joined(header.record, attributes.PATIENT_ID),
        _joined(header.record, attributes.ISSUER_OF_PATIENT_ID),
    )  # fmt: skip
    found = _row_of_person(tx.con, _SAME_STUDY, key, header.record)
    if found is None and (bare := _without_added_issuer(tx.con, header)) is not header:
        return _find_study(tx, bare)
    found = found or _row_of_person(tx.con, _SIMILAR_STUDY, key, header.record)
    if found is None:
        return None
    lacking = (header.record.keys() & PATIENT_TAGS) - _present(found.record)
    if any(map(header.record.get, lacking)):
        added = {tag: header.record[tag] for tag in sorted(lacking)}
        study_values.assume_missing_values(tx.con, found.study)
        complete_study(tx, found.study, header.study_uid, found.record, added)
    return found


def _without_added_issuer(con: sqlite3.Connection, header: Header) -> Header:
    """An addition's header without its sender's issuer, as it has its study's; others unchanged."""
    issuer = attributes.ISSUER_OF_PATIENT_ID
    if not (header.record.get(issuer) and is_added(con, header)):
        return header
    return replace(header, record={tag: v for tag, v in header.record.items() if tag != issuer})


_STUDY = (
    "SELECT t.study, t.record, modalities, sop_classes, series.series, series.record,"  # noqa: S608
    f" {study_values.COLUMNS} FROM studies t JOIN patients USING (patient)"
    f" LEFT JOIN series ON series.study = t.study AND series_uid = ?1 {study_values.OF_SERIES}"
    " WHERE study_uid = ?2"
)
_SAME_STUDY = f"{_STUDY} AND key_id = ?3 AND key_issuer = ?4 ORDER BY t.study"
_SIMILAR_STUDY = (
    f"{_STUDY} AND (key_id = ?3 OR '' IN (key_id, ?3))"
    " AND (key_issuer = ?4 OR '' IN (key_issuer, ?4))"
    " ORDER BY (key_id > '') + (key_issuer > '') DESC, t.study"
)
"""SQL condition: Patient ID and issuer are the same, or missing on one side."""

PATIENT_TAGS = TAGS[Level.PATIENT]


@lru_cache(maxsize=16)
def _present(packed: bytes) -> frozenset[int]:
    """The attributes of a record that have a value."""
    return frozenset(tag for tag, value in unpack(packed).items() if value)


def _row_of_person(
    con: sqlite3.Connection, select: str, key: tuple[str, ...], instance: Record
) -> _StudyRow | None:
    """The row that an instance joins. That of the same person comes before a doubtful one."""
    studies = [_StudyRow._make((*row[:6], row[6:])) for row in con.execute(select, key)]
    rows = [row for row in studies if not is_another_persons(con, row.study, row.record, instance)]
    if len(rows) > 1:
        rows.sort(
            key=lambda row: not compare_records(unpack(row.record), instance, Ids.LINKED).is_same
        )
    return rows[0] if rows else None


def is_another_persons(
    con: sqlite3.Connection, study: int, packed: bytes, instance: Record
) -> bool:
    """Whether a study's row, with this packed record, has a stranger to an instance's patient.

    An instance with the row's own name always joins it, because that name is part of the row's key.
    """
    name = instance.get(attributes.PATIENT_NAME)
    if not name or pack({attributes.PATIENT_NAME: name})[1:] in packed:  # nearly always
        return False
    if _key_name(instance) == _key_name(unpack(packed)):
        return False
    patient = patient_of(instance)
    return bool(find_strangers({patient, *patients_in_row(con, study)})[patient])


def _key_name(record: Record) -> str:
    return fold_name(first_text(record, attributes.PATIENT_NAME))


def _completed(packed: bytes, found: Record) -> Record:
    """Unpack a record, and fill its missing values from `found`."""
    record = unpack(packed)
    lacks = {tag: value for tag, value in found.items() if value and not record.get(tag)}
    return {**record, **lacks}


def complete_study(
    tx: IndexTransaction, study: int, study_uid: str, packed: bytes, found: Record
) -> None:
    """Add attributes that a study's record has lacked so far, such as Patient ID or issuer."""
    _replace_record(tx, study, study_uid, _completed(packed, found))


def forget_removed_values(tx: IndexTransaction, study_uid: str) -> None:
    """Give a study the name and birth date of what is left of it.

    With several origins, that holds for all attributes of its patient and its series. Otherwise
    one owner's nameless file would go on showing the patient whom the other has erased.
    """
    select = "SELECT study, record, study IN joint_studies FROM studies WHERE study_uid = ?"
    for study, packed, is_joint in tx.con.execute(select, (study_uid,)).fetchall():
        instances = study_values.instance_values(tx.con, study)
        left = study_values.first_patient(instance.patient for instance in instances)
        tags = frozenset(filter(left.get, NAME_AND_BIRTH_DATE))
        if is_joint:
            tags = _present(packed) & PATIENT_TAGS
            first_records: dict[int, bytes] = {}
            for instance in instances:
                first_records.setdefault(instance.series, instance.series_record)
            for series, first in first_records.items():
                study_values.set_series_record(tx.con, series, first)
        before = unpack(packed)
        record = before | {tag: left.get(tag, ()) for tag in tags}
        if record != before:
            with suppress(sqlite3.IntegrityError):  # another row of the study has that patient
                _replace_record(tx, study, study_uid, record)


def _replace_record(tx: IndexTransaction, study: int, study_uid: str, record: Record) -> None:
    (before,) = tx.con.execute("SELECT patient FROM studies WHERE study = ?", (study,)).fetchone()
    patient = _find_patient(tx, record, study_uid)
    tx.con.execute(
        "UPDATE studies SET patient = ?, patient_id = ?, names = ?, birth_date = ?, study_date = ?,"
        " accession = ?, record = ? WHERE study = ?",
        (patient, *_search_columns(record), _date(record, STUDY_DATE), _single(record, ACCESSION),
         pack(record), study),
    )  # fmt: skip
    write_sort_keys(tx.con, study, record)
    write_patient_alternatives(tx.con, study)
    if patient != before:
        remove_unused_patient(tx, before)


def _add_study(tx: IndexTransaction, header: Header) -> int:
    record = header.part(Level.PATIENT, Level.STUDY)
    study = tx.con.execute(
        "INSERT INTO studies (patient, study_uid, patient_id, names, birth_date, study_date,"
        " accession, changed, record) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
        (_find_patient(tx, record, header.study_uid), header.study_uid, *_search_columns(record),
         _date(record, STUDY_DATE), _single(record, ACCESSION), tx.number, pack(record)),
    ).lastrowid  # fmt: skip
    assert study is not None
    write_sort_keys(tx.con, study, record)
    return study


def _find_patient(tx: IndexTransaction, study: Record, study_uid: str) -> int:
    """The row of a study's patient, who is added or completed if necessary."""
    con = tx.con
    patient_id = _joined(study, attributes.PATIENT_ID)
    record = {tag: value for tag, value in study.items() if tag in TAGS[Level.PATIENT]}
    issuer = _joined(study, attributes.ISSUER_OF_PATIENT_ID)
    key = (patient_id, issuer, _key_name(study), "" if patient_id else study_uid)
    found = con.execute(
        "SELECT patient, record FROM patients"
        " WHERE key_id = ? AND key_issuer = ? AND key_name = ? AND key_study = ?",
        key,
    ).fetchone()
    if found is None:
        added = con.execute(
            "INSERT INTO patients (key_id, key_issuer, key_name, key_study, patient_id, names,"
            " birth_date, record) VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            (*key, *_search_columns(record), pack(record)),
        ).lastrowid
        assert added is not None
        return added
    patient, packed = found
    completed = pack(_completed(packed, record))
    if completed != packed:
        con.execute(
            "UPDATE patients SET patient_id = ?, names = ?, birth_date = ?, record = ?"
            " WHERE patient = ?",
            (*_search_columns(unpack(completed)), completed, patient),
        )
    return int(patient)


def remove_unused_patient(tx: IndexTransaction, patient: int) -> None:
    """Remove a patient without studies."""
    tx.con.execute(
        "DELETE FROM patients WHERE patient = ?1"
        " AND NOT EXISTS (SELECT 1 FROM studies WHERE patient = ?1)",
        (patient,),
    )


def _search_columns(record: Record) -> tuple[str | None, str, int | str | None]:
    return _single(record, attributes.PATIENT_ID), _names(record), _date(record, BIRTH_DATE)


def _add_value(values: str, value: str) -> str:
    """Add a value to a multi-valued column."""
    if not value or value in values.split(SEPARATOR):
        return values
    return SEPARATOR.join(sorted({*values.split(SEPARATOR), value} - {""}))


def _joined(record: Record, tag: int) -> str:
    return "\\".join(value for value in record.get(tag, ()) if isinstance(value, str))


def _single(record: Record, tag: int) -> str | None:
    values = record.get(tag, ())
    return NOT_COMPARABLE if len(values) > 1 else first_text(record, tag) or None


def _names(record: Record) -> str:
    values = record.get(attributes.PATIENT_NAME, ())
    return SEPARATOR.join(fold_name(value) for value in values if isinstance(value, str))


def _date(record: Record, tag: int) -> int | str | None:
    """A date as the ordinal of its day, because dates are written in two ways."""
    text = _single(record, tag)
    if text is None or text == NOT_COMPARABLE:
        return text
    day = parse_da(text)
    return NOT_COMPARABLE if day is None else day.first_us // DAY_US
