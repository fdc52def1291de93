"""Decides whether `scripts/check` may repeat the tests that have failed."""

from pathlib import Path

import pytest


class RepeatableFailures:
    """A pytest plug-in that lists the failed tests, if each of them has the marker `live`.

    Real processes can miss a deadline while the host is busy. Nodes in the test's own process have
    a `StallFreeClock`, so a second try would only hide a race.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self._failed: list[pytest.TestReport | pytest.CollectReport] = []

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        report = yield
        report.live = item.get_closest_marker("live") is not None  # xdist passes it on
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.failed:
            self._failed.append(report)

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        if hasattr(session.config, "workerinput"):  # a worker of xdist knows only its own tests
            return
        # Reports of a crashed worker, and of a file that cannot be imported, lack `live`.
        only_live = all(getattr(report, "live", False) for report in self._failed)
        if exitstatus == pytest.ExitCode.TESTS_FAILED and only_live:
            names = sorted({report.nodeid for report in self._failed})
            self._file.write_text("".join(f"{name}\n" for name in names), encoding="utf-8")
