"""The table `study_values`: the study attributes of each instance, to choose its study's from.

A series has one row, and only an instance that differs from that has a row of its own. So most
instances cost no write, and the choice can be made again after a removal without reading a file.
The rows also have the patient and series attributes, to describe one owner's part of a study.

A series that an earlier release has indexed is *assumed* to have its study's values, until
`SplitStudies` has read its files. Assumed values may be another owner's, so they describe no part.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from meshpacs.archive.index.instance_header import TAGS, Header, pack, unpack
from meshpacs.dataset.attributes import Level, Record
from meshpacs.query.study_attributes import (
    Source,
    alternatives,
    first_values,
    precedence,
    source_of,
    study_attributes,
)

WHOLE_SERIES = ""
"""The `sop_uid` of the row that applies to all instances of a series without a row of their own."""

MAX_SOURCES = 100
"""The most sets of values that a choice considers. A device may write another into each image."""

OF_SERIES = (
    "LEFT JOIN study_values v ON v.series = series.series AND v.sop_uid = '' AND NOT v.is_assumed"
)
"""SQL: joins the table `series` with the values `v` that were read from a file of each series."""

OF_INSTANCE = (
    "LEFT JOIN study_values v ON v.series = s.series AND v.sop_uid = (SELECT max(sop_uid)"
    " FROM study_values WHERE series = s.series AND sop_uid IN ('', i.sop_uid))"
)
"""SQL: joins the instance `i` of the series `s` with the values `v` that apply to it."""

COLUMNS = "v.precedence, v.record, v.patient, v.series_record"
"""SQL: the fields of `StudyValues`."""

_OWN_ROWS = "(SELECT count(*) FROM study_values WHERE series = s.series AND sop_uid > '')"

_LACKS_ROW = (
    "NOT EXISTS (SELECT 1 FROM study_values WHERE series = s.series AND sop_uid = '')"  # noqa: S608
    f" AND s.instance_count > {_OWN_ROWS}"
)
"""SQL: no row applies to some instance of the series `s`."""

_IS_ASSUMED = "(v.patient IS NULL OR v.is_assumed)"

ReadHeader = Callable[[sqlite3.Connection, str], Header | None]
"""Reads the header of an instance by its UID; returns None if the file cannot be read."""


class StudyValues(NamedTuple):
    """The packed attributes of an instance above the image level."""

    precedence: str
    """The instance's sort key as a source of study attributes."""
    record: bytes
    """The study attributes."""
    patient: bytes
    series_record: bytes | None = None
    """The series attributes; None if they are those in the row of the series."""


class InstanceValues(NamedTuple):
    """An instance with its packed attributes."""

    sop_uid: str
    series: int
    series_uid: str
    precedence: str
    study: bytes
    patient: bytes
    series_record: bytes
    is_assumed: bool
    """The attributes come from the rows of its study and series, not from a file."""


def values_of(header: Header, series_record: bytes | None) -> StudyValues:
    """The values of an instance in a series with this record; None if it begins the series."""
    values = _values(header.sop_class, header.modality, header.record)
    if series_record is None or (own := pack(header.part(Level.SERIES))) == series_record:
        return values
    return values._replace(series_record=own)


def _values(sop_class: str, modality: str, record: Record) -> StudyValues:
    key = precedence(source_of(sop_class, modality), record)
    return StudyValues(key, pack(study_attributes(record)), pack(patient_attributes(record)))


def patient_attributes(record: Record) -> Record:
    return {tag: record[tag] for tag in sorted(record.keys() & TAGS[Level.PATIENT])}


def write_values(con: sqlite3.Connection, series: int, sop_uid: str, values: StudyValues) -> None:
    """Store the values of one instance, or of the `WHOLE_SERIES`."""
    insert = "REPLACE INTO study_values VALUES (?, ?, ?, ?, 0, ?, ?)"
    con.execute(insert, (series, sop_uid, *values))


def has_values(con: sqlite3.Connection, series: int, values: StudyValues) -> bool:
    """Whether some instance of a series has these study attributes."""
    query = "SELECT 1 FROM study_values WHERE series = ? AND precedence = ? AND record = ? LIMIT 1"
    return con.execute(query, (series, values.precedence, values.record)).fetchone() is not None


def has_alternatives(con: sqlite3.Connection, study: int) -> bool:
    return con.execute("SELECT 1 FROM alternatives WHERE study = ?", (study,)).fetchall() != []


def assume_missing_values(con: sqlite3.Connection, study: int) -> None:
    """Give each series without a row the present values of its study, before these change."""
    rows = con.execute(
        "SELECT s.series, sop_class, modality, t.record, s.record, i.record"  # noqa: S608
        " FROM studies t CROSS JOIN series s USING (study) CROSS JOIN instances i"
        " ON instance = (SELECT min(instance) FROM instances WHERE series = s.series)"
        f" WHERE study = ? AND {_LACKS_ROW}",
        (study,),
    ).fetchall()
    for series, sop_class, modality, *records in rows:
        record = {tag: value for packed in records for tag, value in unpack(packed).items()}
        values = _values(sop_class, modality, record)
        con.execute("INSERT INTO study_values VALUES (?, '', ?, ?, 1, ?, ?)", (series, *values))


def assume_values(con: sqlite3.Connection, series: int, header: Header) -> None:
    """Store the values of an instance whose header comes from the index, not from its file."""
    insert = "REPLACE INTO study_values VALUES (?, ?, ?, ?, 1, ?, ?)"
    con.execute(insert, (series, header.sop_uid, *values_of(header, None)))


def remove_assumed_values(con: sqlite3.Connection, series: int, sop_uid: str) -> bool:
    """Remove the values that were assumed for an instance; False if there are none."""
    delete = "DELETE FROM study_values WHERE series = ? AND sop_uid = ? AND is_assumed"
    return con.execute(delete, (series, sop_uid)).rowcount > 0


def remove_unused_values(con: sqlite3.Connection, study: int) -> None:
    """Remove the row of each series whose remaining instances all have their own."""
    con.execute(
        "DELETE FROM study_values WHERE sop_uid = '' AND series IN"  # noqa: S608
        f" (SELECT series FROM series s WHERE study = ? AND instance_count <= {_OWN_ROWS})",
        (study,),
    )


def copy_values(con: sqlite3.Connection, *, source: int, target: int) -> None:
    """Keep the values of instances that will move to the same series in another row of a study."""
    for study in (source, target):
        assume_missing_values(con, study)
    con.execute(
        "REPLACE INTO study_values SELECT t.series, i.sop_uid, precedence, v.record, is_assumed,"
        " v.patient, coalesce(v.series_record, s.record)"
        " FROM series s JOIN series t USING (series_uid) JOIN instances i ON i.series = s.series"
        " JOIN study_values v ON v.series = s.series AND v.sop_uid IN ('', i.sop_uid)"
        " WHERE s.study = ? AND t.study = ? ORDER BY v.sop_uid",
        (source, target),
    )


def set_series_record(con: sqlite3.Connection, series: int, record: bytes) -> None:
    """Replace the record in the row of a series. Its instances keep their own attributes."""
    con.execute(
        "UPDATE study_values SET series_record = nullif(coalesce(series_record,"
        " (SELECT record FROM series WHERE series = ?1)), ?2) WHERE series = ?1",
        (series, record),
    )
    con.execute("UPDATE series SET record = ? WHERE series = ?", (record, series))


def choose_values(con: sqlite3.Connection, study: int) -> Record:
    """The study attributes that follow from the rows of a study's series and instances.

    The values that are not chosen are stored for `alternatives.py`.
    """
    rows = con.execute(
        "SELECT min(precedence), v.record FROM series CROSS JOIN study_values v USING (series)"
        " WHERE study = ? GROUP BY v.record ORDER BY min(precedence), v.record LIMIT ?",
        (study, MAX_SOURCES),
    )
    sources = [(key, unpack(packed)) for key, packed in rows]
    chosen = first_values(record for _, record in sources)
    if len(sources) == MAX_SOURCES:  # one owner's images must not crowd out the other's series
        of_series = (
            f"SELECT precedence, v.record FROM series {OF_SERIES} WHERE study = ? ORDER BY 1"  # noqa: S608
        )
        sources += [
            (key, unpack(packed)) for key, packed in con.execute(of_series, (study,)) if key
        ]
    con.execute("DELETE FROM alternatives WHERE study = ?", (study,))
    for place, record in enumerate(alternatives(sources, chosen)):
        con.execute("INSERT INTO alternatives VALUES (?, ?, ?)", (study, place, pack(record)))
    return chosen


def patients_in_images(con: sqlite3.Connection, study: int) -> list[Record]:
    """The different patient attributes in a row's images. Reports and results do not count."""
    rows = con.execute(
        "SELECT patient FROM series CROSS JOIN study_values USING (series)"
        " WHERE study = ? AND precedence < ? AND patient NOT NULL"
        " GROUP BY patient ORDER BY min(precedence), patient LIMIT ?",
        (study, f"{Source.RESULT:d}", MAX_SOURCES),
    )
    return [unpack(packed) for (packed,) in rows]


def instance_values(con: sqlite3.Connection, study: int) -> list[InstanceValues]:
    """The instances in one row of the table of studies, in the order in which they were stored."""
    rows = con.execute(
        "SELECT i.sop_uid, s.series, series_uid, coalesce(precedence, ''),"  # noqa: S608
        " coalesce(v.record, t.record), coalesce(v.patient, t.record),"
        f" coalesce(v.series_record, s.record), {_IS_ASSUMED}"
        " FROM studies t CROSS JOIN series s USING (study) CROSS JOIN instances i USING (series)"
        f" {OF_INSTANCE} WHERE study = ? ORDER BY instance",
        (study,),
    )
    return list(map(InstanceValues._make, rows))


def verified_values(
    con: sqlite3.Connection, part: Iterable[InstanceValues], read_header: ReadHeader
) -> list[InstanceValues] | None:
    """Replace the assumed values in one owner's part with those of one of its files per series.

    Returns None if such a file cannot be read.
    """
    verified = []
    by_series = dict[int, InstanceValues]()
    for instance in part:
        if not instance.is_assumed:
            verified.append(instance)
            continue
        if instance.series not in by_series:
            if (header := read_header(con, instance.sop_uid)) is None:
                return None
            values = _values(header.sop_class, header.modality, header.record)
            by_series[instance.series] = instance._replace(
                precedence=values.precedence,
                study=values.record,
                patient=values.patient,
                series_record=pack(header.part(Level.SERIES)),
                is_assumed=False,
            )
        verified.append(by_series[instance.series]._replace(sop_uid=instance.sop_uid))
    return verified


def assumed_joint_studies(con: sqlite3.Connection) -> list[str]:
    """The studies with several origins in which some values are assumed, the newest first."""
    rows = con.execute(
        "SELECT DISTINCT study_uid FROM joint_studies CROSS JOIN studies USING (study)"  # noqa: S608
        f" CROSS JOIN series s USING (study) WHERE {_LACKS_ROW}"
        f" OR EXISTS (SELECT 1 FROM study_values v WHERE series = s.series AND {_IS_ASSUMED})"
        " ORDER BY study DESC"
    )
    return [uid for (uid,) in rows]


def first_patient(patients: Iterable[bytes]) -> Record:
    """Each patient attribute from the first packed record that has a value for it."""
    chosen: Record = {}
    for packed in dict.fromkeys(patients):
        for tag, value in patient_attributes(unpack(packed)).items():
            chosen[tag] = chosen.get(tag) or value
    return chosen


def patients_of(
    con: sqlite3.Connection, study_uid: str, sop_uids: Collection[str], read_header: ReadHeader
) -> list[Record] | None:
    """The patients of a study as these instances alone describe them; None if that is unknown."""
    patients = []
    rows = con.execute("SELECT study FROM studies WHERE study_uid = ?", (study_uid,)).fetchall()
    for (study,) in rows:
        if part := [
            instance for instance in instance_values(con, study) if instance.sop_uid in sop_uids
        ]:
            if (verified := verified_values(con, part, read_header)) is None:
                return None
            patients.append(first_patient(instance.patient for instance in verified))
    return patients
