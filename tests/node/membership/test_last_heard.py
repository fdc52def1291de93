"""The file that says when each member was last heard."""

import json
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from meshpacs.mesh.protocol.neighbours import FailureDetector
from meshpacs.node.membership.last_heard import WRITE_S, last_heard_worker, restore_last_heard
from tests.mesh.fakes import ANNA, BERT


@pytest.mark.parametrize("damaged", [b"", b"[]", b'{"zz": 1}', b'{"00": null}', b"\xff"])
async def test_a_damaged_file_of_times_does_not_keep_a_node_from_starting(tmp_path, damaged):
    file = tmp_path / "last-heard.json"
    file.write_bytes(damaged)
    await restore_last_heard(SimpleNamespace(home=SimpleNamespace(last_heard=file)))  # type: ignore[arg-type]


class Driver:
    """Calls an engine that only knows when members were heard."""

    def __init__(self) -> None:
        self.engine: Any = SimpleNamespace(failure_detector=FailureDetector())

    async def call(self, work: Any) -> Any:
        return work(self.engine, 0)[0]


async def test_a_member_that_is_heard_for_the_first_time_is_written_soon(
    tmp_path, nursery, autojump_clock, monkeypatch
):
    async def write(work, *arguments, **_):
        """Without a thread, for which this clock would not wait."""
        work(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", write)
    driver, file = Driver(), tmp_path / "last-heard.json"
    context: Any = SimpleNamespace(
        home=SimpleNamespace(last_heard=file),
        engine_driver=driver,
        roster=SimpleNamespace(members=lambda: {ANNA: None, BERT: None}),
        clock=SimpleNamespace(wall=lambda: 1000),
    )
    nursery.start_soon(last_heard_worker(context).run)
    driver.engine.failure_detector.heard(ANNA, 1)
    await trio.sleep(15)
    assert json.loads(file.read_bytes()) == {ANNA.hex(): 1001}
    driver.engine.failure_detector.heard(ANNA, 2)
    await trio.sleep(15)
    assert json.loads(file.read_bytes()) == {ANNA.hex(): 1001}, "the disk may sleep"
    driver.engine.failure_detector.heard(BERT, 3)
    await trio.sleep(15)
    assert json.loads(file.read_bytes()) == {ANNA.hex(): 1002, BERT.hex(): 1003}
    driver.engine.failure_detector.heard(ANNA, 4)
    await trio.sleep(WRITE_S)
    assert json.loads(file.read_bytes())[ANNA.hex()] == 1004
