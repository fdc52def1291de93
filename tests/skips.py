"""Lists the tests that did not run, which `scripts/check` reports and `.ci/run` fails for."""

from pathlib import Path

import pytest

ALLOWED_REASONS = {
    # Another test of the same file runs these.
    "runs in a namespace",
    # Features of the kernel that a node works without, and that no package provides.
    "this system has no BBR",
    "this machine has no IPv6",
    "this machine has no IPv6 loopback",
    "this host lacks ::1",
}


class SkippedTests:
    """A pytest plug-in that appends each skip to a file, unless its reason is allowed.

    A line has the reason, a tab, and the name of the test or of the whole skipped file.
    """

    def __init__(self, file: Path) -> None:
        self._file = file.absolute()

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if not report.skipped or hasattr(report, "wasxfail"):
            return
        _, _, message = report.longrepr
        reason = " ".join(message.removeprefix("Skipped: ").split())
        if reason not in ALLOWED_REASONS:
            with self._file.open("a", encoding="utf-8") as file:
                file.write(f"{reason}\t{report.nodeid}\n")

    pytest_collectreport = pytest_runtest_logreport
