"""Retrievals by DICOMweb from the node and from Orthanc's plug-in, which have the same studies.

TLS is measured at the node alone. Debian 13's Orthanc crashes at the first HTTPS request, because
its web server calls a function that OpenSSL 3 lacks.
"""

import ssl
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

from benchmarks.comparison import ORTHANC, Comparison, in_turn
from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Goal,
    at_least,
    drop_from_page_cache,
    settle_system,
    under,
    wait_idle,
)
from benchmarks.startup_memory import resident_mb
from benchmarks.web_client import FILES, FRAMES, JSON, Server, node_server, orthanc_server
from meshpacs.node.core.home import Home
from meshpacs.web.listeners import EVERY_NETWORK
from testbed.images import Study
from testbed.namespaces import entered, namespaces
from testbed.nodes import NodeProcess, NotHere, free_ports, single_node
from testbed.orthanc import Orthanc, tuned_orthanc, unpacked_program
from testbed.series import Series

IMAGES = 400
"""Of each study, which has one series."""

SMALL_IMAGES = 30
"""Of a second study of each series, which shows the cost of a request and the effect of caches."""

SINGLE_REQUESTS = 50
"""Frames or JPEG images of a round. Each round requests others, except in a small study."""

RETRIEVAL, TLS, COLD = "WADO-RS without TLS", "WADO-RS with TLS", "WADO-RS from the disk"
METADATA, FRAME, JPEG = "metadata of a series", "a frame", "a rendered JPEG"
CHANGED = "metadata after a new image"

UNSYNCED: Mapping[str, object] = {"SyncStorageArea": False}
"""Fills Orthanc sooner; storing is not measured here."""


@dataclass(frozen=True, slots=True)
class Sample:
    """A study that both archives have."""

    series: Series
    study: Study
    count: int
    size: int
    is_small: bool

    def request(self, row: str, round_number: int) -> tuple[list[str], str, float]:
        """The paths of a round, their media type, and the fewest bytes of complete answers."""
        study = f"/studies/{self.study.uid}"
        series = f"{study}/series/{self.study.series_uid}"
        if row in {RETRIEVAL, TLS, COLD}:
            return [study], FILES, self.size * 0.99  # the file meta information may be shorter
        if row in {METADATA, CHANGED}:
            return [f"{series}/metadata"], JSON, 500 * self.count
        count = min(SINGLE_REQUESTS, self.count)
        numbers = ((round_number * count + each) % self.count + 1 for each in range(count))
        end, accept = ("frames/1", FRAMES) if row == FRAME else ("rendered", "image/jpeg")
        paths = [f"{series}/instances/{self.study.instance_uid(n)}/{end}" for n in numbers]
        return paths, accept, 200 * count

    def comparison(self, row: str) -> Comparison:
        """An empty row for this study."""
        count, how = self.count, f"per instance; one request for {self.series.describe(self.count)}"
        if row in {FRAME, JPEG}:
            count = min(SINGLE_REQUESTS, self.count)
            how = f"per request; {count} on one connection"
        name = f"{self.series.name}{', small' if self.is_small else ''}, {row}"
        return Comparison(name, count, how, {ORTHANC: self._goal(row)})

    def _goal(self, row: str) -> Goal | None:
        bound = {RETRIEVAL: 1 if self.is_small else 1.3, METADATA: 1, FRAME: 1, JPEG: 1}.get(row)
        return at_least(bound) if bound else None


def bench(context: BenchmarkContext) -> list[Figure]:
    """Measure row after row. Orthanc is restarted for those that need other settings."""
    unpacked_program()
    figures: list[Figure] = []
    with (
        _own_network(context) as is_isolated,
        context.temporary_folder("web") as folder,
        single_node(folder) as node,
    ):
        trusting = _set_up_tls(node) if is_isolated else None
        node.up()
        ours = node_server(node)
        samples = _fill(context, folder, node)
        for rows, options in (
            ((METADATA, RETRIEVAL, TLS, FRAME, JPEG), {}),
            ((COLD,), {"MaximumStorageCacheSize": 0}),
            ((CHANGED,), {}),
        ):
            wanted = [row for row in rows if context.wants(row) and (row != TLS or trusting)]
            if not wanted:
                continue
            with tuned_orthanc(folder / "orthanc", options=options) as peer:
                for row in wanted:
                    context.say(row)
                    servers = [ours, orthanc_server(peer)]
                    if row == TLS:
                        servers = [replace(ours, tls=trusting)]
                    for sample in _samples_of(row, samples):
                        figures += _measure(context, row, sample, servers, (node, peer))
        peak = resident_mb(node, "VmHWM")
    return [*figures, Figure("memory of the node", "MB", (peak,), "the highest", under(250))]


def _samples_of(row: str, samples: list[Sample]) -> list[Sample]:
    if row == CHANGED:  # parsing all headers again is slow, so one series must do
        return samples[:1]
    return [each for each in samples if not (each.is_small and row in {TLS, COLD})]


@contextmanager
def _own_network(context: BenchmarkContext) -> Iterator[bool]:
    """Enter a network namespace that has only loopback. Yields whether this host allows it.

    A node offers TLS only if it listens on every network, which it must not do on the host's.
    """
    with ExitStack() as stack:
        try:
            stack.enter_context(namespaces(["web"], []))
            stack.enter_context(entered("web"))
            is_isolated = True
        except NotHere as error:
            context.say(f"TLS is left out. {error}")
            is_isolated = False
        yield is_isolated


def _set_up_tls(node: NodeProcess) -> ssl.SSLContext:
    """Give the node a certificate, and return the context of a client that trusts it."""
    node.run("dicom", "tls", "init", "--host", "127.0.0.1")
    node.configure("web.listen", f"{EVERY_NETWORK}:{free_ports(1)[0]}")
    return ssl.create_default_context(cafile=Home(node.home).dicom_tls / "page-authority.pem")


def _fill(context: BenchmarkContext, folder: Path, node: NodeProcess) -> list[Sample]:
    context.say("filling the node and Orthanc")
    samples = []
    with context.temporary_folder_in_memory("web") as images:
        for number, (is_small, series) in enumerate(product((False, True), context.series)):
            wanted = context.size(SMALL_IMAGES, 5) if is_small else context.size(IMAGES, 30)
            study, count = Study(number), series.count(wanted)
            size = series.write(study, count, images / str(number))
            samples.append(Sample(series, study, count, size, is_small))
        with (
            tuned_orthanc(folder / "orthanc", options=UNSYNCED) as peer,
            ThreadPoolExecutor(1) as pool,
        ):
            filling = pool.submit(peer.import_files, *sorted(images.rglob("*.dcm")))
            node.import_files(images)
            filling.result()
    settle_system()
    return samples


def _measure(
    context: BenchmarkContext,
    row: str,
    sample: Sample,
    servers: Sequence[Server],
    archives: tuple[NodeProcess, Orthanc],
) -> list[Figure]:
    comparison = sample.comparison(row)
    wait_idle(archives[0].pid)
    for number in range(context.rounds + 1):
        if row == CHANGED:
            with context.temporary_folder("another") as folder:
                sample.series.write(sample.study, 1, folder / "new", first=IMAGES + 1 + number)
                for archive in archives:
                    archive.import_files(*folder.rglob("*.dcm"))
        request = sample.request(row, number)
        for server in in_turn(servers, number):
            if row == COLD:
                drop_from_page_cache(*filter(Path.is_file, server.storage.rglob("*")))
            with comparison.measure(server.name, server.pid):
                server.get(*request)
    return comparison.figures()
