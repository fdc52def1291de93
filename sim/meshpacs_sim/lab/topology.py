"""The topologies that a scenario can select, and their parameters; `graphs/` generates them."""

from collections.abc import Mapping
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import Annotated, Literal, Protocol

import numpy as np
from msgspec import Meta

from meshpacs.common.ids import SECOND, Micros
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.graphs import lattices, power_laws, random_graphs
from meshpacs_sim.graphs.csr import Csr, from_graph, largest
from meshpacs_sim.graphs.graph import Graph, graph
from meshpacs_sim.graphs.graph_files import FileGraph, read_graph
from meshpacs_sim.kernel.overlay import OwnOverlay
from meshpacs_sim.simulation.latency import FIBRE_PS_PER_M, UNITS, Plane
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.world import World

COMPLETE_NODES = 2_000
"""Largest complete graph: it has two million edges."""

QUIET_US: Micros = 130 * SECOND
"""An overlay has settled when no link was opened or closed for this long: twice the longest pause
between two dials of the engine."""

PATIENCE_US: Micros = 3_600 * SECOND
"""Simulated time after which to stop waiting for an overlay to settle."""

Degree = Annotated[int, Meta(ge=1, le=256)]


class Topology(Protocol):
    """A table `mesh.topology` of a scenario: a frozen dataclass whose fields are its keys."""

    def built(self, size: int, seed: int) -> Csr:
        """A graph with `size` nodes, or its largest component.

        Raises:
            ValueError: there is no such graph.
            LocalFault: a file cannot be read.
        """
        ...


@dataclass(frozen=True, slots=True)
class Meshpacs:
    """The overlay of real nodes: complete up to 8 nodes; else each dials random members and
    accepts the links of others.
    """

    neighbours: Degree = Settings().neighbours
    """A node dials until it has this many neighbours. With the links that it accepts, the mean
    degree is up to twice as high: 8 to 12 for real nodes."""

    @property
    def settings(self) -> Settings:
        """The protocol settings with which nodes build this overlay."""
        self_dialled = min(self.neighbours, Settings().self_dialled)
        return Settings(neighbours=self.neighbours, self_dialled=self_dialled)

    def built(self, size: int, seed: int) -> Csr:
        """Build the overlay by a model of nodes that start together."""
        overlay = OwnOverlay(size, seed, self.settings)
        overlay.update(np.ones(size, np.bool_))
        return overlay.graph()


@dataclass(frozen=True, slots=True)
class Regular:
    """A random graph in which every node has equally many neighbours."""

    degree: Degree = 6
    """Neighbours of each node."""

    def built(self, size: int, seed: int) -> Csr:
        """Build the graph by edge switching."""
        return random_graphs.regular(size, self.degree, seed)


@dataclass(frozen=True, slots=True)
class Random:
    """Random graph G(n, m) (Erdős and Rényi 1959); its largest component."""

    mean_degree: Annotated[float, Meta(ge=1, le=256)] = 6.0
    """Mean number of neighbours."""

    def built(self, size: int, seed: int) -> Csr:
        """Build the graph by drawing edges."""
        return largest(random_graphs.erdos_renyi(size, self.mean_degree, seed))


@dataclass(frozen=True, slots=True)
class BarabasiAlbert:
    """Preferential attachment: new nodes prefer neighbours of high degree (Barabási and Albert
    1999).
    """

    links: Annotated[int, Meta(ge=1, le=128)] = 3
    """Links that each new node opens."""

    def built(self, size: int, seed: int) -> Csr:
        """Build the graph by adding nodes one by one."""
        return power_laws.barabasi_albert(size, self.links, seed)


@dataclass(frozen=True, slots=True)
class Plrg:
    """Power-law random graph (Aiello, Chung and Lu 2000; Lv et al. 2002); its largest component,
    about nine tenths of the nodes.
    """

    rank_exponent: Annotated[float, Meta(ge=0.05, le=0.99)] = 0.8
    """Exponent s: the node with the i-th highest degree has 1 / i^s times the highest degree."""
    most: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    """Highest degree; 0: it follows from exponent and size."""

    def built(self, size: int, seed: int) -> Csr:
        """Build the graph by the configuration model."""
        exponent = Fraction(repr(self.rank_exponent))
        return largest(power_laws.plrg(size, seed, exponent, self.most or None))


@dataclass(frozen=True, slots=True)
class SmallWorld:
    """Ring lattice with rewired edges (Watts and Strogatz 1998); its largest component."""

    degree: Degree = 6
    """Neighbours of each node before rewiring; an even number."""
    rewired: Annotated[float, Meta(ge=0, le=1)] = 0.1
    """Share of edges that are rewired."""

    def built(self, size: int, seed: int) -> Csr:
        """Build the graph by rewiring a ring."""
        return largest(lattices.watts_strogatz(size, self.degree, self.rewired, seed))


@dataclass(frozen=True, slots=True)
class Grid:
    """Rectangular grid, in which inner nodes have four neighbours."""

    width: Annotated[int, Meta(ge=1, le=1_000_000)]
    """Nodes in a row; must divide `mesh.size`."""
    wrap: bool = False
    """Whether opposite edges are joined, which makes a torus."""

    def built(self, size: int, seed: int) -> Csr:  # noqa: ARG002
        """Build the graph, which is the same for all seeds."""
        check(self, size)
        return lattices.grid(self.width, size // self.width, wrap=self.wrap)


@dataclass(frozen=True, slots=True)
class Ring:
    """Ring, in which every node has two neighbours."""

    def built(self, size: int, seed: int) -> Csr:  # noqa: ARG002
        """Build the graph, which is the same for all seeds."""
        return lattices.ring(size)


@dataclass(frozen=True, slots=True)
class Complete:
    """Complete graph: all nodes are neighbours of each other. At most 2,000 nodes."""

    def built(self, size: int, seed: int) -> Csr:  # noqa: ARG002
        """Build the graph, which is the same for all seeds."""
        check(self, size)
        return lattices.complete(size)


@dataclass(frozen=True, slots=True)
class Grown:
    """Overlay that the real protocol builds from unlinked nodes; up to some thousands of them."""

    def built(self, size: int, seed: int) -> Csr:
        """Build the overlay by simulating the real protocol."""
        return from_graph(grow_overlay(size, seed))


@dataclass(frozen=True, slots=True)
class Snap:
    """Graph from a file: an edge list, GraphML or GML; its largest component, whatever `mesh.size`
    is.
    """

    file: str
    """The file, also gzip; its content tells the format. A relative path starts at the scenario's
    folder."""
    numbers: Literal["consecutive", "file"] = "consecutive"
    """If all nodes are numbers: those in faults, links, recorded churn, diaries and results.
    `file`: the file's. `consecutive`: from 0 without gaps, in the same order; a run warns if they
    differ."""
    names: str = ""
    """GraphML and GML: the attribute with the nodes' names, or `id`. By default `name`, `label` or
    `id`, if the ids are serial numbers."""
    latency: str | Annotated[int, Meta(ge=3)] = ""
    """The attribute or column with each link's one-way latency: its name, or the column's number
    from 1. It replaces `roads` between neighbours."""
    latency_unit: Literal["us", "ms", "s"] = "ms"
    """Unit of these latencies, unless a value has its own, as in `10 ms`, or the name of the
    column or attribute ends with one, as in `delay (us)` or `delay_us`."""
    coordinates: bool = True
    """GraphML and GML: a link without a latency gets that of a fibre twice as long as the distance
    between its nodes' `Latitude` and `Longitude`. Off if the scenario sets `roads`."""

    def built(self, size: int, seed: int) -> Csr:  # noqa: ARG002
        """The graph of the file."""
        return self.read().csr

    def read(self, *, by_distance: bool = False) -> FileGraph:
        """The graph of the file, with its names and latencies; also those of its coordinates."""
        us_per_m = FIBRE_PS_PER_M / 1e6 * Plane().detour_percent / 100
        return read_graph(
            Path(self.file),
            latency=self.latency,
            unit_us=UNITS[self.latency_unit],
            names=self.names,
            us_per_m=us_per_m if by_distance else None,
        )


TOPOLOGIES: Mapping[str, type] = {
    "meshpacs": Meshpacs,
    "regular": Regular,
    "random": Random,
    "barabasi_albert": BarabasiAlbert,
    "plrg": Plrg,
    "small_world": SmallWorld,
    "grid": Grid,
    "ring": Ring,
    "complete": Complete,
    "grown": Grown,
    "snap": Snap,
}
"""Classes by the value of `mesh.topology.kind`."""


def check(topology: Topology, size: int) -> None:
    """Check that a topology exists with `size` nodes, without building it.

    Only topologies that restrict the size are checked.

    Raises:
        ValueError: there is no such topology.
    """
    match topology:
        case Regular(degree):
            random_graphs.check_regular(size, degree)
        case SmallWorld(degree, rewired):
            lattices.check_small_world(size, degree, rewired)
        case Grid(width) if size % width:
            raise ValueError(f"a grid {width} wide cannot have {size} nodes")
        case Complete() if size > COMPLETE_NODES:
            raise ValueError(f"a complete graph has at most {COMPLETE_NODES} nodes, not {size}")


class _LinkObserver(Observer):
    """Remembers when a link was last opened or closed."""

    def __init__(self) -> None:
        self.changed_at: Micros = 0

    def linked(self, now: Micros, host: int, peer: int, serial: int) -> None:  # noqa: ARG002
        self.changed_at = now

    def unlinked(self, now: Micros, host: int, peer: int, serial: int) -> None:  # noqa: ARG002
        self.changed_at = now


def grow_overlay(
    size: int, seed: int, *, settings: Settings | None = None, patience_us: Micros = PATIENCE_US
) -> Graph:
    """The overlay that the real protocol builds, once its links do not change any more.

    Every node knows every member from the start, as after a power cut.
    A thousand nodes take five seconds to simulate.

    Raises:
        ValueError: `settings` freeze the overlay, or it did not settle within `patience_us`.
    """
    settings = settings or Settings()
    if settings.frozen_overlay:
        raise ValueError("a frozen overlay does not grow")
    links = _LinkObserver()
    unlinked = graph(f"grown({size},seed={seed})", size, ())
    world = World(seed, unlinked, settings=settings, observers=[links])
    while world.now < links.changed_at + QUIET_US:
        if world.now > patience_us:
            raise ValueError(f"the links of {size} nodes did not settle (seed {seed})")
        world.run(links.changed_at + QUIET_US)
    edges = [
        (host.index, peer)
        for host in world.hosts
        for peer in host.links
        if host.index < peer and world.connections.is_linked(host.index, peer)
    ]
    return graph(unlinked.name, size, edges)
