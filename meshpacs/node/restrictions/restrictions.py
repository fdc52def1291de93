"""`Restrictions`: keeps the studies of certain patients inside this clinic (PROTOCOL 11.8).

The table of restricted patients decides what other members see of this archive. From it follow
signed notes about the studies, by which others hide and remove their copies.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from math import inf

import msgspec
import trio

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId
from meshpacs.common.problems import Problem
from meshpacs.common.structs import replace
from meshpacs.common.workers import Worker, logged
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.signed_notes.study_notes import ALL_VERSIONS, Act, Erasure, ErasureState
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.mesh_erasure import Erasures
from meshpacs.node.outgoing.gate import AnyOf, Gate, LocalUser, OtherMember, Recipient
from meshpacs.node.ownership.owners import Ownership
from meshpacs.node.patients.identity import may_be, parse_patient_id
from meshpacs.node.patients.linked_patients import PatientLinks
from meshpacs.node.restrictions.copy_search import CopySearch, FoundCopies
from meshpacs.node.restrictions.patient_notes import PatientNotes
from meshpacs.node.restrictions.reports import RestrictionReports
from meshpacs.node.restrictions.restricted_studies import RELEASED, Coverage, RestrictedStudies
from meshpacs.node.restrictions.table import (
    BorrowedStudy,
    OpenedPatient,
    Restricted,
    RestrictedPatient,
    RestrictionTable,
)
from meshpacs.node.restrictions.unreleased import UnreleasedStudies
from meshpacs.node.restrictions.views import RestrictionView
from meshpacs.node.signed_notes.exchange import NoteExchange

LOOK_S = 10.0
"""Seconds between two checks for studies that need a note. They are withheld even before."""

HEARD_S = 5.0
"""Seconds to wait for other members to say that they have hidden their copies."""

BACK_S = 1.0
"""Poll interval in seconds for the return of a member that missed a search for copies."""

SEARCH_AGAIN_S = 600.0
"""Seconds until an online member that has not answered is asked for copies again."""

REASON = "restricted"


class Restrictions:
    """Restricts patients, and knows which studies are withheld from whom."""

    def __init__(
        self,
        context: NodeContext,
        table: RestrictionTable,
        exchange: NoteExchange,
        erasures: Erasures,
        audit: AuditLog,
        gate: Gate,
        ownership: Ownership,
        links: PatientLinks,
        manifests: ManifestStore,
        unreleased: UnreleasedStudies,
    ) -> None:
        self.unreleased = unreleased
        self._context = context
        self._table = table
        self._exchange = exchange
        self._store = store = exchange.store
        self._audit = audit
        self._ownership = ownership
        self._studies = RestrictedStudies(context, table, store, ownership, links)
        self._patient_notes = PatientNotes(context, store)
        self._copy_search = CopySearch(context, manifests, ownership)
        self._reports = RestrictionReports(context, store, ownership, erasures)
        gate.rules.append(self._withheld)
        exchange.on_new({Act.PATIENT, Act.RESTRICT, Act.END, Act.ACCEPT}, self._apply_new)
        self._changing = trio.Lock()
        self._told: set[str] = set()
        self._publishing = trio.Lock()
        """Separate from `_changing`: emergency access must not wait while many notes are signed."""
        self._unheard: dict[str, set[NodeId]] = {}
        """By Patient ID, the members that have not answered a search for it."""
        self._searched_s: dict[NodeId, float] = {}
        """When each member in `_unheard` was last asked, in trio's clock."""
        self._search_s = -inf
        """When copies are searched for next, unless a member returns before."""
        self.workers = (
            Worker("restrictions", self.catch_up, LOOK_S),
            Worker("restricted_copy_search", self._search_when_due, min(BACK_S, LOOK_S)),
        )

    # ------------------------------------------------------------ other members

    async def _withheld(self, to: Recipient) -> Collection[str]:
        """The rule of the gate. Emergency access opens a study for users, and not for copies."""
        if isinstance(to, LocalUser):
            return ()
        now, now_s = self._table.now, self._store.now_s
        node = to.node if isinstance(to, OtherMember) and not to.prefetch else None
        opened = {each.patient for each in now.opened if each.node == node and now_s < each.until_s}
        coverage = await self._coverage()
        withheld = {uid for uid, patient in coverage.studies.items() if patient not in opened}
        borrowed = {each.study_uid for each in now.borrowed}
        return AnyOf(withheld | coverage.unclaimed | borrowed, self.unreleased)

    async def withholds(self, node: NodeId, studies: Collection[str], patient: str) -> bool:
        """Whether this member must hear nothing of one of these studies, or of this patient."""
        withheld = await self._withheld(OtherMember(node))
        if any(uid in withheld for uid in studies):
            return True
        if not patient:
            return False
        patient_id = parse_patient_id(patient)
        ids = (await self._coverage()).ids.get(patient_id.number, ())
        return any(may_be(each, patient_id) for each, _ in ids)

    async def covered(self, patient_ids: Collection[PatientId]) -> set[PatientId]:
        """The given Patient IDs that may belong to a patient who is restricted to this clinic."""
        ids = (await self._coverage()).ids
        return {p for p in patient_ids if any(may_be(e, p) for e, _ in ids.get(p.number, ()))}

    def studies(self) -> Mapping[str, PatientId]:
        """The restricted studies, also those that are not here. For worker threads."""
        return self._studies.read().studies

    def kept_inside(self) -> Collection[str]:
        """The restricted studies, and the unreleased migrated ones. For worker threads."""
        return AnyOf(self.studies(), self.unreleased)

    async def _coverage(self) -> Coverage:
        if self._studies.is_empty:
            return Coverage()
        return await self._context.executor.read(self._studies.read)

    async def check_stays(self, patient: PatientId, new_id: PatientId) -> None:
        """Check that a restricted patient's new Patient ID is restricted, too.

        Raises:
            LocalFault: it is not.
        """
        if not (await self._coverage()).covering(new_id):
            raise LocalFault(
                "The patient {patient} is restricted to this clinic, and {new_id} is not.",
                "If this is the same person, first run `meshpacs restrict {new_id}`. If not, type "
                "the right name and birth date, too.",
            ).format(patient=patient, new_id=new_id)

    # ------------------------------------------------------------ commands

    async def restrict(self, patient_id: str) -> RestrictionView:
        """Keep a patient's studies inside this clinic, also future ones.

        Raises:
            LocalFault: this is no Patient ID, or there are too many.
        """
        stored = await self._as_stored(parse_patient_id(patient_id))
        async with self._publishing:
            before = await self._coverage()
            at_us = self._patient_notes.new_time()
            await self._add([RestrictedPatient(stored, acting_user().name, at_us)])
            self._audit.note(Event.CHANGED, patient=stored, detail="restricted to this clinic")
            await self._publish()
            entries = [each for each in self._patients() if each.patient == stored]
        coverage = await self._coverage()
        # Another owner may use another Patient ID. Only UIDs that were no secret are sent.
        fresh = sorted(coverage.studies.keys() - before.studies.keys())
        for number in (numbers := coverage.numbers(stored)):
            self._unheard.pop(number, None)
        found = await self._search(numbers, fresh)
        (view,) = await self._views(entries)
        with trio.move_on_after(HEARD_S):
            while view.waiting:
                await trio.sleep(0.1)
                (view,) = await self._views(entries)
        # Another clinic may have a study of its own under this clinic's ID, such as an attachment.
        issuer = stored.issuer or self._context.config.config.issuer
        foreign = {
            self._context.name_of(self._ownership.owner_of(origin))
            for each, origin in found.foreign
            if issuer and self._studies.with_issuer(each, origin) == replace(stored, issuer=issuer)
        }
        return replace(view, foreign_owners=tuple(sorted(foreign.union(view.foreign_owners))))

    async def adopt(self, patients: Collection[PatientId]) -> None:
        """Restrict the patients of an imported home. `run` searches for their copies."""
        async with self._publishing:
            new = sorted(set(patients).difference(each.patient for each in self._patients()))
            by, at_us = acting_user().name, self._patient_notes.new_time()
            await self._add([RestrictedPatient(each, by, at_us) for each in new])
            for each in new:
                self._audit.note(Event.CHANGED, patient=each, detail="restricted to this clinic")
            await self._publish()

    async def lift(self, patient_id: str) -> RestrictionView:
        """Let other clinics find and keep a patient's studies again.

        This includes those that are restricted only under a former Patient ID.

        Raises:
            LocalFault: the patient is not restricted.
        """
        wanted = parse_patient_id(patient_id)
        async with self._publishing:
            await self._publish()
            before, entry = await self._coverage(), self._table.now.entry(wanted)
            patient = entry.patient if entry else await self._as_stored(wanted)
            studies = {uid for uid, patients in before.patients.items() if patient in patients}
            if entry:
                await self._end(entry.patient, before)
            released = await self._release(patient)
            if not entry and not released:
                raise self._not_restricted(patient, before)
        self._exchange.contact()
        self._audit.note(
            Event.CHANGED, patient=patient, detail="not restricted to this clinic any more"
        )
        after, archive = await self._coverage(), self._context.archive
        free = (studies | released) - after.studies.keys()
        still = {each for uid in studies for each in after.patients.get(uid, ())}
        still.update(after.covering(self._studies.with_issuer(patient, self._context.node)))
        return RestrictionView(
            number=patient.number,
            issuer=patient.issuer,
            by=entry.by if entry else acting_user().name,
            at_us=entry.at_us if entry else self._context.clock.wall(),
            restricted=False,
            patient_names=await self._context.executor.read(archive.patient_names, free),
            studies=len(free),
            still_restricted=tuple(sorted(map(str, still))),
        )

    def _not_restricted(self, wanted: PatientId, coverage: Coverage) -> LocalFault:
        for each, patient in coverage.ids.get(wanted.number, ()):
            if may_be(each, wanted):
                return LocalFault(
                    "The patient {wanted} is restricted under the Patient ID {patient}.",
                    "`meshpacs restrict {patient} --off` ends that.",
                ).format(wanted=wanted, patient=patient)
        return LocalFault(
            "The patient {wanted} is not restricted.",
            "`meshpacs restrict --list` shows all, with their issuers.",
        ).format(wanted=wanted)

    async def _end(self, patient: PatientId, coverage: Coverage) -> None:
        """Lift a restriction. Needs `_publishing`.

        Former members' notes and the patient's note are ended before the table changes. In the
        other order, a crash in between would let `_publish` restrict the patient again.
        """
        for each in coverage.notes:
            if each.patient == patient and each.signed.note.by != self._context.node:
                await self._store.write(Act.END, each.signed.digest)
        await self._patient_notes.end(patient)
        numbers = coverage.numbers(patient)

        def remove(now: Restricted) -> Restricted:
            return replace(
                now,
                patients=tuple(each for each in now.patients if each.patient != patient),
                lifted=(*now.lifted, patient),
                searched=tuple(each for each in now.searched if each not in numbers),
            )

        await self.change(remove)
        await self._note_changed([u for u, each in coverage.patients.items() if patient in each])
        await self._publish(lifting=patient)

    async def _release(self, patient: PatientId) -> set[str]:
        """End the notes of a patient's studies that are restricted only under another ID."""
        coverage = await self._coverage()
        owned = await self._context.executor.read(lambda: self._studies.owned([patient.number]))
        studies = {
            each.study_uid
            for each in owned
            if not each.former and patient.issuer in ("", each.patient.issuer)
            if each.study_uid in coverage.studies and each.study_uid not in coverage.by_present_id
        }
        for each in coverage.notes:
            if each.study_uid in studies:
                await self._store.write(Act.END, each.signed.digest, reason=RELEASED)
        self._studies.refresh({})
        await self._note_changed(studies)
        return studies

    async def all(self) -> tuple[RestrictionView, ...]:
        """All restricted patients, and the state of their copies at other clinics."""
        return await self._views(self._patients())

    async def _views(self, entries: Iterable[RestrictedPatient]) -> tuple[RestrictionView, ...]:
        coverage, members = await self._coverage(), self._context.other_archives()
        unheard: dict[PatientId, set[NodeId]] = {}
        for number, nodes in self._unheard.items():
            for _, patient in coverage.ids.get(number, ()):
                unheard.setdefault(patient, set()).update(nodes.intersection(members))
        return await self._reports.views([*entries], coverage, unheard)

    def _patients(self) -> tuple[RestrictedPatient, ...]:
        return self._table.now.patients

    def opened(self) -> tuple[OpenedPatient, ...]:
        """The patients that are open to other clinics by emergency access."""
        return self._table.now.opened

    def borrowed(self) -> tuple[BorrowedStudy, ...]:
        """The studies of other clinics that are open to this one by emergency access."""
        return self._table.now.borrowed

    async def change(self, change: Callable[[Restricted], Restricted]) -> None:
        """Change the table of restricted patients durably."""
        async with self._changing:
            await trio.to_thread.run_sync(self._table.change, change)

    async def _add(self, entries: Iterable[RestrictedPatient]) -> None:
        def add(now: Restricted) -> Restricted:
            patients = {each.patient: each for each in now.patients}
            for each in entries:
                patients.setdefault(each.patient, each)
            lifted = tuple(each for each in now.lifted if each not in patients)
            return replace(now, patients=tuple(patients.values()), lifted=lifted)

        await self.change(add)

    async def _as_stored(self, patient_id: PatientId) -> PatientId:
        """The Patient ID as the archive has it, if it was typed in another case."""
        spellings = patient_id.number, patient_id.number.upper(), patient_id.number.lower()
        owned = await self._context.executor.read(self._studies.owned, spellings)
        here = {e.patient.number for e in owned if patient_id.issuer in ("", e.patient.issuer)}
        return next((replace(patient_id, number=e) for e in spellings if e in here), patient_id)

    async def problems(self) -> tuple[Problem, ...]:
        """The notices about restricted patients."""
        return await self._reports.problems(await self._coverage(), self._studies.unseen())

    # ------------------------------------------------------------ notes

    async def _search_when_due(self) -> None:
        is_back = self._unheard and self._back() & set().union(*self._unheard.values())
        if is_back or trio.current_time() >= self._search_s:
            await self._search_again()
            self._search_s = trio.current_time() + LOOK_S

    async def catch_up(self) -> None:
        """Reconcile the table with the notes now."""
        async with self._publishing:
            await self._publish()

    async def _apply_new(self) -> None:
        with logged("restrictions_not_published"):
            await self.catch_up()

    async def _publish(self, lifting: PatientId | None = None) -> None:
        """Reconcile the table of restricted patients with the signed notes. Needs `_publishing`.

        Invariant: a study that stays restricted never loses its last open note, or the holders
        would show their hidden copies again. Hence the order:

        1. The table takes over what the notes say, as it may be from an older backup.
        2. Missing notes are signed, also for studies that another patient's restriction covers.
        3. The notes of lifted patients are ended, but only while this node has all notes, or if a
           user is `lifting` that patient right now.

        Each step follows from the table and the notes, so a later call completes a crashed one.
        """
        store, node = self._store, self._context.node
        await self.change(self._patient_notes.applied_to)
        named = await store.call(store.table.study_uids)
        self._studies.refresh(named)
        await self._restrict_again(await self._coverage())
        if self._ownership.owner_of(node) != node:
            return  # its successor decides
        if await self._patient_notes.sign(self._patients()):
            self._exchange.contact()
        coverage, lifted = await self._coverage(), set(self._table.now.lifted)
        own = [each for each in coverage.notes if each.signed.note.by == node]
        for each in own:
            if each.signed.note.about not in named:
                await store.name_study(each.study_uid)
        is_current = self._exchange.is_current
        over = [e for e in own if e.patient in lifted and (is_current or e.patient == lifting)]
        wanted, archive = dict(coverage.studies), self._context.archive
        if over:
            uids = [each.study_uid for each in over]
            absent = await self._context.executor.read(archive.absent_studies, uids)
            for each in (each for each in over if each.study_uid in absent):
                for patient in coverage.covering(self._studies.with_issuer(each.patient, node)):
                    wanted.setdefault(each.study_uid, patient)  # another ID of this person
        await self._sign(wanted, coverage)
        # After a restore these studies already have notes, but replication does not know it.
        if untold := wanted.keys() - self._told:
            await self._note_changed(untold)
            await self._context.events.restricted.tell(sorted(untold))
        self._told = set(wanted)
        if over:
            # First, or a crash after ending the notes would leave replication uninformed.
            await self._note_changed([each.study_uid for each in over])
            for each in over:
                await store.write(Act.END, each.signed.digest)
            log.info("restrictions_ended", studies=len(over))
            self._studies.refresh({})
            self._exchange.contact()

    async def _sign(self, studies: Mapping[str, PatientId], coverage: Coverage) -> None:
        """Sign a restriction note for each given study that has none. Needs `_publishing`."""
        store, lifted = self._store, set(self._table.now.lifted)
        signed = {
            each.study_uid
            for each in coverage.notes
            if each.signed.note.by == self._context.node and each.patient not in lifted
        }
        node, ownership = self._context.node, self._ownership
        erased = (uid for uid in signed if ownership.is_restriction_erased(node, uid))
        if signed:  # another note tells other owners that an erased study was received again
            signed -= await self._context.executor.read(lambda: {*filter(ownership.owns, erased)})
        added = [uid for uid in studies if uid not in signed]
        if not added:
            return
        await self._note_changed(added)
        for uid in added:
            await store.name_study(uid)
            digest, sealed = store.digest(uid), store.seal(uid, msgspec.json.encode(studies[uid]))
            after_s = (store.erased(uid, node) or Erasure()).at_s
            note = await store.write(
                Act.RESTRICT,
                digest,
                number=ALL_VERSIONS,
                reason=REASON,
                after_s=after_s,
                sealed=sealed,
            )
            if self._context.is_founder and store.table.notes.state(note) is ErasureState.WAITING:
                await store.write(Act.APPROVE, note.digest, as_founder=True)
            self._studies.refresh({digest: uid})
        log.info("restrictions_signed", studies=len(added))
        await self._context.events.restricted.tell(added)
        self._exchange.contact()

    async def _note_changed(self, study_uids: Collection[str]) -> None:
        """Mark studies as changed, so that replication evaluates them again."""
        if study_uids:
            archive = self._context.archive
            await self._context.executor.write(archive.note_changed, study_uids)

    async def _restrict_again(self, coverage: Coverage) -> None:
        """Restrict the patients whom notes about studies name, and the table does not.

        The notes are of a former member, or the table is from an older backup.
        """
        context, now = self._context, self._table.now
        known, added = {each.patient for each in now.patients}, []
        for each in coverage.notes:
            note = each.signed.note
            if each.patient in known or (note.by == context.node and each.patient in now.lifted):
                continue
            is_own = note.by == context.node
            at_us = note.at_s * SECOND if is_own else self._patient_notes.new_time()
            added.append(RestrictedPatient(each.patient, context.name_of(note.by), at_us))
            known.add(each.patient)
        if added:
            await self._add(added)
            log.warning("patients_restricted_again", patients=len(added))

    # ------------------------------------------------------------ studies that are not here

    async def _search(
        self, numbers: Collection[str], study_uids: Collection[str] = ()
    ) -> FoundCopies:
        """Restrict the studies that only other members have, and note who has not answered."""
        began_s = trio.current_time()
        found = await self._copy_search.find(sorted(numbers), sorted(study_uids))
        async with self._publishing:
            coverage = await self._coverage()
            studies = {
                uid: patient
                for uid, patient_id, origin in found.studies
                for patient in coverage.covering(self._studies.with_issuer(patient_id, origin))
            }
            archive = self._context.archive
            absent = await self._context.executor.read(archive.absent_studies, studies)
            await self._sign({uid: studies[uid] for uid in absent}, coverage)
            for number in coverage.ids.keys() & numbers:
                self._unheard[number] = self._unheard.get(number, found.unheard) & found.unheard
            done = [number for number, nodes in self._unheard.items() if not nodes]
            searched = tuple(
                sorted({*self._table.now.searched}.difference(self._unheard).union(done))
            )
            await self.change(lambda now: replace(now, searched=searched))
            for number in done:
                del self._unheard[number]
        self._searched_s |= dict.fromkeys(found.unheard, began_s)
        return found

    async def _search_again(self) -> None:
        """Search for copies under new Patient IDs, and at members that missed a search."""
        ids = (await self._coverage()).ids
        self._unheard = {number: nodes for number, nodes in self._unheard.items() if number in ids}
        back, numbers = self._back(), ids.keys() - set(self._table.now.searched)
        if due := [number for number in numbers if back & self._unheard.get(number, back)]:
            await self._search(due)

    def _back(self) -> set[NodeId]:
        """The connected members, except those that recently failed to answer on their link."""
        members, now_s = self._context.other_archives(), trio.current_time()
        return {
            link.peer
            for link in self._context.connections.links()
            if link.peer in members
            and self._searched_s.get(link.peer, -inf) < max(link.ready_s, now_s - SEARCH_AGAIN_S)
        }
