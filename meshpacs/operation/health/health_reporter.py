"""The one verdict on this node, which `assess` gives.

`status`, `health`, the page, the metrics, alerts and the reports to other clinics only show it.
"""

import math
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from statistics import median

import trio

from meshpacs.archive.disk_monitor import DiskState
from meshpacs.archive.disk_use import UNMEASURED
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND, Micros, NodeId
from meshpacs.common.limits import MAX_PROBLEM_CODES
from meshpacs.common.members import Role, version_number
from meshpacs.common.problem_kinds import WAITING_KINDS, ProblemKind, ProblemKinds
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen, asdict, replace
from meshpacs.mesh.protocol.messages import ClinicHealth, ProblemCode
from meshpacs.node.core.checks import CHECK_S, day_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.checks import erasure_problems, returned_studies
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.replication.checks import copy_problems, unchosen_holders
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.replication.views import CopiesView
from meshpacs.operation.backup.backup import last_good_backup_us
from meshpacs.operation.health.kind_words import kind_words
from meshpacs.operation.health.relay_findings import limit_problems
from meshpacs.operation.health.status_reporter import StatusReporter
from meshpacs.operation.health.views import (
    ArchiveView,
    HealthView,
    NodeView,
    PeerState,
    PeerView,
    StatusView,
    Verdict,
)

SETTLED_US = 3600 * SECOND
"""Time that a node has to make its first copies, after a start or a change of its configuration."""

GROWTH_WEEKS = 5
"""Weeks over which growth is measured. The median ignores an import or a week of holidays."""

GROWTH_VALID_S = 24 * 3600
"""Seconds until the growth is read again."""


FULL_DAYS = 30
"""A disk is reported this many days before it is expected to be full."""

STATUS_S = 14.0
"""Seconds after which `status` answers without the checks, as a command waits only 15 s."""

BACKUP_KINDS = ProblemKind.NO_BACKUP, ProblemKind.BACKUP, ProblemKind.BACKUP_FAILED


class Assessment(Frozen):
    """The result of a report: its problems, and the codes and numbers for other clinics."""

    at_s: float
    """When the report ended, in trio's clock."""
    troubles: tuple[Problem, ...]
    health: ClinicHealth
    unwell: Mapping[NodeId, Verdict]
    """The verdicts on members that are among the problems."""


class HealthReporter(Component):
    """Collects the facts from which `assess` judges the node's health."""

    _context: NodeContext
    _status: StatusReporter
    _copies: Replicator
    _erasures: Erasures

    def __post_init__(self) -> None:
        self._arrived_by_week: Sequence[int] = (0,) * GROWTH_WEEKS
        self._growth_read_s = -math.inf
        self._backup_us = self._received_us = 0
        self.latest: Assessment | None = None
        """The last report, whoever has asked for it."""

    async def report(self) -> HealthView:
        """The report of `meshpacs health`. Errors are part of it."""
        kinds = ProblemKinds()
        return await self._judge(await self._status.report(only_losses=True, kinds=kinds), kinds)

    async def status(self) -> StatusView:
        """The report of `meshpacs status`. It comes in time even if a disk hangs."""
        return await self.status_with(None, valid_s=0)

    async def status_with(self, copies: CopiesView | None, *, valid_s: float) -> StatusView:
        """Like `status`, with `copies` that were just read. For `valid_s`, see `HealthChecks`."""
        until_s = trio.current_time() + STATUS_S
        kinds = ProblemKinds()
        facts = await self._status.report(kinds=kinds)
        view = _verdict(facts, (*facts.troubles, unfinished_checks()), kinds)
        with trio.move_on_at(until_s):
            view = await self._judge(facts, kinds, copies, valid_s)
        risks = (problem for problem in view.troubles if kinds.of(problem).kind in BACKUP_KINDS)
        return StatusView(**asdict(facts) | asdict(view), risks=tuple(risks))

    async def troubles(self, valid_s: float) -> tuple[Problem, ...]:
        """The problems of the last report, or of a new one if that is older than `valid_s`."""
        if self.latest is None or trio.current_time() - self.latest.at_s > valid_s:
            return (await self.report()).troubles
        return self.latest.troubles

    async def waiting(self) -> list[Problem]:
        """The present problems of the `WAITING_KINDS`, the worst first. No other check runs."""
        context = self._context
        kinds = ProblemKinds()
        found = await context.checks.run(kinds, only_waiting=True)
        if context.node not in context.roster.state.revoked:
            found += await self._erasure_problems(await self._status.peers(), kinds)
        waiting = (p for p in found if kinds.of(p).kind in WAITING_KINDS)
        return sorted((p for p in waiting if p.level is not Health.FINE), key=lambda p: -p.level)

    async def _erasure_problems(
        self, peers: Sequence[PeerView], kinds: ProblemKinds, *, is_stuck: bool = False
    ) -> list[Problem]:
        context = self._context
        away = {peer.node for peer in peers if peer.away_until_us}
        found: list[Problem] = []
        with suppress(MeshError):  # `status` reports errors of the disk
            erasures = await self._erasures.listing.open_erasures()
            found += erasure_problems(
                erasures, context.node, away, context.clock.wall(),
                is_founder=self._status.is_founder, kinds=kinds,
            )  # fmt: skip
            if not is_stuck:
                found += returned_studies(await self._erasures.listing.with_returned(()))
        return kinds.mark(ProblemKind.DECISIONS, found)

    async def _judge(
        self,
        status: NodeView,
        kinds: ProblemKinds,
        copies: CopiesView | None = None,
        valid_s: float = 0,
    ) -> HealthView:
        """Run the checks, give the verdict, and keep it as the `latest`."""
        checked = await self._context.checks.run(kinds, valid_s=valid_s)
        status = replace(status, troubles=(*status.troubles, *checked))
        is_stuck = status.archive.disk is DiskState.STUCK
        if not is_stuck:
            with trio.move_on_after(CHECK_S), suppress(MeshError):  # `status` reports errors
                await self._context.executor.read(self._read_figures)
        peers = await self._status.peers()
        copies = copies or await self._copies.overview()
        further = await self._erasure_problems(peers, kinds, is_stuck=is_stuck)
        now_us = self._context.clock.wall()
        s3 = self._context.archive.s3
        grows = not (s3.is_on and self._context.config.config.s3 and s3.files.is_key_saved())
        makes_room = self._context.config.config.delete_until_free_gb  # it has its own check
        growth = self._arrived_by_week if grows and not makes_room else (0,)
        days = _days_left(status.archive, copies, median(growth) / 7)
        if days < FULL_DAYS:
            use = await self._status.disk_use()
            status = replace(status, archive=replace(status.archive, disk_use=use))
        further += kinds.mark(ProblemKind.RELAY, limit_problems(status.reached.limits_reached))
        unchosen = list[Problem]()
        if status.role is Role.MEMBER:
            unchosen = kinds.mark(ProblemKind.COPIES, unchosen_holders(self._context, copies))
        view = assess(
            status,
            peers,
            copies,
            growth,
            now_us,
            further=further + unchosen,
            kinds=kinds,
            lacks_holders=bool(unchosen) and not self._context.config.config.holders,
        )
        archive = status.archive
        only_here = copies.nowhere_else if copies.on else None
        is_measured = archive.disk_free_bytes > 0 or archive.disk is DiskState.FULL
        health = ClinicHealth(
            problems=_codes(view.troubles, kinds),
            free_bytes=archive.disk_free_bytes if is_measured else None,
            full_days=round(days) if is_measured and days < math.inf else None,
            backup_s=self._backup_us // SECOND,
            only_here=only_here if status.role is Role.MEMBER else 0,
            last_image_s=self._received_us // (60 * SECOND) * 60,
            unsettled=tuple(unsettled_kinds(status, copies, now_us)),
        )
        unwell = {
            member.node: member.verdict
            for member in status.members
            if member.finding.level is not Health.FINE
        }
        self.latest = Assessment(trio.current_time(), view.troubles, health, unwell)
        return view

    async def is_outdated(self) -> bool:
        """Whether the last report has a problem with a member whose verdict has changed since."""
        if self.latest is None or not self.latest.unwell:
            return False
        verdicts = {peer.node: peer.verdict for peer in await self._status.peers()}
        return any(verdicts.get(node) is not old for node, old in self.latest.unwell.items())

    def _read_figures(self) -> None:
        context = self._context
        self._backup_us = last_good_backup_us(
            context.home, context.config.config, context.clock.wall()
        )
        self._received_us = context.archive.last_received_us()
        self._read_growth()

    def _read_growth(self) -> None:
        """Read the archive's growth once a day. A thread that times out still stores its result."""
        if time.monotonic() - self._growth_read_s > GROWTH_VALID_S:
            now_us = self._context.clock.wall()
            self._arrived_by_week = self._context.archive.arrived_by_week(now_us, GROWTH_WEEKS)
            self._growth_read_s = time.monotonic()


def unfinished_checks() -> Problem:
    """The problem of a node whose checks take too long."""
    words = kind_words(ProblemKind.CHECKS)
    return Problem(Health.DEGRADED, words.what, words.remedy)


def _is_settled(status: NodeView, now_us: Micros) -> bool:
    return min(status.uptime_us, now_us - status.config.in_force_since_us) > SETTLED_US


def unsettled_kinds(status: NodeView, copies: CopiesView, now_us: Micros) -> Iterator[ProblemKind]:
    """The kinds of problems that a node finds again only some time after its start."""
    if copies.late and not _is_settled(status, now_us):
        yield ProblemKind.COPIES
    if status.uptime_us <= SETTLED_US:
        yield ProblemKind.ALERTS


def _codes(troubles: Sequence[Problem], kinds: ProblemKinds) -> tuple[ProblemCode, ...]:
    """One code for each kind and member, with its worst level; the clinic's own come first."""
    levels = {
        kinds.of(problem): problem.level for problem in sorted(troubles, key=lambda p: p.level)
    }
    subjects = sorted(levels, key=lambda subject: (subject.about or b"", subject.kind))[
        :MAX_PROBLEM_CODES
    ]
    return tuple(ProblemCode(subject.kind, levels[subject], subject.about) for subject in subjects)


def assess(
    status: NodeView,
    peers: Sequence[PeerView],
    copies: CopiesView,
    arrived_by_week: Sequence[int],
    now_us: Micros,
    *,
    further: Sequence[Problem] = (),
    kinds: ProblemKinds | None = None,
    lacks_holders: bool = False,
) -> HealthView:
    """Judge a node. `further` are other problems that concern only a member of a mesh."""
    kinds = kinds or ProblemKinds()
    settled = _is_settled(status, now_us)
    absent = {peer.node for peer in peers if peer.state is PeerState.UNREACHABLE}
    of_copies = copy_problems(
        copies,
        absent,
        now_us,
        alone=not peers,
        settled=settled,
        kinds=kinds,
        lacks_holders=lacks_holders,
        is_disk_low=status.archive.disk in (DiskState.LOW, DiskState.FULL),
    )
    of_growth = _growth_problems(status.archive, copies, median(arrived_by_week) / 7)
    has_copies = status.role is Role.MEMBER
    of_mesh = [
        *kinds.mark(ProblemKind.COPIES, of_copies if has_copies else ()),
        *_member_notes(copies, peers),
        *further,
        *_version_problems(status.version, peers),
    ]
    found = [
        *status.troubles,
        *(() if status.node in status.roster.revoked else of_mesh),
        *kinds.mark(ProblemKind.DISK_FILLING, of_growth),
    ]
    uncopied = has_copies and copies.least > 1 and bool(copies.owed or copies.arriving)
    return replace(_verdict(status, found, kinds), uncopied=uncopied)


def _verdict(status: NodeView, problems: Sequence[Problem], kinds: ProblemKinds) -> HealthView:
    """A node is as its worst problem. A home that runs twice comes first: it causes others."""
    found = sorted(problems, key=lambda p: (kinds.of(p).kind != ProblemKind.RUNS_TWICE, -p.level))
    return HealthView(
        level=max((problem.level for problem in found), default=Health.FINE),
        name=status.name,
        troubles=tuple(problem for problem in found if problem.level is not Health.FINE),
        notes=tuple(problem for problem in found if problem.level is Health.FINE),
        members=status.members,
    )


# ---------------------------------------------------------------- members


def _member_notes(copies: CopiesView, peers: Sequence[PeerView]) -> Iterator[Problem]:
    if copies.away_until_us:
        yield Problem(
            Health.FINE,
            "This node has announced that it is away until {day}.",
            "`meshpacs away --off` withdraws this.",
        ).format(day=day_of(copies.away_until_us))
    for peer in peers:  # the problems among the verdicts are those of `status`
        if peer.finding.level is Health.FINE and peer.verdict not in (
            Verdict.ONLINE,
            Verdict.UNKNOWN,
        ):
            yield peer.finding


def _version_problems(own: str, peers: Sequence[PeerView]) -> Iterator[Problem]:
    older = [
        peer.name
        for peer in peers
        if peer.verdict is not Verdict.TOO_OLD
        and () < version_number(peer.version) < version_number(own)
    ]
    newer = [peer.name for peer in peers if version_number(peer.version) > version_number(own)]
    if older:
        yield Problem(
            Health.FINE,
            "An older version than {own} runs at {names}.",
            "Ask them to update; until then they may lack features of this version.",
        ).format(own=own, names=", ".join(older))
    if newer:
        yield Problem(
            Health.FINE, "A newer version than {own} runs at {names}.", "Update this node."
        ).format(own=own, names=", ".join(newer))


# ---------------------------------------------------------------- disk


def _days_left(archive: ArchiveView, copies: CopiesView, bytes_a_day: float) -> float:
    """Days until the clinic's own images would be refused.

    The cache and copies for others yield when this clinic's own images need their space.
    """
    yielding = copies.held_bytes + copies.cache.bytes
    left = max(0, archive.disk_free_bytes - archive.disk_keep_free_bytes + yielding)
    return left / bytes_a_day if bytes_a_day else math.inf


def _growth_problems(
    archive: ArchiveView, copies: CopiesView, bytes_a_day: float
) -> Iterator[Problem]:
    """Warn in time before the disk is full."""
    days = _days_left(archive, copies, bytes_a_day)
    if archive.disk is DiskState.FINE and days < FULL_DAYS:
        yield Problem(
            Health.DEGRADED,
            "The disk will be full in about {n:.0f} days: this clinic stores {m:.1f} GB a week. "
            "Then its images are refused.",
            UNMEASURED if archive.disk_use is None else archive.disk_use.remedy,
        ).format(n=days, m=7 * bytes_a_day / 1000000000.0)
