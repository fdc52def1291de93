"""The inputs of a run that do not depend on the search strategy: overlay, holders and queries.

Each is drawn with a seed of its own, derived from the scenario's seed and a word. So another
strategy, the other fidelity or one more query changes nothing else (common random numbers).
"""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Context, Decimal
from functools import cached_property, partial
from itertools import accumulate, count, islice, takewhile
from pathlib import Path
from typing import cast

import numpy as np

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.mesh.protocol.prng import Draws, draw, word
from meshpacs_sim.churn.models import DAY, HOUR, Record
from meshpacs_sim.churn.schedule import Churn, Recorded
from meshpacs_sim.graphs.csr import Csr, Floats, Int64s
from meshpacs_sim.graphs.graph_files import FileGraph
from meshpacs_sim.lab.activity import Activity
from meshpacs_sim.lab.copy_history import CopyHistory
from meshpacs_sim.lab.file_nodes import FileNames, FileNumbers, TranslatedDiary
from meshpacs_sim.lab.results import QueryRow
from meshpacs_sim.lab.scenario import ENGINE_NODES, Content, Scenario
from meshpacs_sim.lab.timed_faults import PlannedFault, plan_faults, with_crashes
from meshpacs_sim.lab.topology import Meshpacs, Snap
from meshpacs_sim.replication.baselines import simulation_of
from meshpacs_sim.replication.calendar import Calendar
from meshpacs_sim.replication.clinic_mesh import ClinicMesh
from meshpacs_sim.replication.studies import Progress
from meshpacs_sim.replication.workloads import PatientWorkload, StudyWorkload
from meshpacs_sim.replication.years import CopySimulation
from meshpacs_sim.simulation.conditions import Conditions
from meshpacs_sim.simulation.latency import King, LinkLatencies, read_round_trips
from meshpacs_sim.simulation.network import Latencies
from meshpacs_sim.strategies.placement import GivenCounts, NoReplication, after_searches
from meshpacs_sim.strategies.strategy import Bools, Copies
from meshpacs_sim.workload.clinics import Clinics
from meshpacs_sim.workload.models import (
    HORIZON_US,
    PatientQueries,
    Workload,
    WorkloadFile,
    arrivals_of,
)

ORIGIN_TRIES = 64
"""Random draws of a query's origin before all nodes are examined."""

_ASKER = word(b"lab/asker")


def to_micros(seconds: float) -> Micros:
    """Convert seconds, the unit of scenarios, to whole microseconds."""
    return round(seconds * SECOND)


@dataclass(frozen=True, slots=True)
class PlannedQuery:
    """A query of the workload, before it is sent."""

    number: int
    when: Micros
    content: int
    origin: int = -1
    """The node that sends the query; -1 if `RunInputs.origin_of` is to choose one."""


class RunInputs:
    """Draws the random inputs that a scenario describes, each when it is first used."""

    def __init__(
        self,
        scenario: Scenario,
        progress: Progress = lambda *_: None,
        history: CopyHistory | None = None,
    ) -> None:
        """Keep the scenario. `progress` counts queries, or days if the scenario has `[copies]`."""
        self.scenario = scenario
        self._progress = progress
        self._history = history
        self._origin_seed = self.seed("askers")

    def seed(self, purpose: str) -> int:
        """The 63-bit seed for one purpose."""
        return draw(self.scenario.seed, 0, word(b"lab/" + purpose.encode()), 0) >> 1

    @cached_property
    def overlay(self) -> Csr:
        """The graph of neighbours while all nodes are online.

        Raises:
            LocalFault: the topology cannot be built, or does not suit the scenario.
        """
        mesh = self.scenario.mesh
        topology = mesh.own_topology if mesh.repaired else mesh.topology
        try:
            if self._file_graph:
                overlay = self._file_graph.csr
            else:
                overlay = topology.built(mesh.size, self.seed("topology"))
        except ValueError as error:
            raise LocalFault(
                f"mesh.topology cannot be built: {error}.", "Change it, or mesh.size."
            ) from error
        if self.scenario.fidelity == "engine" and overlay.size > ENGINE_NODES:
            raise LocalFault(
                f"The mesh has {overlay.size} nodes; the engine simulates at most {ENGINE_NODES}.",
                'Use fidelity = "kernel".',
            )
        if isinstance(topology, Snap):
            try:
                self.scenario.content.check(overlay.size)
            except ValueError as error:
                raise LocalFault(
                    f"The scenario {error}.", "Change it, or the graph file."
                ) from error
        return overlay

    @cached_property
    def _file_graph(self) -> FileGraph | None:
        """The graph of the scenario's file, if one is used."""
        mesh = self.scenario.mesh
        if isinstance(mesh.topology, Snap) and not mesh.repaired:
            return mesh.topology.read(by_distance=self.scenario.uses_coordinates)
        return None

    @property
    def numbers_in_file(self) -> Sequence[int]:
        """The number of each node in the graph file; empty unless they differ from the indexes."""
        names = self._file_graph.names if self._file_graph else ()
        if names and isinstance(names[-1], int) and names[-1] >= len(names):
            return cast("Sequence[int]", names)
        return ()

    @cached_property
    def file_nodes(self) -> FileNumbers | FileNames | None:
        """The translation of the scenario's nodes; None if they are the indexes."""
        graph = self._file_graph
        if graph and isinstance(graph.names[0], str):
            return FileNames(list(map(str, graph.names)), list(map(str, graph.left_out)))
        topology = self.scenario.mesh.topology
        if isinstance(topology, Snap) and topology.numbers == "file" and self.numbers_in_file:
            return FileNumbers(self.numbers_in_file)
        return None

    @property
    def node_names(self) -> Sequence[int] | Sequence[str]:
        """The number or name by which the scenario and its results call each node, by index."""
        return self._file_graph.names if self._file_graph and self.file_nodes else range(self.size)

    def _index_of(self, node: int | str, place: str) -> int:
        """The index of a node in the key `place`. A text always means a node of the graph file."""
        if self.file_nodes:
            return self.file_nodes.index_of(node, place)
        if isinstance(node, int):
            return node
        if self._file_graph is None:
            raise LocalFault(
                f"{place} has the name {node!r}, but only the nodes of a graph file have names.",
                "Write the node's number, without quotes.",
            )
        return FileNumbers(self.numbers_in_file or range(self.size)).index_of(node, place)

    @property
    def links(self) -> Conditions:
        """The table `[links]`, with the indexes of the nodes that it names."""
        links = self.scenario.links
        index_of = partial(self._index_of, place="links.roads")
        roads = (
            replace(road, src=index_of(road.src), dst=index_of(road.dst)) for road in links.roads
        )
        return replace(links, roads=tuple(roads))

    @property
    def latencies_us(self) -> Int64s | None:
        """The latencies of the graph file, in the order of `overlay.ends`; None without any."""
        return self._file_graph.latencies_us if self._file_graph else None

    @property
    def places(self) -> Mapping[int, Floats]:
        """The latitude and longitude that the graph file gives its nodes."""
        return self._file_graph.places if self._file_graph else {}

    @property
    def roads(self) -> Latencies:
        """The engine's latency model: `[roads]`, and for links the latencies of the graph file."""
        if self.latencies_us is None:
            return self.scenario.roads
        sources = np.repeat(np.arange(self.size), self.overlay.degrees)
        pairs = zip(sources.tolist(), self.overlay.ends.tolist(), strict=True)
        one_way_us = dict(zip(pairs, self.latencies_us.tolist(), strict=True))
        return LinkLatencies(one_way_us, self.scenario.roads)

    @property
    def size(self) -> int:
        """Number of nodes; less than `mesh.size` where only the largest component is used."""
        mesh = self.scenario.mesh
        return mesh.size if mesh.repaired else self.overlay.size

    @cached_property
    def churn(self) -> Churn | None:
        """The online times of the nodes, with crashes; None if all are always online."""
        return with_crashes(self._churn_model, self.faults)

    @cached_property
    def faults(self) -> list[PlannedFault]:
        """The timed faults, each with the nodes that it affects."""
        size = self.size
        index_of = partial(self._index_of, place="faults.nodes")
        try:
            return plan_faults(self.scenario.faults, self.seed("faults"), size, index_of)
        except LocalFault as error:
            remedy = " ".join([error.mend, *self._numbering_warnings()])
            raise LocalFault(error.what, remedy) from None

    @cached_property
    def _churn_model(self) -> Churn | None:
        """The model of `[churn]`.

        Raises:
            LocalFault: the values of `[churn]` are impossible.
        """
        try:
            if self.file_nodes and isinstance(self.scenario.churn, Record):
                return self.file_nodes.churn(self.scenario.churn)
            return self.scenario.churn.model(self.size)
        except ValueError as error:
            raise LocalFault(f"churn: {error}.", "Change that table.") from error

    @cached_property
    def copy_simulation(self) -> CopySimulation | CopyHistory | ClinicMesh | None:
        """The replication simulation of `[copies]`, after its days have been simulated.

        None if `copies.days` is 0.
        """
        if not self.scenario.copies.days:
            return None
        if self.scenario.fidelity == "engine":
            return self._engine_copies()
        if self._history is not None:
            return self._history.begin_run(self._kernel_copies)
        return self._kernel_copies()

    def _kernel_copies(self) -> CopySimulation:
        table = self.scenario.copies
        contents = self.scenario.content.contents
        simulation = simulation_of(table, self._calendar(), self.seed("world"), contents)
        simulation.run(self._note_days)
        return simulation

    def _engine_copies(self) -> ClinicMesh:
        scenario = self.scenario
        table = self.scenario.copies
        seed = self.seed("world")
        calendar = self._calendar()
        patients = self._patient_queries
        assert not isinstance(patients, PatientQueries)
        workload = patients or StudyWorkload(table, calendar, seed, scenario.content.contents)
        bandwidths = scenario.links.host_bandwidths(seed, self.size)
        simulation = ClinicMesh(table, calendar, workload, bandwidths, seed)
        simulation.run(self._note_days)
        return simulation

    def _calendar(self) -> Calendar:
        table = self.scenario.copies
        hours = table.search_hours(self.size, self._search_hours)
        return Calendar(table, self._churn_model, self.size, self.seed("world"), hours, self.churn)

    def _note_days(self, day: int, days: int) -> None:
        self._progress(day, days + self._search_hours // 24)

    @cached_property
    def _query_times(self) -> list[Micros]:
        return [query.when for query in self.queries()]

    @cached_property
    def _search_hours(self) -> int:
        """Hours after which all searches have ended."""
        return max(self._query_times, default=0) // HOUR + 2

    def note_queries(self, sent: int, queries: int) -> None:
        """Report the progress of the searches; with `[copies]`, it is counted in days."""
        if days := self.scenario.copies.days:
            more = self._search_hours // 24
            self._progress(days + more * sent // len(self._query_times), days + more)
        else:
            self._progress(sent, queries)

    @property
    def copies(self) -> Copies:
        """The holders of each content now; they change only with `[copies]`."""
        simulation = self.copy_simulation
        return self._fixed_copies if simulation is None else simulation.searched_copies()

    @cached_property
    def _fixed_copies(self) -> Copies:
        """The holders of each study, after earlier searches have left their copies."""
        copies = self._placed_copies()
        content = self.scenario.content
        if isinstance(content.replication, NoReplication):
            return copies
        return after_searches(
            copies,
            content.replication,
            content.earlier_searches,
            self.popularity,
            self.overlay,
            self.seed("replication"),
        )

    def _placed_copies(self) -> Copies:
        content = self.scenario.content
        seed = self.seed("copies")
        if isinstance(self._patient_queries, PatientQueries):
            holders = self._patient_queries.holders
        elif isinstance(content.placement, GivenCounts):
            holders = list(_random_holders(content, seed, self.size))
        else:
            rates = weights(content.contents, content.zipf)
            return content.placement.place(rates, self.size, seed)
        return Copies.of_holders(holders)

    @cached_property
    def _patient_queries(self) -> PatientQueries | PatientWorkload | None:
        """Holders and queries of a workload that sets both; None for `steady`."""
        workload = self.scenario.workload
        if isinstance(workload, Workload):
            return None
        if self.file_nodes and isinstance(workload, WorkloadFile):
            workload = TranslatedDiary(workload, self.file_nodes)
        # Only `arrivals` is used, which user-defined classes also have.
        work = cast("Clinics", workload)
        seed = self.seed("workload")
        measure = self.scenario.measure
        if not self.scenario.copies.days:
            return PatientQueries(work, seed, self.size)
        start = to_micros(measure.warm_up_s)
        until = start + to_micros(measure.duration_s) if measure.duration_s else HORIZON_US
        return PatientWorkload(arrivals_of(work, seed, self.size, until), start, measure.queries)

    @property
    def content_numbers(self) -> Sequence[int]:
        """The workload's own number for each content; empty if it has none."""
        return self._patient_queries.patients if self._patient_queries else ()

    @cached_property
    def popularity(self) -> tuple[int, ...]:
        """Running sums of the studies' weights, from which queries draw."""
        content = self.scenario.content
        return tuple(accumulate(weights(content.contents, content.zipf)))

    def queries(self) -> Iterator[PlannedQuery]:
        """All queries of the run in time order. Without `[copies]`, they can be read only once."""
        measure = self.scenario.measure
        workload = self.scenario.workload
        start = to_micros(measure.warm_up_s)
        duration = to_micros(measure.duration_s)
        queries = (
            self._random_queries(workload, start)
            if isinstance(workload, Workload)
            else self._workload_queries(start)
        )
        if duration:
            queries = takewhile(lambda query: query.when < start + duration, queries)
        return islice(queries, measure.queries)

    def _workload_queries(self, start: Micros) -> Iterator[PlannedQuery]:
        assert self._patient_queries is not None
        queries = (query for query in self._patient_queries.queries() if query.when >= start)
        for number, query in enumerate(queries):
            yield PlannedQuery(number, query.when, query.content, query.origin)

    @cached_property
    def _activity(self) -> Activity | None:
        """The clinics' activity, if random queries follow it."""
        workload = self.scenario.workload
        if isinstance(workload, Workload) and workload.timing == "activity":
            return Activity(self._churn_model, self.size, self.seed("world"))
        return None

    def _random_queries(self, workload: Workload, start: Micros) -> Iterator[PlannedQuery]:
        draws = Draws(self.seed("workload"), b"wishes")
        sums = self.popularity
        activity = self._activity
        elapsed = 0
        for number in count():
            elapsed += workload.gap_us(draws.bits("gap"))
            when = activity.time_of(start=start, elapsed=elapsed) if activity else start + elapsed
            yield PlannedQuery(number, when, bisect_right(sums, draws.below("content", sums[-1])))

    def file_warnings(self) -> list[str]:
        """Warnings about what is changed or ignored in the graph file, and about node numbers."""
        return [*self._numbering_warnings(), *(self._file_graph.notes if self._file_graph else ())]

    def _numbering_warnings(self) -> Iterator[str]:
        """Warnings about files whose node numbers are not those of the simulation."""
        if self.numbers_in_file and not self.file_nodes:
            numbers = self.numbers_in_file
            index = next(index for index, number in enumerate(numbers) if index != number)
            yield (
                f"The nodes of the graph file are renumbered from 0: its node {numbers[index]} is "
                f"node {index} in faults, recorded churn and results. To use the file's numbers, "
                'set mesh.topology.numbers = "file".'
            )
        elif isinstance(self._churn_model, Recorded):
            schedules = self._churn_model.schedules
            absent = [node for node in range(self.size) if not schedules[node].spans]
            if absent and any(schedule.spans for schedule in schedules[self.size :]):
                yield (
                    f"The churn record has no line for node {absent[0]}, which stays offline, and "
                    f"its nodes from {self.size} on are ignored. Number them from 0, without gaps."
                )

    def warnings(self, until: Micros) -> list[str]:
        """Warnings about the scenario's files for a run that ended at this time."""
        found = self.file_warnings()
        model = self.scenario.roads
        if self.faults and self.faults[-1].from_us > until:
            found.append(
                f"The run ended before the fault at {self.faults[-1].fault.at_s:,g} s: raise "
                "measure.queries or measure.duration_s."
            )
        until = max(until, self.scenario.copies.days * DAY)
        if isinstance(self._churn_model, Recorded) and until > self._churn_model.horizon_us:
            hours = self._churn_model.horizon_us / HOUR
            found.append(
                f"The churn record ends after {hours:,.4g} h. All nodes were offline from then on,"
                " and later queries found nothing: use a longer record or a shorter run."
            )
        mesh = self.scenario.mesh
        if self.churn is not None and isinstance(mesh.topology, Meshpacs) and not mesh.repaired:
            found.append(
                "The overlay is frozen, so searches find less than those of real nodes, which "
                'replace offline neighbours. mesh.overlay = "own" simulates that.'
            )
        if isinstance(model, King):
            median_us = read_round_trips(model.file, model.unit).median_us
            if median_us < MILLISECOND:
                found.append(
                    f"Half of the round trips in {Path(model.file).name} are below "
                    f"{median_us / MILLISECOND:.3g} ms. Is roads.unit right? It is {model.unit!r}; "
                    "many files have milliseconds, 'ms'."
                )
        return found

    def new_row(self, query: PlannedQuery, origin: int, online: Bools) -> QueryRow:
        """The row of a query that is about to be sent."""
        holders = self.copies.of(query.content)
        holders = holders[holders != origin]
        return QueryRow(
            query=query.number,
            asked_us=query.when,
            origin=origin,
            content=query.content,
            ended="" if origin >= 0 else "nobody",
            warm_up=query.number < self.scenario.measure.warm_up_queries,
            copies=len(holders),
            copies_up=int(online[holders].sum()),
            complete=False if self.scenario.fidelity == "engine" else None,
            local=self._is_local(query.content, origin),
        )

    def _is_local(self, content: int, origin: int) -> bool:
        """Whether the origin holds the study, or a study of the patient from another clinic."""
        if self._patient_queries is None:
            return origin in self.copies.of(content)
        clinics = self.copy_simulation
        return isinstance(clinics, ClinicMesh) and clinics.holds_prior(origin, content)

    def origin_of(self, query: PlannedQuery, online: Bools) -> int:
        """The node that sends a query; -1 if no suitable node is online.

        Unless the query names its origin, this is a random online node, if possible one without a
        copy.
        """
        if query.origin >= 0:
            return query.origin if online[query.origin] else -1
        holders = set(self.copies.of(query.content).tolist())
        # Drawing from all nodes gives a query the same origin under most policies.
        for attempt in range(ORIGIN_TRIES):
            bits = draw(self._origin_seed, query.number, _ASKER, attempt)
            if self._activity:
                node = self._activity.choose(when=query.when, bits=bits)
            else:
                node = bits * len(online) >> 64
            if online[node] and node not in holders:
                return node
        # Few nodes are online, or few lack a copy: choose from a list of them.
        online_nodes = np.flatnonzero(online).tolist()
        candidates = [node for node in online_nodes if node not in holders] or online_nodes
        if not candidates:
            return -1
        number = draw(self._origin_seed, query.number, _ASKER, ORIGIN_TRIES)
        return int(candidates[number % len(candidates)])


def weights(count: int, exponent: float) -> list[int]:
    """Zipf weights: 2^32 / i^exponent for i from 1 to `count`, rounded.

    Decimal arithmetic gives the same weights on every host; the C library's `pow` does not.
    """
    if not exponent:
        return [1] * count
    exact = Context(prec=40)
    power = Decimal(repr(exponent))
    scale = Decimal(1 << 32)
    numbers = (exact.multiply(scale, exact.power(Decimal(i), -power)) for i in range(1, count + 1))
    return [max(1, int(number.to_integral_value())) for number in numbers]


def _random_holders(content: Content, seed: int, size: int) -> Iterator[tuple[int, ...]]:
    """The sorted holders of each study."""
    draws = Draws(seed, b"holders")
    for number in range(content.contents):
        holders: dict[int, None] = {}
        wanted = min(size, content.copies[number % len(content.copies)])
        if 2 * wanted > size:
            holders = dict.fromkeys(_sample(draws, size, wanted))
        while len(holders) < wanted:
            holders[draws.below("holder", size)] = None
        yield tuple(sorted(holders))


def _sample(draws: Draws, size: int, wanted: int) -> list[int]:
    """Choose `wanted` of `size` nodes at random, by the first steps of a Fisher-Yates shuffle."""
    nodes = list(range(size))
    for at in range(wanted):
        other = at + draws.below("holder", size - at)
        nodes[at], nodes[other] = nodes[other], nodes[at]
    return nodes[:wanted]
