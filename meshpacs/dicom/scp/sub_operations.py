"""C-STORE sub-operations: sends instances of the mesh to one destination (PS3.4 C.4.2, C.4.3).

Their total is known from the holders' manifests before the first one. Each instance is sent as soon
as it has arrived here and was verified.

`SubOperations` serves a C-GET or C-MOVE of this node's callers. `DeliverySender` uses it for other
members, which cannot reach a destination themselves (PROTOCOL 12.4).
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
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
from meshpacs.dicom.scp.accepted_association import Operation, destination_comment, error_comment
from meshpacs.dicom.scu.c_store import CannotSend, InstanceSender, Originator
from meshpacs.dicom.scu.c_store_thread import CStoreThread
from meshpacs.dicom.scu.requestor import AeEndpoint, endpoint_of, open_association, verify
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.node.outgoing.gate import Withheld
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.node.service import NodeService
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts

STUDIES_AT_ONCE = 16
"""Studies of one retrieval that are searched in the mesh at the same time. A node may have far more
queries open, so a long list does not block other callers."""

COMMENT_CHARACTERS = 200
"""Length of a comment for another member. An Error Comment has 64."""

LOST = "THE STUDY IS LOST: RESTORE IT FROM A BACKUP"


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
    """A retrieval ends with this status, without any sub-operation."""

    def __init__(self, status: int, comment: str = "", offending: tuple[int, ...] = ()) -> None:
        """`comment` is the Error Comment, `offending` are the tags at fault."""
        super().__init__(comment)
        self.status, self.comment, self.offending = status, comment, offending


def not_found_yet(silent: int) -> RetrievalFailed:
    """The failure for a retrieval that found nothing while some members have not answered."""
    comment = f"NOT FOUND, AND {silent} MEMBERS ARE SILENT"
    return RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment)


def not_named() -> RetrievalFailed:
    """The failure for a retrieval that found nothing, if some owners need a named patient."""
    comment = "NOT FOUND: QUERY BY FULL NAME AND BIRTH DATE FIRST"
    return RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment)


class SubOperations(Frozen):
    """All sub-operations of one retrieval."""

    _node_service: NodeService
    _operation: Operation
    _tally: SubOperationCounts
    _calling_title: str
    """The AE that has requested the retrieval."""

    async def run(
        self,
        studies: Sequence[str],
        series: Sequence[str],
        instances: Sequence[str],
        open_destination: OpenDestination,
    ) -> None:
        """Send these studies, or only these series or instances of them.

        Raises:
            RetrievalFailed: nothing was sent.
        """
        operation = self._operation
        async with AsyncExitStack() as stack:
            selected: list[tuple[InstanceStream, tuple[InstanceEntry, ...]]] = []
            with operation.cancellable():
                for at in range(0, len(studies), STUDIES_AT_ONCE):
                    batch = studies[at : at + STUDIES_AT_ONCE]
                    selected += await self._search(batch, series, instances, stack)
            entries = [entry for _, of_study in selected for entry in of_study]
            if operation.cancelled or not entries:
                return
            async with open_destination(entries) as destination:
                self._tally.total = len(entries)
                for source, of_study in selected:
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(source.read_ahead)
                        await self._send_study(source, of_study, destination)
                        nursery.cancel_scope.cancel()
            if self._tally.failures and all(source.is_lost for source, _ in selected):
                raise RetrievalFailed(
                    statuses.CANNOT_PERFORM_SUB_OPERATIONS, LOST
                )  # but its list is here

    async def _search(
        self,
        studies: Sequence[str],
        series: Sequence[str],
        instances: Sequence[str],
        stack: AsyncExitStack,
    ) -> list[tuple[InstanceStream, tuple[InstanceEntry, ...]]]:
        """Start the retrieval of all these studies, then wait for the entries of each."""
        retrieve = partial(
            self._node_service.retrievals.retrieve,
            series=frozenset(series),
            instances=frozenset(instances),
        )
        try:
            sources = [await stack.enter_async_context(retrieve(study)) for study in studies]
            return [(source, await _entries(source)) for source in sources]
        except Withheld as fault:
            raise not_named() from fault
        except MeshError as fault:
            comment = error_comment(fault, self._calling_title)
            raise RetrievalFailed(statuses.CANNOT_COUNT_MATCHES, comment) from fault

    async def _send_study(
        self, source: InstanceStream, entries: Sequence[InstanceEntry], to: Destination
    ) -> None:
        operation, tally = self._operation, self._tally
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
                    break
                thread = CStoreThread(source, lambda: operation.cancelled)
                await to.continue_in(thread)
                for answered, status in thread.answered:
                    missing.pop(answered.sop_uid, None)
                    self._count(answered, status)
                entry = thread.unanswered.entry if thread.unanswered else None
        if not operation.cancelled:
            for sop_uid in missing:
                tally.fail(sop_uid, "No member could send it to this node.")

    def _count(self, entry: InstanceEntry, status: int) -> None:
        if status == statuses.SUCCESS:
            self._tally.completed += 1
        elif is_warning(status):
            self._tally.warning += 1
        else:
            self._tally.fail(entry.sop_uid, f"The receiver answered {status:04X}.")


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
    limit: int | None = None,
) -> OpenDestination:
    """Send on new associations with this AE, at most `limit` instances."""

    @asynccontextmanager
    async def open_destination(entries: Sequence[InstanceEntry]) -> AsyncIterator[Destination]:
        if limit is not None and len(entries) > limit:
            comment = f"MORE THAN {limit} INSTANCES FOR ONE ORDER"
            raise RetrievalFailed(statuses.CANNOT_COUNT_MATCHES, comment)
        async with AsyncExitStack() as stack:
            delivery = InstanceSender(
                endpoint, entries, stack,
                priority=priority, originator=originator, decodable=decodable,
            )  # fmt: skip
            try:
                await delivery.begin()
            except (Unavailable, PeerFault) as fault:
                comment = destination_comment(fault, endpoint.called, endpoint.host)
                raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment) from fault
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
) -> DeliveryResult:
    """Send the ordered instances to one of this node's own AEs. Raises no `MeshError`."""
    try:
        endpoint = endpoint_of(known, calling_title, credentials)
        if order.studies:
            originator = Originator(order.originator, order.originator_id)
            destination = connect_to(
                endpoint, order.priority, originator, node_service.decodable, MAX_DELIVERY_INSTANCES
            )
            sub_operations = SubOperations(node_service, operation, tally, order.originator)
            await sub_operations.run(order.studies, order.series, order.instances, destination)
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
    incomplete = operation.cancelled and (tally.remaining or not tally.total)
    return DeliveryResult(statuses.CANCELLED if incomplete else statuses.SUCCESS)
