"""`Routes`: how a feature offers routes of the admin API, without knowing HTTP.

A feature's `routes.py` has a `Routes`, which `web/admin_api.py` serves. The signature of a handler
is the route's definition:

    @ROUTES.add("POST /v1/retire")
    async def _retire(departures: Departures, *, who: str, confirmed: bool = False) -> object:

- Keyword-only parameters are the keys of the JSON body, or for GET the query parameters.
- The others name attributes of the node, or are `node` for all of it, `send` for the events of a
  stream, `body` for a `Body` that has the keys as its fields, or `upload` (see `Route`).
- The handler returns a view or a dictionary, which is the response.
- Its docstring is the route's note in docs/admin-api.md.
"""

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import cached_property
from inspect import Parameter
from pathlib import Path
from typing import Any, Protocol

import msgspec

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Mutable
from meshpacs.node.core.view_json import Json

Handler = Callable[..., Awaitable[object]]

Upload = Callable[[Any, Any], AbstractAsyncContextManager[object]]
"""Gets the node and the HTTP request, and holds the file that is the request's body."""


class Body(Mutable, forbid_unknown_fields=True):
    """The keys of a request."""


class SendEvents(Protocol):
    """Sends events to the client, each as one line."""

    async def __call__(self, *events: Json) -> None: ...


class Route(Mutable, dict=True):
    """One route, with the parameters that define it."""

    method: str
    path: str
    handler: Handler
    parts: Mapping[str, type]
    """The handler's positional parameters, with their types."""
    keys: Sequence[Parameter]
    last_event: str = ""
    """If set, the response is a stream, and the handler's result is this event at its end."""
    upload: Upload | None = None
    """If set, the request's body is a file, and the keys are query parameters."""

    @cached_property
    def body_type(self) -> type[Body]:
        """The type that validates the keys. It is made on first use, which keeps a start quick."""
        fields: list[Any] = [
            (
                key.name,
                key.annotation,
                msgspec.NODEFAULT if key.default is key.empty else key.default,
            )
            for key in self.keys
        ]
        return self.parts.get("body") or msgspec.defstruct(
            "Body", fields, bases=(Body,), kw_only=True
        )


class Routes(list[Route]):
    """The routes of one feature. Each is written as method and path: `POST /v1/hold`."""

    def add(
        self, route: str, *, last_event: str = "", upload: Upload | None = None
    ) -> Callable[[Handler], None]:
        """Return the decorator that serves a handler."""

        def register(handler: Handler) -> None:
            parameters = inspect.signature(handler).parameters.values()
            keys = [
                parameter for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY
            ]
            parts = {
                parameter.name: parameter.annotation
                for parameter in parameters
                if parameter not in keys
            }
            method, path = route.split()
            self.append(Route(method, path, handler, parts, keys, last_event, upload))

        return register

    def call(self, route: str, part: str, function: Callable[..., object], key: str = "") -> None:
        """Serve a method of the node's `part` without a handler. With `key`: `{key: result}`.

        For POST, the names of the method's parameters are the keys, and so part of the API.
        """

        async def handler(instance: object, /, **keys: object) -> object:
            result = getattr(instance, function.__name__)(**keys)
            result = await result if inspect.isawaitable(result) else result
            return {key: result} if key else result

        method, path = route.split()
        _self, *keys = inspect.signature(function).parameters.values()
        owner = function.__globals__[function.__qualname__.partition(".")[0]]
        self.append(Route(method, path, handler, {part: owner}, keys if method == "POST" else ()))


def absolute_path(path: str) -> Path:
    """A path in a request.

    Raises:
        LocalFault: it is relative.
    """
    if not Path(path).is_absolute():
        raise LocalFault("The path {path} is relative.", "Use an absolute path.").format(path=path)
    return Path(path)
