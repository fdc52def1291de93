"""`HealthChecks`: the one list of checks from which a node's health is judged."""

import time
from collections.abc import Awaitable, Callable, Iterable
from math import inf
from typing import NamedTuple

import trio

from meshpacs.common import workers
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.problem_kinds import WAITING_KINDS, ProblemKind, ProblemKinds
from meshpacs.common.problems import Health, Problem

CHECK_S = 2.0
"""Seconds that a check may wait for the disk, by default; less than a command waits."""

STAFF_GRACE_US = 3 * 24 * 3600 * SECOND
"""Time that staff have to settle an item before it degrades health: longer than a weekend."""

Check = Callable[[], Iterable[Problem] | Awaitable[Iterable[Problem]]]


class _Entry(NamedTuple):
    check: Check
    in_thread: bool
    limit_s: float
    kind: ProblemKind


class HealthChecks:
    """The checks of all features and servers of a node."""

    def __init__(self) -> None:
        self._entries: list[_Entry] = []
        self._last: dict[_Entry, tuple[float, list[Problem]]] = {}
        """When each check has last ended, in trio's clock, and its problems."""
        self._logged: set[str] = set()
        """The bugs in checks that have already been logged."""

    def add(
        self,
        *checks: Check,
        kind: ProblemKind = ProblemKind.OTHER,
        in_thread: bool = False,
        limit_s: float = CHECK_S,
        before: Callable[..., object] | None = None,
    ) -> None:
        """Add checks, synchronous or asynchronous.

        Set `in_thread` for synchronous ones that read files. Other clinics see their problems as
        `kind`.

        Their problems are listed last, or before those of the check `before`, for which a `partial`
        counts as its function.
        """
        listed = [getattr(entry.check, "func", entry.check) for entry in self._entries]
        at = len(listed) if before is None else listed.index(before)
        self._entries[at:at] = (_Entry(check, in_thread, limit_s, kind) for check in checks)

    def forget(self) -> None:
        """Use no earlier result again, even of a check that is still running."""
        self._last = {}

    async def run(
        self, kinds: ProblemKinds | None = None, *, valid_s: float = 0, only_waiting: bool = False
    ) -> list[Problem]:
        """Run the checks concurrently; return their problems in the list's order.

        A result that is younger than `valid_s` is used again, except for the `WAITING_KINDS`.

        A check that meets a failing or hanging disk reports nothing, as the report already has the
        disk's state.
        """
        kinds = kinds or ProblemKinds()
        found: list[list[Problem]] = []
        async with trio.open_nursery() as nursery:
            for entry in self._entries:
                is_waiting = entry.kind in WAITING_KINDS
                if only_waiting and not is_waiting:
                    continue
                ended_s, last = self._last.get(entry, (-inf, []))
                if not is_waiting and trio.current_time() - ended_s < valid_s:
                    found.append(kinds.mark(entry.kind, last))
                else:
                    found.append([])
                    nursery.start_soon(self._run_check, entry, found[-1], kinds)
        return [problem for problems in found for problem in problems]

    async def _run_check(self, entry: _Entry, found: list[Problem], kinds: ProblemKinds) -> None:
        def call() -> list[Problem] | Awaitable[Iterable[Problem]]:
            result = entry.check()
            return result if isinstance(result, Awaitable) else list(result)

        last = self._last
        try:
            with trio.move_on_after(entry.limit_s):
                if entry.in_thread:
                    result = await trio.to_thread.run_sync(call, abandon_on_cancel=True)
                else:
                    result = call()
                found += result if isinstance(result, list) else await result
                last[entry] = trio.current_time(), kinds.mark(entry.kind, found)
        except Exception as error:  # noqa: BLE001 - the other checks must still be reported
            if isinstance(bug := workers.fault_of(error), workers.Bug):
                what = "A health check has failed. {cause}"
                found.append(Problem(Health.DEGRADED, what, bug.mend).format(cause=bug.what))
                kinds.mark(ProblemKind.CHECKS, found)
                if bug.what not in self._logged:
                    self._logged.add(bug.what)
                    workers.log_fault("health_checks", bug)


def staff_work_level(since_us: Iterable[Micros], now_us: Micros) -> Health:
    """The level of items that have waited for staff since these times: at first only a notice."""
    is_overdue = any(abs(now_us - at_us) > STAFF_GRACE_US for at_us in since_us)
    return Health.DEGRADED if is_overdue else Health.FINE


WEEKDAYS = (
    phrase("Monday"), phrase("Tuesday"), phrase("Wednesday"), phrase("Thursday"), phrase("Friday"),
    phrase("Saturday"), phrase("Sunday"),
)  # fmt: skip


def day_of(unix_us: Micros) -> str:
    """The weekday and date of a time."""
    year, month, day, _, _, _, weekday, *_ = time.localtime(unix_us // 1_000_000)
    template = "{weekday}, {year}-{month:02}-{day:02}"
    return phrase(template, weekday=WEEKDAYS[weekday], year=year, month=month, day=day)


def time_of(unix_us: Micros, now_us: Micros) -> str:
    """The hour and minute of a time, with its day if that is not today."""
    day = day_of(unix_us)
    minute = time.strftime("%H:%M", time.localtime(unix_us // 1_000_000))
    return minute if day == day_of(now_us) else joined(day, minute, by=", ")
