"""Where studies come from: this clinic's own examinations, or files of another institution.

Nothing in an instance says that. So a study is compared with those that this clinic has lately
received right after their examination, whose institutions and issuers are taken for its own.
"""

import json
import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from datetime import UTC, datetime

from meshpacs.archive.index.instance_header import unpack
from meshpacs.archive.index.patient_studies import INSTITUTION
from meshpacs.common.ids import SECOND
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, Record, stripped_text

SAMPLED_STUDIES = 1_000
"""The newest studies, including copies, that show what is usual at this clinic."""

ENOUGH_STUDIES = 20
"""The number of examinations from which a value that none of them has counts as foreign."""

FRESH_DAYS = 2
"""Days between a study's date and its arrival, up to which it may have been made here."""

_ARRIVALS = (
    "SELECT study_uid, patient_id, study_date, t.record, s.record, i.arrived_us"
    " FROM (SELECT * FROM studies WHERE {condition} ORDER BY study DESC LIMIT {limit}) t"
    " JOIN series s ON s.series = (SELECT min(series) FROM series WHERE study = t.study)"
    " JOIN instances i"
    " ON i.instance = (SELECT min(instance) FROM instances WHERE series = s.series) WHERE i.own"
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


def arrival_of(con: sqlite3.Connection, study_uid: str) -> Arrival | None:
    """None if the study is not here, or has begun as a copy."""
    return next(iter(_arrivals(con, "study_uid = ?", study_uid)), None)


def outside_studies(con: sqlite3.Connection, number: str, own_issuer: str) -> set[str]:
    """The received studies with this Patient ID that name another institution or issuer."""
    sample = _arrivals(con, "TRUE")
    fresh = [arrival for arrival in sample if arrival.is_fresh]
    of_others = [arrival for arrival in fresh if arrival.number != number]

    def usual(value_of: Callable[[Arrival], str]) -> set[str]:
        if len(of_others) >= ENOUGH_STUDIES:
            return set(map(value_of, of_others))
        return _most_common(list(map(value_of, fresh or sample)))

    institutions = usual(lambda arrival: arrival.institution.casefold()) | {""}
    issuers = usual(lambda arrival: arrival.issuer) | {"", own_issuer}
    return {
        arrival.study_uid
        for arrival in _arrivals(con, "patient_id = ?", number)
        if arrival.institution.casefold() not in institutions or arrival.issuer not in issuers
    }


def patients_with_ids(con: sqlite3.Connection, numbers: Collection[str]) -> list[Record]:
    """A study's record for each name and birth date under these Patient IDs, of any issuer."""
    rows = con.execute(
        "SELECT record FROM studies WHERE patient_id IN (SELECT value FROM json_each(?))"
        " GROUP BY patient_id, names, birth_date",
        (json.dumps(list(numbers)),),
    )
    return [unpack(record) for (record,) in rows]


def _most_common(values: Sequence[str]) -> set[str]:
    counts = Counter(values)
    most = max(counts.values(), default=0)
    return {value for value, count in counts.items() if count == most}


def _arrivals(con: sqlite3.Connection, condition: str, *values: str) -> list[Arrival]:
    rows = con.execute(_ARRIVALS.format(condition=condition, limit=SAMPLED_STUDIES), values)
    found = []
    for study_uid, number, day, study, series, arrived_us in rows:
        arrived = datetime.fromtimestamp(arrived_us // SECOND, UTC).toordinal()
        found.append(
            Arrival(
                study_uid=study_uid,
                number=number or "",
                issuer=stripped_text(unpack(study), ISSUER_OF_PATIENT_ID),
                institution=stripped_text(unpack(series), INSTITUTION),
                is_fresh=isinstance(day, int) and arrived - day <= FRESH_DAYS,
            )
        )
    return found
