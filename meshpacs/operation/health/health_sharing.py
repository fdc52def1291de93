"""`HealthSharing`: tells this clinic's health to the members that may see it (PROTOCOL 2.9).

Polling every minute would cost more than all other idle traffic. So a node sends its report when
that changes. Answers come from the last assessment, so asking causes no work in the archive.
"""

from contextlib import suppress
from math import inf

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.problems import Health
from meshpacs.common.structs import Component, Frozen, Mutable, replace
from meshpacs.common.workers import Bug, Worker, logged
from meshpacs.mesh.membership.keys import verify
from meshpacs.mesh.protocol.messages import (
    AskHealth,
    ClinicHealth,
    HealthNoted,
    HealthReport,
    ProblemCode,
)
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.config import ALL_MEMBERS, AUTO, FOUNDERS
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import NoAnswer, ask_members, request
from meshpacs.node.core.repeated_contacts import RepeatedContacts
from meshpacs.operation.health.health_reporter import HealthReporter
from meshpacs.operation.health.member_checks import ANSWER_S
from meshpacs.operation.health.member_monitor import MemberMonitor
from meshpacs.operation.health.verdicts import ABSENT

FOUNDER_CONTEXT = b"meshpacs/health/1"

POLL_S = 15.0
"""Poll interval in seconds for due assessments and reports. Polling itself sends nothing."""

ASSESS_S = 55.0
"""Seconds for which an assessment is valid."""

OVERDUE_S = 45.0
"""Seconds after which an unfinished assessment is a problem."""

WAIT_S = 1.0
"""Seconds that an answer waits for an assessment that is due."""

FIGURES_S = 3600.0
"""Seconds until a report is sent in which only figures have changed."""

REPEAT_S = 6 * 3600.0
"""Seconds until an unchanged report is sent again."""

RETRY_S = Backoff(15.0, 300.0)
"""The pauses after failed exchanges with a member that seems online."""

REFUSAL = HealthReport(is_shared=False)


class _Stored(Frozen):
    """The contents of `health-readers.json`."""

    founders: tuple[tuple[NodeId, bytes], ...] = ()
    """Members that have proved to have a founder's key, each with that key."""
    informed: frozenset[NodeId] = frozenset()
    """Members that may have stored a report, and so must hear of a withdrawn permission."""


class _Reader(Mutable):
    """The last report that a member was sent. Times are trio's."""

    sent: HealthReport | None = None
    sent_s: float = -inf


class HealthSharing(Component):
    """Decides who may see this clinic's health, answers them, and tells them of changes."""

    _context: NodeContext
    _health: HealthReporter
    _monitor: MemberMonitor

    def __post_init__(self) -> None:
        self._file = JsonFile(self._context.home.health_readers, _Stored)
        self._founders = dict(self._file.now.founders)
        self._informed = set(self._file.now.informed)
        self._readers: dict[NodeId, _Reader] = {}
        self._due_s = inf
        """Since when an assessment has been wanted, in trio's clock."""
        self.assessor = Worker("health_assessment", self._assess, POLL_S, delay_s=POLL_S)
        self.worker = Worker("health_reports", self._send_due, POLL_S, delay_s=POLL_S)
        self._contacts = RepeatedContacts(self._context, self.worker, self._update, RETRY_S)
        self._context.requests.serve_opened(AskHealth, self._answer)

    def _may_see(self, node: NodeId) -> bool:
        context = self._context
        config = self._context.config.config
        if node == context.node or node not in context.roster.members():
            return False
        entries = {entry.strip().casefold() for entry in config.health_share}
        for_founders = FOUNDERS in entries or (AUTO in entries and not config.is_separate_practice)
        if for_founders and self._founders.get(node) in context.roster.state.founders:
            return True
        return ALL_MEMBERS in entries or node in context.listed("health.share")

    # ------------------------------------------------------------ this clinic's health

    async def own_report(self, wait_s: float = WAIT_S, valid_s: float = ASSESS_S) -> HealthReport:
        """This clinic's report. If it is older than `valid_s`, wait `wait_s` for a new one."""
        if self._age_s() >= valid_s or await self._health.is_outdated():
            self._due_s = min(self._due_s, trio.current_time())
            with trio.move_on_after(wait_s), suppress(Bug):  # the report says so
                await self.assessor.catch_up()
        latest = self._health.latest
        age_s = self._age_s()
        if trio.current_time() - self._due_s > OVERDUE_S:
            health = latest.health if latest else ClinicHealth(())
            overdue = ProblemCode(ProblemKind.CHECKS, Health.DEGRADED)
            return HealthReport(True, replace(health, problems=(overdue, *health.problems)))
        if latest is None or age_s > ASSESS_S + POLL_S + OVERDUE_S:
            return HealthReport(is_shared=True)
        return HealthReport(True, latest.health, int(age_s))

    def _age_s(self) -> float:
        latest = self._health.latest
        return inf if latest is None else trio.current_time() - latest.at_s

    async def _assess(self) -> None:
        if self._due_s < inf:
            await self._context.requests.started.wait()  # the servers add checks, too
            await self._health.report()
            self._due_s = inf
            self.worker.wake()

    # ------------------------------------------------------------ other members

    async def _report_for(self, node: NodeId) -> HealthReport:
        if not self._may_see(node):
            return REFUSAL
        self._informed.add(node)
        return await self.own_report()

    async def _answer(self, link: Link) -> None:
        roster = self._context.roster
        node = link.peer
        query = await link.receive()
        assert isinstance(query, AskHealth)
        if query.founder in roster.state.founders and verify(
            query.founder, FOUNDER_CONTEXT, roster.mesh, node, query.signature
        ):
            self._founders[node] = query.founder
        report = await self._report_for(node)
        reader = self._readers.get(node)
        if reader and reader.sent and _essence(reader.sent) != _essence(report):
            reader.sent = None  # answers are not acknowledged, so the member may have either
        self.worker.wake()
        with trio.move_on_after(ANSWER_S):
            await link.send(report)

    async def _send_due(self) -> None:
        members = self._context.roster.members()
        self._founders = {node: key for node, key in self._founders.items() if node in members}
        self._informed &= members.keys()
        self._informed.update(filter(self._may_see, members))
        self._readers = {node: self._readers.get(node, _Reader()) for node in self._informed}
        seen = await self._monitor.observe() if self._readers else {}
        online = [n for n in self._readers if n in seen and seen[n].condition not in ABSENT]
        self._contacts.start_due(online)
        stored = _Stored(tuple(self._founders.items()), frozenset(self._informed))
        if stored != self._file.now:
            with logged("health_readers_not_written"):  # the disk may be the problem
                await trio.to_thread.run_sync(self._file.write, stored)

    async def _update(self, node: NodeId) -> bool:
        """Send a member the report if it is due. False if the member has not answered."""
        if (reader := self._readers.get(node)) is None:
            return True
        report = await self._report_for(node)
        if not is_due(report, reader.sent, trio.current_time() - reader.sent_s):
            return True
        reader.sent = report
        reader.sent_s = trio.current_time()
        answers = await ask_members(
            self._context.connections, [node], lambda link: request(link, report, HealthNoted),
            ANSWER_S, "health_unheard",
        )  # fmt: skip
        if answers[node] is NoAnswer.SILENT:
            reader.sent = None
            return False
        if reader.sent == REFUSAL:
            self._informed.discard(node)
        return True


def is_due(report: HealthReport, sent: HealthReport | None, waited_s: float) -> bool:
    """Whether to send a report, `waited_s` seconds after the last one that was `sent`."""
    if report.is_shared and report.health is None:
        return False
    if sent is None or _essence(report) != _essence(sent):
        return True
    return waited_s >= (REPEAT_S if _figures(report) == _figures(sent) else FIGURES_S)


def _essence(report: HealthReport) -> object:
    """The part of a report whose change is sent at once."""
    health = report.health
    return report.is_shared, health and (health.problems, health.unsettled, health.backup_s)


def _figures(report: HealthReport) -> object:
    """A report's figures. Free space counts in whole GB, since even an idle node writes."""
    health = report.health
    return health and (health.only_here, health.last_image_s, (health.free_bytes or 0) // 10**9)
