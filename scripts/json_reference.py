"""The page docs/json-output.md, made of the views' fields and their docstrings.

`json_documents.py` says which views a command prints, and which keys it adds.
"""

import ast
import inspect
import re
import sys
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache
from itertools import pairwise
from typing import Literal, TypeAlias, get_args, get_origin, get_type_hints

from msgspec import Struct

from command_reference import wrapped
from json_documents import DOCUMENTS, Keys
from meshpacs.common.manual import anchor_of
from meshpacs.node.core.view_json import to_json

INTRODUCTION = """\
With `--json`, a command prints one JSON document. Its keys are stable, while the output for users
may change. The [admin API](admin-api.md) returns the same documents. A command that fails prints
an [`error`](admin-api.md#exit-codes-and-errors) instead.

- Ids and digests are hexadecimal.
- A key that ends in `_us` is a duration in microseconds, or Unix time in microseconds with 0 for
  never.
- `node` is the id of a member, and the `name` beside it is that member's name.
- `unheard` names the clinics that have not answered, and `unsupporting` those whose release lacks
  the feature.
- `number` beside an `issuer` is a Patient ID.
- `what` describes a problem, and `mend` is its remedy.
- `tally` is a [closing count](reliability.md#closing-counts).

The keys that are indented under a key are those of its value, or of each item if that is a list."""

SHORT = 1
"""The number of lines up to which a view is described again, instead of by a link."""

Kind: TypeAlias = type | Keys | tuple[str, ...] | None
"""What a value consists of: a view or enumeration, other keys, literal values, or none of these."""

Described: TypeAlias = dict[type, str]
"""For each view or enumeration that the page has described so far, the link to that place."""


def lines() -> Iterator[str]:
    """The whole page."""
    yield from ("# JSON output", "", INTRODUCTION)
    described: Described = {}
    for group, documents in DOCUMENTS.items():
        yield from ("", f"## {group}")
        for commands, document in documents.items():
            items = "\n".join(_items(document, commands, described, indent=""))
            for block in filter(None, (f"### {commands}", wrapped(document.note), items)):
                yield from ("", block)


def _items(keys: Keys, commands: str, described: Described, indent: str) -> Iterator[str]:
    """One item for all keys that need no explanation, and then one for each other key."""
    plain, explained = [], []
    for name, (text, kind) in _entries(keys).items():
        place = f"`{name}` of [{commands}](#{anchor_of(commands)})"
        sentences, below = _details(kind, place, commands, described, f"{indent}  ")
        if text := " ".join(filter(None, (text, sentences))):
            explained += [_item(f"`{name}`: {text}", indent), *below]
        elif below:
            explained += [_item(f"`{name}`", indent), *below]
        else:
            plain.append(f"`{name}`")
    if plain:
        yield _item(", ".join(plain), indent)
    yield from explained


def _item(text: str, indent: str) -> str:
    return wrapped(f"{indent}- {text}", f"{indent}  ")


def _entries(keys: Keys) -> dict[str, tuple[str, Kind]]:
    """The explanation of each key, and what its value consists of."""
    entries: dict[str, tuple[str, Kind]] = {}
    for part in keys.parts:
        if isinstance(part, str):
            entries |= dict.fromkeys(part.split(), ("", None))
        else:
            texts = _docstrings(part)
            for name, annotation in get_type_hints(part).items():
                if name in part.__struct_fields__:
                    entries[name] = (texts.get(name, ""), _kind(annotation))
    for name, further in keys.further.items():
        text, kind = entries.get(name, ("", None))
        if further is None:
            del entries[name]
        elif isinstance(further, str):
            entries[name] = (further, kind)
        elif further.further or len(further.parts) > 1 or isinstance(further.parts[0], str):
            entries[name] = (further.note or text, further)
        else:
            entries[name] = (further.note or text, further.parts[0])
    return entries


def _kind(annotation: object) -> Kind:
    """The view, the enumeration or the literal values within a type."""
    if get_origin(annotation) is Literal:
        return get_args(annotation)
    if isinstance(annotation, type) and issubclass(annotation, Struct | Enum):
        return annotation
    return next(filter(None, map(_kind, get_args(annotation))), None)


def _details(
    kind: Kind,
    place: str,
    commands: str,
    described: Described,
    indent: str,
) -> tuple[str, list[str]]:
    """The sentence and the items that describe a key's value."""
    if kind is None:
        return "", []
    if isinstance(kind, tuple):
        return f"Values: {', '.join(f'`{value}`' for value in kind)}.", []
    if isinstance(kind, Keys):
        return "", list(_items(kind, commands, described, indent))
    if kind in described:
        return f"See {described[kind]}.", []
    if issubclass(kind, Enum):
        sentence, items = _values(kind, indent)
    else:
        sentence, items = "", list(_items(Keys(kind), commands, described, indent))
    if len(items) > SHORT:
        described[kind] = place
    return sentence, items


def _values(kind: type[Enum], indent: str) -> tuple[str, list[str]]:
    texts = _docstrings(kind)
    if not texts:
        return f"Values: {', '.join(f'`{to_json(member)}`' for member in kind)}.", []
    items = (
        ": ".join(filter(None, (f"`{to_json(member)}`", texts.get(member.name)))) for member in kind
    )
    return "Values:", [_item(item, indent) for item in items]


@cache
def _docstrings(kind: type) -> Mapping[str, str]:
    """The docstrings of the attributes of a class and its bases, in the words of JSON."""
    texts = {}
    for base in reversed(kind.__mro__):
        if base.__module__.startswith("meshpacs."):
            for target, following in pairwise(_classes(base.__module__)[base.__name__].body):
                match target, following:
                    case (
                        ast.AnnAssign(target=ast.Name(name)) | ast.Assign(targets=[ast.Name(name)]),
                        ast.Expr(ast.Constant(str(text))),
                    ):
                        texts[name] = _in_json_words(text)
    return texts


def _in_json_words(docstring: str) -> str:
    text = re.sub(r"(^|\. )None\b", r"\1Null", " ".join(docstring.split()))
    text = re.sub(r"\bNone\b", "null", text)
    return re.sub(r"PROTOCOL ([\d.]*\d)", r"[protocol](protocol.md), section \1", text)


@cache
def _classes(module: str) -> Mapping[str, ast.ClassDef]:
    tree = ast.parse(inspect.getsource(sys.modules[module]))
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}
