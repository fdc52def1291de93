"""`IdentityNotes`: signed notes on who is who, so that a restore keeps these decisions.

Other members only keep the notes, and only this node has the key to read them. A confirmed change
names the same patients as its correction does. A rejected match has neither names nor birth dates.
"""

import hmac
from collections.abc import Collection

from meshpacs.archive.index.stored_corrections import read_rule
from meshpacs.common.ids import Digest, Micros, NodeId
from meshpacs.common.limits import MAX_SIGNED_REJECTIONS
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.dataset.attributes import tag_of
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.private_notes import PrivateNotes
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.person import PERSON_TAGS, is_unidentified, patient_in
from meshpacs.node.patients.views import PatientLink, StudyPatient
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.query.same_person import Ids, compare

KEY_PURPOSE = b"meshpacs/identities/1"

SEX = tag_of("PatientSex")


class ConfirmedChange(Frozen, kw_only=True):
    """Says that a study's correction was announced: its patient is still the same person."""

    study_uid: str
    """Empty for the merge of a Patient ID that no study has."""
    old: StudyPatient
    old_sex: str
    new: StudyPatient
    new_sex: str
    source: tuple[str, str, str]
    """The format, application and facility of the announcement."""
    by: str
    at_us: Micros
    linked_us: Micros
    """The time of a merge's link; 0 for any other change."""
    earlier_corrections: int
    """`count_decisions` of the study before this change."""

    @property
    def link(self) -> PatientLink | None:
        if not self.linked_us:
            return None
        ids = self.old.patient_id, self.new.patient_id
        link = PatientLink(*ids, self.by, self.linked_us, (self.old, self.new), is_merge=True)
        return replace(link, is_temporary=is_unidentified(self.old))


class NotedCorrection(Frozen, kw_only=True):
    """A correction of the patient of a whole study, as its note has it."""

    name: str
    """Changes when the correction is ended."""
    received: StudyPatient
    corrected: StudyPatient
    is_ended: bool
    signer: NodeId | None
    """None if a founder's key has signed it."""


def is_described_by(patient: StudyPatient, described: StudyPatient) -> bool:
    """Whether the data alone makes two patients of this clinic one person. Twins are two."""
    return compare(patient, described, Ids.ONE_ISSUER).is_probable_and_no_twin


class IdentityNotes(Component):
    """The methods that do not sign are for any thread."""

    _context: NodeContext
    _exchange: NoteExchange
    _ownership: Ownership

    def __post_init__(self) -> None:
        self._store = store = self._exchange.store
        self._key = key = self._context.stored_identity.identity.secret_key(KEY_PURPOSE)
        self._changes = PrivateNotes(store, key, "former-patient", ConfirmedChange)
        self._rejections = PrivateNotes(store, key, "match", PatientLink)
        self._by_number: tuple[object, dict[str, list[ConfirmedChange]]] = None, {}

    # ------------------------------------------------------------ confirmed changes

    def changes(self, *, ended: bool = False) -> list[ConfirmedChange]:
        """The changes in force, or those that staff have taken back; the oldest first."""
        ends = self._store.table.notes.ends
        found = (change for note, change in self._changes.all() if bool(ends(note)) == ended)
        return sorted(found, key=lambda change: change.at_us)

    def _naming(self, number: str) -> list[ConfirmedChange]:
        if (revision := self._store.table.revision) is not self._by_number[0]:
            found: dict[str, list[ConfirmedChange]] = {}
            for change in self.changes():
                for changed_id in {change.old.number, change.new.number}:
                    found.setdefault(changed_id, []).append(change)
            self._by_number = revision, found
        return self._by_number[1].get(number, [])

    def latest(
        self, patient: StudyPatient, study_uid: str = "", after_us: Micros = 0
    ) -> StudyPatient:
        """A patient after all confirmed changes. An unidentified one follows only their study's."""
        for change in self._naming(patient.number):
            is_theirs = change.study_uid == study_uid or not is_unidentified(patient)
            if is_theirs and change.at_us > after_us and is_described_by(patient, change.old):
                return self.latest(change.new, change.study_uid, change.at_us)
        return patient

    def later_ids(self, number: str) -> set[PatientId]:
        """The present IDs of the patients who had this one before a confirmed change."""
        changes = (change for change in self._naming(number) if change.old.number == number)
        patients = (self.latest(change.old, change.study_uid) for change in changes)
        return {patient.patient_id for patient in patients if patient.number != number}

    def former(self, patient: StudyPatient) -> list[StudyPatient]:
        """A patient as they were before each confirmed change."""
        found = [patient]
        for later in found:
            for change in self._naming(later.number):
                if change.old not in found and is_described_by(later, change.new):
                    found.append(change.old)
        return found[1:]

    def merged_with(self, study_uids: Collection[str]) -> set[str]:
        """The further studies of the merges that have changed these."""
        merges = [change for change in self.changes() if change.linked_us]
        links = {merge.linked_us for merge in merges if merge.study_uid in study_uids}
        return {merge.study_uid for merge in merges if merge.linked_us in links} - {"", *study_uids}

    async def sign_change(self, change: ConfirmedChange) -> None:
        """Call it before the correction. Raises `LocalFault` at the limit of notes."""
        await self._changes.sign(change)
        self._exchange.contact()

    async def end(self, changes: Collection[ConfirmedChange]) -> None:
        for note, change in self._changes.all() if changes else ():
            if change in changes and not self._store.table.notes.ends(note):
                await self._store.write(Act.END, note.digest)
                self._exchange.contact()

    # ------------------------------------------------------------ their corrections

    def corrections(self, study_uid: str) -> list[NotedCorrection]:
        """All corrections that a study's patient has ever had."""
        store = self._store
        notes = self._store.table.notes
        found = []
        for signed in notes.about(store.digest(study_uid), Act.CORRECT):
            rule = read_rule(store.unseal(study_uid, signed.note.sealed) or b"")
            if rule and not rule.scope and rule.values.keys() & PERSON_TAGS:
                ends = notes.ends(signed)
                last: Digest = min((end.digest for end in ends), default=signed.digest)
                found.append(
                    NotedCorrection(
                        name=last[:8].hex(),
                        received=patient_in(rule.old_values),
                        corrected=patient_in({**rule.old_values, **rule.values}),
                        is_ended=bool(ends),
                        signer=None if signed.by_founder else NodeId(signed.note.by),
                    )
                )
        return found

    def count_decisions(self, study_uid: str) -> int:
        """How often a correction of a study's patient was made or ended."""
        return sum(2 if correction.is_ended else 1 for correction in self.corrections(study_uid))

    def is_undone(self, change: ConfirmedChange) -> bool:
        """Whether a change's study was given back to its former patient.

        Only notes count: after a restore, the index has that patient until it has applied them.
        Those of another issuer do not, since they are about its own patient.
        """
        if self.count_decisions(change.study_uid) <= change.earlier_corrections:
            return False
        for later in self._naming(change.old.number):
            is_inverse = later.new.number == change.old.number != change.new.number
            if is_inverse and later.study_uid == change.study_uid and later.at_us > change.at_us:
                return False  # a further announced change has brought the ID back
        corrections = [
            correction
            for correction in self.corrections(change.study_uid)
            if correction.signer is None or self._ownership.shares_patients(correction.signer)
        ]
        shown = {correction.received: correction.received for correction in corrections}
        shown |= {
            correction.received: correction.corrected
            for correction in corrections
            if not correction.is_ended
        }

        def is_shown(patient: StudyPatient) -> bool:
            if change.old.number != change.new.number:
                return any(other.number == patient.number for other in shown.values())
            return any(is_described_by(other, patient) for other in shown.values())

        return is_shown(change.old) and not is_shown(change.new)

    # ------------------------------------------------------------ rejected matches

    def masked(self, patient: StudyPatient) -> StudyPatient:
        """A patient with a keyed digest in place of the name and the birth date."""
        data = ascii((patient.patient_name, patient.birth_date)).encode()
        digest = hmac.digest(self._key, data, "sha256")[:8].hex()
        return replace(patient, patient_name=digest, birth_date="")

    def rejections(self) -> list[PatientLink]:
        """All matches that were ever rejected, with `masked` patients."""
        return [rejection for _, rejection in self._rejections.all()]

    async def sign_rejections(self, rejections: Collection[PatientLink]) -> None:
        """Sign those that have no note yet, as far as the limits allow."""
        signed = {rejection.at_us for rejection in self.rejections()} if rejections else set()
        unsigned = [rejection for rejection in rejections if rejection.at_us not in signed]
        for rejection in unsigned[: max(0, MAX_SIGNED_REJECTIONS - len(signed))]:
            if rejection.patients and self._store.can_sign(Act.REMOVE):
                one, other = map(self.masked, rejection.patients)
                masked = replace(
                    rejection,
                    patients=(one, other),
                    study_uids=rejection.study_uids[:2],
                    judged=None,
                )
                await self._rejections.sign(masked)
                self._exchange.contact()
