"""`HttpRequests`: serves the requests of one connection with anycorn's HTTP/1 protocol.

anycorn's own `TCPServer` is not used. Its timer task, task groups and queues go through anyio,
which is a large part of the cost of a request on a new connection.
"""

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import anyio
import h11
import trio
from anycorn import Config
from anycorn.events import Closed, Event, RawData, SendFile, Updated
from anycorn.protocol.h11 import H11Protocol
from anycorn.typing import ConnectionState
from anycorn.utils import default_tls_extension
from anycorn.worker_context import WorkerContext
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshpacs.web.http_connection import (
    BODY_FOLLOWS,
    EVENTS,
    RECEIVE_BYTES,
    THREAD_BODY,
    HttpConnection,
    ThreadBody,
)

SEND_FILE = "http.response.zerocopysend"
"""The ASGI extension for sending a part of an open file."""

RESET_S = 0.05
"""Seconds between two looks whether a client that no longer sends is still there."""

FIRST_BYTES = b"HTTP/1.1 "
"""The beginning of every response."""


class HttpRequests:
    """The server of one connection. It gives anycorn a `ThreadBody` in place of a file.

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
        self._app = app
        self._config = config
        self._context = context
        self._state = state
        self._protocol: Any
        self._connection = connection
        self._body: ThreadBody | None = None
        self._sends_events = False
        self._head: bytes | None = None
        """The head of a response that waits for its body; empty until anycorn has written it."""
        self._has_written = False
        """Whether the client has been sent anything since its current request began."""
        self._sent_ahead = b""
        """The bytes of the next write that the client has already."""
        self._send_lock = anyio.Lock(fast_acquire=True)
        self._reading = trio.move_on_at(trio.current_time() + config.keep_alive_timeout)
        """Its deadline ends an idle connection, and is infinite during a request."""

    async def run(self) -> None:
        """Serve until the connection and all its requests have ended."""
        try:
            client, server = self._connection.addresses()
        except OSError:  # the client has reset the connection
            return
        if self._context.terminated.is_set():
            return
        async with trio.open_nursery() as nursery:
            app: Any = self._answer
            tasks: Any = _Tasks(nursery)
            self._protocol = H11Protocol(
                app, self._config, self._context, tasks, self._state, client, server,
                self._send_event, default_tls_extension() if self._connection.has_tls else None,
            )  # fmt: skip
            # anycorn has no setting against HTTP/2, for which the limits and timeouts are not made.
            self._protocol._check_protocol = _ignore_http_2  # noqa: SLF001
            self._protocol.can_read = _Pipeline(self._watch_client)
            with self._reading, suppress(anyio.BrokenResourceError):
                await self._read()
            if self._reading.cancelled_caught:
                self._connection.close()
            await self._protocol.handle(Closed())
        await self._close()

    def end_if_idle(self) -> None:
        """End the connection unless a request is open."""
        if not self._is_answering:
            self._reading.cancel()

    @property
    def _is_answering(self) -> bool:
        return self._reading.deadline == math.inf

    async def _close(self) -> None:
        with suppress(OSError):
            await self._connection.send_eof()
        self._connection.close()

    async def _read(self) -> None:
        with suppress(anyio.EndOfStream):
            while True:
                await self._protocol.handle(RawData(await self._connection.receive()))
        if self._protocol.connection.their_state in (h11.DONE, h11.MUST_CLOSE):
            await self._finish_response()

    async def _watch_client(self) -> None:
        """Read ahead while a pipelined request waits for its turn, until the client has left."""
        parser: h11.Connection = self._protocol.connection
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
            while self._is_answering and self._connection.is_open:
                await trio.sleep(RESET_S)  # the system wakes no task for a reset after the end
                if not self._has_written:
                    self._has_written = True
                    self._sent_ahead = FIRST_BYTES
                    await self._write(FIRST_BYTES)

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._app
        if scope["type"] == "http":  # the messages of a WebSocket must not wait behind a long queue
            self._connection.allow_unsent()
        extensions = scope.setdefault("extensions", {})
        extensions.pop("http.response.pathsend", None)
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

    async def _send_event(self, event: Event) -> None:
        if isinstance(event, Updated):
            self._sends_events = False
            if not event.idle:
                self._has_written = False
            idle_s = self._config.keep_alive_timeout if event.idle else math.inf
            self._reading.deadline = trio.current_time() + idle_s
            return
        if isinstance(event, RawData):
            if self._head == b"":
                self._head = event.data
                return
            if self._head is not None:
                event = RawData(self._head + event.data)
                self._head = None
            if not event.data:
                return
        if not isinstance(event, RawData | SendFile):
            await self._close()
            await self._protocol.handle(Closed())
            return
        try:
            if isinstance(event, SendFile):
                assert self._body is not None
                async with self._send_lock:
                    await self._connection.send_body(self._body)
            else:
                data = event.data[len(self._sent_ahead) :]
                self._has_written = True
                self._sent_ahead = b""
                await self._write(data)
        except anyio.BrokenResourceError:
            await self._protocol.handle(Closed())

    async def _write(self, data: bytes) -> None:
        async with self._send_lock:
            with trio.CancelScope(shield=True):  # as anycorn does, but without anyio
                await self._connection.send(data)


class _Tasks:
    """The task group that anycorn's protocol expects, as a nursery."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.spawn = nursery.start_soon

    async def spawn_app(
        self,
        app: ASGIApp,
        config: Config,
        scope: Scope,
        send: Callable[[Message | None], Awaitable[None]],
    ) -> Send:
        """Start the application for one request; return the function that queues its messages.

        The queue lets other tasks run only when it is empty or full.
        """
        to_app, messages = trio.open_memory_channel[Message](config.max_app_queue_size)

        async def put(message: Message) -> None:
            with suppress(trio.BrokenResourceError):  # the application has ended
                with suppress(trio.WouldBlock):
                    to_app.send_nowait(message)
                    return
                await to_app.send(message)

        async def receive() -> Message:
            with suppress(trio.WouldBlock):
                return messages.receive_nowait()
            return await messages.receive()

        async def run() -> None:
            try:
                with messages:
                    await app(scope, receive, send)
            except* Exception:  # noqa: BLE001
                await config.log.exception("Error in ASGI Framework")
            await send(None)  # ends an unfinished response

        self.spawn(run)
        return put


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
