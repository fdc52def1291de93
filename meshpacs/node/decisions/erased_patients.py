"""`ErasedPatients`: a signed note for each patient whose last study this clinic has erased.

With it, a restored node removes the patient's orders and messages again. Other members only keep
these notes. Only this node has the key to read them, and they have neither name nor birth date.
"""

import hmac
from collections.abc import Iterable

from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.dataset.person_names import comparable_groups
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.private_notes import PrivateNotes
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.signed_notes.store import NoteStore

KEY_PURPOSE = b"meshpacs/erased-patients/1"

REASON = "patient"
"""Tells these notes from the other ones with the act `REMOVE`."""


class PatientErasure(Frozen):
    """The contents of one note."""

    number: str
    study_uid: str
    """The patient's last study. The note counts only while that is erased."""
    marks: frozenset[str]
    """The patient's `ErasedPatients.marks`, since two people can have one Patient ID."""
    at_s: int = 0
    spared: frozenset[str] = frozenset()
    """The marks that tell possible twins with this Patient ID apart. Their rows stay."""


class ErasedPatients(Component):
    _context: NodeContext
    _store: NoteStore

    def __post_init__(self) -> None:
        self._key = self._context.stored_identity.identity.secret_key(KEY_PURPOSE)
        self._notes = PrivateNotes(self._store, self._key, REASON, PatientErasure)

    def marks(self, patient: StudyPatient) -> frozenset[str]:
        """Keyed digests of a patient's name and birth date. One in common identifies the person."""
        texts = {f"name {group}" for group in comparable_groups(patient.patient_name)}
        if patient.birth_date or not texts:
            texts.add(f"born {patient.birth_date}")
        encoded = (text.encode(errors="replace") for text in texts)
        return frozenset(hmac.digest(self._key, text, "sha256")[:8].hex() for text in encoded)

    def describe(self, patient: StudyPatient, study_uid: str) -> PatientErasure:
        """The note that the erasure of a patient's last study would get now."""
        return PatientErasure(patient.number, study_uid, self.marks(patient), self._store.now_s + 1)

    def all(self) -> list[PatientErasure]:
        """The contents of this node's notes. For worker threads."""
        return [replace(patient, at_s=signed.note.at_s) for signed, patient in self._notes.all()]

    async def sign(self, patients: Iterable[PatientErasure]) -> None:
        """Sign a note for each patient. Raises `LocalFault` at the limit of notes."""
        for patient in patients:
            await self._notes.sign(patient)
