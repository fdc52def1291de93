"""`NodeService`: a running node, as the DICOM server, the HTTP server and commands use it."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import structlog
import trio

from meshpacs.archive.file_import.importer import Import, RunningImport
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry, InstanceReference
from meshpacs.common.members import Role
from meshpacs.common.workers import logged
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.attachments.attachments import Attachments
from meshpacs.node.audit.access_changes import AccessChanges
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.member_requests import AuditRequests
from meshpacs.node.audit.messages import Event
from meshpacs.node.backup.old_home_import import OldHomeImport
from meshpacs.node.backup.partial_restore import Backups
from meshpacs.node.backup.schedule import BackupSchedule
from meshpacs.node.core.config import Value
from meshpacs.node.core.config_change import Prepare, change_settings
from meshpacs.node.core.config_file import ConfigView
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.moves import SeriesMoves
from meshpacs.node.corrections.patient_corrections import PatientCorrections
from meshpacs.node.corrections.study_corrections import Corrections
from meshpacs.node.delivery import DeliveryService
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.local_deletion import StudyDeletion
from meshpacs.node.erasure.mesh_erasure import Erasures
from meshpacs.node.export.exports import Exports
from meshpacs.node.health.alerts import Notifier
from meshpacs.node.health.health_checks import HealthReporter
from meshpacs.node.health.history import MeshHistory
from meshpacs.node.health.query_path import QueryPath
from meshpacs.node.health.status_report import StatusReporter
from meshpacs.node.incoming.receiver import InstanceReceiver, TemporaryFile
from meshpacs.node.incoming.recent_callers import RecentCallers
from meshpacs.node.membership.founders import Founders
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.retirement import Departures
from meshpacs.node.migration.migration import Migration
from meshpacs.node.outgoing.gate import Gate
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.ownership.handovers import Handovers
from meshpacs.node.ownership.owners import Ownership
from meshpacs.node.patients.identity import Patients
from meshpacs.node.prefetch.prefetcher import Prefetcher
from meshpacs.node.rejections.rejections import Rejections
from meshpacs.node.repair.lost_studies import OwnStudies
from meshpacs.node.replication.replicator import CopyService
from meshpacs.node.research.collections.manager import Collections
from meshpacs.node.research.datasets.datasets import Datasets
from meshpacs.node.research.reviews.reviews import Reviews
from meshpacs.node.research.teaching.case_search import CaseSearch
from meshpacs.node.research.teaching.publishing import Publishing
from meshpacs.node.restrictions.emergency_access import Emergencies
from meshpacs.node.restrictions.restrictions import Restrictions
from meshpacs.node.s3.service import S3Service
from meshpacs.node.search.finder import Finder
from meshpacs.node.sharing.browser_relay import ViewerLinks
from meshpacs.node.sharing.share_rules import LinkRules
from meshpacs.node.sharing.signed_manifests import pack_manifests
from meshpacs.node.storage_commitment import CommitmentCheck, CommitmentStore
from meshpacs.node.study_state.states import StudyStates
from meshpacs.node.worklist.mpps_store import PerformedSteps
from meshpacs.node.worklist.work_items import WorkItems
from meshpacs.transcoding.worker_pool import Transcoder

log = structlog.get_logger()


IMPORTS = 2
"""Imports that run at the same time. Each has threads of its own."""


@dataclass(kw_only=True)
class NodeService:
    """The parts of a running node that servers use. `open_node` creates it."""

    context: NodeContext
    finder: Finder
    gate: Gate
    retrievals: Retrievals
    reviews: Reviews
    exports: Exports
    attachments: Attachments
    collections: Collections
    datasets: Datasets
    cases: CaseSearch
    publishing: Publishing
    transcoder: Transcoder
    manifest_store: ManifestStore
    ownership: Ownership
    handovers: Handovers
    audit: AuditLog
    access_changes: AccessChanges
    link_rules: LinkRules
    audit_requests: AuditRequests
    membership: Membership
    founders: Founders
    departures: Departures
    patients: Patients
    deletion: StudyDeletion
    study_states: StudyStates
    erasures: Erasures
    holds: LegalHolds
    restrictions: Restrictions
    emergencies: Emergencies
    corrections: Corrections
    moves: SeriesMoves
    rejections: Rejections
    patient_corrections: PatientCorrections
    copies: CopyService
    prefetch: Prefetcher
    migration: Migration
    s3: S3Service
    own_studies: OwnStudies
    backups: Backups
    backup_schedule: BackupSchedule
    old_home_import: Callable[[], OldHomeImport]
    delivery: DeliveryService
    viewer_links: ViewerLinks
    commitments: CommitmentStore
    commitment_check: CommitmentCheck
    work_items: WorkItems
    performed_steps: PerformedSteps
    status: StatusReporter
    health: HealthReporter
    notifier: Notifier
    history: MeshHistory
    query_path: QueryPath
    dicom_callers: RecentCallers = field(default_factory=RecentCallers)
    stopping: trio.Event = field(default_factory=trio.Event)
    """Set by `stop`. The caller of `open_node` then leaves its context."""
    restarting: bool = False
    """Whether the node is to start again after this stop."""
    _imports: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(IMPORTS))

    @property
    def node(self) -> NodeId:
        return self.context.node

    @property
    def decodable(self) -> frozenset[str]:
        """Compressed transfer syntaxes that can be decoded: none without the extra `pixel`."""
        return self.transcoder.decodable

    @property
    def renderable(self) -> frozenset[str]:
        """Transfer syntaxes that this node can render: none without the extra `pixel`."""
        return self.transcoder.renderable

    def failed_to_decode(self, entry: InstanceEntry) -> bool:
        """Whether the compressed pixels of this instance could not be decoded before."""
        return self.transcoder.has_failed(entry)

    async def manifests(self, study_uid: str, series: Sequence[str] = ()) -> bytes | None:
        """The signed manifests of a study, or of some of its series, as browsers verify them."""
        context, store = self.context, self.manifest_store
        work = partial(pack_manifests, context, store, self.names(), study_uid, series)
        return await context.executor.read(work)

    async def date_of_newest(self, count: int) -> str:
        """The date (DA) since which this archive has `count` studies; empty if it has fewer."""
        archive = self.context.archive
        return await self.context.executor.read(lambda: archive.date_of_newest(count))

    async def references(self, study_uid: str) -> tuple[InstanceReference, ...]:
        """Instances of a study in this node's own archive."""
        entries = await self.context.executor.read(
            lambda: self.context.archive.study_entries(study_uid)
        )
        return tuple(InstanceReference(entry.sop_class, entry.sop_uid) for entry in entries)

    # ------------------------------------------------------------ new instances

    def receive_instance(
        self, sop_class: str, sop_uid: str, transfer_syntax: str, calling_ae: str
    ) -> InstanceReceiver:
        """Receive one data set in pieces, as a C-STORE request has announced it."""
        announced = AnnouncedInstance(sop_class, sop_uid, transfer_syntax, calling_ae)
        admit = self.migration.admit_for(calling_ae)
        return InstanceReceiver(self.context.executor, announced, admit=admit)

    def receive_file(self, came_from: str, study_uid: str = "") -> InstanceReceiver:
        """Receive one DICOM file in pieces; if `study_uid` is given, only of that study."""
        return InstanceReceiver(
            self.context.executor, None, came_from=came_from, study_uid=study_uid
        )

    def temporary_file(self) -> TemporaryFile:
        """Return a new file for data from which instances are made."""
        return TemporaryFile(self.context.executor)

    async def run_in_store_thread(self, work: Callable[[], None]) -> bool:
        """Run work in a worker thread that may use `InstanceReceiver`'s methods for threads.

        The work may keep the thread while it has something to do, and must end soon after it is
        cancelled (`trio.from_thread.check_cancelled`). Returns False at once, and does nothing, if
        no thread is free.
        """
        return await self.context.executor.run_in_store_thread(work)

    @asynccontextmanager
    async def import_paths(
        self, paths: Sequence[Path], *, issuer: str = ""
    ) -> AsyncIterator[RunningImport]:
        """Import files, folders, zip files and DICOMDIR media.

        `issuer` is another clinic, for Patient IDs without an issuer. Leaving the context stops the
        import between two files.
        """
        async with self._imports:
            archive, old_homes = self.context.archive, self.old_home_import()
            source = Import(archive, paths, issuer=issuer, screen=old_homes.screen)
            importing = RunningImport(source, lambda: old_homes.restricted)
            try:
                yield importing
                with logged("corrections_stopped"):
                    await self.corrections.apply_to_new()
            finally:
                with trio.CancelScope(shield=True):  # `aclose` has a deadline of its own
                    await importing.aclose()
                old_homes.close()
                summary = importing.summary
                log.info(
                    "import_ended",
                    seen=summary.seen,
                    stored=summary.stored,
                    unchanged=summary.unchanged,
                    conflicts=summary.conflicts,
                    refused=summary.refused,
                    skipped=summary.skipped,
                    finished=summary.finished,
                )

    # ------------------------------------------------------------ the node

    def names(self) -> Mapping[NodeId, str]:
        """Names of all members, and of past members if known."""
        return self.context.names()

    @property
    def is_only_member(self) -> bool:
        """Whether the mesh has no other member."""
        return self.context.roster.members().keys() == {self.node}

    @property
    def is_researcher(self) -> bool:
        member = self.context.roster.members().get(self.node)
        return member is not None and member.role is Role.RESEARCHER

    def member_count(self) -> int:
        """Number of current members, including this node, without researchers."""
        members = self.context.roster.members().values()
        return sum(member.role is not Role.RESEARCHER for member in members)

    async def reload(self) -> ConfigView:
        """Read the configuration file again, and publish a changed name or address.

        If the file has an error, nothing changes; the result says what the error is.
        """
        view = self.context.config.reload()
        if not view.refused:
            await self.membership.publish()
        return view

    async def change_settings(
        self, values: Mapping[str, Value], prepare: Prepare | None = None
    ) -> ConfigView:
        """Write settings, by key, and apply them. The result names those that need a restart.

        Raises:
            LocalFault: a key or value is invalid; nothing has changed.
        """
        await trio.to_thread.run_sync(change_settings, self.context.config.file, values, prepare)
        return await self.reload()

    def stop(self) -> None:
        self.restarting = False
        self.stopping.set()

    def restart(self) -> None:
        """Stop, and start again in this process with the present configuration file.

        Raises:
            LocalFault: the file has an error.
        """
        self.context.config.for_restart()
        if not self.stopping.is_set():
            self.audit.note(Event.CHANGED, detail="node restarted")
            self.restarting = True
            self.stopping.set()
