"""JSON of the admin API: documents, and streams of events (docs/admin-api.md)."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TypeVar

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.types import Receive, Scope, Send

from meshpacs.common.errors import LocalFault, MeshError, only_fault
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_HTTP_BODY_BYTES
from meshpacs.common.logger import log
from meshpacs.dataset.dicom_json import dicom_json, readable
from meshpacs.dicom.protocol.storage_commitment import CommitmentReport
from meshpacs.features.export.packing import Write
from meshpacs.node.core.routes import SendEvents
from meshpacs.node.core.view_json import Json, counts_json, member_json, to_json
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.query import CompletenessReport, ReaderLimits
from meshpacs.web.admin_authentication import read_body
from meshpacs.web.error_responses import error_response
from meshpacs.web.http_connection import EVENTS

T = TypeVar("T")


async def read_json(request: Request, body_type: type[T], limit: int = MAX_HTTP_BODY_BYTES) -> T:
    """Return the request's body, checked against its type.

    Raises:
        LocalFault: it is something else.
    """
    body = await read_body(request.receive, limit)
    try:
        return msgspec.json.decode(body or b"{}", type=body_type)
    except msgspec.DecodeError as error:
        raise LocalFault(
            f"The request's body cannot be used: {error}.",
            "`meshpacs help admin-api` describes it.",
        ) from error


def commitment_json(title: str, uid: str, report: CommitmentReport | None) -> Json:
    """Return another archive's report of storage commitment; None if it has not reported."""
    failed = report.failed if report is not None else ()
    return {
        "title": title,
        "transaction_uid": uid,
        "reported": report is not None,
        "committed": len(report.committed) if report is not None else 0,
        "failed": [{"sop_uid": ref.sop_uid, "reason": f"{reason:04X}"} for ref, reason in failed],
    }


def query_json(result: QueryResult, *, with_dicom_json: bool = False) -> Json:
    """Return a query's matches, and how complete they are."""
    return {
        "complete": result.complete,
        "covered": result.covered,
        "shortfalls": [to_json(shortfall) for shortfall in result.shortfalls],
        "truncated": result.truncated,
        "unresolved": result.unresolved,
        **({"unindexed": result.unindexed} if result.unindexed else {}),
        "matches": [
            _match_json(match, result.names, with_dicom_json=with_dicom_json)
            for match in result.matches
        ],
        "report": None if result.report is None else _report_json(result.report, result.names),
    }


def _match_json(match: Match, names: Mapping[NodeId, str], *, with_dicom_json: bool) -> Json:
    return {
        "attributes": readable(match.record),
        **({"dicom_json": dicom_json(match.record)} if with_dicom_json else {}),
        "holders": [member_json(node, names) for node in match.holders],
        "differing": match.differing,
        "unresolved": match.unresolved,
        **({"snippet": to_json(match.snippet)} if match.snippet else {}),
    }


def _report_json(report: CompletenessReport, names: Mapping[NodeId, str]) -> Json:
    return {
        "query_id": report.query_id.hex(),
        "complete": report.complete,
        "covered": report.covered,
        "cancelled": report.cancelled,
        "doubtful": report.doubtful,
        "no_path": report.no_path,
        "took_us": report.took_us,
        **({} if report.limits is None else _limits_json(report.limits, names)),
        "members": [to_json(answer) | member_json(answer.node, names) for answer in report.members],
    }


def _limits_json(limits: ReaderLimits, names: Mapping[NodeId, str]) -> Json:
    return {
        "named": limits.is_named,
        "placeholder": limits.placeholder,
        "named_only": [member_json(node, names) for node in limits.named_only],
        "blocked_by": [member_json(node, names) for node in limits.blocked_by],
    }


def fetch_json(done: FetchDone) -> Json:
    """Return the result of a fetch."""
    document: Json = to_json(done)
    del document["names"]
    document["from_members"] = counts_json(done.from_members, done.names)
    document["unheard"] = [member_json(node, done.names) for node in done.unheard]
    document["covered"] = not done.may_have_more
    return document


class EventStream:
    """A response with one JSON object per line, sent while the work goes on (x-ndjson).

    The work is cancelled when the client disconnects. Starlette's StreamingResponse would leave its
    generator suspended, and a query would stay open at the members.
    """

    def __init__(self, work: Callable[[SendEvents], Awaitable[None]], last_event: str = "") -> None:
        """`last_event` is sent as a header, so that a client can tell a stream that was cut off."""
        self._work = work
        self._last_event = last_event
        self._started = False
        self.translate: Callable[[str], str] = str
        """Translates the sentences of an error into the client's language."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Do the work, and send its events.

        An error before the first event becomes the response's HTTP status. A later error is sent as
        the last event.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)
            try:
                await self._work(partial(self._send_events, send))
            except (MeshError, ExceptionGroup) as error:
                fault = only_fault(error)
                if fault is None:
                    raise
                words = {"what": self.translate(fault.what), "mend": self.translate(fault.mend)}
                if not self._started:
                    status = error_response(fault).status_code
                    await JSONResponse(words, status)(scope, receive, send)
                    nursery.cancel_scope.cancel()
                    return
                await self._send_events(send, {"event": "error", **words})
            await self._start(send)
            await send({"type": "http.response.body", "body": b"", "more_body": False})
            nursery.cancel_scope.cancel()

    async def _start(self, send: Send) -> None:
        if self._started:
            return
        self._started = True
        headers = [(b"content-type", EVENTS), (b"cache-control", b"no-store")]
        if self._last_event:
            headers.append((b"last-event", self._last_event.encode()))
        with trio.CancelScope(shield=True):  # an error may cancel the task that reports progress
            await send({"type": "http.response.start", "status": 200, "headers": headers})

    async def _send_events(self, send: Send, *events: Json) -> None:
        await self._start(send)
        body = b"".join(msgspec.json.encode(event) + b"\n" for event in events)
        await send({"type": "http.response.body", "body": body, "more_body": True})


class FileStream:
    """A download that is sent while it is being generated.

    After an error the response is left unterminated, so clients can tell that it is incomplete.
    """

    def __init__(
        self, work: Callable[[Write], Awaitable[None]], media_type: str, name: str
    ) -> None:
        """`name` must be ASCII without quotation marks."""
        self._work = work
        self._headers = [
            (b"content-type", media_type.encode()),
            (b"content-disposition", f'attachment; filename="{name}"'.encode()),
            (b"cache-control", b"no-store"),
        ]

    async def __call__(self, _scope: Scope, receive: Receive, send: Send) -> None:
        async def write(data: bytes | memoryview) -> None:
            await send({"type": "http.response.body", "body": bytes(data), "more_body": True})

        await send({"type": "http.response.start", "status": 200, "headers": self._headers})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)
            try:
                await self._work(write)
                await send({"type": "http.response.body", "body": b""})
            except (MeshError, ExceptionGroup) as error:
                if (fault := only_fault(error)) is None:
                    raise
                log.warning("download_cut", what=fault.what, mend=fault.mend)
            nursery.cancel_scope.cancel()


async def cancel_on_disconnect(receive: Receive, scope: trio.CancelScope) -> None:
    """Cancel the work of a request when its client disconnects."""
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()


async def until_disconnect(receive: Receive, work: Callable[[], Awaitable[T]]) -> T | None:
    """Do the work, or cancel it and return None when the client disconnects."""
    result = None
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)
            result = await work()
            nursery.cancel_scope.cancel()
    except ExceptionGroup as error:
        raise only_fault(error) or error from None
    return result
