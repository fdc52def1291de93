"""Runs a scenario with the real protocol (`meshpacs.mesh.protocol`), message by message."""

from collections.abc import Callable, Container
from dataclasses import dataclass
from functools import cache

import numpy as np

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import SECOND, Micros, QueryId
from meshpacs.dataset.attributes import Level, Record
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Ball, CompletenessReport, Everyone, Query, Row
from meshpacs_sim.churn.schedule import follow
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.lab.engine_metrics import EngineMetrics, QueryKey, QueryMetrics
from meshpacs_sim.lab.list_refreshes import ListRefreshes
from meshpacs_sim.lab.message_trace import MessageTrace
from meshpacs_sim.lab.query_drawing import QueryDrawing
from meshpacs_sim.lab.results import QueryRow, Recording, is_precise
from meshpacs_sim.lab.run_inputs import PlannedQuery, RunInputs, to_micros
from meshpacs_sim.lab.timed_faults import schedule_faults
from meshpacs_sim.replication.clinic_mesh import ClinicMesh
from meshpacs_sim.simulation.fake_archive import (
    FAMILIES,
    GIVEN,
    MODALITIES,
    STUDY_INSTANCE_UID,
    StudyArchive,
    study_record,
)
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.network import OwnMessage, OwnQuery
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.progress import ProgressLimit
from meshpacs_sim.simulation.world import World
from meshpacs_sim.strategies.protocol import Node, SearchProtocol, call
from meshpacs_sim.units import Progress

RELINK_US: Micros = 2 * SECOND
"""How often failed links of the frozen overlay are dialled again: the engine's first pause."""

SETTLE_US: Micros = 2 * SECOND
"""Time from a query's deadline until its messages are counted; by then the last has arrived."""


MAX_OWN_MESSAGES = 1_000
"""Maximum messages per node in one query of a user-defined protocol.

Without a limit, an endless flood would fill the memory.
"""

MIN_LIMITED_NODES = 25
"""A smaller mesh may have as many events as one of this size: they take only seconds."""

EVENTS_PER_COPY = 100
"""Further events that a second may have for each copy of a study, as nodes may publish them all."""


@dataclass(slots=True)
class RunningQuery:
    """A query that is being answered. An expanding ring sends several, one after another."""

    row: QueryRow
    key: int
    """The study or patient that the query asks for."""
    ring: int = 0
    """Index of the current TTL in the strategy's `ttls`."""
    hops: int = -1
    """Distance of the first holder found."""
    node: Node | None = None
    """With a user-defined protocol, the origin's `Node`. A restart creates a new object."""


class EngineRun(Observer):
    """Simulates one scenario and records what happens to each of its queries."""

    def __init__(self, inputs: RunInputs, recording: Recording) -> None:
        """Set up the mesh at time 0."""
        scenario = inputs.scenario
        frozen = not inputs.scenario.mesh.repaired
        graph = inputs.overlay.graph() if frozen else Graph("own overlay", inputs.size, ())
        self._inputs = inputs
        self._recording = recording
        self._budget_us = to_micros(scenario.search.budget_s)
        if scenario.measure.trace:
            recording.trace = MessageTrace()
        self._metrics = EngineMetrics(graph.size, recording.trace)
        self._sending: int | None = None
        """The number of the search that is just being passed to its origin's engine."""
        self._suspect_counts: list[int] = []
        """For each settled query, how many nodes can know that a member behind them answered."""
        self._unanswered: dict[QueryKey, RunningQuery] = {}
        """Queries without a final report."""
        self._unsettled: dict[QueryKey, RunningQuery] = {}
        """Queries whose message counts have not been added to their rows yet."""
        clinics = inputs.copy_simulation
        self._clinics = clinics if isinstance(clinics, ClinicMesh) else None
        self._holders_of: Callable[[int], Container[int]] = (
            self._clinics.holders_of
            if self._clinics
            else cache(lambda key: frozenset(inputs.copies.of(key).tolist()))
        )
        overlay = scenario.mesh.own_topology.settings
        self._world = World(
            inputs.seed("world"),
            graph,
            latency=inputs.roads,
            conditions=None if scenario.links.is_ideal else inputs.links,
            settings=Settings(
                frozen_overlay=frozen,
                neighbours=overlay.neighbours,
                self_dialled=overlay.self_dialled,
                pruning=scenario.mesh.pruning,
                keepalive_us=to_micros(scenario.mesh.ping_s),
            ),
            archives=[IndexedArchive(host, self._holders_of) for host in range(graph.size)],
            observers=[self._metrics, self],
            relink_us=RELINK_US if frozen else None,
            dial_only=scenario.links.dial_only(inputs.seed("world"), graph.size),
            punching=scenario.links.punching(inputs.seed("world"), graph.size),
        )
        self._honest = np.ones(graph.size, np.bool_)
        """The honest nodes. Only they send queries, as the results show what honest members get."""
        self._honest[list(scenario.adversaries.add_to(self._world))] = False
        schedule_faults(self._world, inputs.faults)
        if inputs.churn is not None:
            follow(self._world, inputs.churn, silent_percent=scenario.churn.silent_percent)
        if self._clinics:
            self._clinics.follow(self._world, self._metrics.sent_about_copies)
        self._lists = ListRefreshes(inputs, self._metrics)
        if scenario.lists.clinics:
            self._lists.attach(self._world)

    def run(self, progress: Progress) -> None:
        """Send all queries of the scenario, or fewer if their result is precise enough."""
        measure = self._inputs.scenario.measure
        world = self._world
        self._sample()
        for query in self._inputs.queries():
            world.run(query.when)
            self._start(query)
            progress(query.number + 1, measure.queries)
            if (query.number + 1) % measure.batch == 0 and is_precise(self._settled(), measure):
                break
        if self._inputs.scenario.lists.clinics:
            world.run(to_micros(measure.warm_up_s + measure.duration_s))
        while self._unanswered:
            world.run(world.now + SECOND)
        world.run(world.now + self._budget_us + SETTLE_US)
        world.end()

    def close(self) -> None:
        """Complete the recording, even after an interrupted run."""
        metrics = self._metrics
        recording = self._recording
        for query_id, query in list(self._unsettled.items()):
            # Only after an interrupt. Answered queries lack at most their last messages.
            if query.row.ended:
                self._settle(query_id)
        recording.rows = [row for row in recording.rows if row.ended]
        recording.loads = {
            "node": list(range(len(metrics.online))),
            "received": metrics.received_messages,
            "received_bytes": metrics.received_bytes,
            "sent": metrics.sent_messages,
            "sent_bytes": metrics.sent_bytes,
        }
        recording.messages = [
            (*key, count, metrics.bytes[key]) for key, count in metrics.messages.items()
        ]
        recording.count_traffic(self._world.now, metrics.messages, metrics.bytes)
        counts = self._suspect_counts
        recording.totals |= {
            "came": metrics.came,
            "went": metrics.went,
            "could_tell": sum(counts) / len(counts) if counts else 0.0,
            "events": self._world.events,
            "simulated_us": self._world.now,
        }
        recording.totals |= self._lists.totals
        if self._clinics:
            recording.totals |= self._clinics.totals
        if self._inputs.scenario.links.reachable_percent < 100:
            connections = self._world.connections
            recording.totals |= {
                "relayed_connections": connections.relayed_connections.total(),
                "relayed_bytes": connections.relayed_bytes.total(),
                "busiest_relay_connections": max(
                    connections.relayed_connections.values(), default=0
                ),
                "busiest_relay_bytes": max(connections.relayed_bytes.values(), default=0),
            }

    def _start(self, query: PlannedQuery) -> None:
        online = self._metrics.online
        key = query.content
        if self._clinics:
            self._clinics.advance(self._world.now)
            key = self._clinics.keys()[key]
        origin = self._inputs.origin_of(query, online & self._honest)
        row = self._inputs.new_row(query, origin, online)
        self._recording.rows.append(row)
        if query.number == self._inputs.scenario.measure.drawn_query:
            self._recording.drawing = self._drawing(origin, key)
        if origin >= 0:
            self._send(RunningQuery(row, key))

    def _drawing(self, origin: int, key: int) -> QueryDrawing:
        hosts = self._world.hosts
        links = {(min(host.index, it), max(host.index, it)) for host in hosts for it in host.links}
        holders = self._holders_of(key)
        return QueryDrawing(
            origin=origin,
            links=sorted(links),
            offline=np.flatnonzero(~self._metrics.online).tolist(),
            holders=[host.index for host in hosts if host.index in holders],
        )

    def _follow_if_drawn(self, metrics: QueryMetrics) -> None:
        """Record the path of the drawn query. Each ring replaces the one before."""
        drawing = self._recording.drawing
        if drawing and metrics.number == self._inputs.scenario.measure.drawn_query:
            drawing.arrivals = metrics.arrivals = []
            drawing.started_us = self._world.now

    def _send(self, query: RunningQuery) -> None:
        row = query.row
        ttl = self._inputs.scenario.search.ttls[query.ring]
        if self._world.hosts[row.origin].engine is None:
            row.ended = "lost"
            return
        self._sending = row.query
        try:
            sent = self._world.ask(
                row.origin,
                query_for(query.key),
                Ball(ttl) if ttl else Everyone(),
                budget_us=self._budget_us,
            )
        except Unavailable:
            row.ended = "refused"
            return
        finally:
            self._sending = None
        self._unanswered[sent.query_id] = self._unsettled[sent.query_id] = query
        until = self._world.now + self._budget_us + SETTLE_US
        self._world.at(until, lambda: self._settle(sent.query_id))
        if sent.report is not None:  # a hung node without neighbours waits for nothing
            self.finished(self._world.now, row.origin, sent.query_id, sent.report)

    def asked(self, now: Micros, query: SimulatedQuery) -> None:  # noqa: ARG002
        """Label a query before its first message is counted."""
        metrics = self._metrics.queries[query.query_id]
        metrics.number = self._sending
        self._follow_if_drawn(metrics)

    def finished(
        self,
        now: Micros,
        host: int,  # noqa: ARG002
        query_id: QueryId,
        report: CompletenessReport,
    ) -> None:
        """Record a final report, or send the next ring if nothing was found."""
        query = self._unanswered.pop(query_id, None)
        if query is None:
            return
        row = query.row
        metrics = self._metrics.queries[query_id]
        row.complete = report.complete
        row.took_us = now - row.asked_us
        if metrics.holders:
            first = self._world.hosts[next(iter(metrics.holders))].node
            query.hops = next(member.hops for member in report.members if member.node == first)
        elif query.ring + 1 < len(self._inputs.scenario.search.ttls):
            query.ring += 1
            self._world.at(now, lambda: self._send(query))
            return
        self._record_answer(query, metrics.holders)
        self._end(query, metrics.holders)

    def _record_answer(self, query: RunningQuery, holders: dict[int, Micros]) -> None:
        row = query.row
        if holders:
            row.discovered = True
            row.hops = query.hops
            row.retrievable |= any(self._world.hosts[node].engine is not None for node in holders)
            row.copies_found = len(holders)
            row.latency_us = min(holders.values()) - row.asked_us

    def _end(self, query: RunningQuery, holders: dict[int, Micros]) -> None:
        query.row.ended = "answered"
        if self._clinics and self._inputs.content_numbers:  # a clinic has searched for a patient
            self._clinics.retrieve(query.row.origin, query.key, holders)

    def _settle(self, query_id: QueryKey) -> None:
        """Add the cost of a query to its row."""
        metrics = self._metrics.settle(query_id)
        row = self._unsettled.pop(query_id).row
        self._suspect_counts.append(len(metrics.suspect))
        row.messages += metrics.messages
        row.bytes += metrics.bytes
        row.duplicates += metrics.duplicates
        # Each ring reaches all nodes of the one before.
        row.reached = max(row.reached, len(metrics.asked))
        row.coverage = min(1.0, row.reached / max(1, int(self._metrics.online.sum()) - 1))
        if self._unanswered.pop(query_id, None) is not None:
            row.ended = "answered" if row.discovered else "lost"

    def _settled(self) -> list[QueryRow]:
        """The rows of the queries whose messages have been counted."""
        before = self._world.now - self._budget_us - SETTLE_US
        return [row for row in self._recording.rows if row.asked_us < before]

    def _sample(self) -> None:
        self._recording.sample(self._world.now, self._metrics.online, self._inputs.copies)
        self._recording.count_traffic(self._world.now, self._metrics.messages, self._metrics.bytes)
        interval = to_micros(self._inputs.scenario.measure.sample_s)
        self._world.at(self._world.now + interval, self._sample)


class ProtocolRun(EngineRun):
    """Simulates a scenario with a user-defined search protocol; the `Experiment` of its nodes."""

    def begin(self, world: World) -> None:
        self._world = world
        self._protocol: SearchProtocol = self._inputs.scenario.search
        self._nodes: dict[int, Node] = {}
        self._first_kinds: set[str] = set()
        self.limit = ProgressLimit(
            self._protocol.max_events_per_s * max(MIN_LIMITED_NODES, len(world.hosts))
            + EVENTS_PER_COPY * len(self._inputs.copies.holders),
            "Give a timer that repeats a longer time, and forward each message only once. If the "
            "load is intended, raise search.max_events_per_s.",
        )
        world.hooks["own_message"].append(self._receive)

    def started(self, now: Micros, host: int) -> None:  # noqa: ARG002
        self._nodes[host] = Node(self._world, host, self)
        # By a timer, because churn may stop the node before the run begins.
        self._nodes[host].after(0, self._protocol.start)

    def _receive(self, _now: Micros, host: int, message: OwnMessage) -> None:
        call(self._protocol.receive, self._nodes[host], message)

    def _send(self, query: RunningQuery) -> None:
        row = query.row
        node = self._nodes[query.row.origin]
        own = OwnQuery(row.query, row.origin, query.key)
        self._unanswered[own] = self._unsettled[own] = query
        self._metrics.queries[own] = metrics = QueryMetrics(row.origin, row.query)
        self._follow_if_drawn(metrics)
        row.complete = None
        row.took_us = self._budget_us
        query.node = node

        def end(_: Node) -> None:
            self._end(self._unanswered.pop(own), metrics.holders)

        node.after(self._protocol.budget_s, end)
        self._world.at(row.asked_us + self._budget_us + SETTLE_US, lambda: self._settle(own))
        call(self._protocol.search, node, own)

    def _settle(self, query_id: QueryKey) -> None:
        self._first_kinds.add(self._metrics.queries[query_id].first_kind)
        super()._settle(query_id)

    def holds(self, node: int, content: int) -> bool:
        return node in self._holders_of(content)

    def contents_of(self, node: int) -> list[int]:
        keys = self._clinics.keys() if self._clinics else range(self._inputs.copies.contents)
        return [key for key in dict.fromkeys(keys) if self.holds(node, key)]

    def may_send(self, query: OwnQuery, kind: str) -> bool:
        if query not in self._unanswered:
            return False
        if self._metrics.queries[query].messages >= MAX_OWN_MESSAGES * len(self._nodes):
            raise ValueError(
                f"a query has sent {MAX_OWN_MESSAGES:,} messages for each node, the last {kind!r}"
            )
        return True

    def note_holder(self, query: OwnQuery, holder: int, hops: int) -> None:
        if (
            (running := self._unanswered.get(query))
            and running.node is self._nodes[query.origin]
            and holder != query.origin
            and self.holds(holder, query.content)
        ):
            holders = self._metrics.queries[query].holders
            if not holders:
                running.hops = hops
            holders.setdefault(holder, self._world.now)
            self._record_answer(running, holders)  # now, as holder and origin may leave later

    def count(self, name: str, amount: float, query: OwnQuery | None) -> None:
        self._recording.own.count(name, amount, query.number if query else None)

    def observe(self, name: str, value: float) -> None:
        self._recording.own.observe(name, value)

    def close(self) -> None:
        super().close()
        self._recording.totals["query_messages"] = sum(
            self._metrics.messages["search", kind] for kind in self._first_kinds
        )
        del self._recording.totals["could_tell"]  # depends on the data, which are not examined


class IndexedArchive:
    """An archive that finds a study by its UID without comparing all studies, as an index does."""

    def __init__(self, host: int, holders_of: Callable[[int], Container[int]]) -> None:
        """`holders_of` gives the hosts that have the study with a key."""
        self._host = host
        self._holders_of = holders_of

    def search(self, query: Query) -> tuple[tuple[Row, ...], bool]:
        """The rows that match, and whether there are more than the query's limit."""
        wanted = dict(query.keys).get(STUDY_INSTANCE_UID, ())
        keys = [int(str(uid).rpartition(".")[2]) - 1 for uid in wanted]
        held = [_record(key) for key in keys if self._host in self._holders_of(key)]
        return StudyArchive(held).search(query)


def uid_of(content: int) -> str:
    """The Study Instance UID; 2.25 is the root for UUIDs (PS3.5 B.2)."""
    return f"2.25.{content + 1}"


def query_for(content: int) -> Query:
    """A query at study level that only this study matches."""
    return Query(Level.STUDY, keys=((STUDY_INSTANCE_UID, (uid_of(content),)),))


def _record(content: int) -> Record:
    """The study's attributes, the same at every holder; only their size affects results."""
    family = FAMILIES[content % len(FAMILIES)]
    given = GIVEN[content // 8 % len(GIVEN)]
    date = f"2024{content % 12 + 1:02}{content % 28 + 1:02}"
    modality = MODALITIES[content % len(MODALITIES)]
    return study_record(content + 1, date, modality, f"{family}^{given}", f"{content:08}")
