"""`PathMonitor`: finds faults between members that answer: blocked transfers, and a split.

It sends nothing in a healthy mesh. A path is probed only after a failed transfer or a dropout, and
every `RECHECK_S` while it is blocked. The first blockage makes the node probe all members. A split
is first suspected from the lists of neighbours that `MemberMonitor` already has (PROTOCOL 2.8).
"""

from collections import Counter
from collections.abc import Mapping
from math import inf

import trio

from meshpacs.common.ids import SECOND, NodeId, short
from meshpacs.common.limits import MAX_MONITORED_MEMBERS
from meshpacs.common.logger import log
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.messages import Condition
from meshpacs.node.core.context import NodeContext
from meshpacs.operation.health.member_checks import ANSWER_S
from meshpacs.operation.health.member_monitor import RECHECK_S, MemberMonitor
from meshpacs.operation.health.overlay import Groups, split_groups
from meshpacs.operation.health.path_probe import Path, PathProber
from meshpacs.operation.health.verdicts import ABSENT, Blockage, Observation

POLL_S = 30.0

PAUSE_S = 60.0
"""Minimum seconds between two background probes of one member."""

SPLIT_S = 120.0
"""Seconds in which a split overlay usually heals. After them all members are asked."""

LEARNT_US = 660 * SECOND
"""Time after lost packets in which a probe that passes proves nothing. If ICMP has arrived from
one direction, a host uses smaller packets in both for ten minutes (RFC 1191, section 6.3)."""

AT_ONCE = 8
"""Maximum probes at the same time."""


class PathMonitor(Component):
    """Keeps the results of probes and of surveys for the reports."""

    _context: NodeContext
    _members: MemberMonitor
    _prober: PathProber

    def __post_init__(self) -> None:
        self.blocked: dict[NodeId, Blockage] = {}
        self.failed_transfers = Counter[NodeId]()
        """By holder, the fetches and copies whose link has stalled or broken off."""
        self._suspects: dict[NodeId, bool] = {}
        """Members to probe, and whether with a transfer."""
        self._probed_s: dict[NodeId, float] = {}
        self._limiter = trio.CapacityLimiter(AT_ONCE)
        self._is_split = False
        self._survey_s = inf
        """When a suspected split is checked, in trio's clock."""
        self.worker = Worker("path_monitor", self._step, POLL_S, delay_s=POLL_S)
        # Set late: a dropout calls for a probe, and a probe needs what is known of the members.
        self._members.conditions.on_dropout = self._prober.on_lost = self._suspect

    def note_failed_transfer(self, node: NodeId) -> None:
        """Count a transfer that has failed, and find out why."""
        self.failed_transfers[node] += 1
        self._suspects[node] = True
        self.worker.wake()

    def _suspect(self, node: NodeId) -> None:
        if node not in self.blocked:  # or both ends would keep probing each other
            self._suspects.setdefault(node, False)
            self.worker.wake()

    def split(self, seen: Mapping[NodeId, Observation]) -> Groups:
        """The components of the overlay if a survey has found a split that lasts; else none."""
        return self._groups(seen) if self._is_split else ()

    def _groups(self, seen: Mapping[NodeId, Observation]) -> Groups:
        members = self._context.roster.members()
        online = [self._context.node, *(n for n, o in seen.items() if o.condition not in ABSENT)]
        relays = {node: member.relays for node, member in members.items()}
        return split_groups(online, self._members.neighbour_lists(), relays)

    async def survey(
        self, valid_s: float, wait_s: float, *, probes: bool = False
    ) -> dict[NodeId, tuple[NodeId, ...]]:
        """Like `MemberMonitor.survey`. With `probes`, large packets are tested, too.

        Only a survey that accepts no earlier answers makes a split a problem at once. An open page
        repeats the other kind all day, and so also meets links that are just being dialled again.
        """
        until_s = trio.current_time() + wait_s
        named = await self._members.survey(valid_s, wait_s)
        seen = await self._members.observe()
        if not valid_s:
            self._is_split = bool(self._groups(seen))
        with trio.move_on_at(until_s):
            async with trio.open_nursery() as nursery:
                for node in filter(seen.__contains__, named if probes else ()):
                    nursery.start_soon(self._probe, node, False)
        return named

    async def _step(self) -> None:
        seen = await self._members.observe()
        now_s = trio.current_time()
        self.blocked = {node: path for node, path in self.blocked.items() if node in seen}
        for node, member in seen.items():
            waited_s = now_s - self._probed_s.get(node, -inf)
            if member.condition is Condition.STOPPED:  # that explains a broken transfer
                self._suspects.pop(node, None)
            if member.condition is None or member.condition in ABSENT:
                continue  # a suspect is probed when it answers: lost packets can silence it
            if waited_s >= (PAUSE_S if node in self._suspects else RECHECK_S) and (
                node in self._suspects or node in self.blocked
            ):
                self._probed_s[node] = now_s
                self.worker.start_soon(self._probe, node, self._suspects.pop(node, False))
        if len(seen) >= MAX_MONITORED_MEMBERS or not self._groups(seen):
            self._is_split = False
            self._survey_s = inf
        elif now_s >= self._survey_s:
            self._survey_s = now_s + RECHECK_S
            self.worker.start_soon(self.survey, 0, ANSWER_S)
        elif self._survey_s == inf:
            self._survey_s = now_s + SPLIT_S

    async def _probe(self, node: NodeId, transfer: bool) -> None:
        known = self.blocked.get(node)
        transfer = transfer or (known is not None and known.mtu is None)
        async with self._limiter:
            self.note(node, await self._prober.probe(node, transfer=transfer))

    def has_just_lost_packets(self, node: NodeId) -> bool:
        """Whether large packets were lost within `LEARNT_US`."""
        known = self.blocked.get(node)
        if known is None or known.mtu is None:
            return False
        return abs(self._context.clock.wall() - known.seen_us) < LEARNT_US

    def note(self, node: NodeId, path: Path, *, is_asked: bool = False) -> None:
        """Take the result of a probe. One that has ended early without a finding says nothing.

        `is_asked` is for a user's probe, which may follow a fix, and so always counts.
        """
        known = self.blocked.get(node)
        now_us = self._context.clock.wall()
        if path.link is not None:
            self._members.note_connected(node)
        may_clear = path.error is None and (is_asked or not self.has_just_lost_packets(node))
        lost = [way for way in (path.out, path.back) if way.mtu is not None]
        failed = lost or [way for way in (path.out, path.back) if way.bytes_per_s == 0]
        if failed:
            worst = min(failed, key=lambda way: way.mtu or 0)
            since_us = known.since_us if known else now_us
            self.blocked[node] = Blockage(since_us, now_us, worst is path.out, worst.mtu)
            if known is None:
                log.info("path_blocked", peer=short(node), mtu=worst.mtu)
                self._probe_others()
        elif known is not None and may_clear:
            del self.blocked[node]
            log.info("path_fine", peer=short(node))
            self._members.outages.forget_dropouts(node)  # lost packets have ended its links

    def _probe_others(self) -> None:
        """Find out whether the first blockage is at this node's end."""
        members = self._context.roster.members()
        if len(self.blocked) == 1 and len(members) <= MAX_MONITORED_MEMBERS:
            for other in members.keys() - {self._context.node}:
                self._suspect(other)
