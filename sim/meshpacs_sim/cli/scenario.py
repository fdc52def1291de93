"""The commands about scenario files, which run no simulation: new, describe, keys, graph, churn."""

import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from meshpacs.common.errors import LocalFault
from meshpacs_sim.churn.models import HOUR
from meshpacs_sim.churn.schedule import Schedule, schedule, write_record
from meshpacs_sim.cli import options
from meshpacs_sim.cli.overrides import SEEDS, grid_with, scenario_with, set_option
from meshpacs_sim.graphs.edge_lists import write_edge_list
from meshpacs_sim.graphs.metrics import GraphMetrics, traits_of
from meshpacs_sim.lab.description import UNSET, WIDTH, described, tables
from meshpacs_sim.lab.grid import Overrides
from meshpacs_sim.lab.run_inputs import RunInputs
from meshpacs_sim.lab.scenario import Scenario, shipped_files
from meshpacs_sim.lab.unused_keys import unused_keys
from meshpacs_sim.table_files import writing


@click.command()
@click.argument("file", required=False, type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--from", "name", default="first-look", show_default=True, help="Name of the scenario to copy."
)
def new(file: Path | None, name: str) -> None:
    """Copy a scenario to FILE; without FILE, list the scenarios that come with meshpacs-sim."""
    scenarios = shipped_files("scenarios")
    if file is None:
        for scenario_name, path in scenarios.items():
            about = " ".join(Scenario.load(path).about.split())
            click.echo(scenario_name)
            click.echo(_indented(about.partition(". ")[0].rstrip(".") + ".", 4))
        return
    if name not in scenarios:
        raise LocalFault(f"There is no scenario {name}.", f"There are {', '.join(scenarios)}.")
    options.copy_example(scenarios[name], file, "describe")


@click.command()
@options.scenario_file
@set_option(lists=True)
@click.option("--toml", is_flag=True, help="Print all keys with their values instead.")
def describe(scenario: Path, overrides: Overrides, *, toml: bool) -> None:
    """Describe a scenario in words."""
    grid = grid_with(scenario, overrides)
    if not toml:
        click.echo(described(grid), nl=False)
    elif SEEDS in overrides or any(len(values) > 1 for values in overrides.values()):
        click.echo(grid.text, nl=False)
    else:
        click.echo(scenario_with(scenario, overrides).text, nl=False)
    for warning in (*grid.warnings, *unused_keys(point.scenario for point in grid.points)):
        click.echo(f"warning: {warning}", err=True)


@click.command()
@click.argument("table", required=False, default="")
def keys(table: str) -> None:
    """List all keys of scenario files, or those of one TABLE, such as mesh or search."""
    found = [section for section in tables() if section.table.startswith(table)]
    if not found:
        names = dict.fromkeys(
            section.table.partition(",")[0] for section in tables() if section.table
        )
        raise click.UsageError(f"there is no table {table}; there are {', '.join(names)}")
    for section in found:
        click.echo(f"[{section.table}]" if section.table else "Top of the file")
        click.echo(textwrap.fill(section.about, WIDTH))
        for key in section.keys:
            default = "" if key.default in ("", UNSET) else f" = {key.default}"
            click.echo(f"  {key.name}{default}    {key.kind.replace('`', '')}")
            if key.means:
                click.echo(_indented(key.means.replace("`", ""), 6))
        click.echo()


def _indented(text: str, columns: int) -> str:
    return textwrap.indent(textwrap.fill(text, WIDTH - columns), " " * columns)


@click.command()
@options.scenario_file
@set_option()
@click.option("--degrees", is_flag=True, help="Print the number of nodes by degree as CSV instead.")
@click.option(
    "--edges",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Also write the edge list to this file, which the topology snap can read.",
)
def graph(scenario: Path, overrides: Overrides, *, degrees: bool, edges: Path | None) -> None:
    """Print degrees, components, path lengths and clustering of a scenario's mesh.

    Values of [sweep] are ignored. A million nodes take about ten seconds.
    """
    inputs = RunInputs(scenario_with(scenario, overrides))
    _warn_of_files(inputs)
    if edges is not None:
        with writing(edges, "Name another file."):
            write_edge_list(edges, inputs.overlay, inputs.node_names, inputs.latencies_us)
    traits = traits_of(inputs.overlay, inputs.seed("traits"))
    if degrees:
        click.echo("degree,nodes")
        for degree, nodes in traits.degree_counts:
            click.echo(f"{degree},{nodes}")
        return
    click.echo(traits.name)
    for name, value in _graph_rows(traits):
        click.echo(f"  {name:<14}{value}")


def _warn_of_files(inputs: RunInputs) -> None:
    for warning in inputs.file_warnings():
        click.echo(f"warning: {warning}", err=True)


def _graph_rows(traits: GraphMetrics) -> Iterator[tuple[str, str]]:
    degrees = f"{traits.degree_min:,} to {traits.degree_max:,}, mean {traits.degree_mean:.4g}"
    assortativity = "none, as all degrees are equal"
    if traits.assortativity is not None:
        assortativity = f"{traits.assortativity:.4f}"
    components = f"{traits.pieces:,}"
    if traits.pieces > 1:
        components += f", the largest with {traits.largest_share:.2%} of the nodes"
    mean_path = f"{traits.path_mean:.4g}"
    diameter = f"{traits.diameter:,} hops"
    if traits.paths_exact:
        mean_path += " hops, from all nodes"
    else:
        mean_path += f" ± {traits.path_error:.2g} hops, from {traits.path_origins} random nodes"
        diameter += " or more"
    clustering = f"{traits.clustering:.4g}, transitivity {traits.transitivity:.4g}"
    if not traits.clustering_exact:
        clustering += ", from random pairs of neighbours"
    yield "nodes", f"{traits.nodes:,}"
    yield "edges", f"{traits.edges:,}"
    yield "degrees", f"{degrees}, median {traits.degree_median:,}, Gini {traits.degree_gini:.3f}"
    yield "assortativity", assortativity
    yield "components", components
    yield "mean path", mean_path
    yield "diameter", diameter
    yield "clustering", clustering


@click.command()
@options.scenario_file
@set_option()
@click.option(
    "--hours",
    type=click.IntRange(1, 87_600),
    default=168,
    show_default=True,
    help="Simulated time from the beginning of the run.",
)
@click.option(
    "--record",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Also write the online times to this CSV file, which a scenario can use as churn.file.",
)
def churn(scenario: Path, overrides: Overrides, *, hours: int, record: Path | None) -> None:
    """Print how long the nodes of a scenario are online.

    Values of [sweep] are ignored.
    """
    inputs = RunInputs(scenario_with(scenario, overrides))
    if inputs.churn is None:
        click.echo("All nodes are always online.")
        return
    _warn_of_files(inputs)
    seed = inputs.seed("world")
    schedules = [schedule(inputs.churn, seed, node, hours * HOUR) for node in range(inputs.size)]
    for name, value in _churn_rows(schedules):
        click.echo(f"  {name:<14}{value}" if value else name)
    if record is not None:
        with writing(record, "Name another file."):
            write_record(record, schedules, inputs.node_names)


def _churn_rows(schedules: Sequence[Schedule]) -> Iterator[tuple[str, str]]:
    shares = sorted(timeline.availability for timeline in schedules)
    least, median, most = (float(shares[at]) for at in (0, (len(shares) - 1) // 2, -1))
    hourly = [
        sum(timeline.up_at(moment) for timeline in schedules)
        for moment in range(0, schedules[0].horizon_us, HOUR)
    ]
    sessions = [span.down_us - span.up_us for timeline in schedules for span in timeline.spans]
    mean_hours = sum(sessions) / max(1, len(sessions)) / HOUR
    yield f"{len(schedules):,} nodes over {len(hourly):,} hours", ""
    yield "online", f"{float(sum(shares) / len(schedules)):.2%} of the time"
    yield "by node", f"{least:.2%} to {most:.2%}, median {median:.2%}"
    yield "nodes online", f"{min(hourly):,} to {max(hourly):,}, {hourly[0]:,} at the beginning"
    yield "sessions", f"{len(sessions):,}, mean {mean_hours:.4g} hours within this time"
