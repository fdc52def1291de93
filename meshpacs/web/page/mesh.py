"""The view "Mesh": problems, the clinics and their links, copies, and events."""

from typing import Any

import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.node.health.history_views import MemberHistoryView
from meshpacs.node.health.views import PeerState, PeerView, StatusView
from meshpacs.node.replication.views import CopiesView, CopyMemberView
from meshpacs.web.page.members import EXPIRY_S
from meshpacs.web.page.mesh_drawing import Clinic, draw
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import HEADERS, PageWriter, Views, get, post, texts_of

COUNT_S = 30.0
"""Seconds for which the number of problems is kept, since each view shows it."""


BUSY_BYTES_PER_S = 2_000
"""The rate above which a link carries more than its maintenance traffic."""


class MeshViews(Views):
    """Shows the mesh as this node knows it."""

    def __init__(self, writer: PageWriter) -> None:
        super().__init__(writer)
        self._count, self._counted_s = 0, -COUNT_S

    @get("/mesh")
    async def show(self, request: Request) -> Response:
        """The whole view."""
        values = await self._values(request)
        return self._writer.page(request, "mesh.html", expiries=EXPIRY_S, **values)

    @get("/mesh/state")
    async def state(self, request: Request) -> Response:
        """The part of the view that refreshes itself."""
        return self._writer.page(request, "mesh_state.html", **await self._values(request))

    @get("/mesh/popular")
    async def popular(self, request: Request) -> Response:
        """The most used studies of all clinics."""
        view = await self._node.copies.popular.of_mesh()
        return self._writer.page(request, "popular.html", view=view)

    @get("/mesh/troubles")
    async def count(self, _request: Request) -> Response:
        """The number of problems, for the navigation."""
        if trio.current_time() - self._counted_s > COUNT_S:
            health, status = await self._node.health.report(), await self._node.status.report()
            self._note_count(len(health.troubles) + bool(status.archive.conflicts))
        return JSONResponse({"troubles": self._count}, headers=HEADERS)

    def _note_count(self, count: int) -> None:
        self._count, self._counted_s = count, trio.current_time()

    @post("/mesh/test")
    async def test_query(self, request: Request) -> Response:
        """Send a query for no study, and show its path."""
        path = await self._node.query_path.test()
        values = await self._values(request)
        clinics = values["members"]
        values |= {"drawing": draw(clinics, path), "names": {c.node: c.name for c in clinics}}
        return self._writer.page(request, "mesh_test.html", query=path, **values)

    async def _values(self, request: Request) -> dict[str, Any]:
        node, texts = self._node, texts_of(request)
        health, status = await node.health.report(), await node.status.report()
        peers, copies = await node.status.peers(), await node.copies.overview()
        self._note_count(len(health.troubles) + bool(status.archive.conflicts))
        node.history.note_storage(status, copies)
        history = await node.history.view()
        seen = {member.node: member for member in history.members}
        members = {member.node: member for member in copies.members}
        clinics = [
            own_clinic(texts, status, copies),
            *(other_clinic(texts, p, members.get(p.node), seen.get(p.node)) for p in peers),
        ]
        return {
            "health": health,
            "conflicts": status.archive.conflicts,
            "copies": copies,
            "founder": status.founder,
            "history": history,
            "seen": seen,
            "members": clinics,
            "drawing": draw(clinics),
        }


def own_clinic(texts: Texts, status: StatusView, copies: CopiesView) -> Clinic:
    """This node's clinic."""
    archive = status.archive
    facts = [
        (texts("mesh.studies"), texts.number(archive.studies)),
        (texts("mesh.held_for_others"), texts.number(copies.held)),
        (texts("mesh.free"), texts.size(archive.disk_free_bytes)),
    ]
    reached, reach = status.reached, "mesh.this"
    if reached.dialled:
        reach = "mesh.this_direct"
    elif reached.relays:
        reach = "mesh.this_relayed"
    words = texts(reach, relays=", ".join(reached.relays))
    return Clinic(status.node, status.name, "on", words, tuple(facts))


def other_clinic(
    texts: Texts, peer: PeerView, member: CopyMemberView | None, history: MemberHistoryView | None
) -> Clinic:
    """Another member, in words that need no knowledge of networks."""
    seen = texts.moment(peer.last_seen_us)
    match peer.state:
        case PeerState.SUSPENDED:
            state, words = "off", texts("mesh.suspended")
        case PeerState.UNREACHABLE if peer.away_until_us:
            state, words = "slow", texts("mesh.away", until=texts.moment(peer.away_until_us))
        case PeerState.UNREACHABLE if not peer.expected:
            state, words = "slow", texts("mesh.closed", seen=seen)
        case PeerState.UNREACHABLE:
            state, words = "off", texts("mesh.unreachable", seen=seen)
        case _ if peer.relays and peer.state is not PeerState.LINKED:
            state, words = "on", texts("mesh.relayed", relays=", ".join(peer.relays))
        case _:
            state, words = "on", texts("mesh.online")
    label = (
        f"{texts.number(max(1, round(peer.round_trip_us / 1000)))} ms" if peer.round_trip_us else ""
    )
    words += f", {label}" if label else ""
    link = {PeerState.LINKED: "direct", PeerState.UNREACHABLE: "down"}.get(peer.state, "")
    facts = [] if peer.state is PeerState.LINKED else [(texts("mesh.last_seen"), seen)]
    if history and max(history.bytes_in_per_s, history.bytes_out_per_s) >= BUSY_BYTES_PER_S:
        label = (
            f"↓ {texts.size(history.bytes_in_per_s)}/s ↑ {texts.size(history.bytes_out_per_s)}/s"
        )
        link = "busy" if link == "direct" else link
        facts.append((texts("mesh.transfer"), label))
    if member is not None and member.takes_part:
        free = max(0, member.offered_bytes - member.used_bytes)
        facts += [
            (texts("mesh.holds_ours"), texts.number(member.holds)),
            (texts("mesh.held_here"), texts.number(member.held_for_it)),
        ]
        if member.online:
            facts.append((texts("mesh.space"), texts.size(free)))
    return Clinic(peer.node, peer.name, state, words, tuple(facts), link, label, peer.relays)
