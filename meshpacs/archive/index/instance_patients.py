"""Finds the patient in each instance's own header, also while its study is still being fetched.

The row of a study has one patient, although its instances may disagree.
"""

import json
import sqlite3
from collections.abc import Sequence
from functools import cache

from meshpacs.archive.index.added_series import (
    INSTANCES,
    IS_OWNED,
    listed_origins,
    origins_of_instances,
)
from meshpacs.archive.index.instance_header import header_of, pack, unpack
from meshpacs.archive.index.stored_corrections import corrected_header
from meshpacs.archive.index.study_values import OF_INSTANCE, patient_attributes
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.attributes import Record
from meshpacs.query.order import ACCESSION

_VISIBLE = (
    "SELECT i.sop_uid, root, coalesce(v.patient, t.record), coalesce(v.record, t.record)"  # noqa: S608
    " FROM instances i CROSS JOIN contents USING (content) CROSS JOIN series s USING (series)"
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
    """Group instances by their corrected patient attributes and their accession number.

    That number tells twins from a renamed patient. Absent instances are left out.
    """
    rows = con.execute(_VISIBLE, (json.dumps([each.sop_uid for each in entries]),))

    @cache  # most instances have the same values
    def key_of(patient: bytes, study: bytes) -> bytes:
        return _group_key(unpack(study) | unpack(patient))

    visible = {(uid, root): key_of(patient, study) for uid, root, patient, study in rows}
    groups: dict[bytes, list[InstanceEntry]] = {}
    for entry in entries:
        if packed := visible.get((entry.sop_uid, entry.root)):
            groups.setdefault(packed, []).append(entry)
        elif row := con.execute(_STAGED_OR_INACTIVE, (entry.root,)).fetchone():
            header = corrected_header(con, header_of(unpack(row[0])))
            groups.setdefault(_group_key(header.record), []).append(entry)
    return [(unpack(packed), group) for packed, group in groups.items()]


def _group_key(record: Record) -> bytes:
    """The packed accession number and patient attributes of a record."""
    return pack({ACCESSION: record.get(ACCESSION, ()), **patient_attributes(record)})


def patients_by_origin(
    con: sqlite3.Connection, study_uid: str, entries: Sequence[InstanceEntry], node: NodeId
) -> dict[NodeId, list[Record]]:
    """The patients in each origin's instances of a study. Additions count for all its origins.

    `node` is this node, whose manifest may not be signed yet.
    """
    select = f"SELECT sop_uid FROM {INSTANCES} WHERE study_uid = ?1 AND {IS_OWNED}"  # noqa: S608
    own = {uid for (uid,) in con.execute(select, (study_uid, node))}
    found: dict[NodeId, list[Record]] = {}
    for patient, group in group_by_patient(con, entries):
        uids = {each.sop_uid for each in group}
        origins = origins_of_instances(con, study_uid, uids) | ({node} if uids & own else set())
        for origin in origins or listed_origins(con, study_uid):
            found.setdefault(origin, []).append(patient)
    return found
