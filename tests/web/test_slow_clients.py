"""Slow and idle HTTP connections are closed, and do not keep others out."""

import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import trio
import trio.testing
from starlette.responses import FileResponse, Response
from starlette.types import Receive, Scope, Send
from structlog.testing import capture_logs

from meshpacs.common import limits
from meshpacs.common.addresses import parse_address
from meshpacs.common.limits import (
    ADMIN_TOKEN_TIMEOUT_S,
    MAX_ADMIN_CLIENTS,
    MAX_UNIDENTIFIED_ADMIN_CLIENTS,
)
from meshpacs.daemon import OPEN_FILES
from meshpacs.web.admin_api import admin_app
from meshpacs.web.admin_authentication import BODY_S
from meshpacs.web.admin_json import cancel_on_disconnect
from meshpacs.web.http_requests import HttpRequests
from meshpacs.web.server import serve_http
from tests.node.fake_node_service import FakeNodeService
from tests.web.asgi_client import TOKEN

HEAD = b"POST /v1/find HTTP/1.1\r\nHost: 127.0.0.1\r\n"
BEARER = b"Authorization: Bearer " + TOKEN.encode() + b"\r\n"
REQUEST = b"GET /v1/status HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n" + BEARER + b"\r\n"


@asynccontextmanager
async def served() -> AsyncIterator[str]:
    stop = trio.Event()
    app = admin_app(FakeNodeService(), token=TOKEN, host="127.0.0.1")
    async with trio.open_nursery() as nursery:
        yield await nursery.start(serve_http, app, "127.0.0.1:0", stop)
        stop.set()


async def connect(address: str) -> trio.SocketStream:
    return await trio.open_tcp_stream(*parse_address(address))


async def send_slowly(stream: trio.SocketStream) -> None:
    """Send a byte each second until the connection is closed."""
    try:
        while True:
            await stream.send_all(b"x")
            await trio.sleep(1)
    except (trio.BrokenResourceError, trio.ClosedResourceError):
        pass


async def answer_to_slow_request(address: str, first: bytes) -> tuple[bytes, float]:
    """Send this, then a byte each second; return the answer and the seconds until the end."""
    received = bytearray()
    async with await connect(address) as stream, trio.open_nursery() as nursery:
        began = trio.current_time()
        if first:
            await stream.send_all(first)
        nursery.start_soon(send_slowly, stream)
        try:
            async for part in stream:
                received += part
        except trio.BrokenResourceError:
            pass
        took = trio.current_time() - began
        nursery.cancel_scope.cancel()
    return bytes(received), took


@pytest.mark.parametrize(
    ("first", "answered"),
    [
        (b"", b""),
        (b"GET /v1/sta", b""),
        (b"GET /v1/status HTTP/1.1\r\nHost: 127.0", b""),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b""),
        (HEAD + b"Content-Length: 100\r\n\r\n", b"HTTP/1.1 401"),
        (HEAD + b"Transfer-Encoding: chunked\r\n\r\n", b"HTTP/1.1 401"),
    ],
    ids=["nothing", "request line", "header", "HTTP/2", "body", "chunks"],
)
async def test_a_slow_connection_without_the_token_is_closed(
    first: bytes, answered: bytes, autojump_clock: trio.testing.MockClock
) -> None:
    autojump_clock.autojump_threshold = 0.05  # sockets need a moment
    async with served() as address:
        received, took = await answer_to_slow_request(address, first)
    assert received.startswith(answered)
    assert took <= ADMIN_TOKEN_TIMEOUT_S + 1


async def test_a_slow_download_without_the_token_is_whole_and_then_closed(mock_clock, nursery):
    script = bytes(20_000_000)
    address = await nursery.start(serve_http, Response(script), "127.0.0.1:0", trio.Event())
    async with await connect(address) as stream:
        await stream.send_all(b"GET /viewer.js HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        received = bytearray(await stream.receive_some())
        mock_clock.jump(2 * ADMIN_TOKEN_TIMEOUT_S)
        async for part in stream:
            received += part
    assert len(received.partition(b"\r\n\r\n")[2]) == len(script)


async def test_a_request_ends_if_its_body_arrives_too_slowly(
    autojump_clock: trio.testing.MockClock,
) -> None:
    autojump_clock.autojump_threshold = 0.05  # sockets need a moment
    async with served() as address:
        received, took = await answer_to_slow_request(
            address, HEAD + BEARER + b"Content-Length: 1000\r\n\r\n"
        )
    assert b"is incomplete" in received
    assert BODY_S <= took <= BODY_S + 6


async def status(address: str) -> bytes:
    received = b""
    async with await connect(address) as stream:
        await stream.send_all(REQUEST)
        async for part in stream:
            received += part
    return received


async def test_a_client_that_stops_reading_is_disconnected() -> None:
    ended, stop = trio.Event(), trio.Event()

    async def endless(_scope: Scope, receive: Receive, send: Send) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)
            await send({"type": "http.response.start", "status": 200, "headers": []})
            while True:
                body = bytes(1024 * 1024)
                await send({"type": "http.response.body", "body": body, "more_body": True})
        ended.set()

    async with trio.open_nursery() as nursery:
        address = await nursery.start(partial(serve_http, send_s=0.1), endless, "127.0.0.1:0", stop)
        async with await connect(address) as stream:
            await stream.send_all(REQUEST)
            with trio.fail_after(60):
                await ended.wait()
        stop.set()


async def test_a_client_that_stops_reading_a_file_does_not_keep_the_node_from_stopping(tmp_path):
    file, stop = tmp_path / "file", trio.Event()
    with file.open("wb") as content:
        content.truncate(100_000_000)  # more than the system takes for a connection
    async with trio.open_nursery() as nursery:
        serve = partial(serve_http, send_s=0.1)
        address = await nursery.start(serve, FileResponse(file), "127.0.0.1:0", stop)
        async with await connect(address) as stream:
            await stream.send_all(REQUEST)
            assert (await stream.receive_some(12)).startswith(b"HTTP/1.1 200")
            stop.set()
            with trio.fail_after(60):
                while nursery.child_tasks:
                    await trio.sleep(0.05)


async def test_many_connections_without_the_token_do_not_keep_its_owner_out() -> None:
    async with served() as address, trio.open_nursery() as nursery:
        streams = [await connect(address) for _ in range(3 * MAX_UNIDENTIFIED_ADMIN_CLIENTS)]
        for stream in streams:
            nursery.start_soon(send_slowly, stream)
        for _ in range(3):
            assert (await status(address)).startswith(b"HTTP/1.1 200")
        still_open = 0
        for stream in streams:
            with trio.move_on_after(0.01) as waiting, suppress(trio.BrokenResourceError):
                assert await stream.receive_some(1) == b""
            still_open += waiting.cancelled_caught
        assert still_open <= MAX_UNIDENTIFIED_ADMIN_CLIENTS
        nursery.cancel_scope.cancel()
    for stream in streams:
        await stream.aclose()


async def test_connections_without_the_token_do_not_end_a_running_request() -> None:
    hang = trio.Event()
    node = FakeNodeService(hang=hang)
    stop = trio.Event()
    app = admin_app(node, token=TOKEN, host="127.0.0.1")
    async with trio.open_nursery() as nursery:
        address = await nursery.start(serve_http, app, "127.0.0.1:0", stop)
        async with await connect(address) as busy:
            body = b'{"paths": ["/images"]}'
            head = b"POST /v1/import HTTP/1.1\r\nHost: 127.0.0.1\r\n" + BEARER
            await busy.send_all(head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body))
            await hang.wait()
            others = [await connect(address) for _ in range(3 * MAX_UNIDENTIFIED_ADMIN_CLIENTS)]
            assert (await status(address)).startswith(b"HTTP/1.1 200")
            assert not node.left.is_set()
            for stream in others:
                await stream.aclose()
        await node.left.wait()
        stop.set()


def test_all_connection_limits_together_leave_files_for_the_archive() -> None:
    mesh = limits.MAX_LINKS + limits.MAX_UNIDENTIFIED_PEERS + limits.MAX_HANDSHAKES
    admin = MAX_UNIDENTIFIED_ADMIN_CLIENTS + MAX_ADMIN_CLIENTS
    dicom = limits.MAX_UNIDENTIFIED_DICOM_CALLERS + limits.MAX_ASSOCIATIONS
    web = limits.MAX_UNIDENTIFIED_WEB_CLIENTS + limits.MAX_WEB_CLIENTS
    assert mesh + admin + dicom + web <= OPEN_FILES // 2


async def test_connections_that_are_reset_before_they_are_accepted_do_no_harm() -> None:
    async with served() as address:
        for _ in range(3):
            others = [socket.create_connection(parse_address(address)) for _ in range(20)]
            for one in others:  # all before the server's next turn, each with a reset
                one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                one.close()
            assert (await status(address)).startswith(b"HTTP/1.1 200")


async def test_an_error_in_one_connection_does_not_end_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def fails(_server: HttpRequests) -> None:
        await trio.lowlevel.checkpoint()
        raise ZeroDivisionError

    async with served() as address:
        with monkeypatch.context() as patch, capture_logs() as logs:
            patch.setattr(HttpRequests, "run", fails)
            with suppress(trio.BrokenResourceError):
                assert await status(address) == b""
        assert [line["event"] for line in logs] == ["connection_failed"]
        assert (await status(address)).startswith(b"HTTP/1.1 200")
