"""Latency models, and files of measured round trips."""

import hashlib
from collections.abc import Callable
from pathlib import Path
from statistics import NormalDist, mean, median

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MILLISECOND
from meshpacs_sim.graphs import topologies
from meshpacs_sim.simulation import distributions
from meshpacs_sim.simulation.latency import (
    MAX_HOSTS,
    MAX_RTT_US,
    MODELS,
    Constant,
    King,
    Lognormal,
    Plane,
    read_round_trips,
)
from meshpacs_sim.simulation.network import TABLE_LENGTH, Latencies, Latency
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.trace import Trace

MATRIX = "0 10000 20000\n10400 0 -1\n20200 0 0\n"


@pytest.fixture
def matrix(tmp_path: Path) -> str:
    file = tmp_path / "matrix"
    file.write_text(MATRIX)
    return str(file)


def first_latencies(model: Latencies, seed: int = 7, hosts: int = 40) -> list[int]:
    return [
        model.table(seed, src, dst)[0]
        for src in range(hosts)
        for dst in range(hosts)
        if src != dst
    ]  # fmt: skip


# ---------------------------------------------------------------- tables


def test_lognormal_quantiles_are_exact() -> None:
    table, normal = distributions.lognormal(1_000_000, 100), NormalDist()
    assert len(table) == distributions.SLOTS
    assert list(table) == sorted(table)
    for slot in range(0, distributions.SLOTS, 97):
        z = normal.inv_cdf((2 * slot + 1) / (2 * distributions.SLOTS))
        assert table[slot] == pytest.approx(1_000_000 * 2.718281828459045**z, rel=1e-9, abs=1)


@pytest.mark.expensive
def test_tables_are_the_same_on_every_host() -> None:

    text = repr((distributions.exponential(), distributions.lognormal(15_000, 60))).encode()
    assert hashlib.sha256(text).hexdigest()[:16] == "73fadf3abac7efdf"


def test_the_exponential_table_has_mean_one() -> None:
    table = distributions.exponential()
    assert mean(table) == pytest.approx(distributions.SCALE, rel=2e-4)
    assert distributions.pick(0) == 0
    assert distributions.pick((1 << 64) - 1) == distributions.SLOTS - 1


# ---------------------------------------------------------------- models


@pytest.mark.parametrize("model", [Constant(), Latency(), Lognormal(), Plane()])
def test_latencies_are_integers_that_depend_on_seed_and_direction(model: Latencies) -> None:
    one, again, other = model.table(5, 0, 1), model.table(5, 0, 1), model.table(6, 0, 1)
    assert one == again
    assert (one != other) == (model != Constant())
    assert len(one) == TABLE_LENGTH
    assert all(type(each) is int and each >= 0 for each in one)


def test_lognormal_latencies_have_the_given_median_and_tail() -> None:
    latencies = first_latencies(Lognormal(10 * MILLISECOND, 60, 0))
    assert median(latencies) == pytest.approx(10 * MILLISECOND, rel=0.05)
    # exp(0.6 x 1.645) medians
    longer = sum(latency > 26_830 for latency in latencies) / len(latencies)
    assert longer == pytest.approx(0.05, abs=0.015)


def test_latency_on_the_plane_is_fibre_time_plus_both_access_latencies() -> None:
    plane = Plane(sites_m=((0, 0), (300_000, 400_000)), detour_percent=150,
                  access_low_us=1_000, access_high_us=1_000, jitter_us=0)  # fmt: skip
    fibre_us = 500_000 * 150 * 4_897 // 100_000_000
    assert plane.table(1, 0, 1) == plane.table(9, 1, 0) == (2_000 + fibre_us,) * TABLE_LENGTH
    assert plane.table(1, 0, 2) == (2_000,) * TABLE_LENGTH  # host 2 has the place of host 0


def test_hosts_without_sites_are_spread_over_the_square() -> None:
    plane = Plane(side_m=1_000, jitter_us=0)
    places = [plane.place(3, host) for host in range(200)]
    assert all(0 <= each <= 1_000 for place in places for each in place)
    assert mean(x for x, _ in places) == pytest.approx(500, abs=80)
    assert plane.table(3, 4, 5) == plane.table(3, 5, 4)


def test_every_latency_model_runs_and_repeats_with_its_seed(matrix: str) -> None:
    digests = {}
    for name, kind in MODELS.items():
        make: Callable[..., Latencies] = kind
        model = make(matrix) if kind is King else make()
        seen = []
        for _ in range(2):
            trace = Trace()
            world = World(4, topologies.ring(6), latency=model, observers=[trace])
            world.finish(world.ask(0))
            assert world.queries[0].report is not None
            seen.append(trace.digest)
        assert seen[0] == seen[1]
        digests[name] = seen[0]
    assert len(set(digests.values())) == len(MODELS)


@pytest.mark.parametrize(
    ("make", "field"),
    [
        (lambda: Constant(one_way_us=-1), "one_way_us"),
        (lambda: Latency(low_us=2, high_us=1), "high_us"),
        (lambda: Lognormal(sigma_percent=301), "sigma_percent"),
        (lambda: Lognormal(median_us=-1), "median_us"),
        (lambda: Plane(access_low_us=2, access_high_us=1), "access_high_us"),
        (lambda: Plane(side_m=-1), "side_m"),
    ],
)
def test_an_invalid_value_is_refused_with_the_name_of_its_field(make: object, field: str) -> None:
    with pytest.raises(ValueError, match=field):
        make()  # type: ignore[operator]


# ---------------------------------------------------------------- King files


def test_a_latency_is_half_of_the_measured_round_trip(matrix: str) -> None:
    king = King(matrix, shuffled=False, jitter_us=0)
    assert king.table(1, 0, 1) == (5_000,) * TABLE_LENGTH
    assert king.table(1, 1, 0) == (5_200,) * TABLE_LENGTH
    assert king.table(1, 0, 3) == (500,) * TABLE_LENGTH  # host 3 represents machine 0 too


def test_missing_round_trips_get_the_median(matrix: str) -> None:
    delays = read_round_trips(matrix)
    assert (delays.size, delays.estimated) == (3, 1)
    assert delays.rtt_us(1, 2) == delays.rtt_us(2, 1) == 20_000
    assert [delays.rtt_us(each, each) for each in range(3)] == [0, 0, 0]


def test_all_three_file_formats_give_the_same_round_trips(tmp_path: Path) -> None:
    forms = {
        "matrix": "# ms\n0 10 20.5\n10 0 30\n20.5 30 0",
        "topology": "topology E2EGraph 3\nnode 1\nnode 2\nnode 3\n1,2 10\n1,3 20.5\n2,3 30\n",
        "triples": "4 5 10\n4 9 20.5\n5 9 30\n9 5 30\n",
    }
    read = []
    for name, text in forms.items():
        (tmp_path / name).write_text(text)
        delays = read_round_trips(str(tmp_path / name), "ms")
        read.append([delays.rtt_us(here, there) for here in range(3) for there in range(3)])
        assert delays.estimated == 0
    assert read[0] == read[1] == read[2] == [0, 10000, 20500, 10000, 0, 30000, 20500, 30000, 0]


@pytest.mark.parametrize(
    "text",
    [
        "0;10;20,5\n10;0;30\n20,5;30;0\n",
        "0,10,20.5,\n10,0,30,\n20.5,30,0,\n",
        "\t10\t20.5\n\t\t30\nn/a\t-1\t\n",
        ",0,1,2\n0,0,10,20.5\n1,10,0,30\n2,20.5,30,0\n",
        "Round trips\n;North;South;West\nNorth;0;10;20,5\nSouth;10;0;30\nWest;20,5;30;0\n",
        "0.00e+00 1e1 2.05e1\n1e1 0.00e+00 3e1\n2.05e1 3e1 0.00e+00\n",
        '"from","to","ms"\n"4","5","10"\n"4","9","20,5"\n"5","9","30"\n',
        "4,5,10,\n4,9,20.5,\n5,9,30,\n9,5,30,\n",
    ],
)
def test_a_file_saved_by_a_spreadsheet_gives_the_same_round_trips(
    tmp_path: Path, text: str
) -> None:
    (tmp_path / "delays").write_text(text)
    delays = read_round_trips(str(tmp_path / "delays"), "ms")
    pairs = [delays.rtt_us(here, there) for here, there in ((0, 1), (0, 2), (1, 2), (2, 0))]
    assert (delays.size, delays.estimated, pairs) == (3, 0, [10_000, 20_500, 30_000, 20_500])


def test_each_host_represents_another_random_measured_host(tmp_path: Path) -> None:
    size = 50
    rows = ("".join(f"{100 * abs(a - b)} " for b in range(size)) for a in range(size))
    (tmp_path / "m").write_text("\n".join(rows))
    king = King(str(tmp_path / "m"), jitter_us=0)
    latencies = sorted(king.table(3, 0, dst)[0] for dst in range(1, size))
    assert latencies != sorted(king.table(4, 0, dst)[0] for dst in range(1, size))
    assert 0 not in latencies


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("", "has no round trips"),
        ("0 1\n1 0 3\n", "line 2: has 3 numbers, and the first line 2"),
        ("0 1\n1 0\n2 1\n", "has 3 lines of 2 numbers"),
        ("1 2 3\n1 2\n", "line 2: has 2 words"),
        ("1 two 3\n", "line 1: 'two' is not the number of a host"),
        ("1 2 3\n\n# so\n2 3 x\n", "line 4: 'x' is not a round trip"),
        (f"1 2 3.{'0' * 5000}\n", "line 1: .* is not a round trip"),
        ("0;12,500\n12,500;0\n", "line 1: '12,500' is not a round trip.*without separator"),
        (
            "0;12\N{NO-BREAK SPACE}500\n1;0\n",
            "line 1: '12.*' is not a round trip.*without separator",
        ),
        (f"1 2 {MAX_RTT_US + 1}\n", "line 1: .* longer than a minute"),
        ("5\n", "one host"),
        ("0 0\n0 0\n", "no round trip of 1 µs"),
        (
            "".join(f"{i} {i + 1} 5\n" for i in range(MAX_HOSTS)),
            f"line {MAX_HOSTS}: .* more than",
        ),
    ],
)
def test_a_wrong_file_is_refused_with_its_name_and_line(
    tmp_path: Path, text: str, what: str
) -> None:
    file = tmp_path / "delays"
    file.write_text(text)
    with pytest.raises(LocalFault, match=what) as refused:
        King(str(file))
    assert str(file) in str(refused.value)


def test_a_missing_file_and_a_wrong_unit_are_refused(tmp_path: Path, matrix: str) -> None:
    with pytest.raises(LocalFault, match="cannot be read"):
        King(str(tmp_path / "none"))
    with pytest.raises(LocalFault, match="furlongs is not a valid unit"):
        King(matrix, "furlongs")
