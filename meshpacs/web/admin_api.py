"""The admin API: serves the routes of all features by HTTP, for commands and API clients.

`node/core/routes.py` explains how a route is defined.
"""

from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from functools import partial

from starlette import routing
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from meshpacs.common.limits import MAX_ADMIN_BODY_BYTES
from meshpacs.dicom.scu.storage_commitment import CommitmentRequests
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.features.export import routes as export
from meshpacs.features.forwarding import routes as forwarding
from meshpacs.features.migration import routes as migration
from meshpacs.features.practice_software import routes as practice
from meshpacs.features.practice_software.results import routes as results
from meshpacs.features.prefetch import routes as prefetch
from meshpacs.features.questions import routes as questions
from meshpacs.features.reports import routes as reports
from meshpacs.features.research.collections import routes as collections
from meshpacs.features.research.datasets import routes as datasets
from meshpacs.features.research.reviews import routes as reviews
from meshpacs.features.research.teaching import routes as teaching
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.audit import routes as audit
from meshpacs.node.core.routes import Route, SendEvents
from meshpacs.node.core.view_json import to_json
from meshpacs.node.corrections import routes as corrections
from meshpacs.node.disk_space import routes as disk_space
from meshpacs.node.erasure import routes as erasure
from meshpacs.node.membership import routes as membership
from meshpacs.node.ownership import routes as ownership
from meshpacs.node.patients import routes as patients
from meshpacs.node.rejections import routes as rejections
from meshpacs.node.replication import routes as replication
from meshpacs.node.restrictions import routes as restrictions
from meshpacs.node.search import routes as search
from meshpacs.operation.backup import routes as backup
from meshpacs.operation.health import routes as health
from meshpacs.operation.repair import routes as repair
from meshpacs.operation.s3 import routes as s3
from meshpacs.web import admin_files, admin_node_routes
from meshpacs.web.admin_authentication import AccessMiddleware
from meshpacs.web.admin_json import EventStream, FileStream, read_json
from meshpacs.web.error_responses import ErrorHandler
from meshpacs.web.sharing import admin_routes
from meshpacs.web.sharing.admin_routes import ShareRequests

ROUTES = (
    *audit.ROUTES,
    *backup.ROUTES,
    *collections.ROUTES,
    *corrections.ROUTES,
    *datasets.ROUTES,
    *disk_space.ROUTES,
    *erasure.ROUTES,
    *export.ROUTES,
    *forwarding.ROUTES,
    *health.ROUTES,
    *membership.ROUTES,
    *migration.ROUTES,
    *ownership.ROUTES,
    *patients.ROUTES,
    *practice.ROUTES,
    *prefetch.ROUTES,
    *questions.ROUTES,
    *rejections.ROUTES,
    *repair.ROUTES,
    *replication.ROUTES,
    *reports.ROUTES,
    *restrictions.ROUTES,
    *results.ROUTES,
    *reviews.ROUTES,
    *s3.ROUTES,
    *search.ROUTES,
    *teaching.ROUTES,
    *admin_files.ROUTES,
    *admin_node_routes.ROUTES,
    *admin_routes.ROUTES,
)


def admin_app(
    node: WholeNode,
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
    parts = {
        "node": node,
        "requests": requests or CommitmentRequests(),
        "credentials": credentials,
        "sharing": sharing,
    }
    routes = [
        routing.Route(
            route.path, ErrorHandler(partial(_answer, route, parts)), methods=[route.method]
        )
        for route in ROUTES
        if sharing is not None or "sharing" not in route.parts
    ]
    app = Starlette(routes=routes, exception_handlers={HTTPException: _no_such_route})
    return AccessMiddleware(app, token=token, host=host)


async def _answer(route: Route, parts: Mapping[str, object], request: Request) -> ASGIApp:
    """Answer a request with a route's handler.

    Any of the handler's parts that is not in `parts` is taken from the attributes of the node.
    """
    node = parts["node"]
    if route.method == "POST" and route.upload is None:
        body = await read_json(request, route.body_type, MAX_ADMIN_BODY_BYTES)
    else:
        names = {key.name for key in route.keys}.intersection(request.query_params)
        body = route.body_type(**{name: request.query_params[name] for name in names})
    keys = {key.name: getattr(body, key.name) for key in route.keys}
    given = {**parts, "body": body}

    async def handle() -> object:
        arguments = [given[name] if name in given else getattr(node, name) for name in route.parts]
        return await route.handler(*arguments, **keys)

    async def stream(send: SendEvents) -> None:
        given["send"] = send
        result = await handle()  # a stream's dictionary is JSON already, and can be large
        document = result if isinstance(result, dict) else to_json(result)
        await send({"event": route.last_event, **document})

    if not route.last_event:
        result = await handle()
        return (
            result if isinstance(result, Response | FileStream) else JSONResponse(to_json(result))
        )
    events = EventStream(stream, route.last_event)
    if route.upload is None:
        return events
    # The file is read before the stream begins, as that watches the connection for its end.
    stack = AsyncExitStack()
    given["upload"] = await stack.enter_async_context(route.upload(node, request))

    async def respond(scope: Scope, receive: Receive, send: Send) -> None:
        async with stack:
            await events(scope, receive, send)

    return respond


async def _no_such_route(request: Request, error: Exception) -> Response:
    del request
    assert isinstance(error, HTTPException)
    body = {"what": f"{error.detail}.", "mend": "`meshpacs help admin-api` lists the routes."}
    return JSONResponse(body, error.status_code, headers=error.headers)
