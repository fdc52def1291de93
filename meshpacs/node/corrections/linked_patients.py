"""`LinkedPatients`: keeps links and rejected matches in line with the notes, and undoes merges.

A merge is a link and a correction of each study. Removing the link gives the studies back, and
giving one of them back removes the link.
"""

from collections.abc import Collection
from functools import partial

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import SECOND
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import RETRY, UNTIL_WOKEN, Worker, logged
from meshpacs.dataset import attributes
from meshpacs.node.audit.access_changes import AccessChanges
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.changed_ids import ChangedIds
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.corrections.patient_corrections import PatientCorrections
from meshpacs.node.corrections.series_moves import describe_patients
from meshpacs.node.corrections.views import CorrectedStudyView, UnlinkedView
from meshpacs.node.decisions.identity_notes import SEX, ConfirmedChange
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.decisions.resolver import Resolver, Subject
from meshpacs.node.patients.match_decisions import MatchDecisions
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import BIRTH_DATE, PERSON_TAGS, patient_in
from meshpacs.node.patients.views import PatientLink, StudyPatient
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.query.query import Query

SEEK_S = Backoff(10.0, 24 * 3600.0)
"""The pauses between searches for the patients of a lost rejected match."""


def changed_values(old: tuple[StudyPatient, str], new: tuple[StudyPatient, str]) -> dict[int, str]:
    """The values that correct a patient and their sex. A name in capitals needs no correction."""
    (before, old_sex) = old
    (after, new_sex) = new
    pairs = {
        attributes.PATIENT_ID: (before.number, after.number),
        attributes.ISSUER_OF_PATIENT_ID: (before.issuer, after.issuer),
        BIRTH_DATE: (before.birth_date, after.birth_date),
        SEX: (old_sex, new_sex),
    }
    if len({patient.patient_name.rstrip("^").casefold() for patient in (before, after)}) > 1:
        pairs[attributes.PATIENT_NAME] = before.patient_name, after.patient_name
    return {tag: value for tag, (former, value) in pairs.items() if former != value}


async def entries_to_check(
    context: NodeContext, numbers: Collection[str]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The accession numbers of the entries with these Patient IDs: all, and those with images."""
    entries = await trio.to_thread.run_sync(entry_files, context.home)
    found = sorted(
        (entry.accession, entry.study_uid) for entry in entries if entry.patient.number in numbers
    )
    here = await context.executor.read(context.archive.study_patients, [uid for _, uid in found])
    return tuple(accession for accession, _ in found), tuple(
        accession for accession, uid in found if uid in here
    )


class LinkedPatients(Component):
    _context: NodeContext
    _patients: Patients
    _matches: MatchDecisions
    _decisions: NodeDecisions
    _corrections: Corrections
    _patient_corrections: PatientCorrections
    _removals: AccessChanges
    _changed_ids: ChangedIds

    def __post_init__(self) -> None:
        self._links = self._patients.links
        self._notes = self._decisions.identities
        self._undoing = trio.Lock()
        self.worker = Worker(
            "rejected_matches", self._restore_rejections, UNTIL_WOKEN, retry_s=SEEK_S
        )
        self._sought: set[PatientLink] = set()

    # ------------------------------------------------------------ taking back

    async def unlink(self, patient_id: PatientId, by: str) -> UnlinkedView:
        """Take back the links of a Patient ID. Raises `LocalFault` if there are none.

        If its patient was merged into another, the earlier merges of third patients into it stay.
        """
        links = self._matches.links_with(patient_id)
        noted = {change.linked_us for change in self._notes.changes()}
        merges = {link for link in links if link.at_us in noted}
        if survivors := {
            merge.second for merge in merges if merge.first.number == patient_id.number
        }:
            links -= {
                merge for merge in merges if survivors.isdisjoint((merge.first, merge.second))
            }
        return await self.take_back(links, by)

    async def take_back(self, links: Collection[PatientLink], by: str) -> UnlinkedView:
        """Remove links or rejections, and give merged studies back to their former patients.

        Raises:
            LocalFault: a study cannot be corrected. The links stay then.
        """
        context = self._context
        times = {link.at_us for link in links}
        numbers = {link.first.number for link in links if link.is_merge}
        here = await context.executor.read(context.archive.patient_studies, numbers)
        async with self._undoing:
            merges = [change for change in self._notes.changes() if change.linked_us in times]
            uids = {merge.study_uid for merge in merges} - {""} | {
                study.study_uid for study in here
            }
            before = await self._context.hooks.sent_results(uids)
            for merge in merges:
                await self._give_back(merge, confirmed=False)
            views = [
                v for merge in merges[::-1] for v in await self._give_back(merge, confirmed=True)
            ]
            removed = await self._matches.take_back(lambda link: link.at_us in times, by)
        with logged("decisions_not_applied"):
            await self._decisions.reconcile(uids)
        after = await self._context.hooks.sent_results(uids)
        back = {view.study_uid for view in views}
        unmerged = {study.study_uid for study in here if not study.former}
        survivors = {link.second.number for link in links if link.is_merge}
        entries, examined = await entries_to_check(context, survivors)
        now = await context.executor.read(context.archive.study_patients, list(back))
        return UnlinkedView(
            removed=removed,
            studies=tuple(sorted(back)),
            taken_along=sum(view.taken_along for view in views),
            studies_to_check=tuple(sorted(uids - back - unmerged)),
            results_withdrawn=after.withdrawals > before.withdrawals,
            entries_to_check=entries,
            entries_examined=examined,
            patients={uid: describe_patients(study.records) for uid, study in now.items()},
        )

    async def _give_back(
        self, merge: ConfirmedChange, *, confirmed: bool
    ) -> list[CorrectedStudyView]:
        """Correct a study to its former patient, unless it is somebody else's by now."""
        context = self._context
        uid = merge.study_uid

        def values_for(record: attributes.Record) -> dict[int, str]:
            present = patient_in(record)
            present = replace(present, issuer=present.issuer or merge.new.issuer)
            is_merged = present.patient_id != merge.old.patient_id
            if not (is_merged and self._decisions.is_same(present, merge.new)):
                return {}
            return changed_values((present, merge.new_sex), (merge.old, merge.old_sex))

        if not await context.executor.read(context.archive.study_entries, uid):
            if confirmed and await self._corrections.amend_absent(uid, values_for):
                return [
                    CorrectedStudyView(
                        study_uid=uid, study_date="", description="", images=0, differences=()
                    )
                ]
            return []
        correct = partial(self._patient_corrections.correct, confirmed=confirmed, is_merge=True)
        changed: list[CorrectedStudyView] = []
        for person in await self._patients.people_in(uid):
            if values := values_for(person.study.record):
                changed += (await correct(uid, str(person.patient.patient_id), values)).studies
        return changed

    # ------------------------------------------------------------ following decisions

    async def reconcile(self, resolver: Resolver) -> None:
        """Follow corrections, undos, restores and erasures. Other stores rely on the result."""
        links = self._links
        notes = self._notes
        run = trio.to_thread.run_sync
        if notes.changes():
            await self._removals.sign_pending()  # the node may have stopped just after an unlink
        if not self._undoing.locked():  # the next study's correction still needs the link
            await notes.end(await run(self._taken_back))
        if gone := await run(self._removed):
            await self._matches.take_back(gone.__contains__, "")
        merges = [link for change in notes.changes() if (link := change.link)]
        await self._matches.restore(self._lost(merges), same=True)
        rows = [
            (link, Subject("", patient, link.at_us / SECOND))
            for link in (*links.all(), *links.rejected())
            for patient in link.patients or ()
            if patient.patient_name or patient.birth_date
        ]
        if erased := await resolver.resolve(rows):
            await self._matches.remove_names(erased)
        await notes.sign_rejections(links.rejected())
        present = await self._context.executor.read(self._changed_ids.present_decisions)
        await self._matches.follow(present)
        if new := set(self._lost(notes.rejections())) - self._sought:
            self._sought |= new
            self.worker.wake()

    def _is_removed(self, decision: PatientLink) -> bool:
        credential = decision.credential
        return credential in self._links.removed or self._removals.is_removed(credential)

    def _taken_back(self) -> set[ConfirmedChange]:
        """The changes that have lost their link, or one of their studies."""
        changes = self._notes.changes()
        times = {
            change.linked_us or change.at_us
            for change in changes
            if (change.link and self._is_removed(change.link)) or self._notes.is_undone(change)
        }
        return {change for change in changes if (change.linked_us or change.at_us) in times}

    def _removed(self) -> set[PatientLink]:
        """The decisions in the file that a note has ended."""
        ended = {change.linked_us for change in self._notes.changes(ended=True) if change.link}
        stored = *self._links.all(), *self._links.rejected()
        return {link for link in stored if link.at_us in ended or self._is_removed(link)}

    def _lost(self, noted: Collection[PatientLink]) -> list[PatientLink]:
        """The decisions that the file lacks, although nobody has removed them."""
        stored = {link.at_us for link in (*self._links.all(), *self._links.rejected())}
        return [link for link in noted if link.at_us not in stored and not self._is_removed(link)]

    async def _restore_rejections(self) -> object:
        """Reject lost matches again, once their studies are found: only these have the names."""
        for rejection in self._lost(self._notes.rejections()):
            one, other = [await self._unmasked(patient) for patient in rejection.patients or ()]
            if one and other:
                await self._removals.sign_pending()
                named = replace(rejection, patients=(one, other))
                await self._matches.restore(self._lost([named]), same=False)
        return RETRY if self._lost(self._notes.rejections()) else None

    async def _unmasked(self, masked: StudyPatient) -> StudyPatient | None:
        tag = attributes.PATIENT_ID if masked.number else attributes.STUDY_INSTANCE_UID
        returns = tuple(sorted({*PERSON_TAGS, attributes.STUDY_INSTANCE_UID}))
        keys = ((tag, (masked.number or masked.study_uid,)),)
        query = Query(attributes.Level.STUDY, keys, returns, named=())
        for local_only in (True, False):
            for study in (await self._patients.search(query, local_only=local_only)).matches:
                patient = patient_in(study.record)
                if self._notes.masked(patient) == masked:
                    return patient
        return None
