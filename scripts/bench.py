"""Measures meshpacs on this host, and what it is compared with.

    scripts/bench                   all benchmarks: an estimated two to three hours
    scripts/bench import fetch      some
    scripts/bench --quick           a short try of everything; its figures mean little
    scripts/bench --runs 9          the median of nine measurements each
    scripts/bench --json FILE       also writes every measured value
    scripts/bench sim --pictures docs/pictures      also plots the speed of the simulator
    scripts/bench web --images CT MR                with the series in these folders
    scripts/bench web --only frame                  only the rows with this word
    scripts/bench --busy 2          beside two programs that compute all the time
    scripts/bench --folder FOLDER   on that disk; default: the system's folder for temporary files
    scripts/bench --by-hand         measures nothing: starts the grown mesh for you to try

Nodes are processes on loopback. For `wan`, `routers`, `traffic`, `open`, `web`, `dimse` and a part
of `everyday` they are in network namespaces, which needs Linux and root. docs/performance.md has
the method. Exits with 1 if a goal is missed or something could not be measured.
"""

import argparse
import json
import sys
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from time import perf_counter, time_ns

from rich.console import Console
from rich.markup import escape
from rich.table import Table

from benchmarks import (
    absence,
    browsers,
    collection,
    copies,
    deidentify,
    dicom,
    erasures,
    everyday,
    fetch,
    first_image,
    forward,
    health,
    import_files,
    local_ids,
    query,
    relay,
    routers,
    s3,
    search,
    simulator,
    startup_memory,
    study_list,
    text,
    traffic,
    wan,
    web,
)
from benchmarks.measurement import BenchmarkContext, Figure, Unmeasurable, busy_loops, machine
from benchmarks.practice import Practice, running_practice
from meshpacs import __version__
from meshpacs.common.errors import MeshError
from testbed.by_hand import converse
from testbed.grown_mesh import STUDIES, grown_mesh
from testbed.nodes import Broken, NotHere, script_folder
from testbed.series import from_folder

BENCHMARKS: dict[str, Callable[[BenchmarkContext], list[Figure]]] = {
    "startup": startup_memory.bench_startup,
    "import": import_files.bench,
    "everyday": everyday.bench,
    "fetch": fetch.bench,
    "forward": forward.bench,
    "local-ids": local_ids.bench,
    "wan": wan.bench,
    "relay": relay.bench,
    "routers": routers.bench,
    "query": query.bench,
    "list": study_list.bench,
    "practices": study_list.bench_practices,
    "traffic": traffic.bench,
    "text": text.bench,
    "deidentify": deidentify.bench,
    "collection": collection.bench,
    "memory": startup_memory.bench_memory,
    "erasures": erasures.bench,
    "copies": copies.bench,
    "health": health.bench,
    "search": search.bench,
    "s3": s3.bench,
    "browsers": browsers.bench,
    "sim": simulator.bench,
}

IN_MESH: dict[str, Callable[[Practice], list[Figure]]] = {
    "open": first_image.bench,
    "web": web.bench,
    "absence": absence.bench,
    "dimse": dicom.bench,
}
"""These share one start of the grown mesh. `dimse` is last, as it leaves studies to be copied."""

NAMES = [*BENCHMARKS, *IN_MESH]
"""In the order in which they run."""

ROUNDS = 5

screen = Console(highlight=False, width=None if sys.stdout.isatty() else 180)


def show(name: str, figures: list[Figure], took_s: float) -> None:
    """Print the table of one benchmark."""
    table = Table(title=f"{name}  ({took_s:.0f} s)", title_justify="left", title_style="bold")
    table.add_column("")
    for column in ("Median", "Processor", "Lowest", "Highest", "Goal"):
        table.add_column(column, justify="right")
    table.add_column("How", style="dim", ratio=1)
    for figure in figures:
        goal, colour = figure.goal, ""
        if goal is not None:
            colour = "green" if figure.met else "red"
        table.add_row(
            figure.name,
            f"[{colour}]{number(figure.median)} {figure.unit}" if colour else
            f"{number(figure.median)} {figure.unit}",
            "" if figure.processor is None else f"{number(figure.processor)} {figure.unit}",
            number(min(figure.values)),
            number(max(figure.values)),
            "" if goal is None else f"{'≥' if goal.at_least else '<'} {goal.bound:g}",
            f"{figure.how} ({len(figure.values)})",
        )  # fmt: skip
    screen.print(table)


def number(value: float) -> str:
    """Round to three significant digits."""
    if abs(value) < 1:
        return f"{value:.3f}"
    return f"{value:.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def measure(
    names: list[str], context: BenchmarkContext, stack: ExitStack
) -> tuple[dict[str, list[Figure]], list[str]]:
    """Run benchmarks. Returns their figures, and a line for each that failed.

    The grown mesh is started for the first one that needs it, and ends with `stack`.
    """
    figures: dict[str, list[Figure]] = {}
    failures = []
    practice = cache(lambda: stack.enter_context(running_practice(context)))
    for name in sorted(set(names), key=NAMES.index):
        began = perf_counter()
        try:
            if name in IN_MESH:
                figures[name] = IN_MESH[name](practice())
            else:
                figures[name] = BENCHMARKS[name](context)
        except KeyboardInterrupt:  # the figures so far are still reported
            failures.append(f"{name}: interrupted")
            break
        except Exception as fault:  # noqa: BLE001 - the other benchmarks can still run
            if not isinstance(fault, Unmeasurable | NotHere | Broken | MeshError):
                traceback.print_exc()
            failures.append(f"{name}: {fault}")
            screen.print(f"[red]{name} could not be measured:[/red] {escape(str(fault))}")
            continue
        show(name, figures[name], perf_counter() - began)
    return figures, failures


def verdict(figures: dict[str, list[Figure]], failures: list[str]) -> int:
    """Print which goals are missed, and return the exit code."""
    judged = [(name, one) for name, some in figures.items() for one in some if one.goal]
    missed = [f"{name}: {one.name}" for name, one in judged if not one.met]
    screen.print(f"{len(judged) - len(missed)} of {len(judged)} goals met.")
    for line in (*missed, *failures):
        screen.print(f"  [red]✗[/red] {escape(line)}")
    return 1 if missed or failures else 0


def run_by_hand(context: BenchmarkContext) -> int:
    """Keep the grown mesh up until stdin ends, and return the exit code."""
    try:
        with grown_mesh(
            context.folder, context.series, studies=context.mesh_studies, say=context.say
        ) as mesh:
            for line in converse(mesh, sys.stdin):
                print(line, flush=True)
    except (NotHere, Broken) as fault:
        screen.print(f"[red]The mesh cannot run:[/red] {escape(str(fault))}")
        return 1
    return 0


def parse_options() -> argparse.Namespace:
    """Read the command line, and exit if it is wrong."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(NAMES)}")
    parser.add_argument("--quick", action="store_true", help="measure few instances")
    parser.add_argument(
        "--runs", type=int, metavar="N", help=f"measurements of each figure; {ROUNDS}"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all values there")
    parser.add_argument("--pictures", type=Path, metavar="FOLDER", help="write plots there")
    parser.add_argument(
        "--images", type=Path, nargs="+", action="extend", default=[], metavar="FOLDER",
        help="measure with real images, one series in each folder",
    )  # fmt: skip
    parser.add_argument(
        "--only", action="append", default=[], metavar="TEXT",
        help="of everyday, open, web, dimse, forward, query, search, wan: only rows with this text",
    )  # fmt: skip
    parser.add_argument("--folder", type=Path, help="make homes and files there")
    parser.add_argument(
        "--busy", type=int, default=0, metavar="N", help="run N processes that compute all the time"
    )
    parser.add_argument(
        "--by-hand", action="store_true", help="start the grown mesh, and read commands for it"
    )
    parser.add_argument(
        "--studies", type=int, metavar="N", help=f"old studies of the grown mesh; {STUDIES:,}"
    )
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if unknown := set(options.names) - set(NAMES):
        parser.error(f"there is no benchmark {', '.join(sorted(unknown))}")
    try:
        names = {from_folder(folder).name for folder in options.images}
    except NotHere as error:
        parser.error(str(error))
    if len(names) < len(options.images):
        parser.error("the folders of --images need different names")
    if options.folder and not options.folder.is_dir():
        parser.error(f"--folder {options.folder} does not exist")
    return options


def main() -> int:
    """Run the benchmarks that the command line names."""
    options = parse_options()
    rounds = options.runs or (2 if options.quick else ROUNDS)
    this_host = machine()
    screen.print(
        f"meshpacs {__version__}, Python {this_host['python']}, {this_host['cores']} cores, "
        f"{this_host['system']}, seed {options.seed}"
        + (f", beside {options.busy} busy processes" if options.busy else "")
    )
    try:
        with (
            script_folder("bench", parent=options.folder) as folder,
            busy_loops(options.busy),
            ExitStack() as stack,
        ):
            context = BenchmarkContext(
                folder,
                options.quick,
                rounds,
                options.seed,
                lambda text: screen.print(f"[dim]{text}"),
                options.pictures,
                options.images,
                options.only,
                options.studies,
            )
            if options.by_hand:
                return run_by_hand(context)
            figures, failures = measure(options.names or NAMES, context, stack)
    except KeyboardInterrupt:
        return 130
    if options.json:
        document = {
            "version": __version__,
            "made_us": time_ns() // 1000,
            "machine": this_host,
            "quick": options.quick,
            "busy_processes": options.busy,
            "images": [series.name for series in context.series],
            "seed": options.seed,
            "figures": [one.as_json(name) for name, some in figures.items() for one in some],
            "wrong": failures,
        }
        options.json.write_text(json.dumps(document, indent=1) + "\n", encoding="utf-8")
    return verdict(figures, failures)


if __name__ == "__main__":
    sys.exit(main())
