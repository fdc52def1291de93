"""The table `study_values`: the study attributes of each instance, to choose its study's from.

A series has one row, and only an instance that differs from that has a row of its own. So most
instances cost no write, and the choice can be made again after a removal without reading a file.

A series that an earlier release has indexed is *assumed* to have its study's values, until
`SplitStudies.split_next` has read its files.
"""

import sqlite3
from typing import NamedTuple

from meshpacs.archive.index.instance_header import Header, pack, unpack
from meshpacs.dataset.attributes import Record
from meshpacs.query.study_attributes import first_values, precedence, source_of, study_attributes

WHOLE_SERIES = ""
"""The `sop_uid` of the row that applies to all instances of a series without a row of their own."""

MOST_SOURCES = 100
"""The most sets of values that a choice considers. A device may write another into each image."""

OF_SERIES = (
    "LEFT JOIN study_values v ON v.series = series.series AND v.sop_uid = '' AND NOT v.is_assumed"
)
"""SQL: joins the table `series` with the values `v` that were read from a file of each series."""

_OWN_ROWS = "(SELECT count(*) FROM study_values WHERE series = s.series AND sop_uid > '')"


class StudyValues(NamedTuple):
    """The packed study attributes of an instance, and its sort key as their source."""

    precedence: str
    record: bytes


def values_of(header: Header) -> StudyValues:
    return _values(header.sop_class, header.modality, header.record)


def _values(sop_class: str, modality: str, record: Record) -> StudyValues:
    source = source_of(sop_class, modality)
    return StudyValues(precedence(source, record), pack(study_attributes(record)))


def write_values(con: sqlite3.Connection, series: int, sop_uid: str, values: StudyValues) -> None:
    """Store the values of one instance, or of the `WHOLE_SERIES`."""
    con.execute("REPLACE INTO study_values VALUES (?, ?, ?, ?, 0)", (series, sop_uid, *values))


def has_values(con: sqlite3.Connection, series: int, values: StudyValues) -> bool:
    """Whether some instance of a series has these values."""
    query = "SELECT 1 FROM study_values WHERE series = ? AND precedence = ? AND record = ? LIMIT 1"
    return con.execute(query, (series, *values)).fetchone() is not None


def assume_missing_values(con: sqlite3.Connection, study: int) -> None:
    """Give each series without a row the present values of its study, before these change."""
    rows = con.execute(
        "SELECT s.series, sop_class, modality, t.record, s.record, i.record"  # noqa: S608
        " FROM studies t CROSS JOIN series s USING (study) CROSS JOIN instances i"
        " ON instance = (SELECT min(instance) FROM instances WHERE series = s.series)"
        " WHERE study = ?"
        " AND NOT EXISTS (SELECT 1 FROM study_values WHERE series = s.series AND sop_uid = '')"
        f" AND s.instance_count > {_OWN_ROWS}",
        (study,),
    ).fetchall()
    for series, sop_class, modality, *records in rows:
        record = {tag: value for each in records for tag, value in unpack(each).items()}
        values = _values(sop_class, modality, record)
        con.execute("INSERT INTO study_values VALUES (?, '', ?, ?, 1)", (series, *values))


def remove_assumed_values(con: sqlite3.Connection, series: int, sop_uid: str) -> bool:
    """Remove the values that `copy_values` has assumed for an instance; False if there are none."""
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
        "REPLACE INTO study_values SELECT t.series, i.sop_uid, precedence, v.record, is_assumed"
        " FROM series s JOIN series t USING (series_uid) JOIN instances i ON i.series = s.series"
        " JOIN study_values v ON v.series = s.series AND v.sop_uid IN ('', i.sop_uid)"
        " WHERE s.study = ? AND t.study = ? ORDER BY v.sop_uid",
        (source, target),
    )


def chosen_values(con: sqlite3.Connection, study: int) -> Record:
    """The study attributes that follow from the rows of a study's series and instances."""
    rows = con.execute(
        "SELECT v.record FROM series CROSS JOIN study_values v USING (series) WHERE study = ?"
        " GROUP BY v.record ORDER BY min(precedence), v.record LIMIT ?",
        (study, MOST_SOURCES),
    )
    return first_values(unpack(packed) for (packed,) in rows)
