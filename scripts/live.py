"""Compares the cost of queries in a real mesh with the simulator (PROTOCOL 4.7, 4.8).

    scripts/live                      20 processes, 6 neighbours each, 50 queries; 1 to 3 minutes
    scripts/live --nodes 6 --degree 3 --queries 5 --origins 2

The real mesh consists of processes on loopback, each with a small archive. Their neighbours are
fixed to a random regular graph. What they have sent and received is read from their counters
(`GET /v1/counters`). The simulator gets the same graph, archives, node IDs and queries. It must be
true that:

- the first query to everyone costs exactly 2E - (n - 1) Asks, and each origin's fifth n - 1; each
  Ask and Recall has one Got and one Closed; keepalives are counted separately;
- such a query matches at two members, whose rows cross one link each; the fifth ones cost the
  same messages in both, and bytes within 10 %;
- a query with a TTL is answered by exactly the members within it, for each limit, and each answer
  returns over as many links as its sender is hops away.

How far receipts travel, and how many Asks a flood with a TTL costs, depends on which copy of an Ask
arrives first. In the real mesh that is chance.

Exits with 1 at the first difference.

It also fails if a node waits for over a second on a busy host, because the origin then floods again
(PROTOCOL 5.9).
"""

import argparse
import contextlib
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from meshpacs.archive.archive import Archive
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.limits import MAX_TTL
from meshpacs.dataset.attributes import Level
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Ball, Everyone, Query, Row
from meshpacs_sim.graphs import graph as identities
from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.simulation.observers import MessageCounter
from meshpacs_sim.simulation.world import World
from testbed.images import Study, stock
from testbed.nodes import Broken, Json, NodeProcess, ending, found_and_join, script_folder

FLOOD = ("Ask", "Got", "Closed", "Receipts", "Part", "Recall", "Cancel")
"""Messages of queries. Keepalives and roster messages are counted separately."""

COMPARED = ("Ask", "Got", "Closed", "Part", "Recall")
"""Those whose number in a pruned flood depends neither on its tree nor on the load of the host."""

HOLDERS = (0, 1)
"""The nodes whose studies a query to everyone matches."""

BYTES_DIFFER = 0.1

SETTLED = 4
"""Queries of one origin after which no duplicates are left. The first prunes nearly all."""


class NotEqual(Exception):
    """The real mesh or the simulator does not do what it must. The message says what differs."""


def require(condition: object, failure: str) -> None:
    """Raise NotEqual if the condition is false."""
    if not condition:
        raise NotEqual(failure)


@dataclass(frozen=True)
class PlannedQuery:
    """The node that asks, and the hop limit."""

    origin: int
    ttl: int
    """0 for everyone."""
    number: int = 0
    """How many queries to everyone this origin has sent before."""

    @property
    def keys(self) -> tuple[str, ...]:
        """With a TTL they match every study."""
        uids = () if self.ttl else (Study(number).uid for number in HOLDERS)
        return "PatientName=", "StudyInstanceUID=" + "\\".join(uids)


@dataclass(frozen=True)
class Outcome:
    """The cost of one query, and the members that have answered it."""

    counts: dict[str, int]
    bytes: dict[str, int]
    answered: tuple[int, ...]
    hops: int
    """Sum over the members that answered."""
    took_ms: float


def compare(
    graph: Graph, planned: Sequence[PlannedQuery], live: list[Outcome], simulated: list[Outcome]
) -> None:
    """Compare all costs, and print them."""
    for name, outcomes in (("live", live), ("simulated", simulated)):
        for plan, outcome in zip(planned, outcomes, strict=True):
            _check_formulas(graph, plan, outcome, f"{plan}, {name}: {outcome.counts}")
    whole = [at for at, plan in enumerate(planned) if not plan.ttl]
    pruned = [at for at in whole if planned[at].number >= SETTLED]
    for at in pruned:
        ours, theirs = ({n: each[at].counts[n] for n in COMPARED} for each in (live, simulated))
        require(ours == theirs, f"{planned[at]}: live {ours}, simulated {theirs}")
    sizes = [sum(sum(each[at].bytes.values()) for at in pruned) for each in (live, simulated)]
    require(
        abs(sizes[0] - sizes[1]) <= BYTES_DIFFER * sizes[1],
        f"bytes of the pruned floods: live {sizes[0]}, simulated {sizes[1]}",
    )
    full = identities.everyone(graph).asks
    first = [each[0].counts["Ask"] for each in (live, simulated) if whole]
    require(set(first) <= {full}, f"the first flood: {first} Asks, not {full}")
    print(f"A full flood: {full} Asks.")
    later = [sum(live[at].counts.values()) for at in whole[1:]]
    print(f"{len(later)} later ones: {sum(later) / max(len(later), 1):.0f} messages on average.")
    if count := len(pruned):
        print(f"{count} settled floods: {graph.size - 1} Asks each, the messages of the simulator,")
        print(f"  and {sizes[0] // count} bytes on average ({sizes[1] // count} simulated).")
    floods = len(planned) - len(whole)
    print(
        f"{floods} floods with a TTL: exactly the members within it answered, live and simulated."
    )


def _check_formulas(graph: Graph, plan: PlannedQuery, outcome: Outcome, about: str) -> None:
    expected = identities.within_ttl(graph, plan.origin, plan.ttl or graph.size)
    counts = outcome.counts
    require(outcome.answered == expected, f"{about}: {outcome.answered}, not {expected}")
    asked = counts["Ask"] + counts["Recall"]
    require(counts["Closed"] == counts["Got"] == asked, f"{about}: not all closed")
    require(not counts["Cancel"], f"{about}: cancelled")
    if plan.ttl:
        least = identities.flood_asks_at_least(graph, plan.origin, plan.ttl)
        require(counts["Ask"] >= least, f"{about}: at least {least} were needed")
        require(counts["Part"] == outcome.hops, f"{about}: {outcome.hops} hops")
        require(not counts["Recall"], f"{about}: recalled")
    else:
        tree, full = graph.size - 1, identities.everyone(graph).asks
        least, most = tree, tree if plan.number >= SETTLED else full
        require(least <= counts["Ask"] <= most, f"{about}: {least} to {most} were expected")
        holders = len(set(HOLDERS) - {plan.origin})
        require(counts["Recall"] <= counts["Part"] == holders, f"{about}: {holders} holders")


# ---------------------------------------------------------------- processes


UNKNOWN = NodeId(b"")

LIMIT_S = 30.0
"""For what should take milliseconds."""


@dataclass
class GraphNode(NodeProcess):
    """A process with its place in the graph."""

    number: int = 0
    node_id: NodeId = UNKNOWN


@contextlib.contextmanager
def mesh(folder: Path, graph: Graph) -> Iterator[list[GraphNode]]:
    """Start all nodes, each with one study and its neighbours of the graph."""
    nodes = [GraphNode(f"Clinic {n}", folder / f"{n:02}", number=n) for n in range(graph.size)]
    with ending(nodes):
        found_and_join(nodes, "Frozen")
        for peer in nodes[0].client().get("/v1/peers")["peers"]:
            nodes[int(peer["name"].split()[1])].node_id = NodeId(bytes.fromhex(peer["node"]))
        nodes[0].node_id = NodeId(bytes.fromhex(nodes[0].client().get("/v1/status")["node"]))
        nodes[0].end()
        for node in nodes:
            stock(node.archive, node.number, 1, 1)
            neighbours = (nodes[n].node_id.hex() for n in graph.neighbours[node.number])
            node.start(*(word for each in neighbours for word in ("--only-neighbour", each)))
        with ThreadPoolExecutor(len(nodes)) as pool:
            list(pool.map(NodeProcess.wait_ready, nodes))
        yield nodes


def wait_linked(nodes: Sequence[GraphNode], graph: Graph) -> None:
    """Wait until all nodes have exactly their neighbours, and the same roster."""
    until = time.monotonic() + LIMIT_S + 2 * len(nodes)
    last: Snapshot | None = None
    failure = ""
    while time.monotonic() < until:
        failure = ""
        heads = set()
        for node in nodes:
            peers = node.client().get("/v1/peers")["peers"]
            linked = {peer["node"] for peer in peers if peer["state"] == "linked"}
            expected = {nodes[n].node_id.hex() for n in graph.neighbours[node.number]}
            if linked != expected:
                failure = f"node {node.number} is linked with {len(linked)}, not {len(expected)}"
            heads.add(node.client().get("/v1/status")["roster"]["head"])
        if len(heads) > 1:
            failure = f"{len(heads)} different rosters are known"
        seen = snapshot(nodes)
        # No roster message was sent since the last time, so every link accepts queries.
        if not failure and last is not None and seen.roster == last.roster:
            return
        last = seen
    raise NotEqual(failure or "the nodes still send roster messages")


# ---------------------------------------------------------------- counts


@dataclass(frozen=True)
class Snapshot:
    """Sums of the counters of all nodes."""

    sent: Counter[str]
    """Messages by type, over control links and direct links."""
    received: Counter[str]
    bytes_sent: Counter[str]

    @property
    def roster(self) -> tuple[int, ...]:
        """Number of messages about the roster."""
        return tuple(self.sent[name] for name in ("Heads", "Digests", "RosterNews"))

    def since(self, before: "Snapshot") -> "Snapshot":
        """The difference to an earlier one."""
        return Snapshot(
            _less(self.sent, before.sent),
            _less(self.received, before.received),
            _less(self.bytes_sent, before.bytes_sent),
        )

    @property
    def complete(self) -> bool:
        """Whether all messages have arrived, and each Ask has its Closed.

        A node closes an Ask after those that it has forwarded, so nothing can follow.
        """
        asked = self.sent["Ask"] + self.sent["Recall"]
        return (
            all(self.sent[name] == self.received[name] for name in FLOOD)
            and self.sent["Closed"] == self.sent["Got"] == asked
        )


def _less(one: Counter[str], other: Counter[str]) -> Counter[str]:
    return Counter({name: one[name] - other[name] for name in one if one[name] != other[name]})


def snapshot(nodes: Sequence[GraphNode]) -> Snapshot:
    """Read the counters of all nodes."""
    total = Snapshot(Counter(), Counter(), Counter())
    for node in nodes:
        for line in node.client().get("/v1/counters")["counters"]:
            name = line["message"]
            if line["purpose"] not in ("control", "direct"):
                continue
            total.sent[name] += line["messages_out"]
            total.received[name] += line["messages_in"]
            total.bytes_sent[name] += line["bytes_out"]
    return total


def wait_complete(nodes: Sequence[GraphNode], before: Snapshot) -> Snapshot:
    """Wait until the flood since `before` has ended."""
    until = time.monotonic() + LIMIT_S
    last = snapshot(nodes)
    while time.monotonic() < until:
        seen = snapshot(nodes)
        # The nodes are read one after another, so only two equal results are from one moment.
        flood = [(seen.sent[name], seen.received[name]) for name in FLOOD]
        same = flood == [(last.sent[name], last.received[name]) for name in FLOOD]
        if same and seen.since(before).complete:
            return seen
        last = seen
    raise NotEqual(f"a flood has not ended: {dict(last.since(before).sent)}")


# ---------------------------------------------------------------- queries


def ask_live(nodes: Sequence[GraphNode], planned: Sequence[PlannedQuery]) -> list[Outcome]:
    """Send one query after another, and measure the cost of each."""
    index = {node.node_id.hex(): node.number for node in nodes}
    outcomes = []
    before = wait_complete(nodes, snapshot(nodes))
    for plan in planned:
        body: Json = {"keys": plan.keys} | ({"ball": plan.ttl} if plan.ttl else {"scope": "mesh"})
        *_, found = nodes[plan.origin].client().lines("/v1/find", body, answer_s=LIMIT_S)
        after = wait_complete(nodes, before)
        cost = after.since(before)
        members = found["report"]["members"]
        answered = [member for member in members if member["status"] == "answered"]
        outcomes.append(
            Outcome(
                counts={name: cost.sent[name] for name in FLOOD},
                bytes={name: cost.bytes_sent[name] for name in FLOOD},
                answered=tuple(sorted(index[member["node"]] for member in answered)),
                hops=sum(member["hops"] for member in answered),
                took_ms=found["report"]["took_us"] / 1000,
            )
        )
        before = after
    return outcomes


class SimulatedArchive:
    """A node's archive, with the interface that the simulator needs."""

    def __init__(self, archive: Archive) -> None:
        self._archive = archive

    def search(self, query: Query) -> tuple[tuple[Row, ...], bool]:
        """Search the archive."""
        found = self._archive.search(query)
        return found.rows, found.truncated


def ask_simulator(
    nodes: Sequence[GraphNode], planned: Sequence[PlannedQuery], graph: Graph, seed: int
) -> list[Outcome]:
    """Send the same queries in the simulator. The processes must have ended."""
    index = {node.node_id: node.number for node in nodes}
    outcomes = []
    with contextlib.ExitStack() as stack:
        archives = [Archive.open(node.home / "archive") for node in nodes]
        for archive in archives:
            stack.callback(archive.close)
        measures = MessageCounter(sizes=True)
        world = World(
            seed,
            graph,
            archives=[SimulatedArchive(archive) for archive in archives],
            names=[node.node_id for node in nodes],
            observers=[measures],
        )
        world.run(SECOND)
        for plan in planned:
            before = measures.bytes.copy()
            scope = Ball(plan.ttl) if plan.ttl else Everyone()
            asking = world.ask(plan.origin, parse_query(plan.keys, Level.STUDY), scope)
            world.finish(asking)
            world.run(world.now + SECOND)
            require(asking.report is not None, f"The simulator has no final for {plan}")
            assert asking.report is not None
            cost = measures.of(asking.query_id)
            answered = [m for m in asking.report.members if m.status.value == "answered"]
            outcomes.append(
                Outcome(
                    counts={name: cost.flood[name] + cost.recall[name] for name in FLOOD},
                    bytes={name: measures.bytes[name] - before[name] for name in FLOOD},
                    answered=tuple(sorted(index[m.node] for m in answered)),
                    hops=sum(m.hops for m in answered),
                    took_ms=asking.took_us / 1000,
                )
            )
    return outcomes


# ---------------------------------------------------------------- the script


def run(folder: Path, options: argparse.Namespace) -> None:
    """Measure both meshes, and compare them."""
    graph = topologies.regular(options.nodes, options.degree, options.seed)
    draw = random.Random(options.seed)
    diameter = max(hop or 0 for origin in range(graph.size) for hop in graph.distances(origin))
    numbers = range(graph.size)
    askers = draw.sample(numbers, graph.size)
    count = min(options.queries, graph.size * (SETTLED + 1))
    planned = [PlannedQuery(askers[n // (SETTLED + 1)], 0, n % (SETTLED + 1)) for n in range(count)]
    for ttl in range(1, MAX_TTL + 1):
        # Beyond the diameter, each query reaches everyone.
        origins = options.origins if ttl <= diameter + 1 else 1
        picked = draw.sample(numbers, min(origins, graph.size))
        planned += [PlannedQuery(origin, ttl) for origin in picked]
    print(f"seed {options.seed}: {graph.name}, {len(graph.edges)} links, diameter {diameter}")
    began = time.monotonic()
    with mesh(folder, graph) as nodes:
        wait_linked(nodes, graph)
        print(f"{graph.size} processes are up and linked after {time.monotonic() - began:.0f} s")
        start = snapshot(nodes)
        live = ask_live(nodes, planned)
        total = snapshot(nodes).since(start)
    took = sorted(outcome.took_ms for outcome in live[:count])
    print(f"{len(planned)} queries; to everyone p50 {took[len(took) // 2]:.0f} ms")
    compare(graph, planned, live, ask_simulator(nodes, planned, graph, options.seed))
    for name in FLOOD:
        counted = sum(outcome.counts[name] for outcome in live)
        require(
            total.sent[name] == counted, f"{name}: {total.sent[name]} in all, {counted} by query"
        )
    others = {n: total.sent[n] for n in sorted(total.sent) if n not in FLOOD and total.sent[n]}
    print(f"counted separately: {others}")
    print(f"seed {options.seed}: live equals simulated, in {time.monotonic() - began:.0f} s")


def main() -> int:
    """Read the options and run."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--nodes", type=int, default=20)
    parser.add_argument("--degree", type=int, default=6)
    parser.add_argument("--queries", type=int, default=50, help="to everyone")
    parser.add_argument("--origins", type=int, default=20, help="of the floods with each small TTL")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="leave homes and logs there")
    options = parser.parse_args()
    try:
        with script_folder("live", keep=options.keep) as folder:
            run(folder, options)
    except (NotEqual, Broken) as failure:
        print(f"seed {options.seed}: not as it should be: {failure}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
