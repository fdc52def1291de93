"""Finds the methods of a user-defined class that were meant to override another."""

import inspect
from collections.abc import Callable, Collection, Iterator
from difflib import get_close_matches


def misspelt_in(
    kind: type, inherited: Collection[str], mentions: Callable[[str], int]
) -> Iterator[str]:
    """A warning for each method that nothing calls, and whose name resembles an inherited one.

    `mentions` counts a name in the code of the class, where its definition is one.
    """
    public = [name for name in inherited if not name.startswith("_")]
    for name, method in inspect.getmembers(kind, inspect.isfunction):
        if not (name.startswith("_") or name in inherited or mentions(name) != 1):
            for meant in get_close_matches(name, public, n=1):
                yield f"{method.__qualname__}() is never called. Did you mean {meant}?"
