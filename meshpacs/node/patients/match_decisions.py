"""`MatchDecisions`: staff confirm or reject that two Patient IDs are of one person."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import product
from pathlib import Path

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId, parse_patient_id
from meshpacs.common.structs import Component, replace
from meshpacs.node.patients.patient_links import NewDecision
from meshpacs.node.patients.patients import Patients, patient_views
from meshpacs.node.patients.person import (
    are_identical,
    is_meant,
    patient_id_in,
    patient_in,
    study_uid_of,
)
from meshpacs.node.patients.views import (
    LinkView,
    MatchView,
    PatientLink,
    PatientView,
    StudyPatient,
)
from meshpacs.query.merge import Match
from meshpacs.query.same_person import Ids, compare

DECISIONS = {
    True: "confirmed the match with",
    False: "rejected the match with",
    None: "took back the decision about the match with",
}
"""The audit log's text for each decision."""


class MatchDecisions(Component):
    """Checks and audits each decision; `PatientLinks` stores it."""

    _patients: Patients

    def __post_init__(self) -> None:
        self.links = self._patients.links
        self._changing = trio.Lock()

    async def link(
        self, first: PatientId, second: PatientId, by: str, *, confirmed: bool
    ) -> LinkView:
        """Link two Patient IDs of one person; unless confirmed, only return their patients.

        An ID without issuer is this clinic's.

        Raises:
            LocalFault: no study has one of the IDs, one has no issuer, or it is not clear who of
                several people with one ID is meant.
        """
        if self._patients.with_issuer(first) == self._patients.with_issuer(second):
            raise LocalFault("These are the same Patient IDs.", "Name two different ones.")
        ours = await self._patients.with_exact_id(first)
        theirs = await self._patients.with_exact_id(second)
        pairs = list(product(patient_views(ours, self.links), patient_views(theirs, self.links)))
        if len(pairs) > 1:
            pairs = [
                (one, other)
                for one, other in pairs
                if compare(_described(one), _described(other), Ids.LINKED).is_consistent
            ]
        if len(pairs) != 1:
            raise LocalFault(
                "Several patients have one of these Patient IDs.",
                "Name a study of each: `meshpacs patient confirm STUDY_UID OTHER_UID`.",
            )
        if confirmed:
            uids = study_uid_of(ours[0]), study_uid_of(theirs[0])
            await self.keep_decision(
                _described(pairs[0][0]), _described(pairs[0][1]), by, same=True, study_uids=uids
            )
        return LinkView(pairs[0], linked=confirmed)

    async def link_arriving(self, known: PatientId, arriving: StudyPatient, by: str) -> None:
        """Link a patient whose images are not stored yet with a known one of a similar name.

        So the known patient's restriction, opt-out and consent apply from the first image on.

        Raises:
            LocalFault: no study has the known ID, none of its patients or several may be meant, or
                the link contradicts another decision.
        """
        studies = await self._patients.with_exact_id(known)
        meant = list(map(_described, patient_views(studies, self.links)))
        if len(meant) > 1:
            meant = [one for one in meant if compare(one, arriving, Ids.LINKED).is_consistent]
        if len(meant) != 1:
            raise LocalFault(
                "Several patients have one of these Patient IDs.",
                "Name a study of each: `meshpacs patient confirm STUDY_UID OTHER_UID`.",
            )
        if not self.links.between(meant[0], arriving):
            uids = (
                study_uid_of(match) for match in studies if patient_in(match.record) == meant[0]
            )
            await self.keep_decision(meant[0], arriving, by, same=True, study_uids=(next(uids),))

    async def decide(
        self, study_uid: str, other_uid: str, by: str, *, same: bool | None
    ) -> MatchView:
        """Confirm or reject that two studies are of the same person; None withdraws the decision.

        It applies to all studies of both patients, at this clinic only.

        Raises:
            LocalFault: this clinic has no issuer, or both studies have the same patient data.
            NoHolderFound: as for `person_of`.
        """
        self._patients.with_issuer(PatientId("", ""))
        one, other = (await self._patients.match(study_uid, other_uid)).patients
        if are_identical(one, other) and same is False:
            raise LocalFault(
                "Both studies have the same Patient ID, name and birth date.",
                "If one is another person's, correct its patient.",
            )
        was_linked = self.links.between(one, other) is True
        await self.keep_decision(one, other, by, same=same, study_uids=(study_uid, other_uid))
        return replace(await self._patients.match(study_uid, other_uid), was_linked=was_linked)

    async def decide_scheduled(
        self, scheduled: Match, other_uid: str, by: str, *, same: bool
    ) -> None:
        """Like `decide`, for the patient of a worklist entry, who need not have a study yet."""
        own_id = self._patients.with_issuer(
            parse_patient_id(patient_id_in(scheduled.record).number)
        )
        patient = patient_in(scheduled.record)
        other = (await self._patients.person_of(other_uid)).patient
        keep = partial(self.keep_decision, other=other, by=by, same=same, study_uids=(other_uid,))
        await keep(patient)
        if patient.issuer not in (own_id.issuer, *self._patients.issuers().values()):
            # The modality may drop the practice software's issuer; see `scheduled_person`.
            await keep(replace(patient, issuer=own_id.issuer))

    async def undo_rejection(self, scheduled: Match, other_uid: str, by: str) -> None:
        """Take back what says that a study is not a scheduled patient's, under any linked ID."""
        person = self._patients.scheduled_person(scheduled)
        other = (await self._patients.person_of(other_uid)).patient
        times = {
            rejection.at_us
            for patient in (person.patient, *person.linked)
            for rejection, ours, theirs in self.links.rejections_of(patient)
            if is_meant(other, theirs, ours)
        }
        await self.take_back(lambda decision: decision.at_us in times, by)

    async def keep_decision(
        self,
        one: StudyPatient,
        other: StudyPatient,
        by: str,
        *,
        same: bool | None,
        is_merge: bool = False,
        study_uids: tuple[str, ...] = (),
    ) -> None:
        decide = partial(
            self.links.decide,
            one,
            other,
            by,
            same=same,
            is_merge=is_merge,
            study_uids=study_uids,
        )
        async with self._changing:
            await trio.to_thread.run_sync(decide)
        self._note(one.patient_id, other.patient_id, DECISIONS[same])
        log.info("patient_numbers_linked" if same else "patient_numbers_unlinked", by=by)

    async def add_decisions(self, decisions: Sequence[NewDecision]) -> list[LocalFault | None]:
        """Make the decisions that are new. Returns for each why it is refused, if it is."""
        async with self._changing:
            results = await trio.to_thread.run_sync(self.links.add_new, decisions)
        for decision, result in zip(decisions, results, strict=True):
            if result is True:
                self._note(
                    decision.one.patient_id, decision.other.patient_id, DECISIONS[decision.same]
                )
        return [result if isinstance(result, LocalFault) else None for result in results]

    def links_with(self, patient_id: PatientId) -> set[PatientLink]:
        """The links of a Patient ID.

        Raises:
            LocalFault: there are none.
        """
        patient_id = self._patients.with_issuer(patient_id)
        links = {link for link in self.links.all() if patient_id in (link.first, link.second)}
        if not links:
            what = "{id} is linked with no other Patient ID."
            raise LocalFault(what, "`meshpacs patient links` shows all.").format(id=patient_id)
        return links

    async def restore(self, decisions: Collection[PatientLink], *, same: bool) -> None:
        """Add the links or rejections that a restore has lost."""
        if decisions:
            async with self._changing:
                await trio.to_thread.run_sync(partial(self.links.restore, decisions, same=same))

    async def follow(self, present: Mapping[PatientLink, Iterable[PatientLink]]) -> None:
        """Move decisions to their patients' present IDs; see `PatientLinks.follow`."""
        if present:
            async with self._changing:
                await trio.to_thread.run_sync(self.links.follow, present)

    async def take_back(self, is_wanted: Callable[[PatientLink], bool], by: str) -> int:
        """Remove some links and rejections, and return their number."""
        async with self._changing:
            removed = await trio.to_thread.run_sync(self.links.remove, is_wanted)
        for link in removed:
            self._note(link.first, link.second, DECISIONS[None])
            log.info("patient_numbers_unlinked", by=by)
        return len(removed)

    async def remove_names(self, decisions: Collection[PatientLink]) -> None:
        """Remove the names and birth dates from decisions about an erased patient."""
        async with self._changing:
            await trio.to_thread.run_sync(self.links.remove_names, decisions)
        for decision in decisions:
            self._note(decision.first, decision.second, "an erasure ended the decision about")

    async def adopt(
        self, file: Path, is_removed: Callable[[str], bool], erased: Collection[str]
    ) -> None:
        """Take over the decisions in an old home's file; see `PatientLinks.adopt`."""
        async with self._changing:
            await trio.to_thread.run_sync(self.links.adopt, file, is_removed, erased)

    def _note(self, one: PatientId, other: PatientId, what: str) -> None:
        for patient, compared in dict.fromkeys(((one, other), (other, one))):
            self._patients.audit(patient, f"{what} {compared}".strip())


def _described(view: PatientView) -> StudyPatient:
    return StudyPatient(view.number, view.issuer, view.patient_name, view.birth_date)
