"""The tests' clock counts the time in which the process works or is idle, but no stall."""

from types import SimpleNamespace

import pytest
import trio

from tests import stall_free_clock
from tests.stall_free_clock import LONGEST_TURN_S, SAMPLE_S, StallFreeClock


@pytest.fixture
def host(monkeypatch):
    host = SimpleNamespace(real_s=0.0, processor_s=0.0, queued_s={})
    monkeypatch.setattr(stall_free_clock, "perf_counter", lambda: host.real_s)
    monkeypatch.setattr(stall_free_clock, "process_time", lambda: host.processor_s)
    monkeypatch.setattr(stall_free_clock, "run_queue_times", lambda: host.queued_s)
    return host


@pytest.mark.parametrize(
    ("sleep_s", "processor_s", "queued_s", "counted_s"),
    [
        pytest.param(3, 0, {}, 3, id="idle"),
        pytest.param(3, 3, {}, 3, id="a thread works"),
        pytest.param(3, 0, {1: 2}, 1, id="a thread is starved"),
        pytest.param(3, 1, {1: 2, 2: 2}, 1, id="two are starved at once"),
        pytest.param(3, 0, {1: 2, 2: 2}, 0.3, id="polling threads do not stop it"),
        pytest.param(0, 0, {}, LONGEST_TURN_S, id="suspended"),
    ],
)
def test_stalls_are_left_out(host, sleep_s, processor_s, queued_s, counted_s):
    clock = StallFreeClock()
    clock.deadline_to_sleep_time(sleep_s)
    host.real_s, host.processor_s, host.queued_s = 3, processor_s, queued_s
    assert clock.current_time() == pytest.approx(counted_s)
    assert clock.deadline_to_sleep_time(5) == pytest.approx(5 - counted_s)


def test_a_stall_that_is_noticed_late_does_not_set_the_clock_back(host):
    clock = StallFreeClock()
    host.real_s = SAMPLE_S / 2
    before_s = clock.current_time()
    host.real_s, host.queued_s = SAMPLE_S, {1: SAMPLE_S}
    assert clock.current_time() > before_s


@pytest.mark.parametrize("is_live", [False, pytest.param(True, marks=pytest.mark.live)])
async def test_only_live_tests_have_the_system_clock(is_live):
    assert isinstance(trio.lowlevel.current_clock(), StallFreeClock) != is_live
