"""Storage commitment as SCU: asks another archive whether it has stored instances (PS3.4 J.3).

The archive reports on the association of the request, or opens one with this node. There
`scp/storage_commitment.py` receives the report.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import trio
from cachetools import FIFOCache

from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.instances import InstanceReference
from meshpacs.common.limits import MAX_COMMITMENT_BYTES
from meshpacs.common.logger import log
from meshpacs.common.structs import Mutable, field
from meshpacs.dataset.encoding import MalformedIdentifier
from meshpacs.dataset.uids import STORAGE_COMMITMENT, new_uid
from meshpacs.dicom.connection import COMMITMENT_DECODERS
from meshpacs.dicom.protocol import storage_commitment
from meshpacs.dicom.protocol.messages import EventReportRequest, EventReportResponse, Response
from meshpacs.dicom.protocol.negotiation import Context
from meshpacs.dicom.protocol.statuses import INVALID_ARGUMENT, SUCCESS, MalformedMessage, is_warning
from meshpacs.dicom.scu.requestor import AeEndpoint, Requestor, open_association

RESPONSE_S = 60.0
"""Seconds to answer the request."""

SAME_ASSOCIATION_S = 10.0
"""Seconds that the association stays open for a report. Archives that need longer usually open
their own."""

ACKNOWLEDGE_S = 5.0
"""Seconds to send the response to a report."""

REMEMBERED = 1024
"""Transaction UIDs whose late reports are still acknowledged."""


class Awaited(Mutable):
    """A request of this node whose report is awaited."""

    uid: str
    """Transaction UID."""
    report: storage_commitment.CommitmentReport | None = None
    reported: trio.Event = field(default_factory=trio.Event)


class CommitmentRequests:
    """The requests that this node has sent since its start."""

    def __init__(self) -> None:
        self._requests: FIFOCache[str, Awaited | None] = FIFOCache(REMEMBERED)
        """Requests by Transaction UID. None when the report is no longer awaited."""

    @contextmanager
    def begin(self) -> Iterator[Awaited]:
        """Await the report of a new request. Nobody can guess its Transaction UID (PS3.5 B.2)."""
        awaited = Awaited(new_uid())
        self._requests[awaited.uid] = awaited
        try:
            yield awaited
        finally:
            if awaited.uid in self._requests:
                self._requests[awaited.uid] = None

    def take(self, report: storage_commitment.CommitmentReport, calling_title: str) -> bool:
        """Pass a report to the task that awaits it. Returns whether this node sent the request."""
        known = report.transaction_uid in self._requests
        log.info(
            "commitment_told",
            calling=calling_title,
            transaction=report.transaction_uid,
            committed=len(report.committed),
            failed=len(report.failed),
            asked=known,
        )
        awaited = self._requests.get(report.transaction_uid)
        if awaited is not None and awaited.report is None:
            awaited.report = report
            awaited.reported.set()
        return known


async def request_commitment(
    requests: CommitmentRequests,
    endpoint: AeEndpoint,
    references: tuple[InstanceReference, ...],
    *,
    wait_s: float,
) -> tuple[str, storage_commitment.CommitmentReport | None]:
    """Send a request and wait for the report, on any association.

    Returns the Transaction UID and the report, which is None if it did not come in time.

    Raises:
        Unavailable: the archive cannot be reached, or refuses the request.
        PeerFault: it breaks the protocol before it has accepted the request.
    """
    until_s = trio.current_time() + wait_s
    with requests.begin() as awaited:
        async with open_association(endpoint, STORAGE_COMMITMENT) as requestor:
            context = requestor.context_for(STORAGE_COMMITMENT, "storage commitment")
            await _send_request(
                requestor, context, storage_commitment.CommitmentRequest(awaited.uid, references)
            )
            with trio.move_on_at(min(until_s, trio.current_time() + SAME_ASSOCIATION_S)):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_receive_reports, requests, requestor, context)
                    await awaited.reported.wait()
                    nursery.cancel_scope.cancel()
        with trio.move_on_at(until_s):
            await awaited.reported.wait()
        return awaited.uid, awaited.report


async def _send_request(
    requestor: Requestor, context: Context, asked: storage_commitment.CommitmentRequest
) -> None:
    data = await trio.to_thread.run_sync(
        partial(storage_commitment.write_commitment_request, asked, explicit=context.explicit)
    )
    response: Response | None = None
    with trio.move_on_after(RESPONSE_S):
        response = await requestor.ask(
            context.id, storage_commitment.action_request(requestor.next_id()), data
        )
    if response is None:
        raise Unavailable(f"It has not answered the request within {RESPONSE_S:.0f} s.")
    if response.status != SUCCESS and not is_warning(response.status):
        comment = f": {response.comment}" if response.comment else ""
        raise Unavailable(f"It refuses the request with the status {response.status:04X}{comment}.")


async def _receive_reports(
    requests: CommitmentRequests, requestor: Requestor, context: Context
) -> None:
    """Answer reports on the request's association until it ends, which is not an error."""
    try:
        while True:
            _, request, data = await requestor.receive(MAX_COMMITMENT_BYTES)
            if not isinstance(request, EventReportRequest):
                raise MalformedMessage("A message arrived that is not a report.")
            response = await take_report(requests, context, request, data, "")
            # Shielded, because the report has ended the wait for it.
            with trio.move_on_after(ACKNOWLEDGE_S, shield=True):
                await requestor.connection.send(context.id, response)
    except MeshError as fault:
        log.info("commitment_line_ended", what=fault.what)


async def take_report(
    requests: CommitmentRequests,
    context: Context,
    request: EventReportRequest,
    data: bytes,
    calling_title: str,
) -> EventReportResponse:
    """Pass on the report in an N-EVENT-REPORT, and return the response (PS3.7 10.1.1.1.8)."""
    refused = storage_commitment.check_event_report(request, context.abstract_syntax)
    if refused is not None:
        return event_report_response(request, refused, "")
    read = partial(storage_commitment.read_commitment_report, data, explicit=context.explicit)
    try:
        report = await trio.to_thread.run_sync(read, limiter=COMMITMENT_DECODERS)
    except MalformedIdentifier as fault:
        return event_report_response(request, INVALID_ARGUMENT, fault.what)
    if not requests.take(report, calling_title):
        comment = "This node has not requested that transaction."
        return event_report_response(request, INVALID_ARGUMENT, comment)
    return event_report_response(request, SUCCESS, "")


def event_report_response(
    request: EventReportRequest, status: int, comment: str
) -> EventReportResponse:
    """The response to an N-EVENT-REPORT."""
    return EventReportResponse(
        responded_id=request.message_id,
        status=status,
        comment=comment,
        sop_class=STORAGE_COMMITMENT,
        sop_uid=storage_commitment.PUSH_MODEL_INSTANCE,
        event_type=request.event_type,
    )
