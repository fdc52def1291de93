"""`SEED=n` chooses the same random examples on a developer's machine and in CI."""

import subprocess
import sys

import pytest

from tests.nested_pytest import nested_environment

PRINTS_EXAMPLES = """
from hypothesis import given, settings, strategies

@settings(max_examples=5)
@given(strategies.integers())
def test_prints(number): print("\\nexample", number)
"""


def examples(folder, seed, **variables):
    """Return the examples that Hypothesis draws with this seed and these environment variables."""
    (folder / "test_a.py").write_text(PRINTS_EXAMPLES)
    plugins = ["-p", "_hypothesis_pytestplugin", "-p", "tests.conftest"]
    outside_ci = nested_environment()
    outside_ci.pop("CI", None)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-s", *plugins, f"--hypothesis-seed={seed}"],
        cwd=folder,
        env=outside_ci | variables,
        capture_output=True,
        text=True,
        check=True,
    )
    return [line for line in done.stdout.splitlines() if line.startswith("example")]


@pytest.mark.expensive
def test_the_seed_chooses_the_examples_in_ci_too(tmp_path):
    in_ci = examples(tmp_path, 1, CI="true")
    assert in_ci == examples(tmp_path, 1)
    assert in_ci != examples(tmp_path, 2, CI="true")
