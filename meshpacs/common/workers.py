"""`Worker`: the one loop for background work, and `Workers`, which lists those of a node.

A worker repeats a step. An error of the step ends neither the worker nor the node: it is logged
once, the step is retried with a back-off, and `health` names the worker if it keeps failing.

A `MeshError` or `OSError` is a fault of the surroundings, such as a full disk. Any other exception
is a bug. Its text may quote patient data, so only its type and place are logged.

In tests, a bug in a worker fails the test.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from math import inf
from pathlib import Path
from traceback import extract_tb
from typing import TypeVarTuple

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import MeshError, Unavailable, fault_within
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Mutable

Arguments = TypeVarTuple("Arguments")
Step = Callable[[], Awaitable[object]]

UNTIL_WOKEN = inf
"""The pause of a worker that runs once, and then only when it is woken."""

RETRY = object()
"""A step returns this if it must be repeated without a fault, as when a member has not answered."""

RETRY_S = Backoff(2.0, 60.0)
"""The pauses after failed steps. The first is never longer than the worker's usual pause."""

LEAST_PAUSE_S = 0.5
"""Minimum seconds between two steps after a fault, even if the worker is woken.

The fault itself may wake it.
"""

FAILURES = 5
"""Consecutive failures after which `health` names a worker; with `RETRY_S`, half a minute."""

RECOVERED_S = 120.0
"""Seconds after which a retry that is still running counts as a success. Some steps never end."""

STOP_S = 0.4
"""Seconds for `on_stop`, by default."""


class Bug(MeshError):
    """An unexpected exception, described without its text."""


def fault_of(error: BaseException) -> MeshError:
    """Describe any exception, or a group of them, without patient data."""
    while isinstance(error, BaseExceptionGroup):
        bugs = error.split((MeshError, OSError))[1]
        error = fault_within(error) or (bugs or error).exceptions[0]
    if isinstance(error, MeshError):
        return error
    if isinstance(error, OSError):
        cause = error.strerror or type(error).__name__  # without the name of a file
        return Unavailable("The operating system reports: {cause}.").format(cause=cause)
    frames = extract_tb(error.__traceback__)
    own = [
        frame for frame in frames if Path(frame.filename).is_relative_to(Path(__file__).parents[1])
    ]
    place = f"{Path(own[-1].filename).name}:{own[-1].lineno}" if own else "?"
    return Bug(
        "There is an error in meshpacs: {kind} at {place}.",
        "Restart the node. If the error returns, report it to the developers.",
    ).format(kind=type(error).__name__, place=place)


def log_fault(name: str, fault: MeshError, event: str = "") -> None:
    """Log the fault of a worker or a health check: a bug as an error, others as a warning."""
    if isinstance(fault, Bug):
        log.error("worker_broke", worker=name, cause=fault.what)
    else:
        log.warning(event or "worker_failed", worker=name, cause=fault.what)


@contextmanager
def logged(event: str, **fields: object) -> Iterator[None]:
    """Log a `MeshError` as a warning, and continue after the block."""
    try:
        yield
    except MeshError as fault:
        log.warning(event, **fields, cause=fault.what)


class _Failing(Mutable):
    """The consecutive failures of one function."""

    fault: MeshError
    count: int
    retried_s: float = inf
    """When the running retry began."""


class Worker:
    """Repeats a step, sooner if it is woken, and runs the tasks that belong to it."""

    def __init__(
        self,
        name: str,
        step: Step,
        pause_s: float,
        *,
        delay_s: float = 0,
        retry_s: Backoff[float] | None = None,
        prepare: Step | None = None,
        on_stop: Step | None = None,
        stop_s: float = STOP_S,
        own_event: str = "",
        fatal: tuple[type[MeshError], ...] = (),
    ) -> None:
        """Does nothing before `run`.

        Args:
            name: for the log and for `health`; `docs/metrics.md` lists all.
            step: may return a float to replace the next pause, or `RETRY`.
            pause_s: seconds between two steps.
            delay_s: seconds before the first step.
            retry_s: replaces `RETRY_S`.
            prepare: runs before the first step, and is retried until it succeeds.
            on_stop: runs when the worker is cancelled, after its tasks have ended.
            stop_s: seconds that `on_stop` may take.
            own_event: the log event of a feature that also reports its faults to `health` itself.
                Its worker is named only for bugs.
            fatal: faults that `run` raises, which ends whatever has started it.
        """
        self.name = name
        self._step = step
        self._prepare = prepare
        self._on_stop = on_stop
        self._pause_s = pause_s
        self._delay_s = delay_s
        self._stop_s = stop_s
        self._retry_s = retry_s or Backoff(min(pause_s, RETRY_S.first), RETRY_S.longest)
        self._own_event = own_event
        self._fatal = fatal
        self._nursery: trio.Nursery | None = None
        self._woken = trio.Event()
        self._stepped = trio.Event()
        """An event that is set when the next step to begin has ended."""
        self._failing: dict[object, _Failing] = {}
        """The failures of each function: a successful step says nothing about a failing task."""

    @property
    def is_running(self) -> bool:
        return self._nursery is not None

    @property
    def is_woken(self) -> bool:
        """Whether `wake` was called since the present or last step has begun."""
        return self._woken.is_set()

    @property
    def fault(self) -> MeshError | None:
        """The fault of the last step; None if that has succeeded."""
        failing = self._failing.get(self._step_once)
        return None if failing is None else failing.fault

    def wake(self) -> None:
        """Begin the next step now, or as soon as the present one has ended."""
        self._woken.set()

    async def catch_up(self) -> None:
        """Wait for a step that begins after this call. Cancelling the wait does not stop the step.

        Raises:
            Bug: that step has had one, so the caller cannot rely on its work.
        """
        self.wake()
        await self._stepped.wait()
        if isinstance(fault := self.fault, Bug):
            raise Bug(fault.what, fault.mend)

    def start_soon(
        self, task: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments
    ) -> None:
        """Run a task once, if the worker is running. Its error counts as a fault of the worker."""
        if self._nursery is not None:
            self._nursery.start_soon(self._attempt, task, *arguments, name=self.name)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Work until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                task_status.started()
                try:
                    await self._repeat()
                finally:  # at once, or a task that restarts itself when cancelled blocks the stop
                    self._nursery = None
        finally:
            if self._on_stop is not None:
                with trio.move_on_after(self._stop_s, shield=True):
                    await self._attempt(self._on_stop)

    async def _repeat(self) -> None:
        pause_s = self._delay_s
        repeats = 0
        while True:
            least_s = trio.current_time() + min(pause_s, LEAST_PAUSE_S)
            with trio.move_on_after(pause_s):
                await self._woken.wait()
            if self._failing:
                await trio.sleep_until(least_s)
            # Replaced before the step, so that whoever comes during it gets another one.
            stepped = self._stepped
            self._stepped = trio.Event()
            self._woken = trio.Event()
            result = await self._attempt(self._step_once)
            stepped.set()
            if result is RETRY:
                pause_s = self._retry_s.pause(repeats)
                repeats += 1
            else:
                pause_s = max(result, 0) if isinstance(result, float) else self._pause_s
                repeats = 0

    async def _step_once(self) -> object:
        if self._prepare is not None:
            await self._prepare()
            self._prepare = None
        return await self._step()

    async def _attempt(self, work: Callable[..., Awaitable[object]], *arguments: object) -> object:
        """Return the result of `work`; after an error, note the fault and return `RETRY`."""
        began_s = trio.current_time()
        result = RETRY
        if failing := self._failing.get(work):
            failing.retried_s = began_s
        try:
            result = await work(*arguments)
        except* Exception as errors:  # noqa: BLE001 - a cancellation in the same group passes
            if isinstance(fault := fault_of(errors), self._fatal):
                raise fault from None
            last = self._failing.get(work) if trio.current_time() < began_s + RECOVERED_S else None
            if last is None or last.fault.what != fault.what:
                log_fault(self.name, fault, self._own_event)
            self._failing[work] = _Failing(fault, last.count + 1 if last else 1)
        else:
            if self._failing.pop(work, None) and not self._own_event:  # it may only be waiting
                log.info("worker_recovered", worker=self.name)
        return result

    def lasting_faults(self) -> Iterator[MeshError]:
        """The faults that keep occurring, unless the feature reports them itself."""
        for failure in self._failing.values():
            lasts = (
                failure.count >= FAILURES and trio.current_time() < failure.retried_s + RECOVERED_S
            )
            if lasts and (isinstance(failure.fault, Bug) or not self._own_event):
                yield failure.fault


class Workers:
    """The running workers of one node."""

    def __init__(self) -> None:
        self.running: list[Worker] = []

    async def run(
        self, *workers: Worker, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Start these workers in their order, and list them until they are cancelled."""
        self.running += workers
        try:
            async with trio.open_nursery() as nursery:
                for worker in workers:
                    await nursery.start(worker.run, name=worker.name)
                task_status.started()
        finally:
            for worker in workers:
                self.running.remove(worker)

    def problems(self, *, only_bugs: bool = False) -> Iterator[Problem]:
        """Report the workers that keep failing.

        With `only_bugs`, other faults are left out, because a disk problem already explains them.
        """
        faults = {
            worker.name: fault
            for worker in self.running
            for fault in worker.lasting_faults()
            if isinstance(fault, Bug) or not only_bugs
        }
        for name, fault in faults.items():
            what = "The background worker {name} keeps failing. {cause}"
            yield Problem(Health.DEGRADED, what, fault.mend).format(name=name, cause=fault.what)
