"""Describes the routes of the admin API and their keys, for docs/admin-api.md and for tests."""

import inspect
import json
from collections.abc import Callable, Iterator

import msgspec
from msgspec import inspect as types

from meshpacs.node.core.view_json import to_json
from meshpacs.web.admin_api import ROUTES

SIMPLE = {
    types.StrType: "text",
    types.IntType: "integer",
    types.FloatType: "number",
    types.BoolType: "boolean",
    types.DateType: "date",
    types.NoneType: "null",
}


def lists() -> dict[str, list[str]]:
    """The lines of each generated list of docs/admin-api.md."""
    rows = list(_rows())
    plain = [request for request, keys, note in rows if not keys and not note]
    return {
        "routes": [_item(*row) for row in rows if row[0] not in plain],
        "plain routes": [
            f"- {', '.join(each for each in plain if method in each)}" for method in ("GET", "POST")
        ],
    }


def _item(request: str, keys: str, note: str) -> str:
    return f"- {request}: {'. '.join(filter(None, (keys, note)))}"


def _rows() -> Iterator[tuple[str, ...]]:
    for route in sorted(ROUTES, key=lambda route: (route.path, route.method)):
        stream = f"Stream, ends with `{route.last_event}`." if route.last_event else ""
        note = " ".join(f"{stream} {inspect.getdoc(route.handler) or ''}".split())
        listed = ", ".join(map(_short_key, types.type_info(route.body_type).fields))
        yield f"`{route.method} {route.path}`", listed, note


def _short_key(field: types.Field) -> str:
    """A key in the page's notation, which leaves out the type text and empty defaults."""
    kind, default = _type(field.type, _short_key), _default(field)
    if default == " = null":
        kind = kind.removesuffix(" or null")
    optional = default.removeprefix(" = ") in ('""', "0", "false", "null", "[]", "{}")
    typed = {"text": "", "[text, …]": "[]"}.get(kind, f": {kind}")
    return f"`{field.name}`?{typed}" if optional else f"`{field.name}`{typed}{default}"


def _long_key(field: types.Field) -> str:
    return f"{field.name}: {_type(field.type)}{_default(field)}"


def described_keys(struct: type) -> dict[str, str]:
    """The type of each key, followed by its default unless it is required."""
    info = types.type_info(struct)
    return {field.name: _type(field.type) + _default(field) for field in info.fields}


def _default(field: types.Field) -> str:
    if field.required:
        return ""
    value = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    return f" = {json.dumps(to_json(value))}"


def _type(info: types.Type, key: Callable[[types.Field], str] = _long_key) -> str:
    match info:
        case types.UnionType():
            return " or ".join(map(_type, info.types))
        case types.LiteralType():
            return "/".join(sorted(info.values))
        case types.EnumType():
            return "/".join(sorted(each.value for each in info.cls))
        case types.CollectionType():
            return f"[{_type(info.item_type, key)}, …]"
        case types.TupleType():
            return f"[{', '.join(map(_type, info.item_types))}]"
        case types.DictType():
            return f"{{{_type(info.key_type)}: {_type(info.value_type)}}}"
        case types.StructType() | types.DataclassType():
            return f"{{{', '.join(map(key, info.fields))}}}"
    return SIMPLE[type(info)]
