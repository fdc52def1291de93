"""The command `table`."""

from pathlib import Path

import click

from meshpacs_sim.cli import options
from meshpacs_sim.lab.results import SCHEMAS, encoded
from meshpacs_sim.lab.run_folders import read_manifest
from meshpacs_sim.lab.sweeps import FinishedRun, Sweep
from meshpacs_sim.reports.overview import summary_table
from meshpacs_sim.table_files import writing


@click.command()
@options.results
@click.argument(
    "name", type=click.Choice(["summary", *SCHEMAS]), default="summary", metavar="[TABLE]"
)
@options.out(
    "Write this file, as Parquet if its name ends with .parquet. Default: print CSV.", is_file=True
)
def table(results: Path, name: str, out: Path | None) -> None:
    """Write the results of a whole sweep as one table, with a column for each swept key.

    By default it has the measures of the report with their confidence intervals. With a TABLE,
    such as queries or traffic, it has the rows of all runs. RESULTS can also be one run.
    """
    if manifest := read_manifest(results):
        sweep = Sweep(results, manifest["name"], (FinishedRun({}, manifest["seed"], results),))
    else:
        sweep = Sweep.load(results)
    rows = summary_table(sweep) if name == "summary" else sweep.table(name)
    if missing := len(sweep.runs) - len(list(sweep.done())):
        click.echo(f"warning: {missing} of {len(sweep.runs)} runs are not finished", err=True)
    for warning in sweep.warnings:
        click.echo(f"warning: {warning}", err=True)
    if out is None:
        click.echo(encoded(rows, "csv"), nl=False)
        return
    with writing(out):
        out.write_bytes(encoded(rows, "parquet" if out.suffix == ".parquet" else "csv"))
    click.echo(f"{out}: {len(rows):,} rows")
