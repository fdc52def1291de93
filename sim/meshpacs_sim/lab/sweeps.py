"""Sweeps: many runs into one folder, on the cores of this host or on a Dask cluster.

Each run is written when it ends; workers return runs that share a history of copies together. Runs
that the folder already has are not repeated, so that an interrupted sweep continues, and more seeds
or values add runs to it.

A failed run does not stop the others. A saved run is repeated if other source code made it, or if
its files are cut off or changed. Until then, reports leave out the first kind and refuse the
second.
"""

import gc
import json
import multiprocessing
import os
import signal
import threading
import tomllib
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, replace
from filecmp import cmpfiles
from itertools import pairwise
from pathlib import Path
from typing import Any

import pyarrow as pa

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs_sim.lab import runner, toml_tables
from meshpacs_sim.lab.copy_history import CopyHistory, history_groups
from meshpacs_sim.lab.dotted_keys import Values, as_tables, choices, plain, resolved, value_at
from meshpacs_sim.lab.former_defaults import as_it_ran
from meshpacs_sim.lab.grid import Grid, SweepTable, brief, in_short
from meshpacs_sim.lab.own_code import has_notebook_class
from meshpacs_sim.lab.results import OPTIONAL, Format
from meshpacs_sim.lab.results import read as read_tables
from meshpacs_sim.lab.run_folders import (
    INDEX_FILE,
    MANIFEST_FILE,
    RESOLVED_FILE,
    SCENARIO_FILE,
    checked_files,
    files_of_run,
    read_json,
    read_manifest,
    write_files,
)
from meshpacs_sim.lab.runner import Run, load, run
from meshpacs_sim.lab.scenario import Scenario, flat_values
from meshpacs_sim.lab.stored_scenarios import differences
from meshpacs_sim.lab.unused_keys import unused_keys
from meshpacs_sim.table_files import writing

RUNS = "runs"
"""The subfolder that contains a folder for each run."""

DASK_TIMEOUT_S = 20

SHOWN_ERRORS = 5
"""Maximum number of different errors that a failed sweep reports."""

PROCESS_DIED = (
    "its process was killed, perhaps because memory ran out, or it could not start: a script must "
    'call sweep() below `if __name__ == "__main__":`.'
)

Progress = Callable[[int, int, int], None]
"""A callback for progress.

It receives the numbers of finished runs, of all runs, and of runs that were already in the folder.
"""

Outcome = dict[str, bytes] | str
"""The files of a run, or an error message."""

RunGroup = Mapping[int, dict[str, Any]]
"""The tables of scenarios that share a history of copies, or of a single scenario, by index."""


@dataclass(frozen=True)
class FinishedRun:
    """One run of a sweep, and its folder."""

    values: Mapping[str, Any]
    seed: int
    folder: Path

    def load(self) -> Run:
        """Load the run's scenario, results and manifest.

        Raises:
            LocalFault: it has not been run yet.
            Damaged: a table cannot be read.
        """
        return load(self.folder)

    @property
    def tree(self) -> dict[str, Any]:
        """The tables of the scenario that has run; empty if it has not."""
        return as_it_ran(tomllib.loads((read_manifest(self.folder) or {}).get("scenario", "")))


@dataclass(frozen=True)
class Sweep:
    """A folder with the runs of a sweep."""

    folder: Path
    name: str
    runs: tuple[FinishedRun, ...]
    """All runs of the sweep; those that are not finished have no folder yet."""
    code: Mapping[str, str] | None = None
    """The program version that last ran in this folder; None for folders from before 0.3.0."""

    @classmethod
    def load(cls, folder: Path | str) -> "Sweep":
        """Open the folder of a finished or interrupted sweep.

        Raises:
            LocalFault: it is not one.
        """
        folder = Path(folder)
        index = _read_index(folder)
        if index is None:
            raise LocalFault(f"{folder} has no sweep.", "Name a folder that a sweep has written.")
        runs = []
        for entry in index["runs"]:
            listed = FinishedRun(entry["values"], entry["seed"], folder / RUNS / entry["folder"])
            if tree := listed.tree:  # before 0.6.0, the index could have values that never ran
                listed = replace(listed, values=resolved(listed.values, tree))
            runs.append(listed)
        return cls(folder, index["name"], tuple(runs), index.get("code"))

    def done(self) -> Iterator[FinishedRun]:
        """The finished runs, except those made by an earlier version of the program."""
        for finished in self.runs:
            manifest = read_manifest(finished.folder)
            if manifest and (self.code is None or runner.is_by(manifest, self.code)):
                yield finished

    def table(self, name: str = "queries") -> Any:
        """One table of all finished runs, with a column for each swept key and for the seed.

        Raises:
            LocalFault: no run is finished, or a run lacks this table.
            Damaged: a table cannot be read.
        """
        done = list(self.done())
        if not done:
            raise LocalFault(f"{self.folder} has no finished run.", "Run the sweep again.")
        labels = [{**run.values, "seed": run.seed} for run in done]
        results = (read_tables(run.folder, checked_files(run.folder)) for run in done)
        tables = [getattr(result, name) for result in results]
        if any(table is None for table in tables):
            raise LocalFault(
                f"A run in {self.folder} has no {name}.", f"Run it with --set {OPTIONAL[name]}."
            )
        return joined(labels, tables)

    @property
    def warnings(self) -> list[str]:
        """The warnings of all finished runs, each once."""
        manifests = (read_manifest(run.folder) or {} for run in self.done())
        texts = dict.fromkeys(
            text for manifest in manifests for text in manifest.get("warnings", ())
        )
        index = _read_index(self.folder) or {}
        unused = index.get("unused_keys", [])
        for key in dict.fromkeys(
            key for finished in self.runs for key in flat_values(finished.values)
        ):
            if not any(text.startswith(f"{key} ") for text in unused) and self._is_idle(key):
                unused.append(f"{key} had no effect: all its values gave identical tables.")
        return [*index.get("warnings", ()), *unused, *texts]

    def _is_idle(self, key: str) -> bool:
        """Whether some runs differ only in this key, and all such runs have identical tables."""
        if key == "measure.copy_cost":  # it changes only a plot
            return False
        alike = defaultdict(list)
        for finished in self.done():
            others = sorted((flat_values(finished.values) | {key: None}).items())
            alike[finished.seed, repr(others)].append(finished.folder)
        pairs = [pair for folders in alike.values() for pair in pairwise(folders)]
        return bool(pairs) and not any(
            any(cmpfiles(*pair, files_of_run(pair[0]) - {MANIFEST_FILE, SCENARIO_FILE}, False)[1:])
            for pair in pairs
        )


def label_columns(runs: Sequence[tuple[Values, Mapping[str, Any]]]) -> list[dict[str, Any]]:
    """The value of every swept key in each run, even if only other points have set that key.

    A run is given by its swept values and the tables of its scenario.
    """
    keys = dict.fromkeys(key for values, _ in runs for key in flat_values(values))
    return [{key: _label(tree, key) for key in keys} | flat_values(values) for values, tree in runs]


def _label(tree: Mapping[str, Any], key: str) -> Any:
    value = value_at(tree, key)
    choice = choices(Scenario).get(key)
    return value[choice.key] if choice and isinstance(value, dict) else plain(value)


def joined(labels: Sequence[Mapping[str, Any]], tables: Sequence[Any]) -> Any:
    """Concatenate tables, and put each one's labels into columns before its own.

    A label that is a table gets a column for each of its keys, and a list becomes text.
    """
    rows = [flat_values(label) for label in labels]
    owner = pa.array([at for at, table in enumerate(tables) for _ in range(len(table))], pa.int32())
    whole = pa.concat_tables(tables, promote_options="default")  # own measures may differ
    keys = sorted(dict.fromkeys(key for row in rows for key in row), key=lambda key: key == "seed")
    for place, key in enumerate(keys):
        values = [row.get(key) for row in rows]
        kinds = {type(value) for value in values if value is not None}
        if not (kinds <= {int, float} or kinds in ({str}, {bool})):
            values = [None if value is None else brief(value) for value in values]
        whole = whole.add_column(place, key, pa.array(values).take(owner))
    return whole


def sweep(
    scenario: Scenario | Path | str,
    grid: Mapping[str, Iterable[Any]] | None = None,
    *,
    out: Path | str,
    points: Sequence[Mapping[str, Any]] = (),
    seeds: int | Iterable[int] | None = None,
    jobs: int | None = None,
    dask: str = "",
    form: Format = "parquet",
    progress: Progress = lambda *_: None,
) -> Sweep:
    """Run a scenario with every combination of values and every seed.

    Args:
        scenario: the base; or a file or an example, whose table `[sweep]` applies unless `grid`,
            `points` or `seeds` replace its keys.
        grid: a list, range or array of values for each dotted key; every combination is run.
        out: the folder of the sweep.
        points: tables of values that belong together; each is run with the whole grid.
        seeds: a number of seeds, counted from the scenario's own, or a list; default: one.
        jobs: number of processes; default: one for each core. A notebook's classes always run in
            its own process.
        dask: the address of a Dask scheduler that does the runs instead.
        form: the format of the tables.
        progress: is called after each run.

    Raises:
        LocalFault: a value is impossible, the folder has another sweep, or a run failed; in this
            last case all other runs are finished first.
        KeyboardInterrupt: finished runs are kept, and the next call continues.
    """
    table: dict[str, Any] = {}
    if len(points):
        table["points"] = as_tables(Scenario, points)
    if seeds is not None:
        table["seeds"] = plain(seeds)
    if isinstance(scenario, Scenario):
        table["grid"] = as_tables(Scenario, grid or {})
        runs = Grid.of(scenario, toml_tables.read(SweepTable, table, "sweep", ""))
    else:
        runs = Grid.load(scenario, as_tables(Scenario, grid), table)
    finished = run_grid(runs, out=out, jobs=jobs, dask=dask, form=form, progress=progress)
    runner.log_warnings(finished.warnings)
    return finished


def run_grid(
    runs: Grid,
    *,
    out: Path | str,
    jobs: int | None = None,
    dask: str = "",
    form: Format = "parquet",
    progress: Progress = lambda *_: None,
) -> Sweep:
    """Do the runs that the folder `out` lacks. Options and errors are those of `sweep`."""
    folder = Path(out)
    # Computed once, because the user may edit a file while the sweep runs.
    digests = [point.scenario.digest for point in runs.points]
    folders = [folder / RUNS / digest[:16] for digest in digests]
    _write_index(runs, folders, folder)
    missing = [
        at for at, point in enumerate(runs.points) if not _is_finished(point.scenario, folders[at])
    ]
    before = len(runs.points) - len(missing)
    total = len(runs.points)
    progress(before, total, before)
    scenarios = [runs.points[at].scenario for at in missing]
    failed = defaultdict[str, list[str]](list)
    outcomes = run_on_dask(scenarios, form, dask) if dask else run_here(scenarios, form, jobs)
    for count, (number, outcome) in enumerate(outcomes, 1):
        at = missing[number]
        error = outcome if isinstance(outcome, str) else _other_code(outcome, digests[at])
        if error or isinstance(outcome, str):
            point = runs.points[at]
            failed[error].append(f"{in_short(point.values)}, seed {point.scenario.seed}")
        else:
            write_files(outcome, folders[at])
        progress(before + count, total, before)
    if failed:
        raise LocalFault(
            _failures(failed),
            "All other runs are done and kept; the same command repeats what failed.",
        )
    return Sweep.load(folder)


def _failures(failed: Mapping[str, Sequence[str]]) -> str:
    """A line for each error of a sweep; `failed` has the names of the runs with each error."""
    lines = [f"A run failed at {names[0]}: {error}" for error, names in failed.items()]
    shown = lines[:SHOWN_ERRORS]
    more = sum(map(len, failed.values())) - len(shown)
    return "\n".join(shown) + (f" {more} more failed." if more else "")


def run_here(
    scenarios: Sequence[Scenario], form: Format, jobs: int | None = None
) -> Iterator[tuple[int, Outcome]]:
    """Run scenarios on this host; yields the index and outcome of each when it ends.

    Raises:
        KeyboardInterrupt: after all processes were ended.
    """
    if any(map(has_notebook_class, scenarios)):
        jobs = 1
    jobs = min(jobs or _cores(), len(scenarios))
    groups = _groups(scenarios, jobs)
    if jobs <= 1:
        for group in groups:
            for number, outcome in _run_each(group, form):
                if outcome == "interrupted":
                    raise KeyboardInterrupt
                yield number, outcome
        return
    missing = dict(enumerate(scenarios))
    try:
        for number, outcome in _run_in_processes(groups, form, jobs):
            del missing[number]
            yield number, outcome
    except BrokenProcessPool:
        # A process that is killed takes the others with it. If the runs are repeated one at a time,
        # only the one that was the cause fails, and each has all the memory.
        for number, scenario in missing.items():
            try:
                yield from _run_in_processes([{number: scenario.tree}], form, 1)
            except BrokenProcessPool:
                yield number, PROCESS_DIED


def _run_in_processes(
    groups: Sequence[RunGroup], form: Format, jobs: int
) -> Iterator[tuple[int, Outcome]]:
    """Run groups of scenarios in processes of their own.

    Raises:
        BrokenProcessPool: one of the processes was killed.
    """
    # Spawned, not forked: a fork copies locks that threads of numba and pyarrow hold.
    context = multiprocessing.get_context("spawn")
    pool = ProcessPoolExecutor(jobs, context, _prepare_process)
    try:
        for future in as_completed(pool.submit(_run_all, group, form) for group in groups):
            yield from future.result()
    except BaseException:
        pool.shutdown(wait=False, cancel_futures=True)
        for child in multiprocessing.active_children():
            child.terminate()
        raise
    pool.shutdown()


def run_on_dask(
    scenarios: Sequence[Scenario], form: Format, address: str
) -> Iterator[tuple[int, Outcome]]:
    """Run scenarios on a Dask cluster, whose workers need the same version of meshpacs.

    Yields the index and outcome of each when it ends.

    Raises:
        LocalFault: Dask is not installed, or no scheduler answers at `address`.
    """
    if not scenarios:
        return
    try:
        from distributed import Client
        from distributed import as_completed as completed
    except ImportError:
        raise LocalFault(
            "A Dask cluster needs the package distributed.", 'pip install "meshpacs[dask]"'
        ) from None
    try:
        client = Client(address, timeout=DASK_TIMEOUT_S)
    except (OSError, ValueError) as error:
        raise LocalFault(
            f"No Dask scheduler answers at {address}: {error}.",
            "Start `dask scheduler`, and name its address.",
        ) from error
    with client:
        groups = _groups(scenarios, sum(client.nthreads().values()))
        # With pure=True, Dask would answer from earlier runs of the same scenario.
        futures = {client.submit(_run_all, group, form, pure=False): group for group in groups}
        for future in completed(futures):
            try:
                outcomes = future.result()
            except Exception as error:  # noqa: BLE001 - a worker can raise anything
                outcomes = [(at, f"{type(error).__name__}: {error}") for at in futures[future]]
            yield from outcomes


def _groups(scenarios: Sequence[Scenario], workers: int) -> list[RunGroup]:
    return [
        {at: scenarios[at].tree for at in group} for group in history_groups(scenarios, workers)
    ]


def _run_all(group: RunGroup, form: Format) -> list[tuple[int, Outcome]]:
    """The task of a worker, which cannot return a generator."""
    return list(_run_each(group, form))


def _run_each(group: RunGroup, form: Format) -> Iterator[tuple[int, Outcome]]:
    """Run the scenarios of a group in turn; yields the index and outcome of each."""
    history = CopyHistory() if len(group) > 1 else None
    for number, tree in group.items():
        outcome = _run_one(tree, form, history)
        if isinstance(outcome, str):
            history = CopyHistory()  # the failed run may have left an hour incomplete
        yield number, outcome


def _run_one(tree: dict[str, Any], form: Format, history: CopyHistory | None) -> Outcome:
    """Run one scenario, in whichever process this is called."""
    try:
        finished = run(Scenario.of(tree), history=history, quiet=True)
    except MeshError as error:
        return str(error)
    except Exception as error:  # noqa: BLE001 - a fault of one strategy must not end the sweep
        frames = traceback.extract_tb(error.__traceback__)
        place = [frame for frame in frames if "site-packages" not in frame.filename][-1]
        return (
            f"{type(error).__name__}: {error} ({Path(place.filename).name}, line {place.lineno})."
        )
    return "interrupted" if finished.manifest["interrupted"] else finished.files(form)


def _prepare_process() -> None:
    """Leave Ctrl-C, which reaches all processes of a terminal, to the parent, and end with it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    gc.freeze()  # or the collector would scan all modules again and again, also at the exit


def _exit_with_parent() -> None:
    """End this worker when its parent has ended; a killed parent cannot stop its workers."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def _cores() -> int:
    """Number of cores that this process may use."""
    affinity = getattr(os, "sched_getaffinity", None)
    return len(affinity(0)) if affinity else os.cpu_count() or 1


def _write_index(runs: Grid, run_folders: Sequence[Path], folder: Path) -> None:
    """List the runs in a folder that is empty or has a sweep of the same base scenario.

    Raises:
        LocalFault: the folder has something else, or cannot be written.
    """
    base = replace(runs.base, seed=0)
    index = _read_index(folder)
    if index is not None and index["base"] != base.digest:
        changes = differences(index["text"], base)
        # Otherwise a file or a user's class has changed, or the program has gained keys. The name
        # of a run's folder depends on them, so these runs are repeated.
        if changes:
            raise LocalFault(
                f"{folder} has the runs of another scenario, {index['name']!r}: {changes}.",
                "Name another folder with --out, or remove that one.",
            )
    if index is None and folder.exists() and any(folder.iterdir()):
        raise LocalFault(f"{folder} has files, but no sweep.", "Name another folder with --out.")
    names = {point.scenario.name for point in runs.points}
    index = {
        "name": names.pop() if len(names) == 1 else base.name,
        "base": base.digest,
        "text": base.text,
        "unused_keys": unused_keys(point.scenario for point in runs.points),
        "warnings": runs.warnings,
        "code": runner.program_version(),
        "runs": [
            {
                "folder": run_folder.name,
                "seed": point.scenario.seed,
                "values": dict(point.values),
            }
            for point, run_folder in zip(runs.points, run_folders, strict=True)
        ],
    }
    with writing(folder):
        (folder / RUNS).mkdir(parents=True, exist_ok=True)
        part = folder / (INDEX_FILE + ".part")
        part.write_text(json.dumps(index, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
        part.replace(folder / INDEX_FILE)
        (folder / RESOLVED_FILE).write_text(runs.text, encoding="utf-8")


def _read_index(folder: Path) -> dict[str, Any] | None:
    return read_json(folder / INDEX_FILE, "base", "runs")


def _is_finished(scenario: Scenario, run_folder: Path) -> bool:
    return read_manifest(run_folder) is not None and runner.has_results(scenario, run_folder)


def _other_code(files: dict[str, bytes], digest: str) -> str:
    """The reason why a run was made with other code or inputs than expected; empty if it was not.

    `digest` is the digest that the run's scenario should have.
    """
    manifest = json.loads(files[MANIFEST_FILE])
    if not runner.is_by(manifest, runner.program_version()):
        return "its process has another version of meshpacs; update or restart the older one."
    if manifest["digest"] != digest:
        return "its process has another version of a custom class or a file of the scenario."
    return ""
