"""The benchmark of a slow line compares the node with plain TCP and with other programs."""

import zlib
from pathlib import Path

import pytest

from benchmarks import wan
from benchmarks.measurement import BenchmarkContext, Unmeasurable
from testbed.images import Study, slices
from testbed.line import QUEUE_S, Direction, slow_line
from testbed.nodes import NotHere


def test_generated_images_are_about_as_compressible_as_a_real_ct() -> None:
    one, other = slices(Study(1), 2)
    (noise,) = slices(Study(1), 1, compressible=False)
    assert len(one) == len(noise)
    assert one[-300_000:-200_000] != other[-300_000:-200_000]
    assert 2.2 < len(one) / len(zlib.compress(one)) < 2.7
    assert len(noise) / len(zlib.compress(noise)) < 1.01


def test_the_line_delays_packets_keeps_its_speed_and_drops_what_its_queue_cannot_hold() -> None:
    way = Direction(bytes_per_s=1000 / QUEUE_S, delay_s=1.0)
    for number in range(5):
        way.send(bytes([number]) * 400, now_s=0.0)
    assert not list(way.arrived(1.0))
    assert [packet[0] for packet in way.arrived(1.0 + QUEUE_S)] == [0, 1]
    assert [packet[0] for packet in way.arrived(9.0)] == [2]


def test_a_longer_queue_delays_packets_instead_of_dropping_them() -> None:
    way = Direction(bytes_per_s=1000, queue_s=1.0)
    for number in range(5):
        way.send(bytes([number]) * 400, now_s=0.0)
    assert [packet[0] for packet in way.arrived(1.0)] == [0, 1]
    assert [packet[0] for packet in way.arrived(9.0)] == [2]


def test_the_line_loses_its_share_of_packets() -> None:
    way = Direction(bytes_per_s=1e9, loss=0.01)
    for _ in range(10_000):
        way.send(b"x", now_s=0.0)
    assert 9_870 < len(list(way.arrived(1.0))) < 9_930


def test_without_the_program_for_namespaces_it_says_what_it_needs(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Unmeasurable, match="It needs Linux, root"):
        wan.bench(BenchmarkContext(tmp_path, quick=True, rounds=1, seed=1, say=lambda _: None))


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(360)
def test_each_sample_is_compared_with_plain_tcp_on_the_same_line(tmp_path: Path) -> None:
    try:
        with slow_line("probe", 1, 1):
            pass
    except NotHere as missing:
        pytest.skip(str(missing))
    context = BenchmarkContext(tmp_path, quick=True, rounds=1, seed=1, say=lambda _: None)
    figures = {figure.name: figure for figure in wan.bench(context)}
    assert figures["generated CT: plain TCP"].median > 8 * 0.524 * 8 / wan.MBIT
    ratios = [figure for name, figure in figures.items() if name.endswith(" : plain TCP")]
    assert sum(figure.goal is not None for figure in ratios) == 6
    assert figures[f"generated MR, fewer bytes: {wan.DEFAULT} : plain TCP"].median > 4
    assert {"1 % loss : no loss", "1 % loss: without BBR : one link"} <= figures.keys()
    thin = figures["holders at 2 + 50 Mbit/s, generated CT: sent by the slower"]
    assert thin.goal is not None
    assert sum(name.endswith(": both : alone") for name in figures) == 6
    assert "telephone at 20 Mbit/s: copies, share of the line" in figures
