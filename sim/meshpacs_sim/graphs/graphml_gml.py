"""Reads GraphML and GML with networkx, also as igraph, Gephi and the Topology Zoo write them."""

import re
import warnings
from collections import Counter
from collections.abc import Sequence
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Any, Literal
from xml.etree import ElementTree as ET

import numpy as np

from meshpacs.common.errors import LocalFault
from meshpacs.common.text_files import decoded
from meshpacs_sim.graphs.coordinates import place_of, possible_places
from meshpacs_sim.graphs.file_edges import (
    FileEdges,
    can_be_latencies,
    latency_of,
    no_such_latency,
    node_name,
    unit_in_title,
)
from meshpacs_sim.table_files import file_bytes

Format = Literal["GraphML", "GML"]

MAX_BYTES = 200_000_000
"""Maximum size of an unpacked file; networkx needs about twenty times as much memory."""

NAME_ATTRIBUTES = {"GraphML": ("name", "label", "id"), "GML": ("label", "name")}
"""The attributes that name a node, by preference.

In GML, networkx writes a node as its `label`. In GraphML, igraph keeps a file's former ids as `id`.
"""

_SERIAL_ID = re.compile(r"n?[0-9]+")

_GML_DIALECTS = re.compile(
    r'(?P<string>"[^"]*")|#.*|(?P<graph>\bgraph\s*\[)'
    r"|(?<=\s)(?P<mantissa>[-+]?[0-9]+)(?=[eE][-+]?[0-9])"
    r"|^[ \t]*(?P<key>\w+)[ \t]+(?P<word>-?[A-Za-z]\w*)[ \t\r]*$",
    re.MULTILINE,
)


def read_with_networkx(
    path: Path, form: Format, latency: str | int, unit_us: float, names: str
) -> FileEdges:
    """Read a file. `latency` is an attribute of edges, and `names` one of nodes, or `id`.

    Raises:
        LocalFault: the file cannot be read, or lacks one of the attributes.
    """
    graph = _parsed(path, form)
    if not graph.number_of_edges():
        raise LocalFault(f"{path}: the file has no edges.", "Name another file.")
    labels = _labels(path, graph, names, NAME_ATTRIBUTES[form])
    nodes = list(graph.nodes(data=True))
    junctions = [at for at, (_, values) in enumerate(nodes) if values.get("hyperedge") in (1, "1")]
    for at in junctions:
        if labels[at] == "None":  # as the Topology Zoo labels them
            labels[at] = f"junction {nodes[at][0]}"
    unique, notes = _made_unique(labels, ids=list(graph))
    if junctions:
        notes.append(
            f"Junctions of links ({len(junctions):,} with `hyperedge`, such as "
            f"{unique[junctions[0]]!r}) count as nodes: they search, hold studies and add a hop."
        )
    places, impossible = possible_places(np.array([place_of(it) for _, it in nodes]), unique)
    index = {node: at for at, node in enumerate(graph)}
    defaults = graph.graph.get("edge_default", {})
    edges = [
        (index[one], index[other], defaults | values)
        for one, other, values in graph.edges(data=True)
    ]
    candidates = [
        f'"{key}"'
        for key in dict.fromkeys(key for *_, values in edges for key in values)
        if can_be_latencies(key, (values.get(key) for *_, values in edges))
    ]
    latencies = None
    if latency:
        unit_us = unit_in_title(str(latency), unit_us)
        where = (f"{path}, edge {unique[one]} to {unique[other]}" for one, other, _ in edges)
        given = (values.get(latency) for *_, values in edges)
        latencies = np.array([*map(partial(latency_of, unit_us=unit_us), given, where)])
        if np.isnan(latencies).all():
            raise no_such_latency(path, latency, candidates)
    return FileEdges(
        one=np.array([one for one, _, _ in edges], np.int64),
        other=np.array([other for _, other, _ in edges], np.int64),
        names=unique,
        latencies_us=latencies,
        unused=candidates,
        directed=graph.is_directed(),
        notes=notes + impossible,
        places=places,
    )


def _parsed(path: Path, form: Format) -> Any:
    """The file's graph as a multigraph of networkx, whose nodes are the file's ids."""
    import networkx as nx  # imported here, because it is slow to import, and few runs need it

    raw = file_bytes(path, MAX_BYTES + 1)
    if len(raw) > MAX_BYTES:
        raise LocalFault(f"{path} has more than {MAX_BYTES:,} bytes.", "Save it as an edge list.")
    try:
        if form == "GML":
            text = decoded(raw, str(path))
            _check_one_graph(sum(bool(found["graph"]) for found in _GML_DIALECTS.finditer(text)))
            return nx.parse_gml(_GML_DIALECTS.sub(_plain_gml, text), label=None)
        with warnings.catch_warnings(action="ignore"):  # of ports, and of keys without a type
            return nx.read_graphml(BytesIO(_plain_graphml(raw)), force_multigraph=True)
    except Exception as error:  # networkx raises many types for a damaged file
        raise LocalFault(
            f"{path} cannot be read as {form}: {error}.",
            "Correct that in the file, or save all its links as one edge list.",
        ) from error


def _check_one_graph(count: int) -> None:
    if count > 1:
        raise ValueError("it has a nested or a second graph, whose links would be lost")


def _plain_graphml(raw: bytes) -> bytes:
    """Rewrite or refuse the parts of GraphML that networkx would drop without a word."""
    root = ET.fromstring(raw)  # noqa: S314 - the user's own file, and the parser of networkx
    groups = root.findall(".//{*}node[@yfiles.foldertype='group']/{*}graph")  # these it reads
    _check_one_graph(len(root.findall(".//{*}graph")) - len(groups))
    for number, edge in enumerate(root.iterfind(".//{*}edge")):
        edge.set("id", str(number))  # of parallel edges with one id, only the last would stay
    for key in root.iterfind("{*}key"):
        if key.get("for", "all") == "all":
            key.set("for", "edge")  # or edges would not get its default
    return bytes(ET.tostring(root))


def _plain_gml(found: re.Match[str]) -> str:
    """Rewrite a piece of GML that networkx would refuse or misread."""
    if found["string"]:
        return " ".join(found["string"].splitlines())
    if found["graph"]:  # the Topology Zoo has parallel edges without declaring them
        return f"{found['graph']} multigraph 1 "
    if found["mantissa"]:  # networkx reads igraph's 1e-05 as 1
        return f"{found['mantissa']}.0"
    if found["word"]:  # such as NaN
        return f'{found["key"]} "{found["word"]}"'
    return ""  # a comment


def _labels(path: Path, graph: Any, attribute: str, usual: Sequence[str]) -> list[str]:
    """The value of each node's attribute, or its id if it has none."""
    known = list({key: None for _, values in graph.nodes(data=True) for key in values})
    if attribute and attribute not in (*known, "id"):
        raise LocalFault(
            f"{path}: no node has the attribute {attribute!r}.",
            f"Set mesh.topology.names to one of: {', '.join(dict.fromkeys(['id', *known]))}.",
        )
    if not attribute and all(_SERIAL_ID.fullmatch(str(node)) for node in graph):
        attribute = next((key for key in usual if key in known), "")
    return [_text(value) or _text(node) for node, value in graph.nodes(data=attribute, default="")]


def _text(value: object) -> str:
    if isinstance(value, float) and value.is_integer():  # igraph has no integer attributes
        value = int(value)
    return node_name(str(value))


def _made_unique(labels: list[str], ids: Sequence[object]) -> tuple[list[str], list[str]]:
    """Names in which a repeated label is followed by the node's id, and a note if there is one."""
    names = list(labels)
    changed: list[int] = []
    while len(counts := Counter(names)) < len(names):
        changed = [at for at, name in enumerate(names) if counts[name] > 1]
        for at in changed:
            names[at] += f" ({ids[at]!r})" if names[at] != labels[at] else f" ({ids[at]})"
    if not changed:
        return names, []
    return names, [f"Nodes with the same name get their id, as in {names[changed[0]]!r}."]
