"""`MemberMonitor`: tracks the condition of all members, not only of neighbours (PROTOCOL 2.7).

Keepalives watch only neighbours. So nodes send each other hints (`member_hints.py`), and check the
members that these name (`member_checks.py`). `member_conditions.py` draws the conclusions. This
file runs them in the background, and plans the checks that no hint calls for.

Reports only read the monitor's state. No decision about queries or copies depends on it; it only
suggests third members for calls (PROTOCOL 14.7).
"""

from math import inf

import trio

from meshpacs.archive.disk_monitor import LastCheck
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.deduplication import CLOCK_SLACK_S
from meshpacs.mesh.protocol.messages import Condition, Hints
from meshpacs.mesh.replication.holder_sets import read_holder_sets
from meshpacs.mesh.signed_notes.erasure_steps import is_clock_right
from meshpacs.mesh.transport.calls import Connector
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.node.core.context import NodeContext
from meshpacs.operation.health.member_checks import MemberChecks
from meshpacs.operation.health.member_conditions import POLL_S, MemberConditions
from meshpacs.operation.health.member_hints import MemberHints
from meshpacs.operation.health.member_records import SAMPLE_S, MemberRecords
from meshpacs.operation.health.outages import Outages
from meshpacs.operation.health.verdicts import ABSENT, Observation

SWEEP_S = 5.0
"""Seconds before all members are checked. Links may come back meanwhile."""

RECHECK_S = 300.0
"""Seconds between two checks of a member with a problem: less than the delay of an alert."""


class MemberMonitor(Component):
    """Collects the input of `verdicts.judge`."""

    _context: NodeContext
    _disk: LastCheck
    _connector: Connector
    _dialer: Dialer

    def __post_init__(self) -> None:
        context = self._context
        self.worker = worker = Worker("member_monitor", self._step, POLL_S)
        self.outages = Outages(context.node)
        self._records = records = MemberRecords(context, worker)
        self.conditions = MemberConditions(
            context, self._disk, self._connector, self._dialer, records, self.outages, worker
        )
        self._hints = MemberHints(context, records, self.conditions)
        self._checks = MemberChecks(
            context, self._connector, records, self.conditions, self._hints, worker
        )
        self._lost: set[NodeId] = set()
        """Neighbours whose link has ended without a `Goodbye`, until their check has ended."""
        self._sample_s = trio.current_time() + SAMPLE_S
        context.connections.watcher = self
        self._connector.thirds = self._thirds

    async def observe(self) -> dict[NodeId, Observation]:
        """This node's current knowledge of all other members. It waits for no member."""
        return await self.conditions.observe()

    async def survey(self, valid_s: float, wait_s: float) -> dict[NodeId, tuple[NodeId, ...]]:
        """Check all members, unless that was done lately; return the neighbours that they name.

        Checks that take longer than `wait_s` go on in the background.
        """
        seen = await self.observe()
        if trio.current_time() - self.conditions.surveyed_s >= valid_s:
            asked = [
                n for n, member in seen.items() if not valid_s or member.condition not in ABSENT
            ]
            with trio.move_on_after(wait_s):
                for done in [self._checks.start(node) for node in asked]:
                    await done.wait()
            await self.observe()
            self.conditions.surveyed_s = trio.current_time()
        return self.neighbour_lists()

    def is_own_clock_wrong(self) -> bool:
        """Whether this node's clock is over five minutes off those of most members that answer."""
        online = (
            record
            for record in list(self._records.by_node.values())
            if record.condition not in ABSENT
        )
        offsets = [record.offset_us for record in online if record.offset_us is not None]
        return not is_clock_right(offsets, CLOCK_SLACK_S)

    def note_connected(self, node: NodeId) -> None:
        """Note that this node has opened a link with a member."""
        self._records.of(node).is_unconnected = False

    def neighbour_lists(self) -> dict[NodeId, tuple[NodeId, ...]]:
        """This node's neighbours, and those that members have named in their last check."""
        named = {
            n: r.neighbours for n, r in self._records.by_node.items() if r.neighbours is not None
        }
        return named | {self._context.node: self._context.connections.neighbours()}

    def _thirds(self, node: NodeId) -> list[NodeId]:
        """Members that may pass on a call; none if the member is probably off."""
        context = self._context
        record = self._records.of(node)
        if context.connections.control(node) is not None:
            return [context.node]
        is_online = record.is_witnessed or record.is_disputed
        if not is_online and not context.engine_driver.has_just_answered(node):
            return []
        likely = *self._records.witnesses(node, record), *context.connections.neighbours()
        return list(dict.fromkeys(likely))

    # ------------------------------------------------------------ calls of the connection manager

    def links_changed(self) -> None:
        self.worker.wake()

    def neighbour_lost(self, peer: NodeId, *, stopped: bool) -> None:
        # A stopping node may be killed during its last copies, before it can say goodbye.
        known = self._context.roster.record(peer)
        stated = read_holder_sets(known and known.record.holder_sets)
        if stopped or (stated is not None and stated.stopped):
            self._records.of(peer).stopped_us = self._context.clock.now()
        else:
            self._lost.add(peer)
        self._records.check_soon(peer)

    def receive_hints(self, peer: NodeId, hints: Hints) -> None:
        self._hints.receive(peer, hints)
        self.worker.wake()

    # ------------------------------------------------------------ background work

    async def _step(self) -> float:
        await self.observe()
        was_alone = not self._hints.links
        self._hints.send()
        now_s = trio.current_time()
        records = self._records.by_node
        if self._records.is_small_mesh:
            self._plan_checks(has_returned=was_alone and bool(self._hints.links))
        for node, record in records.items():
            if record.due_s <= now_s and record.checking is None:
                record.due_s = inf
                is_well = record.condition is Condition.FINE and not record.is_unconnected
                if node not in self._hints.links or record.is_blocked or not is_well:
                    self._checks.start(node)
        return min([POLL_S, *(r.due_s - now_s for r in records.values() if r.checking is None)])

    def _plan_checks(self, *, has_returned: bool) -> None:
        """Schedule the checks that no hint calls for.

        All members that are not neighbours are checked when this node gets its first link, or has
        lost a neighbour that should be online. Members with a problem are checked every
        `RECHECK_S`, and a random member every `SAMPLE_S`.
        """
        now_s = trio.current_time()
        records = self._records.by_node
        checked = {
            node: record
            for node in self._lost
            if (record := records.get(node)) and record.due_s == inf and record.checking is None
        }
        self._lost = (self._lost & records.keys()) - checked.keys()
        # A power cut or a partition may also have taken members together with all their neighbours.
        sweep = has_returned or any(self.outages.of(node).overdue_us for node in checked)
        for node, record in records.items():
            if record.due_s < inf or record.checking is not None:
                continue
            is_unwell = record.condition not in (Condition.FINE, *ABSENT) or record.is_unconnected
            is_unwell |= self.outages.of(node).overdue_us > 0
            is_far = node not in self._hints.links and node not in checked
            if (is_far and (sweep or record.checked_s == -inf)) or (
                is_unwell and now_s >= record.checked_s + RECHECK_S
            ):
                self._records.schedule_check(node, SWEEP_S)
        if now_s >= self._sample_s and records:
            self._sample_s = now_s + SAMPLE_S
            self._records.check_random_member()
