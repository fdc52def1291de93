"""Reading edge lists as people write them, and their limits."""

import gzip
from pathlib import Path

import networkx as nx
import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.graphs.edge_lists import read_edge_list, write_edge_list
from meshpacs_sim.graphs.graph_files import read_graph

DIRECTED = b"""# Directed graph (each unordered pair of nodes is saved once): some.txt
# Nodes: 5 Edges: 7
# FromNodeId\tToNodeId
30\t7
7\t30
7\t7

7 100\r
100\t30
4\t2
30\t7
"""


def test_both_directions_count_as_one_edge_and_nodes_are_renumbered(tmp_path: Path) -> None:
    path = tmp_path / "some.txt"
    path.write_bytes(DIRECTED)
    imported = read_graph(path)
    assert imported.csr.name == "largest piece of snap(some.txt)"
    assert (imported.names, imported.left_out) == ([7, 30, 100], [2, 4])
    assert imported.csr.graph().edges == ((0, 1), (0, 2), (1, 2))
    assert imported.notes == [
        "some.txt: The graph is directed; each of its edges is a link in both directions here.",
        "some.txt: Parallel and reverse edges (2) are merged into one link each.",
        "some.txt: Self-loops (1) are left out.",
        (
            "some.txt: The graph is not connected; its largest component is used, with 3 of 5 "
            "nodes. Those left out include 2, 4."
        ),
    ]


def test_a_compressed_file_gives_the_same_graph(tmp_path: Path) -> None:
    plain, packed = tmp_path / "some.txt", tmp_path / "some.txt.gz"
    plain.write_bytes(DIRECTED)
    packed.write_bytes(gzip.compress(DIRECTED))
    assert read_graph(plain).csr.graph().edges == read_graph(packed).csr.graph().edges


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        (b"1 2 3\n", "'1 2 3'"),
        (b"1\n", "'1'"),
        (b"1 -2\n", "'1 -2'"),
        (b"1 2.5\n", "'1 2.5'"),
        (b"1 #N/A\n", "'1 #N/A'"),
        (b"\xff\x00 2\n", "\\x00"),
        (b"\x81 2\n", "\ufffd"),
    ],
)
def test_invalid_lines_are_reported_with_their_number(
    tmp_path: Path, line: bytes, shown: str
) -> None:
    path = tmp_path / "bad.txt"
    path.write_bytes(b"# a comment\n1 2\n" + line + b"2 3\n")
    with pytest.raises(
        LocalFault, match=r"bad\.txt, line 3: an edge has two node numbers"
    ) as caught:
        read_graph(path)
    assert shown in caught.value.what


def test_too_many_edges_and_too_long_lines_are_refused(tmp_path: Path) -> None:
    path = tmp_path / "long.txt"
    path.write_bytes(b"1 2\n2 3\n3 4\n")
    assert len(read_edge_list(path, edges_most=3).one) == 3
    with pytest.raises(LocalFault, match=r"long\.txt, line 3: more than 2 edges"):
        read_edge_list(path, edges_most=2)
    path.write_bytes(b"1 2\n#" + b"x" * 10_000 + b"\n")
    with pytest.raises(LocalFault, match=r"long\.txt, line 2: has more than 4,096 characters"):
        read_graph(path)


def test_unreadable_files_are_reported(tmp_path: Path) -> None:
    with pytest.raises(LocalFault, match=r"nothing\.txt cannot be read"):
        read_graph(tmp_path / "nothing.txt")
    empty, torn = tmp_path / "empty.txt", tmp_path / "torn.gz"
    empty.write_bytes(b"# nobody\n")
    with pytest.raises(LocalFault, match=r"empty\.txt: the file has no edges"):
        read_graph(empty)
    torn.write_bytes(gzip.compress(DIRECTED)[:-12])
    with pytest.raises(LocalFault, match=r"torn\.gz cannot be read"):
        read_graph(torn)


@pytest.mark.parametrize(
    "text",
    [
        "1,2\n2,3\n3,1\n",
        "% sym unweighted\n1 2 {}\n2 3 {}\n3 1 {}\n",
        "Source;Target\n1;2;\n2;3;\n3;1;\n",
        "My graph\t\n\nfrom\tto\n1.0\t2.0\n2\t3\n3\t1\n",
        "% sym\n% 3 3 3\n1 2 1 1136073600\n2 3 1 1136073600\n3 1 2 1136073600\n",
        "source,target\nid,id\n1,2\n2,3\n3,1\n",
        "3 9\n" + "1 2 0.5\n2 3 0.5\n3 1 0.5\n" * 3,
        "3 9\n" + "1 2\n2 3\n3 1\n" * 3,
    ],
)
def test_an_edge_list_in_another_form_gives_the_same_graph(tmp_path: Path, text: str) -> None:
    path = tmp_path / "ring.txt"
    path.write_text(text)
    assert read_graph(path).csr.graph().edges == ((0, 1), (0, 2), (1, 2))


def test_a_first_line_that_can_be_an_edge_or_the_size_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "path.txt"
    path.write_text("6 5\n1 2\n2 3\n3 4\n4 5\n6 1\n")
    with pytest.raises(LocalFault, match="line 1: '6 5' can be an edge, or the numbers of nodes"):
        read_graph(path)
    path.write_text("1 2\n2 3\n3 4\n4 5\n6 1\n6 5\n")
    assert read_graph(path).csr.edge_count == 6


def saved(folder: Path, text: str, encoding: str = "utf-8") -> Path:
    (folder / "edges.txt").write_text(text, encoding=encoding)
    return folder / "edges.txt"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("text", "latency"),
    [
        ('Köln "New York" 1.5\n"New York" 7 2 # a comment\n', 3),
        ('# from to ms\nKöln  "New York"  1.5\n"New York"  7  2\n', "ms"),
        ("Ko\u0308ln\tNew York\t1.5\r\nNew York\t7\t2\r\n", 3),
        ("sep=;\nMy net;;\nVon;Nach;Zeit\nKöln;New York;1,5\nNew York;7;2\n", "Zeit"),
        ("Stadt A,Stadt B,ms\nKöln,New York,1.5\nNew York,7,2\n", 3),
        ('Source, Target, Delay\nKöln, "New York", 1.5\nNew York, 7, 2e0\n', "delay"),
        ("Source,Target,Type,Weight\nKöln,New York,Mixed,1.5\n7,New York,Mixed,2\n", "Weight"),
        ('"","from","to","w"\n"1","Köln","New York",1.5\n"2","New York","7",2\n', "w"),
        ("w,target,source\n1.5,Köln,New York\n2,New York,7\n", "w"),
        ("Köln,New York,{'a': 'b', 'w': 1.5}\nNew York,7,{'w': np.float64(2.0)}\n", "w"),
    ],
)
def test_names_and_latencies_are_read_in_all_forms(tmp_path, text, latency, encoding):
    graph = read_graph(saved(tmp_path, text, encoding), latency=latency)
    assert graph.names == ["7", "Köln", "New York"]
    assert graph.csr.graph().edges == ((0, 2), (1, 2))
    assert graph.latencies_us.tolist() == [2_000, 1_500, 2_000, 1_500]
    assert not graph.notes


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("from to\na b\nb c\n", ["a", "b", "c"]),
        ("v1 v2\nv2 v10\n", ["v1", "v2", "v10"]),
        ("a b\nb c 1.5\n", ["a", "b", "c"]),
        ("a b fibre\nb c radio\n", ["a", "b", "c"]),
        ("hub gate\n1 hub\n", ["1", "gate", "hub"]),
        ("10.0.0.10 10.0.0.9\n", ["10.0.0.9", "10.0.0.10"]),
        ("1 " + "9" * 19 + "\n", ["1", "9" * 19]),
        ('"Ward #2","Ward, east"\n', ["Ward #2", "Ward, east"]),
        ("Ward 1 2,Ward 3\nWard 3,Lab\n", ["Lab", "Ward 1 2", "Ward 3"]),
        ('"01067","80331"\n', [1067, 80331]),
    ],
)
def test_a_node_is_told_from_a_title_and_a_weight(tmp_path, text, names):
    graph = read_graph(saved(tmp_path, text))
    assert (graph.names, graph.left_out) == (names, [])


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("0 1 1.5\n1 2\n", "3"),
        ("0 1 1\n1 2 1\n2 0 1\n", "3"),
        ("0 1 20\n1 2 30\n", "3"),
        ("source target cost\n0 1 2\n1 2 0\n", '"cost"'),
        ("0 1 {'weight': 2}\n", '"weight"'),
    ],
)
def test_ignored_weights_get_a_note_that_says_how_to_use_them(tmp_path, text, value):
    (note,) = read_graph(saved(tmp_path, text)).notes
    assert note.endswith(f"set mesh.topology.latency to {value}.")


def test_a_name_among_numbers_gets_a_note(tmp_path):
    (note,) = read_graph(saved(tmp_path, "1 2\n2 3\n3 l\n")).notes
    assert "'l' is not" in note


@pytest.mark.parametrize(
    "text",
    [
        "0 1 2 3\n1 4 5\n",
        "0 1 3\n1 0 2\n2 1 3\n3 0 2\n",
        "My little graph\n0 1 3\n1 0 2\n2 1 3\n3 0 2\n",
        "0,1,2,3\n1,2,,\n",
        "0: 1 2\n1: 0 2\n2: 0 1\n",
        "0 1,2\n1 0,2\n",
        "0\t[1, 2]\n1\t[0, 2]\n",
        "a b c\nb a c\nc a b\n",
        "a b c d\nb e\n",
        "0 1 0 1\n1 0 1 0\n0 1 0 1\n1 0 1 0\n",
        "New York Boston 3\nBoston Albany 2\n",
        "\n".join(nx.generate_adjlist(nx.cycle_graph(5))),
        "\n".join(nx.generate_multiline_adjlist(nx.cycle_graph(5))),
    ],
)
def test_adjacency_lists_are_refused(tmp_path, text):
    with pytest.raises(LocalFault) as caught:
        read_graph(saved(tmp_path, text))
    assert "adjacency lists" in caught.value.mend.lower()


@pytest.mark.parametrize("first", ["Boston", "New York"])
def test_networkx_names_with_spaces_need_another_delimiter(tmp_path, first):
    graph = nx.path_graph([first, "Albany", "San Jose", "Reno"])
    nx.set_edge_attributes(graph, 4, "weight")
    with pytest.raises(LocalFault) as caught:
        read_graph(saved(tmp_path, "\n".join(nx.generate_edgelist(graph))), latency="weight")
    assert "delimiter" in caught.value.mend
    with_tabs = saved(tmp_path, "\n".join(nx.generate_edgelist(graph, "\t")))
    assert set(read_graph(with_tabs, latency="weight").names) == set(graph)


def test_a_list_from_excel_is_read_with_a_note(tmp_path):
    text = "von;nach;Verzögerung\r\nKöln;Ulm;1,5\r\n"
    graph = read_graph(saved(tmp_path, text, "cp1252"), latency="Verzögerung")
    assert graph.names == ["Köln", "Ulm"]
    assert "Windows-1252. If 'Köln' is wrong" in graph.notes[0]


@pytest.mark.parametrize("text", ["0,1,2 ms", "0 1 2 ms", "a;b;0,002s", "a b 2000µs", "0 1 2000"])
def test_a_latency_may_have_its_own_unit(tmp_path, text):
    assert read_graph(saved(tmp_path, text), latency=3, unit_us=1).latencies_us[0] == 2_000


def test_names_in_an_unknown_encoding_are_refused(tmp_path):
    with pytest.raises(LocalFault, match="line 2") as caught:
        read_graph(saved(tmp_path, "Bonn;Ulm\nLübeck;Ulm\n", "cp850"))
    assert "UTF-8" in caught.value.mend


def test_a_link_has_its_lowest_latency_or_else_the_median(tmp_path):
    text = "0,1,9\n1,0,4\n0,1,\n1,2,0\n2,3,NA\n3,4,30\n4,4,1\n8,9,500\n"
    graph = read_graph(saved(tmp_path, text), latency=3)
    assert graph.latencies_us.tolist() == [4_000, 4_000, 1, 1, 4_000, 4_000, 30_000, 30_000]
    assert graph.notes[-1].endswith("without a latency (1 of 4: 2 – 3) get the median, 4 ms.")


@pytest.mark.parametrize(
    ("value", "latency", "said"),
    [
        ("-1", 3, "line 2: '-1' is not a latency"),
        ("5 km", 3, "'5 km' is not a latency"),
        ("1,234", 3, "'1,234' is not a latency"),
        ("61000", 3, "latency_unit"),
        ("5", "dealy", 'one of: "delay"'),
        ("5", 4, 'one of: "delay"'),
    ],
)
def test_a_wrong_latency_is_refused(tmp_path, value, latency, said):
    with pytest.raises(LocalFault) as caught:
        read_graph(saved(tmp_path, f"from;to;delay\n0;1;{value}\n"), latency=latency)
    assert said in caught.value.what + caught.value.mend


def test_a_written_list_has_the_names_and_latencies(tmp_path):
    text = 'a, b\t"Ward #2"\t0.001\na, b\t"the ""Lab"""\t2.5\n'
    graph = read_graph(saved(tmp_path, text), latency=3)
    write_edge_list(tmp_path / "written", graph.csr, graph.names, graph.latencies_us)
    again = read_graph(tmp_path / "written", latency="latency")
    assert again.names == graph.names == ["Ward #2", "a, b", 'the "Lab"']
    assert again.latencies_us.tolist() == graph.latencies_us.tolist()


def test_a_number_sign_in_a_name_begins_no_comment(tmp_path):
    path = tmp_path / "sites.csv"
    path.write_text("Von,Nach,delay\nHub,Site #1,5\nSite #2,Hub,6 # slow\n")
    graph = read_graph(path, latency="delay")
    assert graph.names == ["Hub", "Site #1", "Site #2"]
    assert (graph.latencies_us.tolist(), graph.notes) == ([5000, 6000, 5000, 6000], [])


@pytest.mark.parametrize("data", [False, True])
@pytest.mark.parametrize("delimiter", " ,\t")
def test_the_nodes_of_a_grid_keep_their_coordinates(tmp_path, data, delimiter):
    grid = nx.grid_2d_graph(4, 4)
    nx.write_edgelist(grid, tmp_path / "grid", data=data, delimiter=delimiter)
    graph = read_graph(tmp_path / "grid")
    assert (graph.names, graph.notes) == ([str(node) for node in grid], [])
    assert graph.csr.edge_count == 24
