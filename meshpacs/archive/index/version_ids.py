"""Finds a study by the Patient ID in an inactive version of its images.

Two owners can have one study under their own IDs, of which a holder shows one. A version counts
while another owner uses it, or while it waits for a decision here. One that was replaced or
rejected does not, and neither does another person's.
"""

import json
import re
import sqlite3
from collections.abc import Callable, Iterator
from typing import NamedTuple

from meshpacs.archive.index.conditions import key_texts
from meshpacs.archive.index.instance_header import header_of, unpack
from meshpacs.archive.index.stored_corrections import stored_correction, with_correction
from meshpacs.archive.index.study_ids import VERSION_ID, VERSION_ID_BYTES
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    Record,
    stripped_text,
)
from meshpacs.query.matching import Predicate
from meshpacs.query.mixed_studies import is_mixed, patient_of
from meshpacs.query.query import Query

CANDIDATES = (
    "SELECT conflict FROM json_each(?) k CROSS JOIN conflicts"  # noqa: S608
    f" WHERE {VERSION_ID} BETWEEN +k.value AND k.value || 'G'"
)
"""An SQL query for the versions whose `VERSION_ID` begins with a text of a list."""

_VERSIONS = (
    "SELECT study, t.record, c.record, root, is_undecided FROM"
    " (SELECT min(conflict) AS conflict, study,"
    "  conflicts.own AND EXISTS (SELECT 1 FROM real_conflicts r"
    "   WHERE r.conflict = conflicts.conflict) AS is_undecided"
    "  FROM conflicts CROSS JOIN instances USING (sop_uid) CROSS JOIN series USING (series)"
    "  WHERE conflict IN (SELECT value FROM json_each(?)) GROUP BY series, came_from, 3)"
    " CROSS JOIN conflicts c USING (conflict) CROSS JOIN contents USING (content)"
    " CROSS JOIN studies t USING (study) ORDER BY conflict"
)
"""An SQL query for some versions. One stands for those of its series and sender."""

_OTHER_OWNERS = (
    "SELECT origin FROM manifests WHERE study_uid = ? AND origin != ? AND instr(signed, ?)"
)

_NEXT_TAG = b"\xce"
"""The byte that follows a whole value in a packed record."""


class VersionId(NamedTuple):
    """The Patient ID by which a study matches a query."""

    study: int
    record: Record
    """The record in the study's row."""
    values: Record
    """The version's Patient ID and issuer, which replace those of the row."""
    origins: set[NodeId]
    """The nodes that have received the version."""


def matching_versions(
    con: sqlite3.Connection, query: Query, matcher: Callable[[Query], Predicate], node: NodeId
) -> Iterator[VersionId]:
    """The studies that match a query's Patient ID only by an inactive version. `node` is this."""
    texts = next((texts for tag, texts in key_texts(query, Level.PATIENT) if tag == PATIENT_ID), ())
    if not texts or query.level is Level.PATIENT:  # a patient's row stands for other studies, too
        return
    conflicts = con.execute(CANDIDATES, (json.dumps(list(map(_beginning, texts))),)).fetchall()
    if not conflicts:  # nearly always
        return
    matches = matcher(replace(query, keys=((PATIENT_ID, tuple(texts)),)))
    rows = con.execute(_VERSIONS, (json.dumps([number for (number,) in conflicts]),)).fetchall()
    for study, packed, version, root, is_undecided in rows:
        if matches(record := unpack(packed)):
            continue
        header = header_of(unpack(version))
        # Without `OwnPatient`, which would give it the ID of the active version.
        header = with_correction(header, stored_correction(con, header.study_uid))
        # A device may have used the instance's UID in another study.
        is_of_study = header.study_uid == stripped_text(record, STUDY_INSTANCE_UID)
        patients = patient_of(record), patient_of(header.record)
        if not (is_of_study and matches(header.record)) or is_mixed(patients):
            continue
        listing = con.execute(_OTHER_OWNERS, (header.study_uid, node, root))
        origins = {NodeId(origin) for (origin,) in listing} or ({node} if is_undecided else set())
        if origins:
            values = {tag: header.record.get(tag, ()) for tag in (PATIENT_ID, ISSUER_OF_PATIENT_ID)}
            yield VersionId(study, record, values, origins)


def _beginning(text: str) -> str:
    """The beginning of each `VERSION_ID` that matches one value of a key."""
    head, *others = re.split("[*?]", text, maxsplit=1)
    packed = head.encode(errors="replace") + (b"" if others else _NEXT_TAG)
    return packed[:VERSION_ID_BYTES].hex().upper()
