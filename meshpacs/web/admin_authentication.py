"""Checks that a request to the admin API has the token and does not come from a web page."""

import hmac
import ipaddress
from urllib.parse import unquote

import trio
from starlette.datastructures import Headers
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_ADMIN_BODY_BYTES, MAX_HTTP_BODY_BYTES

BODY_S = 15.0
"""Seconds in which a request's body must arrive."""

USER = "x-user"
"""Header with the name of the user who runs a command, for the audit log."""

ON_TOKEN = "on_token"  # noqa: S105 - a key, not a token
"""Key in a connection's ASGI state: the function to call once the connection has sent the token."""


class AccessMiddleware:
    """ASGI middleware that checks host, origin, token and declared size before anything else."""

    def __init__(self, app: ASGIApp, *, token: str, host: str) -> None:
        """Protect `app`; `host` is the name or address on which the API listens."""
        self._app = app
        self._authorization = f"Bearer {token}".encode()
        self._host = host.lower()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
            return
        if scope["type"] != "http":
            return  # the server closes a WebSocket that nobody accepts
        refusal = self._refusal(Headers(scope=scope))
        if refusal is None:
            if on_token := scope.get("state", {}).get(ON_TOKEN):
                on_token()
            act_for(ActingUser(unquote(Headers(scope=scope).get(USER, ""))[:64] or "command line"))
            await self._app(scope, receive, send)
            return
        status, what, mend = refusal
        await JSONResponse({"what": what, "mend": mend}, status)(scope, receive, send)

    def _refusal(self, headers: Headers) -> tuple[int, str, str] | None:
        # DNS rebinding: a page in the operator's browser can let its own host name resolve to this
        # host. The browser then sends that name as Host, and mostly an Origin.
        if not self._is_own_host(headers.get("host", "")) or "origin" in headers:
            return (
                421,
                "This API does not serve web pages.",
                "Use the meshpacs command, or an HTTP client that is not a browser.",
            )
        authorization = headers.get("authorization", "").encode()
        if not hmac.compare_digest(authorization, self._authorization):
            return (
                401,
                "The token is missing or wrong.",
                "Send `Authorization: Bearer …` with the content of admin.token in the home.",
            )
        length = headers.get("content-length", "0")
        if not length.isdigit() or int(length) > MAX_ADMIN_BODY_BYTES:
            fault = _too_large(MAX_ADMIN_BODY_BYTES)
            return 413, fault.what, fault.mend
        return None

    def _is_own_host(self, host: str) -> bool:
        """Whether a Host header is an IP address, localhost, or the name the API listens on."""
        name = host.lower()
        name = name[1:].partition("]")[0] if name.startswith("[") else name.partition(":")[0]
        if name in ("localhost", self._host):
            return True
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return False
        return True


def _too_large(limit: int) -> LocalFault:
    return LocalFault(f"The request's body has more than {limit} bytes.", "Send less at a time.")


async def read_body(receive: Receive, limit: int = MAX_HTTP_BODY_BYTES) -> bytes:
    """Return a request's body.

    Raises:
        LocalFault: it is larger than `limit`, or did not arrive in time.
    """
    body = bytearray()
    with trio.move_on_after(BODY_S):
        while True:
            message = await receive()
            if message["type"] == "http.disconnect":
                break
            body += message.get("body", b"")
            if len(body) > limit:
                raise _too_large(limit)
            if not message.get("more_body", False):
                return bytes(body)
    raise LocalFault("The request's body is incomplete.", "Send the request again.")
