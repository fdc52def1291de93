"""Refuses DICOMweb requests of unknown callers."""

from starlette.datastructures import Headers
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshpacs.web.callers import CALLER, Callers

CHALLENGES = 'Bearer realm="meshpacs", Basic realm="meshpacs", charset="UTF-8"'


class CallerMiddleware:
    """ASGI middleware that refuses requests of unknown callers."""

    def __init__(self, app: ASGIApp, callers: Callers) -> None:
        self._app = app
        self._callers = callers

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
            return

        async def send_and_log(message: Message) -> None:
            if message.get("status") == 403:
                self._callers.log_forbidden(f"{scope.get('method')} /dicomweb")
            await send(message)

        caller = self._callers.find(scope)
        if caller is not None:
            await self._app({**scope, CALLER: caller}, receive, send_and_log)
            return
        if scope["type"] != "http":
            return  # the server closes a WebSocket that nobody accepts
        body = {
            "what": "The token is missing or wrong, or has expired.",
            "mend": "Make one with `meshpacs token add NAME`, and send it as `Authorization: "
            "Bearer TOKEN`, or as the password of any user.",
        }
        # A page's own requests get no challenge: the browser would ask for a password of its own.
        sent = Headers(scope=scope)
        from_page = "sec-fetch-site" in sent or self._callers.secret(sent)
        headers = {} if from_page else {"WWW-Authenticate": CHALLENGES}
        await JSONResponse(body, 401, headers=headers)(scope, receive, send)
