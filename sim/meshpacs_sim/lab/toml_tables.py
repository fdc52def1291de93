"""Converts TOML tables to frozen dataclasses and back.

Each field of a dataclass is a key; a field that holds another dataclass is a table below it. Where
a table can be one of several classes, as for search strategies, `OneOf` marks the field: one key of
the table then selects the class. Whatever does not fit is refused with file, line, key and reason.
"""

import difflib
import json
import math
import re
from collections.abc import Mapping
from dataclasses import MISSING, fields, is_dataclass
from typing import Annotated, Any, Literal, TypeVar, cast, get_args, get_origin, get_type_hints

import msgspec

from meshpacs.common.errors import LocalFault
from meshpacs.common.text_files import in_toml_terms
from meshpacs_sim.choices import OneOf, script_module
from meshpacs_sim.lab.own_code import import_current, with_own_line


class InvalidValue(Exception):
    """A key or its value is wrong."""

    def __init__(self, path: str, what: str, remedy: str = "") -> None:
        """`path` is the dotted key, `what` the problem, `remedy` what to write instead."""
        super().__init__(path, what, remedy)
        self.path = path
        self.what = what
        self.mend = remedy


# ---- from tables to dataclasses

T = TypeVar("T")


def parse(kind: type, table: object, path: str = "", top: Mapping[str, Any] | None = None) -> Any:
    """An instance of the dataclass `kind` from a table; `top` is the outermost table.

    Raises:
        InvalidValue: a key is unknown, missing or has an impossible value.
    """
    if not isinstance(table, dict):
        raise InvalidValue(path, "is not a table", f"Write [{path}] and its keys below.")
    known = [field.name for field in fields(kind)]
    for key in table:
        if key not in known:
            keys = f"Known keys here: {', '.join(known)}." if known else "It has no keys."
            raise InvalidValue(join(path, key), "is not known", _suggestion(key, known) or keys)
    hints = get_type_hints(kind, include_extras=True)
    values = {}
    top = table if top is None else top
    for field in fields(kind):
        key_path = join(path, field.name)
        if field.name in table:
            values[field.name] = _parse_value(hints[field.name], table[field.name], key_path, top)
        elif field.default is MISSING and field.default_factory is MISSING:
            raise InvalidValue(key_path, "is missing", "It has no default.")
    try:
        return kind(**values)
    except (TypeError, ValueError) as error:  # TypeError: a user's class lacks a base's method
        # A dataclass can begin its message with the key that it refuses.
        key, colon, reason = str(error).partition(": ")
        if not colon or key not in known:
            raise InvalidValue(path, str(error)) from error
        what = reason if reason.startswith("is ") else f"is wrong: {reason}"
        raise InvalidValue(join(path, key), what) from error


def read(kind: type[T], table: Any, file: str, text: str, path: str = "") -> T:
    """As `parse`, but errors are a `LocalFault` with the `file` and the line of its `text`."""
    try:
        return cast("T", parse(kind, table, path))
    except InvalidValue as error:
        # Values that exclude each other are an error of the whole file; it names the first.
        named = _KEY_IN_MESSAGE.search(error.what)
        line = line_of(error.path or (named[1] or named[2] if named else ""), text)
        place = f"{file}, line {line}" if line else file
        subject = error.path or f"the {kind.__name__.lower()}"
        raise LocalFault(f"{place}: {subject} {error.what}.", error.mend) from error


def one_of(hint: Any) -> OneOf | None:
    """The `OneOf` in a field's type, if it has one."""
    if get_origin(hint) is Annotated:
        return next((mark for mark in get_args(hint)[1:] if isinstance(mark, OneOf)), None)
    return None


def required(hint: Any) -> Any:
    """The dataclass in the type hint of an optional table; any other hint is returned unchanged."""
    inner = get_args(hint)
    return inner[0] if inner[1:] == (type(None),) and is_dataclass(inner[0]) else hint


def join(path: str, key: str) -> str:
    """The dotted path of a key below `path`."""
    return f"{path}.{key}" if path else key


def _parse_value(hint: Any, value: object, path: str, top: Mapping[str, Any]) -> Any:
    if choice := one_of(hint):
        return _parse_choice(choice, value, path, top)
    hint = required(hint)
    if is_dataclass(hint) and isinstance(hint, type):
        return parse(hint, value, path, top)
    inner = get_args(hint)[0] if get_origin(hint) is tuple else None
    if is_dataclass(inner) and isinstance(inner, type):
        if not isinstance(value, list | tuple):
            raise InvalidValue(path, "is not a list of tables", f"Write [[{path}]] for each.")
        return tuple(parse(inner, item, f"{path}[{n}]", top) for n, item in enumerate(value))
    if isinstance(value, float) and not math.isfinite(value):
        raise InvalidValue(path, f"is {value}", "Write a finite number.")
    if _is_integer(hint) and isinstance(value, float) and value.is_integer():
        value = int(value)  # as from numpy's linspace, or 1e3
    try:
        return msgspec.convert(value, hint)
    except msgspec.ValidationError as error:
        remedy = ""
        if get_origin(hint) is Literal:
            choices = get_args(hint)
            remedy = f"{_suggestion(value, choices)} It is one of {', '.join(choices)}.".lstrip()
        what = in_toml_terms(str(error)).removeprefix("Invalid enum value ")
        raise InvalidValue(path, f"is wrong: {what}", remedy) from error


def _is_integer(hint: Any) -> bool:
    """Whether a field is an integer, which may have bounds or be optional."""
    if get_origin(hint) is Annotated or get_args(hint)[1:] == (type(None),):
        return _is_integer(get_args(hint)[0])
    return hint is int


def _parse_choice(choice: OneOf, value: object, path: str, top: Mapping[str, Any]) -> Any:
    if choice.words and isinstance(value, str):
        if value in choice.words:
            return value
        if ":" not in value and value not in choice.classes:
            known = dict.fromkeys((*choice.words, *choice.classes))
            remedy = (
                f"{_suggestion(value, known)} It is one of {', '.join(known)}, or module:Class."
            )
            raise InvalidValue(path, f"cannot be {value!r}", remedy.lstrip())
        value = {choice.key: value}
    if not isinstance(value, dict):
        raise InvalidValue(path, "is not a table", f'Write [{path}] and {choice.key} = "…" below.')
    rest = dict(value)
    name = rest.pop(choice.key, choice.default or None)
    return parse(selected_class(choice, name, path, top), rest, path, top)


def selected_class(choice: OneOf, name: object, path: str, top: Mapping[str, Any]) -> type:
    """The dataclass that `name` selects for the table at `path`; `top` is the outermost table.

    Raises:
        InvalidValue: there is no such class.
    """
    classes = choice.other_classes.get(str(top.get(choice.depends_on)), choice.classes)
    key_path = join(path, choice.key)
    names = f"It is one of {', '.join(classes)}."
    if name is None:
        raise InvalidValue(key_path, "is missing", names)
    if isinstance(name, str) and name in classes:
        return classes[name]
    if choice.members and isinstance(name, str) and ":" in name:
        return _import_class(name, choice.members, key_path)
    condition = ""
    if choice.depends_on in top:
        condition = f' with {choice.depends_on} = "{top[choice.depends_on]}"'
    remedy = f"{_suggestion(name, classes)} {names}".lstrip()
    for other, other_classes in choice.other_classes.items():
        if isinstance(name, str) and name in other_classes:
            remedy += f' {name} takes {choice.depends_on} = "{other}", at the top of the file.'
            break
    raise InvalidValue(key_path, f"cannot be {name!r}{condition}", remedy)


def _import_class(name: str, members: tuple[str, ...], path: str) -> type:
    """The dataclass that `package.module:Class` names.

    Raises:
        InvalidValue: it cannot be imported, is not a dataclass, or lacks one of `members`.
    """
    module, _, qualified_name = name.partition(":")
    try:
        kind: Any = import_current("__main__" if module == script_module() else module)
        for part in qualified_name.split("."):
            kind = getattr(kind, part)
    except Exception as error:  # the module's own code runs here, and can raise anything
        raise InvalidValue(
            path,
            f"names {name}, which cannot be imported: {with_own_line(error)}",
            "Correct the module, start the command in its folder, or install its package.",
        ) from error
    if not (isinstance(kind, type) and is_dataclass(kind)):
        raise InvalidValue(path, f"names {name}, which is not a dataclass", "Use @dataclass.")
    field_names = {field.name for field in fields(kind)}
    missing = [
        member for member in members if member not in field_names and not hasattr(kind, member)
    ]
    if missing:
        raise InvalidValue(path, f"names {name}, which lacks {', '.join(missing)}", "Define it.")
    return kind


def _suggestion(word: object, known: Any) -> str:
    similar = difflib.get_close_matches(str(word), known, n=1)
    return f"Did you mean {similar[0]}?" if similar else ""


# ---- from dataclasses to canonical TOML: the same value always gives the same text


def dump(value: Any, hint: Any = None) -> dict[str, Any]:
    """Convert a dataclass to a table, including all defaults. The inverse of `parse`."""
    table: dict[str, Any] = {}
    if hint is not None and (choice := one_of(hint)):
        table[choice.key] = choice.name_of(value)
    hints = get_type_hints(type(value), include_extras=True)
    for field in fields(value):
        inner = getattr(value, field.name)
        if is_dataclass(inner):
            table[field.name] = dump(inner, hints[field.name])
        elif isinstance(inner, tuple) and all(map(is_dataclass, inner)):
            table[field.name] = tuple(map(dump, inner))
        elif inner is not None:
            table[field.name] = msgspec.to_builtins(inner)
    return table


def to_toml(table: Mapping[str, Any], path: str = "") -> str:
    """A table as TOML: its values first, then the tables below it, each in the order given."""
    lines = [
        f"{key} = {value_to_toml(value)}"
        for key, value in table.items()
        if not isinstance(value, dict)
    ]
    if path and (lines or not table):
        lines.insert(0, f"[{path}]")
    blocks = ["".join(line + "\n" for line in lines)] if lines else []
    for key, value in table.items():
        if isinstance(value, dict):
            blocks.append(to_toml(value, join(path, key)))
    return "\n".join(blocks)


def value_to_toml(value: Any) -> str:
    """One value as TOML; a table becomes an inline table."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        # JSON and TOML strings differ in this control character alone.
        return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(value_to_toml, value))}]"
    if isinstance(value, dict):
        pairs = (f"{key} = {value_to_toml(inner)}" for key, inner in value.items())
        return "{" + ", ".join(pairs) + "}"
    return repr(value)


# ---- where in the file an error is


_KEY_IN_MESSAGE = re.compile(r"\bthe table (\w+)|\b([a-z_]+(?:\.[a-z_]+)+)")
_HEADER = re.compile(r"^\s*\[{1,2}([^\]]+)\]{1,2}\s*(?:#.*)?$")
_KEY = re.compile(r"^\s*([A-Za-z0-9_.\"'-]+)\s*=")


def line_of(path: str, text: str) -> int:
    """The line of a key, or else of the innermost table around it; 0 if neither is found.

    This is not a TOML parser: keys of an inline table have the line of that table.
    """
    table = ""
    best = 0
    length = 0
    counts: dict[str, int] = {}
    for number, line in enumerate(text.splitlines(), 1):
        if header := _HEADER.match(line):
            is_list = line.lstrip().startswith("[[")
            here = table = _numbered(_unquoted(header[1]), counts, is_list=is_list)
        elif key := _KEY.match(line):
            here = join(table, _unquoted(key[1]))
        else:
            continue
        if (path == here or path.startswith(here + ".")) and len(here) > length:
            best = number
            length = len(here)
    return best


def _numbered(name: str, counts: dict[str, int], *, is_list: bool) -> str:
    """The path of a table, with indexes in lists of tables: the first [[site]] is site[0]."""
    if is_list:
        counts[name] = counts.get(name, -1) + 1
    parts: list[str] = []
    for part in name.split("."):
        parts.append(part)
        without_indexes = re.sub(r"\[\d+\]", "", ".".join(parts))
        if without_indexes in counts:
            parts[-1] += f"[{counts[without_indexes]}]"
    return ".".join(parts)


def _unquoted(key: str) -> str:
    return key.strip().replace('"', "").replace("'", "").replace(" ", "")
