"""Finds the studies about which staff may have to decide."""

import json
import sqlite3
from collections.abc import Collection, Iterable
from datetime import date

from meshpacs.archive.index.instance_header import unpack
from meshpacs.common.ids import HOUR_S, SECOND, Micros, NodeId
from meshpacs.dataset.attributes import Record
from meshpacs.dataset.dates import DAY_US
from meshpacs.query.reported_images import PRIOR_DAYS
from meshpacs.query.study_attributes import Source

MAX_NAMES = 4
"""A Patient ID with more names is a collective one, such as that of phantoms."""

UNIX_EPOCH_DAY = date(1970, 1, 1).toordinal()

BULK_STUDIES = 20
"""An old study has come in bulk if so many further ones were received within an hour of it."""

_WITH_SHARED_ID = """
SELECT record, iif(study IN received_studies, NULL, {predecessor}) FROM studies t
WHERE (+study IN received_studies OR {predecessor} NOT NULL) AND patient_id IN (
    SELECT patient_id FROM patients p WHERE patient_id IN (
        SELECT patient_id FROM patients WHERE patient_id <> ''
        GROUP BY patient_id HAVING count(*) BETWEEN 2 AND ?
    ) AND EXISTS (
        SELECT 1 FROM studies t WHERE t.patient = p.patient
        AND (+study IN received_studies OR {predecessor} NOT NULL)
    ) GROUP BY patient_id HAVING count(*) > 1
) ORDER BY study
"""

_WITH_OTHER_VALUES = """
SELECT DISTINCT study_uid, t.record, v.patient
FROM (SELECT DISTINCT study FROM patient_alternatives) CROSS JOIN studies t USING (study)
CROSS JOIN series USING (study) CROSS JOIN study_values v USING (series)
WHERE (t.study IN received_studies OR {predecessor} NOT NULL) AND v.precedence < ?
AND NOT instr(t.record, substr(v.patient, 2))
"""

_ARRIVAL = (
    "(SELECT max(arrived_us) FROM series CROSS JOIN instances USING (series)"
    " WHERE study = ({study}) AND own)"
)
_NEIGHBOUR = (
    "SELECT study FROM received_studies WHERE study {side} t.study ORDER BY study {order}"
    " LIMIT 1 OFFSET ?2"
)
_ARRIVALS = f"""
SELECT study_uid, study_date, {_ARRIVAL.format(study="t.study")},
{_ARRIVAL.format(study=_NEIGHBOUR.format(side="<", order="DESC"))},
{_ARRIVAL.format(study=_NEIGHBOUR.format(side=">", order="ASC"))}
FROM studies t WHERE study_uid IN (SELECT value FROM json_each(?1))
"""  # noqa: S608


def _predecessor(predecessors: Collection[NodeId]) -> str:
    """SQL: the one of these nodes that has owned the study `t`, or NULL."""
    if not predecessors:
        return "NULL"
    listed = ", ".join(f"x'{node.hex()}'" for node in predecessors)
    return f"(SELECT origin FROM origins WHERE study_uid = t.study_uid AND +origin IN ({listed}))"  # noqa: S608


def studies_with_other_values(
    con: sqlite3.Connection, predecessors: Collection[NodeId]
) -> list[tuple[str, Record, Record]]:
    """The received or inherited studies whose images differ in name or birth date.

    Each row has the study's UID, its record, and the patient attributes of some of its images.
    Reports and programs' results do not count.
    """
    select = _WITH_OTHER_VALUES.format(predecessor=_predecessor(predecessors))
    rows = con.execute(select, (f"{Source.RESULT:d}",))
    return [(uid, unpack(study), unpack(images)) for uid, study, images in rows]


def studies_with_shared_id(
    con: sqlite3.Connection, predecessors: Collection[NodeId]
) -> list[tuple[Record, NodeId | None]]:
    """The studies of each Patient ID that has several names, the oldest first.

    Each was received here, or comes with the predecessor that has handed it over.
    """
    select = _WITH_SHARED_ID.format(predecessor=_predecessor(predecessors))
    return [(unpack(record), origin) for record, origin in con.execute(select, (MAX_NAMES,))]


def backlog(con: sqlite3.Connection, uids: Iterable[str], before_us: Micros) -> set[str]:
    """Those studies that were received before a time, were inherited, or have come in bulk.

    The arrivals decide, because a former archive may send its studies like any modality.
    """
    found = set()
    rows = con.execute(_ARRIVALS, (json.dumps(list(uids)), BULK_STUDIES - 1))
    for uid, day, arrived_us, *neighbours_us in rows:
        if arrived_us is None or arrived_us < before_us:
            found.add(uid)
        elif not isinstance(day, int) or day < UNIX_EPOCH_DAY + arrived_us // DAY_US - PRIOR_DAYS:
            apart_us = (abs(other - arrived_us) for other in neighbours_us if other)
            if any(time_us < HOUR_S * SECOND for time_us in apart_us):
                found.add(uid)
    return found


def copies_with_versions(con: sqlite3.Connection) -> list[str]:
    """The UIDs of the studies in which a fetched instance has an inactive version."""
    rows = con.execute(
        "SELECT DISTINCT study_uid FROM conflicts CROSS JOIN instances USING (sop_uid)"
        " CROSS JOIN series USING (series) CROSS JOIN studies USING (study) WHERE NOT instances.own"
    )
    return [uid for (uid,) in rows]


def studies_in_conflict(con: sqlite3.Connection) -> list[str]:
    """The UIDs of the studies with duplicate instances of which nobody has chosen a version."""
    rows = con.execute(
        "SELECT DISTINCT study_uid FROM (SELECT sop_uid FROM real_conflicts UNION"
        "  SELECT sop_uid FROM new_versions CROSS JOIN conflicts USING (conflict)"
        "  WHERE is_activated) CROSS JOIN instances USING (sop_uid)"
        " CROSS JOIN series USING (series) CROSS JOIN studies USING (study)"
    )
    return [uid for (uid,) in rows]
