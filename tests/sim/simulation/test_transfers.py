"""Transfers share the lines by rank and age, and no byte is lost."""

import pytest

from meshpacs.node.core.config import Config
from meshpacs.node.core.new_settings import RELAY_SETTINGS
from meshpacs_sim.planning.bandwidth_use import RELAY_DAY_GIB
from meshpacs_sim.planning.repetition import Repetition
from meshpacs_sim.planning.studies import PlanWorkload
from meshpacs_sim.simulation.relayed_transfers import RELAY_MBIT
from meshpacs_sim.simulation.transfers import COPY, FETCH, TransferModel
from tests.sim.planning.sample_plans import no_messages, plan, plan_with_different_hours, site

MINUTE = 7_500_000
"""Bytes that 1 Mbit/s carries in a minute."""


def slow_lines() -> TransferModel:
    """A uploads 1 Mbit/s, B downloads 2, C downloads 1 and opens at 00:10; all else is fast."""
    example = plan(
        site("A", studies_a_day=1) | {"up_mbit": 1},
        site("B", questions_a_day=1) | {"down_mbit": 2},
        site("C", "Mon 00:10-24:00") | {"down_mbit": 1},
    )
    return TransferModel(example.speeds_mbit, example.days, example.week.mask, no_messages)


def test_fetches_go_before_copies_and_older_copies_before_newer_ones() -> None:
    lines = slow_lines()
    old = lines.begin(COPY, 1, 0, 1, 2 * MINUTE)
    young = lines.begin(COPY, 2, 0, 1, MINUTE)
    lines.advance(1)
    fetch = lines.begin(FETCH, 3, 0, 1, MINUTE)
    lines.advance(20)
    assert [fetch.done, old.done, young.done] == [1, 2, 3]


def test_a_transfer_is_as_fast_as_the_slower_of_its_two_lines() -> None:
    lines = slow_lines()
    mine = lines.begin(COPY, 1, 0, 1, 2 * MINUTE)
    other = lines.begin(COPY, 2, 2, 1, 3 * MINUTE)
    lines.advance(30)
    # B can receive twice what A sends. C sends nothing before it opens.
    assert mine.done == 1
    assert other.done == 11


def test_two_senders_share_the_download_of_their_receiver() -> None:
    wide = site("A", studies_a_day=1), site("C", studies_a_day=1)
    example = plan(*wide, site("B", questions_a_day=1) | {"down_mbit": 1})
    lines = TransferModel(example.speeds_mbit, example.days, example.week.mask, no_messages)
    first, second = (lines.begin(COPY, src, src, 2, MINUTE) for src in (0, 1))
    lines.advance(5)
    assert [first.done, second.done] == [0, 1]


def test_a_closed_site_receives_nothing_and_delays_no_other_transfer() -> None:
    lines = slow_lines()
    closed = lines.begin(COPY, 1, 0, 2, MINUTE)
    lines.begin(COPY, 2, 0, 1, MINUTE)
    lines.advance(5)
    assert [each.study for each in lines.arrived] == [2]
    lines.advance(30)
    assert closed.done == 10


def test_limits_slow_copies_at_their_hours_and_never_fetches() -> None:
    example = plan(
        site("A", studies_a_day=1, limits=["mon 00:00-01:10 1 Mbit/s"], time_zone="+01:00"),
        site("B", questions_a_day=1),
    )
    lines = TransferModel(
        example.speeds_mbit, 1, example.week.mask, no_messages, example.copy_bytes
    )
    copy = lines.begin(COPY, 1, 0, 1, 100 * MINUTE)
    fetch = lines.begin(FETCH, 2, 0, 1, 100 * MINUTE)
    lines.advance(90)
    assert (fetch.done, copy.done) == (0, 70)


def test_messages_of_the_engine_go_before_transfers() -> None:
    example = plan(site("A", studies_a_day=1) | {"up_mbit": 1}, site("B", questions_a_day=1))
    half = MINUTE * 60 // 2
    lines = TransferModel(
        example.speeds_mbit,
        example.days,
        example.week.mask,
        lambda site, _: (half * (site == 0), 0),
    )
    sent = lines.begin(COPY, 1, 0, 1, MINUTE)
    lines.advance(10)
    assert sent.done == 1


def holders_with_uploads(*uploads_mbit: float, **routers: int) -> TransferModel:
    """Sites that are always on and have fast downloads."""
    speeds = [(upload, 1000) for upload in uploads_mbit]
    return TransferModel(speeds, 1, lambda _: -1, no_messages, **routers)


@pytest.mark.parametrize("holders", [(0, 1), (1, 0)])
def test_a_transfer_takes_the_holder_that_would_end_first(holders: tuple[int, int]) -> None:
    lines = holders_with_uploads(2, 50, 50)

    def fastest() -> int:
        return lines.fastest_holder(holders, FETCH, 2, 10 * MINUTE)

    assert fastest() == 1
    lines.begin(FETCH, 1, 1, 2, 200 * MINUTE)
    assert fastest() == 1, "4.2 minutes instead of 5"
    further = lines.begin(FETCH, 2, 1, 2, 50 * MINUTE)
    assert fastest() == 0
    lines.cancel(further)
    assert fastest() == 1
    lines.begin(FETCH, 3, 1, 2, 50 * MINUTE)
    lines.advance(1)
    assert fastest() == 1


def test_a_backlog_of_copies_turns_away_copies_but_not_fetches() -> None:
    lines = holders_with_uploads(2, 50, 50)
    lines.begin(COPY, 1, 1, 2, 1000 * MINUTE)
    assert lines.fastest_holder((0, 1), FETCH, 2, MINUTE) == 1
    assert lines.fastest_holder((0, 1), COPY, 2, MINUTE) == 0


@pytest.mark.parametrize(("punching", "fastest"), [(0b000, 0), (0b110, 1)])
def test_a_relay_counts_in_the_choice_of_a_holder(punching: int, fastest: int) -> None:
    lines = holders_with_uploads(30, 100, 50, reachable=0b001, punching=punching)
    assert lines.fastest_holder((0, 1), FETCH, 2, MINUTE) == fastest


def test_only_two_sites_that_both_punch_need_no_relay() -> None:
    lines = holders_with_uploads(50, 50, 50, 50, reachable=0b1000, punching=0b0011)
    lines.begin(FETCH, 1, 0, 1, 4 * MINUTE)
    lines.begin(FETCH, 2, 0, 2, 2 * MINUTE)
    lines.begin(FETCH, 3, 2, 1, MINUTE)
    lines.advance(1)
    assert len(lines.arrived) == 3
    assert lines.up[3][0].relayed == 3 * MINUTE


def test_a_rented_relay_has_no_speed_limit_and_spares_the_clinics() -> None:
    lines = holders_with_uploads(200, 200, 200, 50, reachable=0b1100, rented_relays=0b1000)
    relayed = lines.begin(FETCH, 1, 0, 1, 100 * MINUTE)
    lines.advance(60)
    assert relayed.done == 1
    assert [site[0].relayed for site in lines.up] == [0, 0, 0, 100 * MINUTE]
    assert RELAY_SETTINGS["relay_limits"] == ("unlimited",)
    assert "relay_day_gib" not in RELAY_SETTINGS


def relayed_lines(hours: str) -> TransferModel:
    """A and B, which others cannot dial, with C and D as relays. D is slower."""
    example = plan(
        site("A", studies_a_day=1, reachable=False),
        site("B", questions_a_day=1, reachable=False),
        site("C", hours) | {"up_mbit": 10},
        site("D", hours) | {"down_mbit": 5},
    )
    return TransferModel(
        example.speeds_mbit, 1, example.week.mask, no_messages, reachable=example.reachable
    )


def test_transfers_between_sites_that_others_cannot_dial_use_the_line_of_a_relay() -> None:
    lines = relayed_lines("Mon 00:05-24:00")
    first = lines.begin(FETCH, 1, 0, 1, 10 * MINUTE)
    second = lines.begin(COPY, 2, 1, 0, 5 * MINUTE)
    direct = lines.begin(COPY, 3, 0, 2, MINUTE)
    lines.advance(60)
    assert (first.done, second.done, direct.done) == (5, 5, 5)
    assert [site[0].relayed for site in lines.up] == [0, 0, 10 * MINUTE, 5 * MINUTE]
    assert lines.up[0][0].fetched == lines.down[1][0].fetched == 10 * MINUTE


def test_a_site_relays_as_much_as_nodes_do_by_default() -> None:
    example = plan(
        site("A", studies_a_day=1, reachable=False),
        site("B", questions_a_day=1, reachable=False),
        site("C"),
    )
    lines = TransferModel(
        example.speeds_mbit, 1, example.week.mask, no_messages, reachable=example.reachable
    )
    relayed = lines.begin(FETCH, 1, 0, 1, 100 * MINUTE)
    lines.advance(60)
    assert relayed.done == 4
    assert Config(name="C").relay_limits == (f"{RELAY_MBIT} Mbit/s",)
    assert Config(name="C").relay_day_gib == RELAY_DAY_GIB


@pytest.mark.parametrize("seed", range(3))
def test_no_byte_is_lost_and_no_line_exceeds_its_speed(
    seed: int,
) -> None:
    work = PlanWorkload(plan_with_different_hours(seed), 0)
    week = work.plan.week
    lines = Repetition(work, week, 3, None, no_messages).network
    moved = sum(each.size_bytes - each.left for each in lines.transfers)
    for way in (lines.up, lines.down):
        assert sum(h.fetched + h.copied + h.relayed for each in way for h in each) == moved > 0, (
            seed
        )
    assert any(each.done < 0 for each in lines.transfers), seed
    for site_, up, down in zip(work.plan.site, lines.up, lines.down, strict=True):
        for loads, mbit in ((up, site_.up_mbit), (down, site_.down_mbit)):
            most = mbit * MINUTE * 60
            assert all(load.fetched + load.copied <= most for load in loads), seed
    for each in lines.transfers:
        minutes = range(each.first_minute, each.done + 1)
        both = sum(week.mask(m) >> each.src & week.mask(m) >> each.dst & 1 for m in minutes)
        width = min(work.plan.site[each.src].up_mbit, work.plan.site[each.dst].down_mbit)
        assert each.done < 0 or each.size_bytes <= both * width * MINUTE, (seed, each)
