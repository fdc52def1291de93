"""The table of all DICOMweb requests (docs/conformance.md), and the application for them.

The server still answers a client that has closed its sending side. After an early answer, such as
401, it skips the rest of the request's body for up to 5 seconds.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from http import HTTPMethod, HTTPStatus

import msgspec
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Match, Route, WebSocketRoute
from starlette.types import ASGIApp, Receive, Scope, Send

from meshpacs.dataset.attributes import Level, attributes_to
from meshpacs.features.whole_node import WholeNode
from meshpacs.web.callers import Callers
from meshpacs.web.dicomweb.capabilities import WADL, openapi, wadl
from meshpacs.web.dicomweb.collection_root import collection_operations
from meshpacs.web.dicomweb.http.authentication import CallerMiddleware
from meshpacs.web.dicomweb.http.data_sets import MODELS
from meshpacs.web.dicomweb.http.media_types import accepted_media
from meshpacs.web.dicomweb.http.responses import COLLECTION_ROOT, ROOT, root_address
from meshpacs.web.dicomweb.operations import (
    ACCEPT,
    DICOM,
    DICOM_JSON,
    DICOM_XML,
    Operation,
    Parameter,
)
from meshpacs.web.dicomweb.patient_root import patient_operations
from meshpacs.web.dicomweb.qido.page_cache import PageCache
from meshpacs.web.dicomweb.qido.service import search
from meshpacs.web.dicomweb.stow.service import STORED_TYPES, store_instances
from meshpacs.web.dicomweb.ups_rs import EVENTS, send_events, ups_operations
from meshpacs.web.dicomweb.wado.bulk_data import retrieve_bulk_data
from meshpacs.web.dicomweb.wado.documents import DOCUMENT_TYPES, REPORT_TYPES
from meshpacs.web.dicomweb.wado.frames import MEDIA_TYPES, OCTETS, retrieve_frames
from meshpacs.web.dicomweb.wado.instances import retrieve_instances
from meshpacs.web.dicomweb.wado.metadata import retrieve_metadata
from meshpacs.web.dicomweb.wado.rendered import PICTURES, retrieve_rendered, retrieve_thumbnail
from meshpacs.web.dicomweb.wado.rendering_parameters import PARAMETERS as RENDERING_PARAMETERS
from meshpacs.web.dicomweb.wado.wado_uri import PARAMETERS as URI_PARAMETERS
from meshpacs.web.dicomweb.wado.wado_uri import retrieve_by_uri
from meshpacs.web.dicomweb.wado.zip_file import ZIP
from meshpacs.web.error_responses import ErrorHandler

STUDY = "/studies/{study}"
SERIES = f"{STUDY}/series/{{series}}"
INSTANCE = f"{SERIES}/instances/{{instance}}"
FRAMES = f"{INSTANCE}/frames/{{frames}}"


def dicomweb_app(node: WholeNode, callers: Callers) -> ASGIApp:
    """Return DICOMweb as an ASGI application that checks each caller."""
    routes = [
        Route(
            root + operation.path,
            ErrorHandler(partial(operation.endpoint, node)),
            methods=[operation.method],
        )
        for root, table in ((ROOT, OPERATIONS), ("/collections/{collection}", OF_COLLECTIONS))
        for operation in table
    ]
    # Routes are tried in turn, and viewers request thousands of single instances.
    routes.sort(key=lambda route: (route.path != ROOT + FRAMES, ROOT + INSTANCE not in route.path))
    events = WebSocketRoute(ROOT + EVENTS, partial(send_events, node))
    app = Starlette(routes=[*routes, events], exception_handlers={HTTPException: _no_such_route})
    app.state.kept_searches = PageCache(node.revision.now)
    protected = CallerMiddleware(app, callers)

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and scope["method"] == HTTPMethod.OPTIONS:
            await _describe(Request(scope), routes)(scope, receive, send)
        else:
            await protected(scope, receive, send)

    return answer


async def _no_such_route(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    body = {"what": f"{error.detail}.", "mend": "`meshpacs help conformance` lists the requests."}
    is_method = error.status_code == HTTPStatus.METHOD_NOT_ALLOWED
    headers = _allow(request, request.app.routes) if is_method else error.headers
    return JSONResponse(body, error.status_code, headers=headers)


def _allow(request: Request, routes: Iterable[Route]) -> dict[str, str]:
    """The header with the methods of all routes at an address."""
    methods = {"OPTIONS"}
    for route in routes:
        if route.matches(request.scope)[0] is not Match.NONE:
            methods |= route.methods or set()
    return {"Allow": ", ".join(sorted(methods))}


def _describe(request: Request, routes: Iterable[Route]) -> Response:
    """Describe all operations (PS3.18 8.9), as WADL or, if only JSON is accepted, as OpenAPI."""
    headers = _allow(request, routes)
    root = root_address(request)
    names = {media.name for media in accepted_media(request)}
    if "application/json" in names and not names & {"*/*", "application/*", WADL}:
        return JSONResponse(openapi(_table(request), root), headers=headers)
    return Response(wadl(_table(request), root), 200, headers, WADL)


def _table(request: Request) -> tuple[Operation, ...]:
    return OF_COLLECTIONS if COLLECTION_ROOT in request.scope else OPERATIONS


async def _openapi_document(node: object, request: Request) -> Response:
    del node
    body = msgspec.json.encode(openapi(_table(request), root_address(request)))
    return Response(body, media_type="application/json")


# ---------------------------------------------------------------- the table


def _search_parameters(level: Level) -> tuple[Parameter, ...]:
    return (
        Parameter("limit", "Number of matches to return.", "integer"),
        Parameter("offset", "Number of matches to leave out at the beginning.", "integer"),
        Parameter("includefield", "Further attributes to return, with commas, or `all`."),
        Parameter("fuzzymatching", "Whether words may begin any part of a name.", "boolean"),
        Parameter("emptyvaluematching", 'Whether "" matches a missing value.', "boolean"),
        Parameter("multiplevaluematching", "Whether all values of a list must match.", "boolean"),
        ACCEPT,
        *(
            Parameter(attribute.keyword, "The attribute must match.")
            for attribute in attributes_to(level)
        ),
    )


def _picture_operations() -> Iterator[Operation]:
    parts = (f'multipart/related; type="{PICTURES[0]}"',)
    one = (*PICTURES, *parts, *DOCUMENT_TYPES.values(), *REPORT_TYPES, "video/mp4", "video/mpeg")
    for of, path, returns in (
        ("Study", STUDY, parts),
        ("Series", SERIES, parts),
        ("Instance", INSTANCE, one),
        ("Frames", FRAMES, one),
    ):
        yield Operation(
            f"RetrieveRendered{of}", "GET", f"{path}/rendered", "Retrieve pictures.",
            retrieve_rendered, returns, (ACCEPT, *RENDERING_PARAMETERS),
            statuses=(200, 206, 404, 416),
        )  # fmt: skip
        yield Operation(
            f"Retrieve{of}Thumbnail", "GET", f"{path}/thumbnail", "Retrieve one small picture.",
            retrieve_thumbnail, PICTURES, (ACCEPT, *RENDERING_PARAMETERS), statuses=(200, 404),
        )  # fmt: skip
    yield Operation(
        "RetrieveByUri", "GET", "/wado", "Retrieve an instance as WADO-URI describes it.",
        retrieve_by_uri, (*one, DICOM), URI_PARAMETERS, statuses=(200, 206, 404, 416),
    )  # fmt: skip


def _operations(*, ups: bool = True) -> Iterator[Operation]:
    for name, path, level in (
        ("SearchForStudies", "/studies", Level.STUDY),
        ("SearchForSeries", "/series", Level.SERIES),
        ("SearchForInstances", "/instances", Level.IMAGE),
        ("SearchForStudySeries", f"{STUDY}/series", Level.SERIES),
        ("SearchForStudyInstances", f"{STUDY}/instances", Level.IMAGE),
        ("SearchForStudySeriesInstances", f"{SERIES}/instances", Level.IMAGE),
    ):
        yield Operation(
            name, "GET", path, "Search the archives of all clinics.", partial(search, level),
            returns=MODELS, parameters=_search_parameters(level), statuses=(200, 204),
        )  # fmt: skip
    for of, path in (("Study", STUDY), ("Series", SERIES), ("Instance", INSTANCE)):
        files = (f'multipart/related; type="{DICOM}"', ZIP)
        yield Operation(
            f"Retrieve{of}", "GET", path, "Retrieve DICOM files.", retrieve_instances,
            returns=(*files, DICOM) if path == INSTANCE else files, statuses=(200, 206, 404),
        )  # fmt: skip
        yield Operation(
            f"Retrieve{of}Metadata", "GET", f"{path}/metadata",
            "Retrieve data sets without their bulk data.", retrieve_metadata,
            returns=MODELS, statuses=(200, 206, 404),
        )  # fmt: skip
    yield from _picture_operations()
    yield Operation(
        "RetrieveFrames", "GET", FRAMES,
        "Retrieve frames, given by their numbers with commas.", retrieve_frames,
        returns=(f'multipart/related; type="{OCTETS}"', OCTETS, *sorted(set(MEDIA_TYPES.values()))),
        statuses=(200, 206, 404, 416),
    )  # fmt: skip
    yield Operation(
        "RetrieveBulkdata", "GET", f"{INSTANCE}/bulkdata/{{tag}}",
        "Retrieve the value that a BulkDataURI names.", retrieve_bulk_data,
        returns=(OCTETS, f'multipart/related; type="{OCTETS}"', *DOCUMENT_TYPES.values()),
        statuses=(200, 206, 404, 416),
    )  # fmt: skip
    for name, path, what in (
        ("StoreInstances", "/studies", "Store DICOM files."),
        ("StoreStudyInstances", STUDY, "Store DICOM files of one study."),
    ):
        yield Operation(
            name, "POST", path, what, store_instances, returns=(DICOM_JSON, DICOM_XML),
            parameters=(),
            body=STORED_TYPES,
            statuses=(200, 202, 403, 409, 415),
        )  # fmt: skip
    yield from ups_operations() if ups else ()
    yield Operation(
        "RetrieveOpenApi", "GET", "/openapi.json", "Retrieve this description.",
        _openapi_document, returns=("application/json",), parameters=(),
    )  # fmt: skip


OPERATIONS = (*_operations(), *patient_operations(_operations()))
"""All requests that are answered. Their routes and their descriptions are made from this table."""

OF_COLLECTIONS = tuple(collection_operations(_operations(ups=False)))
