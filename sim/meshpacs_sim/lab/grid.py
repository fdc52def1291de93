"""The runs of a sweep: every combination of the values in `[sweep]`, with every seed.

Later values win: whole tables are set before single keys, and `[[sweep.points]]` before the grid. A
point whose strategy lacks a swept key runs once, without the key.
"""

import itertools
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import prod
from pathlib import Path
from typing import Annotated, Any, Self, get_origin, get_type_hints

from msgspec import Meta

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import toml_tables
from meshpacs_sim.lab.dotted_keys import Values, choices, foreign_keys, is_within, plain, resolved
from meshpacs_sim.lab.scenario import Scenario, flat_values, read_toml, scenario_file

MAX_RUNS = 100_000
"""Maximum runs of one sweep. Each has a folder of its own."""

Overrides = Mapping[str, Sequence[Any]]
"""Lists of values by dotted key, as of `--set`. Each replaces its key in the whole sweep."""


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
    """The values that the scenario has for the keys that the sweep has set, without the seed."""
    scenario: Scenario


@dataclass(frozen=True)
class Grid:
    """A base scenario and the runs that vary it."""

    base: Scenario
    points: tuple[Point, ...]
    """The runs, in an order in which seeds vary fastest."""
    warnings: tuple[str, ...] = ()
    """A sentence for each value of the sweep that is not run as it was written."""

    @classmethod
    def load(
        cls, file: Path | str, overrides: Overrides | None = None, table: Values | None = None
    ) -> Self:
        """Read a scenario file or an example; without a table `[sweep]` there is one run.

        The keys of `table` replace those of `[sweep]`.

        Raises:
            LocalFault: the file cannot be read, or a key or a value is wrong.
        """
        tree, text = read_toml(scenario_file(file))
        sweep = tree.pop("sweep", {})
        base = Scenario.of(tree, str(file), text)
        if table and isinstance(sweep, dict):
            sweep |= table
        checked = toml_tables.read(SweepTable, sweep, str(file), text, "sweep")
        return cls.of(base, checked, str(file), overrides)

    @classmethod
    def of(
        cls,
        base: Scenario,
        table: SweepTable,
        file: str = "sweep",
        overrides: Overrides | None = None,
    ) -> Self:
        """All runs of a sweep; `file` is for error messages.

        Raises:
            LocalFault: a key is unknown, a value is impossible, there is no run, or two runs would
                be the same.
        """
        overrides = _lists(overrides or {}, file)
        if len(overrides.get("seed", ())) == 1:
            base = base.vary({"seed": overrides.pop("seed")[0]}, file)
            if not isinstance(table.seeds, int):
                table = replace(table, seeds=len(table.seeds))
        seeds = _seeds(base, overrides.pop("seed", table.seeds), file)
        plans = list(_plans(table, overrides, seeds, file))
        lacking = [foreign_keys(Scenario, base.tree_with(plan.values)) for plan in plans]
        # A key that no point can take is a mistake, unless an override has replaced its class.
        optional = {
            key
            for plan, foreign in zip(plans, lacking, strict=True)
            for key in plan.values
            if key not in foreign or (overrides and key not in overrides)
        }
        skips = [optional.intersection(foreign) for foreign in lacking]
        may_coincide = bool(overrides) or any(skips)
        distinct: dict[str, tuple[Point, Sequence[int]]] = {}
        warnings: list[str] = []
        for plan, skipped in zip(plans, skips, strict=True):
            point = plan.resolve(base, skipped, file)
            changes = list(plan.warnings(point))
            text = point.scenario.text
            if text in distinct and not may_coincide:
                raise LocalFault(
                    f"{file}: two runs are the same: {in_short(point.values)}, seed {seeds[0]}.",
                    " ".join([*changes, "Remove the repeated value from the sweep."]),
                )
            distinct[text] = point, plan.seeds
            warnings += changes
        runs = (run for point, its in distinct.values() for run in _with_seeds(point, its))
        return cls(base, tuple(runs), tuple(dict.fromkeys(warnings)))

    def with_seeds(self, count: int) -> Self:
        """The same points, each with so many seeds, counted from the scenario's own.

        Raises:
            LocalFault: these are too many runs.
        """
        points = self._first_runs()
        seeds = _seeds(self.base, count, "sweep")
        _check_count(len(points) * count, "sweep")
        runs = (run for point, _ in points for run in _with_seeds(point, seeds))
        return replace(self, points=tuple(runs))

    @property
    def typical(self) -> Scenario:
        """A scenario that is really run: the base if it is, else the first with all seeds."""
        if any(point.scenario == self.base for point in self.points):
            return self.base
        point, _ = max(self._first_runs(), key=lambda pair: pair[1])
        return point.scenario

    @property
    def text(self) -> str:
        """A scenario file for exactly these runs, with all defaults and a table for each point."""
        tree = self.typical.tree
        seeds = list(dict.fromkeys(point.scenario.seed for point in self.points))
        lines = [toml_tables.to_toml(tree), "[sweep]", f"seeds = {seeds}"]
        for point, runs in self._first_runs():
            lines += ["", "[[sweep.points]]" if runs == len(seeds) else "[[sweep.once]]"]
            keys = set(point.values)
            if point.scenario.fidelity != tree["fidelity"]:
                keys.add("search")  # its defaults depend on the fidelity
            for key, value in _changes(tree, point.scenario.tree | {"seed": tree["seed"]}, keys):
                lines.append(f"{key} = {toml_tables.value_to_toml(value)}")
        return "\n".join(lines) + "\n"

    def _first_runs(self) -> list[tuple[Point, int]]:
        """The first run of each point, and the number of its seeds."""
        counts = Counter(repr(point.values) for point in self.points)
        first = {repr(point.values): point for point in reversed(self.points)}
        return [(first[label], count) for label, count in counts.items()]


@dataclass(frozen=True, slots=True)
class _Plan:
    """The values of one point as they were written, by their source."""

    point: Values
    grid: Values
    overrides: Values
    seeds: Sequence[int]

    @property
    def values(self) -> Values:
        """All values. For the same key, the grid's replaces the point's."""
        return {**self.point, **self.grid, **self.overrides}

    def resolve(self, base: Scenario, skipped: Collection[str], file: str) -> Point:
        """Apply all values but those of the `skipped` keys, and label the scenario that results."""
        values = {key: value for key, value in self.values.items() if key not in skipped}
        scenario = base.vary(values, f"{file}, at {in_short(values)}")
        return Point(resolved(values, scenario.tree), scenario)

    def warnings(self, point: Point) -> Iterator[str]:
        """A sentence for each written value that the point lacks, unless it was overridden."""
        tree = point.scenario.tree
        of_file = [
            _without(flat_values(values), self.overrides) for values in (self.point, self.grid)
        ]
        for written in (*of_file, flat_values(self.overrides)):
            for key, actual in resolved(written, tree).items():
                if actual == written[key]:
                    continue
                if actual is None:
                    table = key.rpartition(".")[0]
                    yield f"{key} is left out where the selected {table} has no such key."
                else:
                    yield (
                        f"{key} is set twice in the sweep: {brief(actual)} replaces "
                        f"{brief(written[key])}."
                    )


def _plans(
    table: SweepTable, overrides: Overrides, seeds: Sequence[int], file: str
) -> Iterator[_Plan]:
    """The points of a sweep. Those of `once` come first, as they may be long."""
    grid = _without(_lists(table.grid, file), overrides)
    points = [_without(_flat(plain(point)), overrides) for point in table.points] or [{}]
    once = [_without(_flat(plain(point)), overrides) for point in table.once]
    if "seed" in {*grid, *itertools.chain(*points, *once)}:
        raise LocalFault(f"{file}: a grid cannot vary the seed.", "Use sweep.seeds.")
    _check_count(prod(map(len, (points, seeds, *grid.values(), *overrides.values()))), file)
    chosen = _combinations(overrides)
    for point, override in itertools.product(once, chosen):
        yield _Plan(point=point, grid={}, overrides=override, seeds=seeds[:1])
    for point, combination, override in itertools.product(points, _combinations(grid), chosen):
        yield _Plan(point=point, grid=combination, overrides=override, seeds=seeds)


def _lists(grid: Values, file: str) -> dict[str, list[Any]]:
    """The list of values of each dotted key of a grid."""
    lists = flat_values(plain(grid))
    for key, values in lists.items():
        if not isinstance(values, list) or not values:
            raise LocalFault(
                f"{file}: sweep.grid.{key} is not a list of values.", f"Write {key} = […]."
            )
    return lists


def _combinations(grid: Overrides) -> list[Values]:
    return [dict(zip(grid, values, strict=True)) for values in itertools.product(*grid.values())]


def _without(values: Values, keys: Collection[str]) -> Values:
    """The values that are neither at nor below one of these keys."""
    return {key: value for key, value in values.items() if not any(is_within(key, k) for k in keys)}


def _seeds(base: Scenario, wanted: int | Sequence[int], file: str) -> list[int]:
    """The checked seeds of a sweep, from their number or their list."""
    given = range(base.seed, base.seed + wanted) if isinstance(wanted, int) else wanted
    if not given:
        raise LocalFault(f"{file}: the sweep has no seed, and so no run.", "Set sweep.seeds = 5.")
    _check_count(len(given), file)
    seeds = [Scenario.of({"seed": seed}, file).seed for seed in given]
    if len(set(seeds)) < len(seeds):
        raise LocalFault(f"{file}: two runs are the same.", "Remove the repeated seed.")
    return seeds


def _check_count(runs: int, file: str) -> None:
    if runs > MAX_RUNS:
        raise LocalFault(f"{file}: more than {MAX_RUNS} runs.", "Vary fewer values.")


def _with_seeds(point: Point, seeds: Sequence[int]) -> list[Point]:
    return [Point(point.values, replace(point.scenario, seed=seed)) for seed in seeds]


def _changes(
    before: Values, after: Values, swept: Collection[str], path: str = ""
) -> Iterator[tuple[str, Any]]:
    """The values of a point that turn the tables `before` into `after`, and the `swept` ones."""
    for name, value in after.items():
        key = toml_tables.join(path, name)
        old = before.get(name)
        if not (isinstance(value, dict) and isinstance(old, dict)):
            if value != old or key in swept:
                yield key, value
        elif (choice := choices(Scenario).get(key)) and (
            value[choice.key] != old[choice.key] or key in swept or f"{key}.{choice.key}" in swept
        ):
            yield key, value
        else:
            yield from _changes(old, value, swept, key)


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
        others = ", ".join(f"{key} {value}" for key, value in parameters)
        return f"{name[1]} ({others})" if others else str(name[1])
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(brief, value)) + "]"
    return str(value)
