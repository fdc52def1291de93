"""Serves a browser the study that a link shares, and nothing else."""

import secrets
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial

import msgspec
import trio
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest
from meshpacs.common.structs import Mutable, field, replace
from meshpacs.dataset.attributes import SERIES_INSTANCE_UID, first_text
from meshpacs.features.reports.included import IncludedReports, included_reports
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.routes import SendEvents
from meshpacs.node.outgoing.chunk_map import describe_contents, entries_of_series, without_chunks
from meshpacs.node.outgoing.gate import LinkVisitor, OpenStudy
from meshpacs.query.merge import QueryResult
from meshpacs.web.admin_json import EventStream
from meshpacs.web.content_encoding import compressed_on_request
from meshpacs.web.dicomweb.app import OPERATIONS
from meshpacs.web.dicomweb.http.responses import ROOT
from meshpacs.web.error_responses import ErrorHandler
from meshpacs.web.page.studies.export import zip_download
from meshpacs.web.page.view_base import texts_of
from meshpacs.web.page.viewer.images import Images
from meshpacs.web.page.viewer.presentation_states import series_of_link
from meshpacs.web.page.viewer.report_html import for_viewer
from meshpacs.web.page.viewer.viewer_tools import note_picture
from meshpacs.web.sharing.direct_channels import is_installed
from meshpacs.web.sharing.share_state import present_state
from meshpacs.web.sharing.shares import ENDED, Share, Shares, ShareState
from meshpacs.web.sharing.stored_annotations import store_annotations

VIEWING = "meshpacs.viewing"
"""Key in a request's ASGI scope: its `Viewing`."""

DICOMWEB = ("RetrieveFrames", "RetrieveBulkdata")
"""The DICOMweb operations for data that the browser cannot extract from the images' bytes."""

DESCRIBED_TOGETHER = 16
"""Instances that one thread describes before the next ones are sent."""


class Viewing(Mutable, eq=False):
    """One browser that has a link's key."""

    share: Share
    connect_directly: Callable[["Viewing", str], Awaitable[str]]
    """Answers the browser's offer of a direct connection."""
    direct: trio.CancelScope = field(default_factory=trio.CancelScope)
    """Cancels the present direct connection."""
    is_open: bool = False
    """Whether the user has pressed *Open*. Before that nothing of the study is sent."""
    roots: frozenset[Digest] = frozenset()
    """The root digests of the contents that the link shares and that have been looked up so far."""


class SharedStudy:
    """Answers the requests of browsers, which come through `http_tunnel.py`."""

    def __init__(self, node: WholeNode, shares: Shares, images: Images) -> None:
        """`images` describes a study as on the page."""
        self._node = node
        self._shares = shares
        self._images = images
        self._keeping = trio.Lock()
        endpoints: tuple[tuple[str, str, Callable[[Request], Awaitable[ASGIApp]]], ...] = (
            ("GET", "/alive", self._alive),
            ("POST", "/direct", self._connect_directly),
            ("GET", "/contents", self._contents),
            ("GET", "/count", self._count),
            ("GET", "/manifests", self._manifests),
            ("GET", "/series/{series}/metadata", self._metadata),
            ("GET", "/series/{series}/instances", self._instances),
            ("GET", "/leaves/{root}/{index:int}", self._leaf),
            ("GET", "/reports", self._reports),
            ("GET", "/marks", self._annotations),
            ("POST", "/marks", self._store_annotations),
            ("GET", "/download", self._download),
            ("POST", "/picture/{use}", self._note_picture),
            *(
                (
                    operation.method,
                    f"{ROOT}{operation.path}",
                    partial(self._dicomweb, operation.endpoint),
                )
                for operation in OPERATIONS
                if operation.name in DICOMWEB
            ),
        )
        routes = [
            Route("/open", ErrorHandler(self._open), methods=["POST"]),
            *(
                Route(path, ErrorHandler(partial(self._if_open, endpoint)), methods=[method])
                for method, path, endpoint in endpoints
            ),
        ]
        self.app = _without_details(Starlette(routes=routes))

    # ------------------------------------------------------------ opening

    async def _open(self, request: Request) -> ASGIApp:
        """Open the study, if the link allows it: with a code, or for a browser that returns."""
        viewing = _viewing(request)
        if (refusal := await self._refuse(viewing)) is not None:
            return refusal
        body = msgspec.json.decode(await request.body(), type=dict[str, str])
        secret = body.get("resume") or secrets.token_urlsafe(16)
        state = await self._shares.open(viewing.share, body.get("code", ""), secret)
        if state is not ShareState.OPEN:
            return JSONResponse({"state": "wrong_code" if state is None else state}, 403)
        await self._study(request)
        viewing.is_open = True
        return JSONResponse({"state": ShareState.OPEN, "resume": secret})

    async def _study(self, request: Request) -> OpenStudy:
        """Open the shared study through the gate, which is checked again for each request."""
        study_uid = _viewing(request).share.study_uid
        return await self._node.gate.open(LinkVisitor(), study_uid, Event.OPENED)

    async def _refuse(self, viewing: Viewing) -> Response | None:
        """Refuse a browser whose link was revoked or has expired, even after it was opened.

        Raises:
            Unavailable: a restored node does not know yet whether the link has ended.
        """
        state = await present_state(self._node, self._shares, viewing.share)
        if state not in ENDED:
            self._node.gate.check_current(LinkVisitor())
            return None
        viewing.is_open = False
        return JSONResponse({"state": state}, 403)

    async def _if_open(
        self, endpoint: Callable[[Request], Awaitable[ASGIApp]], request: Request
    ) -> ASGIApp:
        viewing = _viewing(request)
        if (refusal := await self._refuse(viewing)) is not None:
            return refusal
        if not viewing.is_open:
            return JSONResponse({"what": "The study is not open.", "mend": "Open it first."}, 403)
        series = viewing.share.series
        if series and request.path_params.get("series", series[0]) not in series:
            return _not_shared()
        return await endpoint(request)

    async def _alive(self, _request: Request) -> Response:
        """Show that the connection works, and that the link has not ended."""
        return Response(status_code=204)

    async def _connect_directly(self, request: Request) -> ASGIApp:
        """Answer the browser's offer of a direct connection (PROTOCOL 15.5)."""
        if not is_installed():
            return JSONResponse(
                {"what": "This clinic does not connect directly with browsers."}, 404
            )
        viewing = _viewing(request)
        body = msgspec.json.decode(await request.body(), type=dict[str, str])
        answer = await viewing.connect_directly(viewing, body.get("offer", ""))
        return JSONResponse({"answer": answer})

    # ------------------------------------------------------------ metadata

    async def _contents(self, request: Request) -> ASGIApp:
        """The series and patients, as the page shows them."""
        share = _viewing(request).share
        contents = self._images.describe(texts_of(request), await self._find(share))
        allowed = {"marks": share.marks, "download": share.download}
        return JSONResponse({**contents, "uid": share.study_uid, **allowed})

    async def _count(self, request: Request) -> Response:
        """The number of shared instances, by which a browser notices late ones."""
        share = _viewing(request).share
        if share.series:
            return JSONResponse({"count": len((await self._find(share)).matches)})
        count = await self._images.count_here(share.study_uid)
        return JSONResponse({"count": count})

    async def _find(self, share: Share) -> QueryResult:
        """The records of all instances that a link shares, and of the annotations stored by it.

        Raises:
            LocalFault: there are none.
        """
        found = await self._images.find(share.study_uid, {"local_only": True})
        series = (*share.series, series_of_link(share.id))
        shared = tuple(
            match
            for match in found.matches
            if not share.series or first_text(match.record, SERIES_INSTANCE_UID) in series
        )
        if not shared:
            raise LocalFault("The clinic no longer has this study.", "Ask the clinic.")
        return replace(found, matches=shared)

    async def _reports(self, request: Request) -> Response:
        """The reports in the shared series, with the key images in those series."""
        study = await self._study(request)
        series = _viewing(request).share.series
        unheard = await self._node.reports.update_copy(study.uid)
        lost = await self._node.reports.lost(study.uid)

        def work() -> IncludedReports:
            shared = [
                entry for entry in study.entries() if not series or entry.series_uid in series
            ]
            return replace(included_reports(study, shared), unheard=unheard, lost=lost)

        included = await self._node.context.executor.read(work)
        return JSONResponse(for_viewer(texts_of(request), included))

    async def _annotations(self, request: Request) -> ASGIApp:
        """The annotations that are stored with the images."""
        share = _viewing(request).share
        texts = texts_of(request)
        found = await self._find(share)
        return JSONResponse(
            await self._images.annotations(texts, share.study_uid, found, here=True)
        )

    async def _store_annotations(self, request: Request) -> ASGIApp:
        """Store annotations on the images in the archive."""
        share = _viewing(request).share
        found = await self._find(share)
        async with self._keeping:
            await store_annotations(self._node, share, found, await request.body())
        return JSONResponse({})

    async def _metadata(self, request: Request) -> Response:
        """The metadata of a series, compressed with zlib (PROTOCOL 9.5)."""
        study = await self._study(request)
        series = request.path_params["series"]
        wanted = request.query_params.getlist("instance")
        executor = self._node.context.executor

        def work() -> bytes:
            if not wanted:
                return study.series_metadata(series).compressed
            entries = entries_of_series(study, series, wanted)
            found = study.instance_metadata(entries)
            for reason in found.reasons.values():
                raise LocalFault("The image cannot be read. {reason}", "Tell the clinic.").format(
                    reason=reason
                )
            return found.compressed

        return Response(await executor.read(work), media_type="application/zlib")

    async def _dicomweb(
        self, endpoint: Callable[[WholeNode, Request], Awaitable[ASGIApp]], request: Request
    ) -> ASGIApp:
        if request.path_params["study"] != _viewing(request).share.study_uid:
            return _not_shared()
        return await endpoint(self._node, request)

    # ------------------------------------------------------------ the images' bytes

    async def _download(self, request: Request) -> ASGIApp:
        """The study as a zip file, with the same bytes each time: a browser may continue it."""
        share = _viewing(request).share
        if not share.download:
            return _no_download()
        series = (*share.series, series_of_link(share.id)) if share.series else ()
        medium = await self._node.exports.for_link(share.study_uid, series)
        made = datetime.fromtimestamp(share.created_us / 1e6, UTC)
        return zip_download(self._node, medium, texts_of(request), made)

    async def _note_picture(self, request: Request) -> Response:
        share = _viewing(request).share
        use = request.path_params["use"]
        if not share.download:
            return _no_download()
        return await note_picture(self._node, LinkVisitor(), share.study_uid, use)

    async def _instances(self, request: Request) -> ASGIApp:
        """Stream the data needed to verify the images of a series and to locate their frames."""
        study = await self._study(request)
        series = request.path_params["series"]
        wanted = request.query_params.getlist("instance")
        executor = self._node.context.executor
        entries = await executor.read(lambda: entries_of_series(study, series, wanted))
        describe = without_chunks if await study.has_former_patient() else describe_contents

        async def work(send: SendEvents) -> None:
            for start in range(0, len(entries), DESCRIBED_TOGETHER):
                some = entries[start : start + DESCRIBED_TOGETHER]
                await send(*await executor.read(partial(describe, study, some)))

        return EventStream(work)

    async def _manifests(self, request: Request) -> Response:
        """The signed manifests of the images (PROTOCOL 15.8)."""
        share = _viewing(request).share
        packed = await self._node.signed_manifests.packed(share.study_uid, share.series)
        if packed is None:
            return JSONResponse({"what": "The clinic is fetching its manifests again."}, 404)
        return Response(packed, media_type="application/zlib")

    async def _leaf(self, request: Request) -> ASGIApp:
        """One chunk of an image (PROTOCOL 9.1)."""
        viewing = _viewing(request)
        executor = self._node.context.executor
        study = await self._study(request)
        if await study.has_former_patient():
            return _not_shared()
        index = request.path_params["index"]
        root = Digest(bytes.fromhex(request.path_params["root"]))

        def work() -> bytes:
            if root not in viewing.roots:
                share = viewing.share
                viewing.roots = frozenset(
                    entry.root
                    for entry in study.entries()
                    if not share.series or entry.series_uid in share.series
                )
            if root not in viewing.roots:
                raise LocalFault("This link does not share that image.", "Ask the clinic.")
            return study.stored_leaf(root, index)

        leaf = await executor.read(work)
        return compressed_on_request(Response(leaf, media_type="application/octet-stream"))


def _without_details(app: ASGIApp) -> ASGIApp:
    """Hide the details of the clinic's own errors, such as the path of a damaged file."""

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        failed = 0

        async def send_or_drop(message: Message) -> None:
            nonlocal failed
            if message["type"] == "http.response.start" and message["status"] >= 500:
                failed = message["status"]
            if not failed:
                await send(message)

        await app(scope, receive, send_or_drop)
        if failed:
            body = {"what": "The clinic's computer cannot send this.", "mend": "Call the clinic."}
            await JSONResponse(body, failed)(scope, receive, send)

    return answer


def _viewing(request: Request) -> Viewing:
    viewing = request.scope[VIEWING]
    assert isinstance(viewing, Viewing)
    return viewing


def _no_download() -> Response:
    return JSONResponse(
        {"what": "This link does not allow downloads.", "mend": "Ask the clinic."}, 403
    )


def _not_shared() -> Response:
    return JSONResponse({"what": "This link does not share that.", "mend": "Ask the clinic."}, 404)
