"""Finds the copies and versions of a study that still name the patient whom an owner has denied.

An erasure as the wrong patient's removes only its signer's part. Another owner's version may have
the same ID and issuer, as after the upload of a CD. Only that owner sees it then, and has it under
*To do*; copies of it are still made. The note does not name the ID, so the issuer decides.
"""

from meshpacs.common.ids import NodeId
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    stripped_text,
)
from meshpacs.mesh.signed_notes.study_notes import origin_of, parts_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.correction_notes import (
    is_for_wrong_patient,
    rules_in_force,
    signing_owner,
)
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.query import Query
from meshpacs.query.reported_images import NOT_READ


def check_misfiled(
    context: NodeContext, store: NoteStore, ownership: Ownership, study_uid: str
) -> None:
    """Update the entry of one study in `Visibility.misfiled`. For worker threads."""
    archive = context.archive
    origins = {
        origin_of(erasure.note)
        for erasure in store.table.notes.erasures(store.digest(study_uid))
        if is_for_wrong_patient(erasure) and not parts_of(erasure.note)
    }
    denying = {
        ownership.owner_of(origin)
        for origin in origins
        if _has_patient_of(context, store, ownership, study_uid, origin)
    }
    readers = ownership.remaining_owners(study_uid) - denying if denying else None
    if readers == archive.visibility.misfiled.get(study_uid):
        return
    if readers is None:
        archive.visibility.misfiled.pop(study_uid, None)
    else:
        archive.visibility.misfiled[study_uid] = readers
    context.revision.advance()


def _has_patient_of(
    context: NodeContext, store: NoteStore, ownership: Ownership, study_uid: str, origin: NodeId
) -> bool:
    """Whether other owners' images are shown here with an uncorrected ID of this origin's."""
    archive = context.archive
    owner = ownership.owner_of(origin)
    images = {entry for entry in archive.study_entries(study_uid) if entry.modality not in NOT_READ}
    if not images or not images.isdisjoint(ownership.parts(study_uid).get(owner, ())):
        return False  # or that clinic has stored the study again
    in_use = archive.corrections.of(study_uid)
    if any(
        rule in in_use and rule.changes_patient and signing_owner(ownership, signed) != owner
        for signed, rule in rules_in_force(store, study_uid)
    ):
        return False
    is_own = origin == context.node
    issuer = context.config.config.issuer if is_own else context.roster.issuers.get(origin)
    query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),), (ISSUER_OF_PATIENT_ID,))
    rows = archive.search(query).rows
    return bool(issuer) and issuer in {stripped_text(r.record, ISSUER_OF_PATIENT_ID) for r in rows}
