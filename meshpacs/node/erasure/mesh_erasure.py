"""`Erasures`: signs, stops and lists erasures (PROTOCOL 11); see also `apply_erasures.py`."""

from calendar import timegm
from collections.abc import Awaitable, Callable, Collection, Mapping
from datetime import date
from functools import cache, partial

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.logger import log
from meshpacs.common.structs import Component, replace
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.signed_notes.erasure_steps import ERASE_OFFSET_S, delete_s
from meshpacs.mesh.signed_notes.study_notes import (
    END_OF_TIME_S,
    MOST_PARTS,
    WITHDRAWALS,
    Act,
    ErasureState,
    SignedNote,
    erasure_scope,
    parts_of,
)
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.apply_erasures import ErasedCopies
from meshpacs.node.erasure.erasure_plan import ErasurePlan, patients_of, plan_erasure
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.patient_traces import PatientTraces
from meshpacs.node.erasure.reasons import EraseReason
from meshpacs.node.erasure.restricted_copies import RestrictedCopies
from meshpacs.node.erasure.retention import Retention
from meshpacs.node.erasure.views import EraseView, ErasureView, ExpiredErasure, Laboratories
from meshpacs.node.ownership.holder_manifests import ask_manifests
from meshpacs.node.ownership.owners import Ownership
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.node.study_state.receipts import Receipts

MANIFESTS_AHEAD = 8
"""Further manifest versions that an erasure covers, as some may be signed while it is written. The
next version has a higher number."""

ID_CHARACTERS = 16


class Erasures(Component):
    _context: NodeContext
    _exchange: NoteExchange
    _services: FetchServices
    erased_copies: ErasedCopies
    _hidden: RestrictedCopies
    _holds: LegalHolds
    _retention: Retention
    _ownership: Ownership
    _audit: AuditLog
    _traces: PatientTraces

    def __post_init__(self) -> None:
        self._store = self._exchange.store
        self.laboratories: Callable[..., Awaitable[Mapping[str, Laboratories]]]
        """`SentStudies.laboratories`, which is created later."""

    async def erase(
        self,
        study_uid: str,
        reason: str,
        *,
        series: Collection[str] = (),
        instances: Collection[str] = (),
        rejected: bool = False,
        confirmed: bool = False,
    ) -> EraseView:
        """Erase this clinic's part of a study, or some of it, at all members.

        Unless `confirmed`, a dry run. A founder also decides for owners that have left. `rejected`
        instances are erased whatever their content, also if they come later; a legal hold or the
        retention period only delays their deletion.

        Raises:
            LocalFault: nothing of it is this clinic's, it must be kept, or has a legal hold; or
                the clock is wrong.
            Unavailable: the mesh could not be asked, or the disk is failing.
        """
        if not rejected:
            self._holds.check_not_held(study_uid)
        located = await self._services.locate(study_uid)
        answers = await ask_manifests(
            self._context, self._services.manifest_store, study_uid, located.holders
        )
        copies = {holder: len(each.held) for holder, each in answers.items()}
        seen = [manifest for each in answers.values() for manifest in each.manifests]
        if not rejected:
            if series or instances:
                seen += await self._hidden.holders_manifests(study_uid)
            await self._retention.check(study_uid)
        selection = Selection(study_uid, frozenset(series), frozenset(instances))
        plan = await self._context.executor.read(
            lambda: plan_erasure(self._context, self._ownership, selection, seen, rejected=rejected)
        )
        old = set(self._exchange.unsupporting)
        if not plan.is_known_to_all(self._context.node):
            old |= self._context.outdated_members()
        name_of, traces = self._context.name_of, await self._traces.find(plan)
        # A founder can erase a former member's study without being one of its readers.
        may_name = await self._context.executor.read(self._audit.may_name, study_uid)
        view = EraseView(
            study_uid=study_uid,
            erased=False,
            waiting=False,
            instances=len(plan.covered),
            bytes=sum(entry.size_bytes for entry in plan.covered),
            others=plan.others,
            copies=copies,
            unheard=tuple(sorted({*located.unheard, *located.holders} - copies.keys())),
            unsupporting=tuple(sorted(copies.keys() & old)),
            patients=await patients_of(self._context, plan) if may_name else (),
            owners=tuple(map(name_of, plan.owners)),
            former_owners=tuple(map(name_of, filter(self._ownership.has_left, plan.owners))),
            laboratories=(await self.laboratories([study_uid], is_planned=True))[study_uid],
            traces=traces.view,
            names=self._context.names(),
        )
        if not confirmed:
            return view
        kept_s = 0
        if not rejected:
            await self._check_clock()
            self._holds.check_not_held(study_uid)  # again: a hold may have come meanwhile
        elif until := await self._retention.kept_until(study_uid):
            kept_s = timegm(date.fromisoformat(until).timetuple()) + 2 * 24 * 3600  # in any zone
        notes = await self._sign(plan, reason, max(0, min(kept_s, END_OF_TIME_S)))
        waiting = any(self._state(each) is ErasureState.WAITING for each in notes)
        log.info("erasure_signed", study=study_uid, reason=reason, waiting=waiting)
        if waiting or not plan.covered:  # else it is audited when its images are hidden
            self._audit.note(Event.CHANGED, study_uid, detail=f"erasure signed: {reason}")
        await self.erased_copies.apply()
        self._exchange.contact()
        await self._traces.remove(traces)
        ids = tuple(each.digest.hex()[:ID_CHARACTERS] for each in notes)
        return replace(view, erased=not waiting, waiting=waiting, ids=ids)

    async def erase_expired(self, study_uids: Collection[str]) -> ExpiredErasure:
        """Erase the given studies whose retention period has ended.

        Raises:
            LocalFault: no retention period is configured, or the clock is wrong.
        """
        expired = {each.study_uid for each in await self._retention.expired()}
        await self._check_clock()
        notes: dict[str, list[SignedNote]] = {}
        left = dict.fromkeys({*study_uids} - expired, "Its retention period has not ended.")
        for uid in sorted(expired.intersection(study_uids)):
            try:
                self._holds.check_not_held(uid)
                await self._retention.check(uid)  # checks each patient in the study
                plan = await self._context.executor.read(
                    plan_erasure, self._context, self._ownership, Selection(uid)
                )
                traces = await self._traces.find(plan)
                notes[uid] = await self._sign(plan, EraseReason.EXPIRED, 0)
                await self._traces.remove(traces)
            except LocalFault as fault:
                left[uid] = fault.what
                continue
            if plan.owners:
                owners = ", ".join(map(self._context.name_of, plan.owners))
                left[uid] = f"It stays until it is also erased by {owners}."
        await self.erased_copies.apply()
        self._exchange.contact()
        waiting = {
            uid for uid, some in notes.items() if ErasureState.WAITING in map(self._state, some)
        }
        erased = notes.keys() - waiting - left.keys()
        return ExpiredErasure(tuple(sorted(erased)), tuple(sorted(waiting)), left)

    def _state(self, erasure: SignedNote) -> ErasureState:
        return self._store.table.notes.state(erasure)

    async def _check_clock(self) -> None:
        if not await self.erased_copies.is_clock_right(ERASE_OFFSET_S):
            raise LocalFault(
                "This node's clock differs from those of other clinics by more than 5 minutes.",
                "Set the clocks of all hosts by NTP; then try again.",
            )
        # The present instances must be older than the note's time, which has whole seconds.
        await trio.sleep(1 - self._context.clock.wall() % SECOND / SECOND)

    async def _sign(self, plan: ErasurePlan, reason: str, kept_s: int) -> list[SignedNote]:
        """Sign the notes of an erasure. A founder approves them at once.

        For a whole study, the archive records the last erased manifest version before the note is
        signed, so that instances that arrive in between count as new.
        """
        store, study_uid, node = self._store, plan.study_uid, self._context.node
        digest, notes = store.digest(study_uid), []
        await store.name_study(study_uid)
        # Notes with equal times form one erasure, so this time must differ from earlier ones.
        earlier = store.table.notes.about(digest, Act.WITHDRAW)
        at_s = store.now_s
        while any(each.note.at_s == at_s for each in earlier):
            at_s += 1
        for origin, names in plan.names.items():
            if origin == node and not names:
                version = await self._context.executor.write(self._end_manifest, study_uid)
                write = partial(store.write, Act.ERASE, number=version)
            else:
                as_founder = not self._ownership.is_ours(origin)
                write = partial(store.write, Act.WITHDRAW, number=kept_s, as_founder=as_founder)
            for at in range(0, len(names) or 1, MOST_PARTS):
                scope = erasure_scope(origin, names[at : at + MOST_PARTS])
                notes.append(await write(digest, reason=reason, sealed=scope, at_s=at_s))
        for each in notes if self._context.is_founder else ():
            if self._state(each) is ErasureState.WAITING:
                await store.write(Act.APPROVE, each.digest, as_founder=True)
        return notes

    def _end_manifest(self, study_uid: str) -> int:
        """Record and return the last own manifest version that is erased. For worker threads."""
        self._services.manifest_store.signed(study_uid)
        version, _ = self._context.archive.manifests(study_uid)[self._context.node]
        self._context.archive.hidden.note_erasure(study_uid, version + MANIFESTS_AHEAD)
        return version + MANIFESTS_AHEAD

    async def stop(self, which: str) -> tuple[ErasureView, ...]:
        """Stop the erasures of a study, or one by its id: hidden copies are shown again.

        Raises:
            LocalFault: there is none, or only its member or a founder can stop it.
        """
        found = await self._find(which, ErasureState.APPLIES, ErasureState.WAITING)
        for erasure in found:
            if erasure.note.act == Act.RESTRICT and self._is_ours(erasure):
                raise LocalFault(
                    "The study's patient is restricted to this clinic.",
                    "`meshpacs restrict PATIENT --off` ends that.",
                )
            if not self._is_ours(erasure) and not self._context.is_founder:
                raise LocalFault(
                    "Only the clinic that has erased the study, or the founding clinic, can stop "
                    "this.",
                    "Ask {name}.",
                ).format(name=self._context.name_of(erasure.note.by))
        for erasure in found:
            await self._store.write(Act.END, erasure.digest, as_founder=not self._is_ours(erasure))
        return await self._decided(found, "erasure stopped")

    async def _decided(self, found: Collection[SignedNote], how: str) -> tuple[ErasureView, ...]:
        """Apply, publish and audit a decision about erasures."""
        await self.erased_copies.apply()
        self._exchange.contact()
        views = await self._erasure_views(found)
        for study_uid in dict.fromkeys(view.study_uid for view in views):
            self._audit.note(Event.CHANGED, study_uid, detail=how)
        return views

    def _is_ours(self, erasure: SignedNote) -> bool:
        return self._ownership.is_ours(erasure.note.by)

    async def approve(self, which: str) -> tuple[ErasureView, ...]:
        """Approve erasures that wait for a founder.

        Raises:
            LocalFault: there is none, or this node has no founder's key.
        """
        found = await self._find(which, ErasureState.WAITING)
        if not self._context.is_founder:
            raise LocalFault(
                "There is no valid founder's key in this home.",
                "Only the node that founded the mesh can do this; ask its operator.",
            )
        for erasure in found:
            await self._store.write(Act.APPROVE, erasure.digest, as_founder=True)
        return await self._decided(found, "erasure approved")

    async def _find(self, which: str, *states: ErasureState) -> list[SignedNote]:
        """The erasures in these states of a study, given by its UID or by an erasure's id.

        "expired" stands for all with that reason.
        """
        digest, notes = self._store.digest(which), self._store.table.notes
        named = {
            (each.note.about, each.note.at_s)
            for each in self._withdrawals()
            if each.digest.hex()[:ID_CHARACTERS] == which
        }
        found = [
            erasure
            for erasure in self._withdrawals()
            if notes.state(erasure) in states
            if erasure.note.about == digest
            or erasure.digest.hex()[:ID_CHARACTERS] == which
            or (
                erasure.note.act == Act.WITHDRAW
                and (erasure.note.about, erasure.note.at_s) in named
            )
            or erasure.note.reason == which == EraseReason.EXPIRED
        ]
        # A study that is erased and restricted stays restricted.
        found = [each for each in found if each.note.act != Act.RESTRICT] or found
        if not found:
            raise LocalFault(
                "There is no such erasure of {which}.", "`meshpacs erase --list` shows all."
            ).format(which=which)
        if digest == found[0].note.about:
            await self._store.name_study(which)
        return found

    def is_restricted(self, study_uid: str) -> bool:
        """Whether another clinic has restricted the study to itself."""
        erasures = self._store.table.notes.erasures(self._store.digest(study_uid))
        return any(erasure.note.act == Act.RESTRICT for erasure in erasures)

    def is_erased(self, study_uid: str) -> bool:
        """Whether the study was erased. It may have been stored again."""
        return bool(self._store.table.notes.erasures(self._store.digest(study_uid)))

    # ------------------------------------------------------------ lists

    async def erasures(self) -> tuple[ErasureView, ...]:
        """All erasures and restrictions, the newest first, with the receipts of all members."""
        return await self._erasure_views(self._withdrawals())

    def _withdrawals(self) -> list[SignedNote]:
        return [each for act in WITHDRAWALS for each in self._store.table.notes.all(act)]

    async def own_restrictions(self, study_uids: Collection[str]) -> tuple[ErasureView, ...]:
        """This node's restrictions of these studies, with the receipts of all members."""
        notes, node = self._store.table.notes, self._context.node
        found = [
            each
            for study_uid in study_uids
            for each in notes.about(self._store.digest(study_uid), Act.RESTRICT)
            if each.note.by == node and notes.ended_s(each) is None
        ]
        return await self._erasure_views(found)

    async def open_erasures(self) -> tuple[ErasureView, ...]:
        """Erasures of this node, and others that wait for a founder or could not be done here."""
        node, notes = self._context.node, self._store.table.notes

        def is_open(erasure: SignedNote) -> bool:
            receipt = notes.receipt(erasure, node)
            return (
                self._is_ours(erasure)
                or (erasure.by_founder and self._context.is_founder)
                or (receipt is not None and receipt.note.act == Act.POSTPONED)
                or notes.state(erasure) is ErasureState.WAITING
            )

        found = await trio.to_thread.run_sync(
            lambda: [erasure for erasure in self._withdrawals() if is_open(erasure)]
        )
        return await self._erasure_views(found)

    async def _erasure_views(self, found: Collection[SignedNote]) -> tuple[ErasureView, ...]:
        uids = await self._store.call(self._store.table.study_uids)
        name_of, receipts = cache(self._context.name_of), Receipts(self._context, self._exchange)
        holders = [each.node for each in self._context.roster.members().values() if each.answers]
        sent = await self.laboratories({uids.get(each.note.about, "") for each in found})

        def view(erasure: SignedNote) -> ErasureView:
            by, holds = NodeId(erasure.note.by), self._store.table.notes.holds(erasure.note.about)
            return ErasureView(
                id=erasure.digest.hex()[:ID_CHARACTERS],
                study_uid=uids.get(erasure.note.about, ""),
                node=by,
                name=name_of(by),
                reason=erasure.note.reason,
                at_us=erasure.note.at_s * SECOND,
                delete_us=delete_s(self._store.table, [erasure], self._store.now_s) * SECOND,
                state=self._store.table.notes.state(erasure).value,
                receipts=tuple(receipts.of(erasure, each) for each in holders),
                kept_by=name_of(self._ownership.owner_of(by)) * (erasure.note.act == Act.RESTRICT),
                instances=len(parts_of(erasure.note)),
                laboratories=sent[uids.get(erasure.note.about, "")],
                held_by=tuple(sorted(name_of(hold.note.by) for hold in holds)),
            )

        ordered = sorted(found, key=lambda erasure: -erasure.note.at_s)
        return await trio.to_thread.run_sync(lambda: tuple(map(view, ordered)))
