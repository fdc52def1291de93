"""`CoveredStudies`: the studies that the objections to one purpose cover (PROTOCOL 11.8).

These are the patients' studies, and those with a note of this node, a predecessor or a former
member, unless that was lifted here or the study was corrected away to somebody else.

A note under a study key that this node lacks, as after a handover, is taken to name the study's own
patient. While that is not known either, the study is withheld without a patient.
"""

from collections.abc import Collection, Iterator, Mapping
from math import inf
from threading import Lock

import msgspec

from meshpacs.archive.index.patient_studies import PatientStudy
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.person import patient_id_in
from meshpacs.node.restrictions.patient_studies import Coverage, NotedStudy, PatientStudies
from meshpacs.node.restrictions.table import (
    DecisionTable,
    ObjectionList,
    Purpose,
)
from meshpacs.node.signed_notes.store import NoteStore

RELEASED = "released"
"""The reason in an `end` note after which a study's former Patient IDs no longer count."""


class CoveredStudies(Component):
    """Computes the `Coverage`, and caches it: the gate needs it for each batch of chunks."""

    _context: NodeContext
    _table: DecisionTable
    _store: NoteStore
    _ownership: Ownership
    _resolver: PatientStudies
    _purpose: Purpose
    _act: Act

    def __post_init__(self) -> None:
        self._lock = Lock()
        self._generation = 0
        self._notes: tuple[object, list[SignedNote]] = None, []
        self._coverage: tuple[object, Coverage] = None, Coverage()
        self._uids: dict[Digest, str] = {}
        """Study UIDs by the digests in notes."""
        self._sought: tuple[object, Collection[Digest], int] = None, (), -1
        """The last search: the archive, the digests sought, and the last transaction searched."""
        self._patients: dict[Digest, PatientId] = {}
        """The unsealed content of notes."""
        self._were_unclaimed: dict[str, PatientId] = {}

    def refresh(self, uids: Mapping[Digest, str]) -> None:
        """Learn the studies behind digests, and invalidate the cached coverage. For any thread."""
        self._uids.update(uids)
        self._generation += 1

    def _notes_state(self) -> object:
        notes = self._store.table.notes
        return notes, len(notes), self._context.roster.state, self._generation

    @property
    def is_empty(self) -> bool:
        """Whether it is known without the index that nothing is covered. For any thread."""
        return not self._table.objections[self._purpose].patients and self._notes == (
            self._notes_state(),
            [],
        )

    async def coverage(self) -> Coverage:
        """Like `read`, and without a thread while nothing is covered."""
        return Coverage() if self.is_empty else await self._context.executor.read(self.read)

    def read(self) -> Coverage:
        """The present coverage. For worker threads."""
        with self._lock:
            now = self._table.objections[self._purpose]
            state = self._notes_state()
            if self._notes[0] != state:
                self._notes = state, list(self._open_notes())
            if not now.patients and not self._notes[1]:
                return Coverage()
            archive = self._context.archive
            begun, ended = archive.transactions
            readable = (
                self._store.table.revision,
                archive.visibility.locked,
            )  # both change with a new key
            key = state, now, self._resolver.state(), ended, readable
            if self._coverage[0] != key or begun != ended:
                self._find_uids(ended)
                self._coverage = key, self._compute(now)
            return self._coverage[1]

    def _compute(self, now: ObjectionList) -> Coverage:
        patients = [entry.patient for entry in now.patients]
        found = self.of(patients)
        self._add_notes(found)
        found.corrected_away = set(self._corrected_away(found))
        lifted = now.lifted
        for noted in found.notes:
            is_lifted = noted.signed.note.by == self._context.node and noted.patient in lifted
            if not is_lifted and noted not in found.corrected_away:
                found.add_study(noted.study_uid, noted.patient)
        self._add_unclaimed(found)
        return found

    def of(self, patients: Collection[PatientId]) -> Coverage:
        """What the objections of these patients cover before any note. For worker threads."""
        return self._resolver.of(patients, self._is_released, have_objected=True)

    def _corrected_away(self, found: Coverage) -> Iterator[NotedStudy]:
        """The notes whose studies are another person's by now.

        Somebody who gets a Patient ID only after both the note and the correction is no witness.
        Otherwise a stranger's mistyped ID would free the studies of a renumbered patient.
        """
        noted_s: dict[str, int] = {}
        for noted in sorted(found.notes, key=lambda noted: noted.signed.note.at_s):
            noted_s.setdefault(noted.study_uid, noted.signed.note.at_s)

        def is_witness(bearer: PatientStudy, former: PatientStudy) -> bool:
            latest_s = max(noted_s[former.study_uid], former.corrected_s)
            return noted_s.get(bearer.study_uid, inf) <= latest_s

        for noted in found.notes:
            if self._resolver.is_corrected_away(noted.study_uid, noted.patient, found, is_witness):
                yield noted

    def _add_unclaimed(self, found: Coverage) -> None:
        """Add the studies whose owners were lost with the index.

        One that turns out to be this clinic's is covered, even if it has lost its Patient ID by
        a correction, or because a forgotten owner had corrected it; not if it was corrected away.
        """
        archive = self._context.archive
        node = self._context.node
        is_open = archive.manifests.may_be_lost()
        for study in archive.patient_studies(found.ids if is_open else ()):
            patients = found.covering(self._resolver.with_issuer(study.patient, node))
            if patients and not study.origins and study.study_uid not in found.studies:
                self._were_unclaimed[study.study_uid] = patients[0]
        for uid, patient in self._were_unclaimed.items():
            if not found.numbers(patient) or self._is_released(uid):
                continue
            if self._resolver.is_corrected_away(uid, patient, found):
                continue
            if self._ownership.owns(uid):
                found.add_study(uid, patient)
            elif is_open and uid not in found.studies and not self._ownership.origins(uid):
                found.unclaimed.add(uid)

    def _is_released(self, study_uid: str) -> bool:
        notes = self._store.table.notes
        return any(
            end.note.reason == RELEASED and self._ownership.is_ours(end.note.by)
            for signed in notes.about(self._store.digest(study_uid), self._act)
            for end in notes.about(signed.digest, Act.END)
        )

    # ------------------------------------------------------------ by note

    def _open_notes(self) -> Iterator[SignedNote]:
        """The open notes of this node and of former members."""
        for signed in self._store.table.notes.all(self._act):
            by = NodeId(signed.note.by)
            if (by == self._context.node or self._ownership.has_left(by)) and self.is_open(signed):
                yield signed

    def is_open(self, signed: SignedNote) -> bool:
        """Whether a note is still open. This node's `end` counts here, even if nowhere else."""
        notes = self._store.table.notes
        node = self._context.node
        ends = notes.about(signed.digest, Act.END)
        return not notes.ends(signed) and not any(end.note.by == node for end in ends)

    def unseen(self) -> int:
        """Count the inherited covered studies that this node has never had. Call `read` first."""
        node = self._context.node
        notes = (signed.note for signed in self._notes[1])
        inherited = {n.about for n in notes if n.by != node and self._ownership.is_ours(n.by)}
        return len(inherited.difference(self._uids.copy()))

    def _find_uids(self, transaction: int) -> None:
        """Search the archive for the UIDs of noted studies, which a restore or import brings."""
        archive = self._context.archive
        unknown = {signed.note.about for signed in self._notes[1]}.difference(self._uids.copy())
        sought_in, sought, since = self._sought
        if unknown:
            is_same = sought_in is archive and unknown.issubset(sought)
            for uid in archive.studies_since(since if is_same else -1):
                if (digest := self._store.digest(uid)) in unknown:
                    self._uids[digest] = uid
        self._sought = archive, unknown, transaction

    def _add_notes(self, found: Coverage) -> None:
        for signed in self._notes[1]:
            uid = self._uids.get(signed.note.about)
            if uid and (self._ownership.is_ours(signed.note.by) or self._ownership.owns(uid)):
                if patient := self._unsealed(uid, signed):
                    found.notes.append(NotedStudy(uid, signed, patient))
                elif not self._store.lacks_key(uid, signed):
                    continue
                elif patient := self._presumed(uid, signed):
                    found.notes.append(NotedStudy(uid, signed, patient))
                else:
                    found.unclaimed.add(uid)

    def _presumed(self, study_uid: str, signed: SignedNote) -> PatientId | None:
        """The patient of a note without its key.

        This node signs its own note for the study's patient. From then on that one counts, so that
        a later correction does not pass the objection on to another person.
        """
        notes = self._store.table.notes
        for own in notes.about(signed.note.about, self._act):
            is_later = own.note.by == self._context.node and own.note.at_s >= signed.note.at_s
            if is_later and (patient := self._unsealed(study_uid, own)):
                return patient
        archive = self._context.archive
        study = archive.study_patients([study_uid]).get(study_uid)
        corrections = filter(self.is_open, notes.about(signed.note.about, Act.CORRECT))
        # The lock follows such a note only after some seconds.
        is_unread = any(self._store.lacks_key(study_uid, note) for note in corrections)
        if study is None or is_unread or study_uid in archive.visibility.locked:
            return None
        ids = [patient for patient in map(patient_id_in, study.records) if patient.number]
        return self._as_known_here(min(ids), NodeId(signed.note.by)) if ids else None

    def _unsealed(self, study_uid: str, signed: SignedNote) -> PatientId | None:
        """Decrypt the Patient ID in a note about a study; None if it cannot be read."""
        if signed.digest not in self._patients:
            try:
                content = self._store.unseal(study_uid, signed.note.sealed) or b""
                patient = msgspec.json.decode(content, type=PatientId)
            except msgspec.DecodeError:
                return None
            self._patients[signed.digest] = self._as_known_here(patient, NodeId(signed.note.by))
        return self._patients[signed.digest]

    def _as_known_here(self, patient: PatientId, signer: NodeId) -> PatientId:
        """Add the signer's issuer: patient 7 of another clinic is not patient 7 of this one."""
        context = self._context
        theirs = self._resolver.with_issuer(patient, signer)
        if context.config.config.issuer in ("", theirs.issuer):
            return patient
        # A clinic that has joined again has the same patients, but perhaps a new default issuer.
        has_rejoined = signer != context.node and self._resolver.is_this_clinic(signer)
        if has_rejoined and theirs.issuer == context.roster.issuers.get(signer):
            return replace(patient, issuer="")
        return theirs
