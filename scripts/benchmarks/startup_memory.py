"""The duration of short commands, and start and memory of a node with a large archive."""

import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from time import sleep

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Stopwatch,
    Unmeasurable,
    drop_from_page_cache,
    ratio,
    under,
)
from meshpacs.archive.archive import INDEX_FILE
from testbed.images import Study, stock
from testbed.large_index import write_index
from testbed.nodes import NodeProcess, processor_s, single_node

RUNS = 15
"""Runs of each command."""

STUDIES = 200_000
INSTANCES = 100
"""Their index takes 10 GB, and 8 minutes to write."""

FEW_STUDIES = 100
"""Those of the node with which searches are compared."""

IDLE_S = 3.0
"""Between a start and the measurement."""

QUERIES = 50


def bench_startup(context: BenchmarkContext) -> list[Figure]:
    """Run all commands in turn."""
    program = Path(sys.executable).with_name("meshpacs")
    with context.temporary_folder("startup") as folder, single_node(folder) as node:
        node.up()
        home = ("--home", str(node.home))
        commands = {
            "bare Python": [sys.executable, "-c", "pass"],
            "--help": [str(program), "--help"],
            "status": [str(program), *home, "status", "--json"],
            "find": [str(program), *home, "find", "PatientID=1", "--json"],
        }
        took: dict[str, list[float]] = {name: [] for name in commands}
        for number in range(context.size(RUNS, 3) + 1):
            for name, command in commands.items():
                seconds = _run(command)
                if number:  # the first warms up
                    took[name].append(seconds * 1000)
    hows = {
        "bare Python": "python -c pass",
        "--help": "meshpacs --help",
        "status": "meshpacs status --json, with a node that is up",
        "find": "meshpacs find PatientID=1 --json, in a mesh of one",
    }
    return [
        *(Figure(name, "ms", tuple(values), hows[name]) for name, values in took.items()),
        ratio("--help : bare Python", took["--help"], took["bare Python"], under(10)),
    ]


def _run(command: Sequence[str]) -> float:
    with Stopwatch() as watch:
        done = subprocess.run(command, capture_output=True, encoding="utf-8", check=False)
    if done.returncode not in (0, 1):
        raise Unmeasurable(f"{command[-2:]} exited with {done.returncode}: {done.stderr[-300:]}")
    return watch.s


def bench_memory(context: BenchmarkContext) -> list[Figure]:
    """Start a node with millions of instances after clean stops and kills in turn, and query it."""
    if not Path("/proc/self/status").exists():
        raise Unmeasurable("Resident memory is read from /proc, which this system does not have.")
    found: dict[str, list[float]] = defaultdict(list)
    studies = context.size(STUDIES, 200)
    with (
        context.temporary_folder("memory") as folder,
        single_node(folder / "large") as node,
        single_node(folder / "small") as small,
    ):
        context.say(f"writing the index of {studies * INSTANCES} instances")
        shutil.rmtree(node.archive, ignore_errors=True)
        write_index(node.archive, studies, INSTANCES)
        stock(small.archive, 0, FEW_STUDIES, context.size(INSTANCES, 1))
        small.up()
        for number in range(context.rounds):
            for before in ("clean stop", "kill"):
                context.say(f"start {number + 1} after a {before}")
                with Stopwatch() as watch:
                    node.up()
                found[before].append(watch.s)
                found["cpu"].append(processor_s(node.pid))
                sleep(IDLE_S)
                found["idle"].append(resident_mb(node))
                pairs = [
                    (_search_ms(node, query * 7919 % studies), _search_ms(small, query))
                    for query in range(QUERIES)
                ]
                for name, times in zip(("large", "small"), zip(*pairs, strict=True), strict=True):
                    found[name].append(median(times))
                with Stopwatch() as watch:
                    keys = {"keys": ["Modality=MG"], "level": "SERIES", "scope": "local"}
                    node.ask("/v1/find", keys)
                found["series"].append(watch.s * 1000)
                node.ask("/v1/find", {"keys": ["PatientName=*"], "scope": "local", "limit": 2000})
                found["queries"].append(resident_mb(node))
                if before == "clean stop":
                    node.kill()
                else:
                    node.down()
            found["read"].append(_read_uncached(node.archive / INDEX_FILE))
    held = f"{studies * INSTANCES} instances in {studies} studies"
    how = f"{held}; `meshpacs up` until it serves"
    return [
        Figure("start after a clean stop", "s", tuple(found["clean stop"]), how),
        Figure("start after a kill", "s", tuple(found["kill"]), how),
        Figure("CPU time of a start", "s", tuple(found["cpu"]), "user and system", under(2)),
        Figure("reading the index", "s", tuple(found["read"]), "once, from the disk"),
        ratio("start : reading the index", found["clean stop"], found["read"], under(1)),
        Figure("idle", "MB", tuple(found["idle"]), f"VmRSS {IDLE_S:.0f} s after a start",
               under(150)),
        Figure("after queries", "MB", tuple(found["queries"]),
               f"after {QUERIES} exact keys, all series, and a list of up to 2,000 studies",
               under(150)),
        Figure("series by modality", "ms", tuple(found["series"]), "a modality that none has"),
        Figure("Patient ID", "ms", tuple(found["large"]), f"median of {QUERIES}, by HTTP"),
        Figure("Patient ID, small archive", "ms", tuple(found["small"]),
               f"{FEW_STUDIES} studies, in turn with the former"),
        ratio("Patient ID, large : small", found["large"], found["small"], under(1.5)),
    ]  # fmt: skip


def _search_ms(node: NodeProcess, study: int) -> float:
    body = {"keys": [f"PatientID={Study(study).patient_id}"], "scope": "local"}
    with Stopwatch() as watch:
        node.ask("/v1/find", body)
    return watch.s * 1000


def _read_uncached(path: Path) -> float:
    drop_from_page_cache(path)
    with path.open("rb", buffering=0) as file, Stopwatch() as watch:
        while file.read(1024 * 1024):
            pass
    return watch.s


def resident_mb(node: NodeProcess, field: str = "VmRSS") -> float:
    """The resident memory of a node; with `VmHWM`, its peak."""
    for line in Path(f"/proc/{node.pid}/status").read_text(encoding="utf-8").splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1]) * 1024 / 1e6
    raise Unmeasurable("The node has ended.")
