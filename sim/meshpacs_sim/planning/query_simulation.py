"""Sends the lookups of a plan through the real protocol: who answers, and at what cost.

Nodes are online while their sites are open, they build and repair their overlay themselves, and
messages are limited by the bandwidths of the plan.

Without `--thorough` only the first repetition does this; the others assume that open sites answer.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from heapq import merge

from meshpacs.common.ids import SECOND, Micros
from meshpacs.mesh.protocol.messages import (
    Message,
)
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Status
from meshpacs_sim.churn.schedule import follow
from meshpacs_sim.graphs.graph import Graph
from meshpacs_sim.lab.engine_metrics import QUERY_MESSAGES
from meshpacs_sim.planning.copies import StudyCopies
from meshpacs_sim.planning.opening_hours import SharedWeek
from meshpacs_sim.planning.studies import Lookup, PlanWorkload, Study
from meshpacs_sim.simulation.bandwidth import RECORD_HEAD_BYTES, LimitedNetwork
from meshpacs_sim.simulation.conditions import Bandwidth, Conditions
from meshpacs_sim.simulation.events import UNLINKED
from meshpacs_sim.simulation.fake_archive import GrowingArchive
from meshpacs_sim.simulation.network import frame_size
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.transfers import to_bps
from meshpacs_sim.simulation.world import World
from meshpacs_sim.units import HOUR_US, Progress
from meshpacs_sim.workload.clinics import EXACT, NEW, Arrival, Clinics
from meshpacs_sim.workload.driver import Working

LAST_QUERIES_US: Micros = 40 * SECOND
"""Time after the last hour in which the last queries end; their budget is shorter."""


@dataclass(slots=True)
class MessageBytes:
    """Bytes of messages that a site sends or receives in one hour, encrypted."""

    queries: int = 0
    """Bytes of queries and answers."""
    total: int = 0
    """Bytes of all messages."""


@dataclass(slots=True)
class EngineAnswers:
    """The result of simulating all lookups of one repetition."""

    up: list[list[MessageBytes]]
    """The uploaded message bytes, by site and hour."""
    down: list[list[MessageBytes]]
    answered_by: dict[int, int] = field(default_factory=dict)
    """The sites that answered completely, by number of the lookup."""
    found_by: dict[int, int] = field(default_factory=dict)
    """The sites that answered with the study, by number of the lookup."""
    took_us: list[int] = field(default_factory=list)
    refused: int = 0
    """Lookups that were not sent: the node was over its rate limit (PROTOCOL 4.6) or
    offline."""
    events: int = 0

    def answered(self, lookup: Lookup) -> int:
        """The sites that answered a lookup completely, as a bit mask."""
        return self.answered_by.get(lookup.number, 0)

    def message_bytes(self, site: int, hour: int) -> tuple[int, int]:
        """Bytes of messages on a site's upload and download in one hour."""
        return self.up[site][hour].total, self.down[site][hour].total


def simulate_lookups(work: PlanWorkload, week: SharedWeek, progress: Progress) -> EngineAnswers:
    """Simulate all days of a plan with the real protocol, and send all its lookups."""
    plan = work.plan
    size = len(work.plan.site)
    hours = plan.days * 24
    answers = EngineAnswers(
        up=[[MessageBytes() for _ in range(hours)] for _ in range(size)],
        down=[[MessageBytes() for _ in range(hours)] for _ in range(size)],
    )
    bandwidths = tuple(
        Bandwidth(to_bps(site.down_mbit), to_bps(site.up_mbit)) for site in plan.site
    )
    # No host punches here. A punched link would answer queries while no relay is open, but no fetch
    # can begin then, so the prior must not count as available.
    world = World(
        work.seed,
        Graph(plan.name, size, ()),
        conditions=Conditions(lines=bandwidths, line_of=tuple(range(size))),
        settings=Settings(frozen_overlay=False),
        archives=[GrowingArchive() for _ in range(size)],
        dial_only=[number for number, site in enumerate(plan.site) if not site.reachable],
        observers=[_QueryBytesCounter(answers, hours)],
    )
    follow(world, week)
    working = Working(world, _arrivals(work, week), clinics=Clinics(starts_hour=0))
    network = world.network
    assert isinstance(network, LimitedNetwork)
    before = [(0, 0)] * size
    for hour in range(hours):
        world.run((hour + 1) * HOUR_US)
        for site in range(size):
            sums = network.up[site].bytes, network.down[site].bytes
            answers.up[site][hour].total = sums[0] - before[site][0]
            answers.down[site][hour].total = sums[1] - before[site][1]
            before[site] = sums
        progress(hour + 1, hours)
    world.run(world.now + LAST_QUERIES_US)
    answers.refused = working.failed.total()
    answers.events = world.events
    _read_reports(answers, world, working)
    return answers


def _read_reports(answers: EngineAnswers, world: World, working: Working) -> None:
    for arrival, query in working.asked:
        if query.report is None:
            continue
        answered_by = found_by = 0
        for member in query.report.members:
            site = world.index[member.node]
            if site != arrival.origin and member.status is Status.ANSWERED:
                answered_by |= 1 << site
                if member.rows:
                    found_by |= 1 << site
        # `_arrivals` has put the lookup's number into `study`.
        answers.answered_by[arrival.study] = answered_by
        answers.found_by[arrival.study] = found_by
        answers.took_us.append(query.took_us)


def _arrivals(work: PlanWorkload, week: SharedWeek) -> Iterator[Arrival]:
    """The plan's workload as arrivals: all lookups, and each study at each of its holders.

    Copying is assumed to take no time.
    """
    copies = StudyCopies(work, week, work.plan.holders)
    old = {lookup.study.number: lookup.study for lookup in work.lookups if lookup.study.when < 0}
    for study in old.values():
        yield from _stored(study, copies)
    new = (arrival for study in work.studies for arrival in _stored(study, copies))
    lookups = (
        Arrival(lookup.when, lookup.site, EXACT, lookup.study.number, lookup.number)
        for lookup in work.lookups
    )
    yield from merge(new, lookups, key=lambda arrival: arrival.when)


def _stored(study: Study, copies: StudyCopies) -> Iterator[Arrival]:
    sizes = study.modality, study.instances, study.size_bytes
    for site in copies.sites(study):
        # Each study has a patient of its own, so that the search for that patient finds only it.
        yield Arrival(study.when, site, NEW, study.number, study.number, *sizes)


class _QueryBytesCounter(Observer):
    """Counts the bytes of queries and answers by site, direction and hour."""

    def __init__(self, answers: EngineAnswers, hours: int) -> None:
        self._answers = answers
        self._hours = hours

    def sent(self, now: Micros, src: int, dst: int, message: Message, serial: int) -> None:
        """Count a message as upload and as download."""
        hour = now // HOUR_US
        if serial == UNLINKED or hour >= self._hours:
            return
        if not isinstance(message, QUERY_MESSAGES):
            return
        size = frame_size(message) + RECORD_HEAD_BYTES
        self._answers.up[src][hour].queries += size
        self._answers.down[dst][hour].queries += size
