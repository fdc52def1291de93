"""Converts views to the JSON of the admin API.

Field names of views are its keys. `_us` is a time in Unix microseconds, where 0 means never, or a
duration. Ids are hexadecimal, enumerations are written as their values. A member is always
`{"node": …, "name": …}`, for readability.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from pathlib import Path
from typing import Any, Literal, TypeVar, cast, get_args, get_origin, get_type_hints

from meshpacs.common.ids import NodeId
from meshpacs.common.problems import Health
from meshpacs.common.structs import field_values

View = TypeVar("View")

Json = dict[str, Any]

Names = Callable[[], Mapping[NodeId, str]]
"""Returns the names of the members."""


def to_json(value: object) -> Any:
    """Convert a view, and whatever it contains, to JSON types."""
    match value:
        case Health():
            return value.name.lower()
        case Enum():
            return value.value
        case None | bool() | int() | float() | str():
            return value
        case bytes():
            return value.hex()
        case Path():
            return str(value)
        case Mapping():
            return {to_json(key): to_json(item) for key, item in value.items()}
        case tuple() | list():
            return [to_json(item) for item in value]
        case _:
            fields = field_values(value)
            assert fields is not None
            return {name: to_json(item) for name, item in fields.items()}


def from_json(kind: type[View], document: object) -> View:
    """The reverse of `to_json`, for commands. msgspec's `convert` would read ids as base64."""
    return cast("View", _from_json(kind, document))


def _from_json(kind: Any, value: Any) -> Any:
    parts = get_args(kind)
    kind = getattr(kind, "__supertype__", kind)
    if value is None or get_origin(kind) is Literal:
        return value
    if type(None) in parts:
        return _from_json(parts[0], value)
    if isinstance(value, list):
        return tuple(_from_json(parts[0], item) for item in value)
    if isinstance(value, dict) and parts:
        return {_from_json(parts[0], k): _from_json(parts[1], item) for k, item in value.items()}
    if isinstance(value, dict):  # a node of another release may have more keys, or fewer
        kinds = get_type_hints(kind)
        return kind(**{name: _from_json(kinds[name], value[name]) for name in kinds.keys() & value})
    return bytes.fromhex(value) if kind is bytes else kind(value)


def member_json(node: NodeId, names: Mapping[NodeId, str]) -> Json:
    """Return a member's id and name, or the beginning of its id if the name is unknown."""
    return {"node": node.hex(), "name": names.get(node, f"node {node[:4].hex()}")}


def counts_json(instances: Mapping[NodeId, int], names: Mapping[NodeId, str]) -> list[Json]:
    """Return members, each with a number of instances."""
    return [member_json(node, names) | {"instances": count} for node, count in instances.items()]
