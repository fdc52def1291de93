"""Limited bandwidth delays messages, full outboxes drop them, and losses delay their link."""

from collections import defaultdict
from heapq import heappop, heappush
from itertools import pairwise

import pytest

import meshpacs_sim.__main__ as command
from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.common.limits import MAX_OUTBOX_BYTES, MAX_OUTBOX_MESSAGES, RESERVED_OUTBOX_MESSAGES
from meshpacs.mesh.protocol.codec import encode
from meshpacs.mesh.protocol.messages import Got, Message, Part, Ping
from meshpacs.mesh.protocol.prng import draw
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.graphs import topologies
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.bandwidth import (
    RECORD_HEAD_BYTES,
    RETRIES,
    SEGMENT_BYTES,
    LimitedNetwork,
)
from meshpacs_sim.simulation.conditions import BANDWIDTHS, Bandwidth, Conditions, LinkConditions
from meshpacs_sim.simulation.events import (
    Callback,
    Delivery,
    DirectDelivery,
    Event,
    Fin,
    ScheduledEvent,
)
from meshpacs_sim.simulation.fake_archive import clinic
from meshpacs_sim.simulation.network import FRAME_BYTES, UNIT, Channel, Latencies, Latency
from meshpacs_sim.simulation.observers import MessageCounter
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.byzantine_safety import safety
from meshpacs_sim.verification.fault_runs import run_with_faults
from meshpacs_sim.verification.trace import Trace

ADSL = BANDWIDTHS["adsl"]
UNIT_US = UNIT.low_us
FOREVER = 1 << 60


class Simulation:
    """A network alone, with a clock and an event queue."""

    def __init__(
        self, conditions: Conditions, latency: Latencies = UNIT, *, size: int = 4, seed: int = 5
    ) -> None:
        self.now: Micros = 0
        self.heap: list[ScheduledEvent] = []
        self.network = LimitedNetwork(seed, size, latency, self.push, conditions, lambda: self.now)
        self.arrived: list[tuple[Micros, int, int, Event]] = []
        """(time, dst, src, event)"""

    def push(self, entry: ScheduledEvent) -> None:
        heappush(self.heap, entry)

    def channel(self, src: int, dst: int) -> Channel:
        return self.network.control(src, dst)

    def send(self, src: int, dst: int, message: Message, serial: int = 1) -> bool:
        return self.network.send(self.channel(src, dst), Delivery(serial, message), self.now)

    def run(self, until: Micros = FOREVER) -> None:
        while self.heap and self.heap[0][0] <= until:
            entry = heappop(self.heap)
            assert entry[0] >= self.now
            self.now = entry[0]
            if isinstance(entry[5], Callback):
                entry[5].run()
            else:
                self.arrived.append((entry[0], entry[1], entry[2], entry[5]))
        self.now = until if until < FOREVER else self.now


def size_of(message: Message) -> int:
    return FRAME_BYTES + len(encode(message)) + RECORD_HEAD_BYTES


def on(line: Bandwidth, *, link_bps: int = 0, loss_ppm: int = 0) -> Conditions:
    return Conditions(lines=(line,), link_bps=link_bps, loss_ppm=loss_ppm)


def part(size: int) -> Part:
    return Part(1, bytes(size))


def tokens(simulation: Simulation) -> list[int]:
    return [
        event.message.token
        for _, _, _, event in simulation.arrived
        if isinstance(event, Delivery) and isinstance(event.message, Got)
    ]


# ---------------------------------------------------------------- bandwidth


def test_a_message_takes_its_size_over_the_slowest_line_plus_latency() -> None:
    for conditions in (
        on(Bandwidth(0, 1_000_000)),
        on(Bandwidth(1_000_000, 0)),
        on(Bandwidth(), link_bps=1_000_000),
        on(Bandwidth(8_000_000, 1_000_000), link_bps=4_000_000),
    ):
        simulation = Simulation(conditions)
        simulation.send(0, 1, part(50_000))
        simulation.run()
        assert [when for when, *_ in simulation.arrived] == [UNIT_US + 8 * size_of(part(50_000))]


def test_messages_queue_for_the_upload_of_their_sender() -> None:
    simulation = Simulation(on(Bandwidth(0, 1_000_000)))
    for dst in (1, 2, 3):
        simulation.send(0, dst, part(1000))
    simulation.run()
    each = 8 * size_of(part(1000))
    assert [(when, dst) for when, dst, *_ in simulation.arrived] == [
        (UNIT_US + each * dst, dst) for dst in (1, 2, 3)
    ]
    assert simulation.network.up[0].bytes == 3 * size_of(part(1000))


def test_messages_queue_for_the_download_of_their_receiver() -> None:
    simulation = Simulation(on(Bandwidth(1_000_000, 0)))
    for src in (3, 1, 2):
        simulation.send(src, 0, part(1000))
        simulation.now += 1
    simulation.run()
    assert [src for _, _, src, _ in simulation.arrived] == [3, 1, 2]
    times = [when for when, *_ in simulation.arrived]
    assert [b - a for a, b in pairwise(times)] == [8 * size_of(part(1000))] * 2


def test_upload_and_download_have_separate_limits() -> None:
    simulation = Simulation(Conditions(lines=(ADSL, BANDWIDTHS["fibre"]), line_of=(0, 1, 1, 1)))
    simulation.send(1, 0, part(60_000))
    simulation.run()
    down_us = simulation.now - UNIT_US
    simulation.send(0, 1, part(60_000))
    before = simulation.now
    simulation.run()
    up_us = simulation.now - before - UNIT_US
    assert down_us == pytest.approx(8 * 60_040 / 16, rel=0.01)
    assert up_us == pytest.approx(8 * 60_040, rel=0.01)


def test_one_direction_of_a_link_can_have_its_own_limit() -> None:
    simulation = Simulation(Conditions(roads=(LinkConditions(0, 1, bps=100_000),)))
    for src, dst in ((0, 1), (1, 0), (0, 2)):
        simulation.send(src, dst, part(1000))
    simulation.run()
    assert [(src, dst) for _, dst, src, _ in simulation.arrived] == [(1, 0), (0, 2), (0, 1)]
    assert simulation.now == UNIT_US + 80 * size_of(part(1000))


@pytest.mark.parametrize("seed", range(6))
def test_messages_keep_their_order_and_no_line_exceeds_its_bandwidth(seed: int) -> None:
    line, link_bps = Bandwidth(3_000_000, 700_000), 500_000
    simulation = Simulation(on(line, link_bps=link_bps, loss_ppm=20_000), Latency(), seed=seed)
    sent: dict[tuple[int, int], list[Message]] = defaultdict(list)
    for turn in range(400):
        bits = draw(seed, 0, 0, turn)
        src, dst, size = bits % 4, bits // 4 % 4, bits // 16 % 30_000
        if src != dst:
            message = Part(turn, bytes(size))
            assert simulation.send(src, dst, message)
            sent[src, dst].append(message)
        simulation.run(simulation.now + bits // 524_288 % 20_000)
    simulation.run()
    received: dict[tuple[int, int], list[Message]] = defaultdict(list)
    by_receiver: dict[int, list[tuple[Micros, int]]] = defaultdict(list)
    by_link: dict[tuple[int, int], list[tuple[Micros, int]]] = defaultdict(list)
    for when, dst, src, event in simulation.arrived:
        assert isinstance(event, Delivery)
        received[src, dst].append(event.message)
        by_receiver[dst].append((when, size_of(event.message)))
        by_link[src, dst].append((when, size_of(event.message)))
    assert received == sent, f"seed {seed}"
    for bps, groups in ((line.down_bps, by_receiver.values()), (link_bps, by_link.values())):
        for arrivals in groups:
            # Between two arrivals, everything but the first message was transmitted.
            for start in range(0, len(arrivals), 7):
                total = 0
                for when, size in arrivals[start + 1 :]:
                    total += size
                    slack = LATENCY_US if bps == link_bps else 0
                    assert total * 8 * SECOND <= bps * (when - arrivals[start][0] + slack), (
                        f"seed {seed}"
                    )


LATENCY_US = 5 * MILLISECOND + 60 * SECOND
"""Latency and retransmissions can bring messages closer together after they passed the link."""


# ---------------------------------------------------------------- outboxes


def test_a_ping_overtakes_what_waits_for_a_busy_line() -> None:
    simulation = Simulation(on(Bandwidth(0, 64_000)))
    for token in range(10):
        simulation.send(0, 1, Got(token))
    simulation.send(0, 1, Ping(7))
    simulation.run()
    messages = [event.message for *_, event in simulation.arrived if isinstance(event, Delivery)]
    assert messages == [Got(0), Ping(7), *map(Got, range(1, 10))]


def test_a_busy_line_drops_messages_only_if_the_outbox_is_full() -> None:
    simulation = Simulation(on(Bandwidth(0, 64_000)))
    # The first leaves at once; the others wait.
    sent = [simulation.send(0, 1, Got(token)) for token in range(MAX_OUTBOX_MESSAGES + 3)]
    assert sent == [True] * (MAX_OUTBOX_MESSAGES + 1) + [False] * 2
    assert simulation.channel(0, 1).dropped == 2
    assert simulation.send(0, 2, Got(-1)), "each link has an outbox of its own"
    simulation.run()
    assert tokens(simulation)[:-1] == list(range(MAX_OUTBOX_MESSAGES + 1))


def test_rows_leave_outbox_slots_for_control_messages_and_bytes_are_limited() -> None:
    simulation = Simulation(on(Bandwidth(0, 64_000)))
    rows = [simulation.send(0, 1, part(10)) for _ in range(MAX_OUTBOX_MESSAGES)]
    assert rows.count(True) == MAX_OUTBOX_MESSAGES - RESERVED_OUTBOX_MESSAGES + 1
    assert simulation.send(0, 1, Got(1))
    large = [
        simulation.send(0, 2, part(65_536))
        for _ in range(MAX_OUTBOX_MESSAGES - RESERVED_OUTBOX_MESSAGES)
    ]
    assert large.count(True) == MAX_OUTBOX_BYTES // size_of(part(65_536))
    assert simulation.send(0, 2, part(10)) is (
        MAX_OUTBOX_BYTES % size_of(part(65_536)) >= size_of(part(10))
    )


def test_an_outbox_accepts_as_many_messages_as_have_left() -> None:
    simulation = Simulation(on(Bandwidth(0, 64_000)))
    while simulation.send(0, 1, Got(1)):
        pass
    each_us = size_of(Got(1)) * 8 * SECOND // 64_000
    simulation.run(100 * each_us + 1)
    more = 0
    while simulation.send(0, 1, Got(2)):
        more += 1
    assert more in {99, 100, 101}


def test_a_slow_receiver_fills_the_outbox_of_its_sender() -> None:
    simulation = Simulation(
        Conditions(lines=(Bandwidth(64_000, 0), Bandwidth()), line_of=(0, 1, 1, 1))
    )
    for token in range(MAX_OUTBOX_MESSAGES):
        assert simulation.send(1, 0, Got(token))
    assert [simulation.send(1, 0, Got(-1)) for _ in range(3)] == [True, False, False]
    assert simulation.send(2, 0, Got(1)), "others have outboxes of their own"


def test_messages_that_wait_for_a_shared_download_stay_in_the_outboxes_of_their_senders() -> None:
    simulation = Simulation(
        Conditions(lines=(Bandwidth(64_000, 0), Bandwidth()), line_of=(0, 1, 1, 1))
    )
    for token in range(MAX_OUTBOX_MESSAGES):
        for src in (1, 2, 3):
            assert simulation.send(src, 0, Got(token))
    each_us = size_of(Got(1)) * 8 * SECOND // 64_000
    simulation.run(300 * each_us)
    # The receiver has accepted a third of its capacity from each.
    accepted = [0, 0, 0]
    for src in (1, 2, 3):
        while simulation.send(src, 0, Got(-1)):
            accepted[src - 1] += 1
    assert all(98 <= each <= 106 for each in accepted), accepted
    simulation.run()
    assert len(simulation.arrived) == 3 * MAX_OUTBOX_MESSAGES + sum(accepted)


def test_a_crash_drops_unsent_messages_and_frees_the_line() -> None:
    simulation = Simulation(on(Bandwidth(0, 64_000)))
    for token in range(10):
        simulation.send(0, 1, Got(token))
        simulation.send(0, 2, Got(token + 100))
    each_us = -(-size_of(Got(1)) * 8 * SECOND // 64_000)
    simulation.run(3 * each_us + 1)
    simulation.network.node_crashed(0)
    simulation.network.send(simulation.channel(0, 1), Fin(1), simulation.now)
    simulation.run()
    assert tokens(simulation) == [0, 100, 1, 101]
    assert isinstance(simulation.arrived[-1][3], Fin)
    assert simulation.arrived[-1][0] <= UNIT_US + 4 * each_us + 256 * 8 * SECOND // 64_000 + 1
    assert simulation.network.up[0].bytes == 4 * size_of(Got(1)) + 256


def test_a_closed_link_drops_unsent_messages_after_a_grace_period() -> None:
    simulation = Simulation(on(Bandwidth(0, 64_000)))
    each_us = size_of(Got(1)) * 8 * SECOND // 64_000
    for token in range(100):
        simulation.send(0, 1, Got(token), serial=3)
    simulation.network.send(simulation.channel(0, 1), Fin(3), simulation.now)
    simulation.network.link_closed(0, 1, 3, grace_us=20 * each_us + 1)
    simulation.send(0, 1, Got(200), serial=4)
    simulation.send(0, 2, Got(300))
    simulation.run()
    assert tokens(simulation) == [*range(21), 200, 300]
    assert [type(event) for *_, event in simulation.arrived].index(Fin) == 21
    assert simulation.now < 60 * each_us


def test_a_closed_link_drops_its_messages_on_a_blocked_channel_but_not_those_of_the_next_link() -> (
    None
):
    simulation = Simulation(on(Bandwidth(0, 64_000)))
    simulation.network.block(simulation.channel(0, 1))
    for serial in (3, 3, 4):
        simulation.send(0, 1, Got(serial), serial=serial)
    simulation.network.link_closed(0, 1, 3, grace_us=0)
    simulation.run(1)
    simulation.network.unblock(simulation.channel(0, 1), simulation.now)
    simulation.run()
    assert tokens(simulation) == [4]
    simulation.network._outbox(simulation.channel(0, 1)).remove_sent(simulation.now)
    assert simulation.network._outbox(simulation.channel(0, 1)).bytes == 0


def test_messages_on_a_blocked_channel_are_sent_in_order_later() -> None:
    simulation = Simulation(on(Bandwidth(0, 64_000)))
    for token in range(6):
        simulation.send(0, 1, Got(token))
    simulation.run(1)
    simulation.network.block(simulation.channel(0, 1))
    simulation.send(0, 1, Got(6))
    simulation.run(SECOND)
    assert tokens(simulation) == [0]
    simulation.network.unblock(simulation.channel(0, 1), SECOND)
    simulation.run()
    assert tokens(simulation) == list(range(7))


def test_an_unblocked_slow_link_has_its_full_bandwidth_again() -> None:
    simulation = Simulation(Conditions(link_bps=64_000))
    for token in range(100):
        simulation.send(0, 1, Got(token))
    each_us = size_of(Got(1)) * 8 * SECOND // 64_000
    simulation.run(10 * each_us + 1)
    simulation.network.block(simulation.channel(0, 1))
    simulation.run(11 * each_us + UNIT_US)
    assert tokens(simulation) == list(range(11))
    simulation.network.unblock(simulation.channel(0, 1), simulation.now)
    before = simulation.now
    simulation.run()
    assert tokens(simulation) == list(range(100))
    assert simulation.now - before == pytest.approx(89 * each_us + UNIT_US, rel=0.02)


def test_a_blocked_channel_holds_no_more_bytes_than_an_outbox() -> None:
    simulation = Simulation(on(Bandwidth(0, 100_000_000)))
    channel = simulation.channel(0, 1)
    most = MAX_OUTBOX_BYTES // size_of(part(65_536))
    for _ in range(3):
        simulation.network.block(channel)
        assert [simulation.send(0, 1, part(65_536)) for _ in range(most + 3)].count(True) == most
        simulation.network.unblock(channel, simulation.now)
        simulation.run()
    assert len(simulation.arrived) == 3 * most
    simulation.network.block(channel)
    simulation.send(0, 1, part(65_536))
    simulation.network.node_crashed(0)
    simulation.network.unblock(channel, simulation.now)
    assert simulation.network._outbox(channel).bytes == 0


def test_messages_do_not_wait_for_a_direct_link_that_is_still_opening() -> None:
    simulation = Simulation(on(Bandwidth(0, 1_000_000)))
    call = DirectDelivery(1, Got(1))
    simulation.network.transmit_later(simulation.network.direct(0, 1), call, 0, delay_us=SECOND)
    simulation.send(0, 2, Got(2))
    simulation.run()
    assert [dst for _, dst, _, _ in simulation.arrived] == [2, 1]
    assert simulation.arrived[0][0] < SECOND < simulation.arrived[1][0]


# ---------------------------------------------------------------- losses


def test_a_lost_segment_delays_its_link_but_loses_no_message() -> None:
    simulation = Simulation(Conditions(loss_ppm=100_000))
    for token in range(500):
        assert simulation.send(0, 1, Got(token))
        simulation.run(simulation.now + 10 * SECOND)
    late = [when % (10 * SECOND) for when, *_ in simulation.arrived]
    assert tokens(simulation) == list(range(500))
    stalls = [each - UNIT_US for each in late if each > UNIT_US]
    assert 30 < len(stalls) < 75
    rto = Conditions().rto_us
    assert set(stalls) <= {rto * ((2 << lost) - 1) for lost in range(RETRIES)}
    assert stalls.count(rto) > len(stalls) // 2


def test_a_retransmission_delays_later_messages_of_the_same_link_alone() -> None:
    simulation = Simulation(Conditions(roads=(LinkConditions(0, 1, loss_ppm=500_000),)))
    for token in range(50):
        simulation.send(0, 1, Got(token))
        simulation.send(0, 2, Got(token + 100))
    simulation.run()
    assert [each for each in tokens(simulation) if each < 100] == list(range(50))
    assert all(when == UNIT_US for when, dst, *_ in simulation.arrived if dst == 2)
    assert simulation.now > UNIT_US + Conditions().rto_us


def test_a_segment_lost_within_a_long_message_is_sent_again_after_a_round_trip() -> None:
    stalls = set()
    for seed in range(200):
        simulation = Simulation(Conditions(loss_ppm=2_000), seed=seed)
        simulation.send(0, 1, part(40 * SEGMENT_BYTES))
        simulation.run()
        stalls.add(simulation.now - UNIT_US)
    assert {0, 2 * UNIT_US, Conditions().rto_us} >= stalls >= {0, 2 * UNIT_US}


# ---------------------------------------------------------------- whole simulations


def asked(conditions: Conditions | None, seed: int = 3) -> tuple[World, MessageCounter, str]:
    trace, measures = Trace(exact=True), MessageCounter(sizes=True)
    graph = topologies.regular(12, 3, seed)
    world = World(
        seed,
        graph,
        conditions=conditions,
        settings=Settings(frozen_overlay=True, pruning=False),  # no handshakes of direct links
        archives=[clinic(seed, host, 60) for host in range(graph.size)],
        observers=[trace, measures, *safety()],
    )
    world.run(SECOND)
    for origin in (0, 5, 7):
        world.finish(world.ask(origin))
    assert all(query.report for query in world.queries)
    world.run(world.now + 10 * SECOND)
    world.end()
    return world, measures, trace.digest


def test_lines_without_limits_change_nothing() -> None:
    assert asked(Conditions())[2] == asked(None)[2]


@pytest.mark.expensive
def test_limited_lines_make_queries_slower_and_traces_still_depend_on_the_seed_alone() -> None:
    conditions = Conditions(lines=(ADSL, BANDWIDTHS["fibre"]), loss_ppm=1_000)
    world, measures, digest = asked(conditions)
    assert digest == asked(conditions)[2] != asked(conditions, seed=4)[2]
    unlimited = asked(None)[0]
    for slow, quick in zip(world.queries, unlimited.queries, strict=True):
        assert slow.took_us > quick.took_us
        assert sorted(slow.rows) == sorted(quick.rows)
    network = world.network
    assert isinstance(network, LimitedNetwork)
    sent = sum(measures.bytes.values()) + RECORD_HEAD_BYTES * sum(measures.messages.values())
    assert sum(way.bytes for way in network.up) == sent
    assert sum(way.bytes for way in network.down) == sent


def test_a_restarted_node_on_a_slow_line_answers_again() -> None:
    seed = 8
    world = World(
        seed,
        topologies.complete(5),
        conditions=Conditions(lines=(Bandwidth(256_000, 128_000),)),
        archives=[clinic(seed, host, 40) for host in range(5)],
        observers=safety(),
        relink_us=SECOND,
    )
    world.run(SECOND)
    query = world.ask(0)
    world.run(world.now + 150 * MILLISECOND)
    faults.crash(world, 3)
    world.finish(query)
    assert query.report is not None
    world.run(world.now + 2 * SECOND)
    faults.restart(world, 3)
    world.run(world.now + 40 * SECOND)
    again = world.ask(0)
    world.finish(again)
    assert world.hosts[3].node in again.rows


@pytest.mark.slow
def test_faults_on_limited_lines_break_no_rule(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """`python -m meshpacs_sim lines` runs many more."""
    assert command.main(["lines", "--first", "3", "--seeds", "2", "--verbose"]) == 0
    output = capsys.readouterr().out
    assert "verdict: all held" in output
    assert f"trace {run_with_faults(3).digest[:16]}" not in output


# ---------------------------------------------------------------- parameters


@pytest.mark.parametrize(
    ("make", "field"),
    [
        (lambda: Bandwidth(-1, 0), "down_bps"),
        (lambda: Conditions(link_bps=-1), "link_bps"),
        (lambda: Conditions(roads=(LinkConditions(0, 1, bps=-1),)), "bps"),
        (lambda: Conditions(loss_ppm=500_001), "loss_ppm"),
        (lambda: Conditions(rto_us=0), "rto_us"),
        (lambda: Conditions(lines=(Bandwidth(),), line_of=(0, 1)), "line_of"),
        (lambda: Conditions(lines=(Bandwidth(share=0),)), "lines"),
        (lambda: Conditions(lines=(Bandwidth(),), line_of=(0, 0)).host_bandwidths(1, 3), "line_of"),
    ],
)
def test_an_invalid_value_is_refused_with_the_name_of_its_field(make: object, field: str) -> None:
    with pytest.raises(ValueError, match=field):
        make()  # type: ignore[operator]


def test_lines_are_drawn_according_to_their_shares() -> None:
    lines = (Bandwidth(1, 1, share=3), Bandwidth(2, 2, share=1))
    drawn = Conditions(lines=lines).host_bandwidths(7, 4_000)
    assert drawn.count(lines[1]) == pytest.approx(1_000, abs=100)
    assert (
        drawn
        == Conditions(lines=lines).host_bandwidths(7, 4_000)
        != Conditions(lines=lines).host_bandwidths(8, 1)
    )
