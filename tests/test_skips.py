"""`.ci/run` says "all fine" only if everything ran."""

import re
import shutil
import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest
from _pytest.mark.expression import Expression

from tests.nested_pytest import nested_environment

PROJECT = Path(__file__).parents[1]

TESTS = """
import pytest
def test_passes(): pass
def test_allowed(): pytest.skip("this system has no BBR")
def test_midway(): pytest.skip("no\\nnode")
@pytest.mark.skipif(True, reason="no root")
def test_marked(): pass
"""


@pytest.mark.expensive
def test_each_skip_is_listed_unless_its_reason_is_allowed(tmp_path):
    (tmp_path / "test_a.py").write_text(TESTS)
    (tmp_path / "test_b.py").write_text("import pytest\npytest.importorskip('x_y', reason='no x')")
    plugins = ["-p", "xdist.plugin", "-p", "tests.conftest"]
    subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "-n", "1", "--list-skips=list"],
        cwd=tmp_path,
        env=nested_environment(),
        check=True,
    )
    assert sorted((tmp_path / "list").read_text().splitlines()) == [
        "no node\ttest_a.py::test_midway",
        "no root\ttest_a.py::test_marked",
        "no x\ttest_b.py",
    ]


SKIPS_TWO = r"""
for word; do
    case $word in --list-skips=*) printf 'no node\t%s\n' one two >>"${word#*=}" ;; esac
done
"""


def run_script(folder, script, *, tests="", has_samples=True, javascript=0, compat=0):
    """Run one of the checks in a project whose tools do nothing. `tests` stands in for pytest."""
    project = folder / "project"
    tools = ("python", "ruff", "mypy", "lint-imports", "coverage", "mkdocs")
    for name in (
        "scripts/setup",
        "scripts/check-javascript",
        *(f".venv/bin/{each}" for each in tools),
    ):
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(
            f'#!/bin/sh\n[ "$1" != ../shared/compat/check.py ] || exit {compat}\n'
            f'[ "$2" = pytest ] || exit 0\necho "1 passed in 1s"\n{tests}'
        )
        (project / name).chmod(0o755)
    (project / "scripts/check-javascript").write_text(f"#!/bin/sh\nexit {javascript}")
    shutil.copytree(PROJECT / ".ci", project / ".ci")
    shutil.copy(PROJECT / "scripts/check", project / "scripts")
    if has_samples:
        (folder / "shared/compat").mkdir(parents=True)
        (folder / "shared/compat/check.py").touch()
    program, *options = script.split()
    done = subprocess.run(
        [project / program, *options], capture_output=True, text=True, check=False
    )
    return done.returncode, done.stdout + done.stderr


@pytest.mark.skipif(sys.platform != "linux", reason="the checks run on Linux")
@pytest.mark.parametrize(
    ("script", "case", "code", "said"),
    [
        (".ci/run", {}, 0, ["ci: all fine"]),
        (".ci/run", {"has_samples": False}, 0, ["compatibility was not checked"]),
        (".ci/run", {"tests": SKIPS_TWO}, 1, ["== compat", "ci: failed; 2 tests did not run: no"]),
        (".ci/run", {"tests": SKIPS_TWO + "exit 1"}, 1, ["tests failed", "no node\ttwo"]),
        (".ci/run", {"compat": 1}, 1, ["compatibility check exited with 1"]),
        (".ci/run quick", {"javascript": 77}, 1, ["did not run: node or npm"]),
        (".ci/run quick", {"javascript": 1}, 1, ["JavaScript failed"]),
        (".ci/run compat", {"has_samples": False}, 1, ["compat is missing"]),
        (".ci/run sim", {"has_samples": False}, 0, ["ci: sim fine"]),
        ("scripts/check", {"tests": SKIPS_TWO}, 0, ["2 tests did not run", "no node\ttwo"]),
    ],
)
def test_a_check_says_what_it_left_out(tmp_path, script, case, code, said):
    returned, output = run_script(tmp_path, script, **case)
    assert returned == code, output
    assert [each for each in said if each not in output] == []
    assert ("ci: all fine" in output) == (not case)


def selects(arguments, file, markers):
    """Whether pytest, with these arguments, runs a test of this file that has these markers."""
    paths = tuple(each for each in arguments if each.startswith("tests/")) or ("tests/",)
    ignored = tuple(e.removeprefix("--ignore=") for e in arguments if e.startswith("--ignore="))
    expression = Expression.compile(arguments[arguments.index("-m") + 1])
    is_collected = file.startswith(paths) and not file.startswith(ignored)
    return is_collected and expression.evaluate(lambda name: name in markers)


@pytest.mark.skipif(sys.platform != "linux", reason="the checks run on Linux")
def test_the_parts_of_the_workflow_run_each_test_once(tmp_path):
    workflow = (PROJECT / ".github/workflows/ci.yml").read_text(encoding="utf-8")
    runs = []
    for part in re.search(r"part: \[(.*)\]", workflow)[1].split(", "):
        code, output = run_script(tmp_path / part, f".ci/run {part}", tests='IFS=";"; echo "$*"')
        assert code == 0, output
        runs += [line.split(";") for line in re.findall(r"^-m;pytest;(.*)", output, re.MULTILINE)]
    files = "tests/test_a.py", "tests/node/test_a.py", "tests/sim/test_a.py"
    for file, markers in product(files, [(), ("expensive",), ("slow",), ("expensive", "slow")]):
        assert sum(selects(run, file, markers) for run in runs) == 1, (file, markers)
