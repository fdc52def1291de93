"""Mutated DICOM files are stored or refused, and the worst input stays within its limits."""

import pytest

from tests.costs import sampled
from tests.fuzz.fuzzer import Report, run_block
from tests.fuzz.worst_cases import CASES, Measurement, measure

SEED = 4
SLOW = {
    "more elements than are scanned",
    "the same in values of unknown VR",
    "a bulk frame of empty maps",
}
"""Measured only by `scripts/campaign garbage`."""


@pytest.mark.expensive
def test_mutated_files_are_stored_or_refused_and_nothing_is_left(node):
    report = Report()
    run_block(node, "files", SEED, 0, 200, report)
    assert report.findings == [], f"seed {SEED}"
    assert report.outcomes["files: stored"] > 5


def test_an_import_that_ends_early_is_a_finding(node, monkeypatch):
    def broken(*_, **__):
        raise LookupError("planted")

    monkeypatch.setattr("meshpacs.archive.writers.instance_writer.scan", broken)
    report = Report()
    run_block(node, "files", SEED, 0, 20, report)
    assert "LookupError" in report.findings[0].what
    assert report.findings[0].input


@pytest.mark.slow
@pytest.mark.parametrize("case", sampled([name for name in CASES if name not in SLOW], every=4))
def test_the_worst_input_stays_within_its_limits(case):
    measured = measure(case)
    assert measured.passed, measured


def test_too_much_memory_or_time_or_an_unknown_error_does_not_pass():
    assert Measurement("x", "Refused", 1.0, 2, 0.1).passed
    assert not Measurement("x", "Refused", 2.1, 2, 0.1).passed
    assert not Measurement("x", "KeyError()", 1.0, 2, 0.1, expected=False).passed
    assert not Measurement("x", "accepted", 1.0, 2, 61.0).passed
