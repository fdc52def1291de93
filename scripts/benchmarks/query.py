"""Queries to the whole mesh: beside one Orthanc at each clinic, and as archive and mesh grow.

The client merges nothing. The servers have no network delay between them, so the goals are those of
the processor time. `tests/request_costs` counts what a query does, without a clock.
"""

import io
import random
import shutil
import time
import zipfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.comparison import NODE, ORTHANC, Comparison, in_turn
from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Goal,
    Stopwatch,
    Unmeasurable,
    at_least,
    ratio,
    under,
    wait_settled,
)
from benchmarks.web_client import JSON, Server, node_server, orthanc_server
from testbed.dicom_clients import Association
from testbed.images import FAMILIES, NODE_STUDIES, SMALL_SIDE, Study, slices, stock_all
from testbed.large_index import RARE_STUDIES, fill_index
from testbed.nodes import NodeProcess, mesh, processor_s, single_node
from testbed.orthanc import Orthanc, tuned_orthanc, unpacked_program

CLINICS, MANY_CLINICS = 5, 50
STUDIES, MANY_STUDIES = 10_000, 1_000_000

FILLED_AT_ONCE = 500
"""Studies in one request that fills Orthanc."""

OHIF = "limit=101&offset=0&fuzzymatching=false"

BESIDE_ORTHANCS = {
    "by Patient ID": ("PatientID={id}", 30, 12),
    "by the beginning of a name": ("PatientName={name}*", 10, 4),
    "OHIF's first list": (OHIF, 4, 4),
    "OHIF's list with a part of a name": (f"{OHIF}&PatientName=*voss*", 4, 4),
    "OHIF's list with a modality": (f"{OHIF}&ModalitiesInStudy=CT", 4, 4),
}
"""The parameters of each search, the searches of a round, and the goal."""

FEW_MATCHES = {
    "the beginning of a name": "PatientName=Zyr*",
    "the beginning of a Patient ID": "PatientID=X77*",
    "the beginning of an accession number": "AccessionNumber=Q93*",
    "a part of a name": f"{OHIF}&PatientName=*kow*",
    "a part of a description": f"{OHIF}&StudyDescription=*alo*",
    "a similar name": "PatientName=wanda+zyrk&fuzzymatching=true",
}
"""Searches that find the `RARE` studies of `fill_index`."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """`--only` selects the parts by the words `Orthanc`, `archive` and `members`."""
    parts = {"Orthanc": _beside_orthancs, "archive": _large_archive, "members": _large_mesh}
    return [each for name, part in parts.items() if context.wants(name) for each in part(context)]


# ---------------------------------------------------------------- beside Orthanc


def _beside_orthancs(context: BenchmarkContext) -> list[Figure]:
    """One request to a node, or one to each clinic's Orthanc at once. Nobody merges theirs."""
    unpacked_program()
    clinics, studies = context.size(CLINICS, 2), context.size(STUDIES, 300)
    figures: list[Figure] = []
    with ExitStack() as stack:
        folder = stack.enter_context(context.temporary_folder_in_memory("query"))
        context.say(f"filling {clinics} nodes and Orthancs with {studies} studies each")
        peers = [stack.enter_context(tuned_orthanc(folder / f"peer-{n}")) for n in range(clinics)]
        pool = stack.enter_context(ThreadPoolExecutor(clinics))
        archives = [folder / f"archive-{number}" for number in range(clinics)]
        stock_all(archives, studies, 1)
        nodes = stack.enter_context(mesh(folder, clinics, partial(use_archives, archives)))
        list(pool.map(lambda n: fill_orthanc(peers[n], n * NODE_STUDIES, studies), range(clinics)))
        programs = {
            NODE: ([node_server(nodes[0])], [node.pid for node in nodes]),
            ORTHANC: (list(map(orthanc_server, peers)), [peer.process.pid for peer in peers]),
        }
        wait_settled(*programs[NODE][1])
        draw = random.Random(context.seed)
        for row, (parameters, count, goal) in BESIDE_ORTHANCS.items():
            how = f"per QIDO-RS search; {clinics} clinics with {studies} studies each"
            comparison = Comparison(row, count, how, {ORTHANC: at_least(goal)}, by_processor=True)
            for number in range(context.rounds + 1):
                paths = [_path(parameters, draw, clinics, studies) for _ in range(count)]
                for name in in_turn(list(programs), number):
                    servers, pids = programs[name]
                    with comparison.measure(name, *pids):
                        sizes = list(pool.map(partial(_searched, paths), servers))
                    if sum(sizes) < 300 * count:
                        raise Unmeasurable(f"{name} finds too little for {paths[0]}.")
            figures += comparison.figures()
    return figures


def _path(parameters: str, draw: random.Random, clinics: int, studies: int) -> str:
    study = Study(
        draw.randrange(clinics) * NODE_STUDIES + draw.randrange(RARE_STUDIES + 1, studies)
    )
    name = f"{draw.choice([*filter(str.isascii, FAMILIES)])}{draw.randrange(10)}"
    return "/studies?" + parameters.format(id=study.patient_id, name=name)


def _searched(paths: Sequence[str], server: Server) -> int:
    return server.get(paths, JSON)


def fill_orthanc(server: Orthanc, first: int, studies: int) -> None:
    """Send the studies of `stock`, in zip files of many studies each."""
    for start in range(first, first + studies, FILLED_AT_ONCE):
        packed = io.BytesIO()
        with zipfile.ZipFile(packed, "w") as file:
            for number in range(start, min(start + FILLED_AT_ONCE, first + studies)):
                for content in slices(Study(number), 1, side=SMALL_SIDE):
                    file.writestr(f"{number}.dcm", content)
        server.ask("/instances", packed.getvalue())
    stored = server.ask("/statistics")["CountStudies"]
    if stored != studies:
        raise Unmeasurable(f"Orthanc has {stored} of {studies} studies.")


# ---------------------------------------------------------------- growth


def _large_archive(context: BenchmarkContext) -> list[Figure]:
    """Two nodes without other members take turns."""
    sizes, count = (context.size(STUDIES, 300), context.size(MANY_STUDIES, 1000)), 30
    figures: list[Figure] = []
    with ExitStack() as stack:
        nodes = []
        for size in sizes:
            context.say(f"filling an index with {size} studies")
            folder = stack.enter_context(context.temporary_folder(f"archive-{size}"))
            nodes.append(node := stack.enter_context(single_node(folder)))
            _use_indexes(size, [node])
            node.up()
        servers = list(map(node_server, nodes))
        context.say("waiting for the indexes of names")
        wait_settled(*(node.pid for node in nodes))
        for row, parameters in FEW_MATCHES.items():
            used: list[list[float]] = [[], []]
            for number in range(context.rounds + 1):
                for at in in_turn((0, 1), number):
                    before = processor_s(nodes[at].pid)
                    servers[at].get([f"/studies?{parameters}"] * count, JSON, 1500 * count)
                    used[at].append(1000 * (processor_s(nodes[at].pid) - before) / count)
            figures += _growth(row, "studies", sizes, used, under(3))
    return figures


def _large_mesh(context: BenchmarkContext) -> list[Figure]:
    """Two meshes take turns. The figure is the median over the members that do not ask."""
    sizes, count = (context.size(CLINICS, 2), context.size(MANY_CLINICS, 3)), context.size(40, 5)
    used: list[list[float]] = [[], []]
    with ExitStack() as stack:
        meshes = []
        for size in sizes:
            context.say(f"a mesh of {size}")
            folder = stack.enter_context(context.temporary_folder_in_memory("query"))
            meshes.append(stack.enter_context(mesh(folder, size, partial(_use_indexes, 200))))
        servers = [node_server(nodes[0]) for nodes in meshes]
        wait_settled(*(node.pid for nodes in meshes for node in nodes))
        draw = random.Random(context.seed)
        for number in range(context.rounds + 1):
            for at in in_turn((0, 1), number):
                paths = [_path("PatientID={id}", draw, sizes[at], 200) for _ in range(count)]
                work = partial(_search_slowly, servers[at], paths)
                used[at].append(1000 * _beyond_idle_s(meshes[at][1:], work) / count)
    return _growth("a member's part of a query", "members", sizes, used, under(1.2))


def _search_slowly(server: Server, paths: Sequence[str]) -> None:
    """Search with pauses, as users do, and within the rate limit of a large mesh."""
    for path in paths:
        server.get([path], JSON, 300)
        time.sleep(0.15)


def _beyond_idle_s(nodes: Sequence[NodeProcess], work: Callable[[], None]) -> float:
    """The median processor time of these nodes during some work, less that of as long a pause."""
    before = [processor_s(node.pid) for node in nodes]
    with Stopwatch() as watch:
        work()
    between = [processor_s(node.pid) for node in nodes]
    time.sleep(watch.s)
    after = [processor_s(node.pid) for node in nodes]
    return median(2 * b - a - c for a, b, c in zip(before, between, after, strict=True))


def _growth(
    row: str, of: str, sizes: Sequence[int], used_ms: Sequence[Sequence[float]], goal: Goal
) -> list[Figure]:
    """The processor time at two sizes, without the round that warms up, and their ratio."""
    small, large = (
        Figure(f"{row}, {size:,} {of}", "ms", tuple(values[1:]), "processor time per search")
        for size, values in zip(sizes, used_ms, strict=True)
    )
    return [small, large, ratio(f"{large.name} : {sizes[0]:,}", large.values, small.values, goal)]


def _use_indexes(studies: int, nodes: Sequence[NodeProcess]) -> None:
    """Give each node an index of this many studies, and no text index, which needs their files."""
    for number, node in enumerate(nodes):
        archive = node.home.with_name(f"archive-{number}")
        fill_index(archive, number * NODE_STUDIES, studies)
        use_archives([archive], [node])
        node.configure("search.text", value=False)


# ---------------------------------------------------------------- shared with other benchmarks


def use_archives(archives: Sequence[Path], nodes: Sequence[NodeProcess]) -> None:
    """Move a filled archive into the home of each node."""
    for archive, node in zip(archives, nodes, strict=False):
        shutil.rmtree(node.archive, ignore_errors=True)
        shutil.move(archive, node.archive)
        (node.archive / "accept").touch()  # also in the founder's home, which had another one


def time_c_find(client: Association, study: Study) -> float:
    """Milliseconds of a C-FIND for this study's Patient ID."""
    with Stopwatch() as watch:
        found = client.count_studies(study.patient_id)
    if found != 1:
        raise Unmeasurable(f"{found} studies have one Patient ID, not 1.")
    return watch.s * 1000
