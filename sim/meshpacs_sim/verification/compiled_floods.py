"""Compares the compiled floods with the real protocol: `python -m meshpacs_sim twins`.

A seed gives a graph, latencies, some nodes that are down, and queries with and without a TTL. The
real protocol answers them in a simulation. The strategies `Everyone` and `Ball` must then send the
same Asks (to each node the same number, the first from the same sender at the same microsecond) and
as many messages of each type. `kernel.floods` must send the same Asks to everyone and, where all
latencies are equal, to floods with a TTL.

Latencies have no jitter here: the protocol's keepalives use the same sequence of drawn latencies.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from meshpacs.common.ids import SECOND, Micros
from meshpacs.mesh.protocol.messages import Ask, Message
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Ball, Everyone
from meshpacs_sim.graphs.csr import from_graph
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.kernel import floods
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.network import UNIT
from meshpacs_sim.simulation.observers import MessageCounter, Observer
from meshpacs_sim.simulation.world import World
from meshpacs_sim.strategies.flooding import DEPTH, NO_ANSWERS, NODE, OPENED, PARENT, UNLIMITED
from meshpacs_sim.strategies.flooding import Ball as CompiledBall
from meshpacs_sim.strategies.flooding import Everyone as CompiledEveryone
from meshpacs_sim.strategies.flooding import Floods as CompiledFloods
from meshpacs_sim.strategies.scene_arrays import new_counts, scene_arrays
from meshpacs_sim.strategies.strategy import Copies, Kind, LatencyRange, Scene, Searches
from meshpacs_sim.verification.message_counts import (
    LONGEST_US,
    QUIET_US,
    random_graph,
    random_latency,
    ttls,
)
from meshpacs_sim.verification.safety import Violation

Comparison = tuple[str, Mapping[Any, object], Mapping[Any, object]]
"""A quantity, and its values in the compiled flood and in the protocol, by node or type."""

KINDS = {"Ask": Kind.ASK, "Got": Kind.GOT, "Closed": Kind.CLOSED, "Part": Kind.PART}


FirstAsks = Mapping[int, tuple[Micros, int]]
"""By node: arrival and sender of the first Ask."""


@dataclass(slots=True)
class Compared:
    """Statistics of one seed."""

    graph: Graph
    queries: int = 0
    events: int = 0
    """Calls of protocol engines."""
    messages: Counter[str] = field(default_factory=Counter)
    """Number of messages by type."""


@dataclass(frozen=True, slots=True)
class Asks:
    """The Asks of one query, by the node that received them."""

    first: FirstAsks
    """When the first Ask arrived, counted from the start of the query, and its sender."""
    hops: Mapping[int, int]
    """Hops of the first Ask; with a TTL the fewest of any."""
    received: Mapping[int, int]
    """Number of Asks."""


class FloodRecorder(Observer):
    """Records the Asks of one query at a time."""

    def __init__(self) -> None:
        self.expect(has_ttl=False)

    def expect(self, *, has_ttl: bool) -> None:
        """Forget the last query. Call it before each query."""
        self._has_ttl = has_ttl
        self._first: dict[int, tuple[Micros, int]] = {}
        self._hops: dict[int, int] = {}
        self._received = Counter[int]()

    def arrived(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:  # noqa: ARG002
        if isinstance(message, Ask):
            self._first.setdefault(dst, (now, src))
            self._received[dst] += 1
            known = self._hops.setdefault(dst, message.hops)
            if self._has_ttl:
                self._hops[dst] = min(message.hops, known)

    def asks(self, origin: int, asked_at: Micros) -> Asks:
        """The Asks of the last query. Any Ask that the origin receives is a duplicate."""
        return Asks(
            {
                node: (at - asked_at, src)
                for node, (at, src) in self._first.items()
                if node != origin
            },
            {node: hops for node, hops in self._hops.items() if node != origin},
            dict(self._received),
        )


def strategy_asks(scene: Scene, origin: int, ttl: int) -> Asks:
    """The Asks of the compiled strategies."""
    arrays = scene_arrays(scene, _search_from(origin))
    counts = new_counts(arrays)
    flood = CompiledFloods(arrays, counts, resend=ttl > 0, acknowledged=False, answers=NO_ANSWERS)
    accepted = flood.flood(0, ttl or UNLIMITED, 0)
    first: dict[int, tuple[Micros, int]] = {}
    hops: dict[int, int] = {}
    for wave in flood.waves[1:accepted]:
        node = int(wave[NODE])
        depth = int(wave[DEPTH])
        first.setdefault(node, (int(wave[OPENED]), int(flood.waves[wave[PARENT], NODE])))
        hops[node] = min(depth, hops.get(node, depth))
    received = {int(node): int(counts.load[node]) for node in np.flatnonzero(counts.load)}
    return Asks(first, hops, received)


def first_asks(found: floods.Flood) -> FirstAsks:
    """The first Asks of a flood of the kernel with different latencies."""
    return {
        int(node): (int(found.arrived_us[node]), int(found.senders[node]))
        for node in found.order[1:]
    }


def compare(seed: int) -> Compared:
    """Run one seed's queries with the real protocol and with the compiled floods.

    Raises:
        Violation: they differ.
    """
    draws = Draws(seed, b"compiled floods")
    graph = random_graph(seed)
    latency = UNIT if draws.below("unit", 4) == 0 else replace(random_latency(seed), jitter_us=0)
    up = np.ones(graph.size, np.bool_)
    for _ in range(draws.below("failures", 1 + graph.size // 8)):
        up[draws.below("down", graph.size)] = False
    recorder = FloodRecorder()
    counter = MessageCounter()
    full = Settings(frozen_overlay=True, pruning=False)
    world = World(seed, graph, latency=latency, settings=full, observers=[recorder, counter])
    for node in np.flatnonzero(~up):
        faults.crash(world, int(node))
    world.run(SECOND)
    result = Compared(graph)
    # A scene with one content that no node has.
    no_copies = Copies(np.zeros(2, np.int64), np.zeros(0, np.int32))
    scene = Scene(
        seed, from_graph(graph), up, no_copies, LatencyRange(latency.low_us, latency.high_us, 0)
    )
    for ttl in (0, *ttls(seed)):
        origin = int(np.flatnonzero(up)[draws.below("origin", int(up.sum()))])
        recorder.expect(has_ttl=ttl > 0)
        scope = Ball(ttl) if ttl else Everyone()
        query = world.ask(origin, scope=scope, budget_us=LONGEST_US)
        world.finish(query)
        world.run(world.now + QUIET_US)
        counts = {name: counter.of(query.query_id).flood[name] for name in KINDS}
        real = recorder.asks(origin, query.asked_at)
        for what, compiled, protocol in (
            *_compare_asks(scene, origin, ttl, real),
            ("messages", _compiled_counts(scene, origin, ttl), counts),
        ):
            if compiled != protocol:
                difference = _first_difference(compiled, protocol, what)
                raise Violation(
                    "CompiledFloods", world, f"node {origin} asks {scope}: {difference}"
                )
        result.queries += 1
        result.messages.update(counts)
    result.events = world.events
    return result


def _compare_asks(scene: Scene, origin: int, ttl: int, real: Asks) -> Iterator[Comparison]:
    overlay = scene.overlay
    up = scene.up
    model = scene.roads
    found = strategy_asks(scene, origin, ttl)
    yield "first copies", found.first, real.first
    yield "hops", found.hops, real.hops
    yield "copies received", found.received, real.received
    asks = {"Ask": sum(real.received.values())}
    if not ttl:
        timed = floods.timed_flood(
            overlay, origin, scene.seed, low_us=model.low_us, high_us=model.high_us, jitter_us=0,
            up=up,
        )  # fmt: skip
        yield "first copies by time", first_asks(timed), real.first
        yield "messages by time", {"Ask": timed.messages}, asks
    if model.low_us == model.high_us:
        by_hops = floods.flood(overlay, origin, ttl, up)
        senders = {int(node): int(by_hops.senders[node]) for node in by_hops.order[1:]}
        yield "senders by hops", senders, {node: src for node, (_, src) in real.first.items()}
        yield "messages by hops", {"Ask": by_hops.messages}, asks


def _compiled_counts(scene: Scene, origin: int, ttl: int) -> dict[str, int]:
    """Number of messages of each type that the compiled strategy sends."""
    strategy = CompiledBall(ttl) if ttl else CompiledEveryone()
    kinds = strategy.search(scene, _search_from(origin)).kinds[0]
    return {name: int(kinds[kind]) for name, kind in KINDS.items()}


def _search_from(origin: int) -> Searches:
    return Searches(np.array([origin], np.int32), np.zeros(1, np.int32))


def _first_difference(
    compiled: Mapping[Any, object], protocol: Mapping[Any, object], what: str
) -> str:
    key = next(
        key for key in sorted({*compiled, *protocol}) if compiled.get(key) != protocol.get(key)
    )
    return f"{what} of {key}: compiled {compiled.get(key)}, protocol {protocol.get(key)}"
