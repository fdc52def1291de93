"""Conflicts in which one image has the Patient IDs of two clinics.

An import station makes them, when it gives a member's CD the ID of the importing clinic.
"""

from typing import NamedTuple

from meshpacs.archive.context import Storage
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.stored_corrections import corrected_header
from meshpacs.archive.versions.comparison import (
    UNDECIDED,
    Conflict,
    StoredVersion,
    differing_elements,
    implied_issuer,
    read_conflicts,
    read_version,
)
from meshpacs.archive.versions.conflicts import mark_all_settled
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    Record,
    stripped_text,
    tag_of,
)
from meshpacs.transcoding.corrections import is_same_image
from meshpacs.transcoding.relabelling import PATIENT_TAGS

_COMPARED = *PATIENT_TAGS, tag_of("PatientSex")


class TwoIds(NamedTuple):
    """The patients of an image's versions, each with a stated or implied issuer."""

    active: Record
    inactive: Record


def two_ids_in(storage: Storage, study_uid: str) -> TwoIds | None:
    """The patients of a study's first undecided conflict, if it is of this kind."""
    conflicts = _undecided(storage, study_uid)
    return _two_ids(storage, conflicts[0]) if conflicts else None


def settle_two_ids(storage: Storage, study_uid: str, patients: TwoIds) -> None:
    """Keep the active version of each image whose versions have these patients.

    The inactive version of a copy becomes a copy, too, so that its owner's erasure removes it.
    """
    undecided = _undecided(storage, study_uid)
    conflicts = [conflict for conflict in undecided if _two_ids(storage, conflict) == patients]

    def change(tx: IndexTransaction) -> None:
        mark_all_settled(conflicts, tx)
        tx.con.executemany(
            "UPDATE conflicts SET own = 0 WHERE conflict = ? AND EXISTS"
            " (SELECT 1 FROM instances WHERE sop_uid = conflicts.sop_uid AND NOT own)",
            [(conflict.number,) for conflict in conflicts],
        )

    storage.index.write(change)


def _undecided(storage: Storage, study_uid: str) -> list[Conflict]:
    with storage.index.reading() as con:
        return read_conflicts(con, f"study_uid = ? AND {UNDECIDED} ORDER BY conflict", study_uid)


def _two_ids(storage: Storage, conflict: Conflict) -> TwoIds | None:
    active = _patient(storage, conflict, conflict.visible)
    inactive = _patient(storage, conflict, conflict.aside)
    if not (active and inactive) or active[ISSUER_OF_PATIENT_ID] == inactive[ISSUER_OF_PATIENT_ID]:
        return None
    differing = differing_elements(storage, conflict)
    return TwoIds(active, inactive) if differing and is_same_image(differing) else None


def _patient(storage: Storage, conflict: Conflict, version: StoredVersion) -> Record | None:
    """The patient of a version, after any correction; None without an ID or an issuer."""
    if (header := read_version(storage, conflict, version)) is None:
        return None
    with storage.index.reading() as con:
        record = corrected_header(con, header).record
    values = {tag: stripped_text(record, tag) for tag in _COMPARED}
    if not values[ISSUER_OF_PATIENT_ID]:
        values[ISSUER_OF_PATIENT_ID] = implied_issuer(storage, conflict, version)
    if not (values[PATIENT_ID] and values[ISSUER_OF_PATIENT_ID]):
        return None
    return {tag: (value,) for tag, value in values.items()}
