"""Where studies come from: this clinic's own examinations, or files of another institution.

Nothing in an instance says that. So a study is compared with those that this clinic has lately
received right after their examination, whose institutions and issuers are taken for its own.

One such study vouches for another fresh one, since a new modality or name must count at once. It
does not vouch for old studies: it may be yesterday's CD. An old study's institution says nothing if
it has come with a migration, because a former archive has the practice's former names.

A study that was deleted here counts as before, by its record (`absent_records.py`). A record that
was refilled from the holders has no arrival, so only its issuer can say that it is from outside.

Doubt makes a study this clinic's. Its Patient ID then means two people, which staff are asked about
and a retrieval refuses. The other error would hide a patient's history, and send another's as hers.
"""

import json
import sqlite3
from collections import Counter
from collections.abc import Collection

from meshpacs.archive.index.instance_header import unpack
from meshpacs.archive.index.patient_studies import INSTITUTION
from meshpacs.archive.index.undecided import UNIX_EPOCH_DAY
from meshpacs.common.ids import HOUR_S, SECOND, Micros
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, Record, stripped_text
from meshpacs.dataset.dates import DAY_US

SAMPLED_STUDIES = 1_000
"""The newest studies, including copies, that show what is usual at this clinic."""

ENOUGH_STUDIES = 20
"""The number of examinations that show what is usual, or that make a value usual."""

MIGRATED_PATIENTS = 20
"""Old studies of this many patients within an hour are a migration. A CD has one patient."""

FRESH_DAYS = 2
"""Days between a study's date and its arrival, up to which it may have been made here."""

_ARRIVALS = (
    "SELECT {columns}"
    " FROM (SELECT * FROM studies WHERE {condition} ORDER BY study DESC LIMIT {limit}) t"
    " JOIN series s ON s.series = (SELECT min(series) FROM series WHERE study = t.study)"
    " JOIN instances i"
    " ON i.instance = (SELECT min(instance) FROM instances WHERE series = s.series) WHERE i.own"
)
_IS_FRESH = (
    f"(typeof(study_date) = 'integer'"
    f" AND {UNIX_EPOCH_DAY} + arrived_us / {DAY_US} - study_date <= {FRESH_DAYS})"
)


class Arrival(Frozen):
    """A study whose first instance was received here, and not fetched from a member."""

    study_uid: str
    number: str
    issuer: str
    """The Issuer of Patient ID that its files state, if any."""
    institution: str
    is_fresh: bool
    """Whether it has arrived within `FRESH_DAYS` of its date."""
    arrived_us: Micros
    row: int


def arrival_of(con: sqlite3.Connection, study_uid: str) -> Arrival | None:
    """None if the study is not here, or has begun as a copy."""
    return next(iter(_arrivals(con, "study_uid = ?", study_uid)), None)


def outside_studies(con: sqlite3.Connection, number: str, own_issuer: str) -> set[str]:
    """The received studies with this Patient ID that name another institution or issuer."""
    recent = f"study > (SELECT coalesce(max(study), 0) FROM studies) - {SAMPLED_STUDIES}"  # noqa: S608
    sample = [*_arrivals(con, "TRUE"), *_recorded_arrivals(con, recent)]
    fresh = [arrival for arrival in sample if arrival.is_fresh]
    of_others = [arrival for arrival in fresh if arrival.number != number]

    has_enough = len(of_others) >= ENOUGH_STUDIES
    examinations = of_others if has_enough else fresh or sample
    institutions = Counter(arrival.institution.casefold() for arrival in examinations)
    issuers = Counter(arrival.issuer for arrival in examinations)

    def is_usual(value: str, counts: Counter[str], arrival: Arrival) -> bool:
        needed = 1 if arrival.is_fresh and has_enough else ENOUGH_STUDIES
        return not value or counts[value] >= min(needed, max(counts.values(), default=1))

    def is_outside(arrival: Arrival) -> bool:
        if arrival.issuer != own_issuer and not is_usual(arrival.issuer, issuers, arrival):
            return True
        if is_usual(arrival.institution.casefold(), institutions, arrival):
            return False
        return arrival.is_fresh or not _is_migrated(con, arrival)

    with_id = "patient_id = ?", number
    arrivals = *_arrivals(con, *with_id), *_recorded_arrivals(con, *with_id)
    return {arrival.study_uid for arrival in arrivals if is_outside(arrival)}


def _is_migrated(con: sqlite3.Connection, arrival: Arrival) -> bool:
    """Whether old studies of many patients have arrived within an hour of a study.

    Rows are in the order of arrival, so only its neighbours are read.
    """
    is_near = f"study BETWEEN ?1 - {SAMPLED_STUDIES} AND ?1 + {SAMPLED_STUDIES}"
    here = _ARRIVALS.format(columns="patient_id, arrived_us", condition=is_near, limit=-1)
    absent = f"SELECT patient_id, arrived_us FROM absent_studies WHERE {is_near}"  # noqa: S608
    (patients,) = con.execute(
        f"SELECT count(DISTINCT patient_id) FROM ({here} AND NOT {_IS_FRESH}"  # noqa: S608
        f" UNION ALL {absent} AND NOT is_fresh) WHERE abs(arrived_us - ?2) <= ?3",
        (arrival.row, arrival.arrived_us, HOUR_S * SECOND),
    ).fetchone()
    return int(patients) >= MIGRATED_PATIENTS


def patients_with_ids(con: sqlite3.Connection, numbers: Collection[str]) -> list[Record]:
    """A study's record for each name and birth date under these Patient IDs, of any issuer.

    Own studies that were deleted here are included.
    """
    has_id = "patient_id IN (SELECT value FROM json_each(?1))"
    rows = con.execute(
        f"SELECT record FROM studies WHERE {has_id} GROUP BY patient_id, names, birth_date"  # noqa: S608
        f" UNION ALL SELECT record FROM absent_now WHERE {has_id}",
        (json.dumps(list(numbers)),),
    )
    return [unpack(record) for (record,) in rows]


def _arrivals(con: sqlite3.Connection, condition: str, *values: str) -> list[Arrival]:
    columns = f"t.study, study_uid, patient_id, t.record, s.record, arrived_us, {_IS_FRESH}"
    select = _ARRIVALS.format(columns=columns, condition=condition, limit=SAMPLED_STUDIES)
    return [
        Arrival(
            study_uid=uid,
            number=number or "",
            issuer=stripped_text(unpack(study), ISSUER_OF_PATIENT_ID),
            institution=stripped_text(unpack(series), INSTITUTION),
            is_fresh=bool(is_fresh),
            arrived_us=arrived_us,
            row=row,
        )
        for row, uid, number, study, series, arrived_us, is_fresh in con.execute(select, values)
    ]


def _recorded_arrivals(con: sqlite3.Connection, condition: str, *values: str) -> list[Arrival]:
    rows = con.execute(
        "SELECT study_uid, patient_id, record, institution, is_fresh, arrived_us, study"  # noqa: S608
        f" FROM absent_studies WHERE {condition} ORDER BY study DESC LIMIT {SAMPLED_STUDIES}",
        values,
    )
    return [
        Arrival(
            study_uid=uid,
            number=number,
            issuer=stripped_text(unpack(record), ISSUER_OF_PATIENT_ID),
            institution=institution,
            is_fresh=bool(is_fresh),
            arrived_us=arrived_us,
            row=row or 0,
        )
        for uid, number, record, institution, is_fresh, arrived_us, row in rows
    ]
