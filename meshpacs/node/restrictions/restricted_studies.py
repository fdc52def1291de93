"""`RestrictedStudies`: decides which studies are restricted (PROTOCOL 11.8).

A study that this clinic owns is restricted if

- its Patient ID is restricted, or linked to one that is;
- it has no Patient ID, and staff have confirmed that it is such a patient's;
- it had such an ID before a correction, and was not released since; or
- it has a note of this node, a predecessor or a former member, and that was not lifted here.
"""

from collections.abc import Collection, Iterator, Mapping
from threading import Lock

import msgspec

from meshpacs.archive.index.patient_studies import PatientStudy
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, Frozen, Mutable, field, replace
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.init_join import is_default_issuer
from meshpacs.node.ownership.owners import Ownership
from meshpacs.node.patients.linked_patients import PatientLinks
from meshpacs.node.restrictions.table import Restricted, RestrictionTable
from meshpacs.node.signed_notes.store import NoteStore

RELEASED = "released"
"""The reason of an `end` note after which the former Patient IDs of a study do not count."""


class NotedStudy(Frozen):
    """A note that restricts a study, and the patient whom it names."""

    study_uid: str
    signed: SignedNote
    patient: PatientId


class Coverage(Mutable):
    """The IDs and studies that the restrictions cover now. Readers must not change it."""

    ids: dict[str, list[tuple[PatientId, PatientId]]] = field(default_factory=dict)
    """By ID without issuer: each restricted or linked Patient ID, and the restricted patient."""
    patients: dict[str, list[PatientId]] = field(default_factory=dict)
    """By study: the restricted patients that cover it."""
    studies: dict[str, PatientId] = field(default_factory=dict)
    """By study: the first restricted patient that covers it."""
    by_present_id: set[str] = field(default_factory=set)
    unclaimed: set[str] = field(default_factory=set)
    """Studies with these IDs whose owners were lost with the index. They may be this clinic's."""
    notes: list[NotedStudy] = field(default_factory=list)
    """The open notes, including this node's notes that are still to be ended."""

    def covering(self, patient_id: PatientId) -> list[PatientId]:
        """The restricted patients that cover a study with this Patient ID."""
        ids = self.ids.get(patient_id.number, ())
        return [patient for each, patient in ids if each.issuer in ("", patient_id.issuer)]

    def numbers(self, patient: PatientId) -> set[str]:
        """A restricted Patient ID and those linked to it, without their issuers."""
        return {n for n, ids in self.ids.items() if any(each == patient for _, each in ids)}

    def add_id(self, patient_id: PatientId, patient: PatientId) -> None:
        if (patient_id, patient) not in (ids := self.ids.setdefault(patient_id.number, [])):
            ids.append((patient_id, patient))

    def add_study(self, study_uid: str, patient: PatientId) -> None:
        self.studies.setdefault(study_uid, patient)
        if patient not in (patients := self.patients.setdefault(study_uid, [])):
            patients.append(patient)


class RestrictedStudies(Component):
    """Computes the `Coverage`, and caches it: the gate needs it for each batch of chunks."""

    _context: NodeContext
    _table: RestrictionTable
    _store: NoteStore
    _ownership: Ownership
    _links: PatientLinks

    def __post_init__(self) -> None:
        self._lock = Lock()
        self._generation = 0
        self._notes: tuple[object, list[SignedNote]] = None, []
        self._coverage: tuple[object, Coverage] = None, Coverage()
        self._uids: dict[Digest, str] = {}
        """Study UIDs by the digests in notes."""
        self._sought: tuple[object, Collection[Digest], int] = None, (), -1
        """The last search: the archive, the digests sought, and the last transaction searched."""
        self._patients: dict[Digest, PatientId | None] = {}
        """The unsealed content of notes."""
        self._were_unclaimed: dict[str, PatientId] = {}

    def refresh(self, uids: Mapping[Digest, str]) -> None:
        """Learn the studies behind digests, and compute anew next time. For any thread."""
        self._uids.update(uids)
        self._generation += 1

    def _notes_state(self) -> object:
        notes = self._store.table.notes
        return notes, len(notes), self._context.roster.state, self._generation

    @property
    def is_empty(self) -> bool:
        """Whether it is known without the index that nothing is restricted. For any thread."""
        return not self._table.now.patients and self._notes == (self._notes_state(), [])

    def read(self) -> Coverage:
        """The present coverage. For worker threads."""
        with self._lock:
            now, state = self._table.now, self._notes_state()
            if self._notes[0] != state:
                self._notes = state, list(self._open_notes())
            if not now.patients and not self._notes[1]:
                return Coverage()
            archive = self._context.archive
            begun, ended = archive.transactions
            key = state, now, self._links.all(), archive, ended
            if self._coverage[0] != key or begun != ended:
                self._find_uids(ended)
                self._coverage = key, self._compute(now)
            return self._coverage[1]

    def _compute(self, now: Restricted) -> Coverage:
        found, issuer = Coverage(), self._context.config.config.issuer
        for entry in now.patients:
            found.add_id(entry.patient, entry.patient)
            # The default issuer stands for this clinic, even after `dicom.issuer` has been set.
            if is_default_issuer(entry.patient.issuer, self._context.node):
                found.add_id(replace(entry.patient, issuer=issuer), entry.patient)
        numbers = set(found.ids)
        studies = self.owned(numbers)
        # Links have issuers. Another clinic's patient with this Patient ID is somebody else.
        linking = {replace(e.patient, issuer=e.patient.issuer or issuer) for e in now.patients}
        linking |= {each.patient for each in studies}
        for patient_id, patients in [(each, found.covering(each)) for each in sorted(linking)]:
            for linked in self._links.linked_ids(patient_id)[1:]:
                for patient in patients:
                    found.add_id(linked, patient)
            for uid in filter(self._ownership.owns, self._links.linked_studies(patient_id)):
                for patient in patients:
                    found.add_study(uid, patient)
                    found.by_present_id.add(uid)
        studies += self.owned(found.ids.keys() - numbers)
        for study in sorted(studies, key=lambda each: each.former):
            if study.former and self._is_released(study.study_uid):
                continue
            for patient in found.covering(study.patient):
                found.add_study(study.study_uid, patient)
                if not study.former:
                    found.by_present_id.add(study.study_uid)
        found.notes, lifted = list(self._noted()), set(now.lifted)
        for each in found.notes:
            if each.signed.note.by != self._context.node or each.patient not in lifted:
                found.add_study(each.study_uid, each.patient)
        self._add_unclaimed(found)
        return found

    # ------------------------------------------------------------ by Patient ID

    def owned(self, numbers: Collection[str]) -> list[PatientStudy]:
        """This clinic's studies with these Patient IDs, with issuers. For worker threads."""
        found: list[PatientStudy] = []
        for study in self._context.archive.patient_studies(numbers):
            origins = {origin for origin in study.origins if self._ownership.is_ours(origin)}
            if study.received:
                origins.add(self._context.node)
            elif not origins or not self._ownership.owns(study.study_uid):
                continue
            ids = {self.with_issuer(study.patient, origin) for origin in origins}
            found += [replace(study, patient=each) for each in sorted(ids)]
        return found

    def _add_unclaimed(self, found: Coverage) -> None:
        """Add the studies whose owners were lost with the index.

        One that turns out to be this clinic's is restricted, even if it has lost its Patient ID by
        a correction, or because a forgotten owner had corrected it.
        """
        archive, node = self._context.archive, self._context.node
        is_open = archive.lacks_manifests()
        for each in archive.patient_studies(found.ids if is_open else ()):
            patients = found.covering(self.with_issuer(each.patient, node))
            if patients and not each.origins and each.study_uid not in found.studies:
                self._were_unclaimed[each.study_uid] = patients[0]
        for uid, patient in self._were_unclaimed.items():
            if not found.numbers(patient) or self._is_released(uid):
                continue
            if self._ownership.owns(uid):
                found.add_study(uid, patient)
            elif is_open and uid not in found.studies and not self._ownership.origins(uid):
                found.unclaimed.add(uid)

    def with_issuer(self, patient_id: PatientId, origin: NodeId) -> PatientId:
        """A Patient ID with the issuer of the node that has received it, if it names none."""
        context = self._context
        if patient_id.issuer:
            return patient_id
        if origin == context.node:
            return replace(patient_id, issuer=context.config.config.issuer)
        return replace(patient_id, issuer=context.roster.issuers.get(origin, ""))

    def _is_released(self, study_uid: str) -> bool:
        notes = self._store.table.notes
        return any(
            end.note.reason == RELEASED and self._ownership.is_ours(end.note.by)
            for each in notes.about(self._store.digest(study_uid), Act.RESTRICT)
            for end in notes.about(each.digest, Act.END)
        )

    # ------------------------------------------------------------ by note

    def _open_notes(self) -> Iterator[SignedNote]:
        """Unended notes of this node and of former members.

        This node's `end` of a former member's note counts here, even if it does not elsewhere.
        """
        notes, node = self._store.table.notes, self._context.node
        for each in notes.all(Act.RESTRICT):
            if (
                (each.note.by == node or self._ownership.has_left(NodeId(each.note.by)))
                and not notes.ends(each)
                and not any(end.note.by == node for end in notes.about(each.digest, Act.END))
            ):
                yield each

    def unseen(self) -> int:
        """Inherited restricted studies that this node has never had. Call `read` before."""
        node, notes = self._context.node, (each.note for each in self._notes[1])
        inherited = {n.about for n in notes if n.by != node and self._ownership.is_ours(n.by)}
        return len(inherited.difference(self._uids.copy()))

    def _find_uids(self, transaction: int) -> None:
        """Search the archive for the UIDs of noted studies, which a restore or import brings."""
        archive = self._context.archive
        unknown = {each.note.about for each in self._notes[1]}.difference(self._uids.copy())
        sought_in, sought, since = self._sought
        if unknown:
            is_same = sought_in is archive and unknown.issubset(sought)
            for uid in archive.studies_since(since if is_same else -1):
                if (digest := self._store.digest(uid)) in unknown:
                    self._uids[digest] = uid
        self._sought = archive, unknown, transaction

    def _noted(self) -> Iterator[NotedStudy]:
        for each in self._notes[1]:
            uid = self._uids.get(each.note.about)
            if uid and (self._ownership.is_ours(each.note.by) or self._ownership.owns(uid)):
                if each.digest not in self._patients:
                    self._patients[each.digest] = self._unsealed(uid, each)
                if patient := self._patients[each.digest]:
                    yield NotedStudy(uid, each, patient)

    def _unsealed(self, study_uid: str, signed: SignedNote) -> PatientId | None:
        """The patient in a note. Another clinic's patient 7 is not this clinic's."""
        try:
            content = self._store.unseal(study_uid, signed.note.sealed) or b""
            patient = msgspec.json.decode(content, type=PatientId)
        except msgspec.DecodeError:
            return None
        context, signer = self._context, NodeId(signed.note.by)
        theirs, names = self.with_issuer(patient, signer), context.chosen_names()
        if context.config.config.issuer in ("", theirs.issuer):
            return patient
        # A clinic that has joined again has the same patients, but perhaps a new default issuer.
        has_rejoined = signer != context.node and names.get(signer) == names.get(context.node)
        if has_rejoined and theirs.issuer == context.roster.issuers.get(signer):
            return replace(patient, issuer="")
        return theirs
