"""Units of time, and ranges of values that are checked both in files and in Python."""

import operator
from collections.abc import Callable
from typing import Annotated, get_type_hints

from msgspec import Meta

from meshpacs.common.ids import SECOND, Micros

MINUTE_US: Micros = 60 * SECOND
HOUR_US: Micros = 60 * MINUTE_US
DAY_US: Micros = 24 * HOUR_US

Percent = Annotated[int, Meta(ge=0, le=100)]
NonNegative = Annotated[int, Meta(ge=0)]
Positive = Annotated[int, Meta(ge=1)]

Progress = Callable[[int, int], None]
"""A progress callback, which receives the numbers of finished steps and of all steps."""

_BOUNDS = {"ge": "at least", "gt": "more than", "le": "at most", "lt": "less than"}


class Bounded:
    """Base of dataclasses: a field outside the bounds of its `msgspec.Meta` raises ValueError."""

    def __post_init__(self) -> None:
        for name, hint in get_type_hints(type(self), include_extras=True).items():
            for meta in getattr(hint, "__metadata__", ()):
                for test, words in _BOUNDS.items():
                    value = getattr(self, name)
                    bound = getattr(meta, test, None)
                    if bound is not None and not getattr(operator, test)(value, bound):
                        raise ValueError(f"{name}: is {value}; it must be {words} {bound}")
