"""A holder's speed is that of its last second of work."""

import pytest

from meshpacs.mesh.fetching.holder_speed import SAMPLE_S, SAMPLES, HolderSpeed


def after(speed, bytes_s, samples):
    for _ in range(samples):
        speed.add(round(bytes_s * SAMPLE_S), SAMPLE_S)
    return speed.bytes_s


def test_the_first_round_trips_are_no_speed():
    speed = HolderSpeed()
    assert after(speed, 0, 1) is None
    assert after(speed, 300_000, 1) is None
    assert after(speed, 300_000, 1) == pytest.approx(200_000)


def test_a_fast_holder_is_known_after_one_sample():
    assert after(HolderSpeed(), 6_000_000, 1) == pytest.approx(6_000_000)


def test_a_frozen_holder_has_no_speed_after_a_second_and_gets_it_back_at_once():
    speed = HolderSpeed()
    after(speed, 2_000_000, 50)
    assert after(speed, 0, SAMPLES) == 0
    assert after(speed, 2_000_000, 1) == pytest.approx(2_000_000)


def test_a_recent_bandwidth_counts_during_slow_start_and_no_longer():
    speed = HolderSpeed(6_000_000)
    assert speed.bytes_s == 6_000_000
    assert after(speed, 500_000, SAMPLES - 1) == 6_000_000
    assert after(speed, 500_000, 1) == pytest.approx(500_000)


def test_a_recent_bandwidth_does_not_hide_that_a_holder_sends_nothing():
    assert after(HolderSpeed(6_000_000), 0, 4) == 0
