"""The report of tests that take too much processor time."""

import os
import subprocess
import sys
from pathlib import Path

TESTS = """
import time, pytest

def test_works():
    end_s = time.process_time() + 0.2
    while time.process_time() < end_s: pass

@pytest.mark.journey
def test_journey(): test_works()

def test_sleeps(): time.sleep(0.2)
"""

MAIN = """
import sys, pytest
from tests.cpu_budget import CpuBudget
sys.exit(pytest.main(["-q", "-o", "markers=journey"], [CpuBudget(0.15)]))
"""


def test_only_an_unmarked_test_over_the_budget_is_named_and_it_passes(tmp_path):
    (tmp_path / "test_all.py").write_text(TESTS)
    alone = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    environment = os.environ | alone | {"PYTHONPATH": str(Path(__file__).parents[1])}
    report = subprocess.check_output(
        [sys.executable, "-c", MAIN], cwd=tmp_path, env=environment, text=True
    )
    assert [line.split("::")[1] for line in report.splitlines() if "::" in line] == ["test_works"]
