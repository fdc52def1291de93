"""Runs a scenario with compiled search strategies.

Searches take seconds and sessions hours, so no node comes or goes during a search. All queries of a
batch start at the moment of its first query, and see the same nodes online.

Given the same links, full floods send the same messages as in the engine. But each simulator builds
its own overlay and places its own copies, by the same rules with other random choices.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby, islice

import numpy as np

from meshpacs.common.ids import SECOND, Micros
from meshpacs_sim.churn.schedule import Presence
from meshpacs_sim.kernel.overlay import OwnOverlay
from meshpacs_sim.lab.query_drawing import QueryArrival, QueryDrawing
from meshpacs_sim.lab.results import QueryRow, Recording, is_precise
from meshpacs_sim.lab.run_inputs import PlannedQuery, RunInputs, to_micros
from meshpacs_sim.lab.timed_faults import PlannedFault
from meshpacs_sim.simulation.latency import Constant
from meshpacs_sim.simulation.network import Latency
from meshpacs_sim.strategies.flooding import Flooding
from meshpacs_sim.strategies.scene_arrays import new_counts, scene_arrays
from meshpacs_sim.strategies.strategy import (
    SIZES,
    Bools,
    Kind,
    LatencyRange,
    Outcomes,
    Scene,
    Searches,
)
from meshpacs_sim.units import Progress

REPAIR_US: Micros = 600 * SECOND
"""Time between two repairs of the nodes' own overlay. It is also repaired before each batch."""

MAX_REPAIRS = 100
"""Maximum overlay repairs between two batches.

If the batches are far apart, the repairs are spaced more widely than `REPAIR_US`.
"""


class KernelRun:
    """Runs the searches of one scenario and records their results."""

    def __init__(self, inputs: RunInputs, recording: Recording) -> None:
        self._inputs = inputs
        self._recording = recording
        self._online: Bools = np.ones(inputs.size, np.bool_)
        self._presence = (
            Presence(inputs.churn, inputs.seed("world"), inputs.size) if inputs.churn else None
        )
        self._overlay: OwnOverlay | None = None
        """The nodes' own overlay; None if the links never change."""
        if inputs.churn and inputs.scenario.mesh.repaired:
            settings = inputs.scenario.mesh.own_topology.settings
            self._overlay = OwnOverlay(inputs.size, inputs.seed("topology"), settings)
        self._load = np.zeros(inputs.size, np.int64)
        self._kinds = np.zeros(len(SIZES), np.int64)
        self._now: Micros = 0
        self._next_sample: Micros = 0

    def run(self, progress: Progress) -> None:
        """Run all searches of the scenario, or fewer if their result is precise enough."""
        measure = self._inputs.scenario.measure
        self._advance(0)
        for batch in _batches(self._inputs.queries(), measure.batch, self._inputs.faults):
            self._advance(batch[0].when)
            self._search(batch)
            progress(batch[-1].number + 1, measure.queries)
            if is_precise(self._recording.rows, measure):
                break

    def close(self) -> None:
        """Complete the recording, even after an interrupted run."""
        recording = self._recording
        presence = self._presence
        recording.loads = {"node": list(range(len(self._load))), "received": self._load}
        recording.messages = [
            ("search", kind.name.lower(), int(count), int(count) * SIZES[kind])
            for kind, count in zip(Kind, self._kinds, strict=True)
            if count
        ]
        recording.count_traffic_of_queries(to_micros(self._inputs.scenario.measure.sample_s))
        came, went = (presence.came, presence.went) if presence else (0, 0)
        upkeep = self._inputs.scenario.search.upkeep(self._scene(), came, went, 0)
        if upkeep.messages:
            recording.messages.append(("upkeep", "all", upkeep.messages, upkeep.bytes))
        recording.totals |= {
            "came": came,
            "went": went,
            "could_tell": upkeep.could_tell,
            "simulated_us": self._now,
        }
        if self._inputs.copy_simulation is not None:
            recording.totals |= self._inputs.copy_simulation.totals

    def _advance(self, when: Micros) -> None:
        """Advance the time, repair the overlay, and count copies at the sampling interval."""
        interval = to_micros(self._inputs.scenario.measure.sample_s)
        step = max(REPAIR_US, (when - self._now) // MAX_REPAIRS)
        for moment in [*range(self._now, when, step), when] if self._overlay else [when]:
            while self._next_sample <= moment:
                self._update(self._next_sample)
                self._recording.sample(self._next_sample, self._online, self._inputs.copies)
                self._next_sample += interval
            self._update(moment)
            if self._overlay:
                self._overlay.update(self._online)
        self._now = when

    def _update(self, when: Micros) -> None:
        """Update which nodes are online, and which copies they hold, to this time."""
        if self._inputs.copy_simulation is not None:
            self._inputs.copy_simulation.advance(when)
        if self._presence is not None:
            self._online = np.array(self._presence.at(when), np.bool_)

    def _search(self, batch: Sequence[PlannedQuery]) -> None:
        inputs = self._inputs
        online = self._online
        rows = [
            inputs.new_row(
                arrival, inputs.origin_of(replace(arrival, when=self._now), online), online
            )
            for arrival in batch
        ]
        sent = [row for row in rows if row.origin >= 0]
        outcomes = self._inputs.scenario.search.search(self._scene(), _searches(sent))
        self._load += outcomes.load
        self._kinds += outcomes.kinds.sum(axis=0)
        other_nodes = max(1, int(self._online.sum()) - 1)
        for index, row in enumerate(sent):
            _fill(row, outcomes, index, other_nodes)
        self._recording.rows += rows
        for row in rows:
            if row.query == inputs.scenario.measure.drawn_query:
                self._recording.drawing = self._drawing(row)

    def _drawing(self, row: QueryRow) -> QueryDrawing:
        """Repeat one search alone, which has the same outcome as in its batch."""
        scene = self._scene()
        drawing = QueryDrawing(
            origin=row.origin,
            links=scene.overlay.graph().edges,
            offline=np.flatnonzero(~scene.up).tolist(),
            holders=scene.copies.of(row.content).tolist(),
        )
        if row.origin < 0:
            return drawing
        strategy = self._inputs.scenario.search
        if isinstance(strategy, Flooding):
            arrays = scene_arrays(scene, _searches([row]))
            floods = strategy.flood(arrays, new_counts(arrays))
            drawing.arrivals = [QueryArrival(*arrival) for arrival in floods.arrivals()]
        else:
            loaded = np.flatnonzero(strategy.search(scene, _searches([row])).load).tolist()
            drawing.receivers = [node for node in loaded if node != row.origin]
        return drawing

    def _scene(self) -> Scene:
        inputs = self._inputs
        model = inputs.scenario.roads
        if isinstance(model, Constant):
            latencies = LatencyRange(model.one_way_us, model.one_way_us, 0)
        else:
            assert isinstance(model, Latency)
            latencies = LatencyRange(model.low_us, model.high_us, model.jitter_us)
        overlay = self._overlay.graph() if self._overlay else inputs.overlay
        seed = inputs.seed("world")
        return Scene(seed, overlay, self._online, inputs.copies, latencies, inputs.latencies_us)


def _searches(rows: Sequence[QueryRow]) -> Searches:
    return Searches(
        np.array([row.origin for row in rows], np.int32),
        np.array([row.content for row in rows], np.int32),
        np.array([row.query for row in rows], np.int64),
    )


def _fill(row: QueryRow, outcomes: Outcomes, index: int, other_nodes: int) -> None:
    """Copy the outcome of one search into its row."""
    row.ended = "answered"
    row.discovered = bool(outcomes.discovered[index])
    row.retrievable = bool(outcomes.retrievable[index])
    for name in (
        "copies_found",
        "messages",
        "bytes",
        "duplicates",
        "hops",
        "latency_us",
        "reached",
    ):
        setattr(row, name, int(getattr(outcomes, name)[index]))
    row.coverage = min(1.0, row.reached / other_nodes)


def _batches(
    queries: Iterator[PlannedQuery], size: int, faults: Sequence[PlannedFault]
) -> Iterator[list[PlannedQuery]]:
    """Batches of at most `size` queries, during which no fault begins or ends."""
    changes = sorted(when for fault in faults for when in (fault.from_us, fault.until_us))
    for _, period in groupby(queries, lambda query: bisect_right(changes, query.when)):
        while batch := list(islice(period, size)):
            yield batch
