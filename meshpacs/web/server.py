"""Serves an ASGI application on trio with anycorn.

This file accepts the connections itself. anycorn's own loop, and the node with it, ends when the
process may open no more files, and it does not limit connections that never send a request.
"""

import errno
import logging
import math
import re
import socket
import ssl
import sys
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import anyio.abc
import trio
from anycorn import Config
from anycorn.app_wrappers import ASGIWrapper
from anycorn.tcp_server import TCPServer
from anycorn.typing import ConnectionState
from anycorn.worker_context import WorkerContext
from anyio.streams.tls import TLSStream
from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from meshpacs.common import connection_limits
from meshpacs.common.addresses import is_loopback, parse_address, write_address
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import ADMIN_TOKEN_TIMEOUT_S
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.web.admin_authentication import ON_TOKEN

FINISH_S = 1.0
"""Seconds that open requests may take once the node stops; the whole stop takes at most 5."""

SEND_BYTES = 256 * 1024
"""Bytes that a client must take within `send_s`: a connection of 35 kbit/s does so in 60 s."""

WEBSOCKET_BYTES = 128 * 1024
"""Longest message of a WebSocket. Browsers that open links send up to 80 KiB."""

PING_S = 30.0
"""Seconds between two pings on a WebSocket, so that a browser which has vanished is noticed."""

TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS connection (RFC 8446 5.1)."""

BACKLOG = 128
"""Connections that the system holds until they are accepted."""


async def serve_http(
    app: ASGIApp,
    address: str,
    stop: trio.Event,
    *,
    setting: str = "http",
    callers: connection_limits.ConnectionLimiter | None = None,
    tls: Callable[[], ssl.SSLContext | None] | None = None,
    send_s: float = math.inf,
    else_any_port: bool = False,
    task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve until `stop` is set; `task_status` reports the bound address.

    `setting` is the table of config.toml that has the address. `callers` limits the connections, by
    default as for the admin API. `tls` returns the TLS context for a new connection, or None to
    refuse it; without `tls`, connections are not encrypted. With it, only clients on this host may
    do without, and others are sent to https. A client that reads nothing for `send_s` seconds is
    disconnected. With `else_any_port` another port is taken if this one is in use.

    Raises:
        LocalFault: the address cannot be used; the error names it.
    """
    try:
        listener = await _listen(address)
    except OSError as error:
        if not (else_any_port and error.errno == errno.EADDRINUSE):
            raise LocalFault(
                "Cannot listen on {address}: {cause}.",
                "Choose another address with --{setting}-listen, or {setting}.listen in "
                "config.toml.",
            ).format(
                address=address, cause=phrase(error.strerror or str(error)), setting=setting
            ) from error
        listener = await _listen(write_address(parse_address(address)[0], 0))
    name = listener.socket.getsockname()
    server = _Server(app, callers or connection_limits.admin_connection_limiter(), tls, send_s)
    async with trio.open_nursery() as connections, trio.open_nursery() as accepting:
        accept = partial(server.callers.accept, connections=connections)
        await accepting.start(accept, [listener], server.serve)
        task_status.started(write_address(name[0], name[1]))
        await stop.wait()
        accepting.cancel_scope.cancel()
        await server.context.terminated.set()
        connections.cancel_scope.deadline = trio.current_time() + FINISH_S


class _Server:
    """The state that all connections share: anycorn's settings, and the limit on callers."""

    def __init__(
        self,
        app: ASGIApp,
        callers: connection_limits.ConnectionLimiter,
        tls: Callable[[], ssl.SSLContext | None] | None,
        send_s: float,
    ) -> None:
        self.callers = callers
        self._tls = tls
        self._send_s = send_s
        self.context = WorkerContext(None)
        self._app = _without_sendfile(app)
        self._config = Config()
        self._config.accesslog = None
        self._config.errorlog = logging.getLogger("anycorn.error")
        self._config.include_server_header = False
        self._config.websocket_max_message_size = WEBSOCKET_BYTES
        self._config.websocket_ping_interval = PING_S
        self._config.websocket_permessage_deflate = False  # encrypted images do not compress

    async def serve(self, stream: trio.SocketStream) -> None:
        """Serve one connection. Raises nothing."""
        with self.callers.enter(connection_limits.peer_address(stream)) as caller, caller.scope:
            caller.scope.deadline = trio.current_time() + ADMIN_TOKEN_TIMEOUT_S
            try:
                # anycorn needs anyio's stream, so the socket is taken out of trio's.
                with socket.socket(fileno=stream.socket.detach()) as sock:
                    await self._serve_socket(sock, caller)
            except Exception:
                # An error in one connection must not end the others.
                log.exception("http_connection_failed")

    async def _serve_socket(
        self, sock: socket.socket, caller: connection_limits.LimitedConnection
    ) -> None:
        try:
            stream = await anyio.abc.SocketStream.from_socket(sock)
        except ValueError:  # the caller has already disconnected
            return
        served: anyio.abc.SocketStream | TLSStream | None = stream
        app = self._app
        if self._tls is not None:
            try:
                await trio.lowlevel.wait_readable(sock)
                is_tls = sock.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE
                is_local = is_loopback(sock.getpeername()[0])
            except OSError:
                return
            if is_tls:
                served = await _encrypted(stream, self._tls())
            else:
                app = partial(_if_for_this_host, app) if is_local else _to_https
        if served is None:
            return
        state = ConnectionState({ON_TOKEN: partial(self._token_received, caller)})
        timed = _TimedStream(served, self._send_s)
        server = TCPServer(ASGIWrapper(app), self._config, self.context, state, timed)  # type: ignore[arg-type]
        await server.run()

    def _token_received(self, caller: connection_limits.LimitedConnection) -> None:
        self.callers.known(caller)
        caller.scope.deadline = float("inf")


class _TimedStream(anyio.abc.ByteStream):
    """A connection that is closed when its client stops reading.

    anycorn shields each write, so that cancelling the connection's task does not end one.
    """

    def __init__(self, stream: anyio.abc.ByteStream, send_s: float) -> None:
        self._stream = stream
        self._send_s = send_s
        self._socket: socket.socket | None = None
        """The raw socket; None if the connection uses TLS."""
        if isinstance(stream, anyio.abc.SocketStream):
            self._socket = stream.extra(  # noqa: S610  # this is no Django
                anyio.abc.SocketAttribute.raw_socket
            )

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        return self._stream.extra_attributes

    async def send(self, item: bytes) -> None:
        if self._socket is not None:
            await self._send_to_socket(self._socket, memoryview(item))
            return
        for start in range(0, len(item), SEND_BYTES):
            with trio.move_on_after(self._send_s) as sending:
                await self._stream.send(item[start : start + SEND_BYTES])
            if sending.cancelled_caught:
                await self._stream.aclose()
                raise anyio.BrokenResourceError

    async def _send_to_socket(self, sock: socket.socket, left: memoryview) -> None:
        """Send directly: the overhead of trio and anyio for a piece takes longer than sending."""
        taken = 0
        with trio.move_on_after(self._send_s) as sending:
            while left:
                try:
                    sent = sock.send(left)
                except BlockingIOError:
                    await trio.lowlevel.wait_writable(sock)
                    continue
                except OSError as error:
                    raise anyio.BrokenResourceError from error
                left = left[sent:]
                taken += sent
                if taken >= SEND_BYTES:
                    taken = 0
                    sending.deadline = trio.current_time() + self._send_s
            await trio.lowlevel.cancel_shielded_checkpoint()
        if sending.cancelled_caught:
            await self._stream.aclose()
            raise anyio.BrokenResourceError

    async def receive(self, max_bytes: int = 65536) -> bytes:
        return await self._stream.receive(max_bytes)

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()


def _without_sendfile(app: ASGIApp) -> ASGIApp:
    """The application, sending files like everything else.

    anycorn can send them by `os.sendfile`, but then waits without limit for a client that does not
    read, also when the node stops.
    """

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        scope.get("extensions", {}).pop("http.response.pathsend", None)
        await app(scope, receive, send)

    return answer


async def _if_for_this_host(app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Serve a browser or a proxy on this host. A forwarded port brings other clients."""
    headers = Headers(scope=scope)
    host = re.sub(r":[0-9]*$", "", headers.get("host", "")).strip("[]")
    is_private = is_loopback(host) or "x-forwarded-proto" in headers or "x-forwarded-for" in headers
    await (app if is_private else _to_https)(scope, receive, send)


async def _to_https(scope: Scope, receive: Receive, send: Send) -> None:
    """Redirect a browser. Refuse other clients, which would go on sending their token in clear."""
    if scope["type"] != "http":
        return
    request = Request(scope)
    error = {"what": "This address needs TLS.", "mend": "Use https:// instead of http://."}
    response: Response = JSONResponse(error, 400)
    if request.method == "GET" and "authorization" not in request.headers:
        response = RedirectResponse(request.url.replace(scheme="https"))
    await response(scope, receive, send)


async def _encrypted(
    stream: anyio.abc.SocketStream, context: ssl.SSLContext | None
) -> TLSStream | None:
    """Do the TLS handshake; None if there is no certificate, or the caller fails."""
    if context is None:
        return None
    try:
        # Callers close connections without the closing message of TLS, which HTTP does not need.
        return await TLSStream.wrap(
            stream, server_side=True, ssl_context=context, standard_compatible=False
        )
    except (OSError, anyio.BrokenResourceError, anyio.EndOfStream):
        return None


async def _listen(address: str) -> trio.SocketListener:
    """Open a listening socket. Raises OSError."""
    host, port = parse_address(address, any_port=True)
    resolved = await trio.socket.getaddrinfo(
        host, port, type=trio.socket.SOCK_STREAM, flags=trio.socket.AI_PASSIVE
    )
    family, _, _, _, socket_address = resolved[0]
    sock = trio.socket.socket(family, trio.socket.SOCK_STREAM)
    try:
        if sys.platform != "win32":
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        await sock.bind(socket_address)
        sock.listen(BACKLOG)
    except BaseException:
        sock.close()
        raise
    return trio.SocketListener(sock)
