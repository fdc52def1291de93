"""`Exports`: selects the studies of an export, fetches them, and opens them at the gate."""

import hashlib
import secrets
import time
from collections.abc import Collection, Sequence

import trio

from meshpacs.archive.unreadable import is_store_down
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.instances import leaf_count
from meshpacs.common.limits import EXPORT_REVIEW_S, MAX_EXPORT_INSTANCES
from meshpacs.common.patient_id import PatientId, parse_patient_id
from meshpacs.common.structs import Component, replace
from meshpacs.common.tally import NotDone
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, first_text
from meshpacs.deidentification.pseudonyms import KEY_BYTES
from meshpacs.deidentification.views import ReviewView
from meshpacs.features.export.deidentified import DeidentifiedMedium
from meshpacs.features.export.medium import Medium, SelectedStudy
from meshpacs.features.reports.reports import Reports
from meshpacs.features.research.reviews import reviews
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import Gate, LinkVisitor, LocalUser, Recipient, noted_as
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.timeline import find_timeline
from meshpacs.node.restrictions.recipients import Recipients
from meshpacs.query.query import Query, Status
from meshpacs.transcoding.worker_pool import Transcoder

REVIEW = "export-"
"""The name prefix of an export's review."""


class Exports(Component):
    """Prepares exports. Any refusal comes before a byte is written."""

    _context: NodeContext
    _gate: Gate
    _retrievals: Retrievals
    _patients: Patients
    _transcoder: Transcoder
    _reviews: reviews.Reviews
    _recipients: Recipients
    _reports: Reports

    def __post_init__(self) -> None:
        self.archive_lock = trio.Lock()
        """Held by the running `ArchiveExport`."""

    async def for_patient(self, study_uids: Sequence[str], patient_id: str = "") -> Medium:
        """Export some studies of one patient, or all with a Patient ID, from any clinic.

        Raises:
            LocalFault: the studies are of several patients, or there are none or too many.
            Unavailable: one cannot be fetched.
        """
        missing, unheard = await self._fetch(study_uids, patient_id)
        with noted_as("for the patient"):
            selected = [await self._open(LocalUser(), uid, (), missing[uid]) for uid in missing]
        selected = [
            replace(
                await self._context.executor.read(_readable, study),
                unheard=await self._reports.update_copy(study.study.uid),
                lost_reports=await self._reports.lost(study.study.uid),
            )
            for study in selected
        ]
        if not any(study.entries for study in selected):
            raise Unavailable("No image of these studies can be read.", "See `meshpacs health`.")
        omitted = await self.count_matching_priors(selected[0].study.uid) if patient_id else 0
        return self._medium(selected, unheard, omitted)

    async def count_matching_priors(self, study_uid: str) -> int:
        """How many priors of a study's patient are shown for reading, but are not exported."""
        if not self._patients.is_matching_on():
            return 0
        return len((await find_timeline(self._patients, study_uid)).matching)

    async def review(self, study_uids: Sequence[str], patient_id: str = "") -> str:
        """Begin the review for a de-identified export, and return its name. See `for_patient`.

        The same studies continue their review, and keep its pseudonym, until it expires.
        """
        missing, _ = await self._fetch(study_uids, patient_id)
        await self._context.executor.read(self._recipients.check_deidentified_export, missing)
        await self.discard_old_reviews()
        name = REVIEW + hashlib.sha256(" ".join(sorted(missing)).encode()).hexdigest()[:16]
        key = secrets.token_bytes(KEY_BYTES)
        if await self._reviews.role(name):
            key, _ = await self._reviews.subjects(name)
        subjects = [reviews.Subject(uid, PatientId(name, "")) for uid in missing]
        await self._reviews.start(name, key, subjects, LocalUser(), "staff")
        return name

    async def continued_review(self, name: str) -> ReviewView:
        """The review of an export. If its preparation has stopped, that is resumed."""
        view = await self._reviews.view(_own(name))
        if view.fault == reviews.INTERRUPTED:
            key, subjects = await self._reviews.subjects(name)
            await self._reviews.start(name, key, subjects, LocalUser(), "staff")
            return await self._reviews.view(name)
        return view

    async def deidentified(self, name: str) -> DeidentifiedMedium:
        """Export the instances that a review allows to leave.

        Raises:
            LocalFault: there are none.
        """
        view = await self._reviews.view(_own(name))
        if not view.instances:
            raise LocalFault("The review has left out all instances.", "Look at the review again.")
        _, subjects = await self._reviews.subjects(name)
        missing, unheard = await self._fetch([subject.study_uid for subject in subjects])
        await self._context.executor.read(self._recipients.check_deidentified_export, missing)
        return DeidentifiedMedium(
            self._reviews, self._transcoder, name, view, missing, sorted(unheard)
        )

    async def discard_review(self, name: str) -> None:
        """Delete the review of an export, with its key."""
        await self._reviews.discard(_own(name))

    async def discard_old_reviews(self) -> None:
        """Delete the reviews of exports and cases that are unchanged for `EXPORT_REVIEW_S`."""
        for name, changed in (await self._reviews.changed_at()).items():
            is_old = changed < time.time() - EXPORT_REVIEW_S
            if is_old and name.startswith((REVIEW, reviews.CASE_REVIEW)):
                await self._reviews.discard(name)

    async def _fetch(
        self, study_uids: Sequence[str], patient_id: str = ""
    ) -> tuple[dict[str, int], set[str]]:
        """Fetch the studies.

        Returns each one's missing instances, and clinics that may have more.
        """
        if bool(study_uids) == bool(patient_id):
            raise LocalFault("Nothing is selected to export.", "Name studies, or else a patient.")
        unheard: set[str] = set()
        if patient_id:
            study_uids, unheard = await self._studies_of(patient_id)
        else:
            first, *others = [await self._patients.person_of(uid) for uid in study_uids]
            if not all(first.has(other.study) for other in others):
                raise LocalFault(
                    "The studies belong to different patients.",
                    "Export each patient alone, or link the Patient IDs if they are one person's.",
                )
        missing: dict[str, int] = {}
        for study_uid in dict.fromkeys(study_uids):
            async with self._retrievals.fetch(study_uid, or_part=True) as following:
                async for event in following:
                    if isinstance(event, FetchDone):
                        missing[study_uid] = event.missing_total
                        unheard |= {event.names[node] for node in event.may_have_more}
            await self._check_one_patient(study_uid)
        return missing, unheard

    async def for_link(self, study_uid: str, series: Collection[str]) -> Medium:
        """Export a study as this archive has it, or some series, for the visitor of a link."""
        unheard = await self._reports.update_copy(study_uid)
        with noted_as("downloaded by a link"):
            selected = await self._open(LinkVisitor(), study_uid, series)
        lost = await self._reports.lost(study_uid)
        return self._medium([replace(selected, unheard=unheard, lost_reports=lost)], ())

    async def _studies_of(self, patient_id: str) -> tuple[list[str], set[str]]:
        """The studies of a patient, and the clinics that may have more."""
        person = await self._patients.person_with(parse_patient_id(patient_id), names_patient=True)
        found = await self._patients.studies(person, names_patient=True)
        names = self._context.names()
        asked = () if found.report is None else found.report.asked
        lacking = (m for m in asked if m.status is not Status.ANSWERED and not m.is_covered)
        unheard = {names[member.node] for member in lacking}
        unheard.update(map(self._context.name_of, found.withholding))
        matches = (person.study, *found.matches)
        return [first_text(match.record, STUDY_INSTANCE_UID) for match in matches], unheard

    async def _check_one_patient(self, study_uid: str) -> None:
        """Refuse a study of several patients, which shows only after fetching from all clinics."""
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),))
        found = (await self._patients.search(query, local_only=True)).matches
        if any(self._patients.is_mixed(match.patients) for match in found):
            raise LocalFault(
                "The study has images of two patients.",
                "Export the other studies, or first correct {uid}.",
            ).format(uid=study_uid)

    async def _open(
        self, to: Recipient, study_uid: str, series: Collection[str], missing: int = 0
    ) -> SelectedStudy:
        study = await self._gate.open(to, study_uid, Event.EXPORTED, or_part=True)
        study.find_issuers = self._retrievals.find_issuers
        await study.leave_out_originals()
        entries = await self._context.executor.read(study.entries)
        entries = tuple(entry for entry in entries if not series or entry.series_uid in series)
        if not entries:
            raise Unavailable("A study is no longer in the archive.", "Search for it again.")
        return SelectedStudy(study, entries, missing)

    def _medium(
        self, selected: Sequence[SelectedStudy], unheard: Collection[str], matching_priors: int = 0
    ) -> Medium:
        count = sum(len(study.entries) for study in selected)
        if count > MAX_EXPORT_INSTANCES:
            raise LocalFault(
                "The studies have {count} instances, and an export has at most {limit}.",
                "Export fewer studies at a time.",
            ).format(count=count, limit=MAX_EXPORT_INSTANCES)
        renderable = self._transcoder.renderable
        return Medium(self._context, renderable, selected, sorted(unheard), matching_priors)


def _readable(selected: SelectedStudy) -> SelectedStudy:
    """Set the unreadable instances aside in advance.

    Once a file is being sent, it can no longer be left out.
    """
    study = selected.study
    failed = {}
    for entry in selected.entries:
        try:
            for index in range(leaf_count(entry.size_bytes)):
                study.stored_leaf(entry.root, index, entry.transfer_syntax)
        except MeshError as fault:
            if is_store_down(fault):
                raise
            failed[entry] = NotDone(study.uid, str(fault), item=entry.sop_uid)
    entries = tuple(entry for entry in selected.entries if entry not in failed)
    return replace(selected, entries=entries, unreadable=tuple(failed.values()))


def _own(name: str) -> str:
    """Return `name` if it names an export's review. Other features' reviews are not exported."""
    if not name.startswith(REVIEW):
        raise reviews.no_review()
    return name
