"""A worker repeats its step, backs off after a fault, and tells `health` if that lasts."""

import errno

import pytest
import trio
from structlog.testing import capture_logs

from meshpacs.common.errors import Damaged, Unavailable
from meshpacs.common.workers import RECOVERED_S, RETRY, UNTIL_WOKEN, Bug, Worker, Workers


class Step:
    """Returns or raises the given results, then the last one for ever."""

    def __init__(self, *results, takes_s=0):
        self.results, self.takes_s, self.times = list(results or [None]), takes_s, []

    async def __call__(self):
        self.times.append(trio.current_time())
        await trio.sleep(self.takes_s)
        result = self.results.pop(0) if len(self.results) > 1 else self.results[0]
        if isinstance(result, Exception):
            raise result
        return result


@pytest.fixture
async def start(nursery):
    async def start(*arguments, **options):
        worker, workers = Worker("test", *arguments, **options), Workers()
        await nursery.start(workers.run, worker)
        return worker, lambda **only: [each.what for each in workers.problems(**only)]

    return start


async def test_only_a_float_from_the_step_replaces_the_pause(autojump_clock, start):
    await start(step := Step(None, 3.0, True, UNTIL_WOKEN), 10, delay_s=1)
    await trio.sleep(1000)
    assert step.times == [1, 11, 14, 24]


async def test_a_caller_that_comes_during_a_step_gets_another_one(autojump_clock, start):
    worker, _ = await start(step := Step(takes_s=5), UNTIL_WOKEN)
    await trio.sleep(1)
    await worker.catch_up()
    assert (step.times, trio.current_time()) == ([0, 5], 10)


async def test_a_lasting_fault_is_logged_once_retried_ever_later_and_reported(
    autojump_clock, start
):
    step = Step(*[Unavailable("It is full.")] * 7, None, RETRY, None)
    with capture_logs() as logs:
        _, problems = await start(step, 100)
        await trio.sleep(29)
        assert problems() == []
        await trio.sleep(2)
        assert problems() == ["The background worker test keeps failing. It is full."]
        assert problems(only_bugs=True) == []
        await trio.sleep(260)
    assert step.times == [0, 2, 6, 14, 30, 62, 122, 182, 282, 284]
    assert problems() == []
    assert [each["event"] for each in logs] == ["worker_failed", "worker_recovered"]


@pytest.mark.parametrize(
    ("error", "event"),
    [
        (KeyError("Doe^Jane"), "worker_broke"),
        (ExceptionGroup("", [Unavailable("Away."), ValueError("Doe^Jane")]), "worker_broke"),
        (OSError(errno.EIO, "Input/output error", "Doe^Jane.dcm"), "worker_failed"),
    ],
)
async def test_the_text_of_an_exception_is_never_shown(
    autojump_clock, start, worker_bugs, error, event
):
    with capture_logs() as logs:
        _, problems = await start(Step(error), 10)
        await trio.sleep(100)
    assert ([each["event"] for each in logs], len(problems())) == ([event], 1)
    assert "Doe" not in f"{logs} {problems()}"
    worker_bugs.clear()


async def test_a_feature_that_reports_its_faults_is_named_only_for_bugs(
    autojump_clock, start, worker_bugs
):
    with capture_logs() as logs:
        worker, problems = await start(step := Step(Unavailable("Away.")), 10, own_event="away")
        await trio.sleep(100)
    assert (worker.fault.what, problems(), logs[0]["event"]) == ("Away.", [], "away")
    await worker.catch_up()
    step.results = [KeyError()]
    with pytest.raises(Bug, match="KeyError"):
        await worker.catch_up()
    assert len(problems(only_bugs=True)) == 1
    worker_bugs.clear()


async def test_a_failing_task_that_wakes_its_worker_is_reported_and_causes_no_busy_loop(
    autojump_clock, start
):
    async def task():
        worker.wake()
        raise Unavailable("Away.")

    async def step():
        steps.append(trio.current_time())
        worker.start_soon(task)

    steps = []
    worker, problems = await start(step, 100, delay_s=1)
    await trio.sleep(10)
    assert len(steps) < 25
    assert (worker.fault, len(problems())) == (None, 1)


async def test_a_retry_that_keeps_running_counts_as_a_success(autojump_clock, start):
    _, problems = await start(step := Step(Unavailable("Away.")), 10)
    await trio.sleep(31)
    step.takes_s = 10_000
    await trio.sleep(RECOVERED_S)
    assert problems()
    await trio.sleep(60)
    assert not problems()


async def test_the_preparation_is_retried_until_it_succeeds_and_then_never(autojump_clock, start):
    await start(step := Step(), 10, prepare=(prepare := Step(Unavailable("Away."), None)))
    await trio.sleep(15)
    assert (prepare.times, step.times) == ([0, 2], [2, 12])


async def test_a_fatal_fault_ends_the_worker_which_still_cleans_up(autojump_clock):
    step, on_stop, workers = Step(Unavailable("Away."), Damaged("Broken.")), Step(), Workers()
    with pytest.raises(ExceptionGroup) as raised:
        await workers.run(Worker("test", step, 10, fatal=(Damaged,), on_stop=on_stop))
    assert raised.group_contains(Damaged)
    assert (on_stop.times, workers.running) == ([2], [])


async def test_a_task_that_restarts_itself_when_cancelled_does_not_block_the_stop(autojump_clock):
    async def task():
        starts.append(trio.current_time())
        try:
            await trio.sleep_forever()
        finally:
            if len(starts) < 100:
                worker.start_soon(task)

    async def step():
        worker.start_soon(task)

    starts, worker = [], Worker("test", step, UNTIL_WOKEN)
    with trio.move_on_after(1):
        await worker.run()
    assert len(starts) <= 2
