"""Users can check their own code against the types of the installed packages."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]


@pytest.mark.parametrize("package", ["meshpacs", "sim/meshpacs_sim"])
def test_each_package_is_marked_as_typed(package):
    assert (ROOT / package / "py.typed").is_file()


@pytest.mark.expensive
def test_mypy_accepts_the_manuals_policy_outside_the_repository(tmp_path):
    manual = (ROOT / "docs/own-policies.md").read_text(encoding="utf-8")
    example = manual.partition("```python\n")[2].partition("```")[0]
    assert "(Policy):" in example
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "-c", example],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},  # mypy treats such a package as installed
        capture_output=True,
        text=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr


COMPARISONS = """\
from enum import IntEnum, StrEnum
from typing import Any

class Act(StrEnum):
    ERASE = "erase"
    HOLD = "hold"

class Level(IntEnum):
    LOW = 1
    HIGH = 2

def compare(text: str, number: int, raw: Any, either: Act | str, act: Act | None) -> None:
    print(text is Act.ERASE)  # wrong
    print(Act.ERASE is not text)  # wrong
    print(number is Level.LOW)  # wrong
    print(raw[0] is Act.ERASE)  # wrong
    print(either is Act.ERASE)  # wrong
    print([each for each in text.split() if each is Act.HOLD])  # wrong
    print(text == Act.ERASE, Act(text) is Act.ERASE, act is Act.ERASE, Act.HOLD is Act.HOLD)
"""


@pytest.mark.expensive
def test_mypy_reports_a_comparison_by_identity_with_what_may_be_a_plain_value(tmp_path):
    (source := tmp_path / "comparisons.py").write_text(COMPARISONS, encoding="utf-8")
    command = [sys.executable, "-m", "mypy", "--cache-dir", tmp_path / "cache", source]
    checked = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    reported = re.findall(r'py:(\d+): error: .* use "==", not "is"', checked.stdout)
    wrong = [str(n) for n, line in enumerate(COMPARISONS.splitlines(), 1) if "# wrong" in line]
    assert reported == wrong, checked.stdout + checked.stderr
