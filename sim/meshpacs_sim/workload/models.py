"""Workloads of scenarios by name, and workloads as CSV files.

The first line of a CSV file has these columns; each other line is an arrival:

    when_us,clinic,kind,content,study,modality,instances,bytes

`when_us` is microseconds since the start, in rising order, and negative for studies that exist
before. `clinic` is the number of a node, from 0. `kind` is `new` for a new study, else the kind of
a query: `exact` by patient id, `wild` by the beginning of a name, `dates` by date. `content` is the
number of the patient, or for `dates` of the day; 0 is the first day. The last four columns describe
new studies and are empty for queries: `study` is a unique number, `modality` a code of
`clinics.MODALITIES`. The file has no names of patients.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from decimal import Context
from itertools import chain, takewhile
from pathlib import Path
from typing import Annotated, Literal, Protocol

from msgspec import Meta

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros
from meshpacs_sim.simulation.progress import ProgressLimit
from meshpacs_sim.table_files import named_rows, to_csv, whole_number, writing
from meshpacs_sim.units import DAY_US
from meshpacs_sim.workload import clinics
from meshpacs_sim.workload.clinics import CODES, EXACT, MODALITIES, NEW, NOTHING, Arrival

_DIGITS = Context(prec=16)

# ---------------------------------------------------------------- tables of a scenario


class WorkloadTable(Protocol):
    """A table `[workload]` of a scenario: a frozen dataclass whose fields are its keys."""


@dataclass(frozen=True, slots=True)
class Workload:
    """Random queries of nodes that are online and, if possible, have no copy."""

    queries_per_minute: Annotated[float, Meta(gt=0, le=1_000_000)] = 60.0
    """Mean rate of the whole mesh. With the engine, each node has the rate limit of real nodes: 20
    at once, then PROTOCOL 4.6. Queries that it refuses count as not found."""
    gaps: Literal["exponential", "uniform"] = "exponential"
    """Distribution of the time between two queries. `exponential`: Poisson arrivals. `uniform`:
    from 0 to twice the mean."""
    timing: Literal["constant", "activity"] = "constant"
    """`constant`: the same rate day and night. `activity`: clinics search as they request studies,
    mostly from 8 to 17 local time on working days; `queries_per_minute` is then the mean of a week.
    The run begins at `churn.begins`, or without office hours on Monday at 0:00."""

    def gap_us(self, bits: int) -> Micros:
        """The time until the next query, drawn with 64 random bits."""
        mean_us = round(60 * SECOND / self.queries_per_minute)
        if self.gaps == "uniform":
            return 1 + (bits * 2 * mean_us >> 64)
        # Decimal arithmetic gives the same times on every host; the C library's `log` does not.
        log = _DIGITS.ln(_DIGITS.divide(1 << 64, bits + 1))
        return 1 + int(_DIGITS.multiply(log, mean_us))


@dataclass(frozen=True, slots=True)
class WorkloadFile:
    """New studies and queries from a file."""

    file: str
    """CSV file of arrivals; see `meshpacs help simulator`. A relative name starts from the
    scenario's folder."""

    def arrivals(self, seed: int, size: int, until: Micros) -> Iterator[Arrival]:  # noqa: ARG002
        """All arrivals of the file before a time."""
        return takewhile(lambda arrival: arrival.when < until, read(self.file, size))


WORKLOADS: Mapping[str, type] = {
    "steady": Workload,
    "clinics": clinics.Clinics,
    "diary": WorkloadFile,
}
"""The workload tables, by the value of `workload.kind`."""

HORIZON_US: Micros = 3_650 * DAY_US
"""Where an endless workload ends: after ten years."""

MAX_ARRIVALS_PER_S = 5_000_000
"""Maximum arrivals of a user-defined workload in a simulated second; all old studies may be in one.
"""


def arrivals_of(
    work: clinics.Clinics | WorkloadFile, seed: int, size: int, until: Micros
) -> Iterator[Arrival]:
    """The arrivals of a workload; raises `NoProgress` if their times stop advancing."""
    limit = ProgressLimit(MAX_ARRIVALS_PER_S, "Let the times that arrivals() yields rise.")
    cause = f"arrivals of {type(work).__name__}"
    for arrival in work.arrivals(seed, size, until):
        # A file is finite, so it needs no limit.
        if not isinstance(work, WorkloadFile):
            limit.count(arrival.when, cause)
        yield arrival


@dataclass(frozen=True, slots=True)
class PatientQuery:
    """A query for one patient."""

    when: Micros
    origin: int
    content: int
    """Index of the patient in `PatientQueries.patients`."""


class PatientQueries:
    """Holders and queries of a workload that has its own contents, for an engine or kernel run.

    Contents are patients with studies from before the start. Queries by name and by date are left
    out, and so are those for patients of whom only the origin has studies.
    """

    def __init__(self, work: clinics.Clinics | WorkloadFile, seed: int, size: int) -> None:
        """Read the studies from before the start."""
        self._arrivals = arrivals_of(work, seed, size, HORIZON_US)
        held: dict[int, dict[int, None]] = {}
        for arrival in self._arrivals:
            if arrival.when >= 0:
                self._arrivals = chain([arrival], self._arrivals)
                break
            if arrival.kind == NEW:
                held.setdefault(arrival.content, {})[arrival.origin] = None
        self.patients = sorted(held)
        """The numbers of the patients, which can be as large as Patient IDs."""
        self.holders = [tuple(sorted(held[patient])) for patient in self.patients]
        """For each patient, the clinics that have studies."""

    def queries(self) -> Iterator[PatientQuery]:
        """The queries in time order. Can be called only once."""
        indexes = {patient: index for index, patient in enumerate(self.patients)}
        for arrival in self._arrivals:
            index = indexes.get(arrival.content) if arrival.kind == EXACT else None
            if index is not None and self.holders[index] != (arrival.origin,):
                yield PatientQuery(arrival.when, arrival.origin, index)


# ---------------------------------------------------------------- CSV files

COLUMNS = ("when_us", "clinic", "kind", "content", "study", "modality", "instances", "bytes")
KINDS = ("new", "exact", "wild", "dates")
"""The names of the kinds of arrivals, indexed by `NEW`, `EXACT`, `WILD` and `DATES`."""

LARGEST = (1 << 63) - 1

MAX_LINE = 10_000
"""Maximum length of a line; other columns are ignored."""


def write(arrivals: Iterable[Arrival], file: Path | str) -> int:
    """Write a workload to a file. Returns the number of arrivals.

    Raises:
        LocalFault: the file cannot be written.
    """
    rows = [_row(arrival) for arrival in arrivals]
    with writing(file, "Name another file."):
        Path(file).write_bytes(to_csv(COLUMNS, rows))
    return len(rows)


def _row(arrival: Arrival) -> tuple[int | str, ...]:
    when, origin, kind, content, study, modality, instances, size_bytes = arrival
    if kind != NEW:
        return when, origin, KINDS[kind], content, "", "", "", ""
    code = MODALITIES[modality].code
    return when, origin, KINDS[kind], content, study, code, instances, size_bytes


def read(
    file: Path | str, clinics: int, index_of: Callable[[str], int] | None = None
) -> Iterator[Arrival]:
    """Read the arrivals of a file one by one, for a mesh with this number of clinics.

    `index_of` translates the column `clinic`, if it has no indexes.

    Raises:
        LocalFault: the file cannot be read, or has a wrong line; names line and column.
    """
    last = -LARGEST
    for number, values in named_rows(Path(file), COLUMNS, MAX_LINE):
        clinic = {"clinic": str(index_of(values["clinic"]))} if index_of else {}
        line = _Line(f"{file}, line {number}", {**values, **clinic})
        arrival = line.arrival(clinics)
        if arrival.when < last:
            raise line.wrong("when_us", "is earlier than the line before", "Sort lines by time.")
        last = arrival.when
        yield arrival


class _Line:
    def __init__(self, place: str, values: Mapping[str, str]) -> None:
        self._place = place
        self._values = values

    def arrival(self, clinics: int) -> Arrival:
        kind = self._values["kind"].lower()
        if kind not in KINDS:
            raise self.wrong("kind", "is not one of " + ", ".join(KINDS))
        clinic = self._number("clinic", 0)
        if clinic >= clinics:
            raise self.wrong("clinic", f"is not one of 0 to {clinics - 1}")
        if kind != "new":
            for column in COLUMNS[4:]:
                if self._values[column]:
                    raise self.wrong(column, "must be empty for a query")
            content = self._number("content", 0 if kind != "dates" else -LARGEST)
            return Arrival(self._number("when_us", 0), clinic, KINDS.index(kind), content)
        modality = self._values["modality"].upper()
        if modality not in CODES:
            raise self.wrong("modality", "is not one of " + ", ".join(CODES))
        return Arrival(
            self._number("when_us", -LARGEST),
            clinic,
            NEW,
            self._number("content", 0),
            self._number("study", NOTHING + 1),
            CODES[modality],
            self._number("instances", 1),
            self._number("bytes", 1),
        )

    def _number(self, column: str, least: int) -> int:
        try:
            return whole_number(self._values[column], least)
        except ValueError as error:
            raise self.wrong(column, str(error)) from None

    def wrong(self, column: str, what: str, fix: str = "") -> LocalFault:
        """The error of one value."""
        return LocalFault(f"{self._place}: {column} {self._values[column]!r} {what}.", fix)
