"""The command `plan`: availability of priors and use of bandwidth for given clinics."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import click

from meshpacs_sim.cli import options
from meshpacs_sim.cli.options import copy_example, progress_of
from meshpacs_sim.figures.html_page import Table
from meshpacs_sim.lab.scenario import shipped_files
from meshpacs_sim.planning import report, tables
from meshpacs_sim.planning.bandwidth_use import warnings_of
from meshpacs_sim.planning.evaluation import Evaluation, evaluate
from meshpacs_sim.planning.plan import Plan

if TYPE_CHECKING:
    from rich.console import Console


PIPE_COLUMNS = 100
"""Width of the output where there is no terminal."""

COLUMN_GAP = 2


@click.command()
@click.argument("clinics", type=click.Path(path_type=Path, dir_okay=False), metavar="CLINICS.TOML")
@options.out("Also write a page, plan.html, and CSV tables into this folder.")
@click.option("--new", is_flag=True, help="Write an example to CLINICS.TOML.")
@click.option(
    "--thorough",
    is_flag=True,
    help="Simulate all repetitions and variants with the real protocol; takes many times as long.",
)
def plan(clinics: Path, *, out: Path | None, new: bool, thorough: bool) -> None:
    """Compute how often clinics can fetch each other's priors, and the bandwidth that they use.

    CLINICS.TOML has the sites with their opening hours, bandwidths, studies and lookups per day,
    and the number of sites that keep each study.
    """
    if new:
        copy_example(shipped_files("plans")["clinics"], clinics, "plan")
        return
    loaded = Plan.load(clinics)
    with progress_of("steps") as progress:
        evaluation = evaluate(loaded, progress, thorough=thorough)
    _print_evaluation(evaluation)
    if out is not None:
        report.write(evaluation, out)
        click.echo(f"{out / report.PAGE}: the same with plots; CSV tables are in the same folder")


def _print_evaluation(evaluation: Evaluation) -> None:
    from rich.console import Console
    from rich.text import Text

    console = Console(highlight=False)
    if not console.is_terminal:
        console.width = PIPE_COLUMNS
    console.print(Text(evaluation.plan.name, style="bold"))
    _print_list(console, tables.summary(evaluation))
    if warnings := warnings_of(evaluation):
        console.print(Text("\nWarnings", style="bold yellow"))
        _print_list(console, warnings, "yellow")
    for table in (
        tables.availability_table(evaluation),
        tables.variant_table(evaluation),
        *tables.prefetch_tables(evaluation),
        tables.unavailable_table(evaluation),
        *tables.bandwidth_tables(evaluation, evaluation.planned),
    ):
        _print_table(console, table)
    console.print(Text("\nMethod", style="bold"))
    _print_list(console, tables.method(evaluation))


def _print_list(console: "Console", sentences: Sequence[str], style: str = "") -> None:
    from rich.padding import Padding
    from rich.text import Text

    for sentence in sentences:
        console.print(Padding(Text(sentence, style=style), (0, 0, 0, 2), expand=False))


def _print_table(console: "Console", table: Table) -> None:
    """Print a table. `Text` keeps rich from reading names of sites as markup."""
    from rich.box import SIMPLE_HEAD
    from rich.table import Table as RichTable
    from rich.text import Text

    printed = RichTable(
        title=Text(table.caption, style="bold"),
        title_justify="left",
        box=SIMPLE_HEAD,
        show_edge=False,
        padding=(0, 1, 0, 0),
    )
    # rich breaks lines at every kind of space, so there must be none before a unit.
    rows = [[cell.replace(" %", "%") for cell in row] for row in (table.heads, *table.rows)]
    widths = _column_widths(rows, console.width - COLUMN_GAP * len(table.heads))
    for number, (head, width) in enumerate(zip(rows[0], widths, strict=True)):
        justify: Literal["left", "right"] = "right" if number else "left"
        printed.add_column(Text(head), justify=justify, width=width)
    for row in rows[1:]:
        printed.add_row(*map(Text, row))
    console.print()
    console.print(printed)


def _column_widths(rows: Sequence[Sequence[str]], available: int) -> list[int]:
    """The width of each column of a table.

    Each column starts as wide as its longest word, and the columns that lack the most width are
    then widened. Left to itself, rich narrows the widest columns until words break.
    """
    columns = list(zip(*rows, strict=True))
    widths = [max(len(word) for cell in cells for word in [*cell.split(), ""]) for cells in columns]
    wanted = [max(len(line) for cell in cells for line in cell.split("\n")) for cells in columns]
    while sum(widths) < available:
        column = max(range(len(widths)), key=lambda at: wanted[at] - widths[at])
        if wanted[column] <= widths[column]:
            break
        widths[column] += 1
    return widths
