"""The runs of a sweep: every combination of the values in `[sweep]`, with every seed."""

import itertools
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Self, get_origin, get_type_hints

from msgspec import Meta

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import toml_tables
from meshpacs_sim.lab.scenario import Scenario, flat_values, read_toml

MAX_RUNS = 100_000
"""Maximum runs of one sweep. Each has a folder of its own."""

Values = Mapping[str, Any]
"""Values of a scenario by dotted key."""


@dataclass(frozen=True, slots=True)
class SweepTable:
    """Values and seeds to vary; each combination is one run."""

    seeds: Annotated[int, Meta(ge=1, le=MAX_RUNS)] | tuple[int, ...] = 1
    """Number of seeds, counted from the scenario's own; or a list of seeds."""
    grid: dict[str, Any] = field(default_factory=dict)
    """A list of values for each key. Every combination is run."""
    points: tuple[dict[str, Any], ...] = ()
    """Tables of values that belong together. Each is run with every combination of the grid."""
    once: tuple[dict[str, Any], ...] = ()
    """Tables of values for single further runs: with the first seed, and without the grid."""


@dataclass(frozen=True, slots=True)
class Point:
    """One run of a sweep."""

    values: Values
    """The values that differ from the base, without the seed."""
    scenario: Scenario


@dataclass(frozen=True)
class Grid:
    """A base scenario and the runs that vary it."""

    base: Scenario
    points: tuple[Point, ...]
    """The runs, in an order in which seeds vary fastest."""

    @classmethod
    def load(cls, file: Path | str) -> Self:
        """Read a scenario file with its table `[sweep]`; without that table there is one run.

        Raises:
            LocalFault: the file cannot be read, or a key or a value is wrong.
        """
        tree, text = read_toml(Path(file))
        sweep = tree.pop("sweep", {})
        base = Scenario.of(tree, str(file), text)
        table = toml_tables.read(SweepTable, sweep, str(file), text, "sweep")
        return cls.of(base, table, str(file))

    @classmethod
    def of(cls, base: Scenario, table: SweepTable, file: str = "sweep") -> Self:
        """All runs of a sweep; `file` is for error messages.

        Raises:
            LocalFault: a key is unknown, a value is impossible, or two runs would be the same.
        """
        grid = _flat(table.grid)
        for key, values in grid.items():
            if not isinstance(values, list | tuple) or not values:
                raise LocalFault(
                    f"{file}: sweep.grid.{key} is not a list of values.", f"Write {key} = […]."
                )
        points = [_flat(each) for each in table.points] or [{}]
        if "seed" in {*grid, *itertools.chain(*points, *table.once)}:
            raise LocalFault(f"{file}: a grid cannot vary the seed.", "Use sweep.seeds.")
        seeds = table.seeds
        if isinstance(seeds, int):
            seeds = tuple(range(base.seed, base.seed + seeds))
        combinations = [
            dict(zip(grid, each, strict=True)) for each in itertools.product(*grid.values())
        ]
        if len(points) * len(combinations) * len(seeds) > MAX_RUNS:
            raise LocalFault(f"{file}: more than {MAX_RUNS} runs.", "Vary fewer values.")
        runs: dict[str, Point] = {}
        planned = [(_flat(each), seeds[:1]) for each in table.once]  # first, as they may be long
        planned += [(point | each, seeds) for point in points for each in combinations]
        for values, its_seeds in planned:
            for seed in its_seeds:
                scenario = base.vary({**values, "seed": seed}, f"{file}, at {in_short(values)}")
                if scenario.digest in runs:
                    raise LocalFault(
                        f"{file}: two runs are the same: {in_short(values)}, seed {seed}.",
                        "Remove the repeated value from the sweep.",
                    )
                runs[scenario.digest] = Point(values, scenario)
        return cls(base, tuple(runs.values()))


def _flat(tree: Mapping[str, Any], path: str = "", kind: type = Scenario) -> dict[str, Any]:
    """Nested tables as dotted keys. A table that selects a class by one of its keys stays whole."""
    hints = get_type_hints(kind, include_extras=True)
    values: dict[str, Any] = {}
    for key, value in tree.items():
        first, _, rest = key.partition(".")
        hint = hints.get(first)
        if rest:
            value, key = {rest: value}, first  # noqa: PLW2901 - "a.b" = 1 is a = {b = 1}
        name = toml_tables.join(path, key)
        choice = toml_tables.one_of(hint)
        if isinstance(value, dict) and isinstance(hint, type):
            values |= _flat(value, name, hint)
        elif isinstance(value, dict) and choice is not None and choice.key not in value:
            values |= {f"{name}.{inner_key}": inner for inner_key, inner in value.items()}
        elif isinstance(value, dict) and get_origin(hint) is tuple:
            values |= flat_values(value, f"{name}.")
        else:
            values[name] = value
    return values


def in_short(values: Values) -> str:
    """Values in one line."""
    return ", ".join(f"{key} {brief(value)}" for key, value in values.items()) or "the base"


def brief(value: Any) -> str:
    """A short text for a value.

    A table that selects a class is written as the name of that class, followed by its other keys.
    """
    if isinstance(value, dict):
        if not value:
            return "nothing"
        name, *parameters = value.items()
        others = ", ".join(f"{key} {each}" for key, each in parameters)
        return f"{name[1]} ({others})" if others else str(name[1])
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(brief, value)) + "]"
    return str(value)
