"""Turns errors into HTTP responses that say what is wrong, and the remedy."""

from collections.abc import Awaitable, Callable

from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshpacs.common.disk import no_file_handles
from meshpacs.common.errors import Damaged, LocalFault, MeshError, PeerFault, ungrouped
from meshpacs.common.logger import log


def error_json(error: MeshError) -> dict[str, str]:
    """Return an error's description and remedy as JSON."""
    return {"what": error.what, "mend": error.mend}


def error_response(error: MeshError) -> JSONResponse:
    """Return an error with the HTTP status that says who must act (RFC 9110, section 15)."""
    match error:
        case LocalFault():
            status = 400
        case PeerFault():
            status = 502
        case Damaged():
            status = 500
        case _:
            status = 503
    return JSONResponse(error_json(error), status)


class ErrorHandler:
    """Calls an endpoint and turns its errors into responses; none of them ends the node."""

    def __init__(self, endpoint: Callable[[Request], Awaitable[ASGIApp]]) -> None:
        self._endpoint = endpoint

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        started = False

        async def send_and_note(message: Message) -> None:
            nonlocal started
            started = started or message["type"] == "http.response.start"
            await send(message)

        try:
            try:
                with ungrouped():
                    response = await self._endpoint(Request(scope, receive))
            except MeshError as error:
                response = error_response(error)
            await response(scope, receive, send_and_note)
        except Exception as error:
            if isinstance(error, MeshError):  # such as a damaged image within a download
                log.warning("response_broken_off", path=scope["path"], cause=error.what)
            else:
                log.exception("request_failed", path=scope["path"])
            if not started and (fault := no_file_handles(error)) is not None:
                await error_response(fault)(scope, receive, send)
            elif not started:
                body = {
                    "what": "The request failed because of an error in meshpacs.",
                    "mend": "The node's log has the details.",
                }
                await JSONResponse(body, 500)(scope, receive, send)
