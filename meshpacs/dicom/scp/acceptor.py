"""Accepts or rejects an association, and passes each message on it to its service.

Only one operation at a time is negotiated (PS3.7 D.3.3.3). C-FIND, C-GET and C-MOVE run in a task
of their own, because a C-CANCEL may come meanwhile. Everything else is served before the next
message is read.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

import trio

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import Unavailable
from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen
from meshpacs.dataset.encoding import OversizedIdentifier
from meshpacs.dataset.uids import (
    LITTLE_ENDIAN_SYNTAXES,
    PERFORMED_PROCEDURE_STEP,
    Service,
    has_extended_negotiation,
    service_of,
)
from meshpacs.dicom.access_control import AccessControl
from meshpacs.dicom.connection import DicomConnection
from meshpacs.dicom.local_accounts import Account
from meshpacs.dicom.protocol import messages
from meshpacs.dicom.protocol.negotiation import (
    Capability,
    Context,
    negotiate,
    preferred_for_sending,
)
from meshpacs.dicom.protocol.pdu import LOCAL_LIMIT_EXCEEDED, AssociateRequest, ReleaseRequest
from meshpacs.dicom.protocol.statuses import SUCCESS, UNRECOGNIZED_OPERATION, MalformedMessage
from meshpacs.dicom.scp.accepted_association import AcceptedAssociation, Operation, ReceivedQuery
from meshpacs.dicom.scp.c_find import serve_find
from meshpacs.dicom.scp.c_get_move import serve_retrieval
from meshpacs.dicom.scp.c_store import StoreService
from meshpacs.dicom.scp.commitment_reporter import CommitmentReporter
from meshpacs.dicom.scp.modality_worklist import Worklist, serve_worklist_find
from meshpacs.dicom.scp.mpps import serve_mpps
from meshpacs.dicom.scp.storage_commitment import serve_commitment_request, serve_event_report
from meshpacs.dicom.scu.storage_commitment import CommitmentRequests
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.node.incoming.recent_callers import IMAGE_REFUSALS
from meshpacs.node.service import NodeService

R = TypeVar("R", bound=messages.Request)


class ScpContext(Frozen):
    """The state that all associations of one DICOM server share."""

    node_service: NodeService
    access_control: AccessControl
    default_charset: Callable[[], str]
    """The clinic's Specific Character Set, for callers that declare none."""
    private_classes: Callable[[], tuple[str, ...]]
    """SOP classes that are stored in addition to the standard's."""
    worklist: Worklist
    commitment_reporter: CommitmentReporter
    commitment_requests: CommitmentRequests
    """Storage commitment that this node has requested from others."""
    credentials: Callable[[], TlsCredentials | None] = lambda: None
    """This node's current TLS key and certificates, if it has any."""
    issuer: str = ""
    """Issuer of Patient ID of this clinic's patients; empty if not configured."""


async def serve_association(
    scp: ScpContext,
    connection: DicomConnection,
    host: str,
    account: Account,
    admit: Callable[[], bool],
    certificate_fits: Callable[[str], bool] = lambda _: True,
) -> None:
    """Serve one connection, from its first PDU to its end.

    `admit` returns whether the limits allow another association. `certificate_fits` returns whether
    a caller over TLS may use this AE title.
    """
    await connection.begin()
    request = await connection.receive()
    if not isinstance(request, AssociateRequest):
        fault = connection.fault
        why = fault.what if fault else "silent" if connection.timed_out else "hung up"
        log.info("dicom_no_association", host=host, why=why, mend=fault.mend if fault else "")
        await connection.wait_for_close()
        return
    await scp.access_control.ae_registry.refresh()  # the AE may have been added a moment ago
    reason = scp.access_control.rejection_of(request, host, certificate_fits, account)
    if reason is None and not admit():
        reason = LOCAL_LIMIT_EXCEEDED
        log.warning("dicom_too_many_associations", calling=request.calling, host=host)
    if reason is not None:
        await connection.reject(reason)
        await connection.wait_for_close()
        return
    act_for(ActingUser(request.calling, host))
    private_classes = scp.private_classes()
    allowed = scp.access_control.services(request.calling, host, account)
    offer = _offers(scp, request, host, allowed, private_classes)
    answer, agreement = negotiate(request, offer, has_extended_negotiation)
    connection.agree(agreement)
    declined = {
        context.abstract_syntax
        for context in request.contexts
        if context.id not in agreement.contexts
    }
    unknown = sorted(uid for uid in declined if service_of(uid, private_classes) is None)
    if unknown:
        log.info(
            "dicom_classes_not_supported",
            calling=request.calling,
            host=host,
            classes=unknown,
            mend="If they are a manufacturer's private image classes, add them to "
            "dicom.private_classes.",
        )
    refused = {service_of(uid, private_classes) for uid in declined}
    association = AcceptedAssociation(
        connection,
        scp.node_service,
        request.calling,
        request.called,
        host,
        scp.access_control.ae_registry,
        scp.default_charset(),
        private_classes,
        scp.credentials,
        scp.issuer,
        tuple(sorted(service.value for service in refused if service and service not in allowed)),
        recent=scp.access_control.recent,
    )
    recent = association.recent
    recent.note(
        request.calling,
        host,
        services=association.refused,
        classes=tuple(unknown),
        listed_as=scp.access_control.listed_as(request.calling, host),
    )
    accepted = (context.abstract_syntax for context in agreement.contexts.values())
    only_echo = all(service_of(uid, private_classes) is Service.ECHO for uid in accepted)
    if only_echo:
        for denied in association.refused:
            recent.note_failure(request.calling, host, denied, why="service", detail=denied)
    await connection.accept(answer)
    try:
        await _Dispatcher(scp, association).run()
    finally:
        if association.counts["stored"] and not association.counts["not_stored"]:
            recent.note_success(request.calling, host, "store")


def _offers(
    scp: ScpContext,
    request: AssociateRequest,
    host: str,
    allowed: frozenset[Service],
    private_classes: tuple[str, ...],
) -> Callable[[str], Capability | None]:
    """The capabilities that this caller may negotiate, by abstract syntax."""
    prefer = scp.access_control.ae_registry.prefers(request.calling, host)
    # Some workstations propose C-GET and no roles (Horos): they mean to receive.
    receives = not request.user.roles and any(
        service_of(context.abstract_syntax) is Service.GET for context in request.contexts
    )
    if receives and Service.GET in allowed:
        log.info("dicom_get_without_roles", calling=request.calling, host=host)
    sent_best = preferred_for_sending(scp.node_service.decodable, prefer)
    # Any transfer syntax, because data sets are stored as they are sent. As SCU this node sends
    # them in a C-GET.
    storage = Capability(
        None,
        scu=Service.GET in allowed,
        scp=Service.STORE in allowed,
        sends=sent_best,
        assumes_scp=receives,
    )

    def offer(abstract_syntax: str) -> Capability | None:
        service = service_of(abstract_syntax, private_classes)
        if service is Service.STORE:
            return storage
        if service not in allowed:
            return None
        # Without pixels, Explicit VR is preferred: it can be read without a dictionary. The
        # requestor of an association is SCU of storage commitment to request it, SCP to report.
        return Capability(LITTLE_ENDIAN_SYNTAXES, scu=service is Service.COMMIT)

    return offer


class _Dispatcher:
    """Reads the messages of one accepted association until it ends."""

    def __init__(self, scp: ScpContext, association: AcceptedAssociation) -> None:
        self._scp = scp
        self._association = association
        self._store_service = StoreService(association)
        self._nursery: trio.Nursery

    async def run(self) -> None:
        association = self._association
        connection = self._association.connection
        began_s = trio.current_time()
        how = ""
        try:
            async with trio.open_nursery() as self._nursery:
                while (found := await association.receive_part()) is not None:
                    # The data set of a message that needs none is ignored.
                    if isinstance(found, messages.ReceivedCommand):
                        association.serving = True
                        await self._serve(found)
                        association.serving = False
                self._nursery.cancel_scope.cancel()
        except* MalformedMessage as group:
            how = str(group.exceptions[0])
            await connection.abort()
        except* Unavailable:
            how = "lost"
            await connection.abort()  # or the peer, if it is there, would wait for a response
        finally:
            association.ended.set()
            association.event_reports.responded.set()
        if not how:
            how = "silent" if connection.timed_out else "aborted"
            if isinstance(association.last_pdu, ReleaseRequest):
                how = "released"
                await connection.answer_release()
        refused = {}
        if association.refused:
            mend = self._scp.access_control.command_that_allows(
                association.calling_title, association.host, association.refused
            )
            refused = {"refused_services": association.refused, "mend": mend}
        log.info(
            "dicom_association_ended",
            calling=association.calling_title,
            host=association.host,
            how=connection.fault.what if connection.fault else how,
            took_ms=round((trio.current_time() - began_s) * 1000),
            **association.counts,
            **refused,
        )
        await connection.wait_for_close()

    async def _serve(self, begun: messages.ReceivedCommand) -> None:
        """Serve one message, or start the operation that it requests."""
        association = self._association
        scp = self._scp
        context = association.context(begun.context)
        is_mpps = context.abstract_syntax == PERFORMED_PROCEDURE_STEP
        match begun.command, association.service_on(context):
            case messages.EchoRequest() as request, Service.ECHO:
                association.counts["echoed"] += 1
                scp.access_control.recent.note_echo(association.calling_title, association.host)
                response = messages.EchoResponse(
                    responded_id=request.message_id, sop_class=request.sop_class, status=SUCCESS
                )
                await association.connection.send(context.id, response)
            case messages.StoreRequest() as request, Service.STORE:
                await self._end_of_operation()
                await self._store(context, request)
            case messages.FindRequest() as request, Service.FIND:
                await self._start(context, request, serve_find)
            case (
                messages.CreateRequest() | messages.SetRequest()
            ) as request, Service.WORKLIST if is_mpps:
                await self._end_of_operation()
                await serve_mpps(association, context, request)
            case messages.FindRequest() as request, Service.WORKLIST if not is_mpps:
                await self._start(context, request, partial(serve_worklist_find, scp.worklist))
            case (messages.GetRequest() as request, Service.GET) | (
                messages.MoveRequest() as request,
                Service.MOVE,
            ):
                await self._start(context, request, serve_retrieval)
            case messages.ActionRequest() as request, Service.COMMIT:
                await self._end_of_operation()
                await serve_commitment_request(
                    association, context, request, scp.commitment_reporter
                )
            # From an SCP of storage commitment, and from peers that negotiate no roles.
            case messages.EventReportRequest() as request, _ if (
                service_of(context.abstract_syntax) is Service.COMMIT
            ):
                await self._end_of_operation()
                await serve_event_report(association, context, request, scp.commitment_requests)
            case messages.EventReportResponse() as response, _:
                reports = association.event_reports
                if not 0 < response.responded_id <= reports.message_id:
                    raise _unrequested()
                # A late response to an earlier report is ignored.
                if response.responded_id == reports.message_id:
                    reports.take(response)
            case messages.StoreResponse() as response, _:
                sent = association.sub_operations
                if not sent.pending or response.responded_id != sent.message_id:
                    raise _unrequested()
                sent.take(response)
                if association.reading_pause is not None:
                    await association.reading_pause.wait()
            case messages.CancelRequest(responded_id=message_id), _:
                operation = association.operation
                if operation is not None and operation.message_id == message_id:
                    operation.cancel()
            case messages.Request() as request, _:
                await self._refuse(context, request)
            case _:
                raise _unrequested()

    async def _store(self, context: Context, request: messages.StoreRequest) -> None:
        """Store an instance and those that follow directly, and note them once for the caller."""
        association = self._association
        recent = self._scp.access_control.recent
        counts = association.counts
        stored = counts["stored"]
        not_stored = counts["not_stored"]
        try:
            await self._store_service.serve(context, request)
        finally:
            if counts["stored"] > stored:
                recent.note_study(association.calling_title, association.host)
            if counts["not_stored"] > not_stored:
                why = IMAGE_REFUSALS[association.not_stored_reason]
                recent.note_failure(
                    association.calling_title,
                    association.host,
                    "store",
                    why=why,
                    detail=association.not_stored_detail,
                    counts=not not_stored and why != "disk_full",  # once for each association
                )

    async def _end_of_operation(self) -> None:
        """Wait until the last operation has ended."""
        operation = self._ending_operation()
        if operation is not None:
            await operation.ended.wait()

    def _ending_operation(self) -> Operation | None:
        """The last operation, which was cancelled or is being answered; None if it has ended.

        Raises:
            MalformedMessage: the last operation is still running.
        """
        operation = self._association.operation
        if operation is not None and not operation.finishing and not operation.cancelled:
            raise MalformedMessage("A request came before the previous one was answered.")
        return operation

    async def _start(
        self, context: Context, request: R, serve: Callable[[ReceivedQuery, R], Awaitable[None]]
    ) -> None:
        """Read the identifier and run an operation in a task."""
        association = self._association
        identifier: bytes | None = None
        with suppress(OversizedIdentifier):
            identifier = await association.receive_data_set()
        before = self._ending_operation()
        if before is not None:
            await before.begun.wait()  # so that at most one operation waits
        operation = association.operation = Operation(request.message_id)
        association.connection.peer_waits = True

        async def run() -> None:
            try:
                if before is not None:
                    # Not awaited by the reader: a cancelled C-GET may wait for a response.
                    await before.ended.wait()
                operation.begun.set()
                await serve(ReceivedQuery(association, context, operation, identifier), request)
            finally:
                if association.operation is operation:
                    association.operation = None
                    association.connection.peer_waits = False
                operation.ended.set()

        self._nursery.start_soon(run)

    async def _refuse(self, context: Context, request: messages.Request) -> None:
        """Answer a request for a service that is not offered on this context (PS3.7 C.5.22)."""
        field = request.field if isinstance(request, messages.UnknownRequest) else request.FIELD
        response = messages.UnknownResponse(
            field=field | 0x8000, responded_id=request.message_id, status=UNRECOGNIZED_OPERATION
        )
        await self._association.connection.send(context.id, response)


def _unrequested() -> MalformedMessage:
    return MalformedMessage("A response came without a request.")
