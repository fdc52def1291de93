"""A forked node behaves as a child process."""

import os
import signal
import sys
from pathlib import Path

import pytest

from tests.cli.installed_program import ANYWHERE, meshpacs, up

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform != "linux", reason="forks")]


@pytest.mark.expensive
@pytest.mark.parametrize("is_forked", [True, pytest.param(False, marks=pytest.mark.no_fork)])
def test_a_node_is_a_child_of_the_test_and_forked_unless_a_marker_forbids_it(tmp_path, is_forked):
    assert meshpacs(tmp_path, "init", "--name", "Nord", *ANYWHERE).code == 0
    with up(tmp_path) as node:
        process = Path(f"/proc/{node.process.pid}")
        assert (b"fork_server.py" in (process / "cmdline").read_bytes()) is is_forked
        assert f"PPid:\t{os.getpid()}\n" in (process / "status").read_text()
        node.process.kill()
        assert node.end() == -signal.SIGKILL
