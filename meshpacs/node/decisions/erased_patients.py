"""`ErasedPatients`: a signed note for each patient whose last study this clinic has erased.

With it, a restored node removes the patient's orders and messages again. Other members only keep
these notes. Only this node has the key to read them, and they have neither name nor birth date.
"""

import hashlib
import hmac
from collections.abc import Iterable

import msgspec

from meshpacs.common.ids import Digest
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.dataset.person_names import comparable_groups
from meshpacs.mesh.signed_notes.study_notes import Act, seal, unseal
from meshpacs.node.core.context import NodeContext
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.signed_notes.store import NoteStore

KEY_PURPOSE = b"meshpacs/erased-patients/1"

REASON = "patient"
"""Tells these notes from the other ones with the act `REMOVE`."""

PADDED_BYTES = 256
"""Contents are padded to a multiple of this, so that their length says nothing of a Patient ID."""


class PatientErasure(Frozen):
    """The contents of one note."""

    number: str
    study_uid: str
    """The patient's last study. The note counts only while that is erased."""
    marks: frozenset[str]
    """The patient's `ErasedPatients.marks`, since two people can have one Patient ID."""
    at_s: int = 0


class ErasedPatients(Component):
    _context: NodeContext
    _store: NoteStore

    def __post_init__(self) -> None:
        self._key = self._context.stored_identity.identity.secret_key(KEY_PURPOSE)
        self._unsealed: dict[Digest, PatientErasure | None] = {}
        """The contents of each note; None if it was sealed before a key rotation."""

    def marks(self, patient: StudyPatient) -> frozenset[str]:
        """Keyed digests of a patient's name and birth date. One in common identifies the person."""
        texts = {f"name {each}" for each in comparable_groups(patient.patient_name)}
        if patient.birth_date or not texts:
            texts.add(f"born {patient.birth_date}")
        encoded = (text.encode(errors="replace") for text in texts)
        return frozenset(hmac.digest(self._key, each, "sha256")[:8].hex() for each in encoded)

    def describe(self, patient: StudyPatient, study_uid: str) -> PatientErasure:
        """The note that the erasure of a patient's last study would get now."""
        return PatientErasure(patient.number, study_uid, self.marks(patient), self._store.now_s + 1)

    def all(self) -> list[PatientErasure]:
        """The contents of this node's notes. For worker threads."""
        found = []
        for each in self._store.table.notes.all(Act.REMOVE):
            if (each.note.by, each.note.reason) == (self._context.node, REASON):
                if each.digest not in self._unsealed:
                    self._unsealed[each.digest] = self._read(each.note.sealed, each.note.at_s)
                found.append(self._unsealed[each.digest])
        return [*filter(None, found)]

    def _read(self, sealed: bytes, at_s: int) -> PatientErasure | None:
        if (content := unseal(self._key, "", sealed)) is None:
            return None
        return replace(msgspec.json.decode(content, type=PatientErasure), at_s=at_s)

    async def sign(self, patients: Iterable[PatientErasure]) -> None:
        """Sign a note for each patient. Raises `LocalFault` at the limit of notes."""
        for patient in patients:
            content = msgspec.json.encode(patient)
            sealed = seal(self._key, "", content + b" " * (-len(content) % PADDED_BYTES))
            if len(sealed) < 6 * PADDED_BYTES:  # DICOM allows no Patient ID that is longer
                about = Digest(hashlib.sha256(sealed).digest())
                await self._store.write(Act.REMOVE, about, reason=REASON, sealed=sealed)
