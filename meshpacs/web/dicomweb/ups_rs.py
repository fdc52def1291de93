"""UPS-RS: the worklist of this node (PS3.18 chapter 11)."""

import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any
from urllib.parse import quote, unquote

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.websockets import WebSocket, WebSocketDisconnect

from meshpacs.common.addresses import AE_TITLE_RULE, is_ae_title
from meshpacs.common.errors import LocalFault, Refused
from meshpacs.common.limits import MAX_WORK_ITEMS
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Record
from meshpacs.dataset.uids import new_uid
from meshpacs.dicom.scp.modality_worklist import RULES
from meshpacs.dicom.scp.worklist_files import dictionary_entry, json_record, tag_of
from meshpacs.features.whole_node import WholeNode
from meshpacs.json_xml.bounds import check_json
from meshpacs.json_xml.xml_reader import read_xml
from meshpacs.node.worklist import work_item_rules
from meshpacs.node.worklist.work_items import FILTERED_WORKLIST, NoSuchWorkItem, WorkItemExists, now
from meshpacs.query.delivery import is_uid
from meshpacs.query.matching import flat_matcher
from meshpacs.web.admin_authentication import read_body
from meshpacs.web.callers import CALLER, Caller
from meshpacs.web.dicomweb.http import responses
from meshpacs.web.dicomweb.http.data_sets import ACCEPT_A_MODEL, MODELS, data_set_writer
from meshpacs.web.dicomweb.http.media_types import parse_accept
from meshpacs.web.dicomweb.http.multipart import MultipartReader, PartData
from meshpacs.web.dicomweb.operations import ACCEPT, DICOM_JSON, DICOM_XML, Operation, Parameter
from meshpacs.web.dicomweb.qido.parameters import OPTIONS
from meshpacs.web.error_responses import error_json
from meshpacs.web.users import UserRole

UPS_EVENT = "1.2.840.10008.5.1.4.34.6.4"
"""SOP class of the event reports."""

FUZZY = "The fuzzymatching parameter is not supported. Only literal matching has been performed."
NOT_CLAIMED = "The target URI did not reference a claimed Workitem."
NO_UPDATE = "The submitted request is inconsistent with the current state of the Workitem."
NO_CHANGE = "The submitted request is inconsistent with the state of the UPS Instance."
"""The Warning headers of PS3.18 8.3.4.2, 11.6.3.2 and 11.7.3.2."""

ITEMS = "/workitems"
ITEM = f"{ITEMS}/{{workitem}}"
SUBSCRIPTION = f"{ITEM}/subscribers/{{aetitle}}"
EVENTS = "/subscribers/{aetitle}"


def ups_operations() -> Iterator[Operation]:
    """The operations of UPS-RS, for the table in `app.py`."""
    search = (Parameter("limit", "Maximum number of work items.", "integer"),
              Parameter("offset", "Work items to leave out.", "integer"), ACCEPT)  # fmt: skip
    yield Operation(
        "SearchForWorkitems", "GET", ITEMS, "Search this node's worklist.",
        partial(_answered, _search), returns=MODELS, parameters=search, statuses=(200, 204),
    )  # fmt: skip
    yield Operation(
        "RetrieveWorkitem", "GET", ITEM, "Retrieve a work item.", partial(_answered, _retrieve),
        returns=MODELS, statuses=(200, 404),
    )  # fmt: skip
    for name, method, path, what, endpoint, statuses in (
        ("CreateWorkitem", "POST", ITEMS, "Add a work item.", _create, (201, 403, 409)),
        ("UpdateWorkitem", "POST", ITEM, "Change attributes of a work item.", _update,
         (200, 403, 404)),
        ("ChangeWorkitemState", "PUT", f"{ITEM}/state", "Begin, complete or cancel a work item.",
         _change_state, (200, 403, 404, 409)),
        ("RequestWorkitemCancellation", "POST", f"{ITEM}/cancelrequest",
         "Ask the performer of a work item to cancel it.", _request_cancel, (202, 403, 404, 409)),
        # The paths that dcm4chee uses.
        ("ChangeWorkitemStateAsRequester", "PUT", f"{ITEM}/state/{{aetitle}}",
         "The same change of state.", _change_state, (200, 403, 404, 409)),
        ("RequestWorkitemCancellationAsRequester", "POST", f"{ITEM}/cancelrequest/{{aetitle}}",
         "The same request, from this AE title.", _request_cancel, (202, 403, 404, 409)),
        ("CreateSubscription", "POST", SUBSCRIPTION, "Have changes reported.", _subscribe,
         (201, 403, 404)),
        ("DeleteSubscription", "DELETE", SUBSCRIPTION, "End these reports.", _unsubscribe,
         (200, 403, 404)),
        ("SuspendGlobalSubscription", "POST", f"{SUBSCRIPTION}/suspend",
         "Have no new work items reported.", _suspend, (200, 403, 404)),
    ):  # fmt: skip
        body = () if path.startswith(SUBSCRIPTION) else (DICOM_JSON, DICOM_XML)
        yield Operation(
            name, method, path, what, partial(_answered, endpoint), returns=(DICOM_JSON,),
            parameters=(), body=body, statuses=(*statuses,),
        )  # fmt: skip


async def _answered(
    endpoint: Callable[[WholeNode, Request], Awaitable[Response]],
    node: WholeNode,
    request: Request,
) -> Response:
    """Call an endpoint, and give its refusals the status codes and warnings of chapter 11."""
    caller: Caller = request.scope[CALLER]
    if endpoint not in (_search, _retrieve) and not caller.role.includes(UserRole.STAFF):
        refusal = LocalFault(
            f"{caller.name} may not change the worklist.",
            "An API client needs a token of `meshpacs token add NAME --role staff`.",
        )
        return JSONResponse(error_json(refusal), 403)
    try:
        return await endpoint(node, request)
    except work_item_rules.AlreadyThere as fault:
        # Sections 11.7.3.2 and 11.8.3.2: a warning, and the work item is as requested.
        status = 202 if endpoint is _request_cancel else 200
        return Response(status_code=status, headers=_warning(fault.what))
    except NoSuchWorkItem as fault:
        return JSONResponse(error_json(fault), 404)
    except WorkItemExists as fault:
        return JSONResponse(error_json(fault), 409, _warning(fault.what))
    except work_item_rules.WrongTransaction as fault:
        warning = NOT_CLAIMED if endpoint is _update else fault.what
        return JSONResponse(error_json(fault), 400, _warning(warning))
    except work_item_rules.WrongState as fault:
        status, warning = (400, NO_UPDATE) if endpoint is _update else (409, NO_CHANGE)
        return JSONResponse(error_json(fault), status, _warning(warning))


def _warning(text: str) -> dict[str, str]:
    return responses.warning_header(text) | responses.NO_STORE


# ---------------------------------------------------------------- work items


async def _create(node: WholeNode, request: Request) -> Response:
    item = await _read_item(request)
    named = _uid_in_query(request, "workitem", "affectedsopinstanceuid")
    uid = (
        named
        or work_item_rules.first_value(item, work_item_rules.SOP_UID)
        or work_item_rules.first_value(item, work_item_rules.AFFECTED_UID)
    )
    uid = uid or new_uid()
    if not is_uid(uid):
        raise LocalFault("The work item's UID is not a UID.", "Leave it out, and one is made.")
    await node.work_items.add(uid, item, matches_filter)
    address = f"{responses.root_address(request)}{ITEMS}/{quote(uid)}"
    return Response(status_code=201, headers={"Location": address, "Content-Location": address})


async def _update(node: WholeNode, request: Request) -> Response:
    changes = await _read_item(request)
    uid = _uid_in_query(request, "transaction-uid", "transaction", "transactionuid")
    uid = uid or work_item_rules.first_value(changes, work_item_rules.TRANSACTION_UID)
    await node.work_items.change(
        request.path_params["workitem"],
        lambda item: work_item_rules.updated(item, changes, uid, now()),
    )
    return Response()


async def _change_state(node: WholeNode, request: Request) -> Response:
    body = await _read_item(request)
    wanted = str(work_item_rules.first_value(body, work_item_rules.STATE))
    uid = str(work_item_rules.first_value(body, work_item_rules.TRANSACTION_UID))
    await node.work_items.change(
        request.path_params["workitem"],
        lambda item: work_item_rules.moved(item, wanted, uid, now()),
    )
    return Response()


async def _request_cancel(node: WholeNode, request: Request) -> Response:
    reasons = await _read_item(request, may_be_empty=True)
    named = request.path_params.get("aetitle") or request.query_params.get("requester", "")
    requestor = named if is_ae_title(named) else request.scope[CALLER].name[:16]
    await node.work_items.change(
        request.path_params["workitem"],
        lambda item: work_item_rules.cancel_requested(item, reasons, requestor, now()),
    )
    return Response(status_code=202)


async def _retrieve(node: WholeNode, request: Request) -> Response:
    item = await node.work_items.get(request.path_params["workitem"])
    return _items_response(request, [item])


async def _search(node: WholeNode, request: Request) -> Response:
    pairs = [
        (name, value)
        for name, value in request.query_params.multi_items()
        if name.lower() not in OPTIONS
    ]
    limit = _number(request, "limit", MAX_WORK_ITEMS)
    offset = _number(request, "offset", 0)
    on = {n.lower() for n, value in request.query_params.multi_items() if value.lower() == "true"}
    rules = replace(
        RULES, empty_value="emptyvaluematching" in on, multiple_value="multiplevaluematching" in on
    )
    matches = flat_matcher(read_filter(pairs), rules, dictionary_entry)
    found, more = await node.work_items.find(lambda item: matches(json_record(item)), offset, limit)
    response = _items_response(request, found)
    warnings = [FUZZY] if "fuzzymatching" in on else []
    if more:
        warnings.append(f"There are {more} additional results that can be requested.")
    response.headers.update(responses.warning_header(*warnings))
    return response


def _items_response(request: Request, items: Sequence[work_item_rules.Json]) -> Response:
    writer = data_set_writer(request)
    if writer is None:
        return responses.not_acceptable(ACCEPT_A_MODEL)
    if not items:
        return Response(status_code=204, headers=responses.NO_STORE)
    body = b"".join(
        writer.write(msgspec.json.encode(work_item_rules.shown(item))) for item in items
    )
    return Response(body + writer.end(), headers=responses.NO_STORE, media_type=writer.content_type)


def _number(request: Request, name: str, default: int) -> int:
    text = request.query_params.get(name, "")
    if text and not re.fullmatch(r"[0-9]{1,18}", text):
        raise LocalFault(f"{name} is {text!r}.", "Use a whole number from 0.")
    return int(text) if text else default


def _uid_in_query(request: Request, *names: str) -> str:
    """The UID in a query: `?name=UID`, or the UID alone, as the templates of 11.4 and 11.6 say."""
    for name, value in request.query_params.multi_items():
        if name.lower() in names:
            return value.strip()
    alone = unquote(request.url.query)
    return alone if is_uid(alone) and "=" not in alone else ""


async def _read_item(request: Request, *, may_be_empty: bool = False) -> dict[str, Any]:
    """Read the data set in a request's body: DICOM JSON, or XML with or without a part around it.

    Raises:
        LocalFault: there is none, or it is malformed.
    """
    body = await read_body(request.receive)
    if not body.strip() and may_be_empty:
        return {}
    media = next(iter(parse_accept(request.headers.get("content-type", ""))), None)
    name = media.name if media else DICOM_JSON
    if media and name == "multipart/related":
        events = MultipartReader(media.parameters.get("boundary", "")).read(body)
        body = b"".join(event.data for event in events if isinstance(event, PartData))
        name = media.parameters.get("type", DICOM_XML)
    try:
        if "xml" not in name:
            check_json(body)
        document = read_xml(body) if "xml" in name else msgspec.json.decode(body)
        if isinstance(document, list) and len(document) == 1:
            (document,) = document
        json_record(document)  # raises an error if it cannot be searched
    except Refused as fault:
        raise LocalFault(fault.what, fault.mend) from fault
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise LocalFault(f"The body is not valid {name}.", "Send one work item.") from error
    assert isinstance(document, dict)
    return document


# ---------------------------------------------------------------- filters


def read_filter(pairs: Iterable[tuple[str, str]]) -> Record:
    """Read matching keys such as `ProcedureStepState=SCHEDULED`; a path leads into sequences.

    Raises:
        LocalFault: a key is no attribute.
    """
    record: Record = {}
    for path, text in pairs:
        inner = record
        steps = path.split(".")
        for number, name in enumerate(steps, 1):
            tag = tag_of(name)
            known = None if tag is None else dictionary_entry(tag)
            if tag is None or known is None or (known.vr == "SQ") is (number == len(steps)):
                raise LocalFault(
                    f"{path!r} is not an attribute that can be searched.",
                    "Use a keyword such as ProcedureStepState, or Sequence.Keyword.",
                )
            if known.vr == "SQ":
                item: Record = next((i for i in inner.get(tag, ()) if isinstance(i, dict)), {})
                inner[tag] = (item,)
                inner = item
            elif text:
                inner[tag] = tuple(text.replace(",", "\\").split("\\"))
    return record


def matches_filter(words: str, item: work_item_rules.Json) -> bool:
    """Whether a work item matches the filter of a subscription."""
    pairs = [(name, value) for name, _, value in (word.partition("=") for word in words.split(","))]
    return flat_matcher(read_filter(pairs), RULES, dictionary_entry)(json_record(item))


# ---------------------------------------------------------------- subscriptions


async def _subscribe(node: WholeNode, request: Request) -> Response:
    title = _title(request)
    uid = request.path_params["workitem"]
    words = request.query_params.get("filter", "")
    if uid == FILTERED_WORKLIST:
        if not words:
            raise LocalFault("The subscription has no filter.", "Add filter=Keyword=value.")
        matches_filter(words, {})  # an error is for this caller, not for later ones
    lock = request.query_params.get("deletionlock", "").lower() == "true"
    await node.work_items.subscribe(title, uid, lock=lock, words=words, matches=matches_filter)
    address = f"{responses.root_address(request)}{EVENTS.format(aetitle=quote(title))}"
    return Response(status_code=201, headers={"Content-Location": f"ws{address[4:]}"})


async def _unsubscribe(node: WholeNode, request: Request) -> Response:
    await node.work_items.unsubscribe(_title(request), request.path_params["workitem"])
    return Response()


async def _suspend(node: WholeNode, request: Request) -> Response:
    uid = request.path_params["workitem"]
    await node.work_items.unsubscribe(_title(request), uid, only_new=True)
    return Response()


def _title(request: Request) -> str:
    title = str(request.path_params["aetitle"])
    if not is_ae_title(title):
        raise LocalFault(f"{title!r} is not an AE title.", AE_TITLE_RULE)
    return title


async def send_events(node: WholeNode, socket: WebSocket) -> None:
    """Send the events of a subscriber over its WebSocket, until it is closed (PS3.18 8.10.4)."""
    await socket.accept()
    async with (
        node.work_items.listen(socket.path_params["aetitle"]) as events,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(_cancel_when_closed, socket, nursery.cancel_scope)
        number = 0
        async for uid, event in events:
            number = number % 0xFFFF + 1
            report = event_report(uid, event, number)
            await socket.send_text(msgspec.json.encode(report).decode())


async def _cancel_when_closed(socket: WebSocket, scope: trio.CancelScope) -> None:
    try:
        while True:
            await socket.receive_text()  # subscribers send nothing
    except (WebSocketDisconnect, KeyError):
        scope.cancel()


def event_report(uid: str, event: work_item_rules.Event, number: int) -> work_item_rules.Json:
    """One event report as DICOM JSON (PS3.18 11.13)."""
    head = {
        "00000002": {"vr": "UI", "Value": [UPS_EVENT]},
        "00000110": {"vr": "US", "Value": [number]},
        "00001000": {"vr": "UI", "Value": [uid]},
        "00001002": {"vr": "US", "Value": [int(event.type)]},
    }
    return {**head, **event.attributes}
