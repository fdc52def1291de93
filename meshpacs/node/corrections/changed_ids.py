"""`ChangedIds`: lets a confirmed or rejected match follow its patients to their new Patient IDs.

A decision keeps the patients that staff have judged. Whom it is about today is worked out from
those and from the notes, so the undo of a change takes the decision back to the former ID.

A decision follows a merge or a change by the practice software. It follows any other correction,
even another clinic's, only if the issuer, a full name and a real birth date stay.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import product
from typing import NamedTuple

from meshpacs.common.ids import NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.identity_notes import IdentityNotes, NotedCorrection, is_described_by
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import PatientLink, StudyPatient
from meshpacs.query.name_likeness import is_full_name
from meshpacs.query.same_person import Ids, Reason, compare


class _CorrectedId(NamedTuple):
    """A study that has another Patient ID than it once had, but the same person."""

    study_uid: str
    former: StudyPatient
    present: StudyPatient
    was_received: bool
    """Whether the files have `former`. If not, it was a correction, and perhaps a wrong one."""


class ChangedIds(Component):
    """Call it in the archive's threads. No other clinic is asked."""

    _context: NodeContext
    _links: PatientLinks
    _notes: IdentityNotes
    _ownership: Ownership

    def present_decisions(self) -> dict[PatientLink, list[PatientLink]]:
        """Each decision as it was made, with one like it for each pair that it is about today."""
        links = {link.as_made for link in self._links.all() if not link.is_merge}
        decisions = links | {rejection.as_made for rejection in self._links.rejected()}
        if not decisions:
            return {}
        study_uids = {uid for decision in decisions for uid in decision.study_uids}
        corrected = self._by_former_id(
            study_uids | self._context.archive.corrections.corrected_studies()
        )
        return {
            decision: self._followed(decision, corrected, is_link=decision in links)
            for decision in decisions
            if any(end.patient_name or end.birth_date for end in decision.patients or ())
        }

    def _followed(
        self,
        decision: PatientLink,
        corrected: Mapping[PatientId, list[_CorrectedId]],
        *,
        is_link: bool,
    ) -> list[PatientLink]:
        ends = []
        study_uids = set(decision.study_uids)
        for patient in decision.patients or ():
            later = self._announced(patient, decision)
            for change in corrected.get(patient.patient_id, ()):
                was_judged = change.was_received or change.study_uid in decision.study_uids
                if was_judged and is_described_by(patient, change.former):
                    later.append(change.present)
                    study_uids.add(change.study_uid)  # its copy may leave this archive
            ends.append(self._present(patient, later, is_link=is_link))
        pairs = [(one, other) for one, other in product(*ends) if one != other]
        extended = replace(decision, study_uids=tuple(sorted(study_uids)))
        return [extended.about(*pair) for pair in pairs] or [decision]

    def _announced(self, patient: StudyPatient, decision: PatientLink) -> list[StudyPatient]:
        """A patient under the ID that the practice software has given them since a decision."""
        latest = self._notes.latest(patient, after_us=decision.at_us)
        if latest.patient_id == patient.patient_id:
            return []
        former_ids = {former.patient_id for former in self._notes.former(latest)}
        return [latest] if patient.patient_id in former_ids else []

    def _present(
        self, patient: StudyPatient, later: Collection[StudyPatient], *, is_link: bool
    ) -> list[StudyPatient]:
        """The patients who replace one in a decision. A link reaches a merge's survivor anyway."""
        reached = self._links.survivors(patient.patient_id) if later and is_link else []
        by_id = {
            new.patient_id: new
            for new in later
            if new.patient_id not in reached and self._links.between(patient, new) is not False
        }
        if by_id and not reached and self._has_left_id(patient):
            return list(by_id.values())
        return [patient, *by_id.values()]

    def _has_left_id(self, patient: StudyPatient) -> bool:
        """Whether no study has a patient under this ID any more, so it may be somebody else's.

        Of another member's studies, this archive may have only some.
        """
        context = self._context
        found = context.archive.patient_studies([patient.number])
        is_received = any(study.received and study.patient == patient.patient_id for study in found)
        if patient.issuer != context.config.config.issuer and not is_received:
            return False
        studies = context.archive.study_patients({study.study_uid for study in found}).values()
        stored = (patient_in(record) for study in studies for record in study.records)
        return not any(is_described_by(patient, other) for other in stored)

    def _by_former_id(self, study_uids: Iterable[str]) -> dict[PatientId, list[_CorrectedId]]:
        """The corrected IDs of these studies, except what is left of a change that was undone."""
        undone = {
            (change.study_uid, change.new.patient_id) for change in self._notes.changes(ended=True)
        }
        found: dict[PatientId, list[_CorrectedId]] = {}
        for uid in sorted(study_uids):
            for change in self._corrected_ids(uid):
                if (uid, change.present.patient_id) not in undone:
                    found.setdefault(change.former.patient_id, []).append(change)
        return found

    def _corrected_ids(self, study_uid: str) -> Iterator[_CorrectedId]:
        """The former IDs of a study's patients, by the corrections of its owners or a founder."""
        notes = self._notes.corrections(study_uid)
        if all(note.received.number == note.corrected.number for note in notes):
            return
        signers = {note.signer for note in notes if note.signer}
        # If this node does not know the study's origins, the signers stand in for them.
        origins = self._ownership.known_origins(study_uid) or signers
        owners = {*origins, *map(self._ownership.owner_of, origins)}
        valid = [note for note in notes if note.signer is None or note.signer in owners]
        correcting_origins = origins & signers
        issuer = self._common_issuer(correcting_origins or origins)
        for received in dict.fromkeys(note.received for note in valid):
            corrections = [note for note in valid if note.received == received]
            yield from _former_ids(study_uid, received, corrections, implied_issuer=issuer)

    def _common_issuer(self, nodes: Iterable[NodeId]) -> str:
        """The Issuer of Patient ID that all these members have; empty if they differ."""
        issuers = {self._context.issuers().get(node, "") for node in nodes}
        return issuers.pop() if len(issuers) == 1 else ""


def _former_ids(
    study_uid: str,
    received: StudyPatient,
    corrections: Collection[NotedCorrection],
    *,
    implied_issuer: str,
) -> Iterator[_CorrectedId]:
    """The other IDs that one patient of a study has had while being the person shown today."""

    def with_issuer(patient: StudyPatient) -> StudyPatient:
        return replace(patient, issuer=patient.issuer or implied_issuer)

    in_files = with_issuer(received)
    history = [in_files, *(with_issuer(note.corrected) for note in corrections)]
    in_force = (with_issuer(note.corrected) for note in corrections if not note.is_ended)
    present = next(in_force, in_files)
    # One correction may have changed the ID, and another one the spelling of the name.
    spellings = [patient for patient in history if is_described_by(patient, present)]
    for former in history:
        if any(_has_only_new_id(former, spelling) for spelling in spellings):
            yield _CorrectedId(study_uid, former, present, was_received=former == in_files)


def _has_only_new_id(former: StudyPatient, later: StudyPatient) -> bool:
    """Whether the ID differs, while the issuer, a full name and a real birth date stay."""
    return (
        all((former.number, later.number, former.issuer))
        and former.number != later.number
        and former.issuer == later.issuer
        and is_full_name(former.patient_name)
        and compare(former, later, Ids.LINKED) is Reason.EQUAL
    )
