"""A practice of the grown mesh, and a lone node on its host that gets the same new studies.

The benchmarks `open`, `web` and `dimse` share both, and run their clients and Orthanc on that host.

Each retrieved study has a copy at another clinic. A study of 30 images has no goal against the lone
node, since the check's round trip outlasts its transfer. In rows "from the disk" the files are not
in the page cache, and Orthanc has no cache; the host of a virtual machine may still cache them.
"""

import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import count
from pathlib import Path
from time import sleep, strftime

import pydicom

from benchmarks.comparison import LONE, NODE
from benchmarks.measurement import BenchmarkContext, Figure, Goal, difference, under, wait_idle
from meshpacs.node.core.home import Home
from meshpacs.node.outgoing import metadata_preparation
from meshpacs.web.listeners import EVERY_NETWORK
from testbed.grown_mesh import CACHE, NORTH, GrownMesh, grown_mesh
from testbed.images import Study
from testbed.namespaces import entered
from testbed.nodes import NodeProcess, free_ports, single_node
from testbed.series import Series, generated_mr

AS_IF_ALONE = under(1.2)
"""The goal for the time of a local retrieval, divided by the lone node's."""

LARGE_IMAGES, SERIES = 3000, 5

FIRST_STUDY = 100_000
"""Above the numbers of `BenchmarkContext.new_study`, and below those of the mesh's own studies."""

PREPARED_S = metadata_preparation.QUIET_S + 2 * metadata_preparation.POLL_S
"""Seconds after which a node has begun to write the metadata of a new study."""

FAILURES = {"a frozen holder": GrownMesh.freeze, "a holder on a busy line": GrownMesh.make_busy}

FAILURE_ROUNDS = 3
"""At most, since each takes several seconds."""


@dataclass(frozen=True, slots=True)
class Sample:
    """A study that was added to be retrieved."""

    series: Series
    study: Study
    count: int
    size: int


@dataclass(frozen=True)
class _Part(Study):
    """One of several series of a study."""

    series: int = 0

    @property
    def series_uid(self) -> str:
        return Study(self.number + self.series * 10**9).series_uid


@dataclass
class Practice:
    """North and the lone node, while they run."""

    context: BenchmarkContext
    mesh: GrownMesh
    lone: NodeProcess
    _numbers: Iterator[int] = field(default_factory=lambda: count(FIRST_STUDY))
    _uncopied: list[tuple[str, Study]] = field(default_factory=list)

    @property
    def nodes(self) -> dict[str, NodeProcess]:
        """The two nodes by their names in the tables."""
        return {NODE: self.mesh.clinics[NORTH], LONE: self.lone}

    def new_study(self) -> Study:
        """A study that no node has."""
        return Study(next(self._numbers))

    def add(
        self,
        series: Series,
        images: int,
        *,
        parts: int = 1,
        owner: str = NORTH,
        also: Callable[[Path], object] = lambda _: None,
    ) -> Sample:
        """Import a new study of `parts` series. The lone node gets North's; `also` gets the folder.

        Call `settle` before measuring.
        """
        study, each, size = self.new_study(), images // parts, 0
        with self.context.temporary_folder_in_memory("add") as folder, ThreadPoolExecutor() as pool:
            for number in range(parts):
                part = _Part(study.number, series=number)
                size += series.write(part, each, folder / str(number), first=number * each + 1)
            imports = pool.submit(also, folder), pool.submit(self.mesh.import_files, owner, folder)
            if owner == NORTH:
                self.lone.import_files(folder)
            for started in imports:
                started.result()
        self._uncopied.append((owner, study))
        return Sample(series, study, each * parts, size)

    @cached_property
    def large_study(self) -> Sample:
        """An MR study of today with `LARGE_IMAGES`, which is added at the first use."""
        context = self.context
        real = (each for each in context.series if each.modality == "MR")
        series = of_today(next(real, generated_mr(context.seed)))
        return self.add(series, context.size(LARGE_IMAGES, 10), parts=SERIES)

    def settle(self) -> None:
        """Wait until the added studies have copies, and the nodes rest; not in a quick run."""
        if self.context.quick:
            return
        self.context.say("waiting for copies and background work")
        self.wait_copied()
        sleep(PREPARED_S)
        wait_idle(self.lone.pid)
        self.mesh.wait_idle()

    def wait_copied(self) -> None:
        """Wait until the added studies have copies."""
        while self._uncopied:
            self.mesh.wait_copied(*self._uncopied.pop())

    def first_image_delays(
        self, row: str, study: Study, first_image_s: Callable[[str], float], goal: Goal
    ) -> list[Figure]:
        """How much later than the lone node North sends an image, just after the holder has failed.

        `first_image_s` retrieves the study from the node with this name. Each round has a new
        failure, because a node does not wait for a member that it knows to be absent.
        """
        self.wait_copied()
        holder, *_ = self.mesh.holders(NORTH, study)
        for name in self.nodes:
            first_image_s(name)
        figures = []
        for failure, begin in FAILURES.items():
            ours, alone = [], []
            for _ in range(min(FAILURE_ROUNDS, self.context.rounds)):
                alone.append(1000 * first_image_s(LONE))
                begin(self.mesh, holder)
                try:
                    ours.append(1000 * first_image_s(NODE))
                finally:
                    self.mesh.restore(holder)
                self.mesh.wait_linked()
            name = f"{row}, {failure}"
            figures += [
                Figure(f"{name}: {NODE}", "ms", tuple(ours), "of a whole study"),
                difference(f"{name}: delay", ours, alone, goal),
            ]
        return figures


def of_today(series: Series) -> Series:
    """The same images with today's date, so that their study is at the top of the list."""

    def read() -> Iterator[pydicom.Dataset]:
        for image in series.read():
            image.StudyDate = strftime("%Y%m%d")
            yield image

    return Series(series.name, read)


@contextmanager
def running_practice(context: BenchmarkContext, cache: Path = CACHE) -> Iterator[Practice]:
    """Start the mesh and the lone node, and enter North's network namespace."""
    with (
        context.temporary_folder("mesh") as folder,
        grown_mesh(
            folder,
            studies=context.mesh_studies,
            cache=cache,
            prepare=lambda mesh: _offer_tls(mesh.clinics[NORTH]),
            say=context.say,
        ) as mesh,
        entered(NORTH),
        single_node(folder) as lone,
    ):
        _offer_tls(lone)
        lone.up()
        yield Practice(context, mesh, lone)


def _offer_tls(node: NodeProcess) -> None:
    """A node offers TLS only if it listens on every network: here, those of its namespace."""
    node.run("dicom", "tls", "init", "--host", "127.0.0.1")
    node.configure("web.listen", f"{EVERY_NETWORK}:{free_ports(1)[0]}")


def trusting(node: NodeProcess) -> ssl.SSLContext:
    """The TLS context of a client that trusts a node of the practice."""
    return ssl.create_default_context(cafile=Home(node.home).dicom_tls / "page-authority.pem")


def new_files(storage: Path) -> list[Path]:
    """The files of an archive, without the many tiny images of the mesh's old studies."""
    found = []
    for file in storage.rglob("*"):
        with suppress(FileNotFoundError):  # a database's log comes and goes
            if file.stat().st_size > 4096 and file.is_file():
                found.append(file)
    return found
