"""Retrievals by DICOMweb from a node in the grown mesh, a lone node, and Orthanc's plug-in.

TLS is measured at the nodes alone. Debian 13's Orthanc crashes at the first HTTPS request, because
its web server calls a function that OpenSSL 3 lacks.

Repeated requests for a series share one check of the other clinics, but a study is always checked.
Frames and JPEG images are requested one by one on a kept connection. Each round requests other
images, and the JPEG rounds repeat those of the frames. These rows mostly measure the fixed cost of
a request: the HTTP server, the routing, the gate and the switches to a thread.
"""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from time import monotonic, sleep

from benchmarks.comparison import LONE, NODE, ORTHANC, Comparison, in_turn
from benchmarks.measurement import (
    Figure,
    Goal,
    at_least,
    difference,
    drop_from_page_cache,
    ratio,
    settle_system,
    under,
    wait_idle,
)
from benchmarks.practice import AS_IF_ALONE, Practice, Sample, new_files, trusting
from benchmarks.startup_memory import resident_mb
from benchmarks.web_client import FILES, FRAMES, JSON, node_server, orthanc_server
from testbed.grown_mesh import NORTH, ROUND_TRIP_S
from testbed.orthanc import Orthanc, tuned_orthanc
from testbed.series import Series

IMAGES = 400
"""Of each study, which has one series."""

SMALL_IMAGES = 30
"""Of a second study of each series, which shows the cost of a request and the effect of caches."""

SINGLE_REQUESTS = 50
"""Frames or JPEG images of a round. Each round requests others, except in a small study."""

PAUSE_S = 0.5
"""Before a single request, so that the server and the processor are at rest."""

EXPIRED_S = 31.0
"""Seconds after which requests for a series no longer share a check of the other clinics."""

FIRST_IMAGE_MS = 500
"""The longest time for which a node may wait for members."""

SERIES, STUDY = "WADO-RS of a series", "WADO-RS of a study"
TLS, COLD = "WADO-RS with TLS", "WADO-RS from the disk"
METADATA, FRAME, JPEG = "metadata of a series", "a frame", "a rendered JPEG"
CHANGED, PAUSED = "metadata after a new image", "after a pause"
NEW_CHECK, FIRST_IMAGE = "WADO-RS with a new check", "first image by WADO-RS"
THUMBNAIL = "bytes on the line for a thumbnail"

UNSYNCED: Mapping[str, object] = {"SyncStorageArea": False}
"""Fills Orthanc sooner; storing is not measured here."""


def bench(practice: Practice) -> list[Figure]:
    """Measure row after row. Orthanc is restarted for those that need other settings."""
    context = practice.context
    figures: list[Figure] = []
    with context.temporary_folder("web") as folder:
        context.say("filling the nodes and Orthanc")
        with tuned_orthanc(folder, options=UNSYNCED) as peer:
            rows = _Rows(practice, peer)
        for names, options in (
            ((THUMBNAIL, METADATA, SERIES, STUDY, TLS, FRAME, JPEG, PAUSED, NEW_CHECK), {}),
            ((COLD,), {"MaximumStorageCacheSize": 0}),
            ((FIRST_IMAGE, CHANGED), {}),
        ):
            if wanted := list(filter(context.wants, names)):
                with tuned_orthanc(folder, options=options) as peer:
                    for row in wanted:
                        context.say(row)
                        figures += rows.measure(row, peer)
    peak = resident_mb(practice.nodes[NODE], "VmHWM")
    return [*figures, Figure("memory of the node", "MB", (peak,), "the highest", under(250))]


class _Rows:
    """The studies that the servers have, and the measurements with them."""

    def __init__(self, practice: Practice, peer: Orthanc) -> None:
        self._practice = practice
        self._context = context = practice.context
        self._nodes = {
            name: replace(node_server(node), name=name) for name, node in practice.nodes.items()
        }

        def fill_orthanc(folder: Path) -> None:
            peer.import_files(*sorted(folder.rglob("*.dcm")))

        def add(series: Series, images: int) -> Sample:
            return practice.add(series, series.count(images), also=fill_orthanc)

        self._large = practice.large_study if context.wants(THUMBNAIL) else None
        self._usual = [add(each, context.size(IMAGES, 10)) for each in context.series]
        self._small = [add(each, context.size(SMALL_IMAGES, 3)) for each in context.series]
        # A study for each round, so that all rounds share one wait for their checks to expire.
        rounds, small = context.rounds + 1 if context.wants(NEW_CHECK) else 0, self._small[0]
        self._unchecked = [practice.add(small.series, small.count) for _ in range(rounds)]
        practice.settle()
        settle_system()
        for sample in self._unchecked:
            for server in self._nodes.values():
                server.get(*_request(SERIES, sample))
        self._expired_s = monotonic() + (0 if context.quick else EXPIRED_S)

    def measure(self, row: str, peer: Orthanc) -> list[Figure]:
        """The figures of one row, for all studies that it is measured with."""
        wait_idle(self._nodes[NODE].pid)
        if row == THUMBNAIL:
            return [self._thumbnail()]
        if row == NEW_CHECK:
            return self._new_check()
        if row == FIRST_IMAGE:
            return self._first_image()
        if row == PAUSED:
            kinds = METADATA, SERIES, FRAME, JPEG
            return [figure for kind in kinds for figure in self._after_pause(kind, peer)]
        samples = self._usual if row in {TLS, COLD} else self._usual + self._small
        if row == CHANGED:  # parsing all headers again is slow, so one series must do
            samples = samples[:1]
        return [figure for each in samples for figure in self._repeated(row, each, peer)]

    def _name(self, row: str, sample: Sample) -> str:
        return f"{sample.series.name}{'' if sample in self._usual else ', small'}, {row}"

    def _goals(self, row: str, sample: Sample) -> dict[str, Goal]:
        if row not in {SERIES, METADATA}:
            return {}
        lead = 1.3 if row == SERIES and sample in self._usual else 1
        return {LONE: AS_IF_ALONE, ORTHANC: at_least(lead)}

    def _repeated(self, row: str, sample: Sample, peer: Orthanc) -> list[Figure]:
        nodes, name = self._practice.nodes, self._name(row, sample)
        count = sample.count
        how = f"per instance; one request for {sample.series.describe(count)}"
        if row in {FRAME, JPEG}:
            count = min(SINGLE_REQUESTS, sample.count)
            how = f"per request; {count} on one connection"
        comparison = Comparison(name, count, how, self._goals(row, sample))
        servers = [*self._nodes.values(), orthanc_server(peer)]
        if row == TLS:
            servers = [replace(self._nodes[each], tls=trusting(nodes[each])) for each in nodes]
        files = {each.name: new_files(each.storage) for each in servers if row == COLD}
        for number in range(self._context.rounds + 1):
            if row == CHANGED:
                with self._context.temporary_folder("another") as folder:
                    sample.series.write(sample.study, 1, folder / "new", first=IMAGES + 1 + number)
                    for archive in (*nodes.values(), peer):
                        archive.import_files(*folder.rglob("*.dcm"))
            request = _request(row, sample, range(number * count, (number + 1) * count))
            for server in in_turn(servers, number):
                if row == COLD:
                    drop_from_page_cache(*files[server.name])
                with comparison.measure(server.name, server.pid):
                    server.get(*request)
        figures = comparison.figures()
        if row == STUDY:
            # A check's work at the other nodes, which share the cores, shows in a small study.
            goal = AS_IF_ALONE if sample in self._usual else None
            figures += _cost_of_check(name, comparison, goal)
        return figures

    def _after_pause(self, row: str, peer: Orthanc) -> list[Figure]:
        sample, pause_s = self._small[0], 0 if self._context.quick else PAUSE_S
        how = f"one request on a new connection, after {pause_s} s"
        comparison = Comparison(f"{self._name(row, sample)} {PAUSED}", 1, how, {})
        for number in range(self._context.rounds + 1):
            request = _request(row, sample, range(number, number + 1))
            for server in in_turn([*self._nodes.values(), orthanc_server(peer)], number):
                sleep(pause_s)
                with comparison.measure(server.name, server.pid):
                    server.get(*request)
        return comparison.figures()

    def _new_check(self) -> list[Figure]:
        name = self._name(NEW_CHECK, self._small[0])
        comparison = Comparison(name, 1, "one request for a series whose check has expired", {})
        sleep(max(0, self._expired_s - monotonic()))
        for number, sample in enumerate(self._unchecked):
            for server in in_turn(list(self._nodes.values()), number):
                with comparison.measure(server.name, server.pid):
                    server.get(*_request(SERIES, sample))
        return comparison.figures() + _cost_of_check(name, comparison, goal=None)

    def _first_image(self) -> list[Figure]:
        sample = self._small[0]

        def first_image_s(node: str) -> float:
            path = f"/studies/{sample.study.uid}"
            return self._nodes[node].time_first_bytes(path, FILES, sample.series.image_bytes)

        goal = under(FIRST_IMAGE_MS)
        return self._practice.first_image_delays(FIRST_IMAGE, sample.study, first_image_s, goal)

    def _thumbnail(self) -> Figure:
        """The highest cost counts, since a request that shares a check has none."""
        assert self._large is not None
        mesh, study, costs = self._practice.mesh, self._large.study, []
        for path in (f"/studies/{study.uid}/series/{study.series_uid}", f"/studies/{study.uid}"):
            before = mesh.line_bytes(NORTH)
            self._nodes[NODE].get([f"{path}/thumbnail"], "image/jpeg", 200)
            sleep(5 * ROUND_TRIP_S)  # for the last answers
            costs.append((mesh.line_bytes(NORTH) - before) / 1000)
        how = f"IP packets both ways; a study of {self._large.count} images, or a series if more"
        return Figure(THUMBNAIL, "kB", (max(costs),), how, under(10))


def _request(row: str, sample: Sample, images: range = range(1)) -> tuple[list[str], str, float]:
    """The paths of a round, their media type, and the fewest bytes of complete answers.

    `images` selects those of the rows that request single images.
    """
    study = f"/studies/{sample.study.uid}"
    series = f"{study}/series/{sample.study.series_uid}"
    if row in {STUDY, SERIES, TLS, COLD}:
        least_bytes = sample.size * 0.99  # the file meta information may be shorter
        return [study if row == STUDY else series], FILES, least_bytes
    if row in {METADATA, CHANGED}:
        return [f"{series}/metadata"], JSON, 500 * sample.count
    end, accept = ("frames/1", FRAMES) if row == FRAME else ("rendered", "image/jpeg")
    uids = (sample.study.instance_uid(each % sample.count + 1) for each in images)
    return [f"{series}/instances/{uid}/{end}" for uid in uids], accept, 200 * len(images)


def _cost_of_check(name: str, comparison: Comparison, goal: Goal | None) -> list[Figure]:
    """A request that asks the other clinics may take one round trip more."""
    ours, alone = comparison.elapsed_ms(NODE), comparison.elapsed_ms(LONE)
    rest = [each - 1000 * ROUND_TRIP_S for each in ours]
    return [
        difference(f"{name}: delay", ours, alone),
        ratio(f"{name}: time of {NODE} less a round trip : {LONE}", rest, alone, goal),
    ]
