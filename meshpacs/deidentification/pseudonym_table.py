"""The table from Patient ID to pseudonym, which stays with the owner of the originals.

A value such as `007` gets a leading apostrophe, so that a spreadsheet does not change it. An edited
table is kept as `pseudonyms-edited-1.csv` when the table is written again.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import combinations
from typing import Literal

from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, asdict
from meshpacs.common.table_files import csv_text
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.query.same_person import Demographics, Ids, Reason, compare

FILE = "pseudonyms.csv"

Remark = Literal["two_people_one_id", "one_study_two_ids", "original_not_here"]


class Sighting(Frozen):
    """A patient as one original study describes them."""

    study_uid: str
    patient: PatientId
    name: str
    birth_date: str
    identity: PatientId | str
    """The Patient ID from which pseudonym and date shift are derived.

    If it is a string, it is only the pseudonym, which may be empty.
    """


class PseudonymRow(Frozen):
    """One person with one pseudonym. Field names are columns and JSON keys."""

    patient_id: str = ""
    issuer: str = ""
    patient_name: str = ""
    birth_date: str = ""
    pseudonym: str = ""
    days_back: int | None = None
    """The days that were subtracted from each date."""
    remarks: tuple[Remark, ...] = ()
    study_uids: tuple[str, ...] = ()
    """The original studies."""


def table_rows(key: bytes, sightings: Iterable[Sighting]) -> list[PseudonymRow]:
    """Build the rows of the table, sorted by Patient ID.

    Patients who may be different people never share a row; different spellings of one name do.
    """
    of_patient: dict[PatientId, list[Sighting]] = defaultdict(list)
    of_study: dict[str, set[PatientId]] = defaultdict(set)
    for sighting in sightings:
        of_patient[sighting.patient].append(sighting)
        of_study[sighting.study_uid].add(sighting.patient)
    rows = []
    for patient, seen in sorted(of_patient.items()):
        is_shared = bool(patient.number) and _may_be_two_people(seen)
        people: dict[object, list[Sighting]] = defaultdict(list)
        for sighting in seen:
            is_apart = is_shared or not patient.number
            people[sighting.identity, is_apart and (sighting.name, sighting.birth_date)].append(
                sighting
            )
        for person in people.values():
            remarks: list[Remark] = ["two_people_one_id"] if is_shared else []
            if any(len(of_study[sighting.study_uid]) > 1 for sighting in person):
                remarks.append("one_study_two_ids")
            rows.append(_row(Pseudonyms(key), person, remarks))
    return rows


def _may_be_two_people(seen: Sequence[Sighting]) -> bool:
    patients = {Demographics(sighting.name, sighting.birth_date) for sighting in seen}
    reasons = (compare(*pair, Ids.LINKED) for pair in combinations(patients, 2))
    return not all(reason.is_same_or(Reason.UNIDENTIFIED, Reason.UNCONFIRMED) for reason in reasons)


def _row(pseudonyms: Pseudonyms, person: list[Sighting], remarks: list[Remark]) -> PseudonymRow:
    patient = person[0].patient
    identity = person[0].identity
    return PseudonymRow(
        patient_id=patient.number,
        issuer=patient.issuer,
        patient_name=max((sighting.name for sighting in person), key=len),
        birth_date=max(sighting.birth_date for sighting in person),
        pseudonym=pseudonyms.patient(identity) if isinstance(identity, PatientId) else identity,
        days_back=pseudonyms.days_back(identity) if isinstance(identity, PatientId) else None,
        remarks=tuple(remarks),
        study_uids=tuple(sorted({sighting.study_uid for sighting in person})),
    )


def table_file(rows: Iterable[PseudonymRow], delimiter: str = ",") -> bytes:
    """The rows as a CSV file for a spreadsheet."""
    cells = (
        [" ".join(cell) if isinstance(cell, tuple) else str(cell or "") for cell in row.values()]
        for row in map(asdict, rows)
    )
    return csv_text([PseudonymRow.__struct_fields__, *cells], delimiter).encode("utf-8-sig")
