"""Describes the routes of the admin API and their keys, for docs/admin-api.md and for tests."""

import inspect
import json
from collections.abc import Iterator

import msgspec
from msgspec import inspect as types

from meshpacs.node.core.view_json import to_json
from meshpacs.web.admin_api import ROUTES

SIMPLE = {
    types.StrType: "text",
    types.IntType: "integer",
    types.FloatType: "number",
    types.BoolType: "boolean",
    types.NoneType: "null",
}


def tables() -> dict[str, list[tuple[str, ...]]]:
    """The heading and the rows of each generated table of docs/admin-api.md."""
    return {"routes": [("request", "keys", "notes"), *_rows()]}


def _rows() -> Iterator[tuple[str, ...]]:
    for route in sorted(ROUTES, key=lambda route: (route.path, route.method)):
        keys = described_keys(route.body_type)
        stream = f"Stream, ends with `{route.last_event}`." if route.last_event else ""
        note = " ".join(f"{stream} {inspect.getdoc(route.handler) or ''}".split())
        listed = "<br>".join(f"`{key}`: {kind}" for key, kind in keys.items())
        yield f"`{route.method} {route.path}`", listed, note


def described_keys(struct: type) -> dict[str, str]:
    """The type of each key, followed by its default unless it is required."""
    info = types.type_info(struct)
    return {field.name: _type(field.type) + _default(field) for field in info.fields}


def _default(field: types.Field) -> str:
    if field.required:
        return ""
    value = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    return f" = {json.dumps(to_json(value))}"


def _type(info: types.Type) -> str:
    match info:
        case types.UnionType():
            return " or ".join(map(_type, info.types))
        case types.LiteralType():
            return "/".join(sorted(info.values))
        case types.EnumType():
            return "/".join(sorted(each.value for each in info.cls))
        case types.CollectionType():
            return f"[{_type(info.item_type)}, …]"
        case types.TupleType():
            return f"[{', '.join(map(_type, info.item_types))}]"
        case types.DictType():
            return f"{{{_type(info.key_type)}: {_type(info.value_type)}}}"
        case types.StructType() | types.DataclassType():
            keys = (f"{key}: {kind}" for key, kind in described_keys(info.cls).items())
            return f"{{{', '.join(keys)}}}"
    return SIMPLE[type(info)]
