"""The admin API: HTTP routes for the commands and for API clients.

Most routes are in the `routes.py` of their feature in `node/`.
"""

import ssl
from collections.abc import Awaitable, Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Literal

import trio
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.types import ASGIApp, Message

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.ids import SECOND
from meshpacs.common.instances import InstanceReference
from meshpacs.common.limits import MAX_COMMITMENT_INSTANCES, MAX_ROWS_PER_HOLDER, MAX_TTL
from meshpacs.dataset.attributes import Level
from meshpacs.dicom.association_driver import SILENCE_S
from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.dicom.scp.study_sender import send_studies
from meshpacs.dicom.scp.worklist_day import day_json
from meshpacs.dicom.scu.storage_commitment import CommitmentRequests, request_commitment
from meshpacs.dicom.tls_key_store import TlsCredentials, missing_key_error
from meshpacs.node.audit import routes as audit
from meshpacs.node.backup import routes as backup
from meshpacs.node.core.routes import Body, Parameters, Routes, SendEvents, absolute_path
from meshpacs.node.core.routes import Route as FeatureRoute
from meshpacs.node.core.view_json import Json, to_json
from meshpacs.node.corrections import routes as corrections
from meshpacs.node.erasure import routes as erasure
from meshpacs.node.export import routes as export
from meshpacs.node.health import routes as health
from meshpacs.node.incoming.receiver import DISCARD_S, TemporaryFile
from meshpacs.node.membership import routes as membership
from meshpacs.node.migration import routes as migration
from meshpacs.node.ownership import routes as ownership
from meshpacs.node.patients import routes as patients
from meshpacs.node.rejections import routes as rejections
from meshpacs.node.repair import routes as repair
from meshpacs.node.replication import routes as replication
from meshpacs.node.research.collections import routes as collections
from meshpacs.node.research.datasets import routes as datasets
from meshpacs.node.research.reviews import routes as reviews
from meshpacs.node.research.teaching import routes as teaching
from meshpacs.node.restrictions import routes as restrictions
from meshpacs.node.s3 import routes as s3
from meshpacs.node.search import routes as search
from meshpacs.node.search.study_search import find_text
from meshpacs.node.service import NodeService
from meshpacs.query.delivery import SubOperationCounts, is_uid
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Ball, Everyone, Query
from meshpacs.query.text import with_text
from meshpacs.query.typed_search import read_search
from meshpacs.transcoding.patient_issuer import checked_issuer
from meshpacs.web.admin_authentication import AccessMiddleware
from meshpacs.web.admin_files import file_endpoints
from meshpacs.web.admin_json import EventStream, commitment_json, fetch_json, query_json, read_json
from meshpacs.web.error_responses import ErrorHandler
from meshpacs.web.sharing.admin_routes import ShareRequests

REPORT_S = 24 * 3600
"""Longest wait for a report of storage commitment: some archives check at night."""

BUDGET_S = 30.0
"""Longest time that a query may take (docs/protocol.md, 4.4)."""


class FindBody(Body):
    keys: tuple[str, ...] = ()
    """`Keyword=value` or `gggg,eeee=value`; a key without a value is only returned."""
    text: str = ""
    """A name, Patient ID, accession number or birth date, as in the search field of the page."""
    all_text: str | None = None
    """Words, phrases and ranges that a study has in any of its attributes (docs/text-search.md)."""
    level: Level = Level.STUDY
    scope: Literal["auto", "local", "mesh"] = "auto"
    """`local`: this archive. `mesh`: all members. `auto`: all, or the neighbourhood if many."""
    ball: int | None = None
    """Instead of `scope`: the TTL, in hops."""
    limit: int = MAX_ROWS_PER_HOLDER
    """Most rows of one member."""
    whole: bool = False
    """All matches, however many there are, in events before the last; `limit` has no effect."""
    budget_s: float | None = None
    emergency: str | None = None
    """Why restricted studies of this patient must be opened."""


class FetchBody(Body):
    study_uid: str
    to: str | None = None
    """An absolute folder on the node's host to which the files are written as well."""
    emergency: str | None = None
    """Why the study must be opened if its patient is restricted."""


class ImportBody(Body):
    paths: tuple[str, ...]
    """Absolute paths on the node's host."""
    issuer: str = ""
    """Another clinic, for Patient IDs without an issuer."""


class CommitBody(Body):
    title: str
    host: str
    port: int
    calling: str
    """This node's AE title. The other archive must know the address that belongs to it."""
    study_uid: str = ""
    """Ask about all instances of this study that are in this archive."""
    references: tuple[tuple[str, str], ...] = ()
    """Ask also about these: SOP Class UID and SOP Instance UID."""
    wait_s: float = 60.0
    tls: bool = False


class SendBody(Body):
    title: str
    """An AE title of this node's registry, or one that another member shares."""
    studies: tuple[str, ...]


class CheckBody(Body):
    title: str
    """An AE title that another member shares."""


class ExportBody(Body):
    study_uid: str


Endpoint = Callable[[Request], Awaitable[ASGIApp]]

ROUTES = Routes[NodeService]()
"""The routes that belong to no feature."""

FEATURES: tuple[Routes[NodeService], ...] = (
    ROUTES,
    audit.ROUTES,
    backup.ROUTES,
    collections.ROUTES,
    teaching.ROUTES,
    corrections.ROUTES,
    datasets.ROUTES,
    erasure.ROUTES,
    export.ROUTES,
    health.ROUTES,
    membership.ROUTES,
    migration.ROUTES,
    ownership.ROUTES,
    patients.ROUTES,
    rejections.ROUTES,
    repair.ROUTES,
    replication.ROUTES,
    restrictions.ROUTES,
    reviews.ROUTES,
    s3.ROUTES,
    search.ROUTES,
)


@ROUTES.get("/v1/destinations")
async def _destinations(node: NodeService, _parameters: Parameters) -> object:
    return {"shared": node.delivery.shared()}


@ROUTES.post("/v1/destinations/check", CheckBody)
async def _check(node: NodeService, body: CheckBody) -> object:
    return await node.delivery.check(body.title)


@ROUTES.get("/v1/scheduled")
async def _scheduled(node: NodeService, parameters: Parameters) -> object:
    worklist = Worklist.of(node.context.home, node.context.config.config)
    return await day_json(worklist, node, parameters.get("date", ""))


@ROUTES.post("/v1/config/reload", Body)
async def _reload(node: NodeService, _body: Body) -> object:
    return await node.reload()


@ROUTES.post("/v1/restart", Body)
async def _restart(node: NodeService, _body: Body) -> object:
    node.restart()
    return {"boot": node.context.boot}


@ROUTES.post("/v1/stop", Body)
async def _stop(node: NodeService, _body: Body) -> object:
    node.stop()
    return {"stopping": True}


def admin_app(
    node: NodeService,
    *,
    token: str,
    host: str,
    requests: CommitmentRequests | None = None,
    credentials: Callable[[], TlsCredentials | None] = lambda: None,
    sharing: ShareRequests | None = None,
) -> ASGIApp:
    """Return the admin API as an ASGI application that checks each caller.

    `requests` receives the reports of storage commitment that arrive at the DICOM server; without
    it, a report is only received on the association of its request. `credentials` returns the
    current ones for DICOM over TLS. `sharing` makes links for browsers.
    """
    api = _AdminApi(node, requests or CommitmentRequests(), credentials)
    endpoints: tuple[tuple[str, str, Endpoint], ...] = (
        ("POST", "/v1/find", api.find),
        ("POST", "/v1/fetch", api.fetch),
        ("POST", "/v1/import", api.import_),
        ("POST", "/v1/import/files", api.import_files),
        ("POST", "/v1/export", api.export),
        *file_endpoints(node),
        ("POST", "/v1/dicom/commit", api.commit),
        ("POST", "/v1/dicom/send", api.send),
        *(
            ("POST" if route.body_type else "GET", route.path, partial(_answer, node, route))
            for feature in FEATURES
            for route in feature.all
        ),
        *(sharing.endpoints() if sharing is not None else ()),
    )
    routes = [
        Route(path, ErrorHandler(endpoint), methods=[method])
        for method, path, endpoint in endpoints
    ]
    app = Starlette(routes=routes, exception_handlers={HTTPException: _no_such_route})
    return AccessMiddleware(app, token=token, host=host)


async def _answer(
    node: NodeService, route: FeatureRoute, request: Request
) -> Response | EventStream:
    """Answer a request with a feature's handler."""
    given = await read_json(request, route.body_type) if route.body_type else request.query_params
    if route.streams:
        return EventStream(partial(route.handler, node, given))
    return JSONResponse(to_json(await route.handler(node, given)))


async def _no_such_route(request: Request, error: Exception) -> Response:
    del request
    assert isinstance(error, HTTPException)
    body = {"what": f"{error.detail}.", "mend": "docs/admin-api.md lists the routes."}
    return JSONResponse(body, error.status_code, headers=error.headers)


class _AdminApi:
    """The endpoints that send files, or work with several features or the DICOM server."""

    def __init__(
        self,
        node: NodeService,
        requests: CommitmentRequests,
        credentials: Callable[[], TlsCredentials | None],
    ) -> None:
        self._node = node
        self._requests = requests
        self._credentials = credentials

    async def commit(self, request: Request) -> Response:
        body = await read_json(request, CommitBody)
        if not 0 < body.wait_s <= REPORT_S:
            raise LocalFault(
                f"wait_s is {body.wait_s}, which is out of range.",
                f"Use a number of seconds up to {REPORT_S}.",
            )
        references = [InstanceReference(*each) for each in body.references]
        if body.study_uid:
            references += await self._node.references(body.study_uid)
        if not 1 <= len(references) <= MAX_COMMITMENT_INSTANCES:
            raise LocalFault(
                f"{len(references)} instances are selected.",
                f"Name a study that is in this archive, or 1 to {MAX_COMMITMENT_INSTANCES} files.",
            )
        uid, report = await request_commitment(
            self._requests,
            body.host,
            body.port,
            body.title,
            body.calling,
            tuple(dict.fromkeys(references)),
            wait_s=body.wait_s,
            tls=self._tls_context(body.title) if body.tls else None,
        )
        return JSONResponse(commitment_json(body.title, uid, report))

    def _tls_context(self, title: str) -> ssl.SSLContext:
        credentials = self._credentials()
        if credentials is None:
            raise missing_key_error()
        return credentials.client_context(title)

    async def find(self, request: Request) -> EventStream:
        body = await read_json(request, FindBody)
        if body.ball is not None and not 1 <= body.ball <= MAX_TTL:
            raise LocalFault(f"A TTL of {body.ball} is not possible.", f"Use 1 to {MAX_TTL}.")
        if body.ball is not None and body.scope != "auto":
            raise LocalFault("Both a TTL and a scope are given.", "Use only one of them.")
        if not 1 <= body.limit <= MAX_ROWS_PER_HOLDER:
            raise LocalFault(
                f"A limit of {body.limit} rows is not possible.", f"Use 1 to {MAX_ROWS_PER_HOLDER}."
            )
        if body.budget_s is not None and not 0 < body.budget_s <= BUDGET_S:
            raise LocalFault(
                f"A query cannot take {body.budget_s} s.", f"Use up to {BUDGET_S:.0f} s."
            )
        query = parse_query(body.keys, body.level, limit=body.limit)
        if body.all_text is not None:
            query = with_text(query, body.all_text)
        scope = Ball(body.ball) if body.ball else Everyone() if body.scope == "mesh" else None
        budget_us = None if body.budget_s is None else int(body.budget_s * SECOND)

        async def send_pages(send_events: SendEvents) -> None:
            await self._open_restricted([query], body.emergency, send_events)
            async with self._node.finder.find_pages(
                query, scope, local_only=body.scope == "local", budget_us=budget_us
            ) as pages:
                last: Json = {}
                while (page := await pages.next()) is not None:
                    last = query_json(page)
                    await send_events({"event": "matches", "matches": last["matches"]})
            await send_events({"event": "found", "level": body.level.value, **last, "matches": []})

        async def work(send_events: SendEvents) -> None:
            await self._open_restricted([query], body.emergency, send_events)
            async with self._node.finder.find(
                query, scope, local_only=body.scope == "local", budget_us=budget_us
            ) as finding:
                async for progress in finding:
                    await send_events({"event": "progress", **to_json(progress)})
                result = await finding.result()
            await send_events({"event": "found", "level": body.level.value, **query_json(result)})

        async def send_text_matches(send_events: SendEvents) -> None:
            typed = read_search(body.text, query.keys, datetime.now(UTC).astimezone().date())
            await self._open_restricted(typed.queries, body.emergency, send_events)
            result = await find_text(
                self._node.finder, typed, query, scope,
                local_only=body.scope == "local", budget_us=budget_us,
            )  # fmt: skip
            await send_events({"event": "found", "level": body.level.value, **query_json(result)})

        return EventStream(send_text_matches if body.text else send_pages if body.whole else work)

    async def _open_restricted(
        self, queries: Sequence[Query], reason: str | None, send_events: SendEvents
    ) -> None:
        """Request emergency access, if a reason is given."""
        if reason is not None:
            opened = await self._node.emergencies.declare(queries, reason)
            await send_events({"event": "emergency", **to_json(opened)})

    async def fetch(self, request: Request) -> EventStream:
        body = await read_json(request, FetchBody)
        to = None if body.to is None else absolute_path(body.to)
        name = " " in body.study_uid and not any(map(str.isdigit, body.study_uid))
        if name or not is_uid(body.study_uid):
            raise LocalFault(
                f"{body.study_uid!r} is not a Study Instance UID.", "Copy one from `meshpacs find`."
            )

        async def work(send_events: SendEvents) -> None:
            query = parse_query([f"StudyInstanceUID={body.study_uid}"], Level.STUDY)
            await self._open_restricted([query], body.emergency, send_events)
            async with self._node.retrievals.fetch(body.study_uid, to=to) as fetching:
                async for event in fetching:
                    if isinstance(event, FetchDone):
                        await send_events({"event": "fetched", **fetch_json(event)})
                    else:
                        await send_events({"event": "progress", **to_json(event)})

        return EventStream(work)

    async def send(self, request: Request) -> EventStream:
        body = await read_json(request, SendBody)

        async def work(send_events: SendEvents) -> None:
            async def report(tally: SubOperationCounts) -> None:
                sent = tally.completed + tally.warning
                await send_events({"event": "progress", "sent": sent, "total": tally.total})

            tally = await send_studies(self._node, body.title, body.studies, report)
            sent = tally.completed + tally.warning
            document = {"title": body.title, "sent": sent, "failed": tally.failures}
            await send_events({"event": "sent", **document, "reasons": dict(tally.reasons)})

        return EventStream(work)

    async def import_(self, request: Request) -> EventStream:
        body = await read_json(request, ImportBody)
        paths = [absolute_path(path) for path in body.paths]
        issuer = body.issuer and checked_issuer(body.issuer, self._node.patients.own_issuer)

        async def work(send_events: SendEvents) -> None:
            async with self._node.import_paths(paths, issuer=issuer) as importing:
                async for outcomes in importing:
                    events = ({"event": "file", **to_json(outcome)} for outcome in outcomes)
                    await send_events(*events)
                await send_events({"event": "imported", **to_json(importing.summary)})

        return EventStream(work)

    async def import_files(self, request: Request) -> EventStream:
        """Import a zip file that is the request's body. Events have the names in it."""
        issuer = request.query_params.get("issuer", "")
        issuer = issuer and checked_issuer(issuer, self._node.patients.own_issuer)
        file = self._node.temporary_file()

        async def work(send_events: SendEvents) -> None:
            try:
                start = f"{file.path}!"
                async with self._node.import_paths([file.path], issuer=issuer) as importing:
                    async for outcomes in importing:
                        events = (
                            {"event": "file", **to_json(outcome)}
                            | {"name": outcome.name.removeprefix(start)}
                            for outcome in outcomes
                        )
                        await send_events(*events)
                    await send_events({"event": "imported", **to_json(importing.summary)})
            finally:
                with trio.move_on_after(DISCARD_S, shield=True):
                    await file.close()

        try:
            await _receive_file(request, file)
        except BaseException:
            with trio.move_on_after(DISCARD_S, shield=True):
                await file.close()
            raise
        return EventStream(work)

    async def export(self, request: Request) -> Response:
        body = await read_json(request, ExportBody)
        pieces = await self._node.retrievals.tar_file(body.study_uid)
        return StreamingResponse(pieces, media_type="application/x-tar")


async def _receive_file(request: Request, file: TemporaryFile) -> None:
    """Write a request's body to a file.

    Raises:
        MeshError: the disk is full or failing, or the body is incomplete or empty. All is read
            anyway, as clients send their whole request first.
    """
    fault: MeshError | None = None
    complete = False
    while not complete:
        message: Message = {"type": "http.disconnect"}
        with trio.move_on_after(SILENCE_S):
            message = await request.receive()
        if message["type"] == "http.disconnect":
            raise LocalFault("The request's body is incomplete.", "Send the request again.")
        complete = not message.get("more_body", False)
        if fault is None:
            try:
                await file.write(message.get("body", b""))
                if complete:
                    await file.flush()
            except MeshError as error:
                fault = error
    if fault is not None:
        raise fault
    if not file.size:
        raise LocalFault("The request has no body.", "Send a zip file.")
