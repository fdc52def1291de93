"""Runs a small mesh for an hour, and checks that nothing grows and that no log line is unexpected.

Five nodes import, query, fetch and report their status at the same time. Two of them are stopped or
killed again and again; the others run the whole time. The speed of the machine does not matter:
what a restart interrupts is repeated until it is complete.
"""

import argparse
import random
import shutil
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event, Lock
from time import monotonic

from meshpacs.archive.files.verified_chunks import FILES_KEPT
from meshpacs.archive.index.database import IDLE_READERS
from meshpacs.common.errors import MeshError
from testbed.images import NODE_STUDIES, Study, data_set, slices, stock_all
from testbed.nodes import Broken, Json, NodeProcess, NotHere, mesh, wait_complete
from tests.campaigns.campaign import Campaign, CampaignContext, Expected, Outcome, check_log
from tests.campaigns.growth import Sample, check_growth, take_sample

NODES = 5
RESTARTED = 2
"""The last ones are restarted."""

STOCKED = FILES_KEPT // 40 + 1, 40
"""Studies in each archive at the start, and small instances in each: an index of 21 MB. They are
read once before the work begins. Otherwise the index's pool of connections, their page caches and
the cache of verified files would keep filling, and look like growth."""

FIRST_STUDY = 10**10
"""Number of the first new study, above those from the start."""

SIDES = (16, 16, 16, 64, 256, 512)
"""Pixels of an image: 0.5 KiB to 0.5 MiB."""

PAUSE_S = (0.2, 1.6)
"""Between two tasks of one node, as of a few people."""

LIMIT_S = 600.0
"""For what must succeed at some time."""

SAMPLES = 1_440
"""Of each node, in all. Every 2.5 s of an hour."""

REPAIRS = Expected("repairs after a kill", "archive_repaired")


@dataclass(frozen=True, slots=True)
class StoredStudy:
    """A study that a node has acknowledged."""

    study: Study
    instances: int
    side: int


@dataclass(slots=True)
class Shared:
    """What the threads of all nodes share."""

    nodes: Sequence[NodeProcess]
    context: CampaignContext
    outcome: Outcome
    stop: Event = field(default_factory=Event)
    studies: list[StoredStudy] = field(default_factory=list)
    restarts: int = 0
    lock: Lock = field(default_factory=Lock)

    def count(self, what: str, more: int = 1) -> None:
        with self.lock:
            self.outcome.counts[what] += more

    def check(self, condition: object, failure: str) -> None:
        with self.lock:
            self.outcome.check(condition, failure)


class Worker:
    """The work of one node, in a thread."""

    def __init__(self, shared: Shared, number: int) -> None:
        self._shared = shared
        self._node = shared.nodes[number]
        self._number = number
        self._draw = random.Random(f"{shared.context.seed}/soak/{number}")
        self._imports = 0
        self._restarts = number >= len(shared.nodes) - RESTARTED

    def read_stock(self, studies: int) -> None:
        """Export each study that the node had at the start, several at once."""

        def export(number: int) -> None:
            study = Study(self._number * NODE_STUDIES + number)
            with self._node.client().file("/v1/export", {"study_uid": study.uid}) as files:
                files.read()

        with ThreadPoolExecutor(3 * IDLE_READERS) as pool:
            list(pool.map(export, range(studies)))

    def work(self) -> None:
        """Do random tasks until the time is over."""
        weights: dict[Callable[[], None], int] = {
            self._import: 15, self._find_study: 35, self._find_names: 8, self._fetch: 20,
            self._read_status: 10, self._restart: 2 if self._restarts else 0,
        }  # fmt: skip
        self._import()
        while not self._shared.stop.wait(self._draw.uniform(*PAUSE_S)):
            (task,) = self._draw.choices(list(weights), list(weights.values()))
            try:
                task()
            except (MeshError, Broken, OSError) as error:
                self._shared.check(False, f"{self._node.name}, {task.__name__}: {error}")

    def _any_study(self) -> StoredStudy:
        with self._shared.lock:
            return self._draw.choice(self._shared.studies)

    def _import(self) -> None:
        self._imports += 1
        study = Study(FIRST_STUDY * (self._number + 1) + self._imports)
        stored = StoredStudy(study, self._draw.randint(1, 20), self._draw.choice(SIDES))
        folder = self._shared.context.folder / f"study-{study.number}"
        folder.mkdir()
        for number, content in enumerate(slices(study, stored.instances, side=stored.side)):
            (folder / f"{number:03}.dcm").write_bytes(content)
        done = self._node.import_files(folder)
        self._shared.check(
            done["stored"] == stored.instances and not done["refused"],
            f"{self._node.name} stored {done['stored']} of {stored.instances} new instances",
        )
        if self._draw.random() < 0.2:
            again = self._node.import_files(folder)
            self._shared.check(
                again["unchanged"] == stored.instances,
                f"{self._node.name} knew {again['unchanged']} of {stored.instances} instances",
            )
        shutil.rmtree(folder)
        with self._shared.lock:
            self._shared.studies.append(stored)
        self._shared.count("instances imported", stored.instances)

    def _find_study(self) -> None:
        self.find(self._any_study())
        self._shared.count("queries for one study")

    def find(self, stored: StoredStudy) -> None:
        """Find a study by its Patient ID in the whole mesh, with all its instances."""
        found = self._repeat(
            "/v1/find",
            {"keys": [f"PatientID={stored.study.patient_id}"], "scope": "mesh"},
            lambda answer: answer["complete"],
        )
        counts = [
            int(match["attributes"]["NumberOfStudyRelatedInstances"]) for match in found["matches"]
        ]
        self._shared.check(
            counts == [stored.instances],
            f"{self._node.name} finds {counts} instead of {stored.instances} instances of study "
            f"{stored.study.number}",
        )

    def _find_names(self) -> None:
        initial = self._draw.choice("ABCDEFGHIJKLMNOPQRSTUVWZ")
        level = self._draw.choice(("PATIENT", "STUDY"))
        body = {"keys": [f"PatientName={initial}*"], "scope": "mesh", "level": level, "limit": 50}
        self._repeat(
            "/v1/find", body, lambda answer: answer["report"]["complete"] or answer["truncated"]
        )
        self._shared.count("queries with a wild card")

    def _fetch(self) -> None:
        stored = self._any_study()
        body: Json = {"study_uid": stored.study.uid}
        folder = self._shared.context.folder / f"export-{self._number}"
        if exporting := self._draw.random() < 0.2:
            folder.mkdir()
            body["to"] = str(folder)
        done = self._repeat(
            "/v1/fetch", body, lambda answer: not answer["partial"] and not answer["unheard"]
        )
        self._shared.check(
            done["instances"] == stored.instances and not done["conflicts"],
            f"{self._node.name} fetched {done['instances']} of {stored.instances} instances of "
            f"study {stored.study.number}, {done['conflicts']} in conflict",
        )
        if exporting:
            exported = sorted(data_set(p.read_bytes()) for p in folder.rglob("*") if p.is_file())
            images = slices(stored.study, stored.instances, side=stored.side)
            self._shared.check(
                exported == sorted(map(data_set, images)),
                f"{self._node.name} exported other bytes of study {stored.study.number}",
            )
            shutil.rmtree(folder)
        self._shared.count("fetches of own studies" if done["already_here"] else "studies fetched")

    def _read_status(self) -> None:
        client = self._node.client()
        status = client.get("/v1/status")
        self._shared.check(
            status["level"] != "broken", f"{self._node.name} is broken: {status['troubles']}"
        )
        for path in ("/v1/peers", "/v1/counters", "/v1/conflicts"):
            client.get(path)
        self._shared.count("status reports")

    def _restart(self) -> None:
        if self._draw.random() < 0.5:
            self._node.down()
            self._shared.count("restarts after a clean stop")
        else:
            self._node.kill()
            self._shared.count("restarts after kill -9")
        self._node.up()
        with self._shared.lock:
            self._shared.restarts += 1

    def _repeat(self, path: str, body: Json, complete: Callable[[Json], bool]) -> Json:
        """Repeat a request until the answer is complete: a node that restarts may have a part.

        Raises:
            Broken: that does not happen.
        """
        until = monotonic() + LIMIT_S
        while True:
            try:
                answer = self._node.ask(path, body)
                if complete(answer):
                    return answer
                reason = str(answer)
            except MeshError as error:
                reason = str(error)
            self._shared.count("requests repeated, as a node was down")
            if monotonic() > until:
                raise Broken(f"{path} gets no complete answer: {reason[:500]}")
            self._shared.stop.wait(0.5)


def add_options(parser: argparse.ArgumentParser) -> None:
    """How long, and how large the archives are."""
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument(
        "--stock", type=int, default=STOCKED[0], help="studies in each archive at the start"
    )


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Let all nodes work, then find every study again."""
    if not Path("/proc/self/status").exists():
        raise NotHere("Memory and open files are read from /proc, on Linux.")
    outcome = Outcome()
    duration_s = options.minutes * 60
    _, instances = STOCKED

    def fill(nodes: Sequence[NodeProcess]) -> None:
        context.say(f"filling {len(nodes)} archives with {options.stock * instances} instances")
        stock_all([node.archive for node in nodes], options.stock, instances)

    homes = context.folder / "homes"
    homes.mkdir()
    with mesh(homes, NODES, fill if options.stock else None) as nodes:
        shared = Shared(nodes, context, outcome)
        samples: list[list[Sample]] = [[] for _ in nodes]
        workers = [Worker(shared, number) for number in range(NODES)]
        with ThreadPoolExecutor(NODES + 1) as pool:
            list(pool.map(lambda worker: worker.read_stock(options.stock), workers))
            context.say(f"{NODES} nodes work for {options.minutes:g} minutes")
            running = [pool.submit(worker.work) for worker in workers]
            interval_s = max(0.25, duration_s / SAMPLES)
            running.append(pool.submit(_take_samples, shared, interval_s, samples))
            try:
                _wait(shared, duration_s)
            finally:
                shared.stop.set()
            for task in running:
                task.result()
        shared.stop = Event()
        wait_complete(nodes)
        context.say(f"finding all {len(shared.studies)} studies again")
        for number, stored in enumerate(shared.studies):
            workers[number % NODES].find(stored)
        for node in nodes:
            node.down()
    for number, (node, taken) in enumerate(zip(nodes, samples, strict=True)):
        restarted = number >= NODES - RESTARTED
        check_growth(outcome, node.name, taken, duration_s, restarted=restarted)
        check_log(node.log, node.name, outcome, REPAIRS)
    outcome.counts["studies found again at the end"] = len(shared.studies)
    return outcome


def _take_samples(shared: Shared, interval_s: float, samples: Sequence[list[Sample]]) -> None:
    began = monotonic()
    while not shared.stop.wait(interval_s):
        for node, taken in zip(shared.nodes, samples, strict=True):
            process = node.process
            sample = process and take_sample(process.pid, monotonic() - began)
            if sample:
                taken.append(sample)


def _wait(shared: Shared, duration_s: float) -> None:
    """Wait, and report every five minutes."""
    began = monotonic()
    while (left := began + duration_s - monotonic()) > 0:
        shared.stop.wait(min(left, 300.0))
        with shared.lock:
            shared.context.say(
                f"  {(monotonic() - began) / 60:.0f} minutes: {len(shared.studies)} studies, "
                f"{shared.restarts} restarts, {len(shared.outcome.failures)} failures"
            )
            for failure in shared.outcome.failures[-3:]:
                shared.context.say(f"    {failure}")


SOAK = Campaign(
    "soak",
    "Five nodes for an hour of imports, queries, fetches and restarts: what grows, what is logged?",
    add_options,
    run,
)
