"""`Routes`: how a feature offers routes of the admin API, without knowing HTTP.

A feature's `routes.py` has a `Routes`, which `web/admin_api.py` serves. A handler gets the node and
the decoded body, or the query parameters, and returns a view. Each `routes.py` says by a protocol
which parts of the node it needs.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from meshpacs.common.errors import LocalFault
from meshpacs.node.core.view_json import Json

N_contra = TypeVar("N_contra", contravariant=True)
B = TypeVar("B", bound="Body")

Parameters = Mapping[str, str]


class Body(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body of a POST request; this class itself for one without parameters."""


class SendEvents(Protocol):
    """Sends events to the client, each as one line."""

    async def __call__(self, *events: Json) -> None: ...


@dataclass(frozen=True, slots=True)
class Route:
    """One route: GET if it has no type of body, else POST."""

    path: str
    body_type: type[Body] | None
    handler: Callable[..., Awaitable[Any]]
    streams: bool = False
    """The handler also gets `SendEvents`, and returns nothing."""


class Routes(Generic[N_contra]):
    """The routes of one feature. The methods return decorators for handlers."""

    def __init__(self) -> None:
        self.all: list[Route] = []

    def get(self, path: str) -> Callable[[Callable[[N_contra, Parameters], Awaitable[Any]]], None]:
        return lambda handler: self.all.append(Route(path, None, handler))

    def post(
        self, path: str, body_type: type[B]
    ) -> Callable[[Callable[[N_contra, B], Awaitable[Any]]], None]:
        return lambda handler: self.all.append(Route(path, body_type, handler))

    def stream(
        self, path: str, body_type: type[B]
    ) -> Callable[[Callable[[N_contra, B, SendEvents], Awaitable[None]]], None]:
        """Add a POST route that answers with events while it works."""
        return lambda handler: self.all.append(Route(path, body_type, handler, streams=True))


def absolute_path(path: str) -> Path:
    """A path in a request.

    Raises:
        LocalFault: it is relative.
    """
    if not Path(path).is_absolute():
        raise LocalFault(f"The path {path} is relative.", "Use an absolute path.")
    return Path(path)
