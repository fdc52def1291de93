"""Storage commitment on associations that others have opened (PS3.4 J.3).

An N-ACTION requests commitment: the request is durable before it is answered, and the
`CommitmentReporter` reports on it, if possible on the same association. An N-EVENT-REPORT answers a
request that this node has sent to another archive.
"""

from functools import partial

import trio

from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.limits import MAX_COMMITMENT_BYTES
from meshpacs.common.logger import log
from meshpacs.dataset.encoding import MalformedIdentifier, OversizedIdentifier
from meshpacs.dataset.uids import STORAGE_COMMITMENT
from meshpacs.dicom.connection import COMMITMENT_DECODERS
from meshpacs.dicom.protocol import storage_commitment
from meshpacs.dicom.protocol.messages import ActionRequest, ActionResponse, EventReportRequest
from meshpacs.dicom.protocol.negotiation import Context
from meshpacs.dicom.protocol.statuses import (
    INVALID_ARGUMENT,
    PROCESSING_FAILURE,
    RESOURCE_LIMITATION,
    SUCCESS,
)
from meshpacs.dicom.protocol.storage_commitment import read_commitment_request
from meshpacs.dicom.scp.accepted_association import AcceptedAssociation, error_comment
from meshpacs.dicom.scp.commitment_reporter import RESPONSE_S, CommitmentReporter, check_response
from meshpacs.dicom.scu.storage_commitment import (
    CommitmentRequests,
    event_report_response,
    take_report,
)
from meshpacs.node.storage_commitment import CommitmentTransaction, RequestNotAccepted

IDLE_S = 1.0
"""Seconds that an association must be idle before a report is sent on it. A requestor that does not
wait for the report releases the association at once, and would get the report instead of the
release response."""

POLL_S = 0.1
"""Seconds between two checks whether the association is idle."""

BUSY_S = 60.0
"""Seconds that a report waits for an association that is in use."""


async def serve_commitment_request(
    association: AcceptedAssociation,
    context: Context,
    request: ActionRequest,
    reporter: CommitmentReporter,
) -> None:
    """Answer an N-ACTION, and have the reporter report on its instances."""
    status, comment, asked = await _read_request(association, context, request)
    transaction: CommitmentTransaction | None = None
    if asked is None:
        log.warning(
            "commitment_refused",
            calling=association.calling_title,
            host=association.host,
            status=f"{status:04X}",
            what=comment,
        )
    else:
        try:
            transaction = await association.node_service.commitments.keep(
                association.calling_title,
                association.host,
                association.called_title,
                asked.transaction_uid,
                asked.references,
            )
        except MeshError as fault:
            status = (
                RESOURCE_LIMITATION if isinstance(fault, RequestNotAccepted) else PROCESSING_FAILURE
            )
            comment = error_comment(fault, association.calling_title)
    response = ActionResponse(
        responded_id=request.message_id,
        status=status,
        comment=comment,
        sop_class=STORAGE_COMMITMENT,
        sop_uid=storage_commitment.PUSH_MODEL_INSTANCE,
        action_type=request.action_type,
    )
    try:
        await association.connection.send(context.id, response)
    finally:
        if transaction is not None:
            association.counts["asked_to_commit"] += transaction.instances
            reporter.begin(transaction, partial(_report_on, association, context))


async def _read_request(
    association: AcceptedAssociation, context: Context, request: ActionRequest
) -> tuple[int, str, storage_commitment.CommitmentRequest | None]:
    """Status, Error Comment and, if the request is valid, its content."""
    try:
        data = await association.receive_data_set(MAX_COMMITMENT_BYTES) if request.has_data else b""
        refused = storage_commitment.check_action(request, context.abstract_syntax)
        if refused is not None:
            return refused, "", None
        read = partial(read_commitment_request, data, explicit=context.explicit)
        return SUCCESS, "", await trio.to_thread.run_sync(read, limiter=COMMITMENT_DECODERS)
    except OversizedIdentifier as fault:
        return RESOURCE_LIMITATION, fault.what, None
    except MalformedIdentifier as fault:
        return INVALID_ARGUMENT, fault.what, None


async def _report_on(
    association: AcceptedAssociation, context: Context, report: storage_commitment.CommitmentReport
) -> None:
    """Report on the association that the request came on, as soon as it is idle (PS3.4 J.3.3).

    Raises:
        Unavailable: it has ended or stays in use, or the report was not acknowledged.
    """
    data = await trio.to_thread.run_sync(
        partial(storage_commitment.write_commitment_report, report, explicit=context.explicit)
    )
    reports = association.event_reports
    async with reports.lock:
        await _until_idle(association)
        request = storage_commitment.event_report_request(reports.next_id(), report.event_type)
        await association.connection.send(context.id, request, data)
        with trio.move_on_after(RESPONSE_S):
            await reports.responded.wait()
        check_response(reports.response)


async def _until_idle(association: AcceptedAssociation) -> None:
    until_s = trio.current_time() + BUSY_S
    while not association.ended.is_set() and trio.current_time() < until_s:
        left_s = association.last_received_s + IDLE_S - trio.current_time()
        if association.idle and left_s <= 0:
            return
        with trio.move_on_after(max(left_s, POLL_S)):
            await association.ended.wait()
    raise Unavailable("The association has ended or is in use.")


async def serve_event_report(
    association: AcceptedAssociation,
    context: Context,
    request: EventReportRequest,
    requests: CommitmentRequests,
) -> None:
    """Answer an N-EVENT-REPORT about a request of this node."""
    try:
        data = await association.receive_data_set(MAX_COMMITMENT_BYTES) if request.has_data else b""
    except OversizedIdentifier as fault:
        response = event_report_response(request, RESOURCE_LIMITATION, fault.what)
    else:
        response = await take_report(requests, context, request, data, association.calling_title)
    await association.connection.send(context.id, response)
