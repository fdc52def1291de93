"""`ShareRules`: the decisions about a study that end its links.

A link remembers the decisions that were known when it was made, and ends with any further one.
Notes are never removed, so it stays ended after a crash, and when the decision is withdrawn.
"""

from collections.abc import Iterator

from meshpacs.archive.index.stored_corrections import read_rule
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level, first_text
from meshpacs.mesh.signed_notes.study_notes import WITHDRAWALS, Act, SignedNote, parts_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.query import Query

NAME_BYTES = 8
"""The length of the digest prefix by which a share link names a note."""


class ShareRules:
    """Tells whether decisions about a shared study have ended its share links."""

    def __init__(self, context: NodeContext, notes: NoteStore) -> None:
        self._context = context
        self._store = notes

    def decisions(self, study_uid: str) -> dict[str, int]:
        """The erasures, restrictions and changes of the patient, each with its Unix time.

        An erasure of single instances is not included: it only takes these instances out of the
        link.
        """
        notes = self._notes(study_uid)
        return {signed.digest[:NAME_BYTES].hex(): signed.note.at_s for signed in notes}

    def _notes(self, study_uid: str) -> Iterator[SignedNote]:
        notes = self._store.table.notes
        digest = self._store.digest(study_uid)
        yield from (
            signed for signed in notes.about(digest, *WITHDRAWALS) if not parts_of(signed.note)
        )
        for correction in notes.about(digest, Act.CORRECT):
            content = self._store.unseal(study_uid, correction.note.sealed)
            rule = None if content is None else read_rule(content)
            if rule is not None and rule.changes_patient:
                yield correction
                yield from notes.about(correction.digest, Act.END)

    async def patients(self, study_uid: str) -> frozenset[str]:
        """Keyed digests of the study's Patient IDs in this archive.

        They can change without a note: a study may be deleted, and stored for another patient.
        """
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),), (PATIENT_ID,))
        found = await self._context.executor.read(self._context.archive.search, query)
        patient_ids = (first_text(row.record, PATIENT_ID) for row in found.rows)
        digests = (self._store.digest(f"patient\0{study_uid}\0{number}") for number in patient_ids)
        return frozenset(digest[:NAME_BYTES].hex() for digest in digests)
