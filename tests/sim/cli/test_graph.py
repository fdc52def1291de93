"""`meshpacs-sim graph`."""

import shlex
from pathlib import Path

import pytest

from meshpacs_sim.cli import main


def output_of(tmp_path: Path, capsys: pytest.CaptureFixture[str], mesh: str, *words: str) -> str:
    path = tmp_path / "mine.toml"
    path.write_text(mesh)
    assert main.run(["graph", str(path), *words]) == 0
    return capsys.readouterr().out


@pytest.mark.expensive
def test_values_of_a_small_mesh_are_exact(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    ring = '[mesh]\nsize = 10\n[mesh.topology]\nkind = "ring"\n'
    lines = output_of(tmp_path, capsys, ring).splitlines()
    assert lines == [
        "ring(10)",
        "  nodes         10",
        "  edges         10",
        "  degrees       2 to 2, mean 2, median 2, Gini 0.000",
        "  assortativity none, as all degrees are equal",
        "  components    1",
        "  mean path     2.778 hops, from all nodes",
        "  diameter      5 hops",
        "  clustering    0, transitivity 0",
    ]
    assert output_of(tmp_path, capsys, ring, "--degrees") == "degree,nodes\n2,10\n"


@pytest.mark.expensive
def test_values_of_a_large_mesh_are_sampled(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    large = 'fidelity = "kernel"\n[search]\nstrategy = "ttl_flood"\n[mesh]\nsize = 6_000\n'
    out = output_of(tmp_path, capsys, large)
    assert "± " in out
    assert "from 666 random nodes" in out
    assert "hops or more" in out


@pytest.mark.expensive
def test_written_edges_are_read_as_the_same_graph(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    written = output_of(tmp_path, capsys, "mesh.size = 20", "--edges", str(tmp_path / "edges.txt"))
    read = output_of(tmp_path, capsys, 'mesh.topology = { kind = "snap", file = "edges.txt" }')
    assert read.splitlines()[1:] == written.splitlines()[1:]


def test_a_wrong_scenario_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "mine.toml"
    path.write_text("[mesh]\nsize = 0\n")
    assert main.run(["graph", str(path)]) == main.BROKEN
    assert "mesh.size" in capsys.readouterr().err


def test_a_graph_in_place_of_a_scenario_gets_the_command_that_reads_it(tmp_path, capsys):
    path = tmp_path / "mine.csv"
    path.write_text("".join(f"n{node},n{node + 1}\n" for node in range(99)))
    assert main.run(["graph", str(path)]) != 0
    advice = " ".join(capsys.readouterr().err.split()).split("`")[1]
    assert main.run(["graph", *shlex.split(advice)]) == 0
