"""Reads and sets the values of nested tables by dotted keys, such as `search.ttl`."""

from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from functools import cache
from typing import Annotated, Any, get_type_hints

from meshpacs.common.errors import LocalFault
from meshpacs_sim.choices import OneOf
from meshpacs_sim.lab import toml_tables

Values = Mapping[str, Any]
"""Values of a scenario by dotted key."""


def plain(value: Any) -> Any:
    """A copy of a value in the types of TOML, without ranges, tuples and numpy's types."""
    if hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, Mapping):
        return {key: plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple | range):
        return [plain(item) for item in value]
    return value


def as_tables(kind: type, value: Any, path: str = "") -> Any:
    """Like `plain`, for values of the dataclass `kind`; objects among them become their tables."""
    if is_dataclass(value) and not isinstance(value, type):
        value = toml_tables.dump(value, Annotated[Any, choices(kind).get(path)])
    value = plain(value)
    if isinstance(value, dict):
        return {key: as_tables(kind, value[key], toml_tables.join(path, key)) for key in value}
    if isinstance(value, list):
        return [as_tables(kind, item, path) for item in value]
    return value


def is_within(key: str, table: str) -> bool:
    """Whether a dotted key is `table` itself, or a key below it."""
    return key == table or key.startswith(f"{table}.")


@cache
def choices(kind: type, path: str = "") -> dict[str, OneOf]:
    """The tables below a dataclass that select their class by one of their keys."""
    found = {}
    for name, hint in get_type_hints(kind, include_extras=True).items():
        if choice := toml_tables.one_of(hint):
            found[toml_tables.join(path, name)] = choice
        elif isinstance(hint, type) and is_dataclass(hint):
            found |= choices(hint, toml_tables.join(path, name))
    return found


def value_at(tree: Any, key: str) -> Any:
    """The value of a dotted key; None if there is none.

    A key of all tables in a list, such as `faults.percent`, has a list of values if they differ.
    """
    if not key:
        return tree
    first, _, rest = key.partition(".")
    if isinstance(tree, Mapping):
        return value_at(tree.get(first), rest)
    if not isinstance(tree, list | tuple) or not tree:
        return None
    if first.isdecimal():
        return value_at(tree[int(first)], rest) if int(first) < len(tree) else None
    values = [value_at(item, key) for item in tree]
    return values[0] if all(value == values[0] for value in values) else values


def resolved(values: Values, tree: Mapping[str, Any]) -> dict[str, Any]:
    """The values that a scenario's tables really have for the keys of `values`."""
    return {key: _spelt_like(given, plain(value_at(tree, key))) for key, given in values.items()}


def _spelt_like(given: Any, actual: Any) -> Any:
    """The value `actual`, without the defaults that `given` has left out."""
    if isinstance(given, dict) and isinstance(actual, dict):
        return {
            key: _spelt_like(value, actual[key]) for key, value in given.items() if key in actual
        }
    if isinstance(given, list) and isinstance(actual, list) and len(given) == len(actual):
        return list(map(_spelt_like, given, actual))
    if isinstance(given, str) and isinstance(actual, dict):
        return next(iter(actual.values()))  # the name of the class, in place of its table
    return given if given == actual else actual


def set_values(kind: type, tree: dict[str, Any], values: Values) -> None:
    """Set values in the tables of the dataclass `kind`.

    Tables are set before the keys in them, which they would otherwise reset. If a single key
    selects another class, its table loses the earlier keys that this class lacks.

    Raises:
        LocalFault: a key is below something that is not a table.
    """
    for key in sorted(values, key=lambda key: key.count(".")):
        table = key.rpartition(".")[0]
        choice = choices(kind).get(table)
        name = value_at(tree, table)
        if choice and isinstance(name, str):
            _set(tree, table, {choice.key: name})
        _set(tree, key, values[key])
    for key in foreign_keys(kind, tree):
        table, _, name = key.rpartition(".")
        if key not in values and f"{table}.{choices(kind)[table].key}" in values:
            del value_at(tree, table)[name]


def foreign_keys(kind: type, tree: Mapping[str, Any]) -> list[str]:
    """The keys that the selected class of their table lacks, such as the TTL of random walkers."""
    found = []
    for path, choice in choices(kind).items():
        table = value_at(tree, path)
        if not isinstance(table, dict):
            continue
        name = table.get(choice.key, choice.default)
        try:
            selected = toml_tables.selected_class(choice, name, path, tree)
        except toml_tables.InvalidValue:
            continue  # reported when the tables are parsed
        known = {choice.key, *(field.name for field in fields(selected))}
        found += [f"{path}.{key}" for key in table if key not in known]
    return found


def _set(tree: dict[str, Any], path: str, value: Any) -> None:
    """Set the value of a dotted key; tables that are missing are added.

    In a list of tables, `faults.percent` is the key of all of them, and `faults.0.percent` that of
    the first.
    """
    *tables, key = path.split(".")
    for depth, table in enumerate(tables, 1):
        inner = tree.setdefault(table, {})
        if isinstance(inner, list | tuple) and all(isinstance(item, dict) for item in inner):
            chosen = tree[table] = [dict(item) for item in inner]
            rest = path.split(".")[depth:]
            if rest[0].isdecimal() and rest[1:]:
                chosen = chosen[int(rest.pop(0)) :][:1]
            if not chosen:
                what = f"there is no such table {table}; the scenario has {len(inner)}"
                raise LocalFault(f"{path}: {what}.", "They count from 0. Add it first.")
            for item in chosen:
                _set(item, ".".join(rest), value)
            return
        if not isinstance(inner, dict):
            raise LocalFault(f"{path}: {table} is not a table.", "Name a key of a scenario.")
        tree = inner
    tree[key] = plain(value)  # a copy, since a later key may change a table
