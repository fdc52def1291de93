"""`AbsentRecords`: the patient and description of each own study that was deleted here.

A record says whose study exists at other clinics. It is never the match of a search, is never sent
to a member, and does not make its study count as lost. While the study is here as a fetched copy,
its rows in the index count instead. The record ends when an instance is received here again.

`node/corrections/absent_patients.py` makes the records follow decisions, and refills them.
"""

import json
import sqlite3
from collections.abc import Callable, Collection, Mapping, Sequence

from meshpacs.archive.index.database import IndexDatabase, IndexTransaction
from meshpacs.archive.index.instance_header import pack, unpack
from meshpacs.archive.index.patient_and_study_rows import ACCESSION, BIRTH_DATE
from meshpacs.archive.index.provenance import arrival_of
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Record,
    stripped_text,
    tag_of,
)
from meshpacs.query.matching import Matcher
from meshpacs.query.naming import exact_values
from meshpacs.query.query import Query

_COLUMNS = {
    STUDY_INSTANCE_UID: "study_uid",
    PATIENT_ID: "patient_id",
    ACCESSION: "accession",
    BIRTH_DATE: "birth_date",
}
_DESCRIBING = "PatientSex", "StudyDate", "StudyTime", "StudyDescription", "ModalitiesInStudy"

TAGS = tuple(sorted({*_COLUMNS, ISSUER_OF_PATIENT_ID, PATIENT_NAME, *map(tag_of, _DESCRIBING)}))
"""The attributes of a record."""


class AbsentRecords(Component):
    """The table `absent_studies`, with a row for each patient of a study. For worker threads."""

    _index: IndexDatabase
    _own_issuer: Callable[[], str]

    def matching(self, query: Query) -> list[Record]:
        """The records that fit a query, of the studies that are not here.

        Exact values of a study's UID, Patient ID, accession number or birth date use an index.
        """
        select = "SELECT record FROM absent_now"
        values: list[str] = []
        for tag, column in _COLUMNS.items():
            if not values and (exact := exact_values(query, tag)):
                select += f" WHERE {column} IN (SELECT value FROM json_each(?))"  # noqa: S608
                values.append(json.dumps(exact))
        records = self._shown(self._index.column(select, *values))
        return list(filter(Matcher(query, query.rules).matches, records)) if records else []

    def of(self, study_uid: str) -> list[Record]:
        """The records of a study, even if it is here."""
        select = "SELECT record FROM absent_studies WHERE study_uid = ?"
        return self._shown(self._index.column(select, study_uid))

    def was_deleted(self, study_uid: str) -> bool:
        """Whether a deletion has written a study's record. A refilled one has no arrival."""
        select = "SELECT 1 FROM absent_studies WHERE study_uid = ? AND study IS NOT NULL"
        return bool(self._index.column(select, study_uid))

    def study_uids(self) -> tuple[str, ...]:
        """The studies that have a record."""
        return self._index.column("SELECT DISTINCT study_uid FROM absent_studies")

    def replace(self, records: Mapping[str, Sequence[Record]]) -> None:
        """Give each of these studies these records, which may be none."""

        def write(tx: IndexTransaction) -> None:
            for study_uid, its_records in records.items():
                self.write(tx.con, study_uid, its_records)

        self._index.write(write)
        self._index.has_old_values = True

    def write(self, con: sqlite3.Connection, study_uid: str, records: Collection[Record]) -> None:
        """Replace a study's records. Call it before the study is removed, to keep its arrival.

        This clinic's issuer is left out, because it can change.
        """
        columns = "study, institution, is_fresh, arrived_us"
        select = f"SELECT {columns} FROM absent_studies WHERE study_uid = ?"  # noqa: S608
        facts = con.execute(select, (study_uid,)).fetchone()
        if facts is None and (arrival := arrival_of(con, study_uid)):
            facts = arrival.row, arrival.institution, arrival.is_fresh, arrival.arrived_us
        con.execute("DELETE FROM absent_studies WHERE study_uid = ?", (study_uid,))
        for record in records:
            kept = {tag: record[tag] for tag in TAGS if record.get(tag)}
            if stripped_text(kept, ISSUER_OF_PATIENT_ID) == self._own_issuer():
                kept.pop(ISSUER_OF_PATIENT_ID, None)
            keys = (stripped_text(kept, tag) for tag in _COLUMNS)
            con.execute(
                "INSERT INTO absent_studies VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
                (*keys, pack(kept), *(facts or (None, "", False, 0))),
            )

    def _shown(self, packed: Collection[bytes]) -> list[Record]:
        own = self._own_issuer() if packed else ""
        implied: Record = {ISSUER_OF_PATIENT_ID: (own,)} if own else {}
        return [implied | unpack(record) for record in packed]
