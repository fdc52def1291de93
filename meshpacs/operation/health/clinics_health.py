"""`ClinicsHealth`: collects and keeps the health reports of other clinics (PROTOCOL 2.9).

Members send their reports unasked. A node asks only after its start, after a member's absence, and
when a report is overdue. A founder then asks all members, and others only those whose report they
have.
"""

from collections import Counter
from collections.abc import Collection
from math import inf

import trio

from meshpacs import __version__
from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_PROBLEM_CODES
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import Worker, logged
from meshpacs.mesh.protocol.messages import AskHealth, HealthNoted, HealthReport
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import AT_ONCE, NoAnswer, ask_members, request
from meshpacs.node.core.repeated_contacts import RepeatedContacts
from meshpacs.operation.health import health_sharing
from meshpacs.operation.health.clinic_findings import Clinic, KnownHealth, clinics_view
from meshpacs.operation.health.clinic_views import ClinicsView, ReportState
from meshpacs.operation.health.health_reporter import HealthReporter
from meshpacs.operation.health.member_checks import ANSWER_S
from meshpacs.operation.health.member_monitor import MemberMonitor
from meshpacs.operation.health.status_reporter import StatusReporter
from meshpacs.operation.health.verdicts import ABSENT
from meshpacs.operation.health.views import PeerState, PeerView, Verdict

ASK_S = 1.5
"""Seconds that a user waits for the members. With its own start, a command takes under three."""

VALID_S = health_sharing.REPEAT_S + 600
"""Seconds without a report after which a member is asked again."""

RETRY_S = Backoff(15.0, 300.0, factor=20)
"""The pauses after a member that seems online has not answered: one short, then long ones."""

OFF = Verdict.CLOSED, Verdict.AWAY, Verdict.STOPPED


class ClinicsHealth(Component):
    """The health of all clinics, as far as they share it with this one."""

    _context: NodeContext
    _status: StatusReporter
    _health: HealthReporter
    _sharing: health_sharing.HealthSharing
    _monitor: MemberMonitor

    def __post_init__(self) -> None:
        self._file = JsonFile(self._context.home.clinics_health, tuple[KnownHealth, ...])
        self._known = {report.node: report for report in self._file.now}
        self._before_start = set(self._known)
        """The members whose last report is still the one from the file."""
        self._states: dict[NodeId, ReportState] = {}
        """The outcome of the last exchange with each member, since it was last absent."""
        self._due_s: dict[NodeId, float] = {}
        """When each member is asked in the background, in trio's clock; at once if missing."""
        self._received = Counter[NodeId]()
        look_s = health_sharing.POLL_S
        self.worker = Worker(
            "clinics_health", self._step, look_s, delay_s=look_s, on_stop=self._write
        )
        self._contacts = RepeatedContacts(
            self._context, self.worker, self._ask_in_background, RETRY_S, AT_ONCE
        )
        self._context.requests.serve_opened(HealthReport, self._receive)

    async def ask(self, wait_s: float = ASK_S, valid_s: float = 0) -> ClinicsView:
        """Assess this node, and ask all members. Those slower than `wait_s` are shown as silent.

        An assessment that is younger than `valid_s` is used again.
        """
        seen = await self._monitor.observe()
        nodes = sorted(seen, key=lambda node: seen[node].condition in ABSENT)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sharing.own_report, wait_s, valid_s)
            silent = await self._ask(nodes, wait_s)
        for node in silent:
            self._due_s.pop(node, None)  # the worker waits longer
            self._contacts.discard(node)
        return await self._view(await self._sharing.own_report(0), silent)

    async def last_known(self) -> ClinicsView:
        """The health of all clinics by their last reports. No member is asked."""
        return await self._view(await self._sharing.own_report(), ())

    async def _view(self, report: HealthReport, silent: Collection[NodeId]) -> ClinicsView:
        context = self._context
        latest = self._health.latest
        others = []
        for peer in await self._status.peers():
            state = self._state(peer, is_silent=peer.node in silent)
            known = self._known.get(peer.node) if context.node in context.roster.members() else None
            others.append(
                Clinic(
                    peer.node,
                    peer.name,
                    peer.version,
                    state,
                    known,
                    peer,
                    before_start=peer.node in self._before_start,
                )
            )
        known = self._known_from(context.node, report)
        state = ReportState.CURRENT if known else ReportState.PENDING
        own = Clinic(context.node, context.config.config.name, __version__, state, known)
        troubles = latest.troubles if latest and known else ()
        return clinics_view(own, troubles, others, context.clock.wall())

    def _state(self, peer: PeerView, *, is_silent: bool) -> ReportState:
        if peer.state is PeerState.SUSPENDED:
            return ReportState.SILENT
        if peer.state is PeerState.UNREACHABLE and peer.verdict in OFF:
            return ReportState.OFF
        if not self._reports(peer.node):
            return ReportState.OLDER
        if peer.state is PeerState.UNREACHABLE:
            return ReportState.SILENT
        return ReportState.SILENT if is_silent else self._states.get(peer.node, ReportState.PENDING)

    def _reports(self, node: NodeId) -> bool:
        """Whether a node and this one are members, and it is not outdated."""
        members = self._context.roster.members()
        return self._context.node in members and node in members and not members[node].outdated

    # ------------------------------------------------------------ reports

    async def _ask(self, nodes: Collection[NodeId], wait_s: float) -> list[NodeId]:
        """Ask members, and note their reports. Return those that have not answered."""
        context = self._context
        query = AskHealth()
        if founder := context.stored_identity.founder:
            proof = founder.sign(health_sharing.FOUNDER_CONTEXT, context.roster.mesh, context.node)
            query = AskHealth(founder.public, proof)

        async def work(link: Link) -> None:
            received = self._received[link.peer]
            report = await request(link, query, HealthReport)
            if received == self._received[link.peer]:  # or a newer report may have overtaken it
                self._note(link.peer, report)

        answers = await ask_members(
            context.connections, filter(self._reports, nodes), work, wait_s, "health_unheard"
        )
        for node, answer in answers.items():
            if answer is NoAnswer.UNSUPPORTED:
                self._note(node, health_sharing.REFUSAL)
                self._states[node] = ReportState.OLDER
        return [n for n, answer in answers.items() if answer in (NoAnswer.SILENT, NoAnswer.FAULTY)]

    async def _receive(self, link: Link) -> None:
        report = await link.receive()
        assert isinstance(report, HealthReport)
        self._received[link.peer] += 1
        self._note(link.peer, report)
        with trio.move_on_after(ANSWER_S):
            await link.send(HealthNoted())

    def _note(self, node: NodeId, report: HealthReport) -> None:
        self._due_s[node] = trio.current_time() + VALID_S
        if not report.is_shared:
            self._states[node] = ReportState.REFUSED
            self._known.pop(node, None)
        elif known := self._known_from(node, report):
            self._states[node] = ReportState.CURRENT
            self._known[node] = known
            self._before_start.discard(node)
        else:  # the member sends its report as soon as it has one
            self._states[node] = ReportState.PENDING

    def _known_from(self, node: NodeId, report: HealthReport) -> KnownHealth | None:
        if report.health is None:
            return None
        at_us = self._context.clock.wall() - int(min(report.age_s, VALID_S)) * SECOND
        problems = report.health.problems[:MAX_PROBLEM_CODES]
        unsettled = report.health.unsettled[:MAX_PROBLEM_CODES]
        return KnownHealth(
            node, at_us, replace(report.health, problems=problems, unsettled=unsettled)
        )

    # ------------------------------------------------------------ background work

    async def _step(self) -> None:
        """Ask the members whose reports this node may have missed.

        A founder asks all, because they know it as a founder only by its proof.
        """
        self._known = {node: report for node, report in self._known.items() if self._reports(node)}
        is_founder = self._context.is_founder
        now_s = trio.current_time()
        due = []
        seen = await self._monitor.observe() if is_founder or self._known else {}
        for node, member in seen.items():
            if member.condition in ABSENT or not self._reports(node):
                self._states.pop(node, None)
                self._due_s.pop(node, None)
            elif (is_founder or node in self._known) and now_s >= self._due_s.get(node, -inf):
                due.append(node)
        self._contacts.start_due(due)
        await self._contacts.wait_for(due)
        await self._write()

    async def _ask_in_background(self, node: NodeId) -> bool:
        if silent := await self._ask([node], ANSWER_S):
            self._states[node] = ReportState.SILENT
        return not silent

    async def _write(self) -> None:
        known = tuple(report for node, report in self._known.items() if self._reports(node))
        if known != self._file.now:
            with logged("clinics_health_not_written"):
                await trio.to_thread.run_sync(self._file.write, known)
