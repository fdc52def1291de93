"""Simulations with random faults, checked against all rules; runs of many seeds.

A run has about a minute of queries and faults. The safety rules hold all the time. Then everything
is repaired and the liveness rules are checked, first while some members may still lie, then without
liars. The seed determines the whole run.
"""

import multiprocessing
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from itertools import islice
from typing import TypeVar

from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.simulation.conditions import BANDWIDTHS, Conditions
from meshpacs_sim.simulation.fake_archive import clinic
from meshpacs_sim.simulation.network import Latency
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification import healing, liveness
from meshpacs_sim.verification.byzantine_safety import safety
from meshpacs_sim.verification.random_faults import RandomFaults
from meshpacs_sim.verification.safety import Checker, Violation
from meshpacs_sim.verification.trace import Trace

T = TypeVar("T")

FIRST_QUERY_US: Micros = 20 * SECOND
"""When queries begin: after the first keepalive."""

REPAIR_US: Micros = 90 * SECOND
"""When all faults are repaired: after three keepalives."""

SETTLE_US: Micros = 130 * SECOND
"""Time from the repair until the liveness rules are checked: twice the longest pause between two
dials (60 s)."""

CLINIC_CONNECTIONS = Conditions(
    lines=(BANDWIDTHS["adsl"], BANDWIDTHS["mobile"], BANDWIDTHS["fibre"]), loss_ppm=2_000
)  # fmt: skip
"""Typical internet connections of clinics, which lose one segment in 500."""


@dataclass(slots=True)
class FaultRun:
    """Statistics of one run."""

    seed: int
    mesh: str
    queries: int = 0
    events: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    lying: int = 0
    """Members that still lied when the first liveness rule was checked."""
    outdated: int = 0
    """Members whose queries are refused after a rollback; see `liveness.outdated`."""
    peer_faults: int = 0
    """Links closed because a malicious member broke the protocol."""
    statuses: Counter[str] = field(default_factory=Counter)
    """Statuses of members in final reports."""
    digest: str = ""
    """Digest of the trace. It depends on the seed alone."""


class _PeerFaults(Observer):
    def __init__(self) -> None:
        self.count = 0

    def peer_fault(self, now: Micros, host: int, peer: int, what: str) -> None:  # noqa: ARG002
        self.count += 1


def run_with_faults(
    seed: int,
    *,
    checkers: Callable[[], list[Checker]] = safety,
    also: tuple[Observer, ...] = (),
    only: Sequence[str] = (),
    conditions: Conditions | None = None,
    pruning: bool = True,
) -> FaultRun:
    """Run one simulation with random faults, or with the kinds in `only`.

    By default there are no bandwidth limits. With limits, a liar's messages may fill its connection
    for minutes after everything is repaired, so that others do not hear from it, though no engine
    broke a rule. This happens at 128 kbit/s.

    Raises:
        Violation: a rule is broken.
    """
    draws = Draws(seed, b"night")
    graph = _graph(seed, draws)
    frozen_overlay = draws.below("overlay", 2) == 0
    trace = Trace(exact=False)
    peer_faults = _PeerFaults()
    world = World(
        seed,
        graph,
        latency=Latency(MILLISECOND, 60 * MILLISECOND, 10 * MILLISECOND),
        conditions=conditions,
        settings=Settings(frozen_overlay=frozen_overlay, pruning=pruning),
        archives=[clinic(seed, host, draws.below("studies", 40)) for host in range(graph.size)],
        observers=[trace, peer_faults, *checkers(), *also],
        relink_us=2 * SECOND if frozen_overlay else None,
    )
    result = FaultRun(seed, f"{graph.name} {'frozen' if frozen_overlay else 'own'} overlay")
    random_faults = RandomFaults(world, draws, only)
    world.run(FIRST_QUERY_US)
    world.at(world.now, random_faults.ask)
    world.at(world.now + 5 * SECOND, random_faults.cause_fault)
    world.run(REPAIR_US)
    random_faults.end()
    _check_liveness(world, random_faults, result)
    result.faults = random_faults.counts
    result.peer_faults = peer_faults.count
    result.queries = len(world.queries)
    result.events = world.events
    result.digest = trace.digest
    for query in world.queries:
        members = query.report.members if query.report else ()
        result.statuses.update(member.status.value for member in members)
    return result


def run_night(seed: int) -> FaultRun:
    """One seed of the campaign `nights`."""
    healing.check_healing(seed)
    return run_with_faults(seed)


def _check_liveness(world: World, random_faults: RandomFaults, result: FaultRun) -> None:
    world.run(world.now + SETTLE_US)
    result.outdated = len(liveness.outdated(world))
    if random_faults.lying:
        result.lying = len(random_faults.lying)
        liveness.honest_members_answer(world)
        random_faults.stop_lying()
        world.run(world.now + SETTLE_US)
    liveness.every_query_ends(world)
    liveness.everybody_answers(world)
    liveness.wrong_clocks_are_reported(world)
    world.run(world.now + world.settings.budget_most_us + 2 * SECOND)
    liveness.every_query_ends(world)
    world.end()


def _graph(seed: int, draws: Draws) -> Graph:
    size = 3 + draws.below("size", 16)
    match draws.below("shape", 5):
        case 0:
            return topologies.complete(min(size, 9))
        case 1:
            return topologies.regular(size + size % 2, 3 if size > 3 else 1 + size % 2, seed)
        case 2:
            return topologies.power_law(size, 2, seed)
        case 3:
            return topologies.grid(2 + size // 6, 3)
        case _:
            return topologies.ring(size)


# ---------------------------------------------------------------- many seeds

SEEDS_AHEAD = 4
"""Seeds submitted ahead for each process: few, so that a run ends soon after a violation."""


def run_seeds(function: Callable[[int], T], seeds: range, jobs: int) -> Iterator[T | str]:
    """Call a function for each seed, in `jobs` processes. Yields results or errors, in order."""
    if jobs == 1:
        yield from (_result_or_error(function, seed) for seed in seeds)
        return
    context = multiprocessing.get_context("spawn")
    pool = ProcessPoolExecutor(jobs, context)
    try:
        left = iter(seeds)
        first = islice(left, jobs * SEEDS_AHEAD)
        waiting = [pool.submit(_result_or_error, function, seed) for seed in first]
        while waiting:
            yield waiting.pop(0).result()
            waiting += [pool.submit(_result_or_error, function, seed) for seed in islice(left, 1)]
    finally:
        pool.shutdown(cancel_futures=True)


def _result_or_error(function: Callable[[int], T], seed: int) -> T | str:
    try:
        return function(seed)
    except Violation as violation:
        return str(violation)
    except Exception as error:  # noqa: BLE001 - an engine must not raise, so this is a finding too
        return f"{type(error).__name__}: {error}"
