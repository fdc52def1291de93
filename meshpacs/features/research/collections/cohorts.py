"""`Cohorts`: selects the studies of this clinic that may be counted or released, with patients."""

import hmac
from collections.abc import Collection, Iterable, Iterator
from itertools import islice

from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.person_names import fold_name
from meshpacs.features.research.collections.state import Original
from meshpacs.features.research.reviews.reviews import Subject
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.restrictions.opt_outs import OptOuts
from meshpacs.node.restrictions.recipients import Recipients
from meshpacs.node.signed_notes.store import NoteStore

STUDIES_AT_ONCE = 500


def keyed(key: bytes, text: str) -> bytes:
    return hmac.digest(key, b"meshpacs/original/1\0" + text.encode(), "sha256")[:16]


def _identity(patient: StudyPatient, issuer: str) -> PatientId:
    """A key that identifies one person.

    Two people can have the same Patient ID, so the key includes the birth date, or else the name.
    """
    if not patient.number:
        return PatientId(patient.study_uid, "")
    which = patient.birth_date or fold_name(patient.patient_name)
    return PatientId(f"{patient.number}|{which}", patient.issuer or issuer)


def _patient_digest(key: bytes, patients: Iterable[StudyPatient]) -> bytes:
    """The keyed digest of a study's patients. Collections store it, so it must never change."""
    return keyed(key, "\0".join(sorted(str(_identity(patient, "")) for patient in patients)))


class Cohorts(Component):
    """Selects the studies of cohorts. Its methods are for worker threads."""

    _context: NodeContext
    ownership: Ownership
    _notes: NoteStore
    _links: PatientLinks
    recipients: Recipients
    opt_outs: OptOuts

    def state(self) -> object:
        """A value that changes whenever an offer may have to end. For any thread."""
        return self._context.archive.transactions, len(self._notes.table.notes), self._links.all()

    def eligible(self, study_uids: Iterable[str]) -> dict[str, StudyPatient]:
        """The given studies that this clinic owns and may release, with their patients.

        This is stricter than `Patients.is_mixed`. Pseudonym and date shift derive from one
        identity, so a study with two is left out even if staff have confirmed one person.
        """
        excluded = self.recipients.kept_from_research()
        notes = self._notes
        found = self._context.archive.study_patients(u for u in study_uids if u not in excluded)
        return {
            uid: patient_in(study.records[0])
            for uid, study in found.items()
            if len(study.records) == 1
            and self.ownership.our_origins(uid, study)
            and not (len(notes.table.notes) and notes.table.notes.restrictions(notes.digest(uid)))
        }

    def matching(self, text: str) -> dict[str, StudyPatient]:
        """The eligible studies that match."""
        return self.eligible(sorted(self._context.archive.text.studies(text)))

    def count(self, text: str, words: Collection[str], rare: Collection[str]) -> int:
        """The number of patients with an eligible study that matches.

        The `rare` words match nowhere, and the other `words` in no study that has them in a
        person's name. A name must not affect other studies: the count would show that it is here.
        """
        return sum(1 for _ in self._patients(self._context.archive.text.studies(text, rare, words)))

    def has_patients(self, word: str, fewest: int) -> bool:
        """Whether the `count` of a folded word is at least `fewest`."""
        patients = self._patients(self._context.archive.text.studies(f'"{word}"', (), [word]))
        return len(list(islice(patients, max(fewest, 0)))) >= fewest

    def _patients(self, study_uids: Iterable[str]) -> Iterator[PatientId]:
        """Yield each patient of the eligible studies once, even one with linked Patient IDs."""
        seen = set[PatientId]()
        uids = iter(sorted(study_uids))
        while batch := list(islice(uids, STUDIES_AT_ONCE)):
            for patient in self.eligible(batch).values():
                if (identity := self.identity(patient)) not in seen:
                    seen.update((identity, *self.linked(patient)))
                    yield identity

    def identity(self, patient: StudyPatient) -> PatientId:
        """The identity from which a patient's pseudonym and date shift derive."""
        context = self._context
        return _identity(patient, context.config.config.issuer or context.node.hex())

    def linked(self, patient: StudyPatient) -> list[PatientId]:
        """The identities of a patient's linked Patient IDs. Links of 0.2.0 name only the IDs."""
        issuer = patient.issuer or self._context.config.config.issuer
        own = StudyPatient(
            patient.number, issuer, patient.patient_name, patient.birth_date, patient.study_uid
        )
        return [
            self.identity(
                other
                if isinstance(other, StudyPatient)
                else StudyPatient(other.number, other.issuer, own.patient_name, own.birth_date)
            )
            for _, other in self._links.links_of(own)
        ]

    def subjects(self, study_uids: Iterable[str]) -> list[Subject]:
        """The eligible studies, without the series that another clinic partly owns."""
        subjects = []
        for uid, patient in self.eligible(study_uids).items():
            ours = self.ownership.our_instances(uid)
            here = self._context.archive.study_entries(uid)
            foreign_series = {entry.series_uid for entry in here if entry not in ours}
            series = {entry.series_uid for entry in here} - foreign_series
            if series:
                subjects.append(Subject(uid, self.identity(patient), tuple(sorted(series))))
        return subjects

    def original(self, study_uid: str, key: bytes) -> Original | None:
        """A study as it is now; None if it is not here."""
        study = self._context.archive.study_patients([study_uid]).get(study_uid)
        if study is None:
            return None
        patients = [patient_in(record) for record in study.records]
        who = _patient_digest(key, patients)
        return Original(study_uid, who, keyed(key, patients[0].number), self._erasures(study_uid))

    def has_changed(self, original: Original, key: bytes) -> bool:
        """Whether a clinic has erased or restricted part of an original, or its patient changed."""
        if not self._erasures(original.study_uid) <= original.notes:
            return True
        uid = original.study_uid
        if (study := self._context.archive.study_patients([uid]).get(uid)) is None:
            return False
        patients = [patient_in(record) for record in study.records]
        if _patient_digest(key, patients) == original.patient:
            return False
        # A missing issuer is implied, and a report or an attachment only writes it out. So the
        # stored digest may have either form. Only a correction can name another issuer.
        own = self._context.config.config.issuer
        is_own = {patient.issuer for patient in patients} <= {"", own}
        if not is_own and self._context.archive.corrections.of(uid):
            return True
        issuers = ("", own) if is_own else ("",)
        forms = ({replace(patient, issuer=issuer) for patient in patients} for issuer in issuers)
        return all(_patient_digest(key, form) != original.patient for form in forms)

    def _erasures(self, study_uid: str) -> frozenset[bytes]:
        notes = self._notes.table.notes
        digest = self._notes.digest(study_uid)
        return frozenset(
            note.digest for note in (*notes.erasures(digest), *notes.restrictions(digest))
        )
