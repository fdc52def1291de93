"""Turns a graph file of any format into an overlay, and says what it has changed.

An overlay is connected and undirected, without loops and parallel edges. Its nodes are sorted by
number or name, so that neither the format nor the order of a file affects results.

A link's latency is the file's own value. Without one, it follows from the great-circle distance
between its nodes. A link that has neither gets the median of all others.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.common.text_files import unicode_text
from meshpacs_sim.graphs.coordinates import great_circle_m
from meshpacs_sim.graphs.csr import Bools, Csr, Floats, Int64s, edge_keys, from_edges, in_largest
from meshpacs_sim.graphs.edge_lists import read_edge_list
from meshpacs_sim.graphs.file_edges import FileEdges, node_number
from meshpacs_sim.graphs.graphml_gml import read_with_networkx
from meshpacs_sim.table_files import file_bytes

MAX_LATENCY_US: Micros = 60 * SECOND
"""A longer latency is an error; probably the unit is wrong."""

START_BYTES = 16_384
"""Bytes at the beginning of a file that tell its format."""

_GRAPHML = re.compile(r"\s*<(?:\?xml|!--|!DOCTYPE|graphml)")
_GML = re.compile(r"^[^#%\n]*\bgraph\s*\[", re.MULTILINE)
_OTHER_FORMATS = {
    "GEXF": re.compile(r"<gexf\b"),
    "Pajek": re.compile(r"^\*vertices\b", re.MULTILINE | re.IGNORECASE),
    "DOT": re.compile(r"^(?:strict )?(?:di)?graph\b[^{\n]*\{\s*(?![\s'}])", re.MULTILINE),
    "JSON": re.compile(r'\A\s*(?:\{\s*"|\[\s*[\[{])'),
}
_DIGITS = re.compile(r"([0-9]{1,100})")


@dataclass(frozen=True, eq=False)
class FileGraph:
    """The largest component of a file's graph."""

    csr: Csr
    names: Sequence[int] | Sequence[str]
    """The name of each node in the file; rising numbers if all names are numbers."""
    left_out: Sequence[int] | Sequence[str]
    """The nodes of the other components."""
    latencies_us: Int64s | None
    """Shape (2E,): the one-way latency of each link, in the order of `csr.ends`."""
    notes: Sequence[str]
    """Sentences about everything in the file that is changed or ignored."""
    places: Mapping[int, Floats]
    """Latitude and longitude of the nodes that have them."""


def read_graph(
    path: Path,
    *,
    latency: str | int = "",
    unit_us: Micros = MILLISECOND,
    names: str = "",
    us_per_m: float | None = None,
) -> FileGraph:
    """Read an edge list, GraphML or GML; the content tells which.

    `latency` is the column or attribute with the latencies, and `names` the attribute of nodes
    with their names. `us_per_m` turns distances into latencies; without it they give none.

    Raises:
        LocalFault: the file cannot be read, or has no graph.
    """
    edges = _edges(path, latency, unit_us, names)
    nodes, one, other = _sorted_nodes(edges)
    places = np.full((len(nodes), 2), np.nan)
    if edges.places is not None:
        places[one], places[other] = edges.places[edges.one], edges.places[edges.other]
    proper = one != other
    if not proper.any():
        raise LocalFault(f"{path}: all edges are loops.", "Name another file.")
    csr = from_edges(f"snap({path.name})", len(nodes), one[proper], other[proper])
    inside = in_largest(csr)
    notes = [*edges.notes, *_notes(edges, csr, loops=int((~proper).sum()))]
    kept = proper & inside[one]
    if not inside.all():
        notes.append(_component_note(nodes, inside))
        index = np.cumsum(inside) - 1
        one, other = index[one], index[other]
        csr = from_edges(f"largest piece of {csr.name}", int(inside.sum()), one[kept], other[kept])
    places = places[inside]
    located = np.flatnonzero(~np.isnan(places[:, 0])).tolist()
    if located and us_per_m is None:
        notes.append(
            "The coordinates give no latencies, because the scenario sets roads, or has "
            "mesh.topology.coordinates = false. Links without a latency get "
            + ("one from roads." if edges.latencies_us is None else "the median of the others.")
        )
    latencies_us = None
    if edges.latencies_us is not None or located:
        ends = np.stack((one[kept], other[kept]))
        given_us = np.full(len(kept), np.nan) if edges.latencies_us is None else edges.latencies_us
        by_distance_us = great_circle_m(*places[ends]) * (us_per_m or np.nan)
        if edges.latencies_us is not None or not np.isnan(by_distance_us).all():
            values_us = given_us[kept], by_distance_us
            latencies_us, sources = _link_latencies(path, csr, nodes[inside], ends, *values_us)
            notes += sources
    return FileGraph(
        csr=csr,
        names=nodes[inside].tolist(),
        left_out=nodes[~inside].tolist(),
        latencies_us=latencies_us,
        notes=[f"{path.name}: {note}" for note in notes],
        places={node: places[node] for node in located},
    )


def _edges(path: Path, latency: str | int, unit_us: Micros, names: str) -> FileEdges:
    raw = file_bytes(path, START_BYTES)
    start = unicode_text(raw, str(path))
    for form, pattern in _OTHER_FORMATS.items():
        if pattern.search(start):
            raise LocalFault(
                f"{path} is a {form} file.", "Save the graph as GraphML, GML or an edge list."
            )
    if _GRAPHML.match(start):
        return read_with_networkx(path, "GraphML", latency, unit_us, names)
    if _GML.search(start):
        return read_with_networkx(path, "GML", latency, unit_us, names)
    return read_edge_list(path, latency, unit_us=unit_us)


def _sorted_nodes(edges: FileEdges) -> tuple[np.ndarray, Int64s, Int64s]:
    """The sorted numbers or names of the nodes, and the indexes of both ends of each edge."""
    if not edges.names:
        nodes = np.sort(np.concatenate((edges.one, edges.other)))
        nodes = nodes[np.append(True, nodes[1:] != nodes[:-1])]
        return nodes, np.searchsorted(nodes, edges.one), np.searchsorted(nodes, edges.other)
    numbers = [node_number(name) for name in edges.names]
    if None not in numbers and len(set(numbers)) == len(numbers):
        nodes = np.array(numbers, np.int64)
        order = np.argsort(nodes)
    else:
        nodes = np.array(edges.names, object)
        order = np.array(sorted(range(len(nodes)), key=lambda at: _natural_key(edges.names[at])))
    index = np.argsort(order)
    return nodes[order], index[edges.one], index[edges.other]


def _natural_key(name: str) -> tuple[list[str | int], str]:
    """A key that sorts n2 before n10, like the numbers of the same graph's edge list."""
    return [int(part) if at % 2 else part for at, part in enumerate(_DIGITS.split(name))], name


def _notes(edges: FileEdges, csr: Csr, loops: int) -> Iterator[str]:
    if edges.directed:
        yield "The graph is directed; each of its edges is a link in both directions here."
    if repeated := len(edges.one) - loops - csr.edge_count:
        lowest = "" if edges.latencies_us is None else ", with the lowest latency"
        yield f"Parallel and reverse edges ({repeated:,}) are merged into one link each{lowest}."
    if loops:
        yield f"Self-loops ({loops:,}) are left out."
    if edges.unused and edges.latencies_us is None:
        yield (
            "Weights are ignored. If they are latencies, set mesh.topology.latency to "
            f"{' or '.join(edges.unused[:8])}."
        )


def _component_note(nodes: np.ndarray, inside: Bools) -> str:
    examples = ", ".join(map(repr, nodes[~inside][:3].tolist()))
    return (
        f"The graph is not connected; its largest component is used, with {inside.sum():,} of "
        f"{len(nodes):,} nodes. Those left out include {examples}."
    )


def _link_latencies(
    path: Path, csr: Csr, names: np.ndarray, ends: Int64s, given_us: Floats, by_distance_us: Floats
) -> tuple[Int64s, list[str]]:
    """The latency of each link in the order of `csr.ends`, and notes on those that the file lacks.

    `names` are those of the nodes. The other arrays have a column for each edge of the file.
    """
    keys = edge_keys(csr.size, *ends)
    links, first_edge, link_of_edge = np.unique(keys, return_index=True, return_inverse=True)

    def listed(chosen: Bools) -> str:
        pairs = [f"{one} – {other}" for one, other in names[ends[:, first_edge[chosen][:3]].T]]
        more = ", …" if chosen.sum() > len(pairs) else ""
        return f"{chosen.sum():,} of {len(links):,}: {', '.join(pairs)}{more}"

    lowest = np.full(len(links), np.nan)
    np.fmin.at(lowest, link_of_edge, given_us)
    located = np.isnan(lowest) & ~np.isnan(by_distance_us[first_edge])
    lowest[located] = by_distance_us[first_edge[located]]
    missing = np.isnan(lowest)
    if missing.all():
        raise LocalFault(
            f"{path}: no link of the largest component has a latency.",
            "Add latencies to the file, or remove mesh.topology.latency.",
        )
    if (longest := lowest[~missing].max()) > MAX_LATENCY_US:
        raise LocalFault(
            f"{path}: a link has a latency of {longest / SECOND:,g} s, which is over a minute.",
            "Is mesh.topology.latency_unit right?",
        )
    notes = []
    if located.any():
        notes.append(f"Links get their latency from the coordinates ({listed(located)}).")
    if missing.any():
        lowest[missing] = median = np.median(lowest[~missing])
        notes.append(
            f"Links without a latency ({listed(missing)}) get the median, "
            f"{median / MILLISECOND:.4g} ms."
        )
    sources = np.repeat(np.arange(csr.size), csr.degrees)
    slots = np.searchsorted(links, edge_keys(csr.size, sources, csr.ends.astype(np.int64)))
    # A message that arrives at once would leave the order of arrivals undefined.
    return np.maximum(1, np.rint(lowest[slots])).astype(np.int64), notes
