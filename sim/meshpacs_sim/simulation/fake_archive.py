"""Archives of simulated nodes, in memory, searched with the same `matches` as real ones."""

import hashlib
from collections.abc import Sequence
from typing import Protocol

from meshpacs.common.ids import Digest
from meshpacs.common.instances import StudyState
from meshpacs.dataset.attributes import Level, Record
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs.query.matching import matches
from meshpacs.query.query import Query, Row

STUDY_DATE = 0x0008_0020
ACCESSION_NUMBER = 0x0008_0050
MODALITIES_IN_STUDY = 0x0008_0061
PATIENT_NAME = 0x0010_0010
PATIENT_ID = 0x0010_0020
ISSUER_OF_PATIENT_ID = 0x0010_0021
STUDY_INSTANCE_UID = 0x0020_000D

FAMILIES = ("Arendt", "Bodel", "Celan", "Drakulić", "Éluard", "Ferrante", "García", "Hrabal")
GIVEN = ("Ada", "Boris", "Chloé", "Dragan", "Elif", "Femi", "Greta", "Hugo")
MODALITIES = ("CT", "MR", "US", "CR", "MG")


class FakeArchive(Protocol):
    """An archive that can be searched."""

    def search(self, query: Query) -> tuple[tuple[Row, ...], bool]:
        """The matching rows, and whether there are more than the query's limit."""
        ...


class FixedArchive:
    """Returns the same rows for every query. For tests that count messages, not matches."""

    def __init__(self, rows: tuple[Row, ...] = ()) -> None:
        self._rows = rows

    def search(self, query: Query) -> tuple[tuple[Row, ...], bool]:
        return self._rows[: query.limit], len(self._rows) > query.limit


class StudyArchive:
    """Holds study records and compares each with the query. Rows are in the order of records."""

    def __init__(self, records: Sequence[Record]) -> None:
        self._records = tuple((record, _state(record)) for record in records)
        self._results: dict[Query, tuple[tuple[Row, ...], bool]] = {}
        """Cached results; the records do not change."""

    def search(self, query: Query) -> tuple[tuple[Row, ...], bool]:
        known = self._results.get(query)
        if known is None:
            known = self._results[query] = self._match(query)
        return known

    def _match(self, query: Query) -> tuple[tuple[Row, ...], bool]:
        found = [
            Row(record, (state,))
            for record, state in self._records
            if matches(query, record, query.rules)
        ]
        return tuple(found[: query.limit]), len(found) > query.limit


class GrowingArchive(StudyArchive):
    """An archive that studies can be added to, with an index of patient ids."""

    def __init__(self) -> None:
        super().__init__(())
        self._by_patient: dict[str, list[Record]] = {}

    def add(self, record: Record) -> None:
        """Store a study."""
        self._records += ((record, _state(record)),)
        self._by_patient.setdefault(str(record[PATIENT_ID][0]), []).append(record)
        self._results.clear()

    def _match(self, query: Query) -> tuple[tuple[Row, ...], bool]:
        patient = dict(query.keys).get(PATIENT_ID, ())
        if len(patient) == 1 and isinstance(patient[0], str) and patient[0].isalnum():
            return StudyArchive(self._by_patient.get(patient[0], ())).search(query)
        return super()._match(query)


def clinic(seed: int, host: int, studies: int) -> StudyArchive:
    """An archive with this number of studies of random patients."""
    return StudyArchive([_study(seed, host, number) for number in range(studies)])


def by_name(pattern: str) -> Query:
    """A study query by patient's name, with `*` and `?`."""
    return Query(Level.STUDY, keys=((PATIENT_NAME, (pattern,)),))


def every_study() -> Query:
    """A query that matches every study."""
    return Query(Level.STUDY)


def study_record(number: int, date: str, modality: str, name: str, patient_id: str) -> Record:
    """The attributes of a study."""
    return {
        STUDY_DATE: (date,),
        MODALITIES_IN_STUDY: (modality,),
        PATIENT_NAME: (name,),
        PATIENT_ID: (patient_id,),
        # 2.25 is the root under which any UUID is a UID (PS3.5 B.2).
        STUDY_INSTANCE_UID: (f"2.25.{number}",),
    }


def _study(seed: int, host: int, number: int) -> Record:
    bits = draw(seed, host, word(b"study"), number)
    family, bits = FAMILIES[bits % len(FAMILIES)], bits // len(FAMILIES)
    given, bits = GIVEN[bits % len(GIVEN)], bits // len(GIVEN)
    modality, bits = MODALITIES[bits % len(MODALITIES)], bits // len(MODALITIES)
    month, bits = bits % 12 + 1, bits // 12
    day, bits = bits % 28 + 1, bits // 28
    patient = f"{family}^{given}", f"{bits % 100_000:05}"
    record = study_record((host << 32) + number, f"2024{month:02}{day:02}", modality, *patient)
    more = {ACCESSION_NUMBER: (f"A{host}.{number}",), ISSUER_OF_PATIENT_ID: (f"clinic {host}",)}
    return dict(sorted({**record, **more}.items()))


def _state(record: Record) -> StudyState:
    uid = str(record[STUDY_INSTANCE_UID][0])
    return StudyState(uid, Digest(hashlib.sha256(uid.encode()).digest()), 1)
