"""The control law against a model of an internet connection with a queue."""

import math
from collections import deque
from random import Random
from statistics import fmean, median, quantiles

import pytest

from meshpacs.mesh.transport.pacing.delay_control import START_BYTES_S, DelayControl, Sample
from meshpacs.mesh.transport.pacing.delay_monitor import PING_S

MBIT_S = 125_000
STEP_S = 0.01


class Model:
    """Copies, perhaps beside another upload, in a modem that drops what its queue cannot hold."""

    def __init__(self, seed, mbit_s, first_bytes_s=START_BYTES_S):
        self.random = Random(seed)
        self.bytes_s = mbit_s * MBIT_S
        self.buffer_s = self.random.choice([0.5, 1.0, 2.0])
        self.round_trip_s = self.random.uniform(0.015, 0.08)
        self.noise_s = lambda: self.random.expovariate(1 / 0.002)
        self.has_competitor = False
        self.most_bytes_s = 2 * self.bytes_s
        """What TCP sends without a limit."""
        self.control = DelayControl(first_bytes_s)
        self.control.resume(0.0, 0.0)
        self.now_s = self.queue_s = self.carried_bytes = self.next_ping_s = 0.0
        self.has_waited = False
        self.pongs = deque()

    def run(self, seconds):
        """Return the waits in the queue, and the share of the connection that copies have used."""
        waits_s = []
        before_bytes = self.carried_bytes
        for _ in range(round(seconds / STEP_S)):
            self.now_s += STEP_S
            self.carry()
            self.measure()
            waits_s.append(self.queue_s)
        return waits_s, (self.carried_bytes - before_bytes) / seconds / self.bytes_s

    def carry(self):
        possible_bytes_s = self.most_bytes_s
        if self.has_competitor:  # it keeps the queue full, and TCP shares the connection equally
            possible_bytes_s = self.bytes_s / 2
        elif self.queue_s >= self.buffer_s:
            possible_bytes_s = self.bytes_s
        self.has_waited |= self.control.bytes_s < possible_bytes_s
        sent_bytes = min(self.control.bytes_s, possible_bytes_s) * STEP_S
        self.carried_bytes += sent_bytes
        self.queue_s = max(0.0, self.queue_s + sent_bytes / self.bytes_s - STEP_S)
        if self.has_competitor:
            self.queue_s = self.buffer_s * self.random.uniform(0.7, 1.0)

    def measure(self):
        is_ramping_up = self.control.is_starting and self.has_waited and not self.pongs
        if self.now_s >= self.next_ping_s or is_ramping_up:
            self.next_ping_s = self.now_s + PING_S
            delay_s = self.queue_s + self.noise_s()
            self.pongs.append((self.now_s + self.round_trip_s + delay_s, delay_s))
        while self.pongs and self.pongs[0][0] <= self.now_s:
            _, delay_s = self.pongs.popleft()
            sample = Sample(
                at_s=self.now_s,
                delay_s=delay_s,
                carried_bytes=self.carried_bytes,
                has_waited=self.has_waited,
            )
            self.control.adjust(sample)
            self.has_waited = False


def assert_yields(model):
    waits_s, share = model.run(60)
    assert median(waits_s) <= 0.05
    assert quantiles(waits_s, n=20)[-1] <= 0.2
    assert share >= 0.8


seeds = pytest.mark.parametrize("seed", range(5))


@seeds
@pytest.mark.parametrize("first_bytes_s", [START_BYTES_S, math.inf])
@pytest.mark.parametrize("mbit_s", [1, 2, 20])
def test_copies_use_the_connection_and_keep_its_queue_short(seed, mbit_s, first_bytes_s):
    model = Model(seed, mbit_s, first_bytes_s)
    model.run(20)
    assert_yields(model)


@seeds
@pytest.mark.parametrize("mbit_s", [1, 2, 20])
def test_the_start_of_an_upload_delays_other_packets_only_briefly(seed, mbit_s):
    waits_s, _ = Model(seed, mbit_s).run(20)
    assert sum(wait_s > 0.15 for wait_s in waits_s) * STEP_S < 2.5


@seeds
def test_most_of_a_fast_connection_is_used_after_twenty_round_trips(seed):
    model = Model(seed, 1000)
    model.run(20 * (model.round_trip_s + 2 * STEP_S))
    assert model.run(2)[1] > 0.6


@seeds
@pytest.mark.parametrize(("before", "after"), [(20, 2), (2, 20)])
def test_copies_follow_a_change_of_the_bandwidth(seed, before, after):
    model = Model(seed, before)
    model.run(30)
    model.bytes_s = after * MBIT_S
    model.most_bytes_s = 2 * model.bytes_s
    model.run(30)
    assert_yields(model)


@seeds
def test_copies_keep_a_share_beside_an_endless_upload_and_yield_again_after_it(seed):
    model = Model(seed, 2)
    model.run(20)
    model.has_competitor = True
    assert model.run(100)[1] >= 0.12
    model.has_competitor = False
    model.run(55)
    assert_yields(model)


@seeds
@pytest.mark.parametrize(
    ("burst_s", "pause_s", "least_share"),
    [(2, 3, 0.6), (5, 5, 0.6), (1, 3, 0.6), (0.5, 1.5, 0.5), (1, 1, 0.3)],
)
def test_copies_use_the_pauses_between_bursts_and_yield_after_them(
    seed, burst_s, pause_s, least_share
):
    model = Model(seed, 8)
    model.buffer_s = 0.3
    model.run(20)
    shares = []
    for _ in range(15):
        model.has_competitor = True
        model.run(burst_s)
        model.has_competitor = False
        shares.append(model.run(pause_s)[1])
    assert fmean(shares[5:]) >= least_share
    assert_yields(model)


@seeds
@pytest.mark.parametrize("cause", ["longer route", "busy neighbour"])
def test_a_delay_with_another_cause_does_not_starve_copies(seed, cause):
    model = Model(seed, 2)
    model.run(20)
    if cause == "longer route":
        model.noise_s = lambda: 0.15
    else:
        model.noise_s = lambda: model.random.expovariate(1 / 0.08)
    assert model.run(100)[1] >= 0.4


@pytest.mark.parametrize("first_bytes_s", [START_BYTES_S, math.inf])
def test_a_direction_that_carries_only_requests_keeps_its_speed(first_bytes_s):
    model = Model(1, 2, first_bytes_s)
    model.most_bytes_s = 500
    model.noise_s = lambda: 0.5
    model.run(30)
    assert model.control.bytes_s == first_bytes_s


def test_a_speed_that_copies_do_not_use_is_not_raised():
    model = Model(1, 100)
    model.most_bytes_s = MBIT_S * 10
    model.run(100)
    assert model.control.bytes_s < 2 * model.most_bytes_s


def test_a_pause_does_not_count_as_a_low_speed():
    model = Model(1, 20)
    model.run(30)
    model.now_s += 60
    model.pongs.clear()
    model.control.resume(model.now_s, model.carried_bytes)
    model.queue_s = 0.2  # the end of a user's transfer
    assert model.run(5)[1] > 0.6
