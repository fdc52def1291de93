"""Power cuts that hit most nodes of a large mesh: how soon the others are connected again."""

from collections.abc import Sequence
from dataclasses import dataclass

from meshpacs.common.ids import SECOND, Micros
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.graphs.graph import graph
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.conditions import Conditions
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.safety import Violation

CUT_US: Micros = 60 * SECOND
"""When the power fails: after two keepalives."""

LIMIT_US: Micros = 45 * SECOND
"""Time after the power cut within which all survivors must be connected."""

CALM_US: Micros = 10 * SECOND
"""How long the survivors must then stay connected."""


@dataclass(frozen=True, slots=True)
class Outage:
    """Which part of a mesh loses its power."""

    off_percent: int
    reachable_percent: int = 100
    """Percentage of the members that others can dial."""
    nodes: int = 500


OUTAGES = (Outage(80), Outage(95), Outage(80, 40), Outage(95, 40), Outage(80, 10))


@dataclass(frozen=True, slots=True)
class Healing:
    """How a mesh has recovered."""

    outage: Outage
    connected: float
    """Share of the survivors in the largest connected part right after the power cut."""
    healed_s: int
    """Seconds until all were connected."""
    dials: float
    """Dials of each survivor until then."""


def check_outages(seed: int) -> list[Healing]:
    """Simulate each of `OUTAGES`.

    Raises:
        Violation: not all survivors are connected in time.
    """
    return [cut_power(seed, outage) for outage in OUTAGES]


def cut_power(seed: int, outage: Outage) -> Healing:
    """Let a mesh connect itself, cut the power of some nodes, and wait for the others.

    Raises:
        Violation: not all survivors are connected in time.
    """
    draws = Draws(seed, b"power cut")
    links = Conditions(reachable_percent=outage.reachable_percent)
    dial_only = links.dial_only(seed, outage.nodes)
    unlinked = graph(f"unlinked({outage.nodes})", outage.nodes, ())
    world = World(seed, unlinked, settings=Settings(), dial_only=dial_only)
    world.run(CUT_US)
    survivors = list(range(outage.nodes))
    for _ in range(outage.nodes * outage.off_percent // 100):
        host = survivors.pop(draws.below("off", len(survivors)))
        faults.crash(world, host, power_cut=True)
    connected = largest_part(world, survivors) / len(survivors)
    dials = world.connections.dials
    healed_us = world.now
    while world.now < healed_us + CALM_US:
        world.run(world.now + SECOND)
        if largest_part(world, survivors) < len(survivors):
            healed_us = world.now + SECOND
        if healed_us > CUT_US + LIMIT_US:
            what = f"after {LIMIT_US // SECOND} s, {outage}"
            raise Violation("SurvivorsAreConnected", world, what)
    made = (world.connections.dials - dials) / len(survivors)
    return Healing(outage, connected, (healed_us - CUT_US) // SECOND, made)


def largest_part(world: World, hosts: Sequence[int]) -> int:
    """The size of the largest component of these hosts that control links connect."""
    left = dict.fromkeys(hosts)
    largest = 0
    while left:
        reached = [left.popitem()[0]]
        for host in reached:
            for peer in world.hosts[host].links:
                if peer in left and world.connections.is_linked(host, peer):
                    del left[peer]
                    reached.append(peer)
        largest = max(largest, len(reached))
    return largest
