"""The order of the test files, and the report of what they have cost."""

import subprocess
import sys

import pytest

from tests.nested_pytest import nested_environment

pytestmark = pytest.mark.release

FILES = {
    "test_a_sleeper.py": "import time\ndef test_sleeps(): time.sleep(0.2)",
    "test_b_empty.py": "def test_nothing(): pass",
    "test_c_worker.py": """
import time, pytest

def test_works():
    end_s = time.process_time() + 0.2
    while time.process_time() < end_s: pass

@pytest.mark.journey
def test_journey(): test_works()
""",
}

MAIN = """
import sys, pytest
from tests import costs

class Order:
    def pytest_collection_modifyitems(self, items): costs.start_with_costly_files(items)

sys.exit(pytest.main(["-o", "markers=journey"], [Order(), costs.CostReport(2, 0.15)]))
"""


@pytest.fixture(scope="module")
def report(tmp_path_factory) -> list[list[str]]:
    """The words of each line that pytest prints. All tests pass."""
    folder = tmp_path_factory.mktemp("costs")
    for name, text in FILES.items():
        (folder / name).write_text(text)
    printed = subprocess.check_output(
        [sys.executable, "-c", MAIN], cwd=folder, env=nested_environment(), text=True
    )
    return [line.split() for line in printed.splitlines() if line]


def test_a_file_with_a_costly_test_runs_first(report):
    started = [words[0] for words in report if words[0] in FILES]
    assert started == ["test_c_worker.py", "test_a_sleeper.py", "test_b_empty.py"]


def test_only_an_unmarked_test_over_the_budget_is_named(report):
    assert [words[-1] for words in report if "::" in words[-1]] == ["test_c_worker.py::test_works"]


def test_the_slowest_files_are_named_with_elapsed_and_processor_time(report):
    rows = {words[-1]: (float(words[0]), float(words[2])) for words in report if words[-1] in FILES}
    assert rows.keys() == {"test_c_worker.py", "test_a_sleeper.py"}
    assert min(rows["test_c_worker.py"]) >= 0.4
    elapsed_s, processor_s = rows["test_a_sleeper.py"]
    assert elapsed_s >= 0.2 > processor_s
