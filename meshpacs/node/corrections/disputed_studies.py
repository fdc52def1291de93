"""`DisputedStudies`: this clinic's studies whose patient another owner has changed or denied.

Another owner's decision does not change this clinic's version of a study, so staff must hear of it.
Only the signed notes are used, since an importer may never get the other owner's manifest.

If the other owner has erased the study as misfiled, and the files have its issuer, no other clinic
finds this version until its patient is corrected. After the loss of the index, a co-owner's
correction from release 0.8.0 or earlier no longer applies, and is a dispute too.
"""

from collections.abc import Collection, Iterator

from meshpacs.archive.index.stored_corrections import Rule
from meshpacs.common.ids import SECOND
from meshpacs.common.phrases import counted, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen
from meshpacs.dataset.person_names import fold_name
from meshpacs.mesh.signed_notes.study_notes import (
    Erasure,
    SignedNote,
    origin_of,
    parts_of,
)
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.correction_notes import (
    SignedRule,
    is_for_wrong_patient,
    rules_in_force,
    signing_owner,
)
from meshpacs.node.corrections.dismissals import Dismissals, key_of
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.mixed_studies import patient_of
from meshpacs.query.same_person import Demographics, contradicts_within_study

NAMED_STUDIES = 3
"""Maximum studies that one problem names."""


class Dispute(Frozen):
    """Another owner's decision about the patient of a study that this clinic owns."""

    study_uid: str
    clinic: str
    since_s: int
    """The Unix time of the decision, or of the study's arrival here if that was later."""
    patient: Demographics | None
    """The patient whom that clinic names now; None if it has erased the study as misfiled."""

    @property
    def key(self) -> str:
        return key_of("dispute", self.study_uid, self.clinic, self.patient)


class DisputedStudies(Component):
    """Keeps the disputes in memory. `Corrections` checks each study whose notes it applies."""

    _context: NodeContext
    _store: NoteStore
    _ownership: Ownership
    _dismissals: Dismissals

    def __post_init__(self) -> None:
        self._disputes: dict[str, Dispute] = {}

    def waiting(self) -> list[Dispute]:
        """The disputes that staff have not dismissed, the newest first."""
        return [dispute for dispute in self._all() if dispute.key not in self._dismissals]

    def problems(self) -> Iterator[Problem]:
        """One problem for each clinic that disputes studies."""
        by_clinic: dict[str, list[Dispute]] = {}
        for dispute in self.waiting():
            by_clinic.setdefault(dispute.clinic, []).append(dispute)
        for clinic, disputes in sorted(by_clinic.items()):
            further = len(disputes) - NAMED_STUDIES
            yield Problem(
                Health.DEGRADED,
                "{name} has corrected the patient of {count} that this clinic also owns, or says "
                "that the patient is wrong: {studies}{more}.",
                "Ask that clinic who the patient is. Then correct or erase your own version, or "
                "dismiss the item under To do.",
            ).format(
                name=clinic,
                count=counted(len(disputes), "study", "studies"),
                studies=", ".join(dispute.study_uid for dispute in disputes[:NAMED_STUDIES]),
                more=phrase(" and {n} more", n=further) if further > 0 else "",
            )

    def _all(self) -> list[Dispute]:
        disputes = self._disputes.copy().values()  # worker threads change the original
        return sorted(disputes, key=lambda dispute: (-dispute.since_s, dispute.study_uid))

    def keep_only(self, study_uids: Collection[str]) -> None:
        """Forget the disputes of all other studies."""
        for study_uid in self._disputes.copy().keys() - study_uids:
            self._disputes.pop(study_uid, None)

    async def check_again(self) -> None:
        """Check the disputed studies, of which this clinic may have erased one."""
        for dispute in self._all():
            await self._context.executor.read(self.check, dispute.study_uid)

    def check(self, study_uid: str) -> None:
        """Compare this clinic's instances of a study with the notes. For worker threads."""
        decisions = list(self._decisions(study_uid))
        if not decisions:
            self._disputes.pop(study_uid, None)
            return
        signed, patient = max(decisions, key=lambda decision: decision[0].note.at_s)
        arrivals = self._context.archive.arrivals(study_uid)
        received_us = min((arrival.arrived_us for arrival in arrivals if arrival.is_own), default=0)
        self._disputes[study_uid] = Dispute(
            study_uid=study_uid,
            clinic=self._context.name_of(signed.note.by),
            since_s=max(signed.note.at_s, received_us // SECOND),
            patient=patient,
        )

    def _decisions(self, study_uid: str) -> Iterator[tuple[SignedNote, Demographics | None]]:
        """The other owners' notes that disagree with this clinic, each with its patient."""
        ownership = self._ownership
        if not ownership.owns_images(study_uid):
            return
        instances = ownership.our_instances(study_uid)
        groups = self._context.archive.patients_of_instances(entry.sop_uid for entry in instances)
        shown = {patient_of(record) for record, _ in groups}
        if not shown:
            return
        rules = rules_in_force(self._store, study_uid)
        own_rules = [rule for signed, rule in rules if ownership.is_ours(signed.note.by)]
        # A clinic that has itself given the study to another person agrees that it was misfiled.
        if not any(contradicts_within_study(_before(rule), _after(rule)) for rule in own_rules):
            for erasure in self._store.table.notes.erasures(self._store.digest(study_uid)):
                erased = Erasure(parts=frozenset(parts_of(erasure.note)))
                has_ours = any(erased.covers(entry.sop_uid, entry.root) for entry in instances)
                is_others = not ownership.is_ours(origin_of(erasure.note))
                if is_others and is_for_wrong_patient(erasure) and (has_ours or not erased.parts):
                    yield erasure, None
        for signed, rule in rules:
            if signed.by_founder or ownership.shares_patients(signed.note.by):
                continue
            is_news = _names_another_person(rule, shown, own_rules)
            if is_news or self._has_changed_our_id(study_uid, SignedRule(signed, rule), own_rules):
                yield signed, _after(rule)

    def _has_changed_our_id(
        self, study_uid: str, correction: SignedRule, own_rules: Collection[Rule]
    ) -> bool:
        """Whether a co-owner's Patient ID is in use here, because an older release applied it."""
        signed, rule = correction
        if _before(rule).number == _after(rule).number or rule in own_rules:
            return False
        archive = self._context.archive
        if rule not in archive.corrections.of(study_uid):
            return False
        co_owners = self._ownership.co_owners(study_uid)
        signer = signing_owner(self._ownership, signed)
        if signer is None or signer not in co_owners:
            return False
        return not archive.corrections.unused_rules(study_uid, [rule], co_owners[signer])


def _names_another_person(
    rule: Rule, shown: Collection[Demographics], own_rules: Collection[Rule]
) -> bool:
    """Whether a rule changes the name or birth date to values that are new to this clinic.

    Values that this clinic has corrected since then are not new.
    """
    outdated = [_before(own) for own in own_rules if own.at_s > rule.at_s]
    known = {_person(patient) for patient in (_before(rule), *shown, *outdated)}
    return _person(_after(rule)) not in known


def _before(rule: Rule) -> Demographics:
    return patient_of(rule.old_values)


def _after(rule: Rule) -> Demographics:
    return patient_of(rule.old_values | rule.values)


def _person(patient: Demographics) -> tuple[str, str]:
    return fold_name(patient.patient_name), patient.birth_date
