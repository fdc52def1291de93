"""Reads the media types that a client accepts (RFC 9110 12.5.1, PS3.18 8.7)."""

import re
from collections.abc import Mapping
from functools import lru_cache

from starlette.requests import Request

from meshpacs.common.structs import Frozen

_PART = re.compile(r'(?:"(?:\\.|[^"\\])*"|[^,;"])+|[,;]')
"""Matches a separator, or the text between separators. A quoted separator counts as text."""


class MediaRange(Frozen):
    """One media type, possibly with `*`, and its parameters.

    Everything is in lower case except the values of the parameters.
    """

    name: str
    parameters: Mapping[str, str]


def accepted_media(request: Request) -> tuple[MediaRange, ...]:
    """The media types that a request accepts, the preferred ones first; by default `*/*`.

    The query parameter `accept` replaces the header, for clients that cannot set it (PS3.18 8.3.3).
    """
    text = request.query_params.get("accept") or ", ".join(request.headers.getlist("accept"))
    return _parse_repeated(text) or (MediaRange("*/*", {}),)


def parse_accept(text: str) -> tuple[MediaRange, ...]:
    """Parse the value of an Accept header. Entries that cannot be parsed are skipped."""
    ranges: list[tuple[float, MediaRange]] = []
    parts: list[str] = []
    for part in [*_PART.findall(text), ","]:
        if part == ",":
            if parts and "/" in parts[0]:
                parameters = dict(map(_parameter, parts[1:]))
                weight = _weight(parameters.pop("q", "1"))
                if weight > 0:
                    # In an address, `+` without escaping arrives as a blank.
                    name = parts[0].lower().replace(" ", "+")
                    ranges.append((weight, MediaRange(name, parameters)))
            parts = []
        elif part != ";" and part.strip():
            parts.append(part.strip())
    return tuple(media for _, media in sorted(ranges, key=lambda pair: -pair[0]))


_parse_repeated = lru_cache(maxsize=16)(parse_accept)
"""A viewer sends the same header with each image."""


def _parameter(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")
    value = value.strip()
    if len(value) > 1 and value[0] == value[-1] == '"':
        value = re.sub(r"\\(.)", r"\1", value[1:-1])
    return name.strip().lower(), value


def _weight(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return 1.0
