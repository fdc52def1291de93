"""The process that runs a node for the Windows service: its restarts, its stop and its log."""

import json
import sys
from functools import partial
from pathlib import Path
from threading import Event

import pytest
import trio

from meshpacs.cli import supervisor
from meshpacs.cli.supervisor import RotatingLog, supervise
from meshpacs.common.limits import OLD_LOG_FILES
from meshpacs.node.core.home import Home
from testbed.nodes import single_node
from tests.waiting import until

FAILS_ONCE = """
import pathlib, sys
mark = pathlib.Path(sys.argv[1])
if not mark.exists():
    mark.touch()
    sys.exit("It has crashed.")
"""


def logged(home: Home) -> list[str]:
    """The names of the events in the log, and its other lines."""
    lines = home.service_log.read_text("utf-8").splitlines() if home.service_log.exists() else []
    return [json.loads(line)["event"] if line.endswith("}") else line for line in lines]


async def stop_when(home: Home, line: list[str], holds) -> None:
    stopping = Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, partial(supervise, home, line, stopping))
        try:
            await until(holds)
        finally:
            stopping.set()


def test_the_log_keeps_the_newest_lines_in_bounded_space(tmp_path: Path) -> None:
    log = RotatingLog(tmp_path / "log", size_bytes=10)
    for number in range(100):
        log.write(b"%04d\n" % number)
    assert len(list(tmp_path.iterdir())) == 1 + OLD_LOG_FILES
    assert (tmp_path / "log").read_bytes() == b"0098\n0099\n"
    assert (tmp_path / "log.2").read_bytes() == b"0094\n0095\n"


def test_the_log_is_bounded_also_if_no_copy_can_be_kept(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(supervisor, "OLD_LOG_FILES", 1)
    (tmp_path / "log.1").mkdir()
    log = RotatingLog(tmp_path / "log", size_bytes=10)
    for number in range(3):
        log.write(b"%04d\n" % number)
    assert (tmp_path / "log").read_bytes() == b"0002\n"
    RotatingLog(tmp_path / "no" / "disk" / "log").write(b"dropped\n")


def test_a_node_is_started_again_until_it_ends_without_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "RESTART_S", 0)
    line = [sys.executable, "-c", FAILS_ONCE, str(tmp_path / "mark")]
    supervise(home := Home(tmp_path), line, Event())
    assert logged(home) == ["It has crashed.", "node_failed", "service_stopped"]


async def test_a_program_that_is_missing_is_logged(tmp_path: Path) -> None:
    home = Home(tmp_path)
    await stop_when(home, [str(tmp_path / "missing")], lambda: logged(home))
    assert logged(home)[0] == "node_not_started"


async def test_a_node_that_does_not_stop_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "STOP_S", 0)
    hangs = "import sys, time; print('hangs', file=sys.stderr, flush=True); time.sleep(600)"
    home = Home(tmp_path)
    await stop_when(home, [sys.executable, "-c", hangs], lambda: logged(home))
    assert logged(home) == ["hangs", "node_killed", "service_stopped"]


@pytest.mark.expensive
@pytest.mark.live
async def test_a_node_stops_cleanly_also_while_it_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "STOP_S", 60)
    with single_node(tmp_path) as node:
        home = Home(node.home)
        await stop_when(home, node.command("up"), home.running)
    assert logged(home)[-2:] == ["stopped", "service_stopped"]
    assert home.running() is None
