"""`FakeNodeService` stands for a node: it returns what a test has set, and records the calls."""

import inspect
import sqlite3
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from types import SimpleNamespace
from typing import Self
from unittest.mock import AsyncMock, Mock, patch

import trio

from meshpacs.archive.file_import.views import ImportOutcome, ImportStatus, ImportSummary
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.fetch_results import FetchDone, FetchEvent, FetchProgress
from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.instances import InstanceEntry, InstanceReference
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import replace
from meshpacs.features.forwarding.forwarding import Forwarding
from meshpacs.features.prefetch.prefetcher import Prefetcher
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.audit_requests import AuditRequests
from meshpacs.node.core.config_file import ConfigView
from meshpacs.node.core.hooks import Hooks
from meshpacs.node.core.revision import Revision
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.delivery import DeliveryService, OrderHandler, SharedDestinationView
from meshpacs.node.erasure.erasure_list import ErasureList
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.erasure.expired_studies import ExpiredStudies
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.local_deletion import LocalDeletion
from meshpacs.node.erasure.views import ErasedPatient, EraseView, ExpiredErasure
from meshpacs.node.incoming.views import InstanceNotStored, InstanceStored
from meshpacs.node.local_ids.id_search import IdSearches
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.retirement import Retirement
from meshpacs.node.membership.views import AwayView, DepartureView, MemberView
from meshpacs.node.outgoing.data_set import Piece, data_set_of, in_memory, needs_padding
from meshpacs.node.patients.match_decisions import MatchDecisions
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.patients import Patients
from meshpacs.node.replication.clean_stop import CleanStop
from meshpacs.node.replication.popular_studies import PopularStudies
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.replication.studies_at_risk import StudiesAtRisk
from meshpacs.node.replication.views import DiskProgress
from meshpacs.node.storage_commitment import SCHEMA, CommitmentResult, CommitmentStore
from meshpacs.node.study_state.states import StudyStates
from meshpacs.node.worklist.performed_steps import PerformedSteps
from meshpacs.operation.backup.partial_restore import Backups, RestoredImages
from meshpacs.operation.health.clinics_health import ClinicsHealth
from meshpacs.operation.health.health_reporter import HealthReporter
from meshpacs.operation.health.overlay import overlay_of
from meshpacs.operation.health.status_reporter import StatusReporter
from meshpacs.operation.repair.own_studies import OwnStudies, OwnStudiesView
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts
from meshpacs.query.merge import Match, Progress, QueryResult
from meshpacs.query.order import position_of
from meshpacs.query.query import CompletenessReport, Position, Query, Scope
from tests.node.sample_views import (
    ACCESS,
    ACCESSES,
    CHECKED,
    CONFLICT,
    COPIES,
    COUNTER,
    DELETED,
    DEPARTURE,
    DISK_EXPORT,
    DISK_IMPORT,
    DONE,
    ERASURE,
    FOUND,
    HEALTH,
    HOLD,
    INVITE,
    NAMES,
    NORD,
    PEER,
    POPULAR,
    STATUS,
    STUDY,
    STUDY_COPIES,
    SUED,
    TRAILS,
    VERSIONS,
)
from tests.operation.health.sample_clinics import with_south

UNRECORDED = (Callable, SubOperationCounts, trio.Event)


def canned(real: type, remember: Callable[..., None], answers: Mapping[str, object]):
    """Methods with the signatures of a real class. An answer may be a function of the arguments."""

    def method(name, answer):
        def call(*arguments, **keywords):
            bound = inspect.signature(getattr(real, name)).bind(None, *arguments, **keywords)
            bound.apply_defaults()
            _, *values = bound.arguments.values()
            remember(name, *(value for value in values if not isinstance(value, UNRECORDED)))
            return answer(*values) if callable(answer) else answer

        async def call_async(*arguments, **keywords):
            found = call(*arguments, **keywords)
            return await found if inspect.isawaitable(found) else found

        return call_async if inspect.iscoroutinefunction(getattr(real, name)) else call

    return SimpleNamespace(**{name: method(name, answer) for name, answer in answers.items()})


class FakePendingQuery:
    def __init__(self, found: QueryResult, *, silent: bool = False) -> None:
        self._found = found
        self._silent = silent

    async def __aiter__(self) -> AsyncIterator[Progress]:
        for answered in (1, 2):
            yield Progress(answered=answered, asked=2, rows=1)

    async def result(self) -> QueryResult:
        if self._silent:
            await trio.sleep_forever()
        return self._found


class FakeMatchPages:
    def __init__(self, pending: FakePendingQuery, pages: int) -> None:
        self._pending = pending
        self._left = pages

    async def next(self) -> QueryResult | None:
        self._left -= 1
        return await self._pending.result() if self._left >= 0 else None


class FakeFollowing:
    def __init__(self, done: FetchDone) -> None:
        self._done = done

    async def __aiter__(self) -> AsyncIterator[FetchEvent]:
        yield FetchProgress(1, 3, 10, 30)
        yield self._done


class FakeImporting:
    def __init__(self, hang: trio.Event | None) -> None:
        self._hang = hang
        self.summary = ImportSummary(2, 1, 0, 0, 1, 0, 1000, finished=True)

    async def __aiter__(self) -> AsyncIterator[Sequence[ImportOutcome]]:
        yield [ImportOutcome("a.dcm", ImportStatus.STORED, size_bytes=1000)]
        if self._hang is not None:
            self._hang.set()
            await trio.sleep_forever()
        yield [ImportOutcome("b.dcm", ImportStatus.REFUSED, "It is truncated.")]


class FakeInstanceReceiver:
    def __init__(self, mesh: "FakeNodeService") -> None:
        self._mesh = mesh
        self._data = b""

    async def __aenter__(self) -> Self:
        await trio.lowlevel.checkpoint()
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def write(self, data: memoryview) -> None:
        await trio.lowlevel.checkpoint()
        self.write_in_thread(data)

    async def commit(self) -> InstanceStored:
        await trio.lowlevel.checkpoint()
        return self.commit_in_thread()

    async def discard(self) -> None:
        await trio.lowlevel.checkpoint()
        self.discard_in_thread()

    def write_in_thread(self, data: memoryview) -> None:
        self._data += data
        if self._mesh.not_kept is not None:
            raise self._mesh.not_kept

    def commit_in_thread(self) -> InstanceStored:
        self._mesh.arrived.append(self._data)
        return InstanceStored("stored", STUDY)

    def discard_in_thread(self) -> None:
        self._mesh.discarded += 1


class FakeRetrieving:
    """Gives the instances in `FakeNodeService.held`. An entry whose data is None never arrives."""

    has_correction = is_lost = may_lack = False
    of_others = frozenset()

    def __init__(self, mesh: "FakeNodeService") -> None:
        self._mesh = mesh

    async def entries(self) -> tuple[InstanceEntry, ...]:
        if self._mesh.silent:
            await trio.sleep_forever()
        if self._mesh.late_fault is not None:
            raise self._mesh.late_fault
        return tuple(self._mesh.held)

    async def patients(self):
        return set()

    def silent_members(self):
        return ()

    def keep_to_patient(self, patient) -> None:
        """Its instances have no headers; `test_joint_retrievals.py` has real ones."""

    def leave_out(self, entries) -> None:
        assert not entries

    async def has_newer_correction(self, entries) -> bool:
        return False

    async def is_corrected(self) -> bool:
        return self.has_correction

    def __aiter__(self) -> "FakeRetrieving":
        self._left = [entry for entry, data in self._mesh.held.items() if data is not None]
        return self

    async def __anext__(self) -> InstanceEntry:
        await trio.lowlevel.checkpoint()
        if self._left:
            return self._left.pop(0)
        if self._mesh.hang is not None:
            self._mesh.hang.set()
            await trio.sleep_forever()
        raise StopAsyncIteration

    @asynccontextmanager
    async def data_set(self, entry: InstanceEntry, syntax: str, *, even: bool = False):
        found = data_set_of(entry)
        is_odd = even and needs_padding(entry, found)
        if syntax != entry.transfer_syntax or is_odd or self.has_correction:
            await trio.lowlevel.checkpoint()
            if entry in self._mesh.damaged:
                raise LocalFault("Its pixels cannot be decoded.")
            found = in_memory(f"{entry.sop_uid} in {syntax}".encode())
        yield found

    async def leaf(self, entry: InstanceEntry, index: int) -> bytes:
        await trio.lowlevel.checkpoint()
        return self._leaf(entry, index)

    def _leaf(self, entry: InstanceEntry, index: int) -> bytes:
        data = self._mesh.held[entry]
        assert data is not None
        piece = data[index * LEAF_BYTES :][:LEAF_BYTES]
        if not piece:
            raise Damaged("Its bytes have changed.")
        return piece

    async def read_ahead(self) -> None:
        await trio.sleep_forever()

    @property
    def is_next_ready(self) -> bool:
        return bool(self._left)

    def blocks(self, pieces: Sequence[Piece]):
        yield memoryview(
            b"".join(p if isinstance(p, memoryview) else self._leaf(*p) for p in pieces)
        )

    async def ready_like(self, given: InstanceEntry) -> list[InstanceEntry]:
        return []

    async def in_thread(self, work):
        return await trio.to_thread.run_sync(work)

    @property
    def report(self) -> CompletenessReport | None:
        return self._mesh.holders_report


def commitments_in_memory() -> CommitmentStore:
    """Requests in memory. The wall clock is trio's, so that tests can set the time."""
    con = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
    con.executescript(SCHEMA)
    with patch("meshpacs.node.core.sqlite_store.open_sqlite", return_value=(con, False)):
        return CommitmentStore(Path("fake"), lambda: round(trio.current_time() * 1_000_000))


@dataclass
class FakeCommitmentCheck:
    """Gives the answers that a test has set; other instances are absent."""

    results: dict[InstanceReference, CommitmentResult] = field(default_factory=dict)
    reread: list[InstanceReference] = field(default_factory=list)
    """Instances that were checked with `reread`, in order."""

    async def commitment_result(
        self, reference: InstanceReference, *, reread: bool
    ) -> CommitmentResult:
        await trio.lowlevel.checkpoint()
        if reread:
            self.reread.append(reference)
        return self.results.get(reference, CommitmentResult.ABSENT)


async def send_nothing(
    order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
) -> DeliveryResult:
    """Carry out an order without instances."""
    await trio.lowlevel.checkpoint()
    return DeliveryResult(0)


@dataclass
class FakeNodeService:
    """Stands for `NodeService` and its parts."""

    found: QueryResult = FOUND
    pages: int = 1
    """How often `found` is returned for a list."""
    done: FetchDone = DONE
    fault: Exception | None = None
    """Raised by all methods; by find, fetch and import when their context is entered."""
    late_fault: Exception | None = None
    """Raised by a query after its progress."""
    is_only_member: bool = False
    silent: bool = False
    """A query never has a result."""
    hang: trio.Event | None = None
    """An import sets this after its first file, and then never ends."""
    asked: list[object] = field(default_factory=list)
    not_kept: InstanceNotStored | None = None
    """Raised when bytes of an instance arrive."""
    held: dict[InstanceEntry, bytes | None] = field(default_factory=dict)
    """Instances that a retrieval gives, with their data."""
    sharing: dict[str, tuple[NodeId, ...]] = field(default_factory=dict)
    """Members that share a DICOM machine, by AE title."""
    courier: OrderHandler = field(default_factory=lambda: send_nothing)
    """Carries out orders to other members."""
    arrived: list[bytes] = field(default_factory=list)
    discarded: int = 0
    """Number of instances that were started and discarded."""
    threads: bool = True
    """Whether `run_in_store_thread` has free threads."""
    store_threads: list[trio.Event] = field(default_factory=list)
    """An event for each call of `run_in_store_thread`, set when the work has ended."""
    left: trio.Event = field(default_factory=trio.Event)
    commitments: CommitmentStore = field(default_factory=commitments_in_memory)
    commitment_check: FakeCommitmentCheck = field(default_factory=FakeCommitmentCheck)

    departure: DepartureView = DEPARTURE
    waiting: bool = False
    """Whether an erasure waits for a founder."""
    few_copies: set[str] = field(default_factory=set)
    """SOP Instance UIDs that too few clinics hold."""

    questions = SimpleNamespace(are_offered=bool, count=int, has_about=lambda _: False)
    collections = datasets = SimpleNamespace(all=tuple)
    hooks: Hooks = field(default_factory=Hooks)
    note_stored = staticmethod(lambda study_uid: None)
    is_researcher = False
    links_file: Path = Path("no-linked-patients.json")

    finder = retrievals = holder_checks = property(lambda self: self)

    def __post_init__(self) -> None:
        def part(real, **answers):
            return canned(real, self._remember, answers)

        def erase(uid, _reason, series, _instances, _rejected, confirmed):
            done, waits = confirmed and not self.waiting, confirmed and self.waiting
            patients = [ErasedPatient("4711", "Muster^Eva", "", ("1.2.3.1",))]
            patients += [ErasedPatient("9", "Other^Otto", "", ("1.2.4.2",))] * (
                uid == "1.2.4" and not series
            )
            return EraseView(
                uid, done, waits, 3, 1_000_000, 1, {SUED: 3}, (NORD,), (SUED,), tuple(patients),
                owners=("West",), names=NAMES,
            )  # fmt: skip

        async def on_disk(report, result):
            await report(DiskProgress(1, 40, 1_000_000, 80_000_000))
            return result

        self.status = part(
            StatusReporter, report=STATUS, peers=(PEER,), counters=(COUNTER,), mesh_problems=(),
            overlay=overlay_of(NORD, "Nord", (PEER,), {NORD: ()}),
            trails=lambda start: tuple(t for t in TRAILS if t.query_id.hex().startswith(start)),
        )  # fmt: skip
        self.health = part(HealthReporter, report=HEALTH, status=STATUS, troubles=HEALTH.troubles)
        self.clinics = part(ClinicsHealth, ask=with_south(), last_known=with_south())
        self.membership = part(
            Membership,
            invite=lambda role, *_: replace(INVITE, role=role),
            audit_invite=None,
            revoke=MemberView(SUED, "Süd"),
            announce_absence=lambda until_us: AwayView(until_us, told=1),
        )
        self.departures = part(
            Retirement, retire=lambda _who, confirmed: replace(self.departure, retired=confirmed)
        )
        self.deletion = part(
            LocalDeletion, delete=lambda uid, _, done: replace(DELETED, study_uid=uid, deleted=done)
        )
        self.erasures = part(
            Erasures, erase=erase, stop=(replace(ERASURE, state="stopped"),), approve=(ERASURE,),
        )  # fmt: skip
        self.erasures.is_erased = lambda _: False
        expired = ExpiredErasure(("1.2.1",), ("1.2.2",), {"1.2.3": "It has a legal hold."})
        self.expired = part(ExpiredStudies, erase=expired)
        self.erasure_list = part(
            ErasureList, erasures=(ERASURE, replace(ERASURE, study_uid="", state="waiting"))
        )
        self.holds = part(LegalHolds, hold=HOLD, end_hold=(HOLD,), holds=(HOLD,))
        self.corrections = part(
            Corrections, conflicts=(CONFLICT,), studies=(VERSIONS,), use=1, remove=2
        )
        self.backups = part(Backups, restore=RestoredImages(studies=1, restored=2, erased=3))
        self.own_studies = part(OwnStudies, lacking=OwnStudiesView((STUDY,), complete=True))
        self.copies = part(
            Replicator, overview=COPIES, restricted=frozenset(),
            export_to_disk=lambda _disk, _who, report, _all: on_disk(report, DISK_EXPORT),
            import_from_disk=lambda _disk, report, _former: on_disk(report, DISK_IMPORT),
        )  # fmt: skip
        self.copies.uncopied = self._uncopied
        self.clean_stop = canned(CleanStop, lambda *_: None, {"uncopied": 2})
        self.absences = SimpleNamespace(searches={"complete": 3, "covered": 2, "gap": 1})
        answers = {"catch_up": None, "priors_of": None}
        self.forwarding = canned(Forwarding, lambda *_: None, {"views": ()})
        self.prefetch = canned(Prefetcher, lambda *_: None, answers)
        self.copies.popular = part(PopularStudies, of_mesh=POPULAR, of_node=[*POPULAR.studies])
        self.at_risk = part(StudiesAtRisk, overview=COPIES)
        self.study_states = part(StudyStates, of=STUDY_COPIES, known_owners=frozenset())
        self.delivery = part(
            DeliveryService, share=None, shared=(SharedDestinationView("FARAWAY", SUED, "Süd"),),
            check=lambda title: SharedDestinationView(title, SUED, "Süd"),
            deliver=lambda _member, *order: self.courier(*order),
        )  # fmt: skip
        self.delivery.sharers = lambda title: self.sharing.get(title, ())
        self.audit = canned(
            AuditLog,
            lambda *_: None,
            {"who": (ACCESS,), "check": CHECKED, "note": None, "recipients_of_match": ("VIEWER",)},
        )
        self.performed_steps = canned(PerformedSteps, lambda *_: None, {"of_studies": []})
        self.audit_requests = part(AuditRequests, ask=ACCESSES)
        self.audit_requests.asks_holders = False

    async def _uncopied(self, sop_uids: Collection[str], copies: int) -> frozenset[str]:
        await trio.lowlevel.checkpoint()
        return frozenset(self.few_copies.intersection(sop_uids))

    @cached_property
    def revision(self) -> Revision:
        return Revision()

    @cached_property
    def patients(self) -> Patients:
        return Patients(
            PatientLinks(self.links_file),
            self.find_quickly,
            lambda: "NORD",
            self.revision.now,
            audit=Mock(),
            not_asked_about=AsyncMock(return_value=None),
            known_studies=self.find_known,
        )

    async def find_known(self, query: Query) -> tuple[Match, ...]:
        return (await self.find_quickly(query, local_only=True)).matches

    @cached_property
    def match_decisions(self) -> MatchDecisions:
        return MatchDecisions(self.patients)

    @cached_property
    def local_patients(self):
        return SimpleNamespace(strangers_among=AsyncMock(return_value={}))

    @cached_property
    def gaps(self):
        return SimpleNamespace(absent=AsyncMock(return_value=[]))

    @cached_property
    def id_searches(self) -> IdSearches:
        labels = SimpleNamespace(prior_ids=AsyncMock(return_value=None))
        return IdSearches(self.patients, self.local_patients, labels, lambda _: ())

    async def find_quickly(
        self, query: Query, *, local_only: bool = False, names_patient: bool = False
    ) -> QueryResult:
        async with self.find(query, None, local_only=local_only) as finding:
            return await finding.result()

    async def extended_copies(self, patient_id):
        return []

    async def prepare_search(self, query: Query) -> bool:
        return self.is_only_member

    def _remember(self, *what: object) -> None:
        self.asked.append(what)
        if self.fault is not None:
            raise self.fault

    @asynccontextmanager
    async def find(
        self,
        query: Query,
        scope: Scope | None,
        *,
        local_only: bool = False,
        budget_us: Micros | None = None,
        names_patient: bool = False,
        passed: Collection[Position] = (),
    ) -> AsyncIterator[FakePendingQuery]:
        self._remember("find", query, scope, local_only, budget_us)
        try:
            yield FakePendingQuery(self.found, silent=self.silent)
        finally:
            self.left.set()
        if self.late_fault is not None:
            raise self.late_fault

    @asynccontextmanager
    async def find_pages(
        self,
        query: Query,
        scope: Scope | None,
        *,
        local_only: bool = False,
        budget_us: Micros | None = None,
        names_patient: bool = False,
    ) -> AsyncIterator[FakeMatchPages]:
        async with self.find(query, scope, local_only=local_only, budget_us=budget_us) as pending:
            yield FakeMatchPages(pending, self.pages)

    async def find_sorted(self, query, order, selector, *, local_only, budget_us):
        async with self.find(query, None, local_only=local_only, budget_us=budget_us) as pending:
            found = await pending.result()
        matches = sorted(found.matches, key=lambda match: position_of(match.record, order))
        await selector.learn(match.record for match in matches)
        return replace(found, matches=tuple(m for m in matches if selector.has(m.record))), None

    @asynccontextmanager
    async def fetch(
        self, study_uid: str, *, to: Path | None = None, or_part: bool = False
    ) -> AsyncIterator[FakeFollowing]:
        self._remember("fetch", study_uid, to)
        yield FakeFollowing(self.done)

    node = NORD
    decodable: frozenset[str] = frozenset()
    renderable: frozenset[str] = frozenset()
    damaged: frozenset[InstanceEntry] = frozenset()
    """Instances that cannot be converted."""
    holders_report: CompletenessReport | None = None
    """Who was asked for the instances of `held`."""

    def failed_to_decode(self, entry: InstanceEntry) -> bool:
        return False

    async def list_instances(self, study_uid: str, returns: tuple[int, ...]) -> QueryResult:
        return replace(self.found, report=None)

    async def confirm_listed(self, study_uid, returns, listed, budget_us) -> None:
        pass

    async def prepare_viewing(self, study_uid: str) -> bool:
        return False

    async def begin_viewing(self, study_uid: str, order: Sequence[str], first: object) -> None:
        pass

    @asynccontextmanager
    async def retrieve(
        self,
        study_uid: str,
        *,
        series: frozenset[str] = frozenset(),
        instances: frozenset[str] = frozenset(),
        viewing: bool = False,
        export: bool = False,
        can_warn: bool = False,
        for_client: bool = False,
    ) -> AsyncIterator[FakeRetrieving]:
        self._remember("retrieve", study_uid, series, instances)
        try:
            yield FakeRetrieving(self)
        finally:
            self.left.set()

    @asynccontextmanager
    async def retrieve_local(self, study_uid, *, series=frozenset(), instances=frozenset()):
        yield None

    def receive_instance(
        self,
        sop_class: str,
        sop_uid: str,
        transfer_syntax: str,
        calling_ae: str,
        *,
        is_sub_operation: bool = False,
        has_local_ids: bool = False,
    ) -> FakeInstanceReceiver:
        self._remember("arrival", sop_class, sop_uid, transfer_syntax, calling_ae)
        return FakeInstanceReceiver(self)

    async def run_in_store_thread(self, work: Callable[[], None]) -> bool:
        if not self.threads:
            return False
        over = trio.Event()
        self.store_threads.append(over)
        try:
            await trio.to_thread.run_sync(work)
        finally:
            over.set()
        return True

    @asynccontextmanager
    async def import_paths(
        self,
        paths: Sequence[Path],
        *,
        issuer: str = "",
        reported: Collection[str] = (),
    ) -> AsyncIterator[FakeImporting]:
        self._remember("import", tuple(paths))
        try:
            yield FakeImporting(self.hang)
        finally:
            self.left.set()

    async def references(self, study_uid: str) -> tuple[InstanceReference, ...]:
        self._remember("references", study_uid)
        return tuple(self.commitment_check.results)

    def member_count(self) -> int:
        return len(self.names())

    def names(self) -> Mapping[NodeId, str]:
        return NAMES

    async def reload(self) -> ConfigView:
        self._remember("reload")
        return STATUS.config

    def stop(self) -> None:
        self._remember("stop")
