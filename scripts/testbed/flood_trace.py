"""Joins the query traces of running nodes into one flood, and repeats a search in the simulator.

Each node knows only its own step of a query's path (`meshpacs trails`). The simulator's event loop
needs neither numpy nor any other package of the extra `sim`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from meshpacs.common.ids import SECOND
from meshpacs_sim.graphs.graph import graph
from meshpacs_sim.simulation.observers import MessageCounter
from meshpacs_sim.simulation.world import World
from testbed.nodes import Json, NodeProcess

Message = tuple[str, str]
"""A copy of a query: the names of its sender and its receiver."""

Overlay = Mapping[str, Sequence[str]]
"""The names of each clinic's neighbours."""


@dataclass(frozen=True)
class FloodTrace:
    """The messages that have carried one query."""

    origin: str
    sent: tuple[Message, ...]
    accepted: tuple[Message, ...]
    """The copies that their receivers have passed on, each receiver's in order of arrival."""
    duplicates: tuple[Message, ...]
    """The copies that their receivers have dropped."""

    @property
    def has_arrived(self) -> bool:
        """Whether every copy has arrived. The origin may have all its answers before that."""
        return set(self.sent) == {*self.accepted, *self.duplicates}

    @property
    def was_repeated(self) -> bool:
        """Whether the origin has sent a second flood, as it does if a node is slow or off."""
        own = [message for message in self.sent if message[0] == self.origin]
        return len(own) > len(set(own))

    def paths(self) -> Iterator[tuple[str, ...]]:
        """Yield the path on which the query first reached each clinic, depth first."""
        parents = {receiver: sender for sender, receiver in reversed(self.accepted)}

        def from_end_of(path: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
            yield path
            for child in sorted(name for name, parent in parents.items() if parent == path[-1]):
                yield from from_end_of((*path, child))

        return from_end_of((self.origin,))

    def dropped_at(self, clinic: str) -> list[str]:
        """The senders of the duplicates that this clinic has dropped."""
        return [sender for sender, receiver in self.duplicates if receiver == clinic]


def join_traces(origin: str, traces: Mapping[str, Json]) -> FloodTrace:
    """Join one query's traces, which are given by the name of the clinic that recorded each."""
    steps = [(name, step) for name, trace in traces.items() for step in trace["passes"]]
    return FloodTrace(
        origin,
        tuple((name, child["name"]) for name, step in steps for child in step["children"]),
        tuple((step["parent"]["name"], name) for name, step in steps if step["parent"]),
        tuple((peer["name"], name) for name in traces for peer in traces[name]["duplicates"]),
    )


def read_flood(nodes: Sequence[NodeProcess], origin: NodeProcess, query_id: str) -> FloodTrace:
    """Ask each node for its trace of a query."""
    path = f"/v1/trails?query={query_id}"
    traces = {node.name: trace for node in nodes for trace in node.client().get(path)["trails"]}
    return join_traces(origin.name, traces)


def read_overlay(nodes: Sequence[NodeProcess]) -> Overlay:
    """Ask each node for its neighbours."""
    peers = {node.name: node.client().get("/v1/peers")["peers"] for node in nodes}
    return {
        name: sorted(peer["name"] for peer in peers[name] if peer["state"] == "linked")
        for name in peers
    }


def simulate_searches(overlay: Overlay, origin: str, count: int) -> list[tuple[int, int]]:
    """Simulate an origin's first searches; return the copies sent and the duplicates of each."""
    names = list(overlay)
    links = ((names.index(name), names.index(other)) for name in names for other in overlay[name])
    counter = MessageCounter()
    world = World(1, graph("live", len(names), links), observers=[counter])
    for _ in range(count):
        world.run(world.now + SECOND)
        world.finish(world.ask(names.index(origin)))
    world.run(world.now + SECOND)
    costs = (counter.of(query.query_id) for query in world.queries)
    return [(cost.flood["Ask"], cost.repeats) for cost in costs]
