"""Users can check their own code against the types of the installed packages."""

import os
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
