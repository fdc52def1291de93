"""Only tests with the marker `live` get a second chance."""

import subprocess
import sys

import pytest

from tests.nested_pytest import nested_environment

pytestmark = pytest.mark.release

LIVE = "import pytest\n@pytest.mark.live\ndef test_fails(): assert False\ndef test_passes(): pass"
WITH_NODE = """
import trio
from tests.node.whole_nodes import local_mesh

async def start(folder):
    async with local_mesh(folder) as mesh:
        await mesh.founder()

def test_with_node(tmp_path):
    trio.run(start, tmp_path)
    assert False
"""


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("other", "listed"),
    [
        ("", "test_live.py::test_fails\n"),
        ("def test_fails(): assert False", None),
        ("raise ImportError", None),
        (WITH_NODE, None),
    ],
    ids=["alone", "ordinary failure", "broken file", "whole node"],
)
def test_a_failure_is_repeatable_only_if_all_failed_tests_are_live(tmp_path, other, listed):
    (tmp_path / "test_live.py").write_text(LIVE)
    (tmp_path / "test_other.py").write_text(other)
    plugins = ["-p", "xdist.plugin", "-p", "tests.conftest"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "-n", "1", "--list-repeatable=list"],
        cwd=tmp_path,
        env=nested_environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 passed" in done.stdout, done.stdout + done.stderr
    file = tmp_path / "list"
    assert (file.read_text() if file.exists() else None) == listed
