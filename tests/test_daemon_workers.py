"""A node with its servers survives the failure of each worker. Only listed tasks are no workers."""

import re
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs

from meshpacs import daemon
from meshpacs.common import workers
from meshpacs.common.workers import FAILURES, Bug, Worker
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.erasure import erased_copies
from meshpacs.node.replication import copy_maker, offers
from tests.node.whole_nodes import ANY_PORT, local_mesh, study, uids

ROOT = Path(daemon.__file__).parents[1]

ENDLESS = {"replication", "local_network", "port_mapping"}
"""The workers whose step lasts until a setting or an address changes."""


def documented(page, heading):
    """The names in the first column of the tables below a heading."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8").partition(f"\n## {heading}\n")[2]
    cells = re.findall(r"(?m)^\| (.*?) \|", text.partition("\n## ")[0])
    return {name for cell in cells for name in re.findall(r"`(.*?)`", cell)}


@pytest.fixture
def broken(monkeypatch):
    """By name, the scopes of running steps; a worker with the value None fails."""
    scopes, step = {}, Worker._step_once

    async def breakable(worker):
        if scopes.get(worker.name, ...) is not None:
            with trio.CancelScope() as scopes[worker.name]:
                return await step(worker)
        raise KeyError("Doe^Jane")

    monkeypatch.setattr(Worker, "_step_once", breakable)
    for module, name in (
        (workers, "LEAST_PAUSE_S"), (erased_copies, "POSTPONED_S"), (offers, "PAUSE_S"),
        (copy_maker, "REPORT_S"),
    ):  # fmt: skip
        monkeypatch.setattr(module, name, 0)
    return scopes


@pytest.fixture
async def served(broken, tmp_path, monkeypatch, nursery):
    """The node of `meshpacs up` in this process, and the task that runs it."""
    started = []

    async def serve(*, task_status):
        started.append(trio.lowlevel.current_task())
        monkeypatch.setattr(daemon, "_report_ready", lambda node, *_: task_status.started(node))
        await daemon._serve_once(
            nord.home, ConfigFile(nord.home.config, flags), (), daemon.Process()
        )

    monkeypatch.setattr(daemon, "collect_seldom", lambda: None)
    flags = {"dicom_listen": ANY_PORT, "http_listen": ANY_PORT[0], "web_listen": ANY_PORT[0]}
    flags |= {"copies_least": 2, "discover": True, "map_port": True}  # nothing leaves loopback
    async with local_mesh(tmp_path) as mesh:
        nord = mesh.new_node("Nord")
    nord.found_mesh()
    nord.running = await nursery.start(serve)
    return nord, started[0]


@pytest.mark.journey
async def test_the_node_survives_each_worker_and_health_names_it_while_it_fails(
    served, broken, tmp_path, monkeypatch, worker_bugs
):
    nord, _ = served
    await nord.take_in(tmp_path / "in", {"1": study(1)})
    await nord.service.collections.create("chest", [], community=True)
    listed = nord.context.workers

    async def running(name):
        while not (found := [each for each in listed.running if each.name == name]):
            await trio.sleep(0.01)
        return found[0]

    async def troubles():
        return [each.what for each in (await nord.service.health.report()).troubles]

    names = documented("metrics.md", "Background workers")
    with trio.fail_after(100), capture_logs() as logs:
        usual = await troubles()
        for name in sorted(names):
            worker = await running(name)
            scope, broken[name] = broken.get(name), None
            if scope is not None:
                scope.cancel()
            for _ in range(FAILURES):
                with pytest.raises(Bug):
                    await worker.catch_up()
            assert uids(await nord.find(local_only=True)) == ["1.2.826.0.1.1"]
            (problem,) = (each for each in await troubles() if each.startswith("The background"))
            assert problem.startswith(f"The background worker {name} keeps failing.")

            del broken[name]
            with monkeypatch.context() as patch:
                if name in ENDLESS:
                    patch.setattr(workers, "RECOVERED_S", 0)
                    worker.wake()
                    while name not in broken:
                        await trio.sleep(0.01)
                else:
                    await worker.catch_up()
                assert await troubles() == usual, name
            if name in ENDLESS:
                worker._failing.clear()  # as after `RECOVERED_S`
    assert {each.name for each in listed.running} == names
    assert [each["worker"] for each in logs if each["event"] == "worker_broke"] == sorted(names)
    assert "Doe" not in str(logs)
    assert len(worker_bugs) == len(names)
    worker_bugs.clear()


async def test_a_task_of_the_node_is_a_worker_or_is_listed_as_one_that_ends_it(served):
    _, task = served
    children = [child.name for each in task.child_nurseries for child in each.child_tasks]
    names = {re.sub(r"^meshpacs(\.[a-z0-9_]+?)*\.(?=[A-Z]|\w+$)", "", each) for each in children}
    run_workers = {
        "Workers.run",
        "PracticeSoftware.run",
        "Forwarding.run",
        "run_migrations",
        "run_prefetch",
    }
    assert names - run_workers == documented("architecture.md", "Background work")
