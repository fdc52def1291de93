"""A scenario: the description of one experiment, read from a TOML file and checked as a whole.

Each class is a table of the file. The docstrings of classes and fields are also the reference of
all keys (`meshpacs-sim keys`). Times are in seconds in the file, and in microseconds elsewhere.
Limits without a source are defaults that nobody has measured.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from msgspec import Meta

from meshpacs.common.errors import LocalFault
from meshpacs.common.text_files import parse_toml, read_text
from meshpacs_sim.choices import OneOf
from meshpacs_sim.churn.models import CHURN, ChurnTable, NoChurn
from meshpacs_sim.lab import dotted_keys, toml_tables
from meshpacs_sim.lab.former_defaults import as_it_ran, graph_file_table, is_stored
from meshpacs_sim.lab.own_code import code_digests
from meshpacs_sim.lab.timed_faults import Fault
from meshpacs_sim.lab.topology import TOPOLOGIES, Meshpacs, Snap, Topology, check
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.simulation.adversaries import ADVERSARY_TABLES, Adversaries, Liars, NoAdversaries
from meshpacs_sim.simulation.conditions import Conditions
from meshpacs_sim.simulation.latency import MODELS as LATENCIES
from meshpacs_sim.simulation.latency import Constant
from meshpacs_sim.simulation.network import Latencies, Latency
from meshpacs_sim.strategies.catalogue import ENGINE, KERNEL, PLAIN
from meshpacs_sim.strategies.placement import (
    MAX_REPLICATION_CELLS,
    PLACEMENT_CHOICES,
    REPLICATION_CHOICES,
    GivenCounts,
    NoReplication,
    Placement,
)
from meshpacs_sim.strategies.protocol import SearchProtocol
from meshpacs_sim.strategies.replication import Replication
from meshpacs_sim.strategies.shared_study import Viewers
from meshpacs_sim.workload.models import WORKLOADS, Workload, WorkloadTable
from meshpacs_sim.workload.open_lists import OpenLists

Fidelity = Literal["engine", "kernel"]

ENGINE_NODES = 5_000
"""Largest mesh for the engine: with more nodes, one flood takes minutes."""

KERNEL_NODES = 1_000_000

FILE_KEY = "file"
"""The key that names a file, in any table."""

COORDINATES = "mesh.topology.coordinates"

Seconds = Annotated[float, Meta(ge=0, le=31_536_000)]
"""A duration in seconds, of at most a year."""


@dataclass(frozen=True, slots=True)
class Mesh:
    """The nodes of the mesh and the links between them."""

    size: Annotated[int, Meta(ge=2, le=KERNEL_NODES)] = 60
    """Number of nodes; at most 5,000 with the engine."""
    topology: Annotated[Topology, OneOf("kind", TOPOLOGIES, members=("built",))] = field(
        default_factory=Meshpacs
    )
    """The graph of the links."""
    overlay: Literal["auto", "own", "frozen"] = "auto"
    """`own`: nodes build their overlay and replace offline neighbours, as real nodes do; any
    topology but `meshpacs` is ignored. `frozen`: only the links of the topology, dialled again when
    they fail. `auto`: `own` with the topology `meshpacs`, else `frozen`."""
    ping_s: Annotated[float, Meta(ge=1, le=86_400)] = 30.0
    """Engine only: mean time between two pings on a link; real nodes have 30. Pings take most of
    the time of a run of days. With fewer, upkeep is lower and silent stops are noticed later."""
    pruning: bool = True
    """Engine only: queries to everyone are pruned floods, as between real nodes; else full floods.
    The kernel counts full floods."""

    @property
    def repaired(self) -> bool:
        """Whether the nodes build and repair their own overlay."""
        if self.overlay == "auto":
            return isinstance(self.topology, Meshpacs)
        return self.overlay == "own"

    @property
    def own_topology(self) -> Meshpacs:
        """The overlay that the nodes build, if they build their own."""
        return self.topology if isinstance(self.topology, Meshpacs) else Meshpacs()

    def __post_init__(self) -> None:
        """Check that the topology exists for this number of nodes.

        Raises:
            ValueError: there is no such topology.
        """
        if not self.repaired:
            try:
                check(self.topology, self.size)
            except ValueError as error:
                raise ValueError(f"topology: {error}; mesh.size is {self.size:,}") from error


@dataclass(frozen=True, slots=True)
class Content:
    """The studies that are searched for, and their holders."""

    contents: Annotated[int, Meta(ge=1, le=1_000_000)] = 100
    """Number of studies."""
    copies: Annotated[
        tuple[Annotated[int, Meta(ge=1, le=KERNEL_NODES)], ...], Meta(min_length=1, max_length=64)
    ] = (1,)
    """Number of random holders of each study. Studies take several numbers in turn, so that one run
    shows success by number of copies."""
    zipf: Annotated[float, Meta(ge=0, le=4)] = 0.0
    """Exponent s of popularity: the i-th study is searched for in proportion to 1 / i^s. 0: all
    studies equally often."""
    placement: Annotated[
        GivenCounts | Placement,
        OneOf("by", PLACEMENT_CHOICES, default="counted", members=("place", "budget")),
    ] = field(default_factory=GivenCounts)
    """How a budget of copies is divided among the studies. All but `counted` ignore `copies`."""
    replication: Annotated[
        NoReplication | Replication,
        OneOf("rule", REPLICATION_CHOICES, default="none", members=("replicate",)),
    ] = field(default_factory=NoReplication)
    """Which copies earlier searches have left."""
    earlier_searches: Annotated[int, Meta(ge=0, le=10_000_000)] = 10_000
    """Number of searches before the run, if there is a replication. All nodes are online for them,
    and their cost is not counted."""

    def check(self, nodes: int) -> None:
        """Check that `nodes` nodes can hold the copies.

        Raises:
            ValueError: there are too many copies, or too few.
        """
        if not isinstance(self.placement, GivenCounts):
            most = self.contents * nodes
            budget = self.placement.budget
            if not self.contents <= budget <= most:
                raise ValueError(
                    f"has content.placement.budget {budget:,}, and {self.contents:,} contents on "
                    f"{nodes:,} nodes have {self.contents:,} to {most:,} copies"
                )
        elif max(self.copies) > nodes:
            raise ValueError(f"has content.copies {max(self.copies)}, but only {nodes} nodes")
        if (
            not isinstance(self.replication, NoReplication)
            and self.contents * nodes > MAX_REPLICATION_CELLS
        ):
            raise ValueError(
                f"has content.replication, which allows {MAX_REPLICATION_CELLS:,} studies × nodes, "
                f"not {self.contents:,} × {nodes:,}"
            )


@dataclass(frozen=True, slots=True)
class Measure:
    """How many queries are measured, and how exactly."""

    queries: Annotated[int, Meta(ge=1, le=10_000_000)] = 100
    """Largest number of queries in a run."""
    duration_s: Seconds = 0.0
    """Simulated time after which no more queries are sent; 0: no limit."""
    warm_up_s: Seconds = 5.0
    """Simulated time before the first query, in which links and sessions settle."""
    warm_up_queries: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    """Number of queries at the beginning that are marked as warm-up."""
    batch: Annotated[int, Meta(ge=1, le=1_000_000)] = 50
    """Number of queries between two checks of `half_width`. The kernel also sends a batch at one
    moment, so that the same nodes are online for all its queries."""
    half_width: Annotated[float, Meta(ge=0, le=1)] = 0.0
    """The run stops when the confidence interval of `of` is at most ± this share of the mean; 0: it
    sends all queries."""
    of: Literal["discovered", "retrievable", "messages", "bytes", "latency_us"] = "discovered"
    """The result column that `half_width` refers to."""
    confidence: Annotated[float, Meta(gt=0.5, lt=1)] = 0.95
    """Confidence level of all intervals."""
    sample_s: Annotated[float, Meta(ge=0.0001, le=31_536_000)] = 60.0
    """Simulated time between two rows of the tables `availability` and `traffic`."""
    trace: bool = False
    """Engine only: also write the table `trace`, with a row for each message."""
    drawn_query: Annotated[int, Meta(ge=-1, le=10_000_000)] = -1
    """Number of a query, from 0, whose path the plot `overlay` shows; -1: none. The mesh may have
    up to 500 nodes."""
    copy_cost: Annotated[float, Meta(ge=0, le=1e9)] = 0.0
    """Cost of each copy of a study after the first, in messages per query: the messages that the
    copy is worth, divided by the searches for its study. Only the plot `hit-rates` counts it."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """One experiment with one seed."""

    name: Annotated[str, Meta(min_length=1, max_length=200)] = "unnamed"
    """Title in plots and reports."""
    about: Annotated[str, Meta(max_length=4000)] = ""
    """Purpose of the experiment, in a sentence or two."""
    seed: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)] = 1
    """Seed of all random numbers. Topology, holders and queries depend on it but not on the search
    strategy."""
    fidelity: Fidelity = "engine"
    """`engine`: the protocol code of real nodes, message by message. `kernel`: compiled models, up
    to 1,000,000 nodes."""
    mesh: Mesh = field(default_factory=Mesh)
    search: Annotated[
        Any,
        OneOf("strategy", ENGINE, "fidelity", {"kernel": KERNEL}, members=("search", "upkeep")),
    ] = None
    """The search strategy and its parameters."""
    content: Content = field(default_factory=Content)
    copies: CopiesTable = field(default_factory=CopiesTable)
    viewers: Viewers = field(default_factory=Viewers)
    workload: Annotated[
        WorkloadTable, OneOf("kind", WORKLOADS, default="steady", members=("arrivals",))
    ] = field(default_factory=Workload)
    """The queries: their origins, contents and times."""
    churn: Annotated[ChurnTable, OneOf("model", CHURN, members=("model", "silent_percent"))] = (
        field(default_factory=NoChurn)
    )
    """When each node is online."""
    roads: Annotated[Latencies, OneOf("model", LATENCIES)] = field(default_factory=Latency)
    """One-way latencies. If it is set, the coordinates of a graph file give none."""
    links: Conditions = field(default_factory=Conditions)
    adversaries: Annotated[Adversaries, OneOf("kind", ADVERSARY_TABLES)] = field(
        default_factory=NoAdversaries
    )
    """Members that attack the mesh. They send no queries that are measured."""
    measure: Measure = field(default_factory=Measure)
    faults: tuple[Fault, ...] = ()
    """Partitions, slow links and mass failures at given times."""
    lists: OpenLists = field(default_factory=OpenLists)

    def __post_init__(self) -> None:
        """Check values that depend on each other.

        Raises:
            ValueError: two of them exclude each other.
        """
        if self.search is None:
            strategies = ENGINE if self.fidelity == "engine" else KERNEL
            object.__setattr__(self, "search", strategies[PLAIN]())
        if self.fidelity == "engine":
            self._check_engine()
        else:
            self._check_kernel()
        if not isinstance(self.workload, Workload) and self.content != Content():
            raise ValueError("has a table content, and a workload that already sets who holds what")
        if self.copies.days:
            self._check_copies()
        if self.viewers.count:
            self._check_viewers()
        if not isinstance(self.mesh.topology, Snap):  # only its file has the number of nodes
            self.content.check(self.mesh.size)

    def _check_engine(self) -> None:
        if self.mesh.size > ENGINE_NODES:
            raise ValueError(
                f"has mesh.size {self.mesh.size:,}, but the engine simulates at most "
                f'{ENGINE_NODES:,} nodes; fidelity = "kernel" simulates more'
            )
        if self.links.reachable_percent < 100 and not self.mesh.repaired:
            raise ValueError('has links.reachable_percent, which takes mesh.overlay = "own"')
        if any(fault.bps for fault in self.faults) and not self.links.lines:
            raise ValueError("has faults.bps, which takes links.lines; `[{}]` sets no other limit")
        if isinstance(self.search, SearchProtocol):
            if isinstance(self.adversaries, Liars):
                raise ValueError("has adversaries.kind lie, which cannot forge custom protocols")  # noqa: TRY004
        # A kernel strategy from the catalogue is accepted: its name also selects the engine's.
        elif type(self.search) not in (*ENGINE.values(), *KERNEL.values()):
            raise ValueError('has a search.strategy that takes fidelity = "kernel"')

    def _check_kernel(self) -> None:
        engine_only = {
            "a custom protocol as search.strategy": isinstance(self.search, SearchProtocol),
            "lists.clinics": self.lists.clinics > 0,
            "measure.trace": self.measure.trace,
            "the table links": not self.links.is_ideal,
            "the table adversaries": self.adversaries != NoAdversaries(),
            "a faults.kind other than crash": any(fault.kind != "crash" for fault in self.faults),
            "a roads.model that is neither uniform nor constant": not isinstance(
                self.roads, Latency | Constant
            ),
        }
        for what, is_set in engine_only.items():
            if is_set:
                raise ValueError(f'has {what}, which takes fidelity = "engine"')

    def _check_copies(self) -> None:
        self.copies.check(self.mesh.size)
        if self.fidelity == "engine" and self.copies.strategy == "oracle":
            raise ValueError('has copies.strategy oracle, which takes fidelity = "kernel"')
        if self.fidelity == "kernel" and not isinstance(self.workload, Workload):
            raise ValueError(
                "has copies.days and a workload that sets who holds what, which takes "
                'fidelity = "engine"'
            )
        if self.content != Content(contents=self.content.contents):
            raise ValueError(
                "has copies.days and a table content with more than the number of contents; use "
                "only one of them"
            )

    def _check_viewers(self) -> None:
        """Refuse tables that have no effect on viewers."""
        usual = type(self)(fidelity=self.fidelity)
        tables = "mesh", "search", "content", "copies", "workload", "churn", "links", "adversaries"
        for name in (*tables, "faults", "lists"):
            if getattr(self, name) != getattr(usual, name):
                raise ValueError(f"has viewers.count and a table {name}; use only one of them")

    @classmethod
    def load(cls, file: Path | str) -> Self:
        """Read a scenario file or an example, without its table `[sweep]`.

        Raises:
            LocalFault: it cannot be read, or a key or a value is wrong; the message has the line.
        """
        tree, text = read_toml(scenario_file(file))
        tree.pop("sweep", None)
        return cls.of(tree, str(file), text)

    @classmethod
    def of(cls, tree: Mapping[str, Any], file: str = "scenario", text: str = "") -> Self:
        """The scenario that these tables describe; `file` and its `text` are for error messages.

        Raises:
            LocalFault: a key or a value is wrong.
        """
        tables = dotted_keys.as_tables(cls, tree)
        graph_file_table(tables).setdefault("coordinates", "roads" not in tables)
        return toml_tables.read(cls, tables, file, text)

    @property
    def uses_coordinates(self) -> bool:
        """Whether links get their latencies from a graph file's coordinates, if it has any.

        They do not if the scenario sets `roads`. Values that equal the defaults cannot show that,
        so `of` and `vary` then turn the topology's key off. Otherwise one point of a sweep over
        `roads` would use another model than the rest, and so would a scenario that 0.10.0 wrote.
        """
        topology = self.mesh.topology
        return isinstance(topology, Snap) and topology.coordinates and self.roads == Latency()

    @property
    def tree(self) -> dict[str, Any]:
        """All tables and keys, with defaults."""
        return toml_tables.dump(self)

    @property
    def text(self) -> str:
        """The canonical TOML: every key, always in the same order."""
        return toml_tables.to_toml(self.tree)

    @property
    def inputs(self) -> dict[str, str]:
        """The SHA-256 digests of the files and user-defined classes that the scenario names.

        Raises:
            LocalFault: one cannot be read.
        """
        return {name: _digest_of(Path(name)) for name in _files(self.tree)} | code_digests(self)

    @property
    def digest(self) -> str:
        """SHA-256 of the canonical text and of the digests of all files that it names."""
        parts = [self.text, *(f"{digest}\n" for digest in self.inputs.values())]
        return hashlib.sha256("".join(parts).encode()).hexdigest()

    def vary(self, values: Mapping[str, Any], file: str = "scenario") -> Self:
        """A copy of the scenario with other values: `{"mesh.size": 200, "seed": 7}`.

        Values are given by dotted keys. A table is replaced as a whole, before single keys are set.

        Raises:
            LocalFault: a key is unknown, or a value impossible.
        """
        return type(self).of(self.tree_with(values), file)

    def tree_with(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """The tables of `vary(values)`, before they are checked."""
        tree = self.tree
        if values.get("fidelity", self.fidelity) != self.fidelity:
            # The other fidelity's strategy of this name may lack keys that nobody has set.
            for key in fields(self.search):
                if getattr(self.search, key.name) == key.default:
                    tree["search"].pop(key.name, None)
        values = dotted_keys.as_tables(Scenario, values)
        dotted_keys.set_values(Scenario, tree, values)
        graph_file_table(tree).setdefault("coordinates", True)
        sets_roads = any(dotted_keys.is_within(key, "roads") for key in values)
        if sets_roads and COORDINATES not in flat_values(values):
            graph_file_table(tree)["coordinates"] = False
        return tree


def flat_values(tree: Mapping[str, Any], path: str = "") -> dict[str, Any]:
    """The values of nested tables by dotted key."""
    values: dict[str, Any] = {}
    for key, value in tree.items():
        if isinstance(value, dict):
            values |= flat_values(value, f"{path}{key}.")
        else:
            values[path + key] = list(value) if isinstance(value, tuple) else value
    return values


def shipped_files(folder: str) -> dict[str, Path]:
    """The files in `scenarios` or `plans` that come with meshpacs-sim, by name.

    These folders are inside an installed package, and beside the package in a clone.
    """
    package = Path(__file__).parents[1]
    places = (package / folder, package.parent / folder)
    files = {file.stem: file for place in reversed(places) for file in place.glob("*.toml")}
    return dict(sorted(files.items()))


def scenario_file(name: Path | str) -> Path:
    """The file with this name, or else that of the example with this name.

    Raises:
        LocalFault: a name without folder and suffix is neither.
    """
    file = Path(name)
    if str(file) != file.stem or file.is_file():
        return file
    examples = shipped_files("scenarios")
    if file.stem not in examples:
        raise LocalFault(
            f"{name} is neither a file nor an example.", f"The examples are {', '.join(examples)}."
        )
    return examples[file.stem]


def read_toml(file: Path) -> tuple[dict[str, Any], str]:
    """The tables of a TOML file, and its text. Files that it names are looked for beside it.

    A scenario that is stored with results is read as it ran.

    Raises:
        LocalFault: it cannot be read, or is not TOML.
    """
    text = read_text(file)
    tree = parse_toml(text, str(file))
    make_paths_absolute(tree, file.absolute().parent)
    return as_it_ran(tree) if is_stored(file) else tree, text


def make_paths_absolute(tree: Any, folder: Path) -> None:
    """Make the value of every key `file` absolute, relative to `folder`.

    This includes the lists of values that a sweep has under a dotted key ending in `file`.
    """
    for value in tree.values() if isinstance(tree, dict) else tree:
        if isinstance(value, dict | list):
            make_paths_absolute(value, folder)
    if isinstance(tree, dict):
        for key, value in tree.items():
            if key.rpartition(".")[2] == FILE_KEY:
                if isinstance(value, str):
                    tree[key] = str(folder / value)
                elif isinstance(value, list):
                    tree[key] = [
                        str(folder / item) if isinstance(item, str) else item for item in value
                    ]


def _files(tree: Mapping[str, Any]) -> list[str]:
    files = [value for key, value in tree.items() if key == FILE_KEY and isinstance(value, str)]
    for value in tree.values():
        if isinstance(value, dict):
            files += _files(value)
    return files


def _digest_of(file: Path) -> str:
    try:
        with file.open("rb") as opened:
            return hashlib.file_digest(opened, "sha256").hexdigest()
    except OSError as error:
        raise LocalFault(
            f"{file} cannot be read: {error.strerror or error}.", "Name a file that exists."
        ) from error
