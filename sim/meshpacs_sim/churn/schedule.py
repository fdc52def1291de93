"""Online times of nodes: computed from a churn model, from or to a CSV file, and in a simulation.

A CSV file has a header and one line for each time that a node was online, in any order:

    # nodes: 3
    # horizon_us: 3600000000
    node,up_us,down_us
    0,0,1800000000
    2,600000000,3600000000

Nodes are numbered from 0; a node without a line was always offline. Times are whole microseconds
from the start of the record. The node came online at `up_us` and was offline again at `down_us`.
Without the comments the highest node number gives the number of nodes, and the last `down_us` the
end of the record.
"""

import csv
import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from functools import partial
from itertools import pairwise, takewhile
from pathlib import Path
from typing import NamedTuple, Protocol

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.progress import ProgressLimit
from meshpacs_sim.simulation.world import World
from meshpacs_sim.table_files import named_rows, whole_number

FOREVER: Micros = 1 << 62
"""The end of a span that does not end: 146,000 years."""


class Span(NamedTuple):
    """A node is online from `up_us` until just before `down_us`."""

    up_us: Micros
    down_us: Micros


NEVER = Span(FOREVER, FOREVER + 1)
"""The sentinel that follows a node's last span."""


class Churn(Protocol):
    """A churn model. The same seed gives the same online times, and nodes are independent."""

    def spans(self, seed: int, node: int) -> Iterator[Span]:
        """The online times of a node from time 0 on, in order, with pauses between them.

        The iterator may be endless. After its last span the node stays offline.
        """
        ...


MAX_SESSIONS_PER_S = 1_000
"""Maximum sessions of one node that end within a simulated second."""


def spans_of(churn: Churn, seed: int, node: int) -> Iterator[Span]:
    """A node's online times; raises `NoProgress` if they stop advancing."""
    limit = None
    before_us = -SECOND
    for span in churn.spans(seed, node):
        if span.down_us < before_us + SECOND:  # rare, and a million nodes need no limit each
            remedy = "Give the sessions and absences of [churn] a longer time."
            limit = limit or ProgressLimit(MAX_SESSIONS_PER_S, remedy)
            limit.count(span.down_us, f"sessions of node {node}")
        before_us = span.down_us
        yield span


# ---------------------------------------------------------------- schedules


@dataclass(frozen=True, slots=True)
class Schedule:
    """Online times of one node until a horizon."""

    spans: tuple[Span, ...]
    """The online times, in order, with pauses between them, from 0 to the horizon."""
    horizon_us: Micros

    def __post_init__(self) -> None:
        before = -1
        for span in self.spans:
            if not before < span.up_us < span.down_us <= self.horizon_us:
                raise ValueError(f"a node cannot be up from {span.up_us} to {span.down_us} µs here")
            before = span.down_us

    def up_at(self, moment_us: Micros) -> bool:
        """Whether the node is online at this time."""
        after = bisect_right(self.spans, moment_us, key=lambda span: span.up_us)
        return after > 0 and moment_us < self.spans[after - 1].down_us

    def up_us(self, since_us: Micros = 0, until_us: Micros | None = None) -> Micros:
        """Total time online between two times; by default until the horizon."""
        until_us = self.horizon_us if until_us is None else until_us
        return sum(
            max(0, min(span.down_us, until_us) - max(span.up_us, since_us)) for span in self.spans
        )

    @property
    def availability(self) -> Fraction:
        """The exact share of time online."""
        return Fraction(self.up_us(), self.horizon_us)


def schedule(churn: Churn, seed: int, node: int, horizon_us: Micros) -> Schedule:
    """The online times of one node until a horizon."""
    spans = takewhile(lambda span: span.up_us < horizon_us, spans_of(churn, seed, node))
    cut = (Span(span.up_us, min(span.down_us, horizon_us)) for span in spans)
    return Schedule(tuple(cut), horizon_us)


class Presence:
    """Tracks which nodes are online as time advances. Needs under 1 kB for each node."""

    def __init__(self, churn: Churn, seed: int, size: int) -> None:
        self._spans = [spans_of(churn, seed, node) for node in range(size)]
        self._current = [next(spans, NEVER) for spans in self._spans]
        self._time_us: Micros = 0
        self.came = self.went = 0
        """How often nodes came online and went offline, from time 0 to the latest `at()`."""

    def at(self, moment_us: Micros) -> list[bool]:
        """Whether each node is online at this time.

        Raises:
            ValueError: the time is before that of the last call.
        """
        if moment_us < self._time_us:
            raise ValueError(f"{moment_us} µs is before {self._time_us} µs, the time asked last")
        before_us, self._time_us = self._time_us, moment_us
        for node, span in enumerate(self._current):
            while span.down_us <= moment_us:
                if before_us < span.up_us:
                    self.came += 1
                self.went += 1
                span = self._current[node] = next(self._spans[node], NEVER)  # noqa: PLW2901
            if before_us < span.up_us <= moment_us:
                self.came += 1
        return [span.up_us <= moment_us for span in self._current]


# ---------------------------------------------------------------- churn in a simulation

_SILENT = word(b"churn silent")


def follow(world: World, churn: Churn, *, silent_percent: int = 0) -> None:
    """Switch hosts on and off from now on, following a churn model with the simulation's seed.

    A host that is switched off closes its links; in `silent_percent` of cases it does not, as after
    a power cut. Hosts that other code has stopped or started stay as they are until their next
    change. A frozen overlay needs `relink_us` of `World` to open its links again.

    Raises:
        ValueError: `silent_percent` is not a percentage.
    """
    if not 0 <= silent_percent <= 100:
        raise ValueError(f"silent_percent: {silent_percent} is not between 0 and 100")
    spans = [spans_of(churn, world.seed, host.index) for host in world.hosts]
    stops: Counter[int] = Counter()

    def switch(node: int, span: Span) -> None:
        """Bring a host into its present state, and schedule its next change."""
        host = world.hosts[node]
        is_over = span.down_us <= world.now
        span = next(spans[node], NEVER) if is_over else span
        is_up = span.up_us <= world.now and not is_over
        if is_up and host.engine is None:
            faults.restart(world, node)
        elif not is_up and host.engine is not None:
            chance = draw(world.seed, node, _SILENT, stops[node]) * 100 >> 64
            stops[node] += 1
            faults.crash(world, node, power_cut=chance < silent_percent)
            # Its links are closed; from now on its kernel answers nobody.
            host.powered_off = True
        if (change := span.down_us if is_up else span.up_us) < FOREVER:
            world.at(change, partial(switch, node, span))

    for node, node_spans in enumerate(spans):
        switch(node, next((span for span in node_spans if span.down_us > world.now), NEVER))


# ---------------------------------------------------------------- CSV files

COLUMNS = ("node", "up_us", "down_us")

HEADER = ",".join(COLUMNS)

MAX_SPANS = 5_000_000
"""Maximum lines of a record. Each needs about 200 bytes of memory while it is read."""

MAX_NODES = 1_000_000
"""Maximum nodes of a record: as many as the compiled searches support."""

MAX_LINE = 1_000
"""Maximum length of a line. Three numbers of 19 digits have 59; other columns are ignored."""

_COMMENT = re.compile(r"(nodes|horizon_us)\s*:\s*([0-9]{1,18})")


@dataclass(frozen=True, slots=True)
class Recorded:
    """Recorded online times as a churn model. The seed does not matter."""

    schedules: tuple[Schedule, ...]
    """The schedule of each node, all with the same horizon."""

    @property
    def horizon_us(self) -> Micros:
        """The end of the record."""
        return self.schedules[0].horizon_us

    def spans(self, seed: int, node: int) -> Iterator[Span]:  # noqa: ARG002
        """See `Churn`. After the end of the record all nodes are offline.

        Raises:
            LocalFault: the record has no such node.
        """
        if node >= len(self.schedules):
            raise LocalFault(
                f"The record has {len(self.schedules)} nodes, and the mesh has node {node}.",
                "Use a smaller mesh, or set `# nodes` if the others were always offline.",
            )
        return iter(self.schedules[node].spans)


def read_record(path: Path) -> Recorded:
    """Read a CSV file.

    Raises:
        LocalFault: the file cannot be read, or has a wrong line; names file and line.
    """
    reader = _RecordReader(path)
    for line, cells in named_rows(path, COLUMNS, MAX_LINE, reader.add_comment):
        reader.add(line, cells)
    return Recorded(reader.schedules())


def read_named_record(path: Path, index_of: Callable[[str], int], size: int) -> Recorded:
    """Read a CSV file whose nodes have names, of which `index_of` knows `size`.

    Raises:
        LocalFault: the file cannot be read, or has a wrong line.
    """
    reader = _RecordReader(path)
    for line, cells in named_rows(path, COLUMNS, MAX_LINE, reader.add_comment):
        reader.add(line, {**cells, "node": str(index_of(cells["node"]))})
    return Recorded(reader.schedules(size))


def write_record(
    path: Path, schedules: Sequence[Schedule], names: Sequence[int] | Sequence[str] = ()
) -> None:
    """Write a CSV file, with the nodes' numbers or `names` if given, and the latest horizon."""
    names = names or range(len(schedules))
    nodes = max((name + 1 for name in names if isinstance(name, int)), default=len(names))
    with path.open("w", encoding="utf-8", newline="\n") as file:
        horizon_us = max((schedule.horizon_us for schedule in schedules), default=0)
        file.write(f"# nodes: {nodes}\n# horizon_us: {horizon_us}\n{HEADER}\n")
        rows = csv.writer(file, lineterminator="\n", quoting=csv.QUOTE_NONNUMERIC)
        for node, schedule in zip(names, schedules, strict=True):
            rows.writerows((node, *span) for span in schedule.spans)


class _RecordReader:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._comments: dict[str, int] = {}
        """Values of `# nodes` and `# horizon_us`."""
        self._spans: dict[int, list[tuple[Span, int]]] = {}
        """For each node its spans, each with its line number."""
        self._count = 0

    def add_comment(self, text: str) -> None:
        """Read the number of nodes or the horizon."""
        if comment := _COMMENT.fullmatch(text):
            self._comments[comment[1]] = int(comment[2])

    def add(self, line: int, cells: Mapping[str, str]) -> None:
        """Read the next span."""
        node, up_us, down_us = (self._number(line, name, cells[name]) for name in COLUMNS)
        if up_us >= down_us:
            raise self._fault(f"node {node} comes at {up_us} and goes no later than that", line)
        if node >= MAX_NODES:
            raise self._fault(f"node {node} is beyond the {MAX_NODES} that a record may have", line)
        self._count += 1
        if self._count > MAX_SPANS:
            raise self._fault(f"there are more than {MAX_SPANS} spans", line)
        self._spans.setdefault(node, []).append((Span(up_us, down_us), line))

    def _number(self, line: int, column: str, text: str) -> int:
        try:
            return whole_number(text)
        except ValueError as error:
            raise self._fault(f"{column} {text!r} {error}", line) from None

    def schedules(self, nodes: int = 0) -> tuple[Schedule, ...]:
        """The schedules of all nodes, after the last line; by default the file tells how many."""
        nodes = nodes or self._comments.get("nodes", max(self._spans, default=-1) + 1)
        latest_us = max(
            (span.down_us for spans in self._spans.values() for span, _ in spans), default=0
        )
        horizon_us = self._comments.get("horizon_us", latest_us)
        if not 0 < nodes <= MAX_NODES or not horizon_us:
            raise LocalFault(
                f"{self._path}: a record needs 1 to {MAX_NODES} nodes and a duration, not "
                f"{nodes} nodes and {horizon_us} µs.",
                "Correct `# nodes` and `# horizon_us`, or add lines.",
            )
        for node, rows in self._spans.items():
            if node >= nodes:
                raise self._fault(f"there is no node {node}: `# nodes` is {nodes}", rows[0][1])
        return tuple(self._schedule(node, horizon_us) for node in range(nodes))

    def _schedule(self, node: int, horizon_us: Micros) -> Schedule:
        rows = sorted(self._spans.get(node, ()))
        for span, line in rows:
            if span.down_us > horizon_us:
                raise self._fault(f"node {node} goes after the horizon of {horizon_us}", line)
        for (before, other), (span, line) in pairwise(rows):
            if span.up_us <= before.down_us:
                raise self._fault(
                    f"node {node} comes at {span.up_us}, and by line {other} it was up until "
                    f"{before.down_us}",
                    line,
                )
        return Schedule(tuple(span for span, _ in rows), horizon_us)

    def _fault(self, what: str, line: int) -> LocalFault:
        return LocalFault(
            f"{self._path}, line {line}: {what}.",
            "`meshpacs help simulator` describes the format.",
        )
