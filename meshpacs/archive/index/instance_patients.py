"""Finds the patient in each instance's own header, also while its study is still being fetched.

The row of a study has one patient, although its instances may disagree.
"""

import json
import sqlite3
from collections.abc import Sequence

from meshpacs.archive.index.instance_header import header_of, pack, unpack
from meshpacs.archive.index.stored_corrections import corrected_header
from meshpacs.archive.index.study_values import OF_INSTANCE, patient_attributes
from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.attributes import Record

_VISIBLE = (
    "SELECT i.sop_uid, root, coalesce(v.patient, t.record) FROM instances i"  # noqa: S608
    " CROSS JOIN contents USING (content) CROSS JOIN series s USING (series)"
    f" CROSS JOIN studies t USING (study) {OF_INSTANCE}"
    " WHERE i.sop_uid IN (SELECT value FROM json_each(?))"
)

_STAGED_OR_INACTIVE = (
    "SELECT record FROM contents CROSS JOIN staged USING (content) WHERE root = ?1"
    " UNION ALL SELECT record FROM contents CROSS JOIN conflicts USING (content) WHERE root = ?1"
    " LIMIT 1"
)


def group_by_patient(
    con: sqlite3.Connection, entries: Sequence[InstanceEntry]
) -> list[tuple[Record, list[InstanceEntry]]]:
    """Group instances by their corrected patient attributes. Absent instances are left out."""
    rows = con.execute(_VISIBLE, (json.dumps([each.sop_uid for each in entries]),))
    visible = {(sop_uid, root): packed for sop_uid, root, packed in rows}
    groups: dict[bytes, list[InstanceEntry]] = {}
    for entry in entries:
        if packed := visible.get((entry.sop_uid, entry.root)):
            groups.setdefault(packed, []).append(entry)
        elif row := con.execute(_STAGED_OR_INACTIVE, (entry.root,)).fetchone():
            header = corrected_header(con, header_of(unpack(row[0])))
            groups.setdefault(pack(patient_attributes(header.record)), []).append(entry)
    return [(patient_attributes(unpack(packed)), group) for packed, group in groups.items()]
