"""Schedules of online times: their CSV files, and simulations that follow them."""

from collections.abc import Iterator
from fractions import Fraction
from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Status
from meshpacs_sim.churn.models import OnOff
from meshpacs_sim.churn.schedule import (
    FOREVER,
    HEADER,
    Presence,
    Recorded,
    Schedule,
    Span,
    follow,
    read_record,
    schedule,
    write_record,
)
from meshpacs_sim.graphs import topologies
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.distributions import Durations
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.world import World
from tests.costs import sampled


class Fixed:
    """A churn model with the same spans for every node."""

    def __init__(self, *spans: Span) -> None:
        self._spans = spans

    def spans(self, seed: int, node: int) -> Iterator[Span]:
        yield from self._spans


def test_a_span_includes_its_start_but_not_its_end() -> None:
    plan = Schedule((Span(10, 20), Span(30, 31)), 100)
    up = [moment for moment in range(100) if plan.up_at(moment)]
    assert up == [*range(10, 20), 30]
    assert plan.up_us() == 11
    assert plan.availability == Fraction(11, 100)
    assert plan.up_us(15, 30) == 5
    assert plan.up_us(12, 13) == 1


def test_a_schedule_is_cut_at_its_horizon() -> None:
    endless = Fixed(Span(5, 10), Span(20, FOREVER))
    assert schedule(endless, 1, 0, 30).spans == (Span(5, 10), Span(20, 30))
    assert schedule(endless, 1, 0, 20).spans == (Span(5, 10),)
    assert schedule(endless, 1, 0, 5).availability == 0


@pytest.mark.parametrize(
    "spans",
    [
        (Span(5, 5),),
        (Span(-1, 5),),
        (Span(5, 101),),
        (Span(5, 10), Span(10, 12)),
        (Span(5, 10), Span(1, 2)),
    ],
)
def test_an_invalid_schedule_is_refused(spans: tuple[Span, ...]) -> None:
    with pytest.raises(ValueError, match="cannot be up"):
        Schedule(spans, 100)


def test_presence_agrees_with_the_schedules() -> None:
    churn = OnOff(Durations("exponential", 1_000), Durations("weibull", 500, 0.5))
    schedules = [schedule(churn, 3, node, 20_000) for node in range(40)]
    presence = Presence(churn, 3, 40)
    for moment in [0, 0, 1, 50, *range(100, 20_000, 211)]:
        assert presence.at(moment) == [each.up_at(moment) for each in schedules], moment
    with pytest.raises(ValueError, match="is before"):
        presence.at(5)


def test_a_node_stays_offline_after_its_last_span() -> None:
    presence = Presence(Fixed(Span(5, 10)), 1, 2)
    assert [presence.at(moment)[0] for moment in (0, 5, 9, 10, 10**15)] == [0, 1, 1, 0, 0]
    assert Presence(Fixed(Span(0, FOREVER)), 1, 1).at(10**15) == [True]
    assert Presence(Fixed(), 1, 1).at(10**15) == [False]


# ---------------------------------------------------------------- churn in a simulation


HORIZON_US = 1_000 * SECOND
ALWAYS = Schedule((Span(0, HORIZON_US),), HORIZON_US)


class ClosedLinks(Observer):
    """Records when each host learns that a link is closed."""

    def __init__(self) -> None:
        self.unlinked_at: dict[tuple[int, int], int] = {}

    def unlinked(self, now: int, host: int, peer: int, serial: int) -> None:
        self.unlinked_at[host, peer] = now


def up(world: World) -> list[bool]:
    return [host.engine is not None for host in world.hosts]


@pytest.mark.parametrize("seed", sampled([1, 2], every=4))
def test_hosts_are_up_when_the_model_says_so(seed: int) -> None:
    churn = OnOff(Durations("exponential", 60 * SECOND), Durations("weibull", 30 * SECOND, 0.5))
    world = World(seed, topologies.regular(12, 4, seed), relink_us=2 * SECOND)
    follow(world, churn, silent_percent=30)
    presence, changes, before = Presence(churn, seed, 12), 0, up(world)
    for second in range(0, 300, 3):
        world.run(second * SECOND)
        assert up(world) == presence.at(second * SECOND), (seed, second)
        changes += before != up(world)
        before = up(world)
    assert changes > 20


def test_nodes_that_are_offline_at_the_start_join_later() -> None:
    late = Schedule((Span(50 * SECOND, HORIZON_US),), HORIZON_US)
    world = World(1, topologies.complete(4), settings=Settings())
    follow(world, Recorded((ALWAYS, ALWAYS, late, ALWAYS)))
    assert up(world) == [True, True, False, True]
    world.run(20 * SECOND)
    query = world.ask(0)
    world.finish(query)
    assert query.report is not None
    status = {world.index[each.node]: each.status for each in query.report.members}
    assert status[2] is not Status.ANSWERED
    assert [status[host] for host in (0, 1, 3)] == [Status.ANSWERED] * 3
    world.run(200 * SECOND)
    query = world.ask(0)
    world.finish(query)
    assert query.report is not None
    assert {each.status for each in query.report.members} == {Status.ANSWERED}


@pytest.mark.parametrize("silent_percent", [0, 100])
def test_a_switched_off_node_closes_its_links_unless_it_loses_power(silent_percent: int) -> None:
    closed, off_us = ClosedLinks(), 40 * SECOND
    brief = Schedule((Span(0, off_us), Span(500 * SECOND, HORIZON_US)), HORIZON_US)
    world = World(1, topologies.complete(3), observers=[closed])
    follow(world, Recorded((ALWAYS, brief, ALWAYS)), silent_percent=silent_percent)
    world.run(499 * SECOND)
    noticed_us = closed.unlinked_at[0, 1] - off_us
    # After a power cut, peers notice only that three keepalives are missing.
    assert (noticed_us > 10 * SECOND) if silent_percent else (noticed_us < SECOND)
    assert world.hosts[1].powered_off
    world.run(501 * SECOND)
    assert not world.hosts[1].powered_off


def test_a_host_stopped_or_started_by_something_else_stays_so_until_its_next_change() -> None:
    brief = Schedule((Span(0, 20 * SECOND), Span(40 * SECOND, 60 * SECOND)), HORIZON_US)
    world = World(1, topologies.complete(3))
    follow(world, Recorded((ALWAYS, brief, ALWAYS)))
    world.run(10 * SECOND)
    faults.crash(world, 1)
    world.run(30 * SECOND)
    faults.restart(world, 1)
    incarnation = world.hosts[1].incarnation
    world.run(50 * SECOND)
    assert world.hosts[1].incarnation == incarnation
    world.run(70 * SECOND)
    assert up(world) == [True, False, True]


def test_silent_percent_must_be_a_percentage() -> None:
    with pytest.raises(ValueError, match="between 0 and 100"):
        follow(World(1, topologies.complete(2)), Recorded((ALWAYS, ALWAYS)), silent_percent=101)


# ---------------------------------------------------------------- CSV files


def read(tmp_path: Path, text: str) -> Recorded:
    path = tmp_path / "record.csv"
    path.write_text(text)
    return read_record(path)


def test_a_record_can_be_written_and_read_again(tmp_path: Path) -> None:
    churn = OnOff(Durations("exponential", 1_000), Durations("exponential", 1_000))
    schedules = tuple(schedule(churn, 1, node, 5_000) for node in range(20))
    path = tmp_path / "schedules.csv"
    write_record(path, schedules)
    recorded = read_record(path)
    assert recorded.schedules == schedules
    # The seed does not matter.
    for moment in range(0, 5_000, 500):
        assert Presence(recorded, 9, 20).at(moment) == [each.up_at(moment) for each in schedules]


def test_lines_can_have_any_order_and_nodes_without_a_line_were_offline(tmp_path: Path) -> None:
    recorded = read(tmp_path, f"# made by hand\n\n{HEADER}\r\n2, 50, 60\n0,0,10\n2,5,8\n")
    assert [each.spans for each in recorded.schedules] == [
        (Span(0, 10),),
        (),
        (Span(5, 8), Span(50, 60)),
    ]
    assert recorded.schedules[0].horizon_us == 60
    recorded = read(tmp_path, f"# nodes: 4\n#horizon_us:100\n{HEADER}\n0,0,10\n")
    assert [each.horizon_us for each in recorded.schedules] == [100] * 4


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "there is no line with the names of the columns node,up_us,down_us."),
        ("0,1,2\n", "the file begins with '0,1,2' in line 1"),
        (f"{HEADER}\n", "not 0 nodes and 0 µs"),
        (f"# nodes: 1000001\n{HEADER}\n0,0,1\n", "not 1000001 nodes"),
        (f"{HEADER}\n\n0,1\n", "record.csv, line 3: down_us '' is not a whole number"),
        (f"{HEADER}\n0,-1,2\n", "record.csv, line 2: up_us '-1' is less than 0"),
        (f"{HEADER}\n0,1,2.5\n", "record.csv, line 2: down_us '2.5' is not a whole number"),
        (f"{HEADER}\n#N/A,1,2\n", "record.csv, line 2: node '#N/A' is not a whole number"),
        (f"{HEADER}\n0,2,2\n", "record.csv, line 2: node 0 comes at 2"),
        (f"{HEADER}\n1000000,2,3\n", "record.csv, line 2: node 1000000 is beyond"),
        (f"# nodes: 1\n{HEADER}\n0,1,2\n1,2,3\n", "record.csv, line 4: there is no node 1"),
        (f"# horizon_us: 5\n{HEADER}\n0,1,2\n0,3,6\n", "record.csv, line 4: node 0 goes after"),
        (
            f"{HEADER}\n3,4,9\n3,1,5\n",
            "record.csv, line 2: node 3 comes at 4, and by line 3 it was up",
        ),
        (f"{HEADER}\n3,4,9\n3,9,10\n", "record.csv, line 3: node 3 comes at 9, and by line 2"),
        (f"{HEADER}\n#" + "x" * 1_000, "record.csv, line 2: has more than 1,000"),
    ],
)
def test_a_wrong_line_is_reported_with_its_number(tmp_path: Path, text: str, why: str) -> None:
    with pytest.raises(LocalFault) as caught:
        read(tmp_path, text)
    assert why in caught.value.what


def test_a_mesh_larger_than_its_record_is_refused() -> None:
    recorded = Recorded((Schedule((Span(0, 5),), 10),))
    assert list(recorded.spans(1, 0)) == [Span(0, 5)]
    with pytest.raises(LocalFault, match="has 1 nodes, and the mesh has node 1"):
        Presence(recorded, 1, 2)


def test_an_unreadable_record_is_reported(tmp_path: Path) -> None:
    with pytest.raises(LocalFault, match=r"nothing\.csv cannot be read"):
        read_record(tmp_path / "nothing.csv")
    (tmp_path / "binary.csv").write_bytes(b"\x89PNG\r\n\x1a\n\x00")
    with pytest.raises(LocalFault, match=r"binary\.csv: there is no line with the names"):
        read_record(tmp_path / "binary.csv")


def test_the_size_of_a_record_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshpacs_sim.churn.schedule.MAX_SPANS", 2)
    with pytest.raises(LocalFault, match=r"record\.csv, line 4: there are more than 2 spans"):
        read(tmp_path, f"{HEADER}\n0,1,2\n1,1,2\n2,1,2\n")
