"""What a query, a page, a C-STORE and a frame cost, in counts that do not depend on a clock.

Two whole nodes run in simulated time, and one asks the other. A commit that changes a cost changes
`counts.toml`, with the values that the failure shows.
"""

import os
import sqlite3
import tomllib
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path
from weakref import WeakSet

import pytest
import trio

from meshpacs.web.dicomweb.app import dicomweb_app
from meshpacs.web.tokens import TokenRole
from testbed.images import CT, EXPLICIT, SMALL_SIDE, Study, data_set, slices
from testbed.large_index import add_studies
from tests.campaigns.lifecycle.hosts import Host, Simulation, on
from tests.node.whole_nodes import local_mesh
from tests.web.asgi_client import ask
from tests.web.known_callers import callers_with_token

pytestmark = pytest.mark.expensive

TABLE = tomllib.loads(Path(__file__).with_name("counts.toml").read_text(encoding="utf-8"))

SIZES = 2_000, 8_000

SEARCHES = {
    "a Patient ID": "PatientID=P77",
    "a name that nobody has": "PatientName=Muller%5EAnna",
    "the beginning of a name": "PatientName=Zyr*",
    "the beginning of a Patient ID": "PatientID=X77*",
    "the beginning of an accession number": "AccessionNumber=Q93*",
    "a part of a name": "PatientName=*kow*",
    "a part of a description": "StudyDescription=*alo*",
    "a similar name": "PatientName=wanda+zyrk&fuzzymatching=true",
    "a page": "limit=25",
    "a page of one modality": "limit=25&ModalitiesInStudy=CR",
    "a page of three years": "limit=25&StudyDate=20170101-20191231",
}

SLACK_STEPS = 100
"""Steps of SQLite's virtual machine by which small counts may differ."""


class Meter:
    """Counts what all nodes of this process do."""

    def __init__(self, monkeypatch):
        self.counts = counts = Counter()
        self._connections = connections = WeakSet()

        class Connection(sqlite3.Connection):
            def __init__(self, *arguments, **options):
                super().__init__(*arguments, **options)
                connections.add(self)

            def execute(self, statement, *values):
                counts.update(statements=1, syncs=statement == "COMMIT")
                return super().execute(statement, *values)

        monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Connection))
        for name in {"fsync", "fdatasync"}.intersection(dir(os)):
            monkeypatch.setattr(os, name, lambda _: counts.update(syncs=1))
        monkeypatch.setattr(Simulation, "_run_in_task", self._counted(Simulation._run_in_task))

    def _counted(self, run):
        def counted(*arguments, **options):
            self.counts.update(threads=1)
            return run(*arguments, **options)

        return counted

    def _now(self, nodes):
        sent = [each for node in nodes for each in node.service.status.counters()]
        return self.counts + Counter(messages=sum(each.messages_out for each in sent))

    def _count_steps(self):
        """Count single steps: in batches, a statement's remainder would depend on earlier runs."""
        for connection in self._connections:
            with suppress(sqlite3.ProgrammingError):  # it is closed
                connection.set_progress_handler(partial(self.counts.update, steps=1), 1)

    async def cost(self, nodes, work):
        """The least of each count in some repetitions: a background task may run in one."""
        costs = []
        for _ in range(5):
            self._count_steps()
            before = self._now(nodes)
            await work()
            await trio.sleep(0.05)  # the last messages of a query follow its answer
            costs.append(self._now(nodes) - before)
        names = "statements", "steps", "threads", "syncs", "messages"
        return {name: min(each[name] for each in costs) for name in names}


async def measure(folder, meter, studies):
    async with local_mesh(folder) as mesh:
        flags = {"search_text": False, "copies_least": 0, "discover": False, "map_port": False}
        asker = await mesh.founder(**flags)
        holder = await mesh.member("Sued", asker, **flags)
        study = Study(0)
        images = slices(study, 6, side=SMALL_SIDE)
        await holder.take_in(folder / "in", {"1": next(images)})
        await holder.stop()
        add_studies(holder.home.archive, 0, studies)
        await holder.start()
        await trio.sleep(40)
        callers, token = callers_with_token(folder / "web", TokenRole.VIEWER)
        headers = {"authorization": f"Bearer {token}"}
        apps = {node.name: dicomweb_app(node.service, callers) for node in (asker, holder)}

        async def get(node, path):
            answer = await ask(apps[node.name], "GET", f"/dicomweb/studies{path}", headers=headers)
            assert answer.status == 200
            assert "Missing" not in answer.headers.get("warning", "")

        numbers = iter(range(2, 7))

        async def store():
            announced = CT, study.instance_uid(next(numbers)), EXPLICIT, "CT1"
            async with holder.service.receive_instance(*announced) as receiver:
                await receiver.write(memoryview(data_set(next(images))))
                await receiver.commit()

        image = f"/{study.uid}/series/{study.series_uid}/instances/{study.instance_uid(1)}"
        works = {name: partial(get, asker, f"?{keys}") for name, keys in SEARCHES.items()}
        works |= {
            "a frame": partial(get, holder, f"{image}/frames/1"),
            "an image": partial(get, holder, image),
            "the metadata of an image": partial(get, holder, f"{image}/metadata"),
            "a C-STORE": store,
        }
        return {name: await meter.cost((asker, holder), work) for name, work in works.items()}


def test_costs_are_those_of_the_table_at_any_size_of_archive(tmp_path, monkeypatch):
    meter = Meter(monkeypatch)

    async def at_both_sizes():
        with on(Host()):
            return [await measure(tmp_path / str(size), meter, size) for size in SIZES]

    small, large = Simulation(1).run(at_both_sizes)
    steps = {name: (small[name].pop("steps"), large[name].pop("steps")) for name in small}
    table = {name: dict(counts) for name, counts in TABLE["costs"].items()}
    expected_steps = {name: counts.pop("steps") for name, counts in table.items()}
    assert not {name: each for name, each in steps.items() if each[1] > 1.3 * each[0] + SLACK_STEPS}
    assert small == large == table
    if sqlite3.sqlite_version == TABLE["sqlite"]:  # other versions compile other programs
        measured = {name: each[1] for name, each in steps.items()}
        assert measured == pytest.approx(expected_steps, rel=0.1, abs=SLACK_STEPS)
