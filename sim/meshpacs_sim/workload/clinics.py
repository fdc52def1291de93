"""The workload of clinics: new studies, and queries for patients.

A workload is a sequence of arrivals in the order of time. It depends on the seed and the number of
clinics alone. Each study and each query has its own random numbers, so more queries a day change no
study.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from heapq import merge
from itertools import accumulate
from typing import NamedTuple

from meshpacs.common.ids import Micros
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.simulation.distributions import (
    SCALE,
    exponential,
    lognormal,
    pick,
    popularity,
    rank_of,
)
from meshpacs_sim.units import DAY_US, HOUR_US, Bounded, NonNegative, Percent, Positive


@dataclass(frozen=True, slots=True)
class Modality:
    """One kind of study. Sizes are those of uncompressed pixels."""

    code: str
    """DICOM's code (PS3.3 C.7.3.1.1.1)."""
    per_mille: int
    """Share of all studies, in thousandths."""
    instances: int
    """Median number of instances."""
    spread_percent: int
    """How much the number of instances varies: sigma of a lognormal distribution, in hundredths."""
    instance_bytes: int
    """Size of one instance."""

    @property
    def mean_bytes(self) -> float:
        """The mean size of a study."""
        drawn = lognormal(self.instances * 16, self.spread_percent)
        return self.instance_bytes * sum(max(1, size // 16) for size in drawn) / len(drawn)

    def draw_size(self, bits: int) -> tuple[int, int]:
        """Instances and bytes of a study, drawn with 64 random bits."""
        instances = max(1, lognormal(self.instances * 16, self.spread_percent)[pick(bits)] // 16)
        return instances, instances * self.instance_bytes


MODALITIES = (
    Modality("DX", 420, 2, 40, 10_000_000),
    Modality("US", 220, 30, 60, 600_000),
    Modality("CT", 160, 350, 90, 525_000),
    Modality("MR", 100, 250, 60, 205_000),
    Modality("MG", 50, 4, 10, 27_000_000),
    Modality("XA", 30, 15, 60, 16_000_000),
    Modality("NM", 12, 4, 50, 500_000),
    Modality("PT", 8, 600, 50, 60_000),
)
"""The studies of a general clinic. Instance sizes follow from matrices of 16 bits: CT 512 x 512, MR
320 x 320, DX about 2,500 x 2,000, MG about 3,300 x 4,100."""

CODES = {modality.code: number for number, modality in enumerate(MODALITIES)}
"""The index of each modality code in `MODALITIES`."""

NEW, EXACT, WILD, DATES = range(4)
"""Kinds of arrivals: a new study; a query by patient id, by the beginning of a name, by date."""

NOTHING = -1


class Arrival(NamedTuple):
    """A new study or a query at one clinic, as integers."""

    when: Micros
    """Time since the start; negative for studies that exist before."""
    origin: int
    """The clinic that stores the study or sends the query."""
    kind: int
    content: int
    """Number of the patient or, for a query by date, of the day (0 is the first)."""
    study: int = NOTHING
    """Number of a new study. The next three fields describe it."""
    modality: int = NOTHING
    """Index in `MODALITIES`."""
    instances: int = 0
    size_bytes: int = 0


@dataclass(frozen=True)
class Flash(Bounded):
    """A flash crowd: for a short time, all clinics query for one patient."""

    at_us: NonNegative
    """Start, from the beginning of the simulation."""
    lasts_us: Positive
    """Duration."""
    questions: NonNegative
    """Queries in this time, spread evenly."""
    patient: NonNegative = 0
    """Number of the patient."""


OFFICE = (1, 1, 1, 1, 1, 2, 6, 30, 80, 100, 100, 95, 70, 75, 95, 90, 70, 40, 20, 10, 6, 4, 2, 1)
"""Relative activity in each hour of a day: highest in the morning, only emergencies at night."""

WEEK = (100, 100, 100, 100, 90, 15, 10)
"""Activity on each day from Monday, as a percentage of Monday's."""


@dataclass(frozen=True)
class Clinics(Bounded):
    """Clinics that store studies and query for patients."""

    patients: Positive = 2_000
    """Patients of the whole mesh. Number 0 has the most studies and queries."""
    zipf_percent: NonNegative = 80
    """Zipf exponent of the patients' popularity, in hundredths; 0: all are alike."""
    studies_before: NonNegative = 4_000
    """Studies in the mesh when it begins."""
    before_days: Positive = 1_825
    """Age of the oldest initial study, in days."""
    studies_a_day: NonNegative = 30
    """New studies of an average clinic on a Monday."""
    questions_a_day: NonNegative = 100
    """Queries of an average clinic on a Monday."""
    circle: Positive = 4
    """Number of clinics that one patient visits, including the usual one."""
    elsewhere_percent: Percent = 30
    """Percentage of a patient's studies and queries at clinics other than the usual one."""
    recent_percent: Percent = 50
    """Percentage of queries for a patient with a recent study; the others follow popularity."""
    recent_studies: Positive = 500
    """How many of the latest studies are recent. The n-th latest is chosen n times less often than
    the latest."""
    wild_percent: Percent = 10
    """Percentage of queries by the beginning of a name."""
    dates_percent: Percent = 10
    """Percentage of queries for all studies of today or yesterday. All others are by patient id."""
    hours: tuple[int, ...] = OFFICE
    """Relative activity in each of the 24 hours of a day."""
    days: tuple[int, ...] = WEEK
    """Relative activity on each day of the week, from Monday."""
    starts_hour: int = 8
    """Hour of a Monday at which the simulation begins."""
    flashes: tuple[Flash, ...] = ()
    """Short times in which all clinics query for one patient."""
    modalities: tuple[Modality, ...] = MODALITIES
    """Kinds of studies, with their shares and sizes."""

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.wild_percent + self.dates_percent > 100:
            raise ValueError("wild_percent, dates_percent: are more than 100 together")
        for name, length in (("hours", 24), ("days", 7)):
            numbers = getattr(self, name)
            if len(numbers) != length or min(numbers) < 0 or not any(numbers):
                raise ValueError(f"{name}: is not {length} numbers of 0 or more, some above 0")
        if not 0 <= self.starts_hour < 24:
            raise ValueError(f"starts_hour: {self.starts_hour} is not an hour of 0 to 23")
        if any(flash.patient >= self.patients for flash in self.flashes):
            raise ValueError("flashes: there is no such patient")
        if not any(modality.per_mille for modality in self.modalities):
            raise ValueError("modalities: none has a share")

    def arrivals(self, seed: int, size: int, until: Micros) -> Iterator[Arrival]:
        """All arrivals at this number of clinics before a time, in order.

        Studies that exist before the start come first, with negative times.
        """
        return _Generator(self, seed, size).arrivals(until)

    def hour(self, when: Micros) -> int:
        """The hour of the day, 0 to 23."""
        return (when // HOUR_US + self.starts_hour) % 24

    def day(self, when: Micros) -> int:
        """The number of the day; 0 is the first."""
        return (when + self.starts_hour * HOUR_US) // DAY_US


_STUDIES, _QUERIES, _FLASHES = range(3)
"""Streams of arrivals. Those of the same time are in this order."""

_GAP = word(b"workload gap")
_STUDY = word(b"workload study")
_QUERY = word(b"workload question")
_BEFORE = word(b"workload before")
_CIRCLE = word(b"workload circle")
_FLASH = word(b"workload crowd")


class _Generator:
    """Draws the arrivals of one workload."""

    def __init__(self, clinics: Clinics, seed: int, size: int) -> None:
        self._clinics = clinics
        self._seed = seed
        self._size = size
        self._popularity = popularity(clinics.patients, clinics.zipf_percent)
        self._recency = popularity(clinics.recent_studies, 100)
        self._recent: deque[int] = deque(maxlen=clinics.recent_studies)
        """Patients of the latest studies, latest first."""

    def arrivals(self, until: Micros) -> Iterator[Arrival]:
        clinics = self._clinics
        for number in range(clinics.studies_before):
            yield self._study(self._time_before(number), number)
        streams = [
            self._stream(_STUDIES, clinics.studies_a_day, until),
            self._stream(_QUERIES, clinics.questions_a_day, until),
            *(self._flash(place, until) for place in range(len(clinics.flashes))),
        ]
        for when, stream, number in merge(*streams):
            if stream == _STUDIES:
                yield self._study(when, clinics.studies_before + number)
            elif stream == _QUERIES:
                yield self._query(when, number)
            else:
                origin = self._below(number, _FLASH, 0, self._size)
                flash = clinics.flashes[(number >> 32) - 1]
                yield Arrival(when, origin, EXACT, flash.patient)

    # ------------------------------------------------------------ times

    def _time_before(self, number: int) -> Micros:
        """The time of a study that exists before the start.

        The days before the start are divided into equal intervals, with one study at a random time
        in each.
        """
        count = self._clinics.studies_before
        span_us = self._clinics.before_days * DAY_US
        start, end = span_us * number // count, span_us * (number + 1) // count
        return start + self._below(number, _BEFORE, 0, end - start) - span_us

    def _stream(self, stream: int, a_day: int, until: Micros) -> Iterator[tuple[int, int, int]]:
        """A Poisson process whose rate depends on the hour and the weekday."""
        clinics = self._clinics
        gaps = exponential()
        # Gaps and the hours' capacities are scaled so that all numbers are integers.
        scale = sum(clinics.hours) * 100
        number = hour = 0
        gap = gaps[pick(draw(self._seed, 0, _GAP, stream))] * scale
        while (start := hour * HOUR_US) < until:
            activity = clinics.hours[(hour + clinics.starts_hour) % 24]
            weekday = (hour + clinics.starts_hour) // 24 % 7
            capacity = a_day * self._size * activity * clinics.days[weekday] * SCALE
            used = 0
            while used + gap <= capacity and capacity:
                used += gap
                when = start + HOUR_US * used // (capacity + 1)
                if when >= until:
                    return
                yield when, stream, number
                number += 1
                gap = gaps[pick(draw(self._seed, number, _GAP, stream))] * scale
            gap -= capacity - used
            hour += 1

    def _flash(self, place: int, until: Micros) -> Iterator[tuple[int, int, int]]:
        flash = self._clinics.flashes[place]
        first = (place + 1) << 32
        drawn = (
            (flash.at_us + self._below(number, _FLASH, 1, flash.lasts_us), number)
            for number in range(first, first + flash.questions)
        )
        for when, number in sorted(drawn):
            if when < until:
                yield when, _FLASHES, number

    # ------------------------------------------------------------ contents

    def _study(self, when: Micros, number: int) -> Arrival:
        patient = rank_of(self._popularity, draw(self._seed, number, _STUDY, 0))
        modalities = self._clinics.modalities
        shares = list(accumulate(modality.per_mille for modality in modalities))
        kind = rank_of(shares, draw(self._seed, number, _STUDY, 1))
        sizes = modalities[kind].draw_size(draw(self._seed, number, _STUDY, 2))
        self._recent.appendleft(patient)
        origin = self._clinic(patient, number, _STUDY)
        return Arrival(when, origin, NEW, patient, number, kind, *sizes)

    def _query(self, when: Micros, number: int) -> Arrival:
        clinics = self._clinics
        patient = rank_of(self._popularity, draw(self._seed, number, _QUERY, 0))
        if self._recent and self._below(number, _QUERY, 1, 100) < clinics.recent_percent:
            rank = rank_of(self._recency, draw(self._seed, number, _QUERY, 2))
            patient = self._recent[rank % len(self._recent)]
        origin = self._clinic(patient, number, _QUERY)
        kind = self._below(number, _QUERY, 3, 100)
        if kind < clinics.wild_percent:
            return Arrival(when, origin, WILD, patient)
        if kind < clinics.wild_percent + clinics.dates_percent:
            day = clinics.day(when) - self._below(number, _QUERY, 4, 2)
            return Arrival(when, origin, DATES, day)
        return Arrival(when, origin, EXACT, patient)

    def _clinic(self, patient: int, number: int, purpose: int) -> int:
        """One of the patient's clinics, mostly the usual one."""
        others = self._clinics.circle - 1
        elsewhere = self._below(number, purpose, 8, 100) < self._clinics.elsewhere_percent
        turn = 1 + self._below(number, purpose, 9, others) if others and elsewhere else 0
        return self._below(patient, _CIRCLE, turn, self._size)

    def _below(self, number: int, purpose: int, counter: int, bound: int) -> int:
        return draw(self._seed, number, purpose, counter) * bound >> 64
