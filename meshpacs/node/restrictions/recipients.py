"""`Recipients`: decides which recipient gets which studies, by the decisions of their owners.

Every feature asks this module or the gate, and none combines decisions by itself.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum

from meshpacs.common.any_of import AnyOf
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.patient_id import PatientId, may_be, parse_patient_id
from meshpacs.common.structs import Component
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing import gate
from meshpacs.node.outgoing.gate import OtherMember, Recipient
from meshpacs.node.patients.views import NotAsked, Unsought
from meshpacs.node.readers.grants import Grants
from meshpacs.node.restrictions.confined import ConfinedStudies
from meshpacs.node.restrictions.consent_coverage import RecordedConsents
from meshpacs.node.restrictions.covered_studies import CoveredStudies
from meshpacs.node.restrictions.earlier_copies import EarlierCopies
from meshpacs.node.restrictions.emergency_state import EmergencyState
from meshpacs.node.restrictions.opted_out_studies import OptedOutStudies
from meshpacs.node.restrictions.patient_studies import (
    Coverage,
    OwnStudiesWhere,
    PatientStudies,
    StudiesWhere,
)
from meshpacs.node.signed_notes.store import NoteStore


class No(StrEnum):
    """Why a study is withheld."""

    OPTED_OUT = "opted_out"
    UNRELEASED = "unreleased"
    RESTRICTED = "restricted"
    NO_CONSENT = "no_consent"
    RESTRICTED_ELSEWHERE = "restricted_elsewhere"
    """The study is here by emergency access, or has a restricted patient and an unknown owner."""
    CONFINED = "confined"
    """The study came with a question, and its patient has agreed to nothing else."""
    NO_CONSENT_ELSEWHERE = "no_consent_elsewhere"
    """The study is a copy, and its owner lacks a consent. `ReadAccess` keeps it from readers."""
    RETURNED = "returned"
    """The study was erased and has come back. This clinic's users do not get it either."""


OWNER_KEEPS = (No.RETURNED, No.UNRELEASED, No.RESTRICTED, No.NO_CONSENT)
STAYS_INSIDE = (*OWNER_KEEPS, No.RESTRICTED_ELSEWHERE, No.CONFINED)

BINDING: Mapping[type, tuple[No, ...]] = {
    gate.LocalUser: (No.RETURNED,),
    # For members, an emergency overrides `RESTRICTED`, and a question overrides `NO_CONSENT`.
    gate.OtherMember: STAYS_INSIDE,
    gate.CopyHolder: (*STAYS_INSIDE, No.NO_CONSENT_ELSEWHERE),
    gate.LinkVisitor: STAYS_INSIDE,
    gate.CollectionReader: (No.OPTED_OUT, *STAYS_INSIDE),
}


class Recipients(Component):
    """Applies the owners' decisions to recipients. Synchronous methods are for worker threads."""

    _context: NodeContext
    _notes: NoteStore
    _resolver: PatientStudies
    _restricted: CoveredStudies
    _emergencies: EmergencyState
    _opted_out: OptedOutStudies
    _consents: RecordedConsents
    _unreleased: Collection[str]
    _confined: ConfinedStudies
    _earlier_copies: EarlierCopies
    _grants: Grants

    def _studies(self, no: No, care: Coverage, to: Recipient | None = None) -> Collection[str]:
        match no:
            case No.OPTED_OUT:
                return self._opted_out.of_any_owner()
            case No.RETURNED:
                return self._context.archive.visibility.returned()
            case No.UNRELEASED:
                return self._unreleased
            case No.NO_CONSENT:
                return self._without_consent(to)
            case No.NO_CONSENT_ELSEWHERE:
                node = to.node if isinstance(to, gate.CopyHolder) else None
                return self._earlier_copies.not_copied_to(node)
            case No.CONFINED:
                return self._confined.kept_from(to.node if isinstance(to, OtherMember) else None)
            case No.RESTRICTED_ELSEWHERE:
                return care.unclaimed.union(loan.study_uid for loan in self._emergencies.borrowed())
            case No.RESTRICTED:
                node = to.node if isinstance(to, OtherMember) and not to.prefetch else None
                if opened := self._emergencies.opened_to(node):
                    return {uid for uid, patient in care.studies.items() if patient not in opened}
                return care.studies

    def _without_consent(self, to: Recipient | None) -> Collection[str]:
        """The studies that lack consent, except those whose patient has agreed to a question."""
        if not (lacking := self._consents.lacking()) or not isinstance(to, OtherMember):
            return lacking

        def lacks(uid: str) -> bool:
            asked = self._grants.of_questions(to.node, uid)
            return uid in lacking and not any(kind.has_consent for kind in asked)

        return OwnStudiesWhere(self._context.archive, lacks)

    def studies(self, *reasons: No) -> Collection[str]:
        """The studies to which one of these reasons applies."""
        care = self._restricted.read()
        return AnyOf(*filter(None, (self._studies(no, care) for no in reasons)))

    async def withheld(self, to: Recipient) -> Collection[str]:
        """The studies that a recipient must not get. This is a rule of the gate."""
        if isinstance(to, gate.LocalUser):  # each image asks, so nothing else is looked up
            return () if to.upkeep else self._context.archive.visibility.returned()
        reasons = BINDING[type(to)]
        if No.OPTED_OUT in reasons:
            return await self._context.executor.read(self.studies, *reasons)
        care = await self._restricted.coverage()  # mostly without a thread
        return AnyOf(*filter(None, (self._studies(no, care, to) for no in reasons)))

    async def secret_studies(self) -> Collection[str]:
        """The studies whose positions in a list must not leave this clinic.

        Beside the withheld ones, these are other clinics' studies of restricted patients, and those
        that an owner has erased or restricted while the list was open.
        """
        withheld = await self.withheld(gate.LinkVisitor())
        care = await self._restricted.coverage()
        erased = StudiesWhere(self._context.archive, self._notes.is_erased)
        return AnyOf(withheld, care.foreign, erased)

    def why(self, to: Recipient, study_uid: str) -> No | None:
        """The first reason to withhold a study, for a message to this clinic's users."""
        return next((no for no in BINDING[type(to)] if study_uid in self.studies(no)), None)

    def kept_inside(self) -> Collection[str]:
        """The studies of which no other clinic gets a copy from this one."""
        return self.studies(*OWNER_KEEPS, No.CONFINED)

    def count_without_notes(self) -> tuple[int, int]:
        """Count the unreleased studies, and the further ones that lack consent.

        They have no signed notes, so no other member knows of them.
        """
        known = self.studies(No.UNRELEASED, No.RESTRICTED)
        return len(self._unreleased), sum(uid not in known for uid in self._consents.lacking())

    def kept_from_research(self) -> Collection[str]:
        """The studies that are neither counted nor released."""
        return self.studies(*BINDING[gate.CollectionReader])

    def for_emergencies(self) -> dict[str, PatientId]:
        """The studies that emergency access can open, with their restricted patients."""
        closed = self.studies(No.RETURNED, No.UNRELEASED, No.NO_CONSENT, No.CONFINED)
        return {
            u: patients
            for u, patients in self._restricted.read().studies.items()
            if u not in closed
        }

    def check_deidentified_export(self, study_uids: Iterable[str]) -> None:
        """Raise `LocalFault` if this clinic's users may not export these studies for research."""
        opted_out = self.studies(No.OPTED_OUT)
        if any(uid in opted_out for uid in study_uids):
            raise LocalFault(
                "This patient has opted out of research.", "Export only for the patient."
            )

    async def withholds(self, node: NodeId, studies: Collection[str], patient: str) -> bool:
        """Whether any of these studies, or this patient, must be withheld from this member."""
        withheld = await self.withheld(OtherMember(node))
        if any(uid in withheld for uid in studies):
            return True
        return bool(patient and await self.secret_patients([parse_patient_id(patient)]))

    async def not_asked_about(self, study_uid: str) -> NotAsked | None:
        """Why the node must not seek a study's priors by itself; None if it may."""
        context = self._context
        others = tuple(self._context.other_archives())
        lacking = AnyOf(self._consents.lacking(), self._confined.kept_from(None))
        if not others:
            return None
        if bool(lacking) and await context.executor.read(lacking.__contains__, study_uid):
            return NotAsked(Unsought.NO_CONSENT, others)
        care = await self._restricted.coverage()
        if study_uid in care.studies or study_uid in care.foreign:
            return NotAsked(Unsought.RESTRICTED, others)
        is_asked = self._grants.of_questions(context.node, study_uid)
        return NotAsked(Unsought.QUESTION) if is_asked else None

    async def restricted_patients(self, patient_ids: Collection[PatientId]) -> set[PatientId]:
        """The given Patient IDs that may be restricted."""
        ids = (await self._restricted.coverage()).ids
        no_clinics = self._no_clinics(patient_ids)
        return {
            patient
            for patient in patient_ids
            for restricted, _ in ids.get(patient.number, ())
            if may_be(restricted, patient) or patient.issuer in no_clinics
        }

    def _no_clinics(self, patient_ids: Collection[PatientId]) -> set[str]:
        """The issuers that are no clinic's. Practice software may have one for its patients."""
        return {patient.issuer for patient in patient_ids} - set(self._context.issuers().values())

    async def secret_patients(self, patient_ids: Collection[PatientId]) -> set[PatientId]:
        """The given Patient IDs that may be restricted, or are this clinic's and lack consent."""
        found = await self.restricted_patients(patient_ids)
        no_clinics = self._no_clinics(patient_ids)
        if self._consents.is_required:
            is_own = self._resolver.is_issued_here
            own = (
                patient
                for patient in patient_ids
                if is_own(patient) or patient.issuer in no_clinics
            )
            lacking = (patient for patient in own if self._consents.of(patient) is None)
            await self._context.executor.read(found.update, lacking)
        return found
