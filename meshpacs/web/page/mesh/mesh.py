"""The view "Mesh": problems, the clinics with their health and links, copies, and events."""

import time
from functools import partial
from math import inf
from typing import Any

import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.limits import MAX_MONITORED_MEMBERS
from meshpacs.common.phrases import joined
from meshpacs.common.problems import Health
from meshpacs.node.health.clinic_views import ClinicsView
from meshpacs.node.health.history_views import MemberHistoryView
from meshpacs.node.health.views import PeerState, PeerView, StatusView, Verdict
from meshpacs.node.replication.views import CopiesView, CopyMemberView
from meshpacs.web.page.mesh.members import EXPIRY_S
from meshpacs.web.page.mesh.mesh_drawing import Clinic, draw
from meshpacs.web.page.mesh.mesh_summary import summary, with_health
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import (
    HEADERS,
    PageWriter,
    Views,
    caller_of,
    get,
    post,
    read_form,
    texts_of,
)
from meshpacs.web.users import UserRole

COUNT_S = 30.0
"""Seconds for which the number of problems is kept, since each view shows it."""

OVERLAY_S, OVERLAY_WAIT_S = 120.0, 2.0
"""Seconds for which the members' answers are kept, and that the view waits for their neighbours."""

BUSY_BYTES_PER_S = 2_000
"""The rate above which a link carries more than its maintenance traffic."""


class MeshViews(Views):
    """Shows the mesh as this node knows it."""

    def __init__(self, writer: PageWriter) -> None:
        super().__init__(writer)
        self._count, self._counted_s = 0, -COUNT_S
        self._asked_s = -inf

    @get("/mesh")
    async def show(self, request: Request) -> Response:
        """Show the whole view "Mesh"."""
        return self._writer.page(request, "mesh.html", **await self._values(request))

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
    async def count(self, request: Request) -> Response:
        """The number of problems, for the navigation."""
        if trio.current_time() - self._counted_s > COUNT_S:
            health = await self._node.health.report()
            self._note_count(len(health.troubles))
        count = self._count
        if _sees_all_clinics(request):
            count += len((await self._node.clinics.last_known()).troubles)
        return JSONResponse({"troubles": count}, headers=HEADERS)

    def _note_count(self, count: int) -> None:
        self._count, self._counted_s = count, trio.current_time()

    @post("/mesh/test")
    async def test_query(self, request: Request) -> Response:
        """Send a query for no study, and show its path."""
        path = await self._node.query_path.test()
        values = await self._values(request)
        values["drawing"] = draw(values["members"], path)
        return self._writer.page(request, "mesh_test.html", query=path, **values)

    @post("/mesh/ping", UserRole.ADMINISTRATOR)
    async def ping(self, request: Request) -> Response:
        """Check the path to one clinic, as `meshpacs ping` does."""
        view = await self._node.pinger.ping((await read_form(request)).get("node", ""))
        return self._writer.page(request, "mesh_ping.html", view=view)

    async def _health_reports(self) -> ClinicsView:
        """The clinics' health. They send new figures only hourly, so an open view asks."""
        if trio.current_time() - self._asked_s > OVERLAY_S:
            self._asked_s = trio.current_time()
            return await self._node.clinics.ask()
        return await self._node.clinics.last_known()

    async def _values(self, request: Request) -> dict[str, Any]:
        node, texts = self._node, texts_of(request)
        peers, overlay = await node.status.peers(), None
        if len(peers) < MAX_MONITORED_MEMBERS:
            overlay = await node.status.overlay(OVERLAY_S, OVERLAY_WAIT_S)
            peers = overlay.peers
        health, status = await node.health.report(), await node.status.report()
        copies = await node.copies.overview()
        self._note_count(len(health.troubles))
        node.history.note_storage(status, copies)
        history = await node.history.view()
        seen = {member.node: member for member in history.members}
        members = {member.node: member for member in copies.members}
        clinics = [
            own_clinic(texts, status, copies),
            *(other_clinic(texts, p, members.get(p.node), seen.get(p.node)) for p in peers),
        ]
        reports = await self._health_reports() if _sees_all_clinics(request) else None
        clinics = [*with_health(clinics, reports)]
        problems = [*health.troubles, *(reports.troubles if reports else ())]
        on_cards = {peer.finding.identity for peer in peers}
        names = {clinic.node: clinic.name for clinic in clinics}
        return {
            "summary": summary(texts, clinics, reports, problems=len(problems)),
            "problems": sorted(problems, key=lambda problem: -problem.level),
            "notes": [note for note in health.notes if note.identity not in on_cards],
            "reports": reports,
            "age": partial(texts.age, now_us=time.time_ns() // 1000),
            "expiries": EXPIRY_S,
            "copies": copies,
            "founder": status.founder,
            "history": history,
            "seen": seen,
            "members": clinics,
            "names": names,
            "named": lambda nodes: ", ".join(names[each] for each in nodes),
            "overlay": overlay,
            "drawing": overlay and draw(clinics, overlay),
        }


def _sees_all_clinics(request: Request) -> bool:
    """Whether the user may see other clinics' health, which they share for the technician."""
    return caller_of(request).role.includes(UserRole.ADMINISTRATOR)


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
    return Clinic(status.node, status.name, "own", words, tuple(facts))


def other_clinic(
    texts: Texts, peer: PeerView, member: CopyMemberView | None, history: MemberHistoryView | None
) -> Clinic:
    """Describe another member, in words that need no knowledge of networks."""
    words = verdict = texts(f"verdicts.{peer.verdict}")
    if peer.since_us and peer.verdict not in (Verdict.AWAY, Verdict.RELAYED, Verdict.TOO_OLD):
        words = texts("mesh.since", verdict=verdict, time=texts.moment(peer.since_us))
    is_off = peer.state in (PeerState.UNREACHABLE, PeerState.SUSPENDED)
    if peer.finding.level is not Health.FINE:
        state = "off" if is_off else "slow"
    else:
        state = "idle" if is_off or peer.verdict is Verdict.UNKNOWN else "on"
    if peer.state is PeerState.LINKED and peer.round_trip_us:
        facts = [(texts("mesh.ping"), f"{texts.number(max(1, peer.round_trip_us // 1000))} ms")]
    else:
        facts = [(texts("mesh.last_seen"), texts.moment(peer.last_seen_us))]
    if peer.connection is not None:
        facts.append((texts("mesh.connection"), texts(f"mesh.connection_{peer.connection}")))
    rates = ""
    if history and max(history.bytes_in_per_s, history.bytes_out_per_s) >= BUSY_BYTES_PER_S:
        received, sent = texts.size(history.bytes_in_per_s), texts.size(history.bytes_out_per_s)
        rates = texts("mesh.rates", received=received, sent=sent)
        facts.append((texts("mesh.transfer"), rates))
    if member is not None and member.takes_part:
        free = max(0, member.offered_bytes - member.used_bytes)
        facts += [
            (texts("mesh.holds_ours"), texts.number(member.holds - member.additions)),
            (texts("mesh.held_here"), texts.number(member.held_for_it)),
        ]
        if member.online:
            facts.append((texts("mesh.space"), texts.size(free)))
    return Clinic(
        peer.node, peer.name, state, words, tuple(facts), rates, peer.relays,
        "" if peer.verdict is Verdict.ONLINE else verdict, _note(peer), peer.usual_hours,
    )  # fmt: skip


def _note(peer: PeerView) -> str:
    """The part of a finding that neither the verdict nor the list of problems already shows."""
    finding = peer.finding
    if peer.verdict is Verdict.ONLINE or finding.level is not Health.FINE:
        return ""
    return finding.mend if peer.verdict is Verdict.CLOSED else joined(finding.what, finding.mend)
