"""A process whose stop hangs ends by itself, and says where it was."""

import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.expensive,
    pytest.mark.skipif(sys.platform == "win32", reason="uses the C library of POSIX"),
]

PROGRAM = """
import ctypes, os, trio, trio.testing
from meshpacs.common import stop_limit

async def stuck():
    {before}
    stop_limit.StopLimit({seconds})
    {hang}

trio.run(stuck)
"""


def ended(hang, before="", seconds=0.5):
    line = [sys.executable, "-c", PROGRAM.format(before=before, hang=hang, seconds=seconds)]
    return subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)


def test_a_process_ends_although_a_thread_keeps_the_global_lock():
    done = ended("ctypes.PyDLL(None).pause()")
    assert done.returncode == 1
    assert "Timeout" in done.stderr
    assert "in stuck" in done.stderr


def test_a_process_ends_although_nobody_reads_its_log():
    done = ended("os.write(2, bytes(2**24))", before="os.dup2(os.pipe()[1], 2)")
    assert (done.returncode, done.stderr) == (1, "")


def test_the_log_says_where_a_task_is_waiting():
    before = "stop_limit.MARGIN_S = 50"
    done = ended("await trio.testing.wait_all_tasks_blocked()", before, seconds=50)
    assert "stop_overdue" in done.stdout + done.stderr
    assert "<string>:8" in done.stdout + done.stderr
