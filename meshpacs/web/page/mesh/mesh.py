"""The view "Mesh": problems, the clinics with their health and links, copies, and events."""

import time
from functools import partial
from math import inf
from typing import Any

import trio
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_MONITORED_MEMBERS, MAX_TTL
from meshpacs.node.replication.studies_at_risk import FIRST
from meshpacs.operation.health.clinic_views import ClinicsView
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.mesh.clinics import other_clinic, own_clinic
from meshpacs.web.page.mesh.copies_drawing import draw_copies
from meshpacs.web.page.mesh.links_drawing import Ring, draw_links
from meshpacs.web.page.mesh.members import EXPIRY_S
from meshpacs.web.page.mesh.mesh_drawing import Figure
from meshpacs.web.page.mesh.mesh_summary import summary, with_health
from meshpacs.web.page.mesh.query_drawing import draw_query, flood_of
from meshpacs.web.page.view_base import (
    HEADERS,
    Effect,
    PageWriter,
    Views,
    caller_of,
    get,
    post,
    texts_of,
)
from meshpacs.web.users import UserRole

COUNT_S = 30.0
"""Seconds for which the number of problems and the results of the health checks are kept."""

OVERLAY_S = 120.0
"""Seconds for which the members' answers are kept."""

OVERLAY_WAIT_S = 2.0
"""Seconds that the view waits for the members to name their neighbours."""

LATER_AT_RISK = 200
"""Studies at risk on each page after the first."""

TTLS = range(1, MAX_TTL + 1)


class MeshViews(Views):
    """Shows the mesh as this node knows it."""

    def __init__(self, writer: PageWriter) -> None:
        super().__init__(writer)
        self._asked_s = -inf
        self._ring = Ring()

    @get("/mesh")
    async def show(self, request: Request) -> Response:
        """Show the whole view "Mesh"."""
        return self._writer.page(request, "mesh.html", **await self._chosen_view(request))

    @get("/mesh/state")
    async def state(self, request: Request) -> Response:
        """The part of the view that refreshes itself."""
        return self._writer.page(request, "mesh_state.html", **await self._chosen_view(request))

    @get("/mesh/popular")
    async def popular(self, request: Request) -> Response:
        """The most used studies of all clinics."""
        view = await self._node.copies.popular.of_mesh()
        return self._writer.page(request, "popular.html", view=view)

    @get("/mesh/troubles")
    async def count(self, request: Request) -> Response:
        """The number of problems, for the navigation."""
        count = len(await self._node.health.troubles(COUNT_S))
        if _sees_all_clinics(request):
            count += len((await self._node.clinics.last_known()).troubles)
        return HTMLResponse(str(count or ""), headers=HEADERS)

    @post("/mesh/test", effect=Effect.READS)
    async def test_query(self, request: Request) -> Response:
        """Send a query for no study, and show its path. With a TTL, no link is pruned."""
        asked = (await read_form(request)).get("ttl", str(MAX_TTL))
        if asked not in map(str, TTLS):
            raise LocalFault("Choose a TTL from 1 to {most}.").format(most=MAX_TTL)
        ttl = int(asked)
        query = await self._node.query_path.with_ttl(ttl)
        values = await self._values(request)
        texts = texts_of(request)
        flood = flood_of(texts, values["members"], query, ttl)
        return self._writer.page(
            request, "mesh.html", shown="query", flood=flood, figure=draw_query(texts, flood),
            ttl=ttl, ttls=TTLS, **values,
        )  # fmt: skip

    @post("/mesh/ping", UserRole.ADMINISTRATOR, Effect.READS)
    async def ping(self, request: Request) -> Response:
        """Check the path to one clinic, as `meshpacs ping` does."""
        view = await self._node.pinger.ping((await read_form(request)).get("node", ""))
        return self._writer.page(request, "mesh_ping.html", view=view)

    async def _health_reports(self) -> ClinicsView:
        """The clinics' health. They send new figures only hourly, so an open view asks."""
        if trio.current_time() - self._asked_s > OVERLAY_S:
            self._asked_s = trio.current_time()
            return await self._node.clinics.ask(valid_s=COUNT_S)
        return await self._node.clinics.last_known()

    async def _chosen_view(self, request: Request) -> dict[str, Any]:
        """The values for the view "Copies", or for "Links" with the details of one clinic."""
        if request.query_params.get("view") == "copies":
            return await self._copies_view(request)
        values = await self._values(request)
        texts = texts_of(request)
        members = values["members"]
        asked = request.query_params.get("clinic")
        chosen = next((member for member in members if member.node.hex() == asked), members[0])
        overlay = values["overlay"]
        listed = overlay.members if overlay else ()
        return values | {
            "shown": "links",
            "figure": draw_links(texts, members, overlay, self._ring) if overlay else Figure(),
            "refresh": f"clinic={chosen.node.hex()}",
            "chosen": chosen,
            "neighbours": {member.node: member.neighbours for member in listed},
        }

    async def _copies_view(self, request: Request) -> dict[str, Any]:
        asked = request.query_params.get("from", "")[:9]
        start = int(asked) if asked.isdecimal() else 0
        listed = range(start, start + LATER_AT_RISK) if start else FIRST
        values = await self._values(request, listed)
        return values | {
            "shown": "copies",
            "figure": draw_copies(texts_of(request), values["members"], values["copies"]),
            "refresh": f"view=copies&from={start}",
            "listed": listed,
        }

    async def _values(self, request: Request, listed: range = range(0)) -> dict[str, Any]:
        node = self._node
        texts = texts_of(request)
        peers = await node.status.peers()
        overlay = None
        if len(peers) < MAX_MONITORED_MEMBERS:
            overlay = await node.status.overlay(OVERLAY_S, OVERLAY_WAIT_S)
            peers = overlay.peers
        copies = await (node.at_risk.overview(listed) if listed else node.copies.overview())
        status = await node.health.status_with(copies, valid_s=COUNT_S)
        reports = await self._health_reports() if _sees_all_clinics(request) else None
        node.history.note_storage(status, copies)
        history = await node.history.view()
        seen = {member.node: member for member in history.members}
        members = {member.node: member for member in copies.members}
        clinics = [
            own_clinic(texts, status, copies),
            *(other_clinic(texts, p, members.get(p.node), seen.get(p.node)) for p in peers),
        ]
        clinics = list(with_health(clinics, reports))
        problems = [*status.troubles, *(reports.troubles if reports else ())]
        on_cards = {peer.finding.identity for peer in peers}
        names = {clinic.node: clinic.name for clinic in clinics}
        return {
            "summary": summary(texts, clinics, reports, problems=len(problems)),
            "problems": problems,
            "notes": [note for note in status.notes if note.identity not in on_cards],
            "reports": reports,
            "age": partial(texts.age, now_us=time.time_ns() // 1000),
            "expiries": EXPIRY_S,
            "copies": copies,
            "founder": status.founder,
            "history": history,
            "seen": seen,
            "members": clinics,
            "named": lambda nodes: ", ".join(names[node] for node in nodes if node in names),
            "overlay": overlay,
        }


def _sees_all_clinics(request: Request) -> bool:
    """Whether the user may see other clinics' health, which they share for the technician."""
    return caller_of(request).role.includes(UserRole.ADMINISTRATOR)
