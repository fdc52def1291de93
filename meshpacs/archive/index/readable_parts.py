"""`ReadableParts`: shows a clinic its own instances in studies that it may not read as a whole.

The row of a study combines the attributes of all its instances, whoever owns them. A part is
described by its own instances alone (`study_values.py`), so that the others can neither be read
through it, nor keep it from being found.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache
from typing import NamedTuple

from meshpacs.archive.index import study_values
from meshpacs.archive.index.conditions import EXACT, MODALITIES, SOP_CLASSES, key_texts
from meshpacs.archive.index.instance_header import pack, unpack
from meshpacs.archive.index.reader_filter import ReaderFilter
from meshpacs.archive.index.study_values import InstanceValues, ReadHeader
from meshpacs.common.instances import InstanceEntry, StudyState, study_root
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    STUDY_INSTANCE_UID,
    UNIQUE_KEYS,
    Level,
    Record,
    tag_of,
)
from meshpacs.query.query import Query
from meshpacs.query.study_attributes import first_values

STUDY_SERIES = tag_of("NumberOfStudyRelatedSeries")
STUDY_INSTANCES = tag_of("NumberOfStudyRelatedInstances")
SERIES_INSTANCES = tag_of("NumberOfSeriesRelatedInstances")

REMEMBERED_STUDIES = 256
"""The number of studies for which one search remembers what the clinic may read."""


class SeriesPart(NamedTuple):
    """A clinic's own instances in one series."""

    uid: str
    record: Record
    sop_uids: set[str]
    is_whole: bool


class ReadablePart(NamedTuple):
    """A clinic's own instances in one row of the table of studies."""

    record: Record
    """The attributes of the patient and the study."""
    series: Mapping[int, SeriesPart]
    """The series, by their rows."""
    state: StudyState


class ReadableParts:
    """What one clinic may read, in the snapshot of one search."""

    def __init__(
        self, con: sqlite3.Connection, reader: ReaderFilter, read_header: ReadHeader
    ) -> None:
        self._con = con
        self._reader = reader
        self._read_header = read_header
        self.shows_whole = lru_cache(REMEMBERED_STUDIES)(self._shows_whole)
        self.part = lru_cache(REMEMBERED_STUDIES)(self._part)

    def _shows_whole(self, study_uid: str) -> bool:
        return self._reader.shows(self._con, study_uid)

    def _part(self, study: int, study_uid: str) -> ReadablePart | None:
        """The clinic's part of a row; None if it may read the whole study, or nothing here."""
        if self.shows_whole(study_uid) or study_uid in self._reader.withheld:
            return None
        if not (entries := self._reader.own_part(study_uid)):
            return None
        by_uid = {entry.sop_uid: entry for entry in entries}
        instances = study_values.instance_values(self._con, study)
        if not (own := [instance for instance in instances if instance.sop_uid in by_uid]):
            return None
        own = _own_values(self._con, study_uid, own, self._read_header)
        shared = {instance.series for instance in instances if instance.sop_uid not in by_uid}
        record = _record(self._con, study, own) | _summary(
            own, [by_uid[instance.sop_uid] for instance in own]
        )
        state = StudyState(study_uid, study_root(entries), len(entries))
        return ReadablePart(record, _series(own, shared), state)

    def all_parts(self) -> dict[int, ReadablePart]:
        """The clinic's parts of all studies with several origins, by their rows."""
        return self._parts_of(self._joint_rows("t.study, study_uid"))

    def displaced(
        self, query: Query, sort_key: Callable[[Record], str] | None
    ) -> dict[int, ReadablePart]:
        """The parts that SQL may miss or misplace, by their rows.

        Some instance in such a row differs from it in a matched attribute, or in its sort key.
        Finding them takes 12 to 18 ms for 1,000 studies with several origins (measured).
        """
        matched = {tag for tag, _ in key_texts(query, Level.IMAGE)} - EXACT.keys()
        if not matched and sort_key is None:
            return {}
        found = set()
        columns = "t.study, study_uid, t.record, v.record, v.patient, v.series_record"
        joins = "CROSS JOIN series USING (study) CROSS JOIN study_values v USING (series)"
        for study, uid, packed, *values in self._joint_rows(columns, joins):
            row = unpack(packed)
            instance = Record()
            for level_values in filter(None, values):
                instance |= unpack(level_values)
            has_other_value = any(
                instance.get(tag, ()) not in ((), row.get(tag)) for tag in matched
            )
            if has_other_value or (sort_key and sort_key(instance) != sort_key(row)):
                found.add((study, uid))
        return self._parts_of(sorted(found))

    def _joint_rows(self, columns: str, joins: str = "") -> sqlite3.Cursor:
        """Select from the studies `t` that have both an open origin and one that limits."""
        return self._con.execute(
            f"SELECT DISTINCT {columns} FROM joint_studies CROSS JOIN studies t USING (study)"  # noqa: S608
            f" {joins} WHERE {self._reader.partly_open()}"
        )

    def _parts_of(self, rows: Iterable[tuple[int, str]]) -> dict[int, ReadablePart]:
        return {study: part for study, uid in rows if (part := self.part(study, uid))}


def record_of_part(
    con: sqlite3.Connection,
    study: int,
    study_uid: str,
    sop_uids: Collection[str],
    read_header: ReadHeader,
) -> Record:
    """The patient and study attributes of some instances in one row of the table of studies."""
    own = [
        instance
        for instance in study_values.instance_values(con, study)
        if instance.sop_uid in sop_uids
    ]
    return _record(con, study, _own_values(con, study_uid, own, read_header))


def _own_values(
    con: sqlite3.Connection,
    study_uid: str,
    own: Collection[InstanceValues],
    read_header: ReadHeader,
) -> list[InstanceValues]:
    """The instances of a part, without any value that may be another owner's."""
    verified = study_values.verified_values(con, own, read_header)
    return verified or [_without_assumed_values(instance, study_uid) for instance in own]


def _without_assumed_values(instance: InstanceValues, study_uid: str) -> InstanceValues:
    """An instance with only its UIDs, unless its values were read from its file."""
    if not instance.is_assumed:
        return instance
    return instance._replace(
        study=pack({STUDY_INSTANCE_UID: (study_uid,)}),
        patient=pack({}),
        series_record=pack({UNIQUE_KEYS[Level.SERIES]: (instance.series_uid,)}),
    )


def _record(con: sqlite3.Connection, study: int, own: Collection[InstanceValues]) -> Record:
    patient = study_values.first_patient(instance.patient for instance in own)
    (row,) = con.execute("SELECT record FROM studies WHERE study = ?", (study,))
    if patient.get(ISSUER_OF_PATIENT_ID) != unpack(row[0]).get(ISSUER_OF_PATIENT_ID):
        # The issuer of an added series does not count.
        patient.pop(ISSUER_OF_PATIENT_ID, None)
    sources = sorted({(instance.precedence, instance.study) for instance in own})
    return patient | first_values(unpack(packed) for _, packed in sources)


def _summary(own: Collection[InstanceValues], entries: Collection[InstanceEntry]) -> Record:
    """The study attributes that sum up some instances."""
    return {
        MODALITIES: tuple(sorted({entry.modality for entry in entries} - {""})),
        SOP_CLASSES: tuple(sorted({entry.sop_class for entry in entries})),
        STUDY_SERIES: (str(len({instance.series for instance in own})),),
        STUDY_INSTANCES: (str(len(own)),),
    }


def _series(own: Iterable[InstanceValues], shared: Collection[int]) -> dict[int, SeriesPart]:
    """Group instances by series. The `shared` series have other instances, too."""
    grouped: dict[int, list[InstanceValues]] = {}
    for instance in own:
        grouped.setdefault(instance.series, []).append(instance)
    return {
        series: SeriesPart(
            uid=instances[0].series_uid,
            record=unpack(instances[0].series_record) | {SERIES_INSTANCES: (str(len(instances)),)},
            sop_uids={instance.sop_uid for instance in instances},
            is_whole=series not in shared,
        )
        for series, instances in grouped.items()
    }
