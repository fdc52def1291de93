"""Liveness rules: what must hold once all faults are repaired.

Each rule raises `Violation` if it is broken.
"""

from collections.abc import Sequence

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.query.query import Status
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.safety import Violation

LIVENESS = ("EveryQueryEnds", "EverybodyAnswers", "HonestMembersAnswer", "WrongClocksAreReported")
"""Names of the rules in `Violation`."""

SLACK_US: Micros = 100 * MILLISECOND
"""How long after its deadline a query may end. Simulated timers are exact, so this matters only if
the origin was frozen at the deadline."""

ORIGINS = 4
"""Number of hosts that send queries in a check. More would take too long."""

WRONG_CLOCK_US: Micros = 27 * 3600 * SECOND
"""More than the 26 hours that clocks may differ (PROTOCOL 4.5)."""


def every_query_ends(world: World) -> None:
    """Every query has its final report in time, unless its origin crashed.

    Queries of frozen origins may end late, but must end once the origin runs again.
    """
    for query in world.queries:
        if query.lost:
            continue
        if query.report is None:
            if world.now > query.deadline and world.hosts[query.origin].running:
                raise Violation("EveryQueryEnds", world, f"{query.origin} waits for its final")
        elif query.finished_at > query.deadline + SLACK_US and not query.frozen:
            late = query.finished_at - query.deadline
            raise Violation("EveryQueryEnds", world, f"{query.origin} had it {late} us late")


def everybody_answers(
    world: World, *, origins: Sequence[int] | None = None, patience_us: Micros = 120 * SECOND
) -> list[SimulatedQuery]:
    """All members answer a query before its deadline. Returns the queries.

    Each origin repeats its query for up to `patience_us`, because it may take a query or a
    keepalive until the others know that a member is back.
    """
    queries: list[SimulatedQuery] = []
    for origin in _some(world, _accepted_hosts(world)) if origins is None else origins:
        give_up = world.now + patience_us
        while True:
            query = _ask_when_allowed(world, origin)
            world.finish(query)
            queries.append(query)
            missing = [f"{index} {status}" for index, status in _missing(world, query).items()]
            if query.report and not missing and query.finished_at < query.deadline:
                break
            if world.now >= give_up:
                what = f"{origin} still misses {', '.join(missing) or 'its final'}"
                raise Violation("EverybodyAnswers", world, what)
            world.run(world.now + 5 * SECOND)
    return queries


def honest_members_answer(world: World) -> None:
    """All honest members answer, even while others lie.

    The origin queries members directly if a liar hides them. That includes members that were
    silent before the query, but only from the second query on (PROTOCOL 5.3).
    """
    honest = [i for i in _accepted_hosts(world) if world.hosts[i].message_filter is None]
    for origin in _some(world, honest):
        silent = _missing_honest(world, origin)
        missing = _missing_honest(world, origin) if silent else {}
        if missing or any(status != Status.UNREACHABLE.value for status in silent.values()):
            lying = [host.index for host in world.hosts if host.message_filter is not None]
            what = f"{origin} misses {missing or list(silent.values())} while {lying} lie"
            raise Violation("HonestMembersAnswer", world, what)


def _missing_honest(world: World, origin: int) -> dict[int, str]:
    """Send a query. Returns the honest members that have not answered, with their status."""
    query = _ask_when_allowed(world, origin)
    world.finish(query)
    if not query.report or query.finished_at > query.deadline:
        raise Violation("HonestMembersAnswer", world, f"{origin} has not had its final in time")
    world.run(world.now + SECOND)
    missing = _missing(world, query)
    return {i: status for i, status in missing.items() if world.hosts[i].message_filter is None}


def wrong_clocks_are_reported(world: World) -> None:
    """A member whose clock is wrong is reported as such, with the difference; all others answer."""
    origin, *others = _accepted_hosts(world)
    if not others:
        return
    wrong = others[world.seed % len(others)]
    faults.set_clock(world, wrong, WRONG_CLOCK_US)
    query = _ask_when_allowed(world, origin)
    world.finish(query)
    missing = _missing(world, query)
    skews = [m.skew_us for m in (query.report.members if query.report else ()) if m.skew_us]
    inexact = [skew for skew in skews if abs(skew - WRONG_CLOCK_US) > SECOND]
    faults.set_clock(world, wrong, 0)
    if missing != {wrong: Status.SKEWED.value} or inexact:
        what = f"{origin} reports {missing} {skews}, but the clock of {wrong} is wrong"
        raise Violation("WrongClocksAreReported", world, what)


def outdated(world: World) -> list[int]:
    """Hosts whose queries are refused, because their boot number is lower than one seen before.

    A boot number is at least the Unix time in seconds. So this happens only to a node that was
    rolled back and whose clock had been ahead, or that lost its disk and whose clock is behind. It
    answers queries, but others refuse its own until the true time has passed the higher number;
    PROTOCOL 4.5 has no other remedy.
    """
    return [
        host.index
        for host in world.hosts
        if any(
            max(other.saved_boots.get(host.node, 0), other.seen_boots.get(host.node, 0))
            > host.stored_boot
            for other in world.hosts
        )
    ]


def _accepted_hosts(world: World) -> list[int]:
    refused = outdated(world)
    return [host.index for host in world.hosts if host.index not in refused]


def _some(world: World, hosts: Sequence[int]) -> list[int]:
    """Up to `ORIGINS` of these hosts, depending on the seed."""
    first = world.seed % max(len(hosts), 1)
    return [*hosts[first:], *hosts[:first]][:ORIGINS]


def _missing(world: World, query: SimulatedQuery) -> dict[int, str]:
    """Members that have not answered, with their status."""
    return {
        world.index[m.node]: m.status.value
        for m in (query.report.members if query.report else ())
        if m.status is not Status.ANSWERED
    }


def _ask_when_allowed(world: World, origin: int) -> SimulatedQuery:
    """Send a query as soon as the rate limit allows it (PROTOCOL 4.6)."""
    while True:
        try:
            return world.ask(origin)
        except Unavailable:
            world.run(world.now + SECOND)
