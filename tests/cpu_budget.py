"""Names the tests that take too much processor time for `scripts/check`. It fails none of them."""

import os
from collections import Counter

import pytest

EXEMPT = {"expensive", "journey", "slow"}


class CpuBudget:
    """A pytest plug-in that measures each test with its fixtures and its ended child processes."""

    def __init__(self, budget_s: float) -> None:
        self._budget_s = budget_s
        self._since_s = 0.0
        self._used_s = Counter[str]()

    def pytest_runtest_logstart(self) -> None:
        self._since_s = _processor_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        report = yield
        if EXEMPT.isdisjoint(marker.name for marker in item.iter_markers()):
            report.processor_s = _processor_s() - self._since_s  # xdist passes it on
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._used_s[report.nodeid] = getattr(report, "processor_s", 0.0)

    def pytest_terminal_summary(self, terminalreporter) -> None:
        over = [each for each in self._used_s.most_common() if each[1] > self._budget_s]
        if over:
            terminalreporter.section(
                f"over {self._budget_s:g} s of CPU: make them cheaper, or mark them `expensive`"
            )
        for name, used_s in over:
            terminalreporter.line(f"{used_s:6.1f} s  {name}")


def _processor_s() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system
