"""The option `--set KEY=VALUE`, and the scenario or the sweep that results from it."""

import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from meshpacs.common.errors import LocalFault
from meshpacs_sim.cli.options import Decorator
from meshpacs_sim.lab.grid import Grid, Overrides, SweepTable
from meshpacs_sim.lab.scenario import Scenario, make_paths_absolute

GRAPH_SUFFIXES = frozenset({".graphml", ".gml", ".edges", ".edgelist", ".csv", ".tsv"})

SEEDS = "sweep.seeds"


def set_option(*, lists: bool = False) -> Decorator:
    """The option `--set`, which a command receives as `overrides`."""
    text = "Replace a key of the scenario: search.ttl=2."
    if lists:
        text = (
            "Replace a key, in grid and points too, by one or more values: search.ttl=1,2,3. "
            f"{SEEDS}=10 sets the number of seeds."
        )
    return click.option(
        "--set",
        "overrides",
        multiple=True,
        metavar="KEY=VALUE",
        callback=lambda _context, _option, texts: parse_overrides(texts),
        help=f"{text} Can be repeated; `meshpacs-sim keys` lists the keys.",
    )


def parse_overrides(texts: tuple[str, ...]) -> Overrides:
    """The values of each key. Files are relative to the current folder.

    Raises:
        click.BadParameter: a text is malformed, or a key is repeated.
    """
    overrides: dict[str, list[Any]] = {}
    for text in texts:
        key, equals, values = (part.strip() for part in text.partition("="))
        if not equals or not all(key.split(".")):
            raise click.BadParameter(f"{text!r} is not KEY=VALUE, such as search.ttl=2.")
        if key in overrides:
            raise click.BadParameter(f"{key} is set twice. For a sweep, write {key}=A,B.")
        overrides[key] = list(_values(key, values))
    make_paths_absolute(overrides, Path.cwd())
    return overrides


def _values(key: str, text: str) -> Iterator[Any]:
    """Values in TOML, separated by commas. A word outside lists and tables needs no quotes."""
    pieces: list[str] = []
    for piece in text.split(","):
        pieces.append(piece)
        value = ",".join(pieces).strip()
        if not value:
            raise click.BadParameter(f"{key} lacks a value. Write a list without spaces: 1,2,3.")
        try:
            yield tomllib.loads(f"value = {value}")["value"]
        except tomllib.TOMLDecodeError:
            if value.startswith(("[", "{", '"', "'")):
                continue  # the comma was part of the value
            yield _word(value)
        pieces.clear()
    if pieces:
        raise click.BadParameter(
            f"{key}: {','.join(pieces)} is not TOML. Close all brackets, and quote the words in "
            """them: --set 'search={strategy="ball", ttl=2}'."""
        )


def _word(text: str) -> object:
    """A value without quotes. Python's `True` and numbers such as `01` are not TOML."""
    if text.casefold() in ("true", "false"):
        return text.casefold() == "true"
    return int(text) if text.isdecimal() else text


def grid_with(scenario: Path, overrides: Overrides) -> Grid:
    """The sweep of a file or an example, with the values of `--set`.

    Raises:
        LocalFault: a key or a value is wrong.
    """
    others = dict(overrides)
    table = {}
    if seeds := others.pop(SEEDS, None):
        table["seeds"] = seeds[0] if len(seeds) == 1 else seeds
        if "seed" in others and (len(others["seed"]) > 1 or isinstance(table["seeds"], list)):
            raise LocalFault(f"seed and {SEEDS} both choose the seeds.", "Set only one of them.")
    for key in others:
        if key.partition(".")[0] in ("sweep", "seeds"):
            raise LocalFault(f"{key} cannot be set.", f"Write {SEEDS}=10, or search.ttl=1,2,3.")
    return Grid.load(scenario, others, table)


def scenario_with(scenario: Path, overrides: Overrides) -> Scenario:
    """The scenario of a file or an example, without its sweep and with the values of `--set`.

    Raises:
        LocalFault: a key or a value is wrong, or a key has several values.
    """
    if {*map(str.lower, scenario.suffixes)} & GRAPH_SUFFIXES and scenario.suffix != ".toml":
        raise LocalFault(
            f"{scenario} seems to be a graph, but this command takes a scenario.",
            f'Give it `first-look --set \'mesh.topology={{kind="snap", file="{scenario}"}}\'`.',
        )
    if SEEDS in overrides:
        raise LocalFault(f"{SEEDS} is only for a sweep.", "Use `meshpacs-sim sweep`, or set seed.")
    for key, values in overrides.items():
        if len(values) > 1:
            raise LocalFault(
                f"--set {key} has {len(values)} values, but this command takes one.",
                "`meshpacs-sim sweep` runs several. Write a value that is a list in [brackets].",
            )
    grid = Grid.of(Scenario.load(scenario), SweepTable(), str(scenario), overrides)
    for warning in grid.warnings:
        click.echo(f"warning: {warning}", err=True)
    return grid.typical
