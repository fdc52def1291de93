"""Measured speeds."""

from meshpacs.compression.speed import FASTEST_BYTES_S, RECENT_S, SAMPLE_BYTES, Speed


def test_the_assumed_speed_applies_until_enough_was_measured() -> None:
    speed = Speed(7)
    speed.add(SAMPLE_BYTES - 1, 0.0)
    assert speed.bytes_s == 7
    speed.add(1, 0.0)
    assert speed.bytes_s == FASTEST_BYTES_S


def test_a_pause_or_a_burst_changes_nothing_but_another_line_does() -> None:
    speed = Speed()
    for took_s in (1, 1, 1, 30, 0, 0, 1, 1, 1):
        speed.add(SAMPLE_BYTES, took_s)
        assert speed.bytes_s == SAMPLE_BYTES
    for _ in range(6):
        speed.add(SAMPLE_BYTES, 0.5)
    assert speed.bytes_s == 2 * SAMPLE_BYTES


def test_a_speed_is_recent_only_for_a_while_after_a_whole_sample():
    speed = Speed(1000)
    speed.add(SAMPLE_BYTES // 2, 1.0, now_s=50)
    assert speed.recent_bytes_s(50) is None
    speed.add(SAMPLE_BYTES // 2, 1.0, now_s=60)
    assert speed.recent_bytes_s(60 + RECENT_S - 1) == SAMPLE_BYTES // 2
    assert speed.recent_bytes_s(60 + RECENT_S) is None
