"""Base classes of all values with fields, and of components with many dependencies.

They are `msgspec.Struct`s, because defining a dataclass takes nine times as long, and a node
defines some 700 classes at each start. Only the few modules that every command imports use
dataclasses, which cost them less than importing msgspec.
"""

import dataclasses
from functools import cache
from inspect import get_annotations
from typing import TYPE_CHECKING, Annotated, Any, TypeVar, dataclass_transform

from msgspec import Struct, field, structs
from msgspec.structs import asdict, astuple

if TYPE_CHECKING:
    from dataclasses import replace  # mypy checks the changed fields only for this function
else:

    def replace(value, /, **changes):
        """Return a copy of a struct or dataclass with changed fields."""
        return (structs if isinstance(value, Struct) else dataclasses).replace(value, **changes)


__all__ = ["Component", "Frozen", "Mutable", "Secret", "asdict", "field", "replace", "updated"]

T = TypeVar("T")
S = TypeVar("S", bound=Struct)

SECRET = "secret"  # noqa: S105
Secret = Annotated[T, SECRET]
"""The type of a field that neither `repr` nor a log shows."""

LONG = "long"
Long = Annotated[T, LONG]
"""The type of a field that is limited only by the frame size.

The codec would otherwise apply a lower limit to a field of this name.
"""

OMITTED_IF_NONE = "omitted if None"
OmittedIfNone = Annotated[T | None, OMITTED_IF_NONE]
"""The type of a class's trailing fields that are not sent while they are None (PROTOCOL 3.4).

The fields are sent up to the last one that has a value.
"""


@dataclass_transform(field_specifiers=(field,))
class Mutable(Struct):
    """A value whose fields can be assigned."""

    def __repr__(self) -> str:
        return _without_secrets(self)


@dataclass_transform(field_specifiers=(field,), frozen_default=True)
class Frozen(Struct, frozen=True):
    """A value that never changes."""

    def __repr__(self) -> str:
        return _without_secrets(self)

    def __hash__(self) -> int:
        # msgspec includes the address of the class, so sets would differ between runs of one seed.
        return hash(astuple(self))


@dataclass_transform(field_specifiers=(field,), eq_default=False)
class Component(Struct, eq=False, dict=True):
    """An object whose fields are its dependencies. `__post_init__` adds its own state."""

    __repr__ = object.__repr__


def updated(old: S, change: S) -> S:
    """Return a struct after a change, in which an empty field stays as it was."""
    return structs.replace(old, **{name: value for name, value in asdict(change).items() if value})


def field_values(value: object) -> dict[str, Any] | None:
    """Return the fields of a struct or dataclass by name; None for any other object."""
    if isinstance(value, Struct) and not isinstance(value, Component):
        return asdict(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return None


@cache
def marked_fields(cls: type, mark: str) -> frozenset[str]:
    """Return the names of a class's fields that are `SECRET`, `LONG` or `OMITTED_IF_NONE`."""
    return frozenset(
        name
        for base in cls.__mro__
        for name, kind in get_annotations(base).items()
        if mark in getattr(kind, "__metadata__", ())
    )


def _without_secrets(value: Struct) -> str:
    cls: type = type(value)
    secret = marked_fields(cls, SECRET)
    shown = (f"{name}={item!r}" for name, item in asdict(value).items() if name not in secret)
    return f"{cls.__name__}({', '.join(shown)})"
