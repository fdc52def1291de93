"""GraphML and GML of each program give the same graph and results as its edge list."""

import gzip
from pathlib import Path

import networkx as nx
import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.graphs.graph_files import read_graph
from meshpacs_sim.lab import Scenario, run

NAMES = ["Köln", "New York", "42", *(f"Site {number}" for number in range(3, 12))]
NODES = list(enumerate(NAMES))[::-1]
EDGES = [(a, (a + step) % 12, 1.5 * a + step) for a in range(12) for step in (1, 5)]


def graphml(keys: str, nodes: list[str], edges: list[str], kind: str = "undirected") -> str:
    return (
        '<?xml version="1.0" encoding="UTF-8"?>\n'
        f'<graphml xmlns="http://graphml.graphdrawing.org/xmlns">\n{keys}\n'
        f'<graph edgedefault="{kind}">\n{"".join(nodes)}{"".join(edges)}</graph></graphml>\n'
    )


def key(id_: str, of: str, name: str, kind: str) -> str:
    return f'<key id="{id_}" for="{of}" attr.name="{name}" attr.type="{kind}"/>'


def networkx_graph() -> nx.Graph:
    return nx.Graph((NAMES[a], NAMES[b], {"delay": delay}) for a, b, delay in EDGES)


def gml(head: str, node: str, edge: str, edges: list[tuple[int, int, float]] = EDGES) -> str:
    nodes = "".join(node.format(*values) for values in NODES)
    return f"{head}{nodes}{''.join(edge.format(*values) for values in edges)}]\n"


DIALECTS = {
    "networkx GraphML": "\n".join(nx.generate_graphml(networkx_graph())),
    "networkx GML": "\n".join(nx.generate_gml(networkx_graph())),
    "networkx edge list": "\n".join(nx.generate_edgelist(networkx_graph(), delimiter=",")),
    "igraph GraphML": graphml(
        key("v_name", "node", "name", "string") + key("e_delay", "edge", "delay", "double"),
        [f'<node id="n{n}"><data key="v_name">{name}</data></node>' for n, name in NODES],
        [
            f'<edge source="n{a}" target="n{b}"><data key="e_delay">{delay:g}</data></edge>'
            for a, b, delay in EDGES
        ],
    ),
    "igraph GML": gml(
        'Creator "igraph"\nVersion 1\ngraph\n[\n  directed 0\n',
        '  node\n  [\n    id {}\n    name "{}"\n    size NaN\n  ]\n',
        "  edge\n  [\n    source {}\n    target {}\n    delay {:.0f}e-01\n  ]\n",
        [(a, b, 10 * delay) for a, b, delay in EDGES],
    ),
    "Gephi GraphML": graphml(
        key("label", "node", "label", "string")
        + key("x", "node", "x", "float")
        + key("delay", "edge", "delay", "double"),
        [
            f'<node id="{n}"><data key="label">{name}</data><data key="x">-1.5</data></node>'
            for n, name in NODES
        ],
        [
            f'<edge id="{n}" source="{a}" target="{b}"><data key="delay">{delay}</data></edge>'
            for n, (a, b, delay) in enumerate(EDGES)
        ],
        "directed",
    ),
    "Gephi GML": gml(
        "graph\r\n[\r\n  Creator Gephi\r\n  directed 1\r\n",
        '  node\n  [\n    id "{}"\n    label "{}"\n    graphics\n    [\n x -1.5E-4\n    ]\n  ]\n',
        '  edge\n  [\n    id 0\n    source "{}"\n    target "{}"\n    delay {}\n  ]\n',
    ),
    "Topology Zoo GML": gml(
        'graph [\n  label "Net #1"\n  Note "Two\n\nlines, graph [" \n',
        '  node [\n    id {}\n    label "{}"\n    Internal 1\n  ]\n',
        '  edge [\n    source {}\n    target {}\n    LinkLabel "<10 Gbps"\n    delay {}\n  ]\n',
        [(1, 0, 99.0), *EDGES, (0, 1, 50.0), (3, 3, 1.0)],
    ),
    "Topology Zoo GraphML": graphml(
        key("d0", "node", "label", "string")
        + key("d1", "edge", "key", "int")
        + key("d2", "edge", "delay", "string"),
        [f'<node id="{n}"><data key="d0">{name}</data></node>' for n, name in NODES],
        [
            f'<edge source="{a}" target="{b}"><data key="d1">{int(delay == 99)}</data>'
            f'<data key="d2">{delay}</data></edge>'
            for a, b, delay in [*EDGES, (0, 1, 99)]
        ],
    ),
}
EDGE_LIST = "from,to,delay\n" + "".join(f"{NAMES[a]},{NAMES[b]},{ms}\n" for a, b, ms in EDGES)


def saved(folder: Path, text: str, encoding: str = "utf-8") -> Path:
    (folder / "graph").write_bytes(text.encode(encoding))
    return folder / "graph"


def content(file: Path) -> tuple[object, ...]:
    graph = read_graph(file, latency="delay")
    return graph.names, graph.csr.graph().edges, graph.latencies_us.tolist()


@pytest.mark.expensive
@pytest.mark.parametrize("fidelity", ["engine", "kernel"])
def test_all_dialects_give_the_results_of_the_edge_list(tmp_path, fidelity):
    def tables(text: str) -> dict[str, bytes]:
        topology = {"kind": "snap", "file": str(saved(tmp_path, text)), "latency": "delay"}
        scenario = {
            "fidelity": fidelity,
            "mesh": {"topology": topology},
            "faults": [{"kind": "crash", "nodes": ["Köln", 42], "at_s": 1}],
            "measure": {"queries": 10},
        }
        return run(Scenario.of(scenario), quiet=True).results.files("csv")

    expected = tables(EDGE_LIST)
    assert [name for name, text in DIALECTS.items() if tables(text) != expected] == []


@pytest.mark.parametrize("dialect", DIALECTS)
def test_a_compressed_dialect_gives_the_graph_of_the_edge_list(tmp_path, dialect):
    (tmp_path / "packed").write_bytes(gzip.compress(DIALECTS[dialect].encode()))
    assert content(tmp_path / "packed") == content(saved(tmp_path, EDGE_LIST))


@pytest.mark.parametrize("encoding", ["ISO-8859-1", "UTF-16"])
@pytest.mark.parametrize("dialect", ["igraph GraphML", "Gephi GML"])
def test_other_encodings_give_the_same_names(tmp_path, dialect, encoding):
    text = DIALECTS[dialect].replace("UTF-8", encoding)
    assert content(saved(tmp_path, text, encoding)) == content(saved(tmp_path, EDGE_LIST))


@pytest.mark.parametrize(
    ("names", "first"), [("", ["42", "Köln"]), ("id", ["n0", "n1"]), ("name", ["42", "Köln"])]
)
def test_the_attribute_with_the_names_can_be_chosen(tmp_path, names, first):
    assert read_graph(saved(tmp_path, DIALECTS["igraph GraphML"]), names=names).names[:2] == first


@pytest.mark.parametrize("generate", [nx.generate_gml, nx.generate_graphml])
@pytest.mark.parametrize("prefix", ["", "n"])
def test_serial_names_are_in_the_order_of_their_numbers(tmp_path, generate, prefix):
    graph = nx.Graph((f"{prefix}{a}", f"{prefix}{b}") for a, b, _ in EDGES)
    read = read_graph(saved(tmp_path, "\n".join(generate(graph))))
    assert read.names[10] == ("n10" if prefix else 10)
    assert set(read.csr.graph().edges) == {(min(a, b), max(a, b)) for a, b, _ in EDGES}


def test_repeated_and_missing_labels_and_isolated_nodes_are_told_apart(tmp_path):
    text = (
        'graph [ directed 1 node [ id 0 label "Ulm" ] node [ id 1 label "Ulm" ] node [ id 2 ]\n'
        'node [ id 3 label "Hof" ] edge [ source 0 target 1 ] edge [ source 2 target 1 ms 3 ] ]'
    )
    graph = read_graph(saved(tmp_path, text))
    assert (graph.names, graph.left_out) == (["2", "Ulm (0)", "Ulm (1)"], ["Hof"])
    said = ["'Ulm (0)'", "is directed", 'latency to "ms"', "3 of 4 nodes"]
    assert all(words in note for words, note in zip(said, graph.notes, strict=True))


def test_an_edge_without_a_value_has_the_default_of_its_key(tmp_path):
    keys = key("d", "edge", "delay", "double").replace("/>", "><default>7</default></key>")
    file = saved(tmp_path, graphml(keys, [], ['<edge source="a" target="b"/>']))
    assert read_graph(file, latency="delay", unit_us=1).latencies_us.tolist() == [7, 7]


@pytest.mark.parametrize(
    ("text", "keys", "said"),
    [
        (DIALECTS["igraph GraphML"], {"latency": "ms"}, 'one of: "delay"'),
        (DIALECTS["igraph GraphML"], {"names": "city"}, "one of: id, name"),
        (DIALECTS["Topology Zoo GML"], {"latency": "LinkLabel"}, "'<10 Gbps' is not a latency"),
        (DIALECTS["igraph GraphML"][:-40], {}, "cannot be read as GraphML"),
        (DIALECTS["igraph GML"][:-40], {}, "cannot be read as GML"),
        ("graph [ node [ id 0 ] ]", {}, "has no edges"),
        ("1 1\n2 2\n3 3\n", {}, "all edges are loops"),
        ('<?xml version="1.0"?>\n<gexf></gexf>', {}, "GEXF"),
        ("*Vertices 2\n*Edges\n1 2\n", {}, "Pajek"),
        ("graph G {\n graph [rankdir=LR]\n a -- b\n}", {}, "DOT"),
        ('{"nodes": []}', {}, "JSON"),
    ],
    ids=lambda value: str(value)[-20:],
)
def test_a_file_that_cannot_be_used_is_refused_with_the_reason(tmp_path, text, keys, said):
    with pytest.raises(LocalFault) as caught:
        read_graph(saved(tmp_path, text), **keys)
    assert said in caught.value.what + caught.value.mend


EDGE = '<edge id="e" source="a" target="b"><data key="d">{}</data></edge>'
INNER = '<graph><edge source="b" target="c"/></graph>'


@pytest.mark.parametrize(
    "text",
    [
        graphml("", [f'<node id="a">{INNER}</node>'], ['<edge source="a" target="b"/>']),
        graphml(INNER, [], ['<edge source="a" target="b"/>']),
        "graph [ node [ id 0 graph [ node [ id 2 ] ] ] node [ id 1 ] edge [ source 0 target 1 ] ]",
    ],
    ids=["nested", "second", "GML"],
)
def test_a_graph_that_would_be_lost_is_refused(tmp_path, text):
    with pytest.raises(LocalFault, match="nested or a second graph"):
        read_graph(saved(tmp_path, text))


def test_the_groups_of_yed_are_read(tmp_path):
    group = f'<node id="a" yfiles.foldertype="group">{INNER}</node>'
    text = graphml("", [group], ['<edge source="a" target="b"/>'])
    assert read_graph(saved(tmp_path, text)).names == ["a", "b", "c"]


def test_edges_with_one_id_and_a_default_for_all_keep_their_latencies(tmp_path):
    keys = key("d", "all", "delay", "double").replace("/>", "><default>7</default></key>")
    edges = [EDGE.format(1), EDGE.format(9), '<edge source="b" target="c"/>']
    read = read_graph(saved(tmp_path, graphml(keys, [], edges)), latency="delay", unit_us=1)
    assert read.latencies_us.tolist() == [1, 1, 7, 7]


def test_a_hint_names_only_attributes_that_can_be_latencies(tmp_path):
    others = 'packet_loss 0.0 jitter "0 ms" LinkSpeedRaw 1.0E9 LinkNote "leased" offset -1'
    text = f'graph [ node [ id 0 ] node [ id 1 ] edge [ source 0 target 1 {others} lag "1 ms" ] ]'
    assert read_graph(saved(tmp_path, text)).notes[0].endswith('latency to "lag".')
    text = "source,target,bandwidth,carrier,lag\na,b,100,Telia,2 ms\n"
    assert read_graph(saved(tmp_path, text)).notes[0].endswith('latency to "lag".')
