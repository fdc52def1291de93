"""Figures, goals, and the folders and options that all benchmarks get.

A figure has no goal if the host's processor limits it for a known reason. Goals apply to elapsed
time, unless a benchmark says otherwise. A server's processor time includes its child processes and
background work. Benchmarks that need one series take the first of `--images`, and those with DCMTK
need uncompressed files. `relay` and `browsers` always send random pixels, so that compression does
not lighten their load.
"""

import itertools
import os
import platform
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property
from os import cpu_count
from pathlib import Path
from time import perf_counter
from typing import Any, Self

from testbed.grown_mesh import STUDIES
from testbed.images import Study
from testbed.nodes import NodeProcess, processor_s
from testbed.series import Series, from_folder, generated_ct, generated_mr

Json = dict[str, Any]

SETTLED_S = 11.0
"""Seconds without work after which a node has none left: two polls of its text index."""


@dataclass(frozen=True, slots=True)
class Goal:
    """The limit for a figure's median."""

    bound: float
    at_least: bool
    """Else the value must be below the bound."""

    def met(self, value: float) -> bool:
        """Whether a value reaches the goal."""
        return value >= self.bound if self.at_least else value < self.bound


@dataclass(frozen=True, slots=True)
class Figure:
    """The measured values of one quantity."""

    name: str
    unit: str
    values: tuple[float, ...]
    how: str
    """The method, for a reader of the table."""
    goal: Goal | None = None
    processor: float | None = None
    """The median in processor time, if the values are elapsed times or their ratios."""
    of_medians: float | None = None
    """If the values are ratios or differences of single rounds: that of the medians."""

    @property
    def median(self) -> float:
        """The median, which the goal applies to."""
        return statistics.median(self.values) if self.of_medians is None else self.of_medians

    @property
    def met(self) -> bool | None:
        """Whether the median reaches the goal; None without a goal."""
        return None if self.goal is None else self.goal.met(self.median)

    def as_json(self, bench: str) -> Json:
        """For `scripts/bench --json`."""
        goal = self.goal
        return {
            "bench": bench,
            "name": self.name,
            "unit": self.unit,
            "median": self.median,
            "processor": self.processor,
            "low": min(self.values),
            "high": max(self.values),
            "values": list(self.values),
            "how": self.how,
            "goal": None if goal is None else {"bound": goal.bound, "at_least": goal.at_least},
            "met": self.met,
        }


def at_least(bound: float) -> Goal:
    """A goal for values that should be high."""
    return Goal(bound, at_least=True)


def under(bound: float) -> Goal:
    """A goal for values that should be low."""
    return Goal(bound, at_least=False)


def ratio(
    name: str, values: Sequence[float], others: Sequence[float], goal: Goal | None = None
) -> Figure:
    """One quantity divided by another of the same run."""
    divided = tuple(value / other for value, other in zip(values, others, strict=True))
    of_medians = statistics.median(values) / statistics.median(others)
    return Figure(name, "x", divided, "ratio of medians", goal, of_medians=of_medians)


def difference(
    name: str, times_ms: Sequence[float], others_ms: Sequence[float], goal: Goal | None = None
) -> Figure:
    """How much longer something takes than something else of the same run."""
    longer = tuple(one - other for one, other in zip(times_ms, others_ms, strict=True))
    of_medians = statistics.median(times_ms) - statistics.median(others_ms)
    return Figure(name, "ms", longer, "difference of medians", goal, of_medians=of_medians)


def percentile(values: Sequence[float], share: float) -> float:
    """The smallest value that this share of the values does not exceed."""
    ranked = sorted(values)
    return ranked[min(len(ranked) - 1, round(share * len(ranked)))]


def machine() -> Json:
    """This host, as the JSON output describes it."""
    return {
        "system": platform.platform(),
        "processor": _processor(),
        "cores": cpu_count(),
        "python": platform.python_version(),
    }


def _processor() -> str:
    try:
        with open("/proc/cpuinfo", encoding="utf-8") as lines:  # noqa: PTH123 - Linux alone
            for line in lines:
                if line.startswith("model name"):
                    return line.partition(":")[2].strip()
    except OSError:
        pass
    return platform.processor()


class Unmeasurable(Exception):
    """A benchmark cannot run here, or its result is wrong. The message says why."""


@dataclass(frozen=True)
class BenchmarkContext:
    """The folder and options of a run."""

    folder: Path
    """Empty, on the disk that is measured."""
    quick: bool
    """Whether to measure few instances, for a test; such figures mean little."""
    rounds: int
    """Measurements of each figure."""
    seed: int
    say: Callable[[str], None]
    pictures: Path | None = None
    """Where to draw plots; None for nowhere."""
    image_folders: Sequence[Path] = ()
    """Each has a series of real images; none for generated ones."""
    only: Sequence[str] = ()
    """Parts of the names of the rows to measure; none for all rows."""
    studies: int | None = None
    """The old studies of the grown mesh, if not the usual number."""
    _study_numbers: Iterator[int] = field(default_factory=itertools.count, init=False)

    @cached_property
    def series(self) -> tuple[Series, ...]:
        """The images to measure with. A benchmark that needs one series takes the first."""
        real = tuple(map(from_folder, self.image_folders))
        return real or (generated_ct(self.seed), generated_mr(self.seed))

    @property
    def mesh_studies(self) -> int:
        """The number of old studies in the grown mesh."""
        return self.studies or self.size(STUDIES, 30)

    def wants(self, row: str) -> bool:
        """Whether to measure the row with this name."""
        return not self.only or any(part.lower() in row.lower() for part in self.only)

    def size(self, full: int, quick: int) -> int:
        """The number for a full or a quick run."""
        return quick if self.quick else full

    def settle(self, *nodes: NodeProcess) -> None:
        """Wait until the nodes have finished their background work. A quick run does not wait."""
        if not self.quick:
            self.say("waiting until the nodes are idle")
            wait_settled(*(node.pid for node in nodes))

    @contextmanager
    def temporary_folder(self, name: str) -> Iterator[Path]:
        """A folder on the measured disk, removed with the block."""
        path = self.folder / name
        path.mkdir()
        try:
            yield path
        finally:
            shutil.rmtree(path, ignore_errors=True)

    @contextmanager
    def temporary_folder_in_memory(self, name: str) -> Iterator[Path]:
        """The same in memory, if the system has such a folder."""
        path = Path(tempfile.mkdtemp(prefix=f"meshpacs-bench-{name}-", dir=memory_folder()))
        try:
            yield path
        finally:
            shutil.rmtree(path, ignore_errors=True)

    @contextmanager
    def new_study(self, series: Series, count: int) -> Iterator[tuple[Study, Path]]:
        """A study that this method has not made before, and a folder in memory with its files."""
        study = Study(next(self._study_numbers))
        with self.temporary_folder_in_memory("study") as folder:
            series.write(study, count, folder / "images")
            yield study, folder / "images"


@contextmanager
def busy_loops(count: int) -> Iterator[None]:
    """Let so many other processes compute all the time, as on a host with other programs."""
    command = [sys.executable, "-c", "while True: pass"]
    processes = [subprocess.Popen(command) for _ in range(count)]
    try:
        yield
    finally:
        for process in processes:
            process.kill()
            process.wait()


class Stopwatch:
    """Measures the seconds that a block takes."""

    def __init__(self) -> None:
        self.s = 0.0
        self._began = 0.0

    def __enter__(self) -> Self:
        self._began = perf_counter()
        return self

    def __exit__(self, *_: object) -> None:
        self.s = perf_counter() - self._began


def wait_idle(pid: int, limit_s: float = 60.0) -> None:
    """Wait until a process has done its background work, which would slow down a measurement."""
    until = perf_counter() + limit_s
    while perf_counter() < until:
        before = processor_s(pid)
        time.sleep(0.3)
        if processor_s(pid) - before < 0.015:
            return


def wait_settled(*pids: int, limit_s: float = 1800.0) -> None:
    """Wait until nodes have indexed their archives, which they begin to do after a delay.

    Raises:
        Unmeasurable: they stay busy.
    """
    until = perf_counter() + limit_s
    while perf_counter() < until:
        before = list(map(processor_s, pids))
        time.sleep(SETTLED_S)
        if all(processor_s(p) - s < 0.04 * SETTLED_S for p, s in zip(pids, before, strict=True)):
            return
    raise Unmeasurable("The nodes do not become idle.")


@contextmanager
def paused(*pids: int) -> Iterator[None]:
    """Stop processes during the block, so that their background work does not slow another one."""
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def drop_from_page_cache(*files: Path) -> None:
    """Have the next reads of these files come from the disk, on systems that can."""
    settle_system()
    if hasattr(os, "posix_fadvise"):
        for path in files:
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


IMAGE_BYTES = 1024 * 1024
"""Memory that a CT image of 0.5 MB takes in the system's cache, where it is read and written."""


def settle_system(images: int = 0) -> None:
    """Let earlier work not slow down the next measurement, which reads or writes so many images.

    All cached data is written to the disk. A virtual machine gets the memory for the images from
    its host, which takes as long as writing them; a physical one has it already.
    """
    if hasattr(os, "sync"):
        os.sync()
    _ = b"1" * (images * IMAGE_BYTES)  # freed at once, and used next by the system


def memory_folder() -> Path:
    """A folder in memory, or for temporary files if the system has none."""
    shm = Path("/dev/shm")
    return shm if shm.is_dir() else Path(tempfile.gettempdir())
