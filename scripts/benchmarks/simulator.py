"""The speed and memory of the simulator, compared with SimPy and a plain heap.

Each measurement runs in a process of its own (`python -m benchmarks.simulator TASK JSON`), because
memory is read from the system, as numba's is not Python's, and because some measure compilation.
All times are processor time: everything runs on one core, and other work on the host does not
count.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from statistics import median
from time import process_time
from typing import Any

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Unmeasurable,
    at_least,
    ratio,
    under,
)
from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, curves
from meshpacs_sim.statistics.intervals import Estimate

DEGREE = 8
SIZES = (1_000, 10_000, 100_000, 1_000_000)
BASELINES_UP_TO = 100_000
"""Nodes up to which SimPy and the heap are measured: a million take minutes and gigabytes."""

ENGINES = 300
ORIGINS, PAUSE_US = (1, 2, 3, 1, 1, 1), 20_000_000
"""The engine's scenario: who queries all members in turn, and the time between two queries."""

SERIES = {
    "rounds": "flood with equal latencies",
    "events": "flood with a latency for each message",
    "heap": "the same with heapq",
    "simpy": "the same with SimPy",
}

HOW = {
    "rounds": "all messages take equally long",
    "events": "2 to 40 ms for each direction and up to 5 ms for each message",
    "heap": "2 to 45 ms by random.random()",
    "simpy": "a Timeout with a callback for each message; 2 to 45 ms",
}

GOALS = {"heap": at_least(20), "simpy": at_least(50)}
"""For the kernel's rate, as a multiple of these programs'."""

COMPARED_SIZE = 10_000
"""Nodes of the mesh for which all programs are compared."""

TASK_LIMIT_S = 1_800
"""Ten times what the longest measurement takes."""

MILLION = 1e6


@dataclass(frozen=True, slots=True)
class Speed:
    """Results for a mesh of one size, by program, with a value for each round."""

    size: int
    rates: Mapping[str, tuple[float, ...]]
    """Millions of messages a second."""
    seconds: Mapping[str, tuple[float, ...]]
    """For one flood."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Measure compilation, floods of all sizes, memory and engines."""
    sizes = SIZES[:2] if context.quick else SIZES
    compilation = _compilation(context)
    speeds, memory = [], []
    with context.temporary_folder_in_memory("sim") as folder:
        for size in sizes:
            graph = folder / f"graph-{size}"
            context.say(f"a random regular graph of {size:,} nodes of degree {DEGREE}")
            made = _run_task(
                "make_graph", graph=str(graph), size=size, degree=DEGREE, seed=context.seed
            )
            speeds.append(_floods(context, graph, size, made["asks"]))
            if size == sizes[-1]:
                memory = _memory(context, graph, size)
    if context.pictures is not None:
        draw(speeds, context.pictures)
    figures = [
        _fastest(speeds[-1]),
        *memory,
        *_compare(next(each for each in speeds if each.size == COMPARED_SIZE)),
        _engine(context),
        *compilation,
    ]
    known = {figure.name for figure in figures}
    rates = (_rate(each, program) for each in speeds for program in each.rates)
    return figures + [rate for rate in rates if rate.name not in known]


# ---------------------------------------------------------------- measuring


def _run_task(task: str, env: dict[str, str] | None = None, **options: Any) -> dict[str, Any]:
    scripts = str(Path(__file__).parents[1])
    paths = [scripts, *filter(None, [os.environ.get("PYTHONPATH")])]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths), **(env or {})}
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks.simulator", task, json.dumps(options)],
        env=environment,
        capture_output=True,
        text=True,
        timeout=TASK_LIMIT_S,
        check=False,
    )
    if done.returncode:
        last = done.stderr.strip().splitlines()[-1:] or [f"exit {done.returncode}"]
        raise Unmeasurable(f"{task} of {options}: {last[0]}")
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def _compilation(context: BenchmarkContext) -> list[Figure]:
    """Without numba's cache, then with it."""
    fresh: dict[str, list[float]] = {"rounds": [], "events": []}
    again: dict[str, list[float]] = {"rounds": [], "events": []}
    for number in range(context.rounds):
        context.say(f"compilation {number + 1}")
        with context.temporary_folder(f"compiled-{number}") as folder:
            for kept in (fresh, again):
                took = _run_task("compile_kernels", {"NUMBA_CACHE_DIR": str(folder)})
                for kernel, values in kept.items():
                    values.append(took[kernel])
    how = "processor time of a first flood of 64 nodes"
    return [
        Figure(f"compilation, {SERIES[kernel]}", "s", tuple(values), f"{how}, {when}")
        for when, kept in (("nothing kept", fresh), ("compiled before", again))
        for kernel, values in kept.items()
    ]


def _floods(context: BenchmarkContext, graph: Path, size: int, asks: int) -> Speed:
    programs = ["rounds", "events"]
    if size <= BASELINES_UP_TO:
        programs += ["heap", "simpy"]
    result = _run_task(
        "measure_floods",
        graph=str(graph),
        size=size,
        programs=programs,
        rounds=context.rounds,
        seed=context.seed,
    )
    if result["asks"] != [asks]:
        raise Unmeasurable(f"A flood took {result['asks']} messages, and not {asks}.")
    rates = {name: tuple(r / MILLION for r in values) for name, values in result["rates"].items()}
    return Speed(size, rates, {name: tuple(v) for name, v in result["seconds"].items()})


def _memory(context: BenchmarkContext, graph: Path, size: int) -> list[Figure]:
    if not Path("/proc/self/clear_refs").exists():
        raise Unmeasurable("Peaks of memory are read from /proc, which this system does not have.")
    figures = []
    for kernel, goal in (("rounds", under(200)), ("events", None)):
        context.say(f"memory of {SERIES[kernel]}")
        values = tuple(
            _run_task("measure_memory", graph=str(graph), program=kernel, seed=context.seed)["mb"]
            for _ in range(context.rounds)
        )
        how = f"{size:,} nodes; VmHWM while it floods less VmRSS before, in a fresh process"
        figures.append(Figure(f"memory over the graph, {SERIES[kernel]}", "MB", values, how, goal))
    return figures


def _engine(context: BenchmarkContext) -> Figure:
    """The time of a fixed scenario. Events a second would fall when the protocol needs fewer."""
    size = context.size(ENGINES, 30)
    context.say(f"{size} engines")
    result = _run_task("measure_engines", size=size, rounds=context.rounds, seed=context.seed)
    how = f"{len(ORIGINS)} queries to everyone in two minutes; processor time, without signatures"
    return Figure(f"real protocol, {size} nodes", "s", tuple(result["seconds"]), how)


# ---------------------------------------------------------------- figures


def _fastest(speed: Speed) -> Figure:
    how = f"{SERIES['rounds']}; {(DEGREE - 1) * speed.size + 1:,} messages"
    name = f"flood of {speed.size:,} nodes of degree {DEGREE}"
    return Figure(name, "s", speed.seconds["rounds"], f"{how}; processor time")


def _compare(speed: Speed) -> list[Figure]:
    ours = speed.rates["events"]
    ratios = [
        ratio(
            f"{SERIES['events']} : {SERIES[baseline]}, {speed.size:,} nodes",
            ours,
            speed.rates[baseline],
            goal,
        )
        for baseline, goal in GOALS.items()
    ]
    return [*(_rate(speed, each) for each in ("events", "heap", "simpy")), *ratios]


def _rate(speed: Speed, program: str) -> Figure:
    name = f"{SERIES[program]}, {speed.size:,} nodes"
    return Figure(name, "M messages/s", speed.rates[program], HOW[program])


def draw(speeds: list[Speed], folder: Path) -> None:
    """Plot the rates by the size of the mesh into a folder."""
    series = [
        Curve(
            name,
            [each.size for each in speeds if program in each.rates],
            [_estimate(each.rates[program]) for each in speeds if program in each.rates],
        )
        for program, name in SERIES.items()
    ]
    picture = curves(
        "sim-growth",
        "Messages per second on one core, by number of nodes",
        [Panel("", series)],
        Axis("nodes", logarithmic=True),
        Axis("million messages per second", logarithmic=True),
    )
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{picture.name}.svg").write_bytes(picture.svg())


def _estimate(values: tuple[float, ...]) -> Estimate:
    ranked = sorted(values)
    return Estimate(median(ranked), ranked[0], ranked[-1], len(ranked))


# ---------------------------------------------------------------- tasks


WARM = 64
"""Nodes of the first floods, which only compile the code."""

ENOUGH = {"rounds": 2_000_000, "events": 1_000_000, "heap": 100_000, "simpy": 100_000}
"""Least number of messages of a measurement, so that the clock is exact enough."""

LOW_US, SPREAD_US = 2_000, 43_000
"""One-way latencies of the baselines, with the same range as the kernel's."""

Flood = Callable[[int], int]
"""Floods the graph from this node, and returns the number of messages."""


def main() -> None:
    """Run one task and print its result as JSON."""
    task, options = sys.argv[1], json.loads(sys.argv[2])
    print(json.dumps(TASKS[task](**options)))


def compile_kernels() -> dict[str, float]:
    """Seconds of the first flood of each kernel."""
    began = process_time()
    from meshpacs_sim.graphs import lattices
    from meshpacs_sim.kernel import floods

    imported = process_time()
    ring = lattices.ring(WARM)
    floods.flood(ring, 0)
    first = process_time()
    floods.timed_flood(ring, 0, 1)
    second = process_time()
    return {"import": imported - began, "rounds": first - imported, "events": second - first}


def make_graph(graph: str, size: int, degree: int, seed: int) -> dict[str, int]:
    """Write a random graph to files."""
    import numpy as np

    from meshpacs_sim.graphs.random_graphs import regular

    made = regular(size, degree, seed)
    np.save(f"{graph}-starts.npy", made.starts)
    np.save(f"{graph}-ends.npy", made.ends)
    return {"asks": 2 * made.edge_count - (made.size - 1)}


def measure_floods(
    graph: str, size: int, programs: list[str], rounds: int, seed: int
) -> dict[str, Any]:
    """Messages a second of each program, in turn; lists by round."""
    floods = {name: _flood(name, graph, seed) for name in programs}
    for flood in floods.values():
        flood(0)
    rates: dict[str, list[float]] = {name: [] for name in programs}
    seconds: dict[str, list[float]] = {name: [] for name in programs}
    counts: set[int] = set()
    origin = 0
    for _ in range(rounds):
        for name, flood in floods.items():
            total = times = 0
            began = process_time()
            while total < ENOUGH[name]:
                origin = (origin + 1) % size
                messages = flood(origin)
                counts.add(messages)
                total += messages
                times += 1
            took = process_time() - began
            rates[name].append(total / took)
            seconds[name].append(took / times)
    return {"rates": rates, "seconds": seconds, "asks": sorted(counts)}


def measure_memory(graph: str, program: str, seed: int) -> dict[str, float]:
    """Peak memory of one flood in megabytes, without graph and program."""
    _flood(program, "", seed)(0)
    flood = _flood(program, graph, seed)
    Path("/proc/self/clear_refs").write_text("5")  # the peak is from now on (proc(5))
    before = _kilobytes("VmRSS")
    flood(1)
    return {"mb": (_kilobytes("VmHWM") - before) / 1024}


def measure_engines(size: int, rounds: int, seed: int) -> dict[str, Any]:
    """The seconds that each run of the engine's scenario takes."""
    from meshpacs_sim.graphs.random_graphs import regular
    from meshpacs_sim.simulation.world import World

    graph, seconds = regular(size, DEGREE, seed).graph(), []
    for _ in range(rounds + 1):
        began, world = process_time(), World(seed, graph)
        world.run(1_000_000)  # links have been measured, which takes a ping
        for origin in ORIGINS:
            world.finish(asking := world.ask(origin))
            assert len(asking.rows) == size
            world.run(world.now + PAUSE_US)
        seconds.append(process_time() - began)
    return {"seconds": seconds[1:]}  # the first warms up


def _kilobytes(name: str) -> int:
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    return int(status.partition(f"{name}:")[2].split()[0])


def _flood(program: str, graph: str, seed: int) -> Flood:
    """The flood of one program, on the graph in these files, or on a small one without a name."""
    from meshpacs_sim.graphs import lattices
    from meshpacs_sim.graphs.csr import Csr

    if graph:
        import numpy as np

        csr = Csr("", np.load(f"{graph}-starts.npy"), np.load(f"{graph}-ends.npy"))
    else:
        csr = lattices.ring(WARM)
    if program in {"rounds", "events"}:
        from meshpacs_sim.kernel import floods

        if program == "rounds":
            return lambda origin: floods.flood(csr, origin).messages
        return lambda origin: floods.timed_flood(csr, origin, seed).messages
    from benchmarks import simulator_baselines

    neighbours = csr.graph().neighbours
    chance = Random(seed).random

    def latency(_src: int, _dst: int) -> int:
        return LOW_US + int(chance() * SPREAD_US)

    if program == "heap":
        return lambda origin: simulator_baselines.heap_flood(neighbours, origin, latency).messages
    return lambda origin: simulator_baselines.simpy_flood(neighbours, origin, latency)


TASKS: dict[str, Callable[..., dict[str, Any]]] = {
    "compile_kernels": compile_kernels,
    "make_graph": make_graph,
    "measure_floods": measure_floods,
    "measure_memory": measure_memory,
    "measure_engines": measure_engines,
}

if __name__ == "__main__":
    main()
