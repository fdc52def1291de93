"""`meshpacs health`: the problems of `status`, and risks to studies.

Both have the same verdicts on members. A study without a copy is a problem only here.
"""

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from statistics import median

import trio

from meshpacs.archive.disk_monitor import DiskState
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.members import Role, version_number
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component
from meshpacs.node.core.checks import CHECK_S, day_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.checks import erasure_problems, returned_studies
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.erasure.views import ErasureView
from meshpacs.node.health.status_reporter import StatusReporter
from meshpacs.node.health.views import (
    ArchiveView,
    HealthView,
    PeerState,
    PeerView,
    StatusView,
    Verdict,
)
from meshpacs.node.replication.checks import copy_problems, unchosen_holders
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.replication.views import CopiesView

SETTLED_US = 3600 * SECOND
"""Time that a node has to make its first copies, after a start or a change of its configuration."""

GROWTH_WEEKS = 5
"""Weeks over which growth is measured. The median ignores an import or a week of holidays."""

GROWTH_VALID_S = 24 * 3600
"""Seconds until the growth is read again."""


FULL_DAYS = 30
"""A disk is reported this many days before it is expected to be full."""


class HealthReporter(Component):
    """Collects the facts from which `assess` judges the node's health."""

    _context: NodeContext
    _status: StatusReporter
    _copies: Replicator
    _erasures: Erasures

    def __post_init__(self) -> None:
        self._arrived_by_week: Sequence[int] = (0,) * GROWTH_WEEKS
        self._growth_read_s = -math.inf

    async def report(self) -> HealthView:
        """The report of `meshpacs health`. Errors are part of it."""
        status = await self._status.report(for_health=True)
        if status.archive.disk is not DiskState.STUCK:
            with trio.move_on_after(CHECK_S), suppress(MeshError):  # `status` reports errors
                await self._context.executor.read(self._read_growth)
        peers, copies = await self._status.peers(), await self._copies.overview()
        erasures: Sequence[ErasureView] = ()
        returned: Sequence[ErasureView] = ()
        with suppress(MeshError):  # `status` reports errors of the disk
            erasures = await self._erasures.listing.open_erasures()
            if status.archive.disk is not DiskState.STUCK:
                returned = await self._erasures.listing.with_returned(())
        now_us = self._context.clock.wall()
        s3 = self._context.archive.s3
        grows = not (s3.is_on and self._context.config.config.s3 and s3.files.is_key_saved())
        growth = self._arrived_by_week if grows else (0,)
        further = [*returned_studies(returned)]
        if status.role is Role.MEMBER:
            further += unchosen_holders(self._context.config.config, copies)
        return assess(status, peers, copies, growth, now_us, erasures, further=further)

    def _read_growth(self) -> None:
        """Read the archive's growth once a day. A thread that times out still stores its result."""
        if time.monotonic() - self._growth_read_s > GROWTH_VALID_S:
            now_us = self._context.clock.wall()
            self._arrived_by_week = self._context.archive.arrived_by_week(now_us, GROWTH_WEEKS)
            self._growth_read_s = time.monotonic()


def assess(
    status: StatusView,
    peers: Sequence[PeerView],
    copies: CopiesView,
    arrived_by_week: Sequence[int],
    now_us: Micros,
    erasures: Sequence[ErasureView] = (),
    *,
    further: Sequence[Problem] = (),
) -> HealthView:
    """Judge a node. `further` are other problems that concern only a member of a mesh."""
    configured_us = now_us - status.config.in_force_since_us
    settled = min(status.uptime_us, configured_us) > SETTLED_US
    absent = {peer.node for peer in peers if peer.state is PeerState.UNREACHABLE}
    away = {peer.node for peer in peers if peer.away_until_us}
    of_copies = copy_problems(copies, absent, now_us, alone=not peers, settled=settled)
    has_copies = status.role is Role.MEMBER
    of_mesh = [
        *(of_copies if has_copies else ()),
        *_member_notes(copies, peers),
        *erasure_problems(erasures, status.node, away, now_us, is_founder=status.founder),
        *further,
        *_version_problems(status.version, peers),
    ]
    found = [
        *status.troubles,
        *(() if status.node in status.roster.revoked else of_mesh),
        *_growth_problems(status.archive, copies.held_bytes, median(arrived_by_week) / 7),
    ]
    found.sort(key=lambda problem: -problem.level)
    return HealthView(
        level=max((problem.level for problem in found), default=Health.FINE),
        name=status.name,
        troubles=tuple(problem for problem in found if problem.level is not Health.FINE),
        notes=tuple(problem for problem in found if problem.level is Health.FINE),
        uncopied=has_copies and copies.least > 1 and bool(copies.owed or copies.arriving),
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


def _growth_problems(
    archive: ArchiveView, copies_bytes: int, bytes_a_day: float
) -> Iterator[Problem]:
    """Warn in time before the clinic's own images would be refused.

    Copies for others are removed when this clinic's own images need their space.
    """
    left = max(0, archive.disk_free_bytes - archive.disk_keep_free_bytes + copies_bytes)
    if archive.disk is DiskState.FINE and left < FULL_DAYS * bytes_a_day:
        yield Problem(
            Health.DEGRADED,
            "The disk will be full in about {n:.0f} days: this clinic stores {m:.1f} GB a week. "
            "Then its images are refused.",
            "Move the home to a larger disk, or free some space with `meshpacs delete STUDY_UID`.",
        ).format(n=left / bytes_a_day, m=7 * bytes_a_day / 1000000000.0)
