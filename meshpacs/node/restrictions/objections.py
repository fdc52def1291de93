"""`Objections`: makes a patient's objection permanent, and tells the holders (PROTOCOL 11.8).

The table decides what this node does. Signed notes are derived from it: one about the patient,
which returns after a restore, and one about each study, which binds its holders and a successor.
"""

from collections.abc import Callable, Collection, Mapping
from math import inf
from typing import ClassVar

import msgspec
import trio

from meshpacs.common.acting_user import acting_user
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker, logged
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.restrictions.copy_search import CopySearch, FoundCopies
from meshpacs.node.restrictions.covered_studies import RELEASED, CoveredStudies
from meshpacs.node.restrictions.patient_notes import PatientNotes
from meshpacs.node.restrictions.patient_studies import Coverage, NotedStudy, PatientStudies
from meshpacs.node.restrictions.table import (
    ISSUERS,
    DecisionTable,
    Objection,
    ObjectionList,
    Purpose,
)
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.query.same_person import Demographics

POLL_S = 10.0
"""Seconds between two checks for studies that need a note. They are withheld even without one."""

BACK_S = 1.0
"""Poll interval in seconds for the return of a member that missed a search for copies."""

SEARCH_AGAIN_S = 600.0
"""Seconds until an online member that has not answered is asked for copies again."""

PATIENTS_A_SECOND = 200
"""The number of objections that adds one second to `POLL_S`.

The pause grows because every check looks for the studies of all objecting patients.
"""


class Objections(Component):
    """The part that restrictions and opt-outs share."""

    PURPOSE: ClassVar[Purpose]
    STUDY_ACT: ClassVar[Act]
    PATIENT_ACT: ClassVar[Act]
    WORKERS: ClassVar[tuple[str, str]]
    AUDITED: ClassVar[str]

    _context: NodeContext
    _table: DecisionTable
    resolver: PatientStudies
    _studies: CoveredStudies
    _exchange: NoteExchange
    _audit: AuditLog
    _ownership: Ownership
    _copy_search: CopySearch

    def __post_init__(self) -> None:
        context = self._context
        self._store = store = self._exchange.store
        self._patient_notes = PatientNotes(context, store, self.PATIENT_ACT)
        self._searched = f"searched for {self.PURPOSE}"
        """The key of the stored fact with the Patient IDs that all members were searched for."""
        self._told: set[str] = set()
        self._publishing = trio.Lock()
        self._unheard: dict[str, set[NodeId]] = {}
        """By Patient ID, the members that have not answered a search for it."""
        self._searched_s: dict[NodeId, float] = {}
        """When each member in `_unheard` was last asked, in trio's clock."""
        self._search_s = -inf
        """When copies are searched for next, unless a member returns before."""
        self.workers = (
            Worker(self.WORKERS[0], self._keep_up, POLL_S),
            Worker(self.WORKERS[1], self._search_when_due, min(BACK_S, POLL_S)),
        )

    @property
    def _now(self) -> ObjectionList:
        return self._table.objections[self.PURPOSE]

    def entries(self) -> tuple[Objection, ...]:
        return self._now.patients

    def read(self) -> Coverage:
        """The covered Patient IDs and studies. For worker threads."""
        return self._studies.read()

    def studies(self) -> Mapping[str, PatientId]:
        """This clinic's covered studies, including those that are not here. For worker threads."""
        return self.read().studies

    async def coverage(self) -> Coverage:
        return await self._studies.coverage()

    async def covering(self, patient_id: PatientId) -> list[Objection]:
        """The objections that cover a Patient ID, which is this clinic's if it has no issuer."""
        patient_id = self.resolver.with_issuer(patient_id, self._context.node)
        patients = (await self.coverage()).covering(patient_id)
        return [entry for entry in self.entries() if entry.patient in patients] if patients else []

    async def preview(self, patient: PatientId) -> Collection[str]:
        """The studies here that an objection of this patient would cover."""
        return (await self._context.executor.read(self._studies.of, [patient])).studies.keys()

    async def left_by(
        self, study_uid: str, new_id: PatientId, corrected: Demographics
    ) -> set[PatientId]:
        """The objections that a study leaves if it is corrected to this ID and patient."""
        coverage = await self.coverage()

        def is_left(patient: PatientId) -> bool:
            bearers = coverage.bearers.get(patient, [])
            history = [
                study
                for study in (*bearers, *coverage.former.get(study_uid, ()))
                if study.study_uid == study_uid and patient in coverage.covering(study.patient)
            ]
            return bool(history) and all(
                self.resolver.is_another_person([corrected], former, bearers) for former in history
            )

        covering = set(coverage.patients.get(study_uid, ())).difference(coverage.covering(new_id))
        return set(filter(is_left, covering))

    # ------------------------------------------------------------ changes

    async def add(self, patients: Collection[PatientId], *, is_withdrawal: bool = False) -> None:
        """Enter objections, and sign their notes. A worker searches for further copies."""
        async with self._publishing:
            by = acting_user().name
            at_us = self._patient_notes.new_time()
            entries = [Objection(patient, by, at_us, is_withdrawal) for patient in sorted(patients)]
            await self._change(lambda now: now.adding(entries))
            for entry in entries:
                self._audit.note(Event.CHANGED, patient=entry.patient, detail=self.AUDITED)
            await self._publish()

    async def search(self, patient: PatientId, study_uids: Collection[str] = ()) -> FoundCopies:
        """Cover a patient's studies that only other members have, sooner than the worker."""
        for number in (numbers := (await self.coverage()).numbers(patient)):
            self._unheard.pop(number, None)
        return await self._search(numbers, study_uids)

    async def _change(self, change: Callable[[ObjectionList], ObjectionList]) -> None:
        await trio.to_thread.run_sync(self._table.change, self.PURPOSE, change)

    async def _end(self, patient: PatientId, coverage: Coverage) -> None:
        """End an objection. Needs `_publishing`.

        Former members' notes and the patient's note are ended before the table changes. In the
        other order, a crash in between would let `_publish` enter the objection again.
        """
        for noted in coverage.notes:
            if noted.patient == patient and noted.signed.note.by != self._context.node:
                await self._store.write(Act.END, noted.signed.digest)
        await self._patient_notes.end(patient)
        searched = self._table.fact(self._searched) - coverage.numbers(patient)
        await trio.to_thread.run_sync(self._table.set_fact, self._searched, searched)
        await self._change(
            lambda now: now.ending(entry for entry in now.patients if entry.patient == patient)
        )
        await self._note_changed(
            [u for u, patients in coverage.patients.items() if patient in patients]
        )
        await self._publish(lifting=patient)

    async def _release(self, patient: PatientId) -> set[str]:
        """End the notes of a patient's studies that are covered only under another ID."""
        coverage = await self.coverage()
        owned = await self._context.executor.read(lambda: self.resolver.owned([patient.number]))
        studies = {
            study.study_uid
            for study in owned
            if not study.former and patient.issuer in ("", study.patient.issuer)
            if study.study_uid in coverage.studies and study.study_uid not in coverage.by_present_id
        }
        for noted in coverage.notes:
            if noted.study_uid in studies:
                await self._store.write(Act.END, noted.signed.digest, reason=RELEASED)
        self._studies.refresh({})
        await self._note_changed(studies)
        return studies

    # ------------------------------------------------------------ notes

    async def _search_when_due(self) -> None:
        is_back = self._unheard and self._back() & set().union(*self._unheard.values())
        if is_back or trio.current_time() >= self._search_s:
            await self._search_again()
            self._search_s = trio.current_time() + self._pause_s

    @property
    def _pause_s(self) -> float:
        return POLL_S + len(self.entries()) // PATIENTS_A_SECOND

    async def _keep_up(self) -> float:
        await self.catch_up()
        return self._pause_s

    async def catch_up(self) -> None:
        """Reconcile the table with the notes now."""
        async with self._publishing:
            await self._publish()

    async def apply_new(self) -> None:
        with logged("restrictions_not_published"):
            await self.catch_up()

    async def _publish(self, lifting: PatientId | None = None) -> None:
        """Reconcile the table with the signed notes. Needs `_publishing`.

        Invariant: a study that stays covered never loses its last open note, or the holders
        would show their hidden copies again. Hence the order:

        1. The table takes over what the notes say, as it may be from an older backup.
        2. Missing notes are signed, also for studies that another patient's objection covers.
        3. The notes of lifted patients are ended, but only while this node has all notes, or if a
           user is `lifting` that patient right now. So are those of studies that were corrected
           away, as `RELEASED`.

        Each step follows from the table and the notes, so a later call completes a crashed one.
        """
        store = self._store
        node = self._context.node
        await trio.to_thread.run_sync(self._apply_patient_notes)
        noted = (signed.note.about for signed in store.table.notes.all(self.STUDY_ACT))
        named = await store.call(store.table.study_uids, noted)
        self._studies.refresh(named)
        await self._object_again(await self.coverage())
        if self._ownership.owner_of(node) != node:
            return  # its successor decides
        if await self._patient_notes.sign(self.entries()):
            self._exchange.contact()
        coverage = await self.coverage()
        lifted = self._now.lifted
        own = [noted for noted in coverage.notes if noted.signed.note.by == node]
        for own_note in own:
            if own_note.signed.note.about not in named:
                await store.name_study(own_note.study_uid)
        is_current = self._exchange.is_current
        over = [
            noted
            for noted in own
            if noted.patient in lifted and (is_current or noted.patient == lifting)
        ]
        released = coverage.corrected_away if is_current else set()
        over += released.difference(over)
        wanted = await self._studies_to_note(coverage, ending=over)
        await self._sign(wanted, coverage)
        # After a restore these studies already have notes, but replication does not know it.
        if untold := wanted.keys() - self._told:
            await self._note_changed(untold)
            await self._announce(sorted(untold))
        self._told = set(wanted)
        if over:
            # First, or a crash after ending the notes would leave replication uninformed.
            await self._note_changed([noted.study_uid for noted in over])
            for ended in over:
                reason = RELEASED if ended in released else ""
                await store.write(Act.END, ended.signed.digest, reason=reason)
            log.info("restrictions_ended", purpose=self.PURPOSE.value, studies=len(over))
            self._studies.refresh({})
            self._exchange.contact()

    def _apply_patient_notes(self) -> None:
        issuers = {self._context.config.config.issuer, *self._patient_notes.issuers()}
        self._table.set_fact(ISSUERS, issuers - {""}, add=True)
        self._table.change(self.PURPOSE, self._patient_notes.applied_to)

    async def _studies_to_note(
        self, coverage: Coverage, ending: Collection[NotedStudy]
    ) -> dict[str, PatientId]:
        """The studies that still need a note once the `ending` notes are gone, with a patient.

        A study that is not in this archive is known only by its note. It stays covered if the
        note's patient is covered under another ID of the same person.
        """
        wanted = dict(coverage.studies)
        if not ending:
            return wanted
        context = self._context
        uids = [noted.study_uid for noted in ending]
        absent = await context.executor.read(context.archive.absent_studies, uids)
        for noted in ending:
            if noted.study_uid in absent:
                patient_id = self.resolver.with_issuer(noted.patient, context.node)
                for patient in coverage.covering(patient_id):
                    wanted.setdefault(noted.study_uid, patient)
        return wanted

    async def _sign(self, studies: Mapping[str, PatientId], coverage: Coverage) -> None:
        """Sign a note for each given study that has none. Needs `_publishing`."""
        store = self._store
        lifted = self._now.lifted
        signed = {
            noted.study_uid
            for noted in coverage.notes
            if noted.signed.note.by == self._context.node and noted.patient not in lifted
            if noted not in coverage.corrected_away
        }
        signed -= await self._outdated(signed)
        if not (added := [uid for uid in studies if uid not in signed]):
            return
        await self._note_changed(added)
        count = 0
        for uid in added:
            sealed = await self._exchange.sealing.seal(uid, msgspec.json.encode(studies[uid]))
            if not await self._write_note(uid, sealed):
                break
            self._studies.refresh({store.digest(uid): uid})
            count += 1
        if count:
            log.info("restrictions_signed", purpose=self.PURPOSE.value, studies=count)
            await self._announce(added)
            self._exchange.contact()

    async def _write_note(self, study_uid: str, sealed: bytes) -> bool:
        """Sign the note about a study; False if there is no room for it."""
        raise NotImplementedError

    async def _outdated(self, _noted: set[str]) -> set[str]:
        """The studies that need another note."""
        return set()

    async def _note_changed(self, study_uids: Collection[str]) -> None:
        """Called before and after the objections to these studies change."""

    async def _announce(self, study_uids: list[str]) -> None:
        """Called when these studies have become covered."""

    async def _object_again(self, coverage: Coverage) -> None:
        """Add the patients who are named in notes about studies, but missing from the table.

        This happens if the notes are a former member's, or the table is from an older backup.
        """
        context = self._context
        now = self._now
        known = {entry.patient for entry in now.patients}
        lifted = now.lifted
        added = []
        for noted in coverage.notes:
            note = noted.signed.note
            if noted.patient in known or (note.by == context.node and noted.patient in lifted):
                continue
            is_own = note.by == context.node
            at_us = note.at_s * SECOND if is_own else self._patient_notes.new_time()
            added.append(Objection(noted.patient, context.name_of(note.by), at_us))
            known.add(noted.patient)
        if added:
            await self._change(lambda now: now.adding(added))
            log.warning(
                "patients_restricted_again", purpose=self.PURPOSE.value, patients=len(added)
            )

    # ------------------------------------------------------------ studies that are not here

    async def _search(
        self, numbers: Collection[str], study_uids: Collection[str] = ()
    ) -> FoundCopies:
        """Cover the studies that only other members have, and note who has not answered."""
        began_s = trio.current_time()
        found = await self._copy_search.find(sorted(numbers), sorted(study_uids))
        async with self._publishing:
            coverage = await self.coverage()
            studies = {
                uid: patient
                for uid, patient_id, origin in found.studies
                for patient in coverage.covering(self.resolver.with_issuer(patient_id, origin))
            }
            archive = self._context.archive
            absent = await self._context.executor.read(archive.absent_studies, studies)
            await self._sign({uid: studies[uid] for uid in absent}, coverage)
            for number in coverage.ids.keys() & numbers:
                self._unheard[number] = self._unheard.get(number, found.unheard) & found.unheard
            done = [number for number, nodes in self._unheard.items() if not nodes]
            searched = self._table.fact(self._searched).difference(self._unheard).union(done)
            await trio.to_thread.run_sync(self._table.set_fact, self._searched, searched)
            for number in done:  # an objection may have ended meanwhile
                self._unheard.pop(number, None)
        self._searched_s |= dict.fromkeys(found.unheard, began_s)
        return found

    async def _search_again(self) -> None:
        """Search for copies under new Patient IDs, and at members that missed a search."""
        ids = (await self.coverage()).ids
        self._unheard = {number: nodes for number, nodes in self._unheard.items() if number in ids}
        back = self._back()
        numbers = ids.keys() - self._table.fact(self._searched)
        if due := [number for number in numbers if back & self._unheard.get(number, back)]:
            await self._search(due)

    def _back(self) -> set[NodeId]:
        """The connected members, except those that recently failed to answer on their link."""
        members = self._context.other_archives()
        now_s = trio.current_time()
        return {
            link.peer
            for link in self._context.connections.links()
            if link.peer in members
            and self._searched_s.get(link.peer, -inf) < max(link.ready_s, now_s - SEARCH_AGAIN_S)
        }
