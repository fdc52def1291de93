"""The response time of queries to the whole mesh."""

import random
import shutil
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Stopwatch,
    Unmeasurable,
    percentile,
)
from testbed.dicom_clients import FindClient, find_client
from testbed.images import FAMILIES, NODE_STUDIES, Study, stock_all
from testbed.nodes import NodeProcess, mesh

SIZES = (5, 20)
STUDIES = 10_000

Key = Callable[[random.Random, int, int], str]
"""Draws a key for a mesh of so many nodes with so many studies each."""

Times = list[list[float]]
"""Milliseconds of each query in each round."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """For each size of the mesh: rounds of exact keys, then rounds of names with a wild card."""
    sizes = (2, 3) if context.quick else SIZES
    studies = context.size(STUDIES, 200)
    figures = []
    with context.temporary_folder_in_memory("query") as folder:
        archives = [folder / f"archive-{number}" for number in range(max(sizes))]
        context.say(f"filling {len(archives)} archives with {studies} studies each")
        stock_all(archives, studies, 1)
        for size in sizes:
            context.say(f"a mesh of {size}")
            homes = folder / f"mesh-{size}"
            homes.mkdir()
            with mesh(homes, size, partial(use_archives, archives)) as nodes:
                figures += _measure(context, nodes, studies)
            for archive, node in zip(archives, nodes, strict=False):
                shutil.move(node.archive, archive)
    return figures


def use_archives(archives: Sequence[Path], nodes: Sequence[NodeProcess]) -> None:
    """Move a filled archive into the home of each node."""
    for archive, node in zip(archives, nodes, strict=False):
        shutil.rmtree(node.archive, ignore_errors=True)
        shutil.move(archive, node.archive)
        (node.archive / "accept").touch()  # also in the founder's home, which had another one


def time_c_find(client: FindClient, study: Study) -> float:
    """Milliseconds of a C-FIND for this study's Patient ID."""
    with Stopwatch() as watch:
        found = client.count_studies(study.patient_id)
    if found != 1:
        raise Unmeasurable(f"{found} studies have one Patient ID, not 1.")
    return watch.s * 1000


def _c_finds(context: BenchmarkContext, nodes: Sequence[NodeProcess], studies: int) -> Times:
    draw = random.Random(context.seed)
    count = context.size(30, 5)
    with find_client(nodes[0].dicom_port, "MESHPACS") as client:
        return [
            [time_c_find(client, _any_study(draw, len(nodes), studies)) for _ in range(count)]
            for _ in range(context.rounds)
        ]


def _any_study(draw: random.Random, nodes: int, studies: int) -> Study:
    return Study(draw.randrange(nodes) * NODE_STUDIES + draw.randrange(studies))


def _exact_key(draw: random.Random, nodes: int, studies: int) -> str:
    study = _any_study(draw, nodes, studies)
    return draw.choice(
        (
            f"PatientID={study.patient_id}",
            f"AccessionNumber={study.accession}",
            f"StudyInstanceUID={study.uid}",
        )
    )


def _name(draw: random.Random, _nodes: int, _studies: int) -> str:
    return f"PatientName={draw.choice(FAMILIES)}{draw.randrange(10)}*"


def _measure(context: BenchmarkContext, nodes: Sequence[NodeProcess], studies: int) -> list[Figure]:
    exact, exact_in_mesh, _ = _rounds(context, nodes, studies, _exact_key, context.size(200, 10))
    names, _, rows = _rounds(context, nodes, studies, _name, context.size(40, 5))
    size = f"{len(nodes)} nodes"
    each = f"{studies} studies each, all on this host, each query at a random node"
    by_key = f"{each}; random PatientID, AccessionNumber or StudyInstanceUID; POST /v1/find"
    by_name = f"{each}; a family name's beginning and *: {rows} rows on average"
    return [
        _figure(f"exact key, {size}, p50", exact, 0.5, by_key),
        _figure(f"exact key, {size}, p95", exact, 0.95, "the same"),
        _figure(f"exact key, {size}, p50 within the mesh", exact_in_mesh, 0.5,
                "the same, as the origin reports it: without HTTP and JSON"),
        _figure(f"C-FIND, {size}, p50", _c_finds(context, nodes, studies), 0.5, "by PatientID"),
        _figure(f"name with *, {size}, p50", names, 0.5, by_name),
        _figure(f"name with *, {size}, p95", names, 0.95, "the same"),
    ]  # fmt: skip


def _rounds(
    context: BenchmarkContext, nodes: Sequence[NodeProcess], studies: int, key: Key, count: int
) -> tuple[Times, Times, int]:
    """Times at the client, times that the origin reports, and the mean number of rows."""
    draw = random.Random(context.seed)
    clients = [node.client() for node in nodes]
    at_client: Times = []
    in_mesh: Times = []
    rows = 0
    for _ in range(context.rounds + 1):
        at_client.append([])
        in_mesh.append([])
        for _ in range(count):
            keys = [key(draw, len(nodes), studies)]
            client = draw.choice(clients)
            with Stopwatch() as watch:
                *_, found = client.lines("/v1/find", {"keys": keys, "scope": "mesh", "limit": 2000})
            if not found["complete"] or len(found["report"]["members"]) != len(nodes):
                raise Unmeasurable(f"The answer to {keys} is not complete.")
            if not found["matches"] and key is _exact_key:
                raise Unmeasurable(f"{keys} was not found.")
            at_client[-1].append(watch.s * 1000)
            in_mesh[-1].append(found["report"]["took_us"] / 1000)
            rows += len(found["matches"])
    # The first round warms up.
    return at_client[1:], in_mesh[1:], round(rows / count / (context.rounds + 1))


def _figure(name: str, times: Times, share: float, how: str) -> Figure:
    values = tuple(percentile(round_ms, share) for round_ms in times)
    return Figure(name, "ms", values, f"{how}; {len(times[0])} queries a round")
