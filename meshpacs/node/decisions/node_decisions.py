"""`NodeDecisions`: has each store reconciled, at the start and after every new revision.

Whatever the node sends by itself waits for `settled` first. Users' requests never wait for it.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import TypeVar

import trio

from meshpacs.common.errors import Damaged, LocalFault, MeshError
from meshpacs.common.home_layout import FOLLOWS, HOME_FILES, HomeFile
from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import Worker, logged
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import RemovedStudy
from meshpacs.node.core.study_changes import POLL_S
from meshpacs.node.decisions.erased_patients import ErasedPatients, PatientErasure
from meshpacs.node.decisions.identity_notes import IdentityNotes, is_described_by
from meshpacs.node.decisions.resolver import Probe, Resolver
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.signed_notes.exchange import CATCH_UP_S, NoteExchange
from meshpacs.query.mixed_studies import Decision
from meshpacs.query.same_person import Ids, Reason, compare

Kind = TypeVar("Kind", bound=Resolver)

HEAR_S = 2.0
"""Seconds for which a user waits for the newest decisions of another clinic."""

Reconcile = Callable[[Resolver], Awaitable[None]]
"""Brings a store in line with the decisions. Repeating it changes nothing more.

It never deletes images or appointments, nor anything that a restriction's end would need, and never
gives a row to another person.
"""


class NodeDecisions(Component):
    _context: NodeContext
    _exchange: NoteExchange
    _ownership: Ownership
    _links: PatientLinks
    identities: IdentityNotes
    apply_notes: Callable[[], Awaitable[None]]
    """`Corrections.apply_notes`: applies the notes that the exchange only stores."""
    awaits_notes: Callable[[], bool]
    """`AwaitedNotes.is_waiting`: whether the node may lack decisions, as after a restore."""
    _wrong_entries: Callable[[], Awaitable[Collection[tuple[str, str]]]]
    """`PerformedSteps.wrong_entries`."""

    def __post_init__(self) -> None:
        self.erased_patients = ErasedPatients(self._context, self._exchange.store)
        self._stores: dict[Reconcile, HomeFile] = {}
        self._others: list[Reconcile] = []
        self._reconciling = trio.Lock()
        self._reconciled: int | None = None
        """The revision at the beginning of the last pass over all stores."""
        restored = self._context.home.restored
        self._restored_us = (
            restored.stat().st_mtime_ns // 1000 if restored.exists() else self._context.clock.wall()
        )
        """Rows up to this time may be from a backup or a snapshot."""
        self._started_s = trio.current_time()
        self.worker = Worker("decisions", self._keep_up, POLL_S, delay_s=POLL_S)

    def follow(self, reconcile: Reconcile, file: HomeFile | None = None) -> None:
        """Have `reconcile` called. `file` is its store, if that can name patients."""
        if file is None:
            self._others.append(reconcile)
        else:
            self._stores[reconcile] = file

    def check_stores(self) -> None:
        """Raise `LocalFault` if the home has a file with patients that nothing reconciles."""
        for row in HOME_FILES:
            path = self._context.home.folder / row.name
            if row.patients is FOLLOWS and row not in self._stores.values() and path.exists():
                raise LocalFault(
                    "{path} can name patients, and this node lacks the feature that erases them.",
                    "Start the node with `meshpacs up`, or remove that file.",
                ).format(path=path)

    # ------------------------------------------------------------ who is who

    def known_as(self, patient: StudyPatient) -> list[StudyPatient]:
        """A patient of this clinic, and all whom staff have linked with that person.

        After a merge in the practice software, the surviving patient is the first. Many modalities
        drop the issuer of that software, so an issuer that is no clinic's counts as this one's.
        """
        own = self._context.config.config.issuer
        found = [patient]
        spellings = [patient]
        if patient.issuer not in self._context.issuers().values():
            spellings.append(replace(patient, issuer=own))
        with suppress(Damaged):  # without the links, nobody is taken for somebody else
            links = dict(link for spelling in spellings for link in self._links.links_of(spelling))
            found += (end for end in links.values() if isinstance(end, StudyPatient))
            for link in sorted(links, key=lambda decision: decision.at_us):
                if link.is_merge and link.patients and is_described_by(found[0], link.patients[0]):
                    found.insert(0, link.patients[1])
        return list(dict.fromkeys(found))

    def is_same(self, one: StudyPatient, other: StudyPatient) -> bool:
        """Whether two patients of this clinic are one person: by data, link or confirmed change."""
        latest = self.identities.latest
        former = self.identities.former
        pairs = {(one, other), (other, one), (latest(one), latest(other))}
        return any(
            is_described_by(alias, theirs)
            for ours, theirs in pairs
            for alias in (*self.known_as(ours), *former(ours))
        )

    def is_probably_same(self, one: StudyPatient, other: StudyPatient) -> bool:
        """Like `is_same`, but also with a mistyped given name, unless the match is rejected."""
        is_mistyped = compare(one, other, Ids.ONE_ISSUER) is Reason.MISTYPED_GIVEN_NAME
        return self.is_same(one, other) or (is_mistyped and not self.is_rejected(one, other))

    def is_rejected(self, one: StudyPatient, other: StudyPatient) -> bool:
        """Whether staff have rejected a match, or their decisions are unreadable."""
        try:
            return self._links.decision(one, other) is Decision.REJECTED
        except Damaged:
            return True

    # ------------------------------------------------------------ before sending

    async def settled(self, made_us: Micros = 0) -> bool:
        """Wait until this node may send a row by itself. False: it must try again later.

        That is when it has the notes of a member, and its stores follow them. While no member
        answers, this takes a few seconds at most. `made_us` is when the row was last changed.
        """
        if self.is_from_backup(made_us):
            return False
        with trio.move_on_at(self._started_s + CATCH_UP_S):  # the home may be from a snapshot
            while not self._exchange.is_current:
                await trio.sleep(0.05)
        await self._exchange.catch_up()
        await self.apply_notes()
        if self._reconciled != self._context.revision.now():
            await self.worker.catch_up()
        return not self.is_from_backup(made_us)  # the notes may have revealed a snapshot

    async def hear_from(self, owner: NodeId) -> None:
        """Apply the decisions that a clinic has just made, if it answers at once."""
        with trio.move_on_after(HEAR_S):
            await self._exchange.compare_now(owner)
        await self.apply_notes()

    def is_from_backup(self, made_us: Micros) -> bool:
        """Whether a row has been restored, and later decisions about it may still be missing."""
        return made_us <= self._restored_us and self.awaits_notes()

    # ------------------------------------------------------------ passes

    async def reconcile(self, study_uids: Collection[str]) -> None:
        """Apply a command's decision about these studies to the stores now.

        Raises:
            MeshError: a store has failed. The others are reconciled, and the worker tries again.
        """
        await self._run(await self._resolver(frozenset(study_uids)), self._stores)

    async def detach(self, study_uids: Collection[str], patient_id: str) -> None:
        """Make the rows with a Patient ID stop referring to these studies of somebody else."""
        wrong = {(uid, patient_id) for uid in study_uids}
        erased = await trio.to_thread.run_sync(self.erased_patients.all)
        await self._run(self._new(Resolver, erased, study_uids, wrong), self._stores)

    async def named_in_stores(
        self, patients: Collection[PatientErasure]
    ) -> dict[PatientErasure, set[StudyPatient]]:
        """Those of the patients whose erasure would remove a row, each as these rows name them."""
        probe = self._new(Probe, patients, ())
        if patients:
            await self._run(probe, self._stores)
        return probe.named

    async def note_deleted(self, study: RemovedStudy) -> None:
        with logged("decisions_not_applied"):
            await self.reconcile([study.uid])

    async def _keep_up(self) -> None:
        revision = self._context.revision.now()
        if revision != self._reconciled or self.worker.fault:
            try:
                await self._run(await self._resolver(None), (*self._stores, *self._others))
            finally:
                self._reconciled = revision

    async def _resolver(self, only: Collection[str] | None) -> Resolver:
        erased = await trio.to_thread.run_sync(self.erased_patients.all)
        wrong_entries = await self._wrong_entries() if only is None else ()
        return self._new(Resolver, erased, only, wrong_entries)

    def _new(
        self,
        kind: type[Kind],
        erased: Iterable[PatientErasure],
        only: Collection[str] | None,
        wrong_entries: Collection[tuple[str, str]] = (),
    ) -> Kind:
        by_id: dict[str, list[PatientErasure]] = {}
        for patient in sorted(erased, key=lambda decision: decision.at_s):
            by_id.setdefault(patient.number, []).append(patient)
        store = self._exchange.store
        marks = self.erased_patients.marks
        return kind(
            self._context, store, self._ownership, self.is_same, marks, by_id, only, wrong_entries
        )

    async def _run(self, resolver: Resolver, stores: Iterable[Reconcile]) -> None:
        faults = []
        async with self._reconciling:
            for reconcile in stores:
                try:
                    await reconcile(resolver)
                except MeshError as fault:
                    faults.append(fault)
        if faults:
            raise faults[0]
