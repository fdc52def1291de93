"""The results of a run: six tables for both fidelities, two optional ones, and their files.

`Recording` collects them during the run. All columns come from integers or from one exact division,
so the same seed gives the same bytes on every host with the same versions of meshpacs and
pyarrow. docs/simulator.md explains each column.
"""

import io
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any, Literal

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet

from meshpacs.common.errors import Damaged
from meshpacs.common.ids import Micros
from meshpacs_sim.lab.message_trace import TRACE, MessageTrace
from meshpacs_sim.lab.own_measures import PREFIX, OwnMeasures
from meshpacs_sim.lab.query_drawing import OVERLAY, QueryDrawing
from meshpacs_sim.lab.scenario import Measure
from meshpacs_sim.statistics.batch_means import run_mean, run_proportion
from meshpacs_sim.strategies.strategy import Bools, Copies

Format = Literal["parquet", "csv"]


ByType = Mapping[tuple[str, str], int]
"""Counts by the purpose and the type of messages."""

Int32 = Annotated[int, 32]


@dataclass(slots=True)
class QueryRow:
    """One row of `queries`, which has the queries in the order of sending."""

    query: Int32
    asked_us: Micros
    origin: Int32
    content: int
    ended: str
    """`answered`; `refused` by the origin's rate limit; `lost`: the origin went offline; `nobody`
    was online."""
    warm_up: bool
    copies: Int32
    copies_up: Int32
    discovered: bool = False
    retrievable: bool = False
    copies_found: Int32 = 0
    messages: int = 0
    bytes: int = 0
    duplicates: int = 0
    hops: Int32 = -1
    latency_us: int = -1
    took_us: int = -1
    reached: Int32 = 0
    coverage: float = 0.0
    complete: bool | None = False
    """Whether all members answered; None with the kernel, which does not know."""
    local: bool = False
    """Whether the origin had a copy itself, which no other column counts; for a patient, of another
    clinic's study. The measure `retrievable_or_local` includes it."""


_TYPES: dict[Any, str] = {Int32: "int32", int: "int64", float: "float64", str: "string"}
QUERIES = pa.schema((field.name, _TYPES.get(field.type, "bool")) for field in fields(QueryRow))

LOADS = pa.schema(
    [
        ("node", pa.int32()),
        ("received", pa.int64()),
        ("received_bytes", pa.int64()),
        ("sent", pa.int64()),
        ("sent_bytes", pa.int64()),
    ]
)
"""One row for each node: messages of searches. The kernel only counts `received`."""

FILE_NODE = pa.field("file_node", pa.int64())
"""A further column of `loads` if an edge list was renumbered: the node's number in that file."""

NAME_SUFFIX = "_name"
"""If a graph file names its nodes, each column of nodes has a further one with this suffix."""

MESSAGES = pa.schema(
    [
        ("purpose", pa.string()),
        ("type", pa.string()),
        ("messages", pa.int64()),
        ("bytes", pa.int64()),
    ]
)
"""One row for each message type and purpose: `search`, `lists`, `upkeep`, `copies` or `attack`."""

AVAILABILITY = pa.schema(
    [
        ("when_us", pa.int64()),
        ("nodes_up", pa.int32()),
        ("contents_available", pa.int32()),
        ("copies", pa.int64()),
        ("copies_up", pa.int64()),
    ]
)
"""One row for each sample of the copies that are online."""

TRAFFIC = pa.schema(
    [
        ("from_us", pa.int64()),
        ("until_us", pa.int64()),
        ("purpose", pa.string()),
        ("messages", pa.int64()),
        ("bytes", pa.int64()),
    ]
)
"""One row for each sampling interval and purpose, with the traffic that all nodes sent."""

TOTALS = pa.schema([("what", pa.string()), ("value", pa.float64())])
"""Numbers about the whole run."""

SCHEMAS: Mapping[str, Any] = {
    "queries": QUERIES,
    "loads": LOADS,
    "messages": MESSAGES,
    "availability": AVAILABILITY,
    "totals": TOTALS,
    "traffic": TRAFFIC,
    "trace": TRACE,
    "overlay": OVERLAY,
}

OPTIONAL = {"trace": "measure.trace=true", "overlay": "measure.drawn_query=0"}
"""The tables that a run writes only on request, each with a setting that requests it."""


@dataclass(frozen=True, eq=False)
class Results:
    """The tables of one run, as pyarrow tables with the schemas above."""

    queries: Any
    loads: Any
    messages: Any
    availability: Any
    totals: Any
    traffic: Any = field(default_factory=TRAFFIC.empty_table)
    """The table `traffic`; empty in results from before 0.3.0."""
    trace: Any = None
    """The table `trace`; None without `measure.trace`."""
    overlay: Any = None
    """The table `overlay`; None without `measure.drawn_query`."""

    def files(self, form: Format = "parquet") -> dict[str, bytes]:
        """The content of each table's file, by file name."""
        tables = {f"{name}.{form}": getattr(self, name) for name in SCHEMAS}
        return {file: encoded(rows, form) for file, rows in tables.items() if rows is not None}


def table(name: str, columns: Mapping[str, Any]) -> Any:
    """A table with the schema that `SCHEMAS` has for `name`; missing columns are null."""
    schema = SCHEMAS[name]
    length = len(next(iter(columns.values())))
    arrays = [
        pa.array(columns[field.name], field.type)
        if field.name in columns
        else pa.nulls(length, field.type)
        for field in schema
    ]
    return pa.Table.from_arrays(arrays, schema=schema)


def read(folder: Path, files: Collection[str]) -> Results:
    """Read a run's tables from a folder, as Parquet or CSV, whichever `files` lists.

    Raises:
        Damaged: a table is missing or cannot be read.
    """
    tables = {}
    for name, schema in SCHEMAS.items():
        parquet = folder / f"{name}.parquet"
        csv = folder / f"{name}.csv"
        try:
            if parquet.name in files:
                whole = _with_further_columns(schema, pyarrow.parquet.read_schema(parquet).names)
                tables[name] = pyarrow.parquet.read_table(parquet, schema=whole)
            elif csv.name in files or name not in ("traffic", *OPTIONAL):
                with pyarrow.csv.open_csv(csv) as reader:
                    whole = _with_further_columns(schema, reader.schema.names)
                types = pyarrow.csv.ConvertOptions(column_types=whole)
                tables[name] = pyarrow.csv.read_csv(csv, convert_options=types)
        except (OSError, pa.ArrowInvalid) as error:
            raise Damaged(
                f"The table {name} in {folder} cannot be read: {error}.", "Run the scenario again."
            ) from error
    return Results(**tables)


def _with_further_columns(schema: Any, names: Sequence[str]) -> Any:
    if FILE_NODE.name in names:
        schema = schema.append(FILE_NODE)
    for name in names:
        if name.startswith(PREFIX):
            schema = schema.append(pa.field(name, pa.float64()))
        elif name.endswith(NAME_SUFFIX):
            schema = schema.append(pa.field(name, pa.string()))
    return schema


def encoded(rows: Any, form: Format) -> bytes:
    """The content of a table's file."""
    buffer = io.BytesIO()
    if form == "csv":
        # pyarrow 18 writes the header twice if the table's first chunk is empty.
        pyarrow.csv.write_csv(rows.combine_chunks(), buffer)
    else:
        pyarrow.parquet.write_table(rows, buffer, compression="zstd")
    return buffer.getvalue()


class Recording:
    """Collects the rows, counts and samples of a run."""

    def __init__(self, copies: Copies, content_numbers: Sequence[int] = ()) -> None:
        """Start without rows.

        `copies` are the holders whose availability `sample` counts. `content_numbers` replace the
        indexes of contents in the table `queries`.
        """
        self._content_numbers = content_numbers
        self._copies = copies
        self._content_of_copy = np.repeat(np.arange(copies.contents), copies.counts)
        self.rows: list[QueryRow] = []
        self.loads: dict[str, Any] = {}
        self.messages: list[tuple[str, str, int, int | None]] = []
        """Purpose, type, number of messages, bytes."""
        self.totals: dict[str, float] = {"contents": int((copies.counts > 0).sum())}
        self.trace: MessageTrace | None = None
        self.drawing: QueryDrawing | None = None
        self.own = OwnMeasures()
        self.samples: list[tuple[int, ...]] = []
        """Rows of `availability`."""
        self._traffic: list[tuple[Micros, Counter[str], Counter[str]]] = [(0, Counter(), Counter())]
        """Messages and bytes by purpose, from the start until each time."""

    def sample(self, when: Micros, online: Bools, copies: Copies | None = None) -> None:
        """Count the copies that are online. `copies` are the holders from now on."""
        if copies is not None and copies is not self._copies:
            self._copies = copies
            self._content_of_copy = np.repeat(np.arange(copies.contents), copies.counts)
            self.totals["contents"] = max(self.totals["contents"], int((copies.counts > 0).sum()))
        copy_online = online[self._copies.holders]
        available = np.zeros(self._copies.contents, bool)
        available[self._content_of_copy[copy_online]] = True
        counts = (online.sum(), available.sum(), len(copy_online), copy_online.sum())
        self.samples.append((when, *map(int, counts)))

    def count_traffic(self, when: Micros, messages: ByType, sizes: ByType) -> None:
        """End an interval of `traffic`, given the messages and bytes since the start."""
        if not when:
            return
        if when == self._traffic[-1][0]:
            self._traffic.pop()
        self._traffic.append((when, _by_purpose(messages), _by_purpose(sizes)))

    def count_traffic_of_queries(self, interval: Micros) -> None:
        """Count the whole cost of each query in the interval in which it was asked."""
        messages = size = 0
        key = ("search", "")
        until = interval
        for row in self.rows:
            while until < row.asked_us:
                self.count_traffic(until, {key: messages}, {key: size})
                until += interval
            messages += row.messages
            size += row.bytes
        if self.rows:
            self.count_traffic(self.rows[-1].asked_us, {key: messages}, {key: size})

    def _traffic_table(self) -> Any:
        rows = [
            (since, until, kind, messages[kind] - messages_before[kind], size[kind] - before[kind])
            for (since, messages_before, before), (until, messages, size) in pairwise(self._traffic)
            for kind in sorted(self._traffic[-1][1])
        ]
        return _of_rows("traffic", rows)

    def results(self) -> Results:
        """Everything recorded so far, as tables."""
        rows = [asdict(row) for row in self.rows]
        for row in rows if self._content_numbers else ():
            row["content"] = self._content_numbers[row["content"]]
        queries = table("queries", {name: [row[name] for row in rows] for name in QUERIES.names})
        for name, values in self.own.columns([row.query for row in self.rows]).items():
            queries = queries.append_column(name, pa.array(values, pa.float64()))
        return Results(
            queries=queries,
            loads=table("loads", self.loads or {"node": []}),
            messages=_of_rows("messages", sorted(self.messages)),
            availability=_of_rows("availability", self.samples),
            totals=_of_rows("totals", (self.totals | self.own.totals()).items()),
            traffic=self._traffic_table(),
            trace=self.trace.table() if self.trace else None,
            overlay=self.drawing.table() if self.drawing else None,
        )


def _of_rows(name: str, rows: Collection[Sequence[Any]]) -> Any:
    return table(
        name, {key: [row[at] for row in rows] for at, key in enumerate(SCHEMAS[name].names)}
    )


def _by_purpose(counts: ByType) -> Counter[str]:
    sums: Counter[str] = Counter()
    for (purpose, _), count in counts.items():
        sums[purpose] += count
    return sums


MIN_OBSERVATIONS = 30
"""Minimum queries before the first check of precision.

With fewer, a run could stop because a few values are equal by chance.
"""

BOOLEAN_COLUMNS = frozenset({"discovered", "retrievable"})


def is_precise(rows: Sequence[QueryRow], measure: Measure) -> bool:
    """Whether the confidence interval is narrow enough for the run to stop."""
    if not measure.half_width:
        return False
    counted = [row for row in rows if row.ended and not row.warm_up]
    if measure.of == "latency_us":
        counted = [row for row in counted if row.discovered]
    values = [int(getattr(row, measure.of)) for row in counted]
    if len(values) < MIN_OBSERVATIONS:
        return False
    mean = run_proportion if measure.of in BOOLEAN_COLUMNS else run_mean
    batched = mean(values, measure.confidence)
    return not batched.correlated and batched.estimate.relative <= measure.half_width
