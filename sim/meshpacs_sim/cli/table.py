"""The command `table`."""

from itertools import groupby
from math import isfinite
from pathlib import Path
from typing import Any

import click
import pyarrow as pa

from meshpacs.common.errors import LocalFault
from meshpacs_sim.cli import options
from meshpacs_sim.lab.results import SCHEMAS, encoded
from meshpacs_sim.lab.run_folders import read_manifest
from meshpacs_sim.lab.sweeps import FinishedRun, Sweep, joined
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.summaries import summary_of
from meshpacs_sim.table_files import writing

SUMMARY = pa.schema(
    [
        ("seeds", pa.int32()),
        ("measure", pa.string()),
        ("value", pa.float64()),
        ("low", pa.float64()),
        ("high", pa.float64()),
        ("meaning", pa.string()),
    ]
)
"""One row for each point of a sweep and measure, with its confidence interval."""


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


def summary_table(sweep: Sweep) -> Any:
    """All measures of each point; a bound that is unknown is null.

    Raises:
        LocalFault: no run is finished.
    """
    labels, tables = [], []
    for values, runs in groupby(sweep.done(), lambda each: each.values):
        (group,) = ResultFolder.of([(each.load(), values) for each in runs]).groups
        rows = [
            (len(group.runs), each.key, *map(_known, (it.value, it.low, it.high)), each.label)
            for each in summary_of(group).findings.values()
            if (it := each.estimate) is not None
        ]
        labels.append(values)
        tables.append(pa.table(list(zip(*rows, strict=True)), schema=SUMMARY))
    if not tables:
        raise LocalFault(f"{sweep.folder} has no finished run.", "Run the sweep again.")
    return joined(labels, tables)


def _known(bound: float) -> float | None:
    return bound if isfinite(bound) else None
