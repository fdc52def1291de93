"""The studies that clinics store and request while they replicate, for `clinic_mesh.py`.

Times are those of the scenario: the searches begin at 0, and the days of `[copies]` are negative.

The searches of the workload `steady` are for a sample of `content.contents` studies, drawn anew
each hour. Those with even numbers are rare; those with odd numbers are popular, and equally old.
"""

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from meshpacs.common.ids import Micros
from meshpacs_sim.churn.models import HOUR
from meshpacs_sim.replication.calendar import LEARNING_DAYS, Calendar
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.studies import DAY, Studies
from meshpacs_sim.workload.clinics import EXACT, NEW, Arrival
from meshpacs_sim.workload.models import PatientQuery


class Stored(NamedTuple):
    """A clinic receives a new study."""

    when: Micros
    clinic: int
    study: int
    size_bytes: int
    key: int
    """The key by which a query finds the study: the study itself, or its patient."""


class Requested(NamedTuple):
    """A clinic opens a study. If it must search for it, that search is not simulated."""

    when: Micros
    clinic: int
    study: int
    kinds: tuple[str, ...]
    """The totals in which the request counts."""


Event = Stored | Requested


class StudyWorkload:
    """The studies and requests of `[copies]`, the same as in the fast model (`years.py`)."""

    def __init__(self, table: CopiesTable, calendar: Calendar, seed: int, contents: int) -> None:
        """`contents` is the number of studies that are searched for."""
        self._calendar = calendar
        self._contents = contents
        self._studies = Studies(table, calendar, seed + 1)
        self.study_count = len(self._studies)
        self._size_bytes = round(table.study_mb * 1_000_000)
        self._random = np.random.Generator(np.random.PCG64(seed + 2))

    def events(self) -> Iterator[Event]:
        """All events in the order of time; can be iterated once."""
        studies = self._studies
        for hour in range(DAY * LEARNING_DAYS, self._calendar.hours):
            events: list[Event] = [
                Stored(
                    self._within(hour), int(studies.origins[study]), study, self._size_bytes, study
                )
                for study in range(*studies.starts[hour : hour + 2])
            ]
            requests = studies.requests(hour)
            kinds = studies.kinds(requests, hour)
            for at, (clinic, study) in enumerate(zip(*requests, strict=True)):
                its = tuple(kind for kind, which in kinds.items() if which[at])
                events.append(Requested(self._within(hour), int(clinic), int(study), its))
            yield from sorted(events, key=lambda event: event.when)

    def _within(self, hour: int) -> Micros:
        return (hour - self._calendar.start) * HOUR + int(self._random.integers(HOUR))

    def keys(self, when: Micros) -> list[int]:
        """The key of each content that is searched for at this time."""
        hour = min(self._calendar.start + when // HOUR, self._calendar.hours)
        keys: list[int] = self._studies.searched(self._contents, hour).tolist()
        return keys


class PatientWorkload:
    """The studies and exact queries of the workloads `clinics` and `diary`.

    A query for a patient with a study of another clinic is a search. For any other patient, the
    clinic opens its own latest study.
    """

    def __init__(self, arrivals: Iterator[Arrival], start: Micros, searches: int) -> None:
        """Read the arrivals until they include `searches` searches from `start` on."""
        self._events: list[Event] = []
        self._queries: list[PatientQuery] = []
        indexes: dict[int, int] = {}
        latest: list[dict[int, int]] = []
        """For each patient, the latest study of each owner."""
        studies = 0
        for when, clinic, kind, patient, _, _, _, size_bytes in arrivals:
            if kind == NEW:
                if patient not in indexes:
                    indexes[patient] = len(latest)
                    latest.append({})
                latest[indexes[patient]][clinic] = studies
                self._events.append(Stored(when, clinic, studies, size_bytes, indexes[patient]))
                studies += 1
            elif kind == EXACT and patient in indexes:
                owners = latest[indexes[patient]]
                if owners.keys() == {clinic}:
                    self._events.append(Requested(when, clinic, owners[clinic], ()))
                elif when >= start:
                    self._queries.append(PatientQuery(when, clinic, indexes[patient]))
                    if len(self._queries) == searches:
                        break
        self.study_count = max(1, studies)
        self.patients = list(indexes)
        """The workload's own number of each patient."""

    def events(self) -> Iterator[Event]:
        """All events in the order of time."""
        return iter(self._events)

    def queries(self) -> Iterator[PatientQuery]:
        """The searches in the order of time."""
        return iter(self._queries)

    def keys(self, when: Micros) -> list[int]:  # noqa: ARG002
        """The key of each content: contents are the patients."""
        return list(range(len(self.patients)))
