"""`MeshHistory`: records members' uptime, copies, space and events in `history.json`.

It sends no messages. The file also keeps the `Outages` for the verdicts. A crash loses the last
ten minutes of the counts.

Events that `log.level` keeps out of the log are missing here, too.
"""

from collections import Counter, deque
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta
from math import inf
from typing import TypeVar

import trio

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId, short
from meshpacs.common.json_file import JsonFile
from meshpacs.common.logger import log
from meshpacs.common.structs import Mutable, field, replace
from meshpacs.common.workers import Worker, logged
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.recent_events import SHOWN, recent_events
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.replication.views import CopiesView
from meshpacs.operation.health import history_views
from meshpacs.operation.health.outages import MemberOutages, Outages
from meshpacs.operation.health.status_reporter import StatusReporter
from meshpacs.operation.health.views import NodeView, PeerState, PeerView, Verdict

T = TypeVar("T")

DAYS = 30

EVENTS_PER_NAME = 20
"""Maximum events of one name, so that frequent events do not displace rare ones."""

OUTAGE_MINUTES = 5
"""Consecutive missed minutes after which an absence is recorded as an event."""

POLL_S = 10
"""Seconds between polls of events."""

MINUTE_S = 60
"""Seconds between polls of members."""

WRITE_S = 600
"""Seconds between writes if there is no event."""

STORAGE_S = 3600
"""Seconds between counts of the storage in use."""

RATE_S = 2.0
"""The shortest time over which a transfer rate is measured."""

STOP_S = 0.3
"""Seconds that a stop waits for the last write."""


class _History(Mutable):
    """The history file. Days are in recording order, so that a wrong clock removes few."""

    members: dict[str, dict[str, history_views.DayView]] = field(default_factory=dict)
    """By day and node id."""
    storage: dict[str, history_views.StorageView] = field(default_factory=dict)
    events: list[history_views.EventView] = field(default_factory=list)
    outages: dict[str, MemberOutages] = field(default_factory=dict)


class MeshHistory:
    def __init__(
        self, context: NodeContext, status: StatusReporter, copies: Replicator, outages: Outages
    ) -> None:
        self._outages = outages
        self._context = context
        self._status = status
        self._copies = copies
        self._history = _History()
        self._last_event = 0
        self._has_new_events = False
        self._counted_s = -inf
        self._missed = Counter[NodeId]()
        self._absent: set[str | int] = set()
        """The short ids of the members whose absence is among the events."""
        self._traffic: deque[tuple[float, dict[NodeId, tuple[int, int]]]] = deque(maxlen=2)
        """The last two readings of all members' bytes in and out."""
        self._file = JsonFile(context.home.history, _History)
        self._steps = 0
        self._is_written = True
        self.worker = Worker(
            "history", self._record, POLL_S, delay_s=POLL_S, on_stop=self._write_last, stop_s=STOP_S
        )

    async def load(self) -> None:
        """Read the file. Call it before the worker runs, which would overwrite the file."""
        self._history = await trio.to_thread.run_sync(lambda: self._file.now)
        self._outages.restore(self._history.outages, self._context.roster.members())
        # After a restart, this process still remembers events that the file has.
        stored = {(event.at_us, event.name) for event in self._history.events}
        taken = (event.number for event in recent_events(0) if (event.at_us, event.name) in stored)
        self._last_event = max(taken, default=0)

    async def _record(self) -> None:
        self._steps += 1
        if self._steps % (MINUTE_S // POLL_S) == 1:
            with logged("history_not_recorded"):
                self.note_minute(await self._status.peers())
                if self._steps > 1:  # not while the node is busy with its start
                    await self._count_storage(STORAGE_S)
        self._take_events()
        has_news = self._has_new_events or self._history.outages != self._stored_outages()
        if (has_news and self._is_written) or self._steps % (WRITE_S // POLL_S) == 0:
            self._is_written = await self._write()

    def _stored_outages(self) -> dict[str, MemberOutages]:
        return self._outages.stored(self._context.roster.members())

    async def _write_last(self) -> None:
        self._take_events()
        await self._write()

    async def _write(self) -> bool:
        now = self._history
        self._has_new_events = False
        members = {day: dict(some) for day, some in now.members.items()}
        now.outages = self._stored_outages()
        copy = _History(members, dict(now.storage), list(now.events), now.outages)
        try:
            await trio.to_thread.run_sync(self._file.write, copy, abandon_on_cancel=True)
        except MeshError as fault:
            log.info("history_not_written", cause=fault.what)
            return False
        return True

    def _today(self) -> date:
        return datetime.fromtimestamp(self._context.clock.wall_s(), UTC).astimezone().date()

    # ------------------------------------------------------------ recording

    def note_minute(self, peers: Sequence[PeerView]) -> None:
        """Count a minute for each member whose state is known."""
        self._rates(peers)
        known = [peer for peer in peers if peer.verdict not in (Verdict.UNKNOWN, Verdict.SUSPENDED)]
        online = {peer: peer.state is not PeerState.UNREACHABLE for peer in known}
        if sum(peer.expected for peer in online) > 1 and not any(online.values()):
            online = {}  # more likely this node is cut off than all others
        day = self._history.members.setdefault(self._today().isoformat(), {})
        _forget_old(self._history.members)
        _count(day, self._context.node, "online")
        for peer, is_online in online.items():
            is_missed = peer.expected and peer.verdict in (Verdict.SILENT, Verdict.STOPPED)
            absence = "missed" if is_missed else "closed"
            _count(day, peer.node, "online" if is_online else absence)
            if is_missed and not is_online:
                self._missed[peer.node] += 1
                if self._missed[peer.node] == OUTAGE_MINUTES:
                    log.info("member_missed", peer=short(peer.node))
        self._note_returns(peers)

    def _note_returns(self, peers: Sequence[PeerView]) -> None:
        """Record a `member_back` event for each returned member whose absence was recorded."""
        self._take_events()
        for peer in peers:
            if peer.state is not PeerState.UNREACHABLE and peer.verdict is not Verdict.UNKNOWN:
                self._missed.pop(peer.node, 0)
                if (name := short(peer.node)) in self._absent:
                    self._absent.remove(name)
                    log.info("member_back", peer=name)
        self._take_events()

    async def _count_storage(self, older_s: float) -> None:
        if trio.current_time() - self._counted_s >= older_s:
            self.note_storage(await self._status.report(), await self._copies.overview())

    def note_storage(self, status: NodeView, copies: CopiesView) -> None:
        """Record today's copies and space."""
        self._counted_s = trio.current_time()
        archive = status.archive
        self._history.storage[self._today().isoformat()] = history_views.StorageView(
            copies.studies, copies.owed, archive.bytes, copies.held_bytes, copies.cache.bytes,
            archive.disk_free_bytes,
        )  # fmt: skip
        _forget_old(self._history.storage)

    def _take_events(self) -> None:
        events = self._history.events
        for event in recent_events(self._last_event):
            self._last_event = event.number
            self._has_new_events = True
            # By name, as the roster may forget a member that has left.
            names = {short(node): name for node, name in self._context.names().items()}
            fields = dict(event.fields)
            if event.name in ("member_silent", "member_missed"):
                self._absent.add(fields["peer"])
            if "peer" in fields:
                fields["peer"] = names.get(str(fields["peer"]), fields["peer"])
            events.append(history_views.EventView(event.at_us, event.name, fields, event.user))
            same = [other for other in events if other.name == event.name]
            if len(same) > EVENTS_PER_NAME:
                events.remove(same[0])

    def _rates(self, peers: Sequence[PeerView]) -> dict[NodeId, tuple[int, int]]:
        """Bytes per second from and to each member, between the last two readings."""
        now_s = trio.current_time()
        traffic = self._traffic
        if not traffic or now_s - traffic[-1][0] >= RATE_S:
            traffic.append((now_s, {peer.node: (peer.bytes_in, peer.bytes_out) for peer in peers}))
        (first_s, first) = traffic[0]
        (last_s, last) = traffic[-1]

        def rate(node: NodeId, way: int) -> int:
            return max(0, round((last[node][way] - first[node][way]) / (last_s - first_s)))

        return {n: (rate(n, 0), rate(n, 1)) for n in last if n in first and last_s > first_s}

    # ------------------------------------------------------------ the report

    async def view(self) -> history_views.HistoryView:
        """The last 30 days, and the present transfer rates."""
        await self._count_storage(MINUTE_S)
        context = self._context
        history = self._history
        peers = await self._status.peers()
        self._note_returns(peers)
        today = self._today()
        rates = self._rates(peers)
        days = tuple((today - timedelta(ago)).isoformat() for ago in reversed(range(DAYS)))

        def member(node: NodeId, name: str) -> history_views.MemberHistoryView:
            seen = tuple(
                history.members.get(day, {}).get(node.hex(), history_views.DayView())
                for day in days
            )
            online = sum(sample.online for sample in seen)
            missed = sum(sample.missed for sample in seen)
            share = online / (online + missed) if online + missed else None
            return history_views.MemberHistoryView(
                node, name, seen, share, *rates.get(node, (0, 0))
            )

        own = replace(member(context.node, context.config.config.name), availability=None)
        return history_views.HistoryView(
            days,
            (own, *(member(peer.node, peer.name) for peer in peers)),
            tuple(history.storage.get(day) for day in days),
            tuple(event for event in reversed(history.events) if event.name in SHOWN),
        )


def _count(day: dict[str, history_views.DayView], node: NodeId, state: str) -> None:
    before = day.get(node.hex(), history_views.DayView())
    day[node.hex()] = replace(before, **{state: getattr(before, state) + 1})


def _forget_old(by_day: dict[str, T]) -> None:
    while len(by_day) > DAYS + 2:
        del by_day[next(iter(by_day))]
