"""Keys of a scenario that select a class, which can be the user's own."""

import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

SCRIPT = ("__main__", "__mp_main__")
"""The module names of the running script. A sweep's workers import it under the second."""


@dataclass(frozen=True, slots=True)
class OneOf:
    """Marks a field whose table selects its class by one of its keys."""

    key: str
    """The key that selects the class."""
    classes: Mapping[str, type]
    """The classes by the value of that key."""
    depends_on: str = ""
    """The top-level key of the file whose value decides which classes can be selected."""
    other_classes: Mapping[str, Mapping[str, type]] = field(default_factory=dict)
    """The classes for each other value of `depends_on`; `classes` is for its default value."""
    default: str = ""
    """The value that applies if a table omits the key; empty if the key is required."""
    members: tuple[str, ...] = ()
    """The attributes that a class must have to be selected as `package.module:Class`.

    If this is empty, user-defined classes cannot be selected.
    """
    words: tuple[str, ...] = ()
    """Strings that the field accepts in place of a table.

    A field that has such strings also accepts the name of a class in place of a table.
    """

    def name_of(self, value: object) -> str:
        """The value of the key that selects the class of `value`.

        Raises:
            ValueError: no value does.
        """
        kind = type(value)
        for classes in (self.classes, *self.other_classes.values()):
            for name, known in classes.items():
                if kind is known:
                    return name
        if self.members:
            in_script = kind.__module__ in SCRIPT
            return f"{script_module() if in_script else kind.__module__}:{kind.__qualname__}"
        raise ValueError(f"{kind.__name__} is not one of {', '.join(self.classes)}")


def script_module() -> str:
    """The name by which other programs can import the script that is running."""
    script = sys.modules["__main__"]
    if spec := getattr(script, "__spec__", None):
        return str(spec.name)
    return Path(getattr(script, "__file__", None) or "__main__").stem
