"""The commands `run` and `sweep`."""

import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from meshpacs.common.errors import LocalFault
from meshpacs_sim.cli import options
from meshpacs_sim.cli.main import INTERRUPTED
from meshpacs_sim.cli.options import duration, progress_of
from meshpacs_sim.cli.overrides import grid_with, scenario_with, set_option
from meshpacs_sim.lab import runner, sweeps
from meshpacs_sim.lab.grid import Grid, Overrides
from meshpacs_sim.lab.results import Format
from meshpacs_sim.lab.run_folders import RESOLVED_FILE, write_files
from meshpacs_sim.lab.sweeps import Sweep
from meshpacs_sim.reports.overview import aligned, hit_rate_cells, overview_lines
from meshpacs_sim.reports.result_groups import GROUPS, ResultFolder
from meshpacs_sim.reports.summaries import summary_of
from meshpacs_sim.statistics.intervals import Estimate
from meshpacs_sim.statistics.replications import Precision, Verdict
from meshpacs_sim.workload.models import Workload

HIT_RATES = ("found_rare", "found_popular")
"""The measures that exist only with `[copies]` and the workload `steady`."""

MEASURES = (
    "retrievable",
    "discovered",
    *HIT_RATES,
    "messages",
    "bytes",
    "latency_ms",
    "reached",
    "clinic_sent",
    "last_complete_s",
)
"""Measures whose precision can decide the number of seeds."""


@click.command()
@options.scenario_file
@set_option()
@options.out("Folder of the results. Default: results/ and the name; with --set also a digest.")
@options.form
@click.option("--seed", type=click.IntRange(0, (1 << 63) - 1), help="Use this seed.")
@click.option("--anew", is_flag=True, help="Replace the folder's results; other files stay.")
def run(
    scenario: Path,
    overrides: Overrides,
    out: Path | None,
    form: Format,
    seed: int | None,
    *,
    anew: bool,
) -> int:
    """Run a scenario once; write its tables and a manifest into a folder.

    The table [sweep] of the file is ignored. After Ctrl-C the results until then are written.
    """
    if seed is not None and "seed" in overrides:
        raise click.UsageError("--seed and --set seed both choose the seed; use only one.")
    wanted = scenario_with(scenario, overrides)
    if seed is not None:
        wanted = wanted.vary({"seed": seed})
    name = f"{scenario.stem}-{wanted.digest[:8]}" if overrides else scenario.stem
    folder = out or Path("results") / name
    if runner.has_results(wanted, folder, anew=anew):
        _print_run(runner.load(folder))
        click.echo(f"{folder} already has the results; --anew runs it again")
        return 0
    noun = "days" if wanted.copies.days else "leaves" if wanted.viewers.count else "queries"
    with progress_of(noun) as progress:
        finished = runner.run(wanted, progress=progress, quiet=True)
    files = finished.files(form)
    others = write_files(files, folder)
    _print_run(finished)
    click.echo(f"{folder}: {', '.join(sorted(files))} ({duration(finished.manifest['took_s'])})")
    if others:
        click.echo(f"kept, and older than these results: {', '.join(others)}")
    return INTERRUPTED if finished.manifest["interrupted"] else 0


def _print_run(finished: runner.Run) -> None:
    """Print the main results of a run, and its hit rates for rare and popular studies."""
    for line in runner.summary(finished):
        click.echo(line)
    if len(finished.results.queries):
        (group,) = ResultFolder.of([(finished, {})]).groups
        if group.model_warning:
            click.echo(f"warning: {group.model_warning}")
        cells = hit_rate_cells(summary_of(group))
        if cells and "found" not in cells:
            rates = ", ".join(f"{head} {cell}" for head, cell in cells.items())
            click.echo(f"{rates} ({100 * finished.scenario.measure.confidence:g}% intervals)")


@click.command()
@options.scenario_file
@set_option(lists=True)
@options.out("Folder of the results. Default: results/ and the name, with -sweep.")
@options.form
@click.option(
    "--jobs", type=click.IntRange(1, 1024), help="Number of processes. Default: one for each core."
)
@click.option("--dask", default="", metavar="ADDRESS", help="Run on the cluster of this scheduler.")
@click.option(
    "--until",
    type=click.FloatRange(0, 1, min_open=True),
    help="Add seeds until the interval of --of is at most ± this share of the value: 0.05.",
)
@click.option(
    "--within",
    type=click.FloatRange(0, min_open=True),
    help="The same in the unit of the measure: 0.01 is ±1 percentage point of a share.",
)
@click.option(
    "--of",
    type=click.Choice(MEASURES),
    default="retrievable",
    show_default=True,
    help="Measure for --until and --within.",
)
@click.option(
    "--most",
    type=click.IntRange(10, 10_000),
    default=100,
    show_default=True,
    help="Maximum number of seeds for --until and --within.",
)
def sweep(
    scenario: Path,
    overrides: Overrides,
    out: Path | None,
    until: float | None,
    within: float | None,
    of: str,
    most: int,
    **how: Any,
) -> int:
    """Run a scenario with all values and seeds of its table [sweep] and of --set.

    It prints the hit rates, messages and bytes of each point, and draws the main plots.

    Each run is written when it ends. After Ctrl-C repeat the command to continue. Runs of the
    same scenario and program version that the folder has are not repeated. With [copies], it also
    compares the replication policies.

    With --until or --within, every point is run with 10 seeds, then with half as many more each
    time, up to --most. The seeds of the file are ignored.
    """
    folder = out or Path("results") / f"{scenario.stem}-sweep"
    grid = grid_with(scenario, overrides)
    for warning in grid.warnings:  # before the runs, which may take hours
        click.echo(f"warning: {warning}")
    try:
        with progress_of("runs") as progress:
            if until is None and within is None:
                finished = sweeps.run_grid(grid, out=folder, progress=progress, **how)
                summary = f"{len(finished.runs)} runs"
            else:
                confidence = grid.typical.measure.confidence
                precision = Precision(until or 0.0, within or 0.0, most=most, confidence=confidence)
                result = sweep_until(grid, of, precision, out=folder, progress=progress, **how)
                summary = f"{result.seeds} seeds of each point, {result.verdict.value}"
    except KeyboardInterrupt:
        count = len(list(Sweep.load(folder).done()))
        click.echo(
            f"interrupted; runs in {folder}: {count}; repeat the command to continue", err=True
        )
        return INTERRUPTED
    for warning in Sweep.load(folder).warnings:
        if warning not in grid.warnings:
            click.echo(f"warning: {warning}")
    answer = []
    if len({repr(point.values) for point in grid.points}) <= GROUPS:
        answer = _print_sweep(folder)
    else:
        click.echo(f"too many points to print; see `meshpacs-sim table {folder}`")
    click.echo(f"{folder / RESOLVED_FILE}: the scenario as it ran")
    click.echo("\n".join([f"{folder}: {summary}", *answer]))
    return 0


def _print_sweep(folder: Path) -> list[str]:
    """Print a row for each point and the differences between policies, and draw the main plots.

    Returns the lines on the cheapest settings, with which the output ends.
    """
    # Imported here, because `run` does not need matplotlib.
    from meshpacs_sim.reports.hit_rates import cheapest_lines
    from meshpacs_sim.reports.policy_comparisons import policy_differences
    from meshpacs_sim.reports.result_plots import main_plots

    summaries = [summary_of(group) for group in ResultFolder.load(folder).groups]
    lines = overview_lines(summaries, shutil.get_terminal_size().columns)
    if table := policy_differences(summaries):
        lines += ["", f"{table.caption}:", *aligned([table.heads, *table.rows])]
    click.echo("\n".join(lines) + "\n")
    for line in main_plots(summaries, folder / "pictures"):
        click.echo(line)
    return [*cheapest_lines(summaries)]


@dataclass(frozen=True, slots=True)
class PrecisionResult:
    """The result of `sweep_until`."""

    seeds: int
    """Number of seeds that every point was run with."""
    verdict: Verdict
    """`PRECISE`: all intervals are narrow enough. `LIMIT`: the seed limit was reached first."""
    estimates: Mapping[str, Estimate | None]
    """The estimate of the measure at each point; None where no run has a value."""


def sweep_until(
    grid: Grid, measure: str, precision: Precision, *, out: Path, **how: Any
) -> PrecisionResult:
    """Run all points with more and more seeds, until the measure is precise enough at each.

    All points get the same seeds, counted from the scenario's own, so that they can be compared in
    pairs. `how` are further arguments of `sweeps.sweep`.

    Raises:
        LocalFault: as `sweeps.sweep`, or a point has no rare and popular studies to measure.
    """
    if measure in HIT_RATES and not all(
        point.scenario.copies.days and isinstance(point.scenario.workload, Workload)
        for point in grid.points
    ):
        raise LocalFault(
            f"--of {measure} needs copies.days and the workload steady at every point.",
            "Use --of retrievable; with --set 'content.copies=[1]' all studies are rare.",
        )
    seeds = 0
    while True:
        seeds = precision.next_look(seeds)
        sweeps.run_grid(grid.with_seeds(seeds), out=out, **how)
        summaries = [summary_of(group) for group in ResultFolder.load(out).groups]
        estimates = {summary.group.name: summary.estimate(measure) for summary in summaries}
        verdicts = {precision.after(seeds, estimate) for estimate in estimates.values()}
        if Verdict.MORE not in verdicts:
            verdict = Verdict.LIMIT if Verdict.LIMIT in verdicts else Verdict.PRECISE
            return PrecisionResult(seeds, verdict, estimates)
