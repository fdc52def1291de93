"""`MatchDecisions`: staff confirm or reject that two Patient IDs are of one person."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from pathlib import Path

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId, parse_patient_id
from meshpacs.common.structs import Component, replace
from meshpacs.node.patients.patient_links import NewDecision
from meshpacs.node.patients.patients import InUse, Patients, patient_views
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
    StudyPatient,
)
from meshpacs.query.merge import Match
from meshpacs.query.same_person import Ids, alike_names, compare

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
                if compare(one.patient, other.patient, Ids.LINKED).is_consistent
            ]
        if len(pairs) != 1:
            raise LocalFault(
                "Several patients have one of these Patient IDs.",
                "Name a study of each: `meshpacs patient confirm STUDY_UID OTHER_UID`.",
            )
        if confirmed:
            uids = study_uid_of(ours[0]), study_uid_of(theirs[0])
            await self.keep_decision(
                pairs[0][0].patient, pairs[0][1].patient, by, same=True, study_uids=uids
            )
        return LinkView(pairs[0], linked=confirmed)

    async def patient_for(self, known: PatientId, arriving: StudyPatient) -> Match:
        """A study or worklist entry of the patient to whom staff want to give arriving images.

        Raises:
            LocalFault: nobody has the ID, or it is not clear who of several people is meant.
        """
        exact = self._patients.with_issuer(known)
        found: list[Match] = []
        with suppress(LocalFault):  # the patient may only be scheduled
            found += await self._patients.with_exact_id(exact)
        for entry in await self._patients.scheduled():
            scheduled = patient_id_in(entry.record)
            if known in (scheduled, replace(scheduled, issuer="")):
                found.append(entry)
        if not found:
            raise LocalFault(
                "No patient has the Patient ID {id}.", "Check it, and type it again."
            ).format(id=known)
        meant = [view.patient for view in patient_views(found, self.links)]
        if len({replace(one, issuer="") for one in meant}) > 1:
            same = [one for one in meant if compare(one, arriving, Ids.LINKED).is_consistent]
            meant = same or [one for one in meant if alike_names(one, arriving)]
        if len({replace(one, issuer="") for one in meant}) != 1:
            raise LocalFault(
                "Several patients have one of these Patient IDs.",
                "Name a study of each: `meshpacs patient confirm STUDY_UID OTHER_UID`.",
            )
        return next(match for match in found if patient_in(match.record) == meant[0])

    def check_not_linked(self, arriving: StudyPatient) -> None:
        """Refuse the foreign ID of arriving images if staff have linked it for somebody else.

        Two institutions may have one name. Restrictions follow a link by its IDs alone, so both
        people would be covered.
        """
        ends = (end for link in self.links.all() for end in link.patients or ())
        bearers = [end for end in ends if end.number and end.patient_id == arriving.patient_id]
        if bearers and all(compare(bearer, arriving).is_other for bearer in bearers):
            raise InUse(
                "Here, {id} is already the Patient ID of another person.",
                "Enter an issuer that tells the two apart, such as the clinic's name and town.",
            ).format(id=arriving.patient_id)

    async def link_arriving(self, known: Match, arriving: StudyPatient, by: str) -> None:
        """Link a patient whose images are not stored yet with the one from `patient_for`.

        So the known patient's restriction, opt-out and consent apply from the first image on.

        Raises:
            LocalFault: the link would join two patients of one clinic, or contradicts a decision.
        """
        patient = patient_in(known.record)
        hers = self.links.linked_ids(patient.patient_id)
        theirs = self.links.linked_ids(arriving.patient_id)[1:] if arriving.number else ()
        issuers = {patient_id.issuer for patient_id in hers}
        if other := next((i for i in theirs if i.issuer in issuers and i not in hers), None):
            raise LocalFault(
                "{id} is already linked with another patient, who has the Patient ID {other}.",
                "If that link is wrong, remove it on that patient's page. Otherwise enter another "
                "issuer.",
            ).format(id=arriving.patient_id, other=other)
        if not self.links.between(patient, arriving):
            uids = tuple(filter(None, (study_uid_of(known), arriving.study_uid)))
            keep = self.keep_decision if study_uid_of(known) else self._keep_for_scheduled
            await keep(patient, arriving, by, same=True, study_uids=uids)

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
        other = (await self._patients.person_of(other_uid)).patient
        patient = patient_in(scheduled.record)
        await self._keep_for_scheduled(patient, other, by, same=same, study_uids=(other_uid,))

    async def _keep_for_scheduled(
        self,
        one: StudyPatient,
        other: StudyPatient,
        by: str,
        *,
        same: bool,
        study_uids: tuple[str, ...],
    ) -> None:
        own_id = self._patients.with_issuer(parse_patient_id(one.number))
        keep = partial(self.keep_decision, other=other, by=by, same=same, study_uids=study_uids)
        await keep(one)
        if one.issuer not in (own_id.issuer, *self._patients.issuers().values()):
            # The modality may drop the practice software's issuer; see `scheduled_person`.
            await keep(replace(one, issuer=own_id.issuer))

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
