"""Finds the instances that have their patient from a correction of their study.

Their files already have the corrected values. Withdrawing the correction's rules does not change
them, so they would stay behind as a second patient.
"""

import sqlite3
from collections.abc import Mapping
from contextlib import suppress

from meshpacs.archive.context import Storage
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.stored_corrections import MANUFACTURER, Correction
from meshpacs.common.ids import SECOND, Digest, Micros
from meshpacs.dataset.attributes import PATIENT_ID, Record, stripped_text
from meshpacs.query.mixed_studies import is_mixed, patient_of


def are_listed_together(one: Record, other: Record) -> bool:
    """Whether the index lists two instances of a study under one patient."""
    has_same_id = stripped_text(one, PATIENT_ID) == stripped_text(other, PATIENT_ID)
    return has_same_id and not is_mixed(map(patient_of, (one, other)))


def added_instances(
    storage: Storage,
    con: sqlite3.Connection,
    study_uid: str,
    headers: Mapping[int, Header],
    history: Correction,
) -> set[int]:
    """The keys of those `headers` that have copied their patient from the study.

    That is true of all reports, attachments and measurements that meshpacs makes, and of any
    instance that arrived after one of the rules in `history`, with the patient that it gives.
    """
    added = {
        key for key, header in headers.items() if header.record.get(MANUFACTURER) == ("meshpacs",)
    }
    row = con.execute("SELECT at_us FROM corrections WHERE study_uid = ?", (study_uid,)).fetchone()
    if row is None:
        return added
    for rule in history:
        made_us = min(row[0], (rule.at_s + 1) * SECOND)  # a rule's time has only whole seconds
        patient = {**rule.old_values, **rule.values}
        later = headers.keys() & _arrived_after(storage, con, study_uid, made_us)
        added |= {key for key in later if are_listed_together(headers[key].record, patient)}
    return added


def _arrived_after(
    storage: Storage, con: sqlite3.Connection, study_uid: str, corrected_us: Micros
) -> set[int]:
    """The contents of a study that are known to have arrived after its correction.

    Times by which nothing preceded the correction are those of a rebuilt index or of a copy. The
    times of the files are tried then, which outlast a rebuild and a backup to a folder.
    """
    rows = con.execute(
        "SELECT content, arrived_us, root, transfer_syntax, fetched FROM instances"
        " JOIN series USING (series) JOIN studies USING (study) JOIN contents USING (content)"
        " WHERE study_uid = ?",
        (study_uid,),
    ).fetchall()
    times = {content: arrived_us for content, arrived_us, *_ in rows}
    if all(time_us > corrected_us for time_us in times.values()):
        times = {}
        for content, _, root, syntax, fetched in rows:
            path = storage.blobs.path(BlobName(Digest(root), syntax, fetched=bool(fetched)))
            with suppress(OSError):
                times[content] = path.stat().st_mtime_ns // 1000
    later = {content for content, at_us in times.items() if at_us > corrected_us}
    return later if len(later) < len(times) else set()
