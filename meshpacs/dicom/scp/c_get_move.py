"""C-GET and C-MOVE as SCP: sends instances of the whole mesh (PS3.4 C.4.2, C.4.3).

First the studies are found. Studies of a patient other than the one in the identifier are left out:
the unique keys of the levels above must match, too (PS3.4 C.4.2.2.1, C.4.3.2.1). Then
`sub_operations` sends the instances: for a C-GET on the same association, for a C-MOVE on new ones,
opened by this node or by the only other member that can reach the destination.

Responses have the Number of Remaining Sub-operations only while pending and after a C-CANCEL (PS3.7
9.1.3, 9.1.4).
"""

from contextlib import nullcontext
from functools import partial
from typing import Generic, TypeVar

import trio

from meshpacs.common import quoting
from meshpacs.common.addresses import is_ae_title
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.logger import log
from meshpacs.common.structs import Mutable, replace
from meshpacs.dataset.attributes import Level
from meshpacs.dataset.encoding import MalformedIdentifier
from meshpacs.dataset.uids import QUERY_RETRIEVE
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.protocol import messages, statuses
from meshpacs.dicom.protocol.identifiers import (
    RetrieveIdentifier,
    read_retrieve_identifier,
    write_failed_uids,
)
from meshpacs.dicom.protocol.statuses import IdentifierMismatch
from meshpacs.dicom.scp.accepted_association import (
    AcceptedAssociation,
    ReceivedQuery,
    ascii_name,
    destination_comment,
)
from meshpacs.dicom.scp.retrieved_studies import (
    FoundStudies,
    confirm_studies,
    find_local_studies,
    find_studies,
    has_mixed_study,
    limit_to_patient,
)
from meshpacs.dicom.scp.sub_operations import (
    CORRECTED,
    MIXED,
    OF_OTHERS,
    DestinationFailed,
    OpenDestination,
    RetrievalFailed,
    SubOperations,
    connect_to,
    log_failures,
    omission_comment,
)
from meshpacs.dicom.scu.c_store import SUB_OPERATION_S, Originator, context_for, send_instance
from meshpacs.dicom.scu.c_store_thread import CStoreThread, SentInstance
from meshpacs.dicom.scu.requestor import endpoint_of
from meshpacs.node.delivery import DeliveryInterrupted, DeliveryRefused
from meshpacs.node.outgoing.gate import Withheld, sending_to
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.query.delivery import PRIORITIES, DeliveryOrder, SubOperationCounts

PENDING_S = 2.0
"""Seconds between two pending responses, which PS3.4 leaves open."""

COUNT_LIMIT = 0xFFFF
"""Numbers of sub-operations are US (PS3.7 E.1)."""


DELIVERY_FAILURES = frozenset(
    {
        statuses.CANNOT_COUNT_MATCHES,
        statuses.CANNOT_PERFORM_SUB_OPERATIONS,
        statuses.MOVE_DESTINATION_UNKNOWN,
        statuses.UNABLE_TO_PROCESS,
    }
)
"""Statuses of a failed C-MOVE that are taken over from the member that sends."""

R = TypeVar("R", bound=messages.GetRequest | messages.MoveRequest)


async def serve_retrieval(
    received: ReceivedQuery, request: messages.GetRequest | messages.MoveRequest
) -> None:
    """Answer a C-GET or C-MOVE."""
    if isinstance(request, messages.GetRequest):
        await _Get(received, request, messages.GetResponse).run()
    else:
        await _Move(received, request, messages.MoveResponse).run()


class _Retrieval(Generic[R]):
    """The common part of C-GET and C-MOVE: identifier, pending responses, final response."""

    def __init__(
        self, received: ReceivedQuery, request: R, kind: type[messages.RetrieveResponse]
    ) -> None:
        self._received = received
        self._association = received.association
        self._context = received.context
        self._operation = received.operation
        self._request = request
        self._response = kind(responded_id=request.message_id, sop_class=request.sop_class)
        self._tally = SubOperationCounts(0)

    async def _perform(self, selected: RetrieveIdentifier) -> None:
        """Send the selected instances.

        Raises:
            RetrievalFailed: the final response has its status.
        """
        raise NotImplementedError

    async def run(self) -> None:
        """Perform the retrieval and send all responses."""
        association = self._association
        tally = self._tally
        final = self._response
        async with trio.open_nursery() as nursery:
            performed = trio.Event()
            nursery.start_soon(self._send_pending, performed)
            try:
                await self._perform(self._read_identifier())
            except RetrievalFailed as failure:
                final = replace(
                    final,
                    status=failure.status,
                    comment=failure.comment,
                    offending=failure.offending,
                )
            performed.set()  # not a cancellation, which could cut a response in the middle
        if final.status == statuses.SUCCESS:
            status, comment = self._final_status()
            final = replace(final, status=status, comment=comment)
        association.counts["sent"] += tally.completed + tally.warning
        association.counts["not_sent"] += tally.failures
        if tally.completed or tally.warning:  # also by C-GET, to which a workstation may switch
            association.recent.note_success(association.calling_title, association.host, "move")
        log_failures(tally, association.calling_title)
        self._operation.finishing = True
        failed = b""
        if tally.failed and final.status != statuses.SUCCESS:
            failed = write_failed_uids(tally.failed, explicit=self._context.explicit)
        final = self._with_counts(final, remaining=final.status == statuses.CANCELLED)
        final = replace(final, has_data=bool(failed))
        await association.connection.send(self._context.id, final, failed)

    def _read_identifier(self) -> RetrieveIdentifier:
        levels = QUERY_RETRIEVE[self._context.abstract_syntax].levels
        try:
            return read_retrieve_identifier(self._received.identifier(), levels)
        except IdentifierMismatch as fault:
            raise RetrievalFailed(
                statuses.IDENTIFIER_MISMATCH, fault.what, fault.offending
            ) from fault
        except MalformedIdentifier as fault:
            raise RetrievalFailed(statuses.UNABLE_TO_PROCESS, fault.what) from fault

    async def _send_pending(self, performed: trio.Event) -> None:
        while True:
            with trio.move_on_after(PENDING_S):
                await performed.wait()
                return
            pending = self._with_counts(self._response, remaining=True)
            pending = replace(pending, status=statuses.PENDING)
            if not self._tally.remaining and not self._tally.is_done:
                # PS3.4 C.4.2.1.6 requires a number before it is known. 0 would mean the end.
                pending = replace(pending, remaining=1)
            await self._association.connection.send(self._context.id, pending)

    def _with_counts(
        self, response: messages.RetrieveResponse, *, remaining: bool
    ) -> messages.RetrieveResponse:
        tally = self._tally
        return replace(
            response,
            remaining=min(tally.remaining, COUNT_LIMIT) if remaining else None,
            completed=min(tally.completed, COUNT_LIMIT),
            failed=min(tally.failures, COUNT_LIMIT),
            warning=min(tally.warning, COUNT_LIMIT),
        )

    def _final_status(self) -> tuple[int, str]:
        """Status and Error Comment after sub-operations (PS3.4 tables C.4-2 and C.4-3)."""
        tally = self._tally
        if self._operation.cancelled and not tally.is_done:
            return statuses.CANCELLED, ""
        if tally.is_mixed and (tally.completed or tally.warning):
            return statuses.SUB_OPERATIONS_WARNING, MIXED
        if tally.doubt and not tally.failures:
            return statuses.SUB_OPERATIONS_WARNING, tally.doubt
        if not tally.failures:
            if tally.warning or (tally.incomplete and self._association.incomplete_fails):
                return statuses.SUB_OPERATIONS_WARNING, tally.incomplete
            return statuses.SUCCESS, ""  # Weasis takes any Error Comment for a failure
        comment = omission_comment(tally)
        if tally.completed or tally.warning:
            return statuses.SUB_OPERATIONS_WARNING, comment
        return (
            statuses.CANNOT_PERFORM_SUB_OPERATIONS,
            comment or "No instance could be sent; see the log of this node.",
        )

    async def _studies(self, selected: RetrieveIdentifier, *, with_priors: bool) -> FoundStudies:
        """The selected studies; none after a C-CANCEL."""
        with self._operation.cancellable():
            found = await find_studies(self._association, selected, with_priors=with_priors)
            self._tally.doubt = found.doubt
            self._tally.incomplete = found.incomplete
            return found
        return FoundStudies(())

    async def _send(
        self,
        selected: RetrieveIdentifier,
        open_destination: OpenDestination,
        *,
        has_local_ids: bool,
    ) -> None:
        """Send the selection from this node. `has_local_ids` is the destination's option."""
        association = self._association
        with_priors = has_local_ids or association.has_local_ids
        confirm = None
        if studies := await find_local_studies(association, selected, with_priors=with_priors):
            confirm = partial(
                confirm_studies, association, selected, studies, with_priors=with_priors
            )
            found = FoundStudies(studies)
        else:
            found = await self._studies(selected, with_priors=with_priors)
        sub_operations = SubOperations(
            association.node_service,
            self._operation,
            self._tally,
            association.calling_title,
            open_destination,
            has_local_ids=has_local_ids,
            for_client=True,
        )
        series, instances = _series_and_instances(selected)
        await sub_operations.run(found.uids, series, instances, confirm, found.patients)


def _series_and_instances(selected: RetrieveIdentifier) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The UIDs of the selected series and instances; empty means all."""
    return tuple(selected.keys.get(Level.SERIES, ())), tuple(selected.keys.get(Level.IMAGE, ()))


# ---------------------------------------------------------------- C-GET


class _Get(_Retrieval[messages.GetRequest]):
    """Sends on the association that the C-GET came on."""

    async def _perform(self, selected: RetrieveIdentifier) -> None:
        caller = _Caller(self._association, self._request.priority)
        with sending_to(self._association.calling_title):
            await self._send(
                selected,
                lambda _: nullcontext(caller),
                has_local_ids=self._association.has_local_ids,
            )


class _Caller(Mutable):
    """The `Destination` of a C-GET."""

    _association: AcceptedAssociation
    _priority: int
    _last: SentInstance | None = None
    """The last instance that was answered."""
    _unanswered: SentInstance | None = None
    """The last instance that a thread has sent, kept until `store` is called for it."""

    async def continue_in(self, thread: CStoreThread) -> None:
        association = self._association
        pause = association.reading_pause
        association.reading_pause = None
        if pause is None or self._last is None:
            return
        try:
            await thread.run(association.connection, self._last, association.sub_operations.next_id)
        finally:
            pause.set()
        self._unanswered = thread.unanswered

    async def store(self, source: InstanceStream, entry: InstanceEntry) -> int:
        """Send one instance and return the status of the response."""
        association = self._association
        context = context_for(
            entry,
            association.connection.agreement,
            to_scp=True,
            decodable=association.node_service.decodable,
            prefer=association.ae_registry.prefers(association.calling_title, association.host),
        )
        sub_operations = association.sub_operations
        sent = self._unanswered
        self._unanswered = None
        if sent is None:
            request = messages.StoreRequest(
                has_data=True,
                message_id=sub_operations.next_id(),
                sop_class=entry.sop_class,
                sop_uid=entry.sop_uid,
                priority=self._priority,
            )
            await send_instance(association.connection, context, request, source, entry)
            sent = SentInstance(entry, context, request)
        if sub_operations.pending and association.connection.usable_by_thread:
            association.reading_pause = trio.Event()
        with trio.move_on_after(SUB_OPERATION_S):
            await sub_operations.responded.wait()
        if sub_operations.response is None:
            raise Unavailable("A sub-operation was not answered.")
        self._last = sent
        return sub_operations.response.status


# ---------------------------------------------------------------- C-MOVE


class _Move(_Retrieval[messages.MoveRequest]):
    """Sends to an entry of the AE registry, or to a destination that another member shares."""

    async def _perform(self, selected: RetrieveIdentifier) -> None:
        """Move the instances, and note for the caller if its destination does not work."""
        recent = self._association.recent
        caller = self._association.calling_title, self._association.host
        try:
            await self._move(selected)
        except RetrievalFailed as failure:
            if failure.status == statuses.MOVE_DESTINATION_UNKNOWN:
                recent.note_failure(
                    *caller, "move", why="no_port", detail=self._request.destination
                )
            elif isinstance(failure, DestinationFailed):
                detail = f"{failure.comment.removesuffix('.')} (port {failure.port})"
                recent.note_failure(*caller, "move", why="not_delivered", detail=detail)
            raise

    async def _move(self, selected: RetrieveIdentifier) -> None:
        association = self._association
        node_service = association.node_service
        registry = association.ae_registry
        title = self._request.destination
        is_own = title == association.calling_title
        host = association.host
        known = registry.own_destination(title, host) if is_own else registry.destination(title)
        members = () if known or is_own else node_service.delivery.sharers(title)
        if len(known) == 1:
            with sending_to(title):
                await self._send_to(known[0], selected)
        elif len(members) == 1:
            with sending_to(title):
                await self._send_through(members[0], selected)
        else:
            names = node_service.names()
            address = (f"[{host}]" if ":" in host else host) if is_own else "HOST"
            log.warning(
                "dicom_move_destination_unknown",
                destination=title,
                calling=association.calling_title,
                candidates=[entry.address for entry in known]
                + [f"through {names.get(member, member.hex())}" for member in members],
                mend=f"meshpacs dicom ae add {quoting.quote(title)} {address}:PORT",
            )
            comment = f"{len(known) + len(members)} AEs have this title."
            if is_own and not known:
                comment = "No port is listed for this title at your address."
            raise RetrievalFailed(statuses.MOVE_DESTINATION_UNKNOWN, comment)

    async def _send_to(self, known: RemoteAe, selected: RetrieveIdentifier) -> None:
        association = self._association
        request = self._request
        try:
            endpoint = endpoint_of(known, association.called_title, association.credentials())
        except LocalFault as fault:
            comment = destination_comment(fault, known.title, known.host)
            raise DestinationFailed(comment, known.port) from fault
        originator = Originator(association.calling_title, request.message_id)
        destination = connect_to(
            endpoint, request.priority, originator, association.node_service.decodable
        )
        await self._send(selected, destination, has_local_ids=known.local_ids)

    async def _send_through(self, member: NodeId, selected: RetrieveIdentifier) -> None:
        """Order the delivery from a member (PROTOCOL 12.2)."""
        title = self._association.calling_title
        request = self._request
        found = await self._studies(selected, with_priors=self._association.has_local_ids)
        order = DeliveryOrder(
            request.destination,
            found.uids,
            *_series_and_instances(selected),
            title if is_ae_title(title) else "",
            request.message_id,
            request.priority if request.priority < PRIORITIES else 0,
        )
        if found.patients:
            with self._operation.cancellable():
                order, incomplete = await limit_to_patient(self._association, order, found.patients)
                self._tally.incomplete = incomplete or found.incomplete
        if self._operation.cancelled or not found.uids:
            return
        fault = order.fault()
        if fault:
            raise RetrievalFailed(statuses.CANNOT_COUNT_MATCHES, fault)
        await self._deliver(member, order)

    async def _deliver(self, member: NodeId, order: DeliveryOrder) -> None:
        node_service = self._association.node_service
        operation = self._operation
        tally = self._tally
        name = ascii_name(node_service.names().get(member, "")) or member.hex()[:8]
        try:
            result = await node_service.delivery.deliver(
                member, order, tally, operation.cancel_requested
            )
        except DeliveryRefused as fault:
            comment = f"RESTRICTED STUDY, AND THIS AE IS AT {name[:28]}"
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment) from fault
        except Withheld as fault:
            comment = "A CLINIC WITHHOLDS A STUDY OR A PART OF IT"
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment) from fault
        except MeshError as fault:
            log.warning(
                "dicom_move_passed_on_in_vain", member=name, what=fault.what, mend=fault.mend
            )
            tally.fail_remaining(
                "The connection with the sending member was lost."
            )  # PROTOCOL 12.5
            unreached = isinstance(fault, Unavailable) and not isinstance(
                fault, DeliveryInterrupted
            )
            problem = "CANNOT BE REACHED" if unreached else "WAS LOST MIDWAY"
            comment = f"{name[:40]} {problem}"
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment) from fault
        if operation.cancelled and result.status in (statuses.CANCELLED, statuses.SUCCESS):
            return
        comment = result.comment if result.comment.isprintable() else ""
        if result.status == statuses.SUCCESS and not tally.remaining:
            if comment == MIXED:  # that member lacks this clinic's links
                tally.is_mixed = await has_mixed_study(self._association, order.studies)
            else:
                tally.incomplete = comment or tally.incomplete
            return
        tally.fail_remaining("The sending member has stopped.")
        if comment in (OF_OTHERS, CORRECTED) and (tally.completed or tally.warning):
            raise RetrievalFailed(statuses.SUB_OPERATIONS_WARNING, comment)
        failed = result.status in DELIVERY_FAILURES
        status = result.status if failed else statuses.CANNOT_PERFORM_SUB_OPERATIONS
        raise RetrievalFailed(status, f"{name[:20]}: {comment or 'STOPPED MIDWAY'}")
