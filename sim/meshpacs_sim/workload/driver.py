"""Runs a workload in a simulation: stores its studies in archives and sends its queries."""

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import date, timedelta

from meshpacs.common.errors import Unavailable
from meshpacs.dataset.attributes import Level, Record
from meshpacs.query.query import Query, Scope
from meshpacs_sim.simulation.fake_archive import (
    FAMILIES,
    GIVEN,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_DATE,
    GrowingArchive,
    study_record,
)
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.world import World
from meshpacs_sim.workload.clinics import DATES, EXACT, MODALITIES, NEW, WILD, Arrival, Clinics

FIRST_DAY = date(2023, 11, 13)
"""Date of day 0: a Monday, because workloads begin on one."""

SYLLABLES = ("ba", "de", "fi", "go", "lu", "ma", "ne", "ri", "so", "tu")


class Working:
    """Runs a workload, and counts its studies and queries by outcome."""

    def __init__(
        self,
        world: World,
        arrivals: Iterable[Arrival],
        *,
        clinics: Clinics | None = None,
        scope: Scope | None = None,
    ) -> None:
        """Store the studies that exist before the start, and schedule everything else.

        Args:
            world: its archives must be of the type `GrowingArchive`.
            arrivals: in the order of time, for no more clinics than there are hosts.
            clinics: gives the hour at which the simulation begins, for the dates of studies.
            scope: of all queries; by default they go to everyone.
        """
        self._world = world
        self._arrivals: Iterator[Arrival] = iter(arrivals)
        self._clinics = clinics or Clinics()
        self._scope = scope
        self.stored = 0
        """Number of studies stored."""
        self.not_stored = 0
        """Number of studies that could not be stored because a disk was lost."""
        self.asked: list[tuple[Arrival, SimulatedQuery]] = []
        self.failed: Counter[str] = Counter()
        """Queries that were not sent: the node was `down`, or its rate limit `refused` them."""
        self._next = next(self._arrivals, None)
        self._run()

    def _run(self) -> None:
        """Handle all arrivals that are due, and schedule the next."""
        world = self._world
        while self._next is not None and self._next.when <= world.now:
            self._handle(self._next)
            self._next = next(self._arrivals, None)
        if self._next is not None:
            world.at(self._next.when, self._run)

    def _handle(self, arrival: Arrival) -> None:
        host = self._world.hosts[arrival.origin]
        if arrival.kind == NEW:
            # An archive stores studies even while its node is down.
            if isinstance(host.archive, GrowingArchive):
                host.archive.add(record_of(arrival, self._clinics))
                self.stored += 1
            else:
                self.not_stored += 1
        elif not host.running:
            self.failed["down"] += 1
        else:
            try:
                query = self._world.ask(arrival.origin, query_of(arrival), self._scope)
            except Unavailable:
                self.failed["refused"] += 1
            else:
                self.asked.append((arrival, query))


def query_of(arrival: Arrival) -> Query:
    """The study query of an arrival."""
    if arrival.kind == EXACT:
        tag = PATIENT_ID
        value = _patient_id(arrival.content)
    elif arrival.kind == WILD:
        tag = PATIENT_NAME
        value = _family(arrival.content) + "*"
    else:
        assert arrival.kind == DATES
        tag = STUDY_DATE
        value = _date(arrival.content)
    return Query(Level.STUDY, keys=((tag, (value,)),))


def record_of(arrival: Arrival, clinics: Clinics) -> Record:
    """The index record of a new study."""
    day = _date(clinics.day(arrival.when))
    modality = MODALITIES[arrival.modality].code
    patient = f"{_family(arrival.content)}^{_given(arrival.content)}", _patient_id(arrival.content)
    return study_record((1 << 64) + arrival.study, day, modality, *patient)


def _patient_id(patient: int) -> str:
    return f"{patient:08}"


def _family(patient: int) -> str:
    """One of 800 family names."""
    left, family = divmod(patient, len(FAMILIES))
    left, first = divmod(left, len(SYLLABLES))
    return FAMILIES[family] + SYLLABLES[first] + SYLLABLES[left % len(SYLLABLES)]


def _given(patient: int) -> str:
    return GIVEN[patient // (len(FAMILIES) * len(SYLLABLES) ** 2) % len(GIVEN)]


def _date(day: int) -> str:
    return (FIRST_DAY + timedelta(days=day)).strftime("%Y%m%d")
