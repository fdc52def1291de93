"""C-STORE sub-operations: sends instances of the mesh to one destination (PS3.4 C.4.2, C.4.3).

The instances that are here are sent at once, while the other members are asked whether they have
more. Each further instance is sent as soon as it has arrived here and was verified.

`SubOperations` serves a C-GET or C-MOVE of this node's callers. `DeliverySender` uses it for other
members, which cannot reach a destination themselves (PROTOCOL 12.4).
"""

import math
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from typing import Protocol

import trio

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.fetch_results import MayBeWithheld, NoHolderFound, StudyLost
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_DELIVERY_INSTANCES
from meshpacs.common.logger import log
from meshpacs.common.structs import Component, Frozen
from meshpacs.dataset.uids import VERIFICATION
from meshpacs.dicom.ae_registry import AeRegistry, RemoteAe
from meshpacs.dicom.protocol import statuses
from meshpacs.dicom.protocol.statuses import is_warning
from meshpacs.dicom.scp.accepted_association import (
    Operation,
    ascii_name,
    destination_comment,
    error_comment,
    incomplete_comment,
)
from meshpacs.dicom.scu.c_store import CannotSend, InstanceSender, Originator
from meshpacs.dicom.scu.c_store_thread import CStoreThread
from meshpacs.dicom.scu.requestor import AeEndpoint, endpoint_of, open_association, verify
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.node.outgoing.gate import Withheld
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.node.patients.person import patient_id_in
from meshpacs.node.service import NodeService
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts
from meshpacs.query.mixed_studies import SelectedPatient, from_values

STUDIES_AT_ONCE = 16
"""Studies of one retrieval that are searched in the mesh at the same time. A node may have far more
queries open, so a long list does not block other callers."""

COMMENT_CHARACTERS = 200
"""Length of a comment for another member. An Error Comment has 64."""

LOST = "THE STUDY IS LOST: RESTORE IT FROM A BACKUP"
UNCHECKED = "ANOTHER CLINIC MAY HAVE MORE INSTANCES: RETRIEVE AGAIN"
REPLACED = "SOME INSTANCES WERE SENT AGAIN IN A NEWER VERSION"
CORRECTED = "THE STUDY WAS CORRECTED MEANWHILE: RETRIEVE AGAIN"
OF_OTHERS = "INSTANCES MAY BE ANOTHER PATIENT'S"
NOT_FETCHED = "No member could send it to this node."
MIXED = "THE STUDY HAS INSTANCES OF TWO PATIENTS"


class Destination(Protocol):
    """The receiver of the sub-operations."""

    async def store(self, source: InstanceStream, entry: InstanceEntry) -> int:
        """Send one instance and return the status of the response. Raises `CannotSend`."""

    async def continue_in(self, thread: CStoreThread) -> None:
        """Let a thread send the next instances. Call it whenever `store` has returned.

        Then call `store` for the thread's unanswered instance, which is not sent again.
        """


OpenDestination = Callable[[Sequence[InstanceEntry]], AbstractAsyncContextManager[Destination]]
"""Connects to the destination of these instances."""


class RetrievalFailed(Exception):
    """A retrieval ends with this status, without any further sub-operation."""

    def __init__(self, status: int, comment: str = "", offending: tuple[int, ...] = ()) -> None:
        """`comment` is the Error Comment, `offending` are the tags at fault."""
        super().__init__(comment)
        self.status = status
        self.comment = comment
        self.offending = offending


class DestinationFailed(RetrievalFailed):
    """This node could not open an association with the destination of a C-MOVE."""

    def __init__(self, comment: str, port: int) -> None:
        super().__init__(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment)
        self.port = port


def not_found_yet(silent: int) -> RetrievalFailed:
    """The failure for a retrieval that found nothing while some members have not answered."""
    comment = f"NOT FOUND, AND {silent} MEMBERS ARE SILENT"
    return RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment)


def not_named() -> RetrievalFailed:
    """The failure for a retrieval that found nothing, if some owners need a named patient."""
    comment = "NOT FOUND: QUERY BY FULL NAME AND BIRTH DATE FIRST"
    return RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment)


def omission_comment(tally: SubOperationCounts) -> str:
    """The Error Comment for instances that have failed because of their patient; empty if none."""
    if not tally.reasons[OF_OTHERS]:
        return ""
    return CORRECTED if tally.doubt == CORRECTED else OF_OTHERS


class _Part(Frozen):
    """The local or the further instances of one study."""

    source: InstanceStream
    entries: tuple[InstanceEntry, ...]


class SubOperations(Component):
    """All sub-operations of one retrieval."""

    _node_service: NodeService
    _operation: Operation
    _tally: SubOperationCounts
    _calling_title: str
    """The AE that has requested the retrieval."""
    _open_destination: OpenDestination
    _limit: float = math.inf
    """The maximum number of instances."""
    has_local_ids: bool = False
    """Whether the destination gets priors under this clinic's Patient IDs."""
    for_client: bool = False
    """Whether an AE has asked this node, and not another member; see `HolderChecks.check`."""

    def __post_init__(self) -> None:
        self._series = self._instances = frozenset[str]()
        self._patient: Mapping[str, SelectedPatient] | None = None
        self._local: dict[str, _Part] = {}
        self._further: dict[str, _Part] = {}
        self._searched = trio.Event()
        self._failure: RetrievalFailed | None = None
        self._streams = AsyncExitStack()

    async def run(
        self,
        studies: Sequence[str],
        series: Sequence[str],
        instances: Sequence[str],
        confirm: Callable[[], Awaitable[None]] | None = None,
        patient: Mapping[str, SelectedPatient] | None = None,
    ) -> None:
        """Send these studies, or only these series or instances of them.

        `confirm` is called before anything is fetched, and prevents that by `RetrievalFailed`.
        With the selected `patient` of each study, the instances of other patients fail.

        Raises:
            RetrievalFailed: nothing was sent, or only local instances.
        """
        tally = self._tally
        studies = tuple(dict.fromkeys(studies))
        self._series = frozenset(series)
        self._instances = frozenset(instances)
        self._patient = patient
        async with self._streams:
            with self._operation.cancellable(), as_status(self._calling_title):
                for uid in studies:
                    await self._find_local(uid)
            if self._operation.cancelled:
                return
            self._add_to_total(self._local.values())
            tally.may_grow = True
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._search_mesh, studies, confirm)
                try:
                    await self._send_all(studies)
                except RetrievalFailed as failure:
                    self._failure = failure
                nursery.cancel_scope.cancel()
            if self._failure is not None:
                raise self._failure
            await self._note_corrections()
            if patient is None and not instances:
                await self._note_mixed_studies()
            if tally.failures:
                self._check_holders()

    def _check_holders(self) -> None:
        """Raise `RetrievalFailed` if the instances are listed here, but lost or out of reach."""
        sources = [part.source for part in self._further.values()]
        if sources and all(source.is_lost for source in sources):
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, LOST)
        if self._tally.reasons[NOT_FETCHED] < self._tally.total:
            return
        if silent := {node for source in sources for node in source.silent_members()}:
            names = self._node_service.names()
            shown = sorted(ascii_name(names.get(node, "")) or node.hex()[:8] for node in silent)
            comment = f"NOT AVAILABLE: NO ANSWER FROM {', '.join(shown)}"
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment)

    async def _note_corrections(self) -> None:
        """Warn if a correction has come too late for the instances that were sent."""
        with as_status(self._calling_title):
            for part in (*self._local.values(), *self._further.values()):
                if part.entries and await part.source.has_newer_correction(part.entries):
                    self._tally.doubt = CORRECTED

    async def _note_mixed_studies(self) -> None:
        """Warn if a study that was sent has two people."""
        fetched = {uid: part for uid, part in self._further.items() if part.entries}
        with as_status(self._calling_title):
            for part in (self._local | fetched).values():
                if self._node_service.patients.is_mixed(await part.source.patients()):
                    self._tally.is_mixed = True

    async def _find_local(self, uid: str) -> None:
        retrieval = self._node_service.retrievals.retrieve_local(
            uid, series=self._series, instances=self._instances
        )
        if (source := await self._streams.enter_async_context(retrieval)) is not None:
            self._local[uid] = await self._part(uid, source, await source.entries())

    async def _part(
        self, uid: str, source: InstanceStream, entries: tuple[InstanceEntry, ...]
    ) -> _Part:
        if self._patient is not None:
            source.keep_to_patient(self._patient[uid])
        node = self._node_service
        if self.has_local_ids and entries:
            labels = await node.local_labels.of_study(uid)
            if labels and not node.patients.is_mixed(await source.patients()):
                source.study.labels = labels
        return _Part(source, entries)

    async def _search_mesh(
        self, studies: Sequence[str], confirm: Callable[[], Awaitable[None]] | None
    ) -> None:
        """Find the instances that other members add to the local ones, and begin to fetch them.

        `confirm` raises `RetrievalFailed` unless the studies are the patient's at all members.
        """
        try:
            if confirm is not None:
                await confirm()
            for at in range(0, len(studies), STUDIES_AT_ONCE):
                async with trio.open_nursery() as nursery:
                    for uid in studies[at : at + STUDIES_AT_ONCE]:
                        nursery.start_soon(self._find_further, uid)
                if self._failure is not None:
                    return
            self._add_to_total(self._further.values())
            self._tally.may_grow = False
        except RetrievalFailed as failure:
            self._failure = failure
        finally:
            self._searched.set()

    async def _find_further(self, uid: str) -> None:
        retrieval = self._node_service.retrievals.retrieve(
            uid, series=self._series, instances=self._instances, for_client=self.for_client
        )
        local = set(self._local[uid].entries if uid in self._local else ())
        try:
            with as_status(self._calling_title):
                source = await self._streams.enter_async_context(retrieval)
                further = tuple(entry for entry in await _entries(source) if entry not in local)
                self._further[uid] = await self._part(uid, source, further)
        except RetrievalFailed as failure:
            self._failure = self._failure or failure
            return
        source.leave_out(local)
        self._tally.incomplete = incomplete_comment(source.report) or self._tally.incomplete
        if source.may_lack:
            self._tally.doubt = UNCHECKED
        elif {entry.sop_uid for entry in further} & {entry.sop_uid for entry in local}:
            self._tally.doubt = self._tally.doubt or REPLACED

    async def _send_all(self, studies: Sequence[str]) -> None:
        """Send the local instances, and then the further ones.

        A new association is opened for these only if they need other presentation contexts.
        """
        async with AsyncExitStack() as connection:
            local = _entries_of(self._local.values())
            destination = None
            if local:
                destination = await connection.enter_async_context(self._open_destination(local))
                await self._send_parts(self._local.values(), destination)
            with self._operation.cancellable():
                await self._searched.wait()
            if self._operation.cancelled or self._failure is not None:
                return
            parts = [self._further[uid] for uid in studies]
            further = _entries_of(parts)
            if not _kinds(further) <= _kinds(local):
                await connection.aclose()
                destination = await connection.enter_async_context(self._open_destination(further))
            if destination is not None:
                await self._send_parts(parts, destination)
        with self._operation.cancellable():
            # A fetch that adds no instance may still store manifests and inactive versions.
            for uid, part in self._further.items():
                if uid in self._local and not part.entries:
                    with suppress(NoHolderFound):  # it was erased meanwhile
                        await anext(aiter(part.source), None)

    async def _send_parts(self, parts: Iterable[_Part], destination: Destination) -> None:
        for part in parts:
            if part.entries:
                self._note_matches(part.source)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(part.source.read_ahead)
                    await self._send_study(part.source, part.entries, destination)
                    nursery.cancel_scope.cancel()

    def _note_matches(self, source: InstanceStream) -> None:
        for label in source.study.labels if self.has_local_ids else ():
            if label.is_matching:
                self._node_service.gate.note_match(source.study.uid, patient_id_in(label.stored))

    def _add_to_total(self, parts: Iterable[_Part]) -> None:
        total = self._tally.total + sum(len(part.entries) for part in parts)
        if total > self._limit:
            comment = f"MORE THAN {self._limit} INSTANCES FOR ONE ORDER"
            raise RetrievalFailed(statuses.CANNOT_COUNT_MATCHES, comment)
        self._tally.total = total

    async def _send_study(
        self, source: InstanceStream, entries: Sequence[InstanceEntry], to: Destination
    ) -> None:
        operation = self._operation
        tally = self._tally
        missing = {entry.sop_uid: None for entry in entries}
        arriving = aiter(source)
        while not operation.cancelled:
            entry: InstanceEntry | None = None
            with operation.cancellable():
                entry = await anext(arriving, None)
            if entry is None:
                break
            while entry is not None:
                missing.pop(entry.sop_uid, None)
                try:
                    self._count(entry, await to.store(source, entry))
                except CannotSend as fault:
                    tally.fail(entry.sop_uid, str(fault))
                    if fault.is_refusal:
                        tally.refusals += 1
                    break
                thread = CStoreThread(source, lambda: operation.cancelled)
                await to.continue_in(thread)
                for answered, status in thread.answered:
                    missing.pop(answered.sop_uid, None)
                    self._count(answered, status)
                entry = thread.unanswered.entry if thread.unanswered else None
        if not operation.cancelled:
            for sop_uid in missing:
                if sop_uid in source.of_others:
                    tally.fail(sop_uid, OF_OTHERS)
                else:
                    tally.fail(sop_uid, NOT_FETCHED)

    def _count(self, entry: InstanceEntry, status: int) -> None:
        if status == statuses.SUCCESS:
            self._tally.completed += 1
        elif is_warning(status):
            self._tally.warning += 1
        else:
            self._tally.fail(entry.sop_uid, f"The receiver answered {status:04X}.")
            if status not in statuses.STORE_LATER:
                self._tally.refusals += 1


def _entries_of(parts: Iterable[_Part]) -> list[InstanceEntry]:
    return [entry for part in parts for entry in part.entries]


def _kinds(entries: Iterable[InstanceEntry]) -> set[tuple[str, str]]:
    """The pairs of SOP class and transfer syntax, which decide the presentation contexts."""
    return {(entry.sop_class, entry.transfer_syntax) for entry in entries}


@contextmanager
def as_status(calling_title: str) -> Iterator[None]:
    """Raise `RetrievalFailed` instead of an error that occurs while instances are looked up."""
    try:
        yield
    except Withheld as fault:
        raise not_named() from fault
    except MeshError as fault:
        comment = error_comment(fault, calling_title)
        raise RetrievalFailed(statuses.CANNOT_COUNT_MATCHES, comment) from fault


async def _entries(source: InstanceStream) -> tuple[InstanceEntry, ...]:
    try:
        return await source.entries()
    except StudyLost as fault:
        raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, LOST) from fault
    except NoHolderFound as fault:
        if fault.silent:
            raise not_found_yet(fault.silent) from fault
        if isinstance(fault, MayBeWithheld):
            raise not_named() from fault
        return ()


def log_failures(tally: SubOperationCounts, calling_title: str) -> None:
    """Log the failed sub-operations of one retrieval in one line."""
    if tally.failures:
        log.warning(
            "dicom_instances_not_sent",
            calling=calling_title,
            failed=tally.failures,
            reasons=dict(tally.reasons),
            first=next(iter(tally.failed), None),
        )


def connect_to(
    endpoint: AeEndpoint,
    priority: int,
    originator: Originator,
    decodable: frozenset[str],
) -> OpenDestination:
    """Send on new associations with this AE."""

    @asynccontextmanager
    async def open_destination(entries: Sequence[InstanceEntry]) -> AsyncIterator[Destination]:
        async with AsyncExitStack() as stack:
            delivery = InstanceSender(
                endpoint, entries, stack,
                priority=priority, originator=originator, decodable=decodable,
            )  # fmt: skip
            try:
                await delivery.begin()
            except (Unavailable, PeerFault) as fault:
                comment = destination_comment(fault, endpoint.called, endpoint.host)
                raise DestinationFailed(comment, endpoint.port) from fault
            yield delivery

    return open_destination


class DeliverySender(Component):
    """Sends instances to this node's own destinations on behalf of other members.

    `NodeService.delivery` calls it for each order.
    """

    _node_service: NodeService
    _ae_registry: AeRegistry
    _own_titles: Callable[[], tuple[str, ...]]
    """This node's current AE titles. The first one is the calling title."""
    _credentials: Callable[[], TlsCredentials | None]

    async def __call__(
        self, order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        """Carry out one order until `stop` is set. No failure ends the calling task."""
        known = self._ae_registry.destination(order.destination)
        if len(known) != 1 or not known[0].shared:
            return DeliveryResult(statuses.MOVE_DESTINATION_UNKNOWN, "NOT SHARED ANY MORE")
        operation = Operation(order.originator_id)
        result = DeliveryResult(statuses.CANNOT_PERFORM_SUB_OPERATIONS, "INTERNAL ERROR")

        async def cancel_on_stop() -> None:
            await stop.wait()
            operation.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_stop)
            try:
                result = await deliver_to_ae(
                    self._node_service,
                    known[0],
                    order,
                    tally,
                    operation,
                    calling_title=self._own_titles()[0],
                    credentials=self._credentials(),
                )
            except Exception:
                # A programming error in one delivery must not end the node.
                log.exception("delivery_failed", destination=order.destination)
            nursery.cancel_scope.cancel()
        return result


async def deliver_to_ae(
    node_service: NodeService,
    known: RemoteAe,
    order: DeliveryOrder,
    tally: SubOperationCounts,
    operation: Operation,
    *,
    calling_title: str,
    credentials: TlsCredentials | None,
    has_local_ids: bool = False,
) -> DeliveryResult:
    """Send the ordered instances to one of this node's own AEs. Raises no `MeshError`."""
    try:
        endpoint = endpoint_of(known, calling_title, credentials)
        if order.studies:
            originator = Originator(order.originator, order.originator_id)
            destination = connect_to(endpoint, order.priority, originator, node_service.decodable)
            sub_operations = SubOperations(
                node_service,
                operation,
                tally,
                order.originator,
                destination,
                MAX_DELIVERY_INSTANCES,
                has_local_ids=has_local_ids,
            )
            await sub_operations.run(
                order.studies, order.series, order.instances, patient=_patient_of(order)
            )
        else:  # the destination is only tested
            async with open_association(endpoint, VERIFICATION) as requestor:
                await verify(requestor)
    except RetrievalFailed as failure:
        log.warning("delivery_refused_there", destination=known.title, what=failure.comment)
        return DeliveryResult(failure.status, failure.comment[:COMMENT_CHARACTERS])
    except MeshError as fault:
        comment = destination_comment(fault, known.title, known.host)
        return DeliveryResult(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment[:COMMENT_CHARACTERS])
    finally:
        log_failures(tally, order.originator)
    if operation.cancelled and not tally.is_done:
        return DeliveryResult(statuses.CANCELLED)
    are_refusals = True if 0 < tally.refusals == tally.failures else None
    doubt = omission_comment(tally) or tally.doubt
    if doubt:  # no release takes a warning from a result
        return DeliveryResult(statuses.CANNOT_PERFORM_SUB_OPERATIONS, doubt, are_refusals)
    return DeliveryResult(
        statuses.SUCCESS, MIXED if tally.is_mixed else tally.incomplete, are_refusals
    )


def _patient_of(order: DeliveryOrder) -> Mapping[str, SelectedPatient] | None:
    """The patient whom an order selects; None if it selects none."""
    if order.patients is None:
        return None
    return dict.fromkeys(order.studies, SelectedPatient(from_values(order.patients)))
