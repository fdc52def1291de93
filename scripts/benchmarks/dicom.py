"""C-STORE, C-GET and C-MOVE at the node and at Orthanc, with DCMTK's tools as clients.

All run without Nagle's algorithm, with which DCMTK waits 40 ms for each instance. The clients have
their files in memory.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.bare_archive import BARE, store_bare
from benchmarks.comparison import NODE, ORTHANC, Comparison, in_turn
from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Unmeasurable,
    at_least,
    paused,
    percentile,
    settle_system,
    wait_idle,
)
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
from testbed.nodes import NotHere, single_node
from testbed.orthanc import tuned_orthanc
from testbed.series import Series

RECEIVER = "STORESCP"

STORED, RETRIEVED = 160, 400
"""Instances of a round. Retrievals are faster, and a tool takes 35 ms to start."""

ASSOCIATIONS = 4

STORE, STORE_PARALLEL = "C-STORE, 1 association", f"C-STORE, {ASSOCIATIONS} associations"
GET, MOVE, FIND = "C-GET", "C-MOVE", f"C-FIND while {ASSOCIATIONS} associations store, p95"
GOALS = {GET: at_least(1.1), MOVE: None, STORE: at_least(1.1), STORE_PARALLEL: at_least(1.1)}


@dataclass(frozen=True, slots=True)
class Server:
    """An archive that is measured."""

    name: str
    title: str
    port: int
    pid: int

    def store(self, folders: Sequence[Path]) -> None:
        """Send it each folder on an association of its own."""
        store(self.port, self.title, folders, NODELAY, LARGE_PDUS)


def bench(context: BenchmarkContext) -> list[Figure]:
    """Retrieve each series, then store each, and query the node while it stores."""
    if missing := missing_tools():
        raise NotHere(
            f"{', '.join(missing)} of DCMTK is not installed (Debian: apt-get install dcmtk)."
        )
    figures: list[Figure] = []
    with (
        context.temporary_folder("dimse") as folder,
        context.temporary_folder_in_memory("dimse") as memory,
        storescp(memory / "received", NODELAY, (*LARGE_PDUS, *RAW_FILES)) as port,
        tuned_orthanc(folder / "orthanc") as peer,
        single_node(folder) as node,
    ):
        for title in (RECEIVER, "GETSCU", "MOVESCU"):
            peer.add_modality(title, title, "127.0.0.1", port)
        node.run("dicom", "ae", "add", RECEIVER, f"127.0.0.1:{port}")
        node.up()
        servers = (
            Server(NODE, "MESHPACS", node.dicom_port, node.pid),
            Server(ORTHANC, peer.title, peer.dicom_port, peer.process.pid),
        )
        transfers = [Transfers(context, series, servers) for series in context.series]
        for row in filter(context.wants, GOALS):
            context.say(row)
            for each in transfers:
                if row in {GET, MOVE}:
                    figures += each.retrieve(row, memory / "received")
                else:
                    figures += each.store(row, folder)
        if context.wants(FIND):
            figures.append(transfers[0].find_while_storing())
    return figures


class Transfers:
    """The measurements with one series."""

    def __init__(
        self, context: BenchmarkContext, series: Series, servers: Sequence[Server]
    ) -> None:
        """Store the study that will be retrieved. The first server is the node."""
        self._context, self._series, self._servers = context, series, servers
        self._stored = ASSOCIATIONS * series.count(context.size(STORED, 20) // ASSOCIATIONS)
        self._retrieved = series.count(context.size(RETRIEVED, 20))
        with context.new_study(series, self._retrieved) as (self._study, images):
            for server in servers:
                server.store([images])

    def store(self, row: str, disk: Path) -> list[Figure]:
        """Each round has new instances. The bare archive writes into the folder `disk`."""
        comparison = self._comparison(row, self._stored)
        associations = ASSOCIATIONS if row == STORE_PARALLEL else 1
        pids = {server.pid for server in self._servers}
        for number in range(self._context.rounds + 1):
            with self._new_studies(associations) as folders:
                for server in in_turn(self._servers, number):
                    settle_system(self._stored)
                    with paused(*pids - {server.pid}), comparison.measure(server.name, server.pid):
                        server.store(folders)
                files = [path for folder in folders for path in folder.iterdir()]
                settle_system(self._stored)
                with paused(*pids), comparison.measure(BARE):
                    store_bare(files, disk, threads=associations, by_socket=True)
        return comparison.figures()

    def retrieve(self, row: str, received: Path) -> list[Figure]:
        """`received` is the empty folder of the AE that C-MOVE sends to; C-GET uses it too."""
        comparison = self._comparison(row, self._retrieved)
        wait_idle(self._servers[0].pid)
        for number in range(self._context.rounds + 1):
            for server in in_turn(self._servers, number):
                with comparison.measure(server.name, server.pid):
                    if row == GET:
                        get(server.port, server.title, self._study.uid, received)
                    else:
                        move(server.port, server.title, self._study.uid, RECEIVER)
                if len(files := list(received.iterdir())) != self._retrieved:
                    raise Unmeasurable(f"{server.name} sent {len(files)} of {self._retrieved}.")
                for file in files:
                    file.unlink()
        return comparison.figures()

    def find_while_storing(self) -> Figure:
        """The time of a search at a node that is as busy as senders can make it."""
        node, slowest = self._servers[0], []
        with ThreadPoolExecutor(1) as pool, find_client(node.port, node.title) as client:
            for _ in range(self._context.rounds):
                with self._new_studies(ASSOCIATIONS) as folders:
                    storing = pool.submit(node.store, folders)
                    took_ms = [time_c_find(client, self._study)]
                    while not storing.done():
                        took_ms.append(time_c_find(client, self._study))
                    storing.result()
                slowest.append(percentile(took_ms, 0.95))
        return Figure(FIND, "ms", tuple(slowest), "by Patient ID, one after another")

    def _comparison(self, row: str, count: int) -> Comparison:
        how = f"per instance; {self._series.describe(count)}"
        return Comparison(f"{self._series.name}, {row}", count, how, {ORTHANC: GOALS[row]})

    @contextmanager
    def _new_studies(self, studies: int) -> Iterator[list[Path]]:
        """The folders of so many studies, which share the instances of a round."""
        with ExitStack() as stack:
            share = self._stored // studies
            yield [
                stack.enter_context(self._context.new_study(self._series, share))[1]
                for _ in range(studies)
            ]
