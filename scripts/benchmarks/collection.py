"""Processor time and memory of each step of a collection, at a tenth of its limit and at all."""

import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from benchmarks.measurement import BenchmarkContext, Figure, Json, Unmeasurable, ratio, under
from benchmarks.startup_memory import resident_mb
from benchmarks.study_list import PASSWORD, User
from meshpacs.common.limits import MAX_COLLECTION_STUDIES
from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user
from testbed.images import Study, stock
from testbed.nodes import NodeProcess, ending, local_addresses, single_node

NAME = "chest"

GROWTH = under(12.5)
"""For ten times the studies. Processor time varies by a quarter with the load of the host."""

WITHDRAWALS = "withdrawal at the clinic", "withdrawal at the reader"

SETTLE_S = 2.0
"""After a withdrawal, so that the work which it causes in the background counts."""

LOOKS = 2000
"""How often a step's progress is asked for before it counts as hanging."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Review, release and fetch run once at each size; the page and withdrawals in each round."""
    if not Path("/proc/self/clear_refs").exists():
        raise Unmeasurable("Time and memory are read from /proc, which this system does not have.")
    most = context.size(MAX_COLLECTION_STUDIES, 10 * context.rounds)
    small, large = (_measure(context, studies) for studies in (most // 10, most))
    figures = []
    for step in large.seconds:
        for run in (small, large):
            name, goal = f"{step}, {run.studies}", under(1) if step in WITHDRAWALS else None
            figures += [
                Figure(name, "s", tuple(run.seconds[step]), "CPU of node and workers", goal),
                Figure(f"{name}: memory", "MB", tuple(run.memory[step]), "the node's peak"),
            ]
        figures += [
            ratio(f"{step}: growth of time", large.seconds[step], small.seconds[step], GROWTH),
            ratio(f"{step}: growth of memory", large.memory[step], small.memory[step], under(10)),
        ]
    return figures


class _Run:
    """One collection, from the request to withdrawals."""

    def __init__(
        self, context: BenchmarkContext, studies: int, clinic: NodeProcess, lab: NodeProcess
    ) -> None:
        self._context, self.studies, self._clinic, self._lab = context, studies, clinic, lab
        self.seconds: dict[str, list[float]] = defaultdict(list)
        self.memory: dict[str, list[float]] = defaultdict(list)

    def review(self) -> None:
        clinic = self._clinic
        self._wait(clinic, lambda view: view["own"]["new_studies"] == self.studies, "show")
        with self._step("review", clinic):
            page = f"/requests/{_act(clinic, 'prepare')['id']}"
            self._wait(clinic, lambda view: view["own"]["work"] == "reviewing")
        user = User(clinic)
        for _ in range(self._context.rounds):
            with self._step("page of the review", clinic):
                if "review-tiles" not in user.read(page):
                    raise Unmeasurable("The page does not show the review.")

    def release(self) -> None:
        with self._step("release", self._clinic):
            _act(self._clinic, "release")
            self._wait(self._clinic, lambda view: not view["own"]["work"])

    def fetch(self) -> None:
        clinic, lab = self._clinic, self._lab
        lab.up()
        with self._step("fetch at the clinic", clinic), self._step("fetch at the reader", lab):
            self._wait(lab, lambda view: view["sources"][0]["fetched"] == self.studies)

    def withdraw(self, study: Study) -> None:
        clinic, lab = self._clinic, self._lab
        with self._step(WITHDRAWALS[0], clinic), self._step(WITHDRAWALS[1], lab):
            clinic.client().post("/v1/patients/opt-out", {"patient": study.patient_id})
            time.sleep(SETTLE_S)
            self._wait(clinic, lambda view: not view["own"]["unconfirmed"])
        if _act(lab, "progress")["sources"][0]["withdrawn"] != study.number + 1:
            raise Unmeasurable("The opt-out has not withdrawn exactly one study.")

    @contextmanager
    def _step(self, name: str, node: NodeProcess) -> Iterator[None]:
        Path(f"/proc/{node.pid}/clear_refs").write_text("5", encoding="ascii")  # resets the peak
        before = _ticks(node.pid)
        yield
        seconds = max(_ticks(node.pid) - before, 1) / os.sysconf("SC_CLK_TCK")
        self.seconds[name].append(seconds)
        self.memory[name].append(peak := resident_mb(node, "VmHWM"))
        self._context.say(f"{self.studies} studies, {name}: {seconds:.2f} s, {peak:.0f} MB")

    def _wait(
        self, node: NodeProcess, is_done: Callable[[Json], bool], action: str = "progress"
    ) -> None:
        for _ in range(LOOKS):
            if is_done(view := _act(node, action)):
                return
            if view["failure"] and node is self._clinic:  # a reader tries again
                break
            time.sleep(max(self.studies / 2000, 0.1))
        raise Unmeasurable(f"{node.name} does not finish. {view['failure']}")


def _measure(context: BenchmarkContext, studies: int) -> _Run:
    with context.temporary_folder_in_memory("collection") as folder, single_node(folder) as clinic:
        stock(clinic.archive, 0, studies, 1)
        add_user(Home(clinic.home).users_file, "bench", UserRole.ADMINISTRATOR, PASSWORD)
        clinic.up("--web-listen", "127.0.0.1:0")
        with ending([lab := NodeProcess("Lab", folder / "lab")]):
            invite = clinic.client().post("/v1/invite", {"local": True, "role": "researcher"})
            lab.run("join", invite["text"], "--name", lab.name, *local_addresses())
            lab.up()
            terms = "--purpose", "Measure", "--permit", "None", "--until", "2099-12-31"
            lab.run("collection", "new", NAME, "Modality:CT", "--from", clinic.name, *terms)
            lab.down()  # or it would fetch before the release is measured
            run = _Run(context, studies, clinic, lab)
            run.review()
            run.release()
            run.fetch()
            for number in range(context.rounds):
                run.withdraw(Study(number))
    return run


def _act(node: NodeProcess, action: str) -> Json:
    return node.client().post("/v1/collections/one", {"name": NAME, "action": action})


def _ticks(pid: int) -> int:
    """The processor time of a process and of its children, also those that have ended."""
    ticks = 0
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields = file.read_bytes().rpartition(b")")[2].split()
            if pid in (int(file.parent.name), int(fields[1])):
                ticks += sum(map(int, fields[11:15]))
    return ticks
