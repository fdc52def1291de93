"""`CopyMaker`: copies other clinics' studies, and grants leases for them.

An offer is durable before it is accepted, so that copying resumes after a crash. A lease is granted
only once the copy is stored, and never while a former copy is being deleted. It is durable before
it is reported, as the coordinator then counts on it. If the report is lost, the offerer offers the
study again.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial

import trio

from meshpacs.archive.disk_monitor import LOW_DISK_BYTES
from meshpacs.archive.files.folder_id import ArchiveMissing
from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import Damaged, MeshError, Unavailable
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.ids import NodeId, short
from meshpacs.common.instances import InstanceEntry, StudyState, study_root
from meshpacs.common.limits import GIB, MIB
from meshpacs.common.logger import log
from meshpacs.common.structs import Component, Frozen, field
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.mesh.fetching.bulk_client import Bulk
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_plan import WINDOW_BYTES
from meshpacs.mesh.fetching.manifest import contents_of
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.protocol.messages import LeasedStudy, OfferAnswer, Space
from meshpacs.mesh.replication.accepted_offers import AcceptedStudy
from meshpacs.mesh.replication.exchange import report_copies
from meshpacs.mesh.replication.lease_table import StudyHolders
from meshpacs.mesh.replication.simultaneous_copies import MAX_RUNNING, may_begin
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.missed_members import MissedMembers
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.replication.link_pool import LinkPool
from meshpacs.node.replication.pending_writes import PendingWrites

POLL_S = 15.0
"""Poll interval in seconds for copies whose next attempt is due."""

REPORT_S = 0.5
"""Seconds in which leases are collected for one report."""


class OfferedSpaceUsed(Unavailable):
    """A study is larger than the space that is left for the studies of others."""


class _RunningCopy(Frozen):
    offerer: NodeId
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


class CopyMaker(Component):
    _context: NodeContext
    _store: CopyStore
    _fetcher: FetchManager
    _links: LinkPool
    _used: PendingWrites[str]
    """Collects the studies that local users have used."""
    _kept_inside: Callable[[], Collection[str]]

    def __post_init__(self) -> None:
        self._node = self._context.node
        self._archive = self._context.archive
        self._running: dict[str, _RunningCopy] = {}
        self._offerers: dict[str, dict[NodeId, None]] = {}
        """By accepted study, the members that offered it: several if it has several owners."""
        self._wanted = trio.Event()
        """Set, and replaced, when a study was accepted or a copy has ended."""
        self._leased: dict[NodeId, dict[str, None]] = {}
        """By offerer, the studies whose leases are to be reported."""
        self._missed = MissedMembers(self._context)
        """The holders that could not be reached for a copy."""
        self._is_stopping = False
        # A fault of the store restarts replication, which opens it again.
        self._copier = Worker("copies", self._start_copies, POLL_S, fatal=(Damaged, Unavailable))
        self._reporter = Worker(
            "lease_reports", self._report_leases, UNTIL_WOKEN, delay_s=UNTIL_WOKEN
        )
        self.workers = self._copier, self._reporter

    # ------------------------------------------------------------ offers

    async def space(self) -> Space:
        """Bytes that this node offers for the studies of others, and how many are used.

        It never offers more than the disk has.
        """
        offers = self._store.accepted
        used, coming = await self._store.do(lambda _: (offers.held_bytes(), offers.coming_bytes()))
        free = await self._context.executor.read(self._free_bytes)
        if free is None:
            return Space(0, used, failing=True)
        most = self._context.config.config.copies_space_gib * GIB
        return Space(min(most, used - coming + free), used)

    def _free_bytes(self) -> int | None:
        archive = self._archive
        try:
            return max(0, archive.disk.free_bytes() - archive.disk.keep_free_bytes - LOW_DISK_BYTES)
        except ArchiveMissing:
            return None

    async def answer_offers(
        self, offerer: NodeId, offers: Sequence[StudyHolders]
    ) -> tuple[OfferAnswer, ...]:
        """Accept the studies for which there is space."""
        uids = [study.study_uid for study, _ in offers]
        archive = self._archive
        read = self._context.executor.read
        absent = await read(lambda: archive.absent_studies(uids))

        def needs_manifest(offer: StudyHolders) -> bool:
            study, _ = offer
            if study.origin not in archive.manifests.of(study.study_uid):
                return True
            return any(archive.marks(study.study_uid, offerer))  # they may have changed

        unsigned = await read(lambda: list(filter(needs_manifest, offers)))
        offered_bytes = (await self.space()).offered_bytes
        here = set(uids).difference(absent)
        self._context.seen_states.add(
            (offerer, StudyState(study.study_uid, study.root, study.instances))
            for study, _ in offers
            if study.study_uid in here
        )
        withheld = list[str]()
        if here and offerer != self._node:  # a second owner must not count on a withheld copy
            withheld = await read(lambda: list(filter(self._kept_inside().__contains__, here)))
        now_s = self._context.clock.wall_s()

        def accept() -> tuple[OfferAnswer, ...]:
            store = self._store
            refused = self._refusals(uids, withheld)
            # Studies that are here, but not as copies, were fetched for a local user.
            fetched = {
                uid
                for uid in here
                if store.own_copy(uid) is None and store.accepted.get(uid) is None
            }
            answers = store.accepted.answer_offers(offerer, offers, offered_bytes, now_s, refused)
            for uid, offer, answer in zip(uids, offers, answers, strict=True):
                if answer is OfferAnswer.ACCEPTED and uid in fetched:
                    store.note_fetched(uid)
                elif answer is OfferAnswer.HELD and offer in unsigned:
                    store.accepted.accept(offer, offerer, 0, now_s)  # a second owner's manifest
            return answers

        answers = await self._store.call(accept)
        for (study, _), answer in zip(offers, answers, strict=True):
            if answer is OfferAnswer.HELD:
                self._report(offerer, study.study_uid)
            elif answer is OfferAnswer.ACCEPTED:
                self._offerers.setdefault(study.study_uid, {})[offerer] = None
        self._wake()
        return answers

    def _refusals(self, uids: Sequence[str], withheld: Sequence[str]) -> dict[str, OfferAnswer]:
        """The answers for the studies that must not be copied now. Runs in the store's thread."""
        store = self._store
        being_removed = [uid for uid in uids if store.is_removed(uid)]
        deleted_by_user = [uid for uid in uids if store.is_deleted(uid)]
        refused = dict.fromkeys((*being_removed, *withheld), OfferAnswer.NO_SPACE)
        return refused | dict.fromkeys(deleted_by_user, OfferAnswer.REFUSED)

    def _wake(self) -> None:
        self._copier.wake()
        self._wanted.set()
        self._wanted = trio.Event()

    # ------------------------------------------------------------ copies

    async def _note_fetched(self, study_uids: list[str]) -> None:
        def note() -> None:
            for uid in study_uids:
                held = self._store.own_copy(uid) is not None
                if (
                    held
                    or self._store.accepted.get(uid) is not None
                    or (self._store.is_deleted(uid) and not self._store.is_absent(uid))
                    or self._store.is_removed(uid)
                ):
                    self._store.note_fetched(uid)

        await self._store.call(note)

    async def _note_returns(self) -> None:
        """End the pauses of failed copies whose holder is heard again or has a new control link."""
        for peer in self._missed.take_returned(self._context.other_archives()):
            await self._store.call(self._store.accepted.forget_failures, peer)

    async def _start_copies(self) -> None:
        """Start the copies that are due."""
        await self._used.store(self._note_fetched)
        if len(self._running) >= MAX_RUNNING:
            return
        await self._note_returns()
        now_s = self._context.clock.wall_s()
        for accepted in await self._store.call(self._store.accepted.due_copies, now_s):
            uid = accepted.study.study_uid
            if uid not in self._running and self._may_begin(accepted) and not self._is_stopping:
                self._running[uid] = _RunningCopy(accepted.offerer)
                self._copier.start_soon(self._copy, accepted)

    def _may_begin(self, accepted: AcceptedStudy) -> bool:
        """Whether a study may be copied beside the running copies."""
        offerers = [running.offerer for running in self._running.values()]
        return may_begin(accepted, offerers, node=self._node, least=self._store.table.least)

    async def _copy(self, accepted: AcceptedStudy) -> None:
        uid = accepted.study.study_uid
        try:
            with self._running[uid].scope:
                holders = [holder for holder in accepted.holders if holder != self._node]
                await self._fetch_and_lease(accepted, holders, self._links.transfer)
        except MeshError as fault:
            await self._note_failure(accepted, fault)
        finally:
            self._note_unreached(accepted.holders)
            del self._running[uid]
            self._wake()

    def _note_unreached(self, holders: Sequence[NodeId]) -> None:
        for holder in set(holders) - {self._node}:
            if self._context.connections.unreachable_since(holder) is None:
                self._missed.discard(holder)
            else:
                self._missed.add(holder, trio.current_time())

    async def copy_from_disk(
        self, offerer: NodeId, offer: StudyHolders, links: Bulk
    ) -> OfferAnswer:
        """Answer an offer that came on a portable disk, and if it is accepted make the copy.

        `links` reads the disk. If the study is being copied over the mesh, this takes over.

        Raises:
            MeshError: not all of it can be read. The rest is copied over the mesh.
        """
        uid = offer[0].study_uid
        while (running := self._running.get(uid)) is not None:
            running.scope.cancel()
            await self._wanted.wait()
        self._running[uid] = _RunningCopy(offerer)
        try:
            (answer,) = await self.answer_offers(offerer, [offer])
            accepted = await self._store.call(self._store.accepted.get, uid)
            if answer is OfferAnswer.ACCEPTED and accepted is not None:
                await self._fetch_and_lease(accepted, [offerer], links, from_disk=True)
            return answer
        finally:
            del self._running[uid]
            self._wake()

    async def _fetch_and_lease(
        self,
        accepted: AcceptedStudy,
        holders: Sequence[NodeId],
        links: Bulk,
        *,
        from_disk: bool = False,
    ) -> None:
        study = accepted.study
        copy = partial(self._fetcher.copy, study.study_uid, holders, links)
        if from_disk:  # it cannot have grown since it was offered
            done = await copy(window_bytes=WINDOW_BYTES)
        else:
            done = await copy(partial(self._reserve, study.study_uid))
        held = await trio.to_thread.run_sync(self._held, accepted, done)
        if held is None:
            raise Unavailable("Not all of its instances are available.")
        now_s = self._context.clock.wall_s()

        def note(held: LeasedStudy = held) -> bool:
            if self._store.is_removed(study.study_uid):
                return False
            self._store.accepted.copy_made(accepted, held, now_s)
            return True

        if not await self._store.call(note):
            raise Unavailable("Its former copy is being deleted.")
        for offerer in {accepted.offerer: None} | self._offerers.pop(study.study_uid, {}):
            self._report(offerer, study.study_uid)
        log.info("copy_made", study=study.study_uid, offerer=short(accepted.offerer))

    async def _reserve(self, study_uid: str, size: int) -> None:
        offered_bytes = (await self.space()).offered_bytes
        if not await self._store.call(self._store.accepted.reserve, study_uid, size, offered_bytes):
            raise OfferedSpaceUsed("Its {n} MiB exceed the space for other clinics.").format(
                n=size // MIB
            )

    def _held(self, accepted: AcceptedStudy, done: FetchDone) -> LeasedStudy | None:
        """The state of the study here; None if the offerer had more. Runs in a worker thread.

        The lease also covers instances beyond the offer, and offered ones that are inactive
        versions here. Another owner's manifest may list instances that are not available to this
        node. The lease is then for the offered version alone, if its root proves that it is here.
        """
        study = accepted.study
        entries = self._archive.study_entries(study.study_uid)
        if done.partial:
            return study if accepted.offerer != self._node and self._has(study, entries) else None
        root = study_root(entries)
        size = sum(entry.size_bytes for entry in entries)
        asked = accepted.offerer in accepted.holders and accepted.offerer not in done.unheard
        if not (asked or root == study.root):
            return None
        return LeasedStudy(study.study_uid, study.origin, root, len(entries), size)

    def _has(self, offered: LeasedStudy, shown: Sequence[InstanceEntry]) -> bool:
        """Whether an offered version is the shown one, or an owner's that is wholly here."""
        here = contents_of(shown) | self._archive.versions.inactive(e.sop_uid for e in shown)
        manifests = self._fetcher.manifests.kept(offered.study_uid, update_own=False)
        return any(
            study_root(version) == offered.root and contents_of(version) <= here
            for version in (shown, *(manifest.entries for manifest in manifests))
        )

    async def _note_failure(self, accepted: AcceptedStudy, fault: MeshError) -> None:
        uid = accepted.study.study_uid
        log.info("copy_failed", study=uid, offerer=short(accepted.offerer), cause=fault.what)
        now_s = self._context.clock.wall_s()

        def note() -> bool:
            if isinstance(fault, DiskFull | OfferedSpaceUsed):
                self._store.accepted.drop_accepted(uid)  # the next offer is then refused
                return True
            return self._store.accepted.copy_failed(accepted, now_s)

        if await self._store.call(note):
            self._offerers.pop(uid, None)
            await trio.to_thread.run_sync(self._discard, uid)

    def _discard(self, study_uid: str) -> None:
        for stage in Selection(study_uid).stages:
            if stage in self._archive.selections():
                self._archive.discard(stage)

    # ------------------------------------------------------------ reports

    async def stop(self) -> None:
        """Make no more copies, and report the last leases. Copying resumes at the next start.

        An owner cannot confirm a stopped node's statement if that has a lease it does not know.
        """
        self._is_stopping = True
        while self._running:
            for running in self._running.values():
                running.scope.cancel()
            await self._wanted.wait()
        await self._reporter.catch_up()

    def _report(self, offerer: NodeId, study_uid: str) -> None:
        if offerer != self._node:
            self._leased.setdefault(offerer, {})[study_uid] = None
            self._reporter.wake()

    async def _report_leases(self) -> None:
        if not self._is_stopping:
            await trio.sleep(REPORT_S)
        leased = self._leased
        self._leased = {}
        async with trio.open_nursery() as nursery:
            for offerer, study_uids in leased.items():
                nursery.start_soon(self._report_to, offerer, study_uids)

    async def _report_to(self, offerer: NodeId, study_uids: dict[str, None]) -> None:
        try:
            async with self._links.requests(offerer) as requests:
                await requests.exchange(
                    self._store, lambda table: report_copies(table, offerer, study_uids)
                )
        except MeshError as fault:
            log.info("promises_unreported", peer=short(offerer), cause=fault.what)
