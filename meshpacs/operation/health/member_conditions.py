"""`MemberConditions`: decides whether a member is fine, silent, stopped, or has a fault.

The evidence comes from keepalives, answers to queries, failed dials and checks.

A node whose own clock is off by over five minutes does not believe announcements of clean stops.
"""

from collections.abc import Callable, Mapping
from math import inf

from meshpacs.archive.disk_monitor import LastCheck
from meshpacs.common.ids import SECOND, Micros, NodeId, short
from meshpacs.common.logger import log
from meshpacs.common.members import Member, Role
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import Condition
from meshpacs.mesh.transport.calls import Connector
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.mesh.transport.link import Connection
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.own_addresses import only_private
from meshpacs.operation.health.member_records import FAULT_OF_DISK, SAMPLE_S, MemberRecords
from meshpacs.operation.health.outages import Outages
from meshpacs.operation.health.verdicts import ABSENT, Observation, is_due, is_wrong_clock
from meshpacs.query.query import Status

POLL_S = 15.0
"""Poll interval in seconds for this node's own condition, and for the evidence from queries."""

STOPPING_US = 2 * SECOND
"""A member that is heard this long after its `Goodbye` has started again."""

REDIAL_US = 20 * SECOND
"""Time after a relay's start in which its clinics dial it again. It cannot dial them."""


class MemberConditions(Component):
    """Updates the condition in each member's record, and this node's own."""

    _context: NodeContext
    _disk: LastCheck
    _connector: Connector
    _dialer: Dialer
    _records: MemberRecords
    _outages: Outages
    _worker: Worker

    def __post_init__(self) -> None:
        self.on_dropout: Callable[[NodeId], None] = lambda _: None
        """Called when a member has returned from a dropout."""
        self.own = Condition.FINE, 0
        """This node's condition, and when that began."""
        self.surveyed_s = -inf
        """When all members were last checked, unless a condition has changed since."""

    async def observe(self) -> dict[NodeId, Observation]:
        """This node's current knowledge of all other members.

        It waits for no member and no disk.
        """
        return await self._context.engine_driver.call(
            lambda engine, now: (self._observe_all(engine, now), [])
        )

    def _observe_all(self, engine: Engine, now: Micros) -> dict[NodeId, Observation]:
        members = self._context.roster.members()
        hung_us = engine.searches.hung_since
        own = (
            FAULT_OF_DISK.get(self._disk.state, Condition.FINE)
            if hung_us is None
            else Condition.HUNG
        )
        if own is not self.own[0]:
            self.own = own, hung_us or now
            self._worker.wake()
        self._records.by_node = {
            node: self._records.of(node) for node in members if node != engine.node
        }
        seen = {node: self._observe(members[node], engine, now) for node in self._records.by_node}
        for node in self._records.by_node:
            if relays := self._lost_relays(members[node], seen):
                seen[node] = replace(seen[node], lost_relays=relays)
        silent = [node for node in seen if seen[node].condition is Condition.SILENT]
        explained = [node for node in silent if seen[node].lost_relays or members[node].outdated]
        self._outages.excuse(explained)
        self._outages.compare(
            [node for node in silent if node not in explained],
            max((member.heard_us for member in seen.values()), default=0)
            if all(member.condition in (None, *ABSENT) for member in seen.values())
            else None,
            self._context.clock.wall(),
        )
        return seen | {node: replace(seen[node], is_cut_off=True) for node in self._outages.cut_off}

    def _lost_relays(
        self, member: Member, seen: Mapping[NodeId, Observation]
    ) -> tuple[NodeId, ...]:
        """A member's relays, if this node needs one to reach it, and can reach none of them.

        Such a member's silence counts neither as its dropout, nor as evidence about this node's own
        connection.
        """
        control = self._context.connections.control(member.node)
        is_dialled = control is not None and control.called_through is None
        if is_dialled or self._context.node in member.relays:
            return ()
        relays = tuple(relay for relay in member.relays if relay in seen)
        is_hidden = only_private(member.addresses)
        is_silent = seen[member.node].condition is Condition.SILENT
        if is_hidden and is_silent and not member.relays and member.role is not Role.RELAY:
            # A new member publishes its relays only some seconds after its start.
            members = self._context.roster.members()
            relays = tuple(node for node in seen if members[node].role is Role.RELAY)
        return relays if all(seen[relay].is_unreachable for relay in relays) else ()

    def _is_own_relay(self, node: NodeId) -> bool:
        own = self._context.roster.members().get(self._context.node)
        return own is not None and node in own.relays

    def _has_route(self, member: Member) -> bool:
        """Whether a member's record allows a control link. If not, a failed dial is no dropout."""
        if any(relay in self._context.roster.members() for relay in member.relays):
            return True
        return bool(self._dialer.addresses(member)) and self._dialer.last_error(member) is None

    def _observe(self, member: Member, engine: Engine, now: Micros) -> Observation:
        record = self._records.by_node[member.node]
        wall_us = self._context.clock.wall()
        heard_us = engine.failure_detector.last_heard(member.node)
        self._take_measurements(member.node, engine, now)
        condition, since_us = self._condition(member.node, engine, now)
        if condition is not record.condition:
            self._change_condition(member.node, condition, since_us)

        def unix(time_us: Micros | None) -> Micros:
            return 0 if time_us is None else time_us - now + wall_us

        if condition in ABSENT:
            record.since_us = since_us
            record.neighbours = None
            self._note_absent(member, heard_us, since_us=unix(since_us), wall_us=wall_us)
        elif condition is not None:
            if not record.was_online:
                record.was_online = member.node in engine.peers or self._has_route(member)
            has_returned_from_dropout = self._outages.note_present(member.node, wall_us)
            if has_returned_from_dropout:
                self.on_dropout(member.node)
        neighbour = engine.peers.get(member.node)
        round_trip_us = neighbour.rtt_us if neighbour else 0  # it is 0 until the first Pong
        absence = self._outages.of(member.node)
        needs_link = member.role is Role.MEMBER and not member.relays  # a relay may only be full
        dial_error = self._dialer.last_error(member) if member.relaying else None
        # A firewall may let old links live, but each call needs a new connection to the relay.
        record.is_blocked = (
            dial_error is not None and condition not in ABSENT and self._is_own_relay(member.node)
        )
        if record.is_blocked and record.due_s == inf:
            self._records.schedule_check(member.node, POLL_S)
        control = self._context.connections.control(member.node)
        return Observation(
            condition, unix(record.since_us), unix(heard_us), record.offset_us,
            is_overdue=absence.overdue_us > 0,
            round_trip_us=round_trip_us or None,
            unstable_us=absence.unstable_since(wall_us),
            is_unconnected=record.is_blocked or (record.is_unconnected and needs_link),
            dial_error=dial_error,
            is_punched=control is not None and control.connection is Connection.PUNCHED,
            third=self._connector.through.get(member.node),
        )  # fmt: skip

    def _change_condition(
        self, node: NodeId, condition: Condition | None, since_us: Micros | None
    ) -> None:
        """Record a member's new condition, and schedule the checks that the change calls for."""
        record = self._records.by_node[node]
        was_present = record.condition not in (None, *ABSENT)
        has_returned = record.condition in ABSENT and condition not in ABSENT
        if was_present and condition is Condition.SILENT:
            log.info("member_silent", peer=short(node))
            if not record.was_dialled and self._records.witnesses(node, record):
                self._records.check_soon(node)  # a firewall may refuse only this node
        if has_returned:
            record.stopped_us = None
            record.was_online = False
            if record.fault or is_wrong_clock(record.offset_us):  # a restart may have fixed it
                self._records.check_soon(node)
        if condition is Condition.WRONG_CLOCK:
            self._compare_clocks()  # first, because it counts the wrong clocks without this one
        record.condition = condition
        record.since_us = since_us
        self.surveyed_s = -inf
        self._worker.wake()

    def _note_absent(
        self, member: Member, heard_us: Micros | None, *, since_us: Micros, wall_us: Micros
    ) -> None:
        """Record an absence. `heard_us` is the engine's time, and the others are Unix times."""
        record = self._records.by_node[member.node]
        # A missed query alone is no dropout.
        has_dropped = record.was_online and self._has_failed(member.node, heard_us)
        is_dropout = has_dropped and record.condition is Condition.SILENT
        is_expected = is_due(member, since_us // SECOND, wall_us // SECOND)
        self._outages.note_absent(
            member.node, since_us, wall_us, is_due=is_expected, is_dropout=is_dropout
        )

    def _compare_clocks(self) -> None:
        """Check all clocks when a second one is wrong, since this node's own may have jumped."""
        wrong = sum(
            record.condition is Condition.WRONG_CLOCK for record in self._records.by_node.values()
        )
        if wrong == 1 and self._records.is_small_mesh:
            for node in self._records.by_node:
                self._records.check_soon(node)

    def _has_failed(self, node: NodeId, heard_us: Micros | None) -> bool:
        """Whether a dial or keepalives have failed since a member was last heard."""
        heard_s = -inf if heard_us is None else self._context.clock.when(heard_us)
        return self._context.connections.meters.of(node).unreached_s > heard_s

    def _take_measurements(self, node: NodeId, engine: Engine, now: Micros) -> None:
        """Record the evidence from keepalives and from answers to queries since the last call."""
        record = self._records.by_node[node]
        neighbour = engine.peers.get(node)
        old = record.reported
        new = engine.failure_detector.reported.get(node)
        if new is not old:
            record.reported = new
            if old is not None and old.status is Status.SKEWED:
                record.offset_us = None
            elif old is not None and record.fault and record.fault[0] is Condition.HUNG:
                record.fault = None
            if new is None or record.condition is Condition.FINE:  # it may be over already
                self._records.check_soon(node)
            if new is not None and new.status is Status.SKEWED:
                record.offset_us = new.skew_us
            elif new is not None:
                age_us = max(0, self._context.clock.wall() - new.since_us) if new.since_us else 0
                record.fault = Condition.HUNG, now - age_us
        if neighbour and neighbour.rtt_us and neighbour.offset_us != record.pong_offset_us:
            record.pong_offset_us = neighbour.offset_us
            if new is old or new is None or new.status is not Status.SKEWED:
                record.offset_us = neighbour.offset_us

    def _condition(
        self, node: NodeId, engine: Engine, now: Micros
    ) -> tuple[Condition | None, Micros | None]:
        """A member's condition, and its start time if it is new. Only an answer ends an absence."""
        record = self._records.by_node[node]
        context = self._context
        heard_us = engine.failure_detector.last_heard(node)
        heard_s = -inf if heard_us is None else context.clock.when(heard_us)
        if now < REDIAL_US and heard_s < context.clock.when(0) and context.is_dedicated_relay:
            return None, None
        if engine.failure_detector.silent(node) or (
            self._has_failed(node, heard_us)
            and node not in engine.peers
            and not record.is_witnessed
        ):
            stopped_us = record.stopped_us
            if stopped_us is not None and context.clock.when(stopped_us + STOPPING_US) > heard_s:
                return Condition.STOPPED, stopped_us
            times = (at_us for at_us in (heard_us, record.left_us) if at_us is not None)
            return Condition.SILENT, max(times, default=None)
        is_monitored = self._records.is_small_mesh
        valid_s = context.clock.when(0 if is_monitored else max(0, now - int(SAMPLE_S * SECOND)))
        if heard_s < valid_s and not record.is_witnessed:
            return None, None
        if record.fault:
            return record.fault
        return Condition.WRONG_CLOCK if is_wrong_clock(record.offset_us) else Condition.FINE, now
