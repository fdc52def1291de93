"""Serves an ASGI application by HTTP/1.0 and 1.1, on trio with anycorn.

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
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import anyio
import h11
import trio
from anycorn import Config
from anycorn.app_wrappers import ASGIWrapper
from anycorn.events import Closed, Event, RawData, SendFile, Updated
from anycorn.tcp_server import TCPServer
from anycorn.typing import ConnectionState
from anycorn.worker_context import WorkerContext
from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshpacs.common import connection_limits
from meshpacs.common.addresses import is_loopback, parse_address, write_address
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import ADMIN_TOKEN_TIMEOUT_S
from meshpacs.common.phrases import phrase
from meshpacs.web.admin_authentication import ON_TOKEN
from meshpacs.web.http_connection import (
    BODY_FOLLOWS,
    EVENTS,
    RECEIVE_BYTES,
    THREAD_BODY,
    HttpConnection,
    ThreadBody,
)

FINISH_S = 1.0
"""Seconds that open requests may take once the node stops; the whole stop takes at most 5."""

WEBSOCKET_BYTES = 128 * 1024
"""Longest message of a WebSocket. Browsers that open links send up to 80 KiB."""

PING_S = 30.0
"""Seconds between two pings on a WebSocket, so that a browser which has vanished is noticed."""

TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS connection (RFC 8446 5.1)."""

SEND_FILE = "http.response.zerocopysend"
"""The ASGI extension for sending a part of an open file."""

RESET_S = 0.05
"""Seconds between two looks whether a client that no longer sends is still there."""

FIRST_BYTES = b"HTTP/1.1 "
"""The beginning of every response."""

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
    async with trio.open_nursery() as connections:
        async with trio.open_nursery() as accepting:
            accept = partial(server.callers.accept, connections=connections)
            await accepting.start(accept, [listener], server.serve)
            task_status.started(write_address(name[0], name[1]))
            await stop.wait()
            accepting.cancel_scope.cancel()
        await server.finish()
        connections.cancel_scope.cancel()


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
        self._context = WorkerContext(None)
        self._open: dict[HttpConnection, trio.Event] = {}
        """Each connection, and the event of its end."""
        self._app = app
        self._config = Config()
        self._config.accesslog = None
        self._config.errorlog = logging.getLogger("anycorn.error")
        self._config.include_server_header = False
        self._config.websocket_max_message_size = WEBSOCKET_BYTES
        self._config.websocket_ping_interval = PING_S
        self._config.websocket_permessage_deflate = False  # encrypted images do not compress

    async def serve(self, stream: trio.SocketStream) -> None:
        """Serve one connection."""
        with self.callers.enter(connection_limits.peer_address(stream)) as caller, caller.scope:
            caller.scope.deadline = trio.current_time() + ADMIN_TOKEN_TIMEOUT_S
            sock = socket.socket(fileno=stream.socket.detach())
            with self._connection(sock) as connection:
                if app := await self._begin(sock, connection):
                    state = ConnectionState({ON_TOKEN: partial(self._token_received, caller)})
                    await _Requests(app, self._config, self._context, state, connection).run()

    @contextmanager
    def _connection(self, sock: socket.socket) -> Iterator[HttpConnection]:
        connection = HttpConnection(sock, self._send_s)
        self._open[connection] = trio.Event()
        try:
            yield connection
        finally:
            self._open.pop(connection).set()
            connection.close()

    async def finish(self) -> None:
        """Give open requests `FINISH_S`, then close their connections, which ends all writes."""
        await self._context.terminated.set()
        with trio.move_on_after(FINISH_S):
            for ended in list(self._open.values()):
                await ended.wait()
        for connection in self._open:
            connection.close()

    async def _begin(self, sock: socket.socket, connection: HttpConnection) -> ASGIApp | None:
        """Start TLS if the client does, and choose the application for the connection.

        Returns None if there is no certificate, or if the connection or handshake fails.
        """
        try:
            is_local = is_loopback(sock.getpeername()[0])
            if self._tls is None:
                return self._app
            await trio.lowlevel.wait_readable(sock)
            if sock.recv(1, socket.MSG_PEEK) != TLS_HANDSHAKE:
                return partial(_if_for_this_host, self._app) if is_local else _to_https
            if (context := self._tls()) is None:
                return None
            await connection.start_tls(context)
        except (OSError, anyio.BrokenResourceError, anyio.EndOfStream):
            return None
        return self._app

    def _token_received(self, caller: connection_limits.LimitedConnection) -> None:
        self.callers.known(caller)
        caller.scope.deadline = float("inf")


class _Requests(TCPServer):
    """anycorn's server of one connection, which sends a `ThreadBody` in place of a file.

    So anycorn frames and counts the bytes without seeing them. Real files are sent like everything
    else: with `os.sendfile`, it would wait without limit for a client that does not read.
    """

    def __init__(
        self,
        app: ASGIApp,
        config: Config,
        context: WorkerContext,
        state: ConnectionState,
        connection: HttpConnection,
    ) -> None:
        wrapped = ASGIWrapper(partial(self._answer, app))
        super().__init__(wrapped, config, context, state, connection)  # type: ignore[arg-type]
        self._connection = connection
        self._body: ThreadBody | None = None
        self._sends_events = False
        self._head: bytes | None = None
        """The head of a response that waits for its body; empty until anycorn has written it."""
        self._has_written = False
        """Whether the client has been sent anything since its current request began."""
        self._sent_ahead = b""
        """The bytes of the next write that the client has already."""
        self.send_lock = anyio.Lock(fast_acquire=True)
        self._idle_until_s = trio.current_time() + config.keep_alive_timeout
        """When the idle connection is closed; infinite during a request."""

    async def _idle_timeout(self) -> None:
        """Close an idle connection. anycorn would start a task for that after each request."""
        stopping, most_s = self.context.terminated, self.config.keep_alive_timeout
        while not stopping.is_set() and (left_s := self._idle_until_s - trio.current_time()) > 0:
            with trio.move_on_after(min(left_s, most_s)):
                await stopping.wait()
        if self._idle_until_s < math.inf:  # else it is closed after its response
            with trio.move_on_after(FINISH_S, shield=True):
                await self._initiate_server_close()

    async def _read_data(self) -> None:
        # anycorn has no setting against HTTP/2, for which these limits and timeouts are not made.
        http: Any = self.protocol.protocol
        http._check_protocol = _ignore_http_2  # noqa: SLF001
        http.can_read = _Pipeline(partial(self._watch_client, http.connection))
        with suppress(anyio.BrokenResourceError):
            with suppress(anyio.EndOfStream):
                while True:
                    await self.protocol.handle(RawData(await self._connection.receive()))
            if http.connection.their_state in (h11.DONE, h11.MUST_CLOSE):
                await self._finish_response()
        await self.protocol.handle(Closed())
        await self.idle_task.stop()

    async def _watch_client(self, parser: h11.Connection) -> None:
        """Read ahead while a pipelined request waits for its turn, until the client has left."""
        with suppress(anyio.EndOfStream):
            while len(parser.trailing_data[0]) < RECEIVE_BYTES:
                parser.receive_data(await self._connection.receive())
        await self._finish_response()

    async def _finish_response(self) -> None:
        """Wait for the response to a client that has closed its sending side (RFC 9112 9.6).

        A client that has left looks the same until a write resets the connection, so the
        first bytes of a late response are sent ahead. A stream of events may write nothing for
        long, so its client counts as gone once the stream has begun.
        """
        if not self._sends_events:
            while self._idle_until_s == math.inf and self._connection.is_open:
                await trio.sleep(RESET_S)  # the system wakes no task for a reset after the end
                if not self._has_written:
                    self._has_written, self._sent_ahead = True, FIRST_BYTES
                    await self._write(FIRST_BYTES)

    async def _answer(self, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        extensions = scope.setdefault("extensions", {})
        extensions.pop("http.response.pathsend", None)
        extensions.pop(SEND_FILE, None)
        if scope["http_version"] == "1.1":
            extensions[THREAD_BODY] = {}
        elif scope["type"] == "http" and not scope["http_version"].startswith("1."):
            error = {"what": "This server does not speak that version.", "mend": "Use HTTP/1.1."}
            app = JSONResponse(error, 505, {"Connection": "close"})
        await app(scope, receive, partial(self._send_message, send))

    async def _send_message(self, send: Send, message: Message) -> None:
        if message["type"] == "http.response.start":
            self._sends_events = (b"content-type", EVENTS) in message.get("headers", ())
        if message.get(BODY_FOLLOWS):
            self._head = b""
        if message["type"] != THREAD_BODY:
            await send(message)
            return
        self._body = body = message["body"]
        file = {"file": _NoFile(), "offset": 0, "count": body.size}
        try:
            await send({"type": SEND_FILE, "more_body": True, **file})
        finally:
            self._body = None

    async def protocol_send(self, event: Event) -> None:
        if isinstance(event, Updated):
            self._sends_events = False
            if not event.idle:
                self._has_written = False
            idle_s = self.config.keep_alive_timeout if event.idle else math.inf
            self._idle_until_s = trio.current_time() + idle_s
            return
        if isinstance(event, RawData):
            if self._head == b"":
                self._head = event.data
                return
            if self._head is not None:
                event, self._head = RawData(self._head + event.data), None
            if not event.data:
                return
        if not isinstance(event, RawData | SendFile):
            await super().protocol_send(event)
            return
        try:
            if isinstance(event, SendFile):
                assert self._body is not None
                async with self.send_lock:
                    await self._connection.send_body(self._body)
            else:
                data = event.data[len(self._sent_ahead) :]
                self._has_written, self._sent_ahead = True, b""
                await self._write(data)
        except anyio.BrokenResourceError:
            await self.protocol.handle(Closed())

    async def _write(self, data: bytes) -> None:
        async with self.send_lock:
            with trio.CancelScope(shield=True):  # as anycorn does, but without anyio
                await self._connection.send(data)


class _Pipeline:
    """Replaces the event for which anycorn waits while a pipelined request is not yet in turn.

    With its own, nobody reads the connection meanwhile, and it is never set if the client leaves.
    """

    def __init__(self, watch_client: Callable[[], Awaitable[None]]) -> None:
        self._watch_client = watch_client
        self._waiting = trio.CancelScope()

    async def clear(self) -> None:
        self._waiting = trio.CancelScope()

    async def set(self) -> None:
        self._waiting.cancel()

    async def wait(self) -> None:
        with self._waiting:
            await self._watch_client()
        if not self._waiting.cancel_called:
            raise anyio.BrokenResourceError


async def _ignore_http_2(_request: h11.Request) -> None:
    """Answer a request for an upgrade to HTTP/2 like any other."""


class _NoFile:
    def fileno(self) -> int:
        return -1


async def _if_for_this_host(app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Serve a plain HTTP request only if it is from a browser or a proxy on this host.

    Other clients can arrive on loopback through a forwarded port, and are sent to HTTPS.
    """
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
