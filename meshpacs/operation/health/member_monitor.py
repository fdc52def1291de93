"""`MemberMonitor`: tracks the condition of all members, not only of neighbours (PROTOCOL 2.7).

Keepalives watch only neighbours. So a node sends its neighbours a hint when its view of a member
changes. A neighbour with a different view checks that member itself, and tells its own neighbours
if its view changes, too. Unlike in SWIM, a hint is never trusted, so hints need no signatures and
no order. Reports only read the state kept here. No decision about queries or copies depends on it;
it only suggests third members for calls (PROTOCOL 14.7).
"""

import random
from collections.abc import Callable, Mapping
from math import inf

import trio

from meshpacs.archive.disk_monitor import DiskState, LastCheck
from meshpacs.common.ids import MILLISECOND, SECOND, Micros, NodeId, short
from meshpacs.common.limits import HANDSHAKE_TIMEOUT_S, MAX_MONITORED_MEMBERS
from meshpacs.common.logger import log
from meshpacs.common.members import Member, Role
from meshpacs.common.structs import Component, Mutable, field, replace
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.deduplication import CLOCK_SLACK_S
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import AskCondition, Condition, Hint, Hints, OwnCondition, Ping
from meshpacs.mesh.replication.holder_sets import read_holder_sets
from meshpacs.mesh.signed_notes.erasure_steps import is_clock_right
from meshpacs.mesh.transport.calls import Connector
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.mesh.transport.link import Connection, Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import AT_ONCE, NoAnswer, ask_members, request
from meshpacs.node.core.own_addresses import only_private
from meshpacs.operation.health.outages import Outages
from meshpacs.operation.health.verdicts import ABSENT, Observation, is_due, is_wrong_clock
from meshpacs.query.query import MemberAnswer, Status

POLL_S = 15.0
"""Poll interval in seconds for this node's own condition, and for the evidence from queries."""

SOON_S = 1.0
"""Seconds before one member is checked. Its link may come back meanwhile."""

SWEEP_S = 5.0
"""Seconds before all members are checked. Links may come back meanwhile."""

SPREAD_S = 0.05
"""Seconds of random delay per member of the mesh, so that not all dial one member at once."""

PAUSE_S = 5.0
"""Minimum seconds between two background checks of one member, however many hints come."""

RECHECK_S = 300.0
"""Seconds between two checks of a member with a problem: less than the delay of an alert."""

SAMPLE_S = 900.0
"""Mean interval in seconds at which some node checks a member as a random sample."""

ANSWER_S = HANDSHAKE_TIMEOUT_S + 2.0
"""Seconds for a check."""

WITNESS_S = 2.0
"""Seconds for the ping of a witness."""

STOPPING_US = 2 * SECOND
"""A member that is heard this long after its `Goodbye` has started again."""

REDIAL_US = 20 * SECOND
"""Time after a relay's start in which its clinics dial it again. It cannot dial them."""

_OF_DISK = {
    DiskState.STUCK: Condition.HUNG,
    DiskState.FULL: Condition.DISK_FULL,
    DiskState.READ_ONLY: Condition.DISK_FAILED,
    DiskState.FAILING: Condition.DISK_FAILED,
    DiskState.MISSING: Condition.DISK_FAILED,
}


class _Record(Mutable):
    """This node's knowledge of one member.

    Times in `_us` are the engine's, those in `_s` trio's.
    """

    condition: Condition | None = None
    since_us: Micros | None = None
    fault: tuple[Condition, Micros] | None = None
    """A fault of its archive, and when that began."""
    offset_us: Micros | None = None
    pong_offset_us: Micros | None = None
    reported: MemberAnswer | None = None
    """The engine's last answer from the member, kept like `pong_offset_us`.

    Only a changed value counts as newer than a check.
    """
    stopped_us: Micros | None = None
    left_us: Micros | None = None
    """When other members last heard the member before an absence."""
    neighbours: tuple[NodeId, ...] | None = None
    was_online: bool = False
    """Whether the member has been a neighbour, or had a route, since its last absence."""
    was_dialled: bool = False
    witness: NodeId | None = None
    """A neighbour of the member, which is asked if this node has never been able to dial it."""
    is_witnessed: bool = False
    """Whether the last check has found the member online, but only with another member's help."""
    is_unconnected: bool = False
    """Whether a witness has heard the member, while no link with it was possible."""
    is_blocked: bool = False
    """Whether the member is this node's relay, and is heard but cannot be dialled."""
    is_disputed: bool = False
    """Whether a neighbour hears the member that this node finds silent, until the next check."""
    told: Condition = Condition.FINE
    hinted: dict[NodeId, int] = field(default_factory=dict)
    """The hints that neighbours have sent about the member since this node sent its last one."""
    due_s: float = inf
    checked_s: float = -inf
    checking: trio.Event | None = None


class MemberMonitor(Component):
    """Collects the input of `verdicts.judge`."""

    _context: NodeContext
    _disk: LastCheck
    _connector: Connector
    _dialer: Dialer

    def __post_init__(self) -> None:
        self._records: dict[NodeId, _Record] = {}
        self.outages = Outages(self._context.node)
        self.on_dropout: Callable[[NodeId], None] = lambda _: None
        """Called when a member has returned from a dropout."""
        self._own = Condition.FINE, 0
        self._links: dict[NodeId, tuple[Link, Condition]] = {}
        """Each control link, with the condition of this node that was last announced on it."""
        self._lost: set[NodeId] = set()
        """Neighbours whose link has ended without a `Goodbye`, until their check has ended."""
        self._sample_s = trio.current_time() + SAMPLE_S
        self._surveyed_s = -inf
        self._random = random.Random(self._context.node)  # noqa: S311
        self._dials = trio.CapacityLimiter(AT_ONCE)
        self.worker = Worker("member_monitor", self._step, POLL_S)
        self._context.connections.watcher = self
        self._connector.thirds = self._thirds
        self._context.requests.serve_opened(AskCondition, self._answer)

    def _record(self, node: NodeId) -> _Record:
        return self._records.get(node) or self._records.setdefault(node, _Record())

    def _began_us(self, age_ms: int) -> Micros:
        clock = self._context.clock
        return clock.now() - min(age_ms * MILLISECOND, clock.wall() // 2)

    def _age_ms(self, since_us: Micros) -> int:
        return max(0, self._context.clock.now() - since_us) // MILLISECOND

    # ------------------------------------------------------------ observations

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
        own = _OF_DISK.get(self._disk.state, Condition.FINE) if hung_us is None else Condition.HUNG
        if own is not self._own[0]:
            self._own = own, hung_us or now
            self.worker.wake()
        self._records = {node: self._record(node) for node in members if node != engine.node}
        seen = {node: self._observe(members[node], engine, now) for node in self._records}
        for node in self._records:
            if relays := self._lost_relays(members[node], seen):
                seen[node] = replace(seen[node], lost_relays=relays)
        silent = [node for node in seen if seen[node].condition is Condition.SILENT]
        explained = [node for node in silent if seen[node].lost_relays or members[node].outdated]
        self.outages.excuse(explained)
        self.outages.compare(
            [node for node in silent if node not in explained],
            max((member.heard_us for member in seen.values()), default=0)
            if all(member.condition in (None, *ABSENT) for member in seen.values())
            else None,
            self._context.clock.wall(),
        )
        return seen | {node: replace(seen[node], is_cut_off=True) for node in self.outages.cut_off}

    def _lost_relays(
        self, member: Member, seen: Mapping[NodeId, Observation]
    ) -> tuple[NodeId, ...]:
        """A member's relays, if this node needs one to reach it, and can reach none of them."""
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
        record = self._records[member.node]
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
            has_returned_from_dropout = self.outages.note_present(member.node, wall_us)
            if has_returned_from_dropout:
                self.on_dropout(member.node)
        neighbour = engine.peers.get(member.node)
        round_trip_us = neighbour.rtt_us if neighbour else 0  # it is 0 until the first Pong
        absence = self.outages.of(member.node)
        needs_link = member.role is Role.MEMBER and not member.relays  # a relay may only be full
        dial_error = self._dialer.last_error(member) if member.relaying else None
        # A firewall may let old links live, but each call needs a new connection to the relay.
        record.is_blocked = (
            dial_error is not None and condition not in ABSENT and self._is_own_relay(member.node)
        )
        if record.is_blocked and record.due_s == inf:
            self._schedule(member.node, POLL_S)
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
        record = self._records[node]
        was_present = record.condition not in (None, *ABSENT)
        has_returned = record.condition in ABSENT and condition not in ABSENT
        if was_present and condition is Condition.SILENT:
            log.info("member_silent", peer=short(node))
            if not record.was_dialled and self._witnesses(node, record):
                self._schedule(node, SOON_S)  # a firewall may refuse only this node
        if has_returned:
            record.stopped_us = None
            record.was_online = False
            if record.fault or is_wrong_clock(record.offset_us):  # a restart may have fixed it
                self._schedule(node, SOON_S)
        if condition is Condition.WRONG_CLOCK:
            self._compare_clocks()  # first, because it counts the wrong clocks without this one
        record.condition = condition
        record.since_us = since_us
        self._surveyed_s = -inf
        self.worker.wake()

    def _note_absent(
        self, member: Member, heard_us: Micros | None, *, since_us: Micros, wall_us: Micros
    ) -> None:
        """Record an absence. `heard_us` is the engine's time, and the others are Unix times."""
        record = self._records[member.node]
        # A missed query alone is no dropout.
        has_dropped = record.was_online and self._has_failed(member.node, heard_us)
        is_dropout = has_dropped and record.condition is Condition.SILENT
        is_expected = is_due(member, since_us // SECOND, wall_us // SECOND)
        self.outages.note_absent(
            member.node, since_us, wall_us, is_due=is_expected, is_dropout=is_dropout
        )

    def is_own_clock_wrong(self) -> bool:
        """Whether this node's clock is over five minutes off those of most members that answer."""
        online = (
            record for record in list(self._records.values()) if record.condition not in ABSENT
        )
        offsets = [record.offset_us for record in online if record.offset_us is not None]
        return not is_clock_right(offsets, CLOCK_SLACK_S)

    def _compare_clocks(self) -> None:
        """Check all clocks when a second one is wrong, since this node's own may have jumped."""
        wrong = sum(record.condition is Condition.WRONG_CLOCK for record in self._records.values())
        if wrong == 1 and len(self._records) < MAX_MONITORED_MEMBERS:
            for node in self._records:
                self._schedule(node, SOON_S)

    def _has_failed(self, node: NodeId, heard_us: Micros | None) -> bool:
        """Whether a dial or keepalives have failed since a member was last heard."""
        heard_s = -inf if heard_us is None else self._context.clock.when(heard_us)
        return self._context.connections.meters.of(node).unreached_s > heard_s

    def _take_measurements(self, node: NodeId, engine: Engine, now: Micros) -> None:
        """Record the evidence from keepalives and from answers to queries since the last call."""
        record = self._records[node]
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
                self._schedule(node, SOON_S)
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
        record = self._records[node]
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
        is_monitored = len(self._records) < MAX_MONITORED_MEMBERS
        valid_s = context.clock.when(0 if is_monitored else max(0, now - int(SAMPLE_S * SECOND)))
        if heard_s < valid_s and not record.is_witnessed:
            return None, None
        if record.fault:
            return record.fault
        return Condition.WRONG_CLOCK if is_wrong_clock(record.offset_us) else Condition.FINE, now

    async def survey(self, valid_s: float, wait_s: float) -> dict[NodeId, tuple[NodeId, ...]]:
        """Check all members, unless that was done lately; return the neighbours that they name.

        Checks that take longer than `wait_s` go on in the background.
        """
        seen = await self.observe()
        if trio.current_time() - self._surveyed_s >= valid_s:
            asked = [
                n for n, member in seen.items() if not valid_s or member.condition not in ABSENT
            ]
            with trio.move_on_after(wait_s):
                for done in [self._start_check(node) for node in asked]:
                    await done.wait()
            await self.observe()
            self._surveyed_s = trio.current_time()
        return self.neighbour_lists()

    def note_connected(self, node: NodeId) -> None:
        """Note that this node has opened a link with a member."""
        self._record(node).is_unconnected = False

    def neighbour_lists(self) -> dict[NodeId, tuple[NodeId, ...]]:
        """This node's neighbours, and those that members have named in their last check."""
        named = {n: r.neighbours for n, r in self._records.items() if r.neighbours is not None}
        return named | {self._context.node: self._context.connections.neighbours()}

    # ------------------------------------------------------------ calls of the connection manager

    def links_changed(self) -> None:
        self.worker.wake()

    def neighbour_lost(self, peer: NodeId, *, stopped: bool) -> None:
        # A stopping node may be killed during its last copies, before it can say goodbye.
        known = self._context.roster.record(peer)
        stated = read_holder_sets(known and known.record.holder_sets)
        if stopped or (stated is not None and stated.stopped):
            self._record(peer).stopped_us = self._context.clock.now()
        else:
            self._lost.add(peer)
        self._schedule(peer, SOON_S)

    def receive_hints(self, peer: NodeId, hints: Hints) -> None:
        connections = self._context.connections
        replies = []
        for hint in hints.hints[:MAX_MONITORED_MEMBERS]:
            node = hint.node
            if node == peer:
                self._note_fault(peer, hint.condition, hint.age_ms or 0)
            elif record := self._records.get(node):
                self._note_hint(peer, record, hint)
                # Tell a neighbour that finds a member silent why it is, or who still hears it.
                if hint.condition == Condition.SILENT and record.told is not Condition.SILENT:
                    is_heard = connections.control(node) is not None or record.is_witnessed
                    if is_heard or record.told is Condition.STOPPED:
                        replies.append(self._hint(node))
                        del record.hinted[peer]  # it may change its view without telling this node
        if replies:
            connections.post(peer, Hints(tuple(replies)))
        self.worker.wake()

    def _note_hint(self, peer: NodeId, record: _Record, hint: Hint) -> None:
        record.hinted[peer] = hint.condition
        if hint.witness in self._records:
            record.witness = hint.witness
            record.is_disputed |= hint.condition not in ABSENT and record.told is Condition.SILENT
        if hint.condition in ABSENT and hint.age_ms is not None:
            left_us = self._began_us(hint.age_ms)
            record.left_us = max(left_us, record.left_us or left_us)
            if hint.condition == Condition.STOPPED:
                record.stopped_us = max(left_us, record.stopped_us or left_us)
        if hint.condition != record.condition and {hint.condition, record.condition} != set(ABSENT):
            self._schedule(hint.node, SOON_S)

    def _note_fault(self, node: NodeId, condition: int, age_ms: int) -> None:
        is_known = condition in _OF_DISK.values()
        fault = (Condition(condition), self._began_us(age_ms)) if is_known else None
        self._record(node).fault = fault

    # ------------------------------------------------------------ background work

    async def _step(self) -> float:
        await self.observe()
        was_alone = not self._links
        self._send_hints()
        now_s = trio.current_time()
        records = self._records
        if len(records) < MAX_MONITORED_MEMBERS:
            self._plan_checks(has_returned=was_alone and bool(self._links))
        for node, record in records.items():
            if record.due_s <= now_s and record.checking is None:
                record.due_s = inf
                is_well = record.condition is Condition.FINE and not record.is_unconnected
                if node not in self._links or record.is_blocked or not is_well:
                    self._start_check(node)
        return min([POLL_S, *(r.due_s - now_s for r in records.values() if r.checking is None)])

    def _plan_checks(self, *, has_returned: bool) -> None:
        now_s = trio.current_time()
        records = self._records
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
            is_far = node not in self._links and node not in checked
            if (is_far and (sweep or record.checked_s == -inf)) or (
                is_unwell and now_s >= record.checked_s + RECHECK_S
            ):
                self._schedule(node, SWEEP_S)
        if now_s >= self._sample_s and records:
            self._sample_s = now_s + SAMPLE_S
            self._schedule(self._random.choice(list(records)), SOON_S)

    def _schedule(self, node: NodeId, delay_s: float) -> None:
        record = self._record(node)
        count = min(len(self._records), MAX_MONITORED_MEMBERS)
        due_s = trio.current_time() + delay_s + self._random.uniform(0, SPREAD_S * count)
        record.due_s = min(record.due_s, max(due_s, record.checked_s + PAUSE_S))
        self.worker.wake()

    def _hint(self, node: NodeId) -> Hint:
        record = self._records[node]
        witness = record.witness if record.is_witnessed else None
        age_ms = None if record.since_us is None else self._age_ms(record.since_us)
        return Hint(
            node, record.told, age_ms, self._context.node if node in self._links else witness
        )

    def _send_hints(self) -> None:
        """Tell each neighbour the changes that it does not know, and this node's own condition."""
        context = self._context
        (own, since_us) = self._own
        before = self._links
        links = filter(None, map(context.connections.control, context.connections.neighbours()))
        self._links = {link.peer: (link, own) for link in links}
        changes = []
        for node, record in self._records.items():
            if record.condition is not None and record.condition is not record.told:
                record.told = record.condition
                if len(self._records) < MAX_MONITORED_MEMBERS:
                    changes.append((self._hint(node), record.hinted))
                record.hinted = {}
        for peer, (link, _) in self._links.items():
            hints = [h for h, known in changes if h.node != peer and known.get(peer) != h.condition]
            old_link, told = before.get(peer, (None, own))
            if old_link is not link:
                told = Condition.FINE
                if self._record(peer).fault:
                    self._schedule(peer, SOON_S)
            if told is not own:
                hints.append(Hint(context.node, own, self._age_ms(since_us)))
            if hints:
                context.connections.post(peer, Hints(tuple(hints)))

    # ------------------------------------------------------------ checks

    def _start_check(self, node: NodeId) -> trio.Event:
        record = self._record(node)
        if record.checking is None:
            record.checking = trio.Event()
            self.worker.start_soon(self._check, node, record, record.checking)
        return record.checking

    async def _check(self, node: NodeId, record: _Record, done: trio.Event) -> None:
        try:
            is_silent = await self._ask(node, AskCondition()) is NoAnswer.SILENT
            is_heard = False
            if is_silent and (record.is_disputed or record.is_witnessed or not record.was_dialled):
                is_heard = await self._ask_witnesses(node, record)
            if is_heard:  # once more, now also through the witness
                record.is_witnessed = True
                is_silent = await self._ask(node, AskCondition()) is NoAnswer.SILENT
            record.is_unconnected = is_silent and is_heard
            is_called_through = not is_silent and node in self._connector.through
            record.is_witnessed = record.is_unconnected or is_called_through
            if not is_silent and record.fault is None and record.told is Condition.FINE:
                self._contradict_fault(node, record)
        finally:
            record.checking = None
            record.checked_s = trio.current_time()
            record.is_disputed &= record.due_s < inf  # a hint has come during this check
            done.set()
            self.worker.wake()

    def _contradict_fault(self, node: NodeId, record: _Record) -> None:
        """Tell the neighbours that have hinted at a member's fault that a check has found none.

        This node's view has not changed, so they would get no other hint at the fault's end.
        """
        for peer, condition in list(record.hinted.items()):
            if condition in _OF_DISK.values():
                del record.hinted[peer]
                self._context.connections.post(peer, Hints((self._hint(node),)))

    async def _ask_witnesses(self, node: NodeId, record: _Record) -> bool:
        """Let up to two neighbours of a member ping it, as in SWIM; return whether one hears it."""
        for witness in self._witnesses(node, record)[:2]:
            answer = await self._ask(witness, AskCondition(node))
            if isinstance(answer, OwnCondition) and answer.hears:
                record.witness = witness
                return True
        return False

    def _witnesses(self, node: NodeId, record: _Record) -> list[NodeId]:
        named = (n for n, record in self._records.items() if node in (record.neighbours or ()))
        return list(dict.fromkeys(filter(None, (record.witness, *named))))

    def _thirds(self, node: NodeId) -> list[NodeId]:
        """Members that may pass on a call; none if the member is probably off."""
        context = self._context
        record = self._record(node)
        if context.connections.control(node) is not None:
            return [context.node]
        is_online = record.is_witnessed or record.is_disputed
        if not is_online and not context.engine_driver.has_just_answered(node):
            return []
        likely = *self._witnesses(node, record), *context.connections.neighbours()
        return list(dict.fromkeys(likely))

    async def _ask(self, node: NodeId, query: AskCondition) -> OwnCondition | NoAnswer | None:
        """Ask one member."""
        context = self._context
        record = self._record(node)

        async def work(link: Link) -> OwnCondition:
            record.was_dialled = True
            answer = await request(link, query, OwnCondition)
            self._note_fault(node, answer.condition, answer.age_ms)
            record.offset_us = answer.wall_us - context.clock.wall()
            record.neighbours = answer.neighbours[: len(self._records)]
            for other in record.neighbours if query.ping is None else ():
                known = self._records.get(other)
                if known and known.condition in ABSENT:  # now it has a witness
                    self._schedule(other, SOON_S)
            return answer

        async with self._dials:
            began_s = trio.current_time()
            answers = await ask_members(
                context.connections, [node], work, ANSWER_S, "check_unheard"
            )
        if trio.current_time() >= began_s + ANSWER_S:  # a cancelled dial leaves no error
            context.connections.meters.of(node).unreached(began_s)
        return answers[node]

    async def _answer(self, link: Link) -> None:
        context = self._context
        query = await link.receive()
        hears = False
        assert isinstance(query, AskCondition)
        if query.ping is not None and (control := context.connections.control(query.ping)):
            asked_s = trio.current_time()
            control.post(Ping(0))
            await trio.sleep(WITNESS_S)
            hears = control.meter.last_heard_s >= asked_s and not control.closing
        await self.observe()
        own, since_us = self._own
        neighbours = context.connections.neighbours()
        with trio.move_on_after(ANSWER_S):
            await link.send(
                OwnCondition(own, self._age_ms(since_us), context.clock.wall(), neighbours, hears)
            )
