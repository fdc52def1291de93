"""Random queries and random faults that are repaired after a while.

Each run draws which kinds of faults it has (swarm testing, Groce et al. 2012). With all kinds at
once, some would hide the effects of others.
"""

from collections import Counter
from collections.abc import Callable, Sequence

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import MILLISECOND, SECOND
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.query.query import Ball, Everyone
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.byzantine import Flooder, LyingMember
from meshpacs_sim.simulation.fake_archive import by_name, every_study
from meshpacs_sim.simulation.world import World

PATTERNS = ("*", "*a*", "Bodel^*", "Nobody^*")

FAULTS = (
    "crash", "dark", "freeze", "partition", "snap", "half_open", "clog", "slow", "slow_disk",
    "broken_disk", "stuck_disk", "clock", "roll_back", "liar", "flood",
    "lose_disk",
)  # fmt: skip
"""Kinds of faults, named as in the columns of `nights --table`.

`dark` is a power cut, `snap` a broken link, `clog` a blocked one. Changing the order would change
the run that each seed gives.
"""

FLOOD_QUERIES = 110
"""Queries of one flood. Members tolerate 80 at once (four times a burst of 20)."""

MAX_FLOODS = 1
"""Maximum floods in one run. Each causes as many messages as the rest of the run."""

LIARS_ONE_IN = 4
"""At most one member in this many lies at the same time."""

Repair = Callable[[], None]


class RandomFaults:
    """Sends queries and causes faults in a simulation until `end`."""

    def __init__(self, world: World, draws: Draws, only: Sequence[str] = ()) -> None:
        """Prepare the faults. `only` names their kinds; by default the kinds are drawn."""
        self._world = world
        self._draws = draws
        self._size = world.graph.size
        drawn = [name for name in FAULTS if draws.below("kind", 3)]
        if draws.below("floods", 2) and "flood" in drawn:
            drawn.remove("flood")
        self.kinds = list(only) or drawn or ["crash"]
        self.counts = Counter[str]()
        """Number of faults of each kind."""
        self._repairs: dict[int, Repair] = {}
        """How to repair each present fault."""
        self._lies: dict[int, None] = {}
        """The present faults that are lying members."""
        self.lying: list[Repair] = []
        """After `end`: how to stop each member that still lies."""
        self._number = 0
        self._ended = False
        self._causes: dict[str, Callable[[], Repair | None]] = {
            "crash": lambda: self._crash(power_cut=False),
            "dark": lambda: self._crash(power_cut=True),
            "freeze": self._freeze,
            "partition": self._partition,
            "snap": self._break_link,
            "half_open": self._half_open,
            "clog": self._block,
            "slow": self._slow,
            "slow_disk": self._slow_disk,
            "broken_disk": lambda: self._damage_disk(faults.break_disk),
            "stuck_disk": lambda: self._damage_disk(faults.stick_disk),
            "clock": self._set_clock,
            "roll_back": self._roll_back,
            "liar": self._lie,
            "flood": self._flood,
            "lose_disk": self._lose_disk,
        }
        """Functions that cause a fault and return its repair, or None if it is not possible now."""

    def ask(self) -> None:
        """Send a query from a random node, if it is running, and schedule the next."""
        if self._ended:
            return
        origin = self._draws.below("origin", self._size)
        world = self._world
        if world.hosts[origin].running:
            pattern = PATTERNS[self._draws.below("pattern", len(PATTERNS))]
            has_ttl = self._draws.below("ball", 4) == 0
            scope = Ball(1 + self._draws.below("ttl", 5)) if has_ttl else Everyone()
            try:
                query = world.ask(
                    origin,
                    every_study() if pattern == "*" else by_name(pattern),
                    scope,
                    budget_us=(1 + self._draws.below("budget", 15)) * SECOND,
                )
            except Unavailable:
                pass  # over the node's rate limit
            else:
                if self._draws.below("cancel", 10) == 0:
                    when = world.now + self._draws.below("cancel when", SECOND)
                    world.at(when, lambda: faults.cancel(world, query))
        world.at(world.now + 1 + self._draws.below("pause", 3 * SECOND), self.ask)

    def cause_fault(self) -> None:
        """Cause a random fault, and schedule its repair and the next fault."""
        if self._ended:
            return
        if self._draws.below("back up", 3) == 0:
            faults.back_up(self._world, self._host())
        kind = self.kinds[self._draws.below("fault", len(self.kinds))]
        repair = self._causes[kind]()
        if repair is not None:
            self.counts[kind] += 1
            self._number += 1
            number = self._number
            self._repairs[self._number] = repair
            if kind == "liar":
                self._lies[number] = None
            duration_us = SECOND + self._draws.below("lasts", 25 * SECOND)
            # A liar needs more time, because it needs messages to change.
            duration_us *= 3 if kind == "liar" else 1
            self._world.at(self._world.now + duration_us, lambda: self._repair(number))
        self._world.at(self._world.now + self._draws.below("calm", 6 * SECOND), self.cause_fault)

    def _repair(self, number: int) -> None:
        repair = self._repairs.pop(number, None)
        if repair is not None:
            repair()

    def end(self) -> None:
        """Repair all faults and cause no more. Members that lie continue to do so."""
        self._ended = True
        for number in [number for number in self._repairs if number not in self._lies]:
            self._repair(number)
        self.lying = list(self._repairs.values())
        self._repairs = {}
        self._world.notify("fault", "all are repaired")

    def stop_lying(self) -> None:
        """Make all lying members stop lying."""
        for stop in self.lying:
            stop()

    def _host(self) -> int:
        return self._draws.below("host", self._size)

    def _link(self) -> tuple[int, int] | None:
        """One direction of a random link, if the chosen host has any."""
        host = self._world.hosts[self._host()]
        peers = sorted(host.links)
        return (host.index, peers[self._draws.below("peer", len(peers))]) if peers else None

    # ------------------------------------------------------------ nodes

    def _crash(self, *, power_cut: bool) -> Repair | None:
        world = self._world
        host = self._host()
        if world.hosts[host].engine is None:
            return None
        faults.crash(world, host, power_cut=power_cut)
        return lambda: self._restart(host)

    def _restart(self, host: int) -> None:
        """Start a node, unless the repair of another crash has already started it."""
        if self._world.hosts[host].engine is None:
            faults.restart(self._world, host)

    def _roll_back(self) -> Repair | None:
        world = self._world
        host = self._host()
        if world.hosts[host].engine is None or world.hosts[host].backup is None:
            return None
        faults.crash(world, host)
        faults.roll_back(world, host)
        return lambda: self._restart(host)

    def _lose_disk(self) -> Repair | None:
        world = self._world
        host = self._host()
        if world.hosts[host].engine is None:
            return None
        faults.crash(world, host)
        faults.lose_disk(world, host)
        return lambda: self._restart(host)

    def _freeze(self) -> Repair | None:
        world = self._world
        host = self._host()
        if not world.hosts[host].running:
            return None
        faults.freeze(world, host)
        # Until then it may have crashed and started again.
        return lambda: faults.thaw(world, host) if world.hosts[host].frozen else None

    def _lie(self) -> Repair | None:
        world = self._world
        host = self._host()
        lying = sum(host.message_filter is not None for host in world.hosts)
        if world.hosts[host].message_filter is not None or lying > self._size // LIARS_ONE_IN:
            return None
        faults.start_lying(world, host, LyingMember(world, host, self._number))
        return lambda: faults.stop_lying(world, host)

    def _flood(self) -> Repair | None:
        world = self._world
        host = self._host()
        if not world.hosts[host].running or self.counts["flood"] >= MAX_FLOODS:
            return None
        faults.flood(world, host, Flooder(world, host), FLOOD_QUERIES)

        def restart() -> None:
            # Others refuse its engine's own queries until then: their counters are lower.
            if world.hosts[host].engine is not None:
                faults.crash(world, host)
            faults.restart(world, host)

        return restart

    # ------------------------------------------------------------ links

    def _partition(self) -> Repair | None:
        world = self._world
        if any(world.network.groups):
            return None
        faults.partition(world, [self._draws.below("side", 2) for _ in range(self._size)])
        return lambda: faults.end_partition(world)

    def _break_link(self) -> Repair | None:
        link = self._link()
        if link is None:
            return None
        faults.break_link(self._world, *link)
        return lambda: None

    def _half_open(self) -> Repair | None:
        link = self._link()
        world = self._world
        if link is None:
            return None
        src, dst = link
        serial = world.hosts[src].links[dst]
        faults.half_open(world, src, dst)

        def time_out() -> None:
            # TCP gives up in the end. By then the nodes may have replaced the link.
            if serial in (world.hosts[src].links.get(dst), world.hosts[dst].links.get(src)):
                faults.break_link(world, src, dst)

        return time_out

    def _block(self) -> Repair | None:
        link = self._link()
        world = self._world
        if link is None:
            return None
        faults.block(world, *link)
        return lambda: faults.unblock(world, *link)

    def _slow(self) -> Repair | None:
        link = self._link()
        world = self._world
        if link is None:
            return None
        faults.slow(world, *link, MILLISECOND << self._draws.below("pace", 9))
        return lambda: faults.slow(world, *link, 0)

    # ------------------------------------------------------------ disks and clocks

    def _slow_disk(self) -> Repair:
        world = self._world
        host = self._host()
        faults.slow_disk(world, host, self._draws.below("delay", 8 * SECOND))
        return lambda: faults.slow_disk(world, host, 2 * MILLISECOND)

    def _damage_disk(self, damage: Callable[[World, int], None]) -> Repair:
        world = self._world
        host = self._host()
        damage(world, host)
        return lambda: faults.repair_disk(world, host)

    def _set_clock(self) -> Repair:
        """Set a clock wrong by up to twice the tolerance, so that half of them are refused."""
        world = self._world
        host = self._host()
        offset_us = (self._draws.below("offset", 1200) - 600) * world.settings.skew_us // 300
        faults.set_clock(world, host, offset_us)
        return lambda: faults.set_clock(world, host, 0)
