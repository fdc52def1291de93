"""Messages for users that remember their template, so that the page can translate them.

A message is written once, in English, as a template with named values. As with gettext, the
template is the key of its translation (`web/page/advice.py`). Commands, logs, JSON and other
members get the English text.
"""

import re
from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Any

PLACEHOLDER = re.compile(r"\{(?P<name>\w+)(?P<quoted>!r)?(?::(?P<spec>[^{}]+))?\}")
"""`{name}`, `{name!r}` or `{seconds:.0f}`, as in `str.format`."""


class Phrase(StrEnum):
    """An English text with the template and the values that it was made of; see `phrase`.

    It is a string wherever one is needed, and string operations return plain strings. It derives
    from an enumeration without members because msgspec encodes no other subclass of `str`.
    """

    template: str
    values: dict[str, str]
    """The text of each placeholder.

    A value that is a `Phrase` is translated too; other values never are.
    """

    __repr__ = str.__repr__
    __hash__ = str.__hash__

    def __reduce_ex__(self, _protocol: object) -> tuple[Any, ...]:
        return _made, (str(self), self.template, self.values)


def _made(text: str, template: str, values: dict[str, str]) -> Phrase:
    made = str.__new__(Phrase, text)
    made._value_ = text
    made.template = template
    made.values = values
    return made


def phrase(template: str, /, **values: object) -> str:
    """Fill a literal template, and return a `Phrase`.

    Braces in the values are kept as they are. A template that is already a `Phrase` is returned
    unchanged.
    """
    if isinstance(template, Phrase):
        return template
    written: dict[str, str] = {}

    def write(field: re.Match[str]) -> str:
        if (name := field["name"]) not in values:
            return field[0]
        value = repr(values[name]) if field["quoted"] else values[name]
        written[name] = value if isinstance(value, Phrase) else format(value, field["spec"] or "")
        return written[name]

    return _made(PLACEHOLDER.sub(write, template), template, written)


def joined(*parts: str, by: str = " ") -> str:
    """Join messages, each of which is translated by itself. Empty ones are left out."""
    values = {f"part{number}": phrase(part) for number, part in enumerate(parts) if part}
    return phrase(by.join(f"{{{name}}}" for name in values), **values)


def naming(template: str, names: Iterable[str]) -> Iterator[str]:
    """Yield a message with the names filled into `{names}`; nothing if there are no names."""
    if listed := ", ".join(names):
        yield phrase(template, names=listed)


def counted(number: int, one: str, many: str) -> str:
    """A number with its noun: `1 study has`, `2 studies have`. Its template is `{n} study has`."""
    return phrase(f"{{n}} {one if number == 1 else many}", n=number)


def to_stored(message: str) -> str:
    """A message with its template and values, for a database that the page shows later."""
    import json  # not at the top: `meshpacs --help` imports this module

    if not isinstance(message, Phrase) or not message.values:
        return message
    values = {
        name: [to_stored(value)] if isinstance(value, Phrase) else value
        for name, value in message.values.items()
    }
    return json.dumps([message, message.template, values])


def from_stored(stored: str) -> str:
    """The reverse of `to_stored`. A message without values is stored as its text."""
    import json

    try:
        text, template, values = json.loads(stored)
        values = {k: v if isinstance(v, str) else from_stored(v[0]) for k, v in values.items()}
    except (ValueError, TypeError, AttributeError):
        return phrase(stored)
    return _made(text, template, values)
