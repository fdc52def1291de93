"""`Replicator`: keeps each study at as many clinics as configured (PROTOCOL 10).

It runs the other modules of this folder while `copies.least` is not 0. The decisions are in
`mesh/replication/`.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault, MeshError, Unavailable, ungrouped
from meshpacs.common.ids import DAY_S, Digest, NodeId, short
from meshpacs.common.instances import study_root
from meshpacs.common.logger import log
from meshpacs.common.phrases import counted
from meshpacs.common.problems import Problem
from meshpacs.common.quantities import size
from meshpacs.common.structs import Frozen, replace
from meshpacs.common.workers import Worker, logged
from meshpacs.mesh.fetching.bulk_client import Bulk
from meshpacs.mesh.fetching.bulk_server import BulkServer
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.protocol.messages import LeasedStudy, LinkPurpose
from meshpacs.mesh.replication.coordinator_leases import LeasedElsewhere
from meshpacs.mesh.replication.extra_copies import room_for_extra
from meshpacs.mesh.replication.policy import POLICY
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.checks import CHECK_S
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import RemovedStudy, StudyEvents
from meshpacs.node.membership.membership import Membership
from meshpacs.node.outgoing.member_source import MemberSources
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.replication.archive_watcher import ArchiveWatcher
from meshpacs.node.replication.copy_maker import CopyMaker
from meshpacs.node.replication.copy_report import CopyReport
from meshpacs.node.replication.copy_server import CopyServer
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.replication.deletion_reports import DeletionReports
from meshpacs.node.replication.disks.disk_export import DiskExport
from meshpacs.node.replication.disks.disk_import import DiskImport
from meshpacs.node.replication.fetched_cache import FetchedCache
from meshpacs.node.replication.forgotten_instances import ForgottenInstances
from meshpacs.node.replication.hourly_contacts import HourlyContacts
from meshpacs.node.replication.intervals import Intervals
from meshpacs.node.replication.last_copies import LastCopies
from meshpacs.node.replication.leased_copy_eviction import LeasedCopyEviction
from meshpacs.node.replication.link_pool import LinkPool
from meshpacs.node.replication.moves import Moves
from meshpacs.node.replication.offers import Offers
from meshpacs.node.replication.own_policy import OwnPolicy
from meshpacs.node.replication.pending_writes import PendingWrites
from meshpacs.node.replication.popular_studies import PopularStudies
from meshpacs.node.replication.replication_state import ReplicationState
from meshpacs.node.replication.storage_proofs import StorageProofs
from meshpacs.node.replication.study_rules import StudyRules
from meshpacs.node.replication.takeover import Takeover
from meshpacs.node.replication.usage_reports import PendingUses, UsageReports
from meshpacs.node.replication.views import (
    CopiesView,
    DelayLimitView,
    DiskExportView,
    DiskImportView,
    DiskProgress,
    Risk,
    StudyAtRisk,
)
from meshpacs.node.study_state.views import Leases

PROGRESS_S = 0.25
"""Seconds between two reports of progress."""

DISK_FREE_S = 5.0
"""Seconds to wait for another export or import to end."""

OnProgress = Callable[[DiskProgress], Awaitable[None]]

LOST_LISTED = 1_000

RESTART_S = 60.0
"""Seconds until the parts start again after the disk has failed."""


class ReplicationParts(Frozen):
    """The parts that exist while replication is on."""

    store: CopyStore
    watcher: ArchiveWatcher
    offers: Offers
    maker: CopyMaker
    contacts: HourlyContacts
    demand: UsageReports
    proofs: StorageProofs
    server: CopyServer
    report: CopyReport
    takeover: Takeover
    cache: FetchedCache
    moves: Moves
    forgotten: ForgottenInstances
    deletions: DeletionReports


class Replicator:
    """Gives copies to other members, and keeps theirs."""

    def __init__(
        self,
        context: NodeContext,
        membership: Membership,
        fetcher: FetchManager,
        bulk_server: BulkServer,
        sources: MemberSources,
        manifests: ManifestStore,
        rules: StudyRules,
        access: ReadAccess,
        repair_links: Bulk,
        state: ReplicationState,
        times: Intervals | None = None,
    ) -> None:
        self._context = context
        self._membership = membership
        self._fetcher = fetcher
        self._bulk_server = bulk_server
        self._sources = sources
        self._manifests = manifests
        self._rules = rules
        self._repair_links = repair_links
        self._state = state
        self._ownership = rules.ownership
        self._times = times or Intervals()
        self.lost: Mapping[str, bool] = {}
        """A recent result of `LeaseTable.lost`, for searches."""
        self._parts: ReplicationParts | None = None
        """The running parts; None while replication is off, or after the disk has failed."""
        self.started = trio.Event()
        """Set once the parts work for the first time, or are known to be off or failing."""
        self._used = PendingWrites[str]()
        """Studies that users here have used."""
        self._uses = PendingUses()
        self.popular = PopularStudies(context, access, lambda: self.store)
        self._disk_lock = trio.Lock()
        """Held while a portable disk is written or read."""
        context.requests.serve_links(LinkPurpose.COPIES, self._serve_copies)
        context.requests.serve_links(LinkPurpose.BULK, self._serve_fetch)
        self.worker = Worker(
            "replication", self._run_while_on, 0, retry_s=Backoff(RESTART_S, RESTART_S)
        )

    def listen(self, events: StudyEvents) -> None:
        """Follow what happens to the studies here."""
        events.used.add(self._note_used)
        events.opened.add(self._note_opened)
        events.deleted.add(self._note_deleted)
        events.erased.add(self._note_erased)
        events.erasures_applied.add(self._forget_erased)
        events.restricted.add(self._note_restricted)
        events.restored.add(self._note_restored)

    @property
    def parts(self) -> ReplicationParts | None:
        return self._parts

    @property
    def store(self) -> CopyStore | None:
        """The store of copies; None while replication is off."""
        return None if self._parts is None else self._parts.store

    async def uncopied(self, sop_uids: Collection[str], copies: int) -> frozenset[str]:
        """The given instances that fewer than `copies` clinics hold, this one included.

        Instances that are not here are left out.
        """
        archive = self._context.archive
        store = self.store

        def read() -> tuple[dict[str, str], dict[str, Digest]]:
            studies = archive.studies_of(sop_uids)
            roots = {uid: study_root(archive.study_entries(uid)) for uid in set(studies.values())}
            return studies, roots

        studies, roots = await self._context.executor.read(read)
        if store is None:
            return frozenset(studies)
        lacking = await store.do(
            lambda _: {uid for uid, root in roots.items() if store.copies_of(uid, root) < copies}
        )
        return frozenset(sop_uid for sop_uid, uid in studies.items() if uid in lacking)

    async def restricted(self, sop_uids: Collection[str]) -> frozenset[str]:
        """The given instances that are restricted, and therefore not copied."""

        def read() -> frozenset[str]:
            studies = self._context.archive.studies_of(sop_uids)
            restricted = self._rules.restricted()
            return frozenset(sop_uid for sop_uid, uid in studies.items() if uid in restricted)

        return await self._context.executor.read(read)

    async def studies_from(self, origins: Collection[NodeId]) -> set[str]:
        """The studies that these nodes have received, as far as replication has a record."""
        store = self.store
        return set() if store is None else await store.call(store.studies_from, origins)

    @property
    def _least(self) -> int:
        return self._context.config.config.copies_least

    async def _run_while_on(self) -> None:
        """Wait until copies are switched on, and work until their number or policy changes."""
        if not self._least:
            self.started.set()
            await self._membership.publish_hours(b"")
        while not self._least:
            await trio.sleep(self._times.look_s)
        try:
            await self._run_parts(self._least)
        finally:
            self.started.set()  # after a fault, the node starts without replication

    async def _run_parts(self, least: int) -> None:
        """Work until the configuration changes."""
        context = self._context
        started_s = context.clock.wall_s()
        name = context.config.config.copies_policy
        policy = OwnPolicy(name, context.home.folder) if name else POLICY
        store = await CopyStore.open(context.home.copies, context.node, least, started_s, policy)
        try:
            links = LinkPool(context.connections.copies, context.connections.copy_requests)
            parts = self._create_parts(store, links)
            await parts.demand.update_wanted()  # before the holders renew their leases
            await parts.contacts.load()
            self._parts = parts  # first: the members that the workers contact call back at once
            self._state.store = store
            self._state.attendance = parts.contacts.attendance
            async with trio.open_nursery() as nursery:
                await nursery.start(context.workers.run, links.worker, *self._workers_of(parts))
                while self._least == least and context.config.config.copies_policy == name:
                    self.started.set()
                    await trio.sleep(self._times.look_s)
                nursery.cancel_scope.cancel()
        finally:
            self._parts = self._state.store = None
            self._state.attendance = {}
            self.lost = {}
            with trio.CancelScope(shield=True):
                if isinstance(policy, OwnPolicy):
                    await trio.to_thread.run_sync(policy.close)
                await store.close()

    def _workers_of(self, parts: ReplicationParts) -> tuple[Worker, ...]:
        times = self._times
        store = parts.store
        ready = parts.contacts.ready.wait

        async def note_lost() -> None:
            self.lost = await store.call(store.table.lost)

        async def to_fetch() -> list[str]:
            shared = [uid for uid, is_restricted in self.lost.items() if not is_restricted]
            if not (uids := [*await self._still_lost(shared), *await _incomplete(parts)]):
                return []
            inside = await self._context.executor.read(self._rules.restricted)
            return await self._context.executor.read(lambda: [u for u in uids if u not in inside])

        last_copies = LastCopies(
            self._fetcher, self._repair_links, times, to_fetch, self._note_used
        )
        report_uses = partial(parts.demand.keep_up, parts.contacts, times)
        return (
            *parts.contacts.workers,
            Worker("archive_watcher", parts.watcher.keep_up, times.look_s),
            Worker("takeover", parts.takeover.keep_up, times.look_s),
            *parts.maker.workers,
            Worker("storage_proofs", parts.proofs.reread, times.hour_s),
            parts.offers.worker,
            parts.moves.worker,
            parts.forgotten.worker,
            parts.deletions.worker,
            Worker("usage_reports", report_uses, times.uses_s, prepare=ready),
            Worker("cache", partial(parts.cache.keep_up, times), times.uses_s, prepare=ready),
            Worker("lost_studies", note_lost, times.look_s),
            Worker("last_copies", last_copies.fetch_next, times.quiet_s, prepare=ready),
        )

    def _create_parts(self, store: CopyStore, links: LinkPool) -> ReplicationParts:
        context = self._context
        times = self._times
        maker = CopyMaker(context, store, self._fetcher, links, self._used, self._rules.restricted)
        offers = Offers(context, store, links, maker, times)
        moves = Moves(context, store, times, offers.worker.wake)
        space = LeasedCopyEviction(context, store, self._fetcher, self._rules, moves)
        proofs = StorageProofs(context, store, times)

        def renew_now(coordinator: NodeId) -> None:
            contacts.renew_now(coordinator)

        watcher = ArchiveWatcher(context, store, times, offers.worker.wake, renew_now, self._rules)
        demand = UsageReports(
            context, store, self._fetcher, watcher, self._ownership, self._uses, offers.worker.wake
        )
        contacts = HourlyContacts(
            context,
            self._membership,
            store,
            links,
            times,
            # No lease is renewed for a study that was lost while the node was off.
            hourly=(
                watcher.wait_compared,
                watcher.forget_erased,
                space.check,
                space.remove_released,
            ),
            asks=(demand.report, space.ask_release, moves.contact, proofs.ask),
            on_change=offers.worker.wake,
        )
        offers.contacts = moves.contacts = contacts
        progress = self._sources.copy_progress
        report = CopyReport(context, store, contacts, self._rules, progress)
        cache = FetchedCache(
            context, store, self._fetcher, links, contacts, watcher, self._rules, self.is_needed
        )

        async def recount() -> None:
            await contacts.recount()
            await space.check()
            for owner in await store.call(store.partners):  # it may be a new coordinator
                contacts.renew_now(owner)

        takeover = Takeover(context, store, self._ownership, recount)
        forgotten = ForgottenInstances(context, store, self._manifests, watcher)
        server = CopyServer(
            context, store, maker, contacts, proofs, self._bulk_server, progress,
            offers.worker.wake, self._rules, takeover, demand, moves, forgotten,
        )  # fmt: skip
        return ReplicationParts(
            store, watcher, offers, maker, contacts, demand, proofs, server, report, takeover,
            cache, moves, forgotten, DeletionReports(store, links),
        )  # fmt: skip

    async def overview(self, listed: range = range(0)) -> CopiesView:
        """All copies, as this node knows them. A role without an archive has none.

        `listed` are the wanted positions in the list of studies at risk.
        """
        parts = self._parts
        own = self._context.roster.members().get(self._context.node)
        if parts is not None and (own is None or own.answers):
            arriving = await self._catch_up(parts)
            space = await parts.maker.space()
            view = await parts.report.overview(space, listed.stop)
            lost = await self._still_lost(view.lost_studies)
            view = replace(
                view,
                arriving=arriving,
                lost=len(lost),
                lost_studies=lost[:LOST_LISTED],
                always_on=await parts.moves.view(space),
                cache=await parts.cache.view(),
                incomplete=await _incomplete(parts),
                delay_limit=self._delay_limit(),
            )
            return await _with_list(parts, view, lost, listed) if listed else view
        config = self._context.config.config
        return CopiesView(
            on=False,
            least=config.copies_least,
            most=config.copies_most,
            studies=0,
            only_here=0,
            owed=0,
            owed_bytes=0,
            ready_s=None,
            held=0,
            held_bytes=0,
            offered_bytes=0,
            away_until_us=0,
            members=(),
            delay_limit=self._delay_limit(),
        )

    def _delay_limit(self) -> DelayLimitView:
        delays = self._context.connections.pacer.delays
        upload = delays.upload.limit_bytes_s
        download = delays.download.limit_bytes_s
        return DelayLimitView(
            upload_bytes_s=None if upload is None else round(upload),
            download_bytes_s=None if download is None else round(download),
        )

    def policy_problems(self) -> list[Problem]:
        """Whether the class of `copies.policy` is in use; nothing if there is none."""
        policy = None if self.store is None else self.store.policy
        return [policy.problem()] if isinstance(policy, OwnPolicy) else []

    async def _catch_up(self, parts: ReplicationParts) -> bool:
        with trio.move_on_after(CHECK_S), suppress(MeshError):  # `status` reports the disk
            return await parts.watcher.catch_up()
        return False

    async def _still_lost(self, unkept: Sequence[str]) -> tuple[str, ...]:
        if unkept:
            with trio.move_on_after(CHECK_S), suppress(MeshError):
                return await self._context.executor.read(self._rules.still_lost, unkept)
        return tuple(unkept)

    async def leases(self, study_uid: str) -> Leases | None:
        """A study's leases and the plan for its copies; None if this node has no record of it."""
        if (parts := self._parts) is None:
            return None
        await self._catch_up(parts)
        return await parts.report.leases(study_uid)

    async def compare(self, study_uids: Sequence[str]) -> None:
        """Record the present state of these studies, if replication is on."""
        if (parts := self._parts) is not None:
            await parts.watcher.compare(study_uids)

    async def leased_elsewhere(self, *study_uids: str) -> list[LeasedElsewhere]:
        """All own studies that are here, or these, with the other members that keep them.

        Raises:
            LocalFault: replication is off.
        """
        parts = self._working_parts()
        if not study_uids:
            await self._catch_up(parts)
        read = partial(parts.store.table.leased_elsewhere, self._context.clock.wall_s())
        uids = study_uids or ("",)
        return await parts.store.do(lambda _: [study for uid in uids for study in read(uid)])

    async def deleted_studies(self) -> list[str]:
        """The own studies that were deleted here, even if cached. A rebuilt index forgets none."""
        await self.started.wait()
        if (store := self.store) is None:
            return []
        return await store.call(partial(store.table.absent, only_deleted=True))

    async def ages(self) -> dict[str, tuple[int, int]]:
        """See `StudyAges.days_and_arrivals`."""
        store = self._working_parts().store
        return await store.call(store.demand.ages.days_and_arrivals)

    async def can_replace_own(self, study: LeasedElsewhere) -> bool:
        """Whether a study lacks copies at other members that members with space can make now."""
        parts = self._working_parts()
        lacking = self._least - len(study.holders)
        allowed = self._context.own_allowed_holders()
        takers = {
            member
            for member, space in parts.contacts.spaces.items()
            if member not in (*study.holders, *parts.contacts.gone)
            and (not allowed or member in allowed)
            and self.is_online(member)
            and room_for_extra(space.offered_bytes, space.used_bytes) >= study.bytes
        }
        if self._least == 1 or not 0 < lacking <= len(takers):  # with 1, no copies leave
            return False
        unable = await parts.store.call(parts.store.unable_to_hold, study.study_uid)
        return lacking <= len(takers - unable)

    async def replace_own(self, *study_uids: str) -> None:
        """Have these own studies, and no others, copied to `copies.least` other members."""
        parts = self._working_parts()
        await parts.store.call(parts.store.table.replace_own, *study_uids)
        parts.offers.worker.wake()

    async def warn_of_holders(self, allowed: Collection[NodeId]) -> LocalFault | None:
        """A warning, if deleted studies would come back once only these members may hold them."""
        if (store := self.store) is None:
            return None
        sizes = await store.call(store.table.stranded, self._context.other_archives(), allowed)
        if not sizes:
            return None
        return LocalFault(
            "This change undoes the deletion of {studies}, which takes up to {size} of this "
            "disk: too few other clinics would be allowed to keep copies.",
            "To avoid that, allow at least {clinics} to hold copies.",
        ).format(
            studies=counted(len(sizes), "study", "studies"),
            size=size(sum(sizes.values())),
            clinics=counted(store.table.least, "other clinic", "other clinics"),
        )

    def is_online(self, member: NodeId) -> bool:
        """Whether a member has answered the last contact, and no dial has failed since."""
        return self._parts is not None and self._parts.contacts.is_online(member)

    def cache_waits_for(self) -> tuple[str, ...]:
        """The names of the absent clinics without which the cache cannot shrink."""
        return () if self._parts is None else self._parts.cache.awaited_clinics()

    async def foreign_bytes(self) -> tuple[int, int]:
        """The sizes of the leased copies for other clinics, and of the cache."""
        if (parts := self._parts) is None:
            return 0, 0
        offers = parts.store.accepted
        held = await parts.store.do(lambda _: offers.held_bytes() - offers.coming_bytes())
        return held, (await parts.cache.view()).bytes

    def _working_parts(self) -> ReplicationParts:
        if self._parts is None:
            raise LocalFault(
                "This node neither gives nor takes copies.",
                "Set copies.least in config.toml; `meshpacs status` says how.",
            )
        return self._parts

    async def export_to_disk(
        self, disk: Path, who: str, on_progress: OnProgress, *, every: bool = False
    ) -> DiskExportView:
        """Write studies that lack copies onto a portable disk, for the member with this name or id.

        By default these are the studies that this member would be offered; with `every` all that it
        lacks. `on_progress` is called several times a second.

        Raises:
            LocalFault: the member takes no copies, or the folder cannot be used.
            Unavailable: the disk is full or has failed. Complete studies stay on it.
        """
        parts = self._working_parts()
        export = DiskExport(
            self._context,
            parts.store,
            parts.contacts,
            self._sources,
            disk,
            self._membership.find_member(who),
        )
        export.check_receiver()
        async with self._use_disk(lambda: export.progress, on_progress):
            arriving = await self._catch_up(parts)
            return replace(await export.run(every=every), arriving=arriving)

    async def import_from_disk(
        self, disk: Path, on_progress: OnProgress, *, from_former: bool = False
    ) -> DiskImportView:
        """Import the copies that a portable disk has for this node.

        With `from_former`, do so even if the clinic that wrote them has left the mesh.

        Raises:
            LocalFault: the disk has no copies for this node.
            Unavailable: it has failed. Copies that were made stay.
        """
        parts = self._working_parts()
        taking = DiskImport(self._context, parts.maker, parts.contacts, self._manifests.check, disk)
        async with self._use_disk(lambda: taking.progress, on_progress):
            return await taking.run(from_former=from_former)

    @asynccontextmanager
    async def _use_disk(
        self, progress: Callable[[], DiskProgress], on_progress: OnProgress
    ) -> AsyncIterator[None]:
        """Report progress until the context ends. One disk is used at a time."""

        async def report() -> None:
            while True:
                await trio.sleep(PROGRESS_S)
                await on_progress(progress())

        with trio.move_on_after(DISK_FREE_S):  # one that was just stopped ends soon
            await self._disk_lock.acquire()
        if self._disk_lock.statistics().owner is not trio.lowlevel.current_task():
            raise Unavailable(
                "Another export or import of copies is running.", "Wait until it has finished."
            )
        try:
            with ungrouped():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(report)
                    yield
                    nursery.cancel_scope.cancel()
        finally:
            self._disk_lock.release()

    async def _note_used(self, study_uid: str) -> None:
        """Record a local use of a study, which then stays after its lease has ended."""
        if self._least:
            self._used.add(study_uid)

    async def _note_opened(self, study_uid: str) -> None:
        if self._least:
            self._uses.add((study_uid, self._context.node))

    def is_needed(self, study_uid: str) -> bool:
        """Whether a study is being used, or pinned."""
        return (
            study_uid in self._context.events.being_read
            or (study_uid, self._context.node) in self._uses
            or any(study_uid in pinned() for pinned in self._context.hooks.pinned)
        )

    async def _note_deleted(self, study: RemovedStudy) -> None:
        """Record that a user deleted a study here, so that no copy of it is accepted."""
        parts = self._parts
        study_uid = study.uid
        if parts is None:
            return
        try:
            coordinator = await parts.store.do(
                lambda _: parts.store.note_deleted(study_uid, study.holders)
            )
            await parts.cache.forget([study_uid])
        except MeshError as fault:  # the next start finds that the study is missing
            log.warning("deletion_not_noted", study=study_uid, cause=fault.what)
            return
        self.lost = {uid: loss for uid, loss in self.lost.items() if uid != study_uid}
        if coordinator is None:
            parts.deletions.add(study_uid)
        else:
            parts.contacts.renew_now(coordinator)
        parts.offers.worker.wake()

    async def _forget_erased(self, _: None) -> None:
        """Follow new erasures of own studies that are not here."""
        if (parts := self._parts) is not None:
            with logged("erasure_not_noted"):
                await parts.watcher.forget_erased()

    async def _note_erased(self, study: RemovedStudy) -> None:
        """Record that instances of a study were erased at all members, and are hidden here."""
        parts = self._parts
        archive = self._context.archive
        study_uid = study.uid
        if parts is not None:
            with logged("erasure_not_noted", study=study_uid):
                await parts.cache.forget([study_uid])  # remaining instances are listed again
                if await self._context.executor.read(self._rules.is_given_up, study_uid, archive):
                    await parts.store.call(parts.store.forget_study, study_uid)
                else:
                    await parts.watcher.compare([study_uid])

    async def _note_restricted(self, study_uids: Collection[str]) -> None:
        """Record that no other clinic may have these studies any more."""
        parts = self._parts
        if parts is not None and study_uids:
            restrict = partial(parts.store.table.set_restricted, restricted=True)
            await parts.store.do(lambda _: list(map(restrict, study_uids)))

    async def _note_restored(self, study_uid: str) -> None:
        """Count a study again after it was restored, or after its erasure was stopped."""
        parts = self._parts
        archive = self._context.archive
        if parts is None:
            return

        def read() -> LeasedStudy | None:
            origins = self._ownership.listed_origins(study_uid)
            entries = archive.study_entries(study_uid)
            if self._ownership.looks_after(study_uid) or not origins or not entries:
                return None
            if set(entries) - {
                entry for manifest in self._manifests.kept(study_uid) for entry in manifest.entries
            }:
                return None  # the owner's offer brings the manifest that lists them again
            total = sum(entry.size_bytes for entry in entries)
            origin = origins[0]
            return LeasedStudy(study_uid, origin, study_root(entries), len(entries), total)

        def note(copy: LeasedStudy) -> None:
            parts.store.table.hold_copy(copy, (), self._context.clock.wall_s())
            # A user here may have fetched it: then it must not be removed to make space.
            parts.store.note_fetched(study_uid)

        parts.offers.await_former_holders(study_uid)
        with logged("copy_not_promised", study=study_uid):
            copy = await self._context.executor.read(read)
            if copy is not None:
                await parts.store.call(note, copy)
                parts.contacts.renew_now(copy.origin)
            else:
                await parts.watcher.compare([study_uid])
                parts.store.resumed.add(study_uid)

    async def _serve_fetch(self, link: Link) -> None:
        """Serve a link over which a member fetches for a user, until it ends."""
        parts = self._parts
        await self._bulk_server.serve(link if parts is None else parts.demand.observe(link))

    async def _serve_copies(self, link: Link) -> None:
        """Serve a member's link for copies until it ends."""
        if self._parts is None:
            log.info("copies_refused", peer=short(link.peer), reason="copies are switched off")
        else:
            await self._parts.server.serve(link)


async def _with_list(
    parts: ReplicationParts, view: CopiesView, lost: Sequence[str], listed: range
) -> CopiesView:
    """Put the lost studies before the other ones at risk, and keep a part, with its dates."""
    entries = [
        *(StudyAtRisk(uid, Risk.LOST) for uid in lost[::-1][: listed.stop]),
        *(StudyAtRisk(uid, Risk.INCOMPLETE) for uid in view.incomplete),
        *view.at_risk,
    ][listed.start : listed.stop]
    days = await parts.store.call(
        parts.store.demand.ages.dates, [entry.study_uid for entry in entries]
    )
    dates = {uid: time.strftime("%Y%m%d", time.gmtime(day * DAY_S)) for uid, day in days.items()}
    total = view.lost + len(view.incomplete) + view.out_of_reach + view.only_here + view.restricted
    return replace(
        view,
        at_risk=tuple(
            replace(entry, study_date=dates.get(entry.study_uid, "")) for entry in entries
        ),
        at_risk_more=max(0, total - listed.stop),
    )


async def _incomplete(parts: ReplicationParts) -> tuple[str, ...]:
    with trio.move_on_after(CHECK_S), suppress(MeshError):  # `status` reports the disk
        return await parts.watcher.incomplete()
    return ()
