"""The cost of tests: samples of costly ones, the order of files, and a report."""

import os
from collections import Counter
from collections.abc import Iterable

import pytest

COSTLY = {"expensive", "journey", "slow"}
"""Markers of the tests that may exceed the budget of processor time."""


def is_costly(item: pytest.Item) -> bool:
    return not COSTLY.isdisjoint(marker.name for marker in item.iter_markers())


def sampled(examples: Iterable[object], *, every: int) -> list[object]:
    """Parameters of a test: each check runs a sample, and `scripts/check --release` the rest."""
    return [
        example if at % every == 0 else pytest.param(example, marks=pytest.mark.release)
        for at, example in enumerate(examples)
    ]


def sampled_rows(rows: Iterable[tuple[object, ...]], *, every: int) -> list[object]:
    """Like `sampled`, for a test with several parameters."""
    return [
        row if at % every == 0 else pytest.param(*row, marks=pytest.mark.release)
        for at, row in enumerate(rows)
    ]


def start_with_costly_files(items: list[pytest.Item]) -> None:
    """Sort the files by their number of costly tests, so that no process ends with a long one."""
    costly = Counter(item.path for item in items if is_costly(item))
    items.sort(key=lambda item: -costly[item.path])


class CostReport:
    """A pytest plug-in that measures each test with its fixtures and its ended child processes.

    It names the slowest files, and the unmarked tests over a budget. It fails no test.
    """

    def __init__(self, slowest_files: int, budget_s: float | None) -> None:
        self._slowest_files = slowest_files
        self._budget_s = budget_s
        self._since_s = 0.0
        self._elapsed_s = Counter[str]()
        self._processor_s = Counter[str]()
        self._unmarked_s = Counter[str]()

    def pytest_runtest_logstart(self) -> None:
        self._since_s = _processor_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        report = yield
        now_s = _processor_s()
        # xdist passes these attributes on.
        report.processor_s, report.is_costly = now_s - self._since_s, is_costly(item)
        self._since_s = now_s
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not hasattr(report, "processor_s"):  # its process has crashed
            return
        self._elapsed_s[report.fspath] += report.duration
        self._processor_s[report.fspath] += report.processor_s
        if not report.is_costly:
            self._unmarked_s[report.nodeid] += report.processor_s

    def pytest_terminal_summary(self, terminalreporter) -> None:
        if slowest := self._elapsed_s.most_common(self._slowest_files):
            terminalreporter.section("slowest files: elapsed and processor time")
        for file, elapsed_s in slowest:
            terminalreporter.line(f"{elapsed_s:6.1f} s {self._processor_s[file]:6.1f} s  {file}")
        if self._budget_s is None:
            return
        if over := [each for each in self._unmarked_s.most_common() if each[1] > self._budget_s]:
            terminalreporter.section(
                f"over {self._budget_s:g} s of CPU: make them cheaper, or mark them `expensive`"
            )
        for name, used_s in over:
            terminalreporter.line(f"{used_s:6.1f} s  {name}")


def _processor_s() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system
