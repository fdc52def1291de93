"""Runs one scenario, and stores and loads its results.

A folder of results has the tables of `results.py`, the scenario with all its defaults, and a
manifest: which program made them, where and when.
"""

import hashlib
import json
import logging
import os
import platform
import subprocess
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from statistics import fmean
from typing import Any

import meshpacs
from meshpacs.common.errors import LocalFault
from meshpacs.mesh.replication.policy import Policy
from meshpacs_sim.lab import results
from meshpacs_sim.lab.copy_history import CopyHistory
from meshpacs_sim.lab.engine_run import EngineRun, ProtocolRun
from meshpacs_sim.lab.kernel_run import KernelRun
from meshpacs_sim.lab.observations import Observations
from meshpacs_sim.lab.own_code import misspelt_methods, naming_own_lines
from meshpacs_sim.lab.own_measures import PREFIX, label_of
from meshpacs_sim.lab.query_drawing import MAX_DRAWN_NODES
from meshpacs_sim.lab.results import Format, Recording, Results
from meshpacs_sim.lab.run_folders import (
    MANIFEST_FILE,
    SCENARIO_FILE,
    checked_files,
    checksum,
    damaged_files,
    is_half_written,
    read_manifest,
)
from meshpacs_sim.lab.run_inputs import RunInputs
from meshpacs_sim.lab.scenario import Scenario, read_toml
from meshpacs_sim.lab.stored_scenarios import differences
from meshpacs_sim.lab.unused_keys import unused_keys
from meshpacs_sim.lab.viewers_run import ViewersRun, viewers_summary
from meshpacs_sim.statistics.replications import quantile_over
from meshpacs_sim.strategies.protocol import SearchProtocol
from meshpacs_sim.units import Progress

PACKAGES = ("numpy", "numba", "scipy", "pyarrow", "msgpack", "msgspec")
"""Packages whose version can affect results."""

GIT_TIMEOUT_S = 5


@dataclass(frozen=True, eq=False)
class Run:
    """A finished or interrupted run."""

    scenario: Scenario
    results: Results
    manifest: dict[str, Any]

    def files(self, form: Format = "parquet") -> dict[str, bytes]:
        """The content of all its files, by name."""
        tables = self.results.files(form)
        files = tables | {SCENARIO_FILE: self.scenario.text.encode()}
        checksums = {name: checksum(content) for name, content in files.items()}
        listed = self.manifest | {"tables": list(tables), "checksums": checksums}
        manifest = json.dumps(listed, indent=2, ensure_ascii=False) + "\n"
        return files | {MANIFEST_FILE: manifest.encode()}


def log_warnings(warnings: Iterable[str]) -> None:
    """Show warnings to the user of a script or notebook, by default on standard error."""
    for warning in warnings:
        logging.getLogger("meshpacs_sim").warning(warning)


def run(
    scenario: Scenario,
    *,
    progress: Progress = lambda *_: None,
    history: CopyHistory | None = None,
    quiet: bool = False,
) -> Run:
    """Run one scenario in this process.

    `progress` counts queries, the days with `[copies]`, or the chunks that `[viewers]` have.
    `history` is for sweeps, which pass the same one to all runs of one of their `history_groups`.
    Warnings are kept in the manifest, and also logged unless `quiet` is set.

    An interrupt (Ctrl-C) ends the run early. The results then have the queries answered until then,
    and the manifest says `interrupted`.

    Raises:
        LocalFault: the scenario cannot be run.
    """
    scenario = Scenario.of(scenario.tree)  # checks scenarios made in Python like those from files
    # Read the inputs before the user can edit them.
    digest = scenario.digest
    files = scenario.inputs
    started = datetime.now(UTC)
    clock = time.monotonic()
    inputs = RunInputs(scenario, progress, history)
    interrupted = False
    engine = ProtocolRun if isinstance(scenario.search, SearchProtocol) else EngineRun
    searches = engine if scenario.fidelity == "engine" else KernelRun
    drawn = -1 if scenario.viewers.count else scenario.measure.drawn_query
    with naming_own_lines(scenario):
        if drawn >= 0 and inputs.size > MAX_DRAWN_NODES:
            raise LocalFault(
                f"The mesh has {inputs.size:,} nodes; at most {MAX_DRAWN_NODES} can be drawn.",
                "Use a smaller mesh, or remove measure.drawn_query.",
            )
        recording = Recording(inputs.copies, inputs.content_numbers)
        simulation = (ViewersRun if scenario.viewers.count else searches)(inputs, recording)
        try:
            simulation.run(inputs.note_queries)
        except KeyboardInterrupt:
            interrupted = True
        simulation.close()
    if recording.drawing:
        recording.drawing.places = inputs.places
    warnings = inputs.warnings(int(recording.totals["simulated_us"]))
    if recording.trace:
        warnings += recording.trace.warnings()
    if drawn >= 0 and not recording.drawing:
        warnings.append(f"The run ended before query {drawn}: lower measure.drawn_query.")
    warnings += misspelt_methods(scenario)
    place = getattr(type(scenario.copies.policy), "place_copy", Policy.place_copy)
    if recording.totals.get("copies_made") == 0 and place is not Policy.place_copy:
        warnings.append(f"No copy was made. Does {place.__qualname__}() return a candidate?")
    if scenario.inputs != files:
        warnings.append("A file of the scenario changed during the run: run it again with --anew.")
    if not quiet:
        log_warnings([*unused_keys([scenario]), *warnings])
    manifest = {
        "name": scenario.name,
        "digest": digest,
        "seed": scenario.seed,
        "code": program_version(),
        "queries": len(recording.rows),
        "interrupted": interrupted,
        "warnings": warnings,
        "unused_keys": unused_keys([scenario]),
        "started": started.isoformat(timespec="seconds"),
        "took_s": round(time.monotonic() - clock, 3),
        "machine": {
            "system": platform.platform(),
            "processor": platform.processor() or platform.machine(),
            "cores": os.cpu_count() or 1,
            "python": platform.python_version(),
            "packages": {name: _package_version(name) for name in PACKAGES},
        },
        "inputs": files,
        "scenario": scenario.text,
    }
    return Run(scenario, _with_file_nodes(recording.results(), inputs), manifest)


def _with_file_nodes(tables: Results, inputs: RunInputs) -> Results:
    """Put a graph file's nodes into the results: in place of the indexes, or beside them."""
    if inputs.file_nodes:
        return inputs.file_nodes.results(tables)
    if numbers := inputs.numbers_in_file:
        return replace(tables, loads=tables.loads.append_column(results.FILE_NODE, [numbers]))
    return tables


def _source_digest() -> str:
    digest = hashlib.sha256()
    for package in (Path(meshpacs.__file__).parent, Path(__file__).parents[1]):
        for file in sorted(package.rglob("[!.]*.py")):
            digest.update(hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()


_SOURCE = _source_digest()
"""The digest of the source code, computed at import time.

A process keeps running the old code after an update.
"""


def program_version() -> dict[str, str]:
    """Version, commit and digest of the source code of this program."""
    commit = commit_of(Path(__file__).parents[3])
    return {"version": meshpacs.__version__, "git": commit, "source": _SOURCE}


def is_by(manifest: Mapping[str, Any], program: Mapping[str, str]) -> bool:
    """Whether a run was made by the given `program_version`: the same version and source digest.

    The commit is not compared, so the run may come from any clone.
    """
    return all(manifest["code"].get(key) == program[key] for key in ("version", "source"))


@cache
def commit_of(clone: Path) -> str:
    """The commit of a clone of meshpacs, with a + if files have changed; empty for other folders.

    An installed package can lie inside another project's repository, whose commits do not matter.
    """
    if not (clone / "sim" / "meshpacs_sim").is_dir() or not (clone / ".git").exists():
        return ""
    command = ["git", "-C", str(clone), "describe", "--always", "--abbrev=40", "--dirty=+"]
    command.append("--exclude=*")  # otherwise a release's tag would replace the commit
    try:
        done = subprocess.run(  # noqa: S603 - git from the PATH, with fixed arguments
            command, capture_output=True, text=True, timeout=GIT_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout.strip() if done.returncode == 0 else ""


@cache
def _package_version(package: str) -> str:
    try:
        return version(package)
    except PackageNotFoundError:
        return "not installed"


def summary(finished: Run) -> list[str]:
    """The main results in a few lines; `meshpacs-sim report` gives them with intervals."""
    count = len(finished.results.queries)
    warnings = *unused_keys([finished.scenario]), *finished.manifest.get("warnings", ())
    limits = [f"warning: {warning}" for warning in warnings]
    if finished.scenario.viewers.count:
        return [*limits, *viewers_summary(finished.scenario.viewers, finished.results.totals)]
    if finished.manifest["interrupted"]:
        wanted = finished.scenario.measure.queries
        limits.insert(0, f"interrupted: {count:,} of {wanted:,} queries were sent")
    if not count:
        return [*limits, *_lists_summary(finished), "no query was sent"]
    observed = Observations(finished.scenario, finished.results)
    return [
        *limits,
        *_copies_summary(finished),
        *_queries_summary(observed),
        *_lists_summary(finished),
        *_own_summary(observed),
    ]


def _queries_summary(observed: Observations) -> list[str]:
    """The success and the cost of the queries after the warm-up, as the reports count them."""
    table = observed.results.queries
    counted = table.filter(observed.counted)
    count = len(counted)
    if not count:
        return ["all queries were part of the warm-up: lower measure.warm_up_queries"]
    found = int(observed.share("retrievable").sum())
    lines = [f"{found} of {count} queries found a copy ({found / count:.1%})"]
    if warm_up := len(table) - count:
        lines[0] += f", after a warm-up of {warm_up}"
    if only_offline := int(observed.share("discovered").sum()) - found:
        lines.append(f"{only_offline} of the others discovered only holders that were offline")
    if "local" in table.column_names:  # results from before 0.6.0 lack it
        retrievable = counted.filter(counted["local"])["retrievable"].to_pylist()
        if only_local := retrievable.count(False):
            lines.append(f"for {only_local} of the others, the asking node had a copy itself")
    if observed.asked.any():
        messages, size, reached = (
            observed.cost(name).mean() for name in ("messages", "bytes", "reached")
        )
        digits = 0 if messages >= 100 else 1
        lines.append(
            f"on average {messages:,.{digits}f} messages, {size / 1000:,.0f} kB, "
            f"{reached:,.0f} nodes reached"
        )
    if median := quantile_over([observed.found("latency_us")], 0.5):
        lines.append(f"median time until a copy was found: {median.value / 1e6:.3f} s")
    failed = Counter(counted["ended"].to_pylist())
    del failed["answered"]
    if failed:
        numbers = ", ".join(f"{number} {reason}" for reason, number in sorted(failed.items()))
        lines.append(f"queries without an answer: {numbers}")
    return lines


def _lists_summary(finished: Run) -> list[str]:
    """The number and the cost of the refreshes of `[lists]`."""
    totals = {row["what"]: row["value"] for row in finished.results.totals.to_pylist()}
    refreshes = totals.get("refreshes")
    if not refreshes:
        return []
    messages = finished.results.messages.to_pylist()
    size = sum(row["bytes"] for row in messages if row["purpose"] == "lists")
    return [f"open lists: {refreshes:,.0f} refreshes, on average {size / refreshes / 1000:,.1f} kB"]


def _own_summary(observed: Observations) -> list[str]:
    """The measures that a user-defined protocol has recorded."""
    own = [name for name in observed.results.queries.column_names if name.startswith(PREFIX)]
    values = {name: fmean(counts) for name in own if len(counts := observed.cost(name))}
    values |= observed.totals
    return [f"{label_of(key)} = {values[key]:,.6g}" for key in values if key.startswith(PREFIX)]


def _copies_summary(finished: Run) -> list[str]:
    """The results of the simulated days of `[copies]`."""
    if not finished.scenario.copies.days:
        return []
    table = finished.results.totals.to_pydict()
    totals = dict(zip(table["what"], table["value"], strict=True))
    served = (
        f"{totals[f'served_{kind}'] / max(1, totals[f'requests_{kind}']):.3%} {text}"
        for kind, text in (
            ("all", "of all requests"),
            ("rare", "for rare studies of other clinics"),
            ("popular", "for popular ones"),
            ("latest", "for the patient's latest prior"),
        )
        if totals.get(f"requests_{kind}")
    )
    requests = f"a copy was online for {', '.join(served)}"
    needed = totals["copies_made"] - totals["copies_needless"]
    lost = totals["studies_lost"]
    lost_early = totals["studies_lost_before_copy"]
    fullest = totals["fullest"] * finished.scenario.mesh.size / max(1, totals["copies_held"])
    text = f"""\
{finished.scenario.copies.days} days and the searches: {totals["studies"]:,.0f} studies
{requests if totals["requests_all"] else "no study was requested"}
{totals["disks_lost"]:.0f} disks were lost, with {lost:,.0f} copied studies and {lost_early:,.0f} \
without a copy
{totals["copies_made"]:,.0f} copies were made, {needed:,.0f} of them were needed
{totals["copies_held"] / max(1, totals["studies"]):.2f} clinics hold a study; the \
fullest clinic holds {fullest:.2f} times the mean"""
    if moved := totals.get("copies_moved"):
        text += f"\n{moved:,.0f} moves, at most {totals['most_moves']:.0f} of a study between uses"
    if searches := totals.get("searches"):
        warned, covered = (
            totals[f"searches_{outcome}"] / searches for outcome in ("warned", "covered")
        )
        text += (
            f"\n{warned + covered:.1%} of searches met an absent clinic, and {warned:.1%} warned"
        )
    return text.splitlines()


def has_results(scenario: Scenario, folder: Path, *, anew: bool = False) -> bool:
    """Whether a folder has the complete results of this scenario by this version of the program.

    With `anew` it returns False, and results of another scenario may be replaced.

    Raises:
        LocalFault: the folder has other files, or results of another scenario.
    """
    if not folder.exists() or not any(folder.iterdir()):
        return False
    manifest = read_manifest(folder)
    if manifest is None:
        if is_half_written(folder):
            return False
        raise LocalFault(
            f"{folder} has files, but no manifest of results.", "Name another folder with --out."
        )
    if anew:
        return False
    is_current = is_by(manifest, program_version())
    if manifest.get("digest") != scenario.digest:
        changes = differences(str(manifest.get("scenario")), scenario)
        if not (changes or is_current or manifest.get("inputs") != scenario.inputs):
            return False  # the program has gained keys since
        raise LocalFault(
            f"{folder} has the results of another scenario, {manifest.get('name')!r}: "
            f"{changes or 'a file or a custom class that it names has changed'}.",
            "Name another folder with --out, or remove that one; `run --anew` replaces it.",
        )
    return is_current and not manifest.get("interrupted") and not damaged_files(folder)


def load(folder: Path | str) -> Run:
    """Load a run from its folder.

    Raises:
        LocalFault: the folder has no results.
        Damaged: a table cannot be read.
    """
    folder = Path(folder)
    manifest = read_manifest(folder)
    if manifest is None:
        raise LocalFault(f"{folder} holds no results.", "Name a folder that a run has written.")
    tables = results.read(folder, checked_files(folder))
    manifest.pop("checksums", None)
    manifest.pop("tables", None)
    tree, text = read_toml(folder / SCENARIO_FILE)
    return Run(Scenario.of(tree, str(folder / SCENARIO_FILE), text), tables, manifest)
