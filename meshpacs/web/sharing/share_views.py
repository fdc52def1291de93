"""The page's view that shares a study: makes its links, lists them, and ends them."""

from contextlib import suppress
from functools import partial

import segno
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.ids import SECOND
from meshpacs.node.core.view_json import Json
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.query.delivery import is_uid
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.view_base import (
    Effect,
    PageWriter,
    Views,
    caller_of,
    done,
    get,
    post,
    texts_of,
)
from meshpacs.web.page.viewer.images import Images
from meshpacs.web.sharing.admin_routes import ShareBody, ShareRequests
from meshpacs.web.sharing.share_url import NoLinkAddress, link_address
from meshpacs.web.sharing.shares import can_be_revoked
from meshpacs.web.users import UserRole

ROOT = "/share"

SEARCH_US = 3 * SECOND
"""How long the form waits for other clinics that may have the study."""

VALID_S = {"day": 24 * 3600, "two_days": 2 * 24 * 3600, "week": 7 * 24 * 3600}


class ShareViews(Views):
    """Lets staff share a study."""

    def __init__(self, writer: PageWriter, requests: ShareRequests, images: Images) -> None:
        """`requests` does the work; `images` describes the study."""
        super().__init__(writer)
        self._images = images
        self._requests = requests

    @get(f"{ROOT}/{{study}}", UserRole.STAFF)
    async def form(self, request: Request) -> Response:
        """Show the form for a new link, and the existing links."""
        return await self._page(request, None)

    async def _page(self, request: Request, shared: Json | None) -> Response:
        study = request.path_params["study"]
        found = await self._images.find(study, {"local_only": True})
        if not found.matches:
            found = await self._images.find(study, {"budget_us": SEARCH_US})
        if not found.matches:
            raise LocalFault("No clinic that answers has this study.", "Search for it again.")
        node = self._writer.node
        address = None
        with suppress(NoLinkAddress):
            address = link_address(node, seen_at=_seen_at(request))
        members = node.context.roster.members()
        names = node.names()
        links = [share for share in await self._requests.all() if share["study_uid"] == study]
        picture = ""
        if shared is not None:
            code = segno.make(shared["link"], error="m", micro=False)
            picture = code.svg_data_uri(scale=4, border=4, light="white")
        write = self._writer.secret_page if shared else self._writer.page
        return write(
            request,
            "share.html",
            study=study,
            described=self._images.describe(texts_of(request), found),
            address=address,
            places=[names[node_id] for node_id, member in members.items() if member.meeting_place],
            restricted=study in await node.gate.withheld(LinkVisitor()),
            why=await node.context.executor.read(node.recipients.why, LinkVisitor(), study),
            valid=VALID_S,
            links=links,
            can_be_revoked=can_be_revoked,
            shared=shared,
            picture=picture,
        )

    @post(f"{ROOT}/{{study}}", UserRole.STAFF, Effect.ADDS)
    async def share(self, request: Request) -> Response:
        """Make a link, and show it as text and as a QR code."""
        form = await read_form(request)
        if form.get("valid") not in VALID_S:
            raise LocalFault("The form does not offer this period.", "Choose it again.")
        body = ShareBody(
            request.path_params["study"],
            VALID_S[form["valid"]],
            code="code" in form,
            uses=1 if "once" in form else 0,
            marks="marks" in form,
            by=caller_of(request).name,
            download="download" in form,
        )
        await self._fetch(body.study_uid)
        return await self._page(request, await self._requests.add(body, _seen_at(request)))

    async def _fetch(self, study_uid: str) -> None:
        """Fetch a study's instances from other clinics: a link shows only local ones."""
        node = self._writer.node
        if not is_uid(study_uid) or not any(map(str.isdigit, study_uid)):
            return  # it is refused, and may be a name, which a fetch would log
        if await node.context.executor.read(partial(node.ownership.owns, study_uid)):
            found = await self._images.find(study_uid, {"budget_us": SEARCH_US})
            if all(node.node in match.holders for match in found.matches):
                return
        async with node.retrievals.fetch(study_uid) as following:
            async for event in following:
                if isinstance(event, FetchDone) and event.partial:
                    raise LocalFault(
                        "A part of the study is at a clinic that does not answer.",
                        "Share it when that clinic is online again.",
                    )

    @post(f"{ROOT}/{{study}}/revoke", UserRole.STAFF)
    async def revoke(self, request: Request) -> Response:
        """End a link."""
        form = await read_form(request)
        link = form.get("link", "")
        links = await self._requests.all()
        form.check(any(can_be_revoked(share["state"]) for share in links if share["id"] == link))
        await self._requests.revoke(link)
        return done(request, f"{ROOT}/{request.path_params['study']}", "share.revoked")


def _seen_at(request: Request) -> str:
    """The address of the page in the user's browser."""
    return f"{request.url.scheme}://{request.url.netloc}"
