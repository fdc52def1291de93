"""C-STORE, C-GET and C-MOVE by DCMTK, at a node in the grown mesh, a lone node and Orthanc.

All run without Nagle's algorithm, with which DCMTK waits 40 ms for each instance. The clients have
their files in memory.

A round includes the start of DCMTK's tool. One of C-STORE sends new instances while the other
archives are stopped. Single rounds of C-MOVE and C-STORE vary by a factor of up to three.

- Before the copy begins, one study arrives in parts. While copies are sent, earlier studies are
  being copied, and their holder shares the cores.
- From another clinic, the node fetches the study, while an Orthanc at that clinic sends straight to
  the client. The connection is the limit. The copy's holder has 20 Mbit/s.
- From the disk, each image is hashed. Without SHA instructions, that is the limit.
"""

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter, sleep

from benchmarks.bare_archive import BARE, store_bare
from benchmarks.comparison import LONE, NODE, ORTHANC, Comparison, in_turn
from benchmarks.measurement import (
    Figure,
    Unmeasurable,
    at_least,
    drop_from_page_cache,
    paused,
    percentile,
    ratio,
    settle_system,
    under,
    wait_idle,
)
from benchmarks.practice import AS_IF_ALONE, Practice, Sample, new_files
from benchmarks.query import time_c_find
from testbed.dicom_clients import (
    LARGE_PDUS,
    NODELAY,
    RAW_FILES,
    find_client,
    get,
    missing_tools,
    move,
    store,
    storescp,
)
from testbed.grown_mesh import NAMES, NORTH, SOUTH
from testbed.internet import address_of
from testbed.namespaces import Clinic, entered
from testbed.nodes import NotHere
from testbed.orthanc import tuned_orthanc
from testbed.series import Series

RECEIVER = "STORESCP"

STORED, RETRIEVED = 160, 400
"""Instances of a round. Retrievals are faster, and a tool takes 35 ms to start."""

SMALL_IMAGES = 30
"""Instances of a second study, whose retrieval is shorter than a round trip between clinics."""

FIRST_IMAGE_MS = 25
"""Half a round trip: a shorter delay is noise, and no wait for another clinic."""

ASSOCIATIONS = 4

STORE, STORE_PARALLEL = "C-STORE, 1 association", f"C-STORE, {ASSOCIATIONS} associations"
GET, MOVE, FIND = "C-GET", "C-MOVE", f"C-FIND while {ASSOCIATIONS} associations store, p95"
FIRST_IMAGE, REPLICATED = "first image by C-GET", "C-STORE with replication"
COLD, REMOTE = "C-GET from the disk", "C-GET from another clinic"
GOALS = {GET: at_least(1.1), STORE: at_least(0.85)}
"""`COLD` and `REMOTE` have none: the node verifies each image there, and Orthanc does not."""

SLOW_HOLDER_GOAL = under(1.15)
"""For the time of `REMOTE`, divided by that with the owner as the only holder."""


@dataclass(frozen=True, slots=True)
class Server:
    """An archive that is measured."""

    name: str
    title: str
    port: int
    pid: int
    members: Sequence[Clinic] = ()
    """The other nodes of its mesh."""

    def pids(self) -> set[int]:
        """Its process and those of its members, which a measurement may have restarted."""
        return {self.pid, *(member.pid for member in self.members)}

    def store(self, folders: Sequence[Path]) -> None:
        """Send it each folder on an association of its own."""
        store(self.port, self.title, folders, NODELAY, LARGE_PDUS)


def bench(practice: Practice) -> list[Figure]:
    """Retrieve each series, then store each, and query the node while it stores."""
    if missing := missing_tools():
        raise NotHere(
            f"{', '.join(missing)} of DCMTK is not installed (Debian: apt-get install dcmtk)."
        )
    context = practice.context
    figures: list[Figure] = []
    with (
        context.temporary_folder("dimse") as folder,
        context.temporary_folder_in_memory("dimse") as memory,
        storescp(memory / "received", NODELAY, (*LARGE_PDUS, *RAW_FILES)) as port,
        tuned_orthanc(folder / "orthanc") as peer,
    ):
        for title in (RECEIVER, "GETSCU", "MOVESCU"):
            peer.add_modality(title, title, "127.0.0.1", port)
        for each in practice.nodes.values():
            each.run("dicom", "ae", "add", RECEIVER, f"127.0.0.1:{port}")
        node, lone = practice.nodes.values()
        members = [each for each in practice.mesh.clinics.values() if each is not node]
        servers = (
            Server(NODE, "MESHPACS", node.dicom_port, node.pid, members),
            Server(LONE, "MESHPACS", lone.dicom_port, lone.pid),
            Server(ORTHANC, peer.title, peer.dicom_port, peer.process.pid),
        )
        context.say("filling the nodes and Orthanc")
        received = memory / "received"
        transfers = [Transfers(practice, series, servers, received) for series in context.series]
        practice.settle()
        if context.wants(COLD):
            figures += transfers[0].get_from_disk(folder / "uncached")
        if context.wants(REMOTE):
            figures += transfers[0].get_from_another_clinic(folder / "remote")
        for row in filter(
            context.wants, (GET, MOVE, FIRST_IMAGE, REPLICATED, STORE, STORE_PARALLEL)
        ):
            context.say(row)
            if row == FIRST_IMAGE:
                figures += transfers[0].first_image()
            elif row == REPLICATED:
                figures += transfers[0].store_growing_study()
            else:
                for each in transfers:
                    figures += each.retrieve(row) if row in {GET, MOVE} else each.store(row, folder)
        if context.wants(FIND):
            figures.append(transfers[0].find_while_storing())
    return figures


class Transfers:
    """The measurements with one series."""

    def __init__(
        self, practice: Practice, series: Series, servers: Sequence[Server], received: Path
    ) -> None:
        """Add the studies to retrieve. The servers are the node, the lone node and Orthanc.

        `received` is the empty folder of the AE that C-MOVE sends to; C-GET uses it too.
        """
        self._practice, self._series, self._servers = practice, series, servers
        self._context = context = practice.context
        self._received = received
        self._stored = ASSOCIATIONS * series.count(context.size(STORED, 8) // ASSOCIATIONS)
        self._usual = self._add(context.size(RETRIEVED, 10))
        self._small = self._add(context.size(SMALL_IMAGES, 3))

    def _add(self, images: int) -> Sample:
        def fill_orthanc(folder: Path) -> None:
            self._servers[-1].store(list(folder.iterdir()))

        return self._practice.add(self._series, self._series.count(images), also=fill_orthanc)

    def store_growing_study(self) -> list[Figure]:
        """Store one study in parts. Its copy, whose holder would share the cores, comes later."""
        study, count = self._practice.new_study(), self._stored
        comparison = self._comparison(REPLICATED, count)
        for number in range(self._context.rounds + 1):
            with self._context.temporary_folder_in_memory("part") as folder:
                self._series.write(study, count, folder / "images", first=number * count + 1)
                for server in in_turn(self._servers[:2], number):
                    settle_system(count)
                    with comparison.measure(server.name, server.pid):
                        server.store([folder / "images"])
        alone, ours = comparison.elapsed_ms(LONE), comparison.elapsed_ms(NODE)
        rate = ratio(f"rate of {REPLICATED} : without", alone, ours, at_least(0.95))
        return [*comparison.figures(), rate]

    def store(self, row: str, disk: Path) -> list[Figure]:
        """Each round has new instances. The bare archive writes into the folder `disk`."""
        comparison = self._comparison(row, self._stored)
        associations = ASSOCIATIONS if row == STORE_PARALLEL else 1
        pids = {pid for server in self._servers for pid in server.pids()}
        for number in range(self._context.rounds + 1):
            with self._new_studies(associations) as folders:
                for server in in_turn(self._servers, number):
                    settle_system(self._stored)
                    others = pids - server.pids()
                    with paused(*others), comparison.measure(server.name, server.pid):
                        server.store(folders)
                files = [path for folder in folders for path in folder.iterdir()]
                settle_system(self._stored)
                with paused(*pids), comparison.measure(BARE):
                    store_bare(files, disk, threads=associations, by_socket=True)
        return comparison.figures()

    def retrieve(self, row: str) -> list[Figure]:
        """Retrieve both studies. The small one has no goals: its end waits for a round trip."""
        figures = []
        wait_idle(self._servers[0].pid)
        for name, sample in ((row, self._usual), (f"small, {row}", self._small)):
            comparison = self._comparison(name, sample.count)
            for number in range(self._context.rounds + 1):
                for server in in_turn(self._servers, number):
                    with comparison.measure(server.name, server.pid):
                        if row == GET:
                            get(server.port, server.title, sample.study.uid, self._received)
                        else:
                            move(server.port, server.title, sample.study.uid, RECEIVER)
                    self._remove_received(server, sample)
            figures += comparison.figures()
        return figures

    def get_from_disk(self, folder: Path) -> list[Figure]:
        """Retrieve a study that is in no cache. A second Orthanc, without one, runs in `folder`."""
        sample, node = self._usual, self._practice.nodes[NODE]
        comparison = self._comparison(COLD, sample.count)
        with self._second_orthanc(folder, sample, {"MaximumStorageCacheSize": 0}) as orthanc:
            files = {NODE: new_files(node.archive), ORTHANC: new_files(folder)}
            for number in range(self._context.rounds + 1):
                for server in in_turn([self._servers[0], orthanc], number):
                    drop_from_page_cache(*files[server.name])
                    with comparison.measure(server.name, server.pid):
                        get(server.port, server.title, sample.study.uid, self._received)
                    self._remove_received(server, sample)
        return comparison.figures()

    def get_from_another_clinic(self, folder: Path) -> list[Figure]:
        """Retrieve South's study at 1 Gbit/s: through North, and straight from an Orthanc there.

        Then North retrieves it while the holder of its copy, which has 20 Mbit/s, is off.
        """
        practice, mesh = self._practice, self._practice.mesh
        sample = practice.add(self._series, self._usual.count, owner=SOUTH)
        practice.wait_copied()  # also in a quick run, which would have no slow holder yet
        practice.settle()
        node, rounds = self._servers[0], range(self._context.rounds + 1)
        comparison = self._comparison(REMOTE, sample.count)
        one_holder = self._comparison(f"{REMOTE}, slow holder off", sample.count)
        with ExitStack() as stack, mesh.lines.gigabit_cable(NORTH, SOUTH):
            with entered(SOUTH):
                orthanc = stack.enter_context(self._second_orthanc(folder, sample, {}))
            for number in rounds:
                for server in in_turn([node, orthanc], number):
                    self._get_remote(server, sample, comparison)
            slow_holders = [name for name in mesh.holders(SOUTH, sample.study) if name != NORTH]
            for name in slow_holders:
                mesh.switch_off(name)
                stack.callback(mesh.restore, name)
            for _ in rounds:
                self._get_remote(node, sample, one_holder)
        mesh.wait_linked()
        title = f"{self._series.name}, {REMOTE}: slow holder on : off"
        on_ms, off_ms = comparison.elapsed_ms(NODE), one_holder.elapsed_ms(NODE)
        slowdown = ratio(title, on_ms, off_ms, SLOW_HOLDER_GOAL)
        return [*comparison.figures(), *one_holder.figures(), slowdown]

    def _get_remote(self, server: Server, sample: Sample, comparison: Comparison) -> None:
        """Measure one C-GET of South's study. The node then deletes what it has fetched."""
        host = "127.0.0.1" if server.name == NODE else address_of(NAMES.index(SOUTH))
        settle_system(sample.count)
        with comparison.measure(server.name, server.pid):
            get(server.port, server.title, sample.study.uid, self._received, host=host)
        self._remove_received(server, sample)
        if server.name == NODE:
            self._practice.nodes[NODE].run("delete", sample.study.uid, "--yes")
            self._practice.mesh.wait_idle()

    @contextmanager
    def _second_orthanc(
        self, folder: Path, sample: Sample, options: Mapping[str, object]
    ) -> Iterator[Server]:
        """An Orthanc with other options, which has one study."""
        with tuned_orthanc(folder, options={**options, "DicomAlwaysAllowGet": True}) as peer:
            server = Server(ORTHANC, peer.title, peer.dicom_port, peer.process.pid)
            with self._context.temporary_folder_in_memory("second") as files:
                self._series.write(sample.study, sample.count, files / "images")
                server.store([files / "images"])
            yield server

    def first_image(self) -> list[Figure]:
        """The delay until `getscu` creates its first file, while the holder of the copy fails."""
        study = self._small.study

        def first_image_s(node: str) -> float:
            (server,) = (each for each in self._servers if each.name == node)
            with ThreadPoolExecutor(1) as pool:
                began_s = perf_counter()
                getting = pool.submit(get, server.port, server.title, study.uid, self._received)
                while not getting.done() and not any(self._received.iterdir()):
                    sleep(0.001)
                took_s = perf_counter() - began_s
                getting.result()
            self._remove_received(server, self._small)
            return took_s

        goal = under(FIRST_IMAGE_MS)
        return self._practice.first_image_delays(FIRST_IMAGE, study, first_image_s, goal)

    def _remove_received(self, server: Server, sample: Sample) -> None:
        if len(files := list(self._received.iterdir())) != sample.count:
            raise Unmeasurable(f"{server.name} sent {len(files)} of {sample.count}.")
        for file in files:
            file.unlink()

    def find_while_storing(self) -> Figure:
        """The time of a search at a node that is as busy as senders can make it."""
        node, slowest = self._servers[0], []
        with ThreadPoolExecutor(1) as pool, find_client(node.port, node.title) as client:
            for _ in range(self._context.rounds):
                with self._new_studies(ASSOCIATIONS) as folders:
                    storing = pool.submit(node.store, folders)
                    took_ms = [time_c_find(client, self._usual.study)]
                    while not storing.done():
                        took_ms.append(time_c_find(client, self._usual.study))
                    storing.result()
                slowest.append(percentile(took_ms, 0.95))
        return Figure(FIND, "ms", tuple(slowest), "by Patient ID, one after another")

    def _comparison(self, row: str, count: int) -> Comparison:
        how = f"per instance; {self._series.describe(count)}"
        goals = {ORTHANC: GOALS.get(row), LONE: AS_IF_ALONE if row in {GET, MOVE} else None}
        return Comparison(f"{self._series.name}, {row}", count, how, goals)

    @contextmanager
    def _new_studies(self, studies: int) -> Iterator[list[Path]]:
        """The folders of so many studies, which share the instances of a round."""
        with ExitStack() as stack:
            share = self._stored // studies
            yield [
                stack.enter_context(self._context.new_study(self._series, share))[1]
                for _ in range(studies)
            ]
