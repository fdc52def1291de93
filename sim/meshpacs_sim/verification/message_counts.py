"""Checks that floods send exactly as many messages as PROTOCOL 4.7 computes from the graph."""

from dataclasses import dataclass

from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.query.query import Ball, Everyone, Status
from meshpacs_sim.graphs import graph as identities
from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.network import UNIT, Latency
from meshpacs_sim.simulation.observers import MessageCounter, QueryCost
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.byzantine_safety import safety
from meshpacs_sim.verification.safety import Violation

LONGEST_US: Micros = 30 * SECOND
"""The longest budget of a query (PROTOCOL 4.4). Long rings and large grids need it."""

QUIET_US: Micros = 2 * SECOND
"""Time from a final until the last Closed of its flood has arrived: 30 links of 60 ms."""

WIDEST_TTL = 6
"""Highest TTL of the floods. Larger ones reach nearly all nodes."""


@dataclass(slots=True)
class FloodRun:
    """Statistics of one checked graph."""

    graph: Graph
    queries: int = 0
    asks: int = 0
    events: int = 0
    slowest_us: Micros = 0
    """Duration of the query to everyone."""


def random_graph(seed: int) -> Graph:
    """A graph of 4 to 200 nodes. Five seeds in a row give all five kinds.

    Half of them have at most 40 nodes: these are fast and have most special cases.
    """
    draws = Draws(seed, b"campaign shape")
    size = 4 + draws.below("size", 37 if seed // 5 % 2 else 197)
    match seed % 5:
        case 0:
            degree = 3 + draws.below("degree", 6)
            even = size + (size * degree) % 2
            return topologies.regular(max(even, degree + 2 - degree % 2), degree, seed)
        case 1:
            return topologies.random(size, 2.5 + draws.below("degree", 8), seed)
        case 2:
            width = 2 + draws.below("width", 13)
            return topologies.grid(width, max(2, min(size // width, 14)))
        case 3:
            return topologies.power_law(size, 1 + draws.below("links", 3), seed)
        case _:
            return topologies.ring(3 + draws.below("ring", 60))


def random_latency(seed: int) -> Latency:
    """Latencies from those within a building to those across a continent."""
    draws = Draws(seed, b"campaign weather")
    low = 200 + draws.below("low", 20 * MILLISECOND)
    return Latency(low, low + draws.below("spread", 40 * MILLISECOND), draws.below("jitter", 5000))


def ttls(seed: int) -> range:
    """TTLs of the floods on one graph: odd on some graphs, even on others."""
    return range(1 + seed // 10 % 2, WIDEST_TTL + 1, 2)


def check_message_counts(seed: int) -> FloodRun:
    """Check one random graph, with random latencies and with equal ones.

    Raises:
        Violation: a flood sent other messages, or reached other nodes, than the graph implies.
    """
    result = check_random_latencies(seed)
    check_equal_latencies(seed)
    return result


def check_random_latencies(seed: int) -> FloodRun:
    """Check a query to everyone, and several with a TTL, with random latencies."""
    counter = MessageCounter()
    graph = random_graph(seed)
    world = World(seed, graph, latency=random_latency(seed), observers=[counter, *safety()])
    world.run(SECOND)
    draws = Draws(seed, b"campaign origin")
    query, cost = _flood(world, counter, draws.below("origin", graph.size), 0)
    _check_everyone(world, cost)
    result = FloodRun(graph, 1, cost.flood["Ask"], slowest_us=query.took_us)
    for ttl in ttls(seed):
        query, cost = _flood(world, counter, draws.below("origin", graph.size), ttl)
        _check_ttl(world, query, cost, ttl)
        result.queries += 1
        result.asks += cost.flood["Ask"]
    world.run(world.now + LONGEST_US + 2 * SECOND)
    world.end()
    result.events = world.events
    return result


def check_equal_latencies(seed: int) -> None:
    """Check that floods with a TTL send the fewest possible Asks if all latencies are equal."""
    counter = MessageCounter()
    graph = random_graph(seed)
    world = World(seed, graph, latency=UNIT, observers=[counter, *safety()])
    world.run(SECOND)
    origin = Draws(seed, b"campaign origin").below("unit", graph.size)
    for ttl in ttls(seed):
        _, cost = _flood(world, counter, origin, ttl)
        least = identities.flood_asks_at_least(graph, origin, ttl)
        _equal(world, f"Asks of a flood with TTL {ttl}", cost.flood["Ask"], least)


def _flood(
    world: World, counter: MessageCounter, origin: int, ttl: int
) -> tuple[SimulatedQuery, QueryCost]:
    """Run a query to everyone, or with a TTL, until its last message has arrived."""
    query = world.ask(origin, scope=Ball(ttl) if ttl else Everyone(), budget_us=LONGEST_US)
    world.finish(query)
    world.run(world.now + QUIET_US)
    return query, counter.of(query.query_id)


def _check_everyone(world: World, cost: QueryCost) -> None:
    expected = identities.everyone(world.graph)
    _equal(world, "Asks", cost.flood["Ask"], expected.asks)
    _equal(world, "repeats", cost.repeats, expected.repeats)
    _equal(world, "Got", cost.flood["Got"], expected.asks)
    _equal(world, "Closed", cost.flood["Closed"], expected.closeds)
    _equal(world, "recalls", sum(cost.recall.values()), 0)
    _equal(world, "evaluations", sorted(cost.evaluated), list(range(world.graph.size)))


def _check_ttl(world: World, query: SimulatedQuery, cost: QueryCost, ttl: int) -> None:
    in_reach = list(identities.within_ttl(world.graph, query.origin, ttl))
    _equal(world, f"hosts asked by a flood with TTL {ttl}", sorted(cost.evaluated), in_reach)
    members = query.report.members if query.report else ()
    answered = sorted(world.index[m.node] for m in members if m.status is Status.ANSWERED)
    _equal(world, f"members answered in a flood with TTL {ttl}", answered, in_reach)
    asks = cost.flood["Ask"]
    least = identities.flood_asks_at_least(world.graph, query.origin, ttl)
    if asks < least:
        raise Violation("Identities", world, f"a flood with TTL {ttl} has {asks} Asks, not {least}")
    _equal(world, "Closed", cost.flood["Closed"], asks)
    _equal(world, "recalls", sum(cost.recall.values()), 0)


def _equal(world: World, what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Violation("Identities", world, f"{what}: {actual} instead of {expected}")
