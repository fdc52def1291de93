"""The commands that write pages and plots: report, plot, reproduce."""

import time
from pathlib import Path

import click

from meshpacs_sim.cli import options
from meshpacs_sim.cli.options import duration
from meshpacs_sim.reports import report as result_reports
from meshpacs_sim.reports import result_plots
from meshpacs_sim.reproductions import reproduction as reproductions
from meshpacs_sim.reproductions.reproduction import NAMES, reproduced
from meshpacs_sim.table_files import writing


@click.command()
@options.results
@options.out("File of the page. Default: report.html in the folder of the results.", is_file=True)
@click.option(
    "--no-manifest",
    is_flag=True,
    help="Omit time and host, so that the same scenario gives the same page everywhere.",
)
def report(results: Path, out: Path | None, no_manifest: bool) -> None:
    """Write one HTML page about a run or a sweep.

    It has the result, plots, warnings, tables, scenario and manifest, and needs neither network
    nor other files.
    """
    file = out or results / "report.html"
    result_reports.report(results, file, manifest=not no_manifest)
    click.echo(file)


@click.command()
@options.results
@options.out("Folder of the plots. Default: pictures/ in the folder of the results.")
@click.option(
    "--format",
    "form",
    type=click.Choice(["svg", "png", "pdf"]),
    default="svg",
    show_default=True,
    help="Format of the plots.",
)
@click.option("--only", multiple=True, metavar="NAME", help="Draw this plot; can be repeated.")
def plot(results: Path, out: Path | None, form: result_plots.Form, only: tuple[str, ...]) -> None:
    """Plot the results of a run or a sweep, one file for each plot.

    Hit rate against messages, success by number of copies, measures over a number that was swept,
    the overlay, latency, hops, load, and availability over time.
    """
    files = result_plots.plot(results, out or results / "pictures", form, only)
    for file in files:
        click.echo(file)
    if not files:
        click.echo(f"{results} has nothing that could be drawn", err=True)


@click.command(epilog=f"Names: {', '.join(NAMES)}.")
@click.argument("names", nargs=-1, type=click.Choice(NAMES), metavar="[NAME]…")
@options.out("Folder of the page, the table and the plots.", default=Path("reproductions"))
def reproduce(names: tuple[str, ...], out: Path) -> int:
    """Recompute published and analytic results: all, or those named.

    All of them take some minutes. The exit code is 1 if a value differs from the published one.
    """
    finished = []
    chosen = [name for name in NAMES if name in names] or list(NAMES)
    for number, name in enumerate(chosen, 1):
        started = time.monotonic()
        result = reproduced(name)
        finished.append((name, result))
        verdict = reproductions.verdict(result.findings)
        took = duration(time.monotonic() - started)
        click.echo(f"[{number}/{len(chosen)}] {result.published.title}: {verdict} ({took})")
        for finding in result.findings:
            if finding.passed is False:
                click.echo(f"  {finding.what}: {finding.ours.value:g}, not {finding.expected:g}")
            elif finding.printed or finding.passed is None:
                click.echo(f"  {finding.what}: {finding.ours.value:.4g} ({finding.rule})")
    click.echo(
        reproductions.verdict([finding for _, result in finished for finding in result.findings])
    )
    with writing(out):
        out.mkdir(parents=True, exist_ok=True)
        (out / "reproductions.html").write_bytes(reproductions.html_of(finished))
        (out / "reproductions.csv").write_bytes(reproductions.csv_of(finished))
        for _, result in finished:
            for picture in result.pictures:
                (out / f"{picture.name}.svg").write_bytes(picture.svg())
    click.echo(out / "reproductions.html")
    return 0 if all(result.passed for _, result in finished) else 1
