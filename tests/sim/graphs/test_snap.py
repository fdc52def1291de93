"""Reading edge lists of SNAP, and their limits."""

import gzip
from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.graphs import snap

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
    imported = snap.read_snap(path)
    assert imported.csr.name == "snap(some.txt)"
    assert imported.numbers.tolist() == [2, 4, 7, 30, 100]
    assert imported.csr.graph().edges == ((0, 1), (2, 3), (2, 4), (3, 4))
    assert (imported.loops, imported.doubled) == (1, 2)


def test_a_compressed_file_gives_the_same_graph(tmp_path: Path) -> None:
    plain, packed = tmp_path / "some.txt", tmp_path / "some.txt.gz"
    plain.write_bytes(DIRECTED)
    packed.write_bytes(gzip.compress(DIRECTED))
    assert snap.read_snap(plain).csr.graph().edges == snap.read_snap(packed).csr.graph().edges


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        (b"1 2 3\n", "'1 2 3'"),
        (b"1\n", "'1'"),
        (b"1 -2\n", "'1 -2'"),
        (b"1 2.5\n", "'1 2.5'"),
        (b"1 #N/A\n", "'1 #N/A'"),
        (b"1 " + b"9" * 19 + b"\n", "'1 9"),
        (b"\xff\x00 2\n", "\ufffd"),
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
        snap.read_snap(path)
    assert shown in caught.value.what


def test_too_many_edges_and_too_long_lines_are_refused(tmp_path: Path) -> None:
    path = tmp_path / "long.txt"
    path.write_bytes(b"1 2\n2 3\n3 4\n")
    assert snap.read_snap(path, edges_most=3).csr.edge_count == 3
    with pytest.raises(LocalFault, match=r"long\.txt, line 3: more than 2 edges"):
        snap.read_snap(path, edges_most=2)
    path.write_bytes(b"1 2\n#" + b"x" * 10_000 + b"\n")
    with pytest.raises(LocalFault, match=r"long\.txt, line 2: has more than 4,096 characters"):
        snap.read_snap(path)


def test_unreadable_files_are_reported(tmp_path: Path) -> None:
    with pytest.raises(LocalFault, match=r"nothing\.txt cannot be read"):
        snap.read_snap(tmp_path / "nothing.txt")
    empty, torn = tmp_path / "empty.txt", tmp_path / "torn.gz"
    empty.write_bytes(b"# nobody\n")
    with pytest.raises(LocalFault, match=r"empty\.txt: the file has no edges"):
        snap.read_snap(empty)
    torn.write_bytes(gzip.compress(DIRECTED)[:-12])
    with pytest.raises(LocalFault, match=r"torn\.gz cannot be read"):
        snap.read_snap(torn)


@pytest.mark.parametrize(
    "text",
    [
        "1,2\n2,3\n3,1\n",
        "% sym unweighted\n1 2 {}\n2 3 {}\n3 1 {}\n",
        "Source;Target\n1;2;\n2;3;\n3;1;\n",
        "My graph\t\n\nfrom\tto\n1.0\t2.0\n2\t3\n3\t1\n",
        "3 9\n" + "1 2\n2 3\n3 1\n" * 3,
    ],
)
def test_an_edge_list_in_another_form_gives_the_same_graph(tmp_path: Path, text: str) -> None:
    path = tmp_path / "ring.txt"
    path.write_text(text)
    assert snap.read_snap(path).csr.graph().edges == ((0, 1), (0, 2), (1, 2))


def test_a_first_line_that_can_be_an_edge_or_the_size_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "path.txt"
    path.write_text("6 5\n1 2\n2 3\n3 4\n4 5\n6 1\n")
    with pytest.raises(LocalFault, match="line 1: '6 5' can be an edge, or the numbers of nodes"):
        snap.read_snap(path)
    path.write_text("1 2\n2 3\n3 4\n4 5\n6 1\n6 5\n")
    assert snap.read_snap(path).csr.edge_count == 6
