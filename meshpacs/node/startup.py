"""`open_node` opens, starts and stops all parts of a node."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import Any, NamedTuple, TypeVar

import structlog
import trio

from meshpacs.archive.disk_monitor import DiskMonitor
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.archive.files.disk_space import free_reserve_to_start
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND, NodeId, short
from meshpacs.common.structs import replace
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.compression.compressor import Codecs
from meshpacs.mesh.engine_driver import wall_us
from meshpacs.mesh.fetching.bulk_client import RETURN_S
from meshpacs.mesh.fetching.bulk_server import BulkServer
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.node.attachments.attachments import Attachments
from meshpacs.node.audit.access_changes import AccessChanges
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.member_requests import AuditRequests
from meshpacs.node.audit.messages import Event
from meshpacs.node.audit.syslog import SyslogSender, unsent_entries
from meshpacs.node.backup.backup import backup_age
from meshpacs.node.backup.old_home_import import OldHomeImport
from meshpacs.node.backup.partial_restore import Backups, replaced_archive
from meshpacs.node.backup.restored_home import RestoredHome, missing_decisions
from meshpacs.node.backup.schedule import BackupSchedule
from meshpacs.node.core.checks import Check, Report
from meshpacs.node.core.config import MIB
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.home import Home
from meshpacs.node.core.init_join import read_stored_identity
from meshpacs.node.core.own_addresses import local_port_worker
from meshpacs.node.core.sqlite_store import SqliteStore
from meshpacs.node.corrections.moves import SeriesMoves
from meshpacs.node.corrections.patient_corrections import PatientCorrections
from meshpacs.node.corrections.study_corrections import Corrections, use_notes
from meshpacs.node.delivery import DeliveryService
from meshpacs.node.erasure.apply_erasures import ErasedCopies
from meshpacs.node.erasure.instance_erasures import InstanceErasures
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.local_deletion import StudyDeletion
from meshpacs.node.erasure.mesh_erasure import Erasures
from meshpacs.node.erasure.patient_traces import PatientTraces
from meshpacs.node.erasure.restricted_copies import RestrictedCopies
from meshpacs.node.erasure.retention import Retention
from meshpacs.node.export.exports import Exports
from meshpacs.node.health.alerts import Notifier
from meshpacs.node.health.disks import databases_on_share
from meshpacs.node.health.health_checks import HealthReporter
from meshpacs.node.health.history import MeshHistory
from meshpacs.node.health.query_path import QueryPath
from meshpacs.node.health.status_report import StatusReporter
from meshpacs.node.membership.founders import Founders
from meshpacs.node.membership.last_heard import (
    last_heard_worker,
    restore_last_heard,
    write_last_heard,
)
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.relay_links import RelayLinks, RelayTimes
from meshpacs.node.membership.retirement import Departures, retirement_note
from meshpacs.node.migration.migration import Migration
from meshpacs.node.network import Network
from meshpacs.node.outgoing.gate import Gate
from meshpacs.node.outgoing.member_source import MemberSources
from meshpacs.node.outgoing.metadata_preparation import MetadataPreparation
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.ownership.handovers import Handovers
from meshpacs.node.ownership.owners import Ownership
from meshpacs.node.patients.checks import former_issuer, missing_issuer, shared_issuer
from meshpacs.node.patients.identity import Patients
from meshpacs.node.patients.linked_patients import PatientLinks
from meshpacs.node.prefetch.connections import PrefetchLinks
from meshpacs.node.prefetch.prefetcher import Prefetcher
from meshpacs.node.rejections.rejections import Rejections
from meshpacs.node.repair.archive_check import archive_workers
from meshpacs.node.repair.lost_studies import OwnStudies
from meshpacs.node.repair.manifest_recovery import manifest_worker
from meshpacs.node.repair.scrubbing import ImageChecks, damaged_images
from meshpacs.node.replication.checks import unknown_members
from meshpacs.node.replication.intervals import CopyTimes
from meshpacs.node.replication.replicator import CopyService
from meshpacs.node.replication.study_rules import StudyRules
from meshpacs.node.research.collections.cohorts import Cohorts
from meshpacs.node.research.collections.collection_archive import Shared
from meshpacs.node.research.collections.manager import Collections
from meshpacs.node.research.datasets.datasets import Datasets
from meshpacs.node.research.reviews.reviews import Reviews
from meshpacs.node.research.teaching.case_search import CaseSearch
from meshpacs.node.research.teaching.publishing import Publishing
from meshpacs.node.restrictions.emergency_access import Emergencies
from meshpacs.node.restrictions.restrictions import Restrictions
from meshpacs.node.restrictions.table import RestrictionTable
from meshpacs.node.restrictions.unreleased import UnreleasedStudies
from meshpacs.node.s3.service import S3Service
from meshpacs.node.search.finder import Finder, ask_everyone, locate_study
from meshpacs.node.search.text_indexing import TextIndexing
from meshpacs.node.service import NodeService
from meshpacs.node.sharing.browser_relay import ViewerLinks
from meshpacs.node.sharing.share_rules import LinkRules
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.node.storage_commitment import CommitmentCheck, CommitmentStore
from meshpacs.node.study_state.losses import LostStudies, still_lost
from meshpacs.node.study_state.states import StudyStates
from meshpacs.node.worklist.mpps_store import PerformedSteps
from meshpacs.node.worklist.work_items import WorkItems
from meshpacs.transcoding.worker_pool import DecoderPool, Transcoder

log = structlog.get_logger()

# A stop takes less than 5 s: these three limits, and 1 s in which links are closed.

ROSTER_WRITE_S = 1.0
"""Seconds that a stop waits until the roster and the boot numbers are written."""

ARCHIVE_CLOSE_S = 2.5
"""Seconds to close the archive: `CLOSE_S` of `archive/executor.py` and an SQLite checkpoint."""

STORE_CLOSE_S = 0.4
"""Seconds to close each SQLite file beside the archive; includes its own `CLOSE_S`."""

Store = TypeVar("Store", bound=SqliteStore | WorkItems | UnreleasedStudies)


@asynccontextmanager
async def open_node(
    home: Home,
    config: ConfigFile,
    *,
    settings: Settings | None = None,
    only_neighbours: tuple[NodeId, ...] = (),
    copy_times: CopyTimes | None = None,
    relay_times: RelayTimes | None = None,
    is_whole: bool = True,
) -> AsyncIterator[NodeService]:
    """Run the node of this home. Leaving the context stops it cleanly.

    With `only_neighbours` the overlay is frozen: the node connects to these members and accepts no
    other neighbours.

    Members are answered once all parts have started. A caller that adds parts passes
    `is_whole=False`, and sets `context.requests.started` itself.

    Raises:
        LocalFault: the home has no node or is in use, or the node cannot listen on an address.
        Damaged: a file of the home cannot be read.
    """
    if only_neighbours:
        settings = replace(
            settings or Settings(), frozen_overlay=True, frozen_neighbours=only_neighbours
        )
    free_reserve_to_start(home.archive)
    with home.lock():
        stored_identity = read_stored_identity(home)
        values = config.config
        executor = await ArchiveExecutor.open(
            home.archive,
            values.default_charset,
            values.keep_free_mib * MIB,
            values.issuer,
            lambda: stored_identity.roster.issuers,
            home.folder_id(values.images),
            values.corrections,
        )
        try:
            restricted = RestrictionTable(home.restrictions_file)

            def borrowed() -> list[str]:
                now_s = wall_us() // SECOND
                return [e.study_uid for e in restricted.now.borrowed if now_s < e.until_s]

            async with (
                _closed(await CommitmentStore.open(home.commitments, wall_us)) as commitments,
                _closed(
                    await NoteStore.open(home.notes, stored_identity, wall_us, borrowed)
                ) as notes,
                _closed(WorkItems(home.work_items)) as work_items,
                _closed(
                    UnreleasedStudies(home.unreleased, executor.archive.unreleased)
                ) as unreleased,
            ):
                network = Network(
                    home, config, stored_identity, executor, await executor.boots(), settings
                )
                stores = _Stores(commitments, notes, restricted, work_items, unreleased)
                async with _Features(network, stores, copy_times, relay_times).run() as service:
                    if is_whole:
                        service.context.requests.started.set()
                    yield service
        finally:
            with trio.move_on_after(ARCHIVE_CLOSE_S, shield=True):
                await executor.close()


@asynccontextmanager
async def _closed(store: Store) -> AsyncIterator[Store]:
    """Close a store at the end of the context."""
    try:
        yield store
    finally:
        with trio.move_on_after(STORE_CLOSE_S, shield=True):
            await store.close()


class _Stores(NamedTuple):
    """The open files of a home beside its archive."""

    commitments: CommitmentStore
    notes: NoteStore
    restricted: RestrictionTable
    work_items: WorkItems
    unreleased: UnreleasedStudies


class _Basics:
    """The parts that most features use: ownership, fetches, notes, audit log and gate."""

    def __init__(self, network: Network, notes: NoteStore) -> None:
        context = network.context
        archive, roster, connections = context.archive, context.roster, context.connections
        manifests = ManifestStore(context.node, archive, network.crypto, roster.head, notes.erased)
        self.context, self.manifests = context, manifests
        self.ownership = Ownership(context, manifests, notes)
        self.codecs = Codecs(lambda: network.nursery)
        self.services = FetchServices(
            archive=archive,
            manifest_store=manifests,
            locate=partial(locate_study, context),
            bulk=connections.bulk,
            report_fault=connections.report_fault,
            names=context.names,
            correct=partial(use_notes, archive, notes, context.node, self.ownership.owner_of),
            return_s=RETURN_S,
            codecs=self.codecs,
        )
        self.fetcher = FetchManager(context.node, archive, self.services)
        self.exchange = NoteExchange(context, notes)
        self.links = PatientLinks(context.home.patient_links_file)
        self.audit = AuditLog(
            context.home.audit_log,
            context.config.config.name,
            context.executor,
            notes,
            context.node,
        )
        self.finder = Finder(context, self.fetcher.holdings)
        self.patients = Patients(
            self.links, self.finder.find_quickly, lambda: context.config.config.issuer,
            context.issuers,
            lambda patient, what: self.audit.note(Event.CHANGED, patient=patient, detail=what),
        )  # fmt: skip
        context.events.deleted.add(self.audit.note_removed)
        context.events.erased.add(self.audit.note_removed)
        self.decoders = DecoderPool()
        self.transcoder = Transcoder(self.decoders)
        self.gate = Gate(context.executor, self.transcoder, self.audit, context.names)
        self.performed = PerformedSteps(context, notes, self.audit, self.gate.wait_hidden)
        self.reviews = Reviews(context, self.gate, self.audit, lambda: network.nursery)
        self.sources = MemberSources(self.gate, archive, manifests, self.exchange.catch_up)
        self.bulk_server = BulkServer(
            roster.members, connections.report_fault, self.sources.open, context.requests.handlers,
            self.codecs,
        )  # fmt: skip
        network.prepare_answer = self.sources.prepare_answer


class _Decisions:
    """The features that sign and apply decisions about studies."""

    def __init__(self, base: _Basics, membership: Membership, stores: _Stores) -> None:
        context, exchange, ownership = base.context, base.exchange, base.ownership
        services, gate, audit = base.services, base.gate, base.audit
        self.handovers = Handovers(context, membership, exchange, audit)
        context.archive.set_successors(context.node, self.handovers.successors)
        self.hidden = RestrictedCopies(context, exchange, base.manifests, ownership, gate)
        self.erased = ErasedCopies(
            context, exchange, services, base.fetcher, ownership, self.hidden, gate
        )
        self.holds = LegalHolds(context, exchange, audit)
        self.retention = Retention(context, ownership)
        self.erasures = erasures = Erasures(
            context,
            exchange,
            services,
            self.erased,
            self.hidden,
            self.holds,
            self.retention,
            ownership,
            audit,
            PatientTraces(context, base.patients, ownership, exchange.store, base.performed),
        )
        self.restrictions = restrictions = Restrictions(
            context, stores.restricted, exchange, erasures, audit, gate, ownership, base.links,
            base.manifests, stores.unreleased,
        )  # fmt: skip
        self.emergencies = Emergencies(context, restrictions, exchange.store, erasures, audit)
        self.corrections = Corrections(context, exchange, self.holds, ownership)
        of_instances = InstanceErasures(erasures, exchange.store)
        self.rejections = Rejections(context, ownership, of_instances, gate, audit)
        self.moves = SeriesMoves(context, ownership, of_instances, restrictions, gate, audit)
        self.rules = StudyRules(
            ownership.owns, ownership.owner_of, self.holds.is_held, erasures.is_erased,
            restrictions.kept_inside, ownership.is_incomplete,
            partial(still_lost, context, exchange.store), base.manifests.signed,
            self.hidden.held_by,
        )  # fmt: skip


class _Features:
    """Creates the features of a node, each after those that it uses, and runs them."""

    def __init__(
        self,
        network: Network,
        stores: _Stores,
        copy_times: CopyTimes | None,
        relay_times: RelayTimes | None,
    ) -> None:
        context, membership = network.context, network.membership
        self._network = network
        self._base = base = _Basics(network, stores.notes)
        self._decided = decided = _Decisions(base, membership, stores)
        copies = CopyService(
            context, membership, base.fetcher, base.bulk_server, base.sources, base.manifests,
            decided.rules, copy_times,
        )  # fmt: skip
        lost = LostStudies(
            context, stores.notes, lambda: copies.lost, decided.restrictions.withholds
        )
        context.engine_driver.count_lost = lost.count
        self._relays = RelayLinks(context, membership, network.acceptor, network.relay, relay_times)
        self._text_indexing = TextIndexing(context)
        self._disk_monitor = DiskMonitor(context.executor)
        status = StatusReporter(
            context, membership, self._disk_monitor, self._relays, stores.commitments
        )
        cohorts = Cohorts(
            context, base.ownership, stores.notes, base.links, decided.restrictions.kept_inside
        )
        shared = Shared(
            context, base.gate, base.transcoder, base.audit, network.crypto, cohorts.has_changed,
            base.codecs,
        )  # fmt: skip
        self._collections = collections = Collections(shared, cohorts, base.reviews)
        self._service = self._create_service(stores, copies, status)
        self._add_checks()
        collections.notify = self._service.notifier.send
        self._restored = RestoredHome(
            context, base.exchange, base.gate, decided.restrictions.catch_up
        )

    def _create_service(
        self, stores: _Stores, copies: CopyService, status: StatusReporter
    ) -> NodeService:
        """Add the features that have no task of their own, and that only servers use."""
        base, decided, membership = self._base, self._decided, self._network.membership
        context, services, fetcher = base.context, base.services, base.fetcher
        config, audit, restrictions = context.config, base.audit, decided.restrictions
        finder, patients, ask = base.finder, base.patients, partial(ask_everyone, context)
        states = StudyStates(
            context, base.ownership, base.exchange, services, fetcher, ask, copies.leases,
            copies.popular.of_study, decided.retention.kept_until,
        )  # fmt: skip
        health = HealthReporter(context, status, copies, decided.erasures)
        schedule = BackupSchedule(context.home, config)
        retrievals = Retrievals(context, base.gate, fetcher)
        prefetch = Prefetcher(
            context, patients, restrictions, decided.erasures.is_restricted, fetcher,
            PrefetchLinks(context, base.sources, base.codecs), audit,
        )  # fmt: skip
        copies.pinned.append(prefetch.kept)
        migration = Migration(context, stores.notes, base.ownership, stores.unreleased, audit)
        s3 = S3Service(context, stores.unreleased)
        return NodeService(
            context=context,
            finder=finder,
            gate=base.gate,
            retrievals=retrievals,
            reviews=base.reviews,
            exports=Exports(
                context,
                base.gate,
                retrievals,
                patients,
                base.transcoder,
                base.reviews,
                self._collections.opt_outs.studies,
            ),
            collections=self._collections,
            datasets=Datasets(self._collections),
            cases=CaseSearch(self._collections, retrievals),
            publishing=Publishing(self._collections, base.reviews),
            attachments=Attachments(
                finder,
                patients,
                base.gate,
                base.ownership,
                base.manifests,
                base.transcoder,
                audit,
                stores.unreleased,
            ),
            transcoder=base.transcoder,
            manifest_store=base.manifests,
            ownership=base.ownership,
            handovers=decided.handovers,
            audit=audit,
            access_changes=AccessChanges(context, base.exchange, audit),
            link_rules=LinkRules(context, stores.notes),
            audit_requests=AuditRequests(context, audit, restrictions.withholds),
            membership=membership,
            founders=Founders(context, membership),
            departures=Departures(context, membership, states, stores.unreleased),
            patients=patients,
            deletion=StudyDeletion(
                context,
                services,
                fetcher,
                decided.holds,
                states,
                decided.retention,
                decided.hidden,
            ),
            study_states=states,
            erasures=decided.erasures,
            holds=decided.holds,
            restrictions=restrictions,
            emergencies=decided.emergencies,
            corrections=decided.corrections,
            moves=decided.moves,
            rejections=decided.rejections,
            patient_corrections=PatientCorrections(
                context, decided.corrections, audit, finder.find_quickly, patients, restrictions
            ),
            copies=copies,
            prefetch=prefetch,
            migration=migration,
            s3=s3,
            own_studies=OwnStudies(context, services, ask, base.ownership, decided.hidden),
            backups=Backups(context, services, base.exchange, decided.erased, audit),
            backup_schedule=schedule,
            old_home_import=partial(
                OldHomeImport, context, services, base.exchange, restrictions, stores.unreleased
            ),
            delivery=DeliveryService(context, membership, base.gate),
            viewer_links=ViewerLinks(context),
            commitments=stores.commitments,
            commitment_check=CommitmentCheck(context.executor),
            work_items=stores.work_items,
            performed_steps=base.performed,
            status=status,
            health=health,
            history=MeshHistory(context, status, copies),
            query_path=QueryPath(context),
            notifier=Notifier(
                lambda: config.config,
                health.report,
                context.home.notified,
                lambda: context.names().values(),
            ),
        )

    def _add_checks(self) -> None:
        node, context = self._service, self._base.context
        add = context.checks.add

        def of_context(*checks: Callable[[NodeContext], Any]) -> Iterator[Check]:
            return (partial(check, context) for check in checks)

        add(Report.BOTH, node.rejections.problems, node.s3.problems, in_thread=True)
        add(Report.BOTH, *of_context(missing_issuer))
        add(Report.STATUS, node.migration.problems_of_status, node.copies.problems)
        add(
            Report.HEALTH, node.migration.problems, node.backup_schedule.problems,
            node.collections.problems, node.notifier.problems,
            lambda: context.workers.problems(only_bugs=self._disk_monitor.is_failing),
            *of_context(unknown_members, retirement_note, shared_issuer, former_issuer),
            *of_context(damaged_images, backup_age, missing_decisions, replaced_archive),
        )  # fmt: skip
        add(Report.HEALTH, *of_context(unsent_entries, databases_on_share), in_thread=True)
        # These take long in a large archive, and their alerts must not be left out.
        add(Report.HEALTH, node.emergencies.problems, node.handovers.problems, limit_s=inf)

    def _workers(self) -> Iterator[Worker]:
        """The workers that start once the node serves members."""
        base, decided, service = self._base, self._decided, self._service
        context = base.context
        if context.config.config.discover:
            announce = partial(self._network.local_network.run, context.node)
            yield local_port_worker("local_network", context.listening, announce)
        for part in (
            self._disk_monitor, service.membership, service.copies, base.audit,
            SyslogSender(context.home, lambda: context.config.config), decided.emergencies,
            decided.corrections, decided.hidden, decided.handovers, decided.rejections,
            MetadataPreparation(context), self._text_indexing, base.performed,
            ImageChecks(context, base.fetcher), service.access_changes, self._restored,
            service.backup_schedule,
        ):  # fmt: skip
            yield part.worker
        yield from (*self._relays.workers(), *decided.restrictions.workers, *service.s3.workers)
        yield from archive_workers(context)
        yield last_heard_worker(context)
        yield manifest_worker(context, base.services, base.exchange, decided.erasures)
        yield Worker("absent_reviews", base.reviews.forget_absent, UNTIL_WOKEN)
        yield Worker("old_reviews", service.exports.discard_old_reviews, UNTIL_WOKEN)

    @asynccontextmanager
    async def run(self) -> AsyncIterator[NodeService]:
        """Start everything; stop it when the context is left."""
        network, base, context = self._network, self._base, self._base.context
        # First, so that an address in use is reported before anything runs.
        context.listening = await network.listener.listen(context.config.config.mesh_listen)
        async with trio.open_nursery() as nursery:
            network.nursery = nursery
            nursery.start_soon(context.roster_store.run)
            nursery.start_soon(context.engine_driver.run)
            await nursery.start(context.connections.run, context.engine_driver)
            await nursery.start(base.fetcher.run)
            await nursery.start(context.workers.run, base.exchange.worker)
            await self._decided.erased.apply()  # the archive may have been restored from a backup
            await nursery.start(context.workers.run, *self._decided.erased.workers)
            await nursery.start(self._collections.run)
            await nursery.start(network.listener.run)
            await restore_last_heard(context)
            await context.engine_driver.tell(lambda engine, now: engine.start(now))
            await network.membership.publish()
            context.archive.set_decoder(base.decoders.for_threads())
            await nursery.start(context.workers.run, *self._workers())
            await self._service.copies.started.wait()
            log.info(
                "node_up",
                node=short(context.node),
                members=len(context.roster.members()),
                listening=list(context.listening),
                boot=context.boot,
            )
            try:
                yield self._service
            finally:
                with trio.move_on_after(ROSTER_WRITE_S, shield=True):
                    await base.decoders.close()
                    await base.codecs.close()
                    await base.reviews.close()
                    try:
                        await context.roster_store.settled()
                    except MeshError as error:
                        log.warning("ledger_unsettled", what=error.what)
                    with suppress(MeshError):  # an error has ended the node's tasks
                        await write_last_heard(context)
                nursery.cancel_scope.cancel()
