"""Bodies that threads send, with and without TLS."""

import gc
import http.client
import ssl
import threading
import weakref
from contextlib import asynccontextmanager, closing
from functools import partial
from itertools import repeat
from unittest.mock import patch

import pytest
import trio
from starlette.requests import Request
from starlette.responses import Response
from trio.to_thread import run_sync

from meshpacs.common.addresses import parse_address
from meshpacs.common.errors import Damaged
from meshpacs.dicom import x509_certificates as certificates
from meshpacs.web.dicomweb.wado.instance_lookup import StreamedResponse
from meshpacs.web.http_connection import ENCRYPT_BYTES, THREAD_BODY, ThreadBody
from meshpacs.web.server import serve_http
from tests.waiting import until

BLOCK, COUNT = 300_001, 30
WHOLE = b"".join(bytes([number]) * BLOCK for number in range(COUNT))


@pytest.fixture(scope="module", params=["http", "https"])
def served(request, tmp_path_factory):
    """Serves an application, and gives a client's connection and the event that stops it."""
    tls, connect = None, http.client.HTTPConnection
    if request.param == "https":
        with patch.object(certificates, "KEY_BITS", 2048):
            authority = certificates.make_authority("Nord")
            made = certificates.make_certificate(authority, "Nord", ["127.0.0.1"])
        file = tmp_path_factory.mktemp("tls") / "node.pem"
        file.write_bytes(made.certificate + made.key)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(file)
        trusting = ssl.create_default_context(cadata=authority.certificate.decode())
        connect = partial(http.client.HTTPSConnection, context=trusting)

    @asynccontextmanager
    async def serve(app, **options):
        stop, run = trio.Event(), partial(serve_http, tls=tls and (lambda: tls), **options)
        async with trio.open_nursery() as nursery:
            address = await nursery.start(run, app, "127.0.0.1:0", stop)
            with closing(connect(*parse_address(address), timeout=30)) as client:
                yield client, stop
            stop.set()

    return serve


@pytest.fixture(autouse=True)
def _no_token_needed(monkeypatch):
    monkeypatch.setattr("meshpacs.web.server.ADMIN_TOKEN_TIMEOUT_S", 600)


def blocks():
    buffer = memoryview(bytearray(BLOCK))
    for number in range(COUNT):
        buffer[:] = bytes([number]) * BLOCK
        yield buffer


def response(read, size, headers=None, in_thread=run_sync, ended=None):
    async def answer(reply):
        try:
            await reply.start(headers or {})
            await reply.stream(ThreadBody(size, read(), in_thread))
            await reply.end()
        finally:
            if ended is not None:
                ended.set()

    return StreamedResponse(answer)


def ask(client, method="GET", body=None):
    client.request(method, "/", body)
    return client.getresponse().read()


@pytest.mark.parametrize("headers", [{}, {"Content-Length": str(len(WHOLE))}])
async def test_the_body_arrives_whole_and_the_connection_is_used_again(served, headers):
    async with served(response(blocks, len(WHOLE), headers)) as (client, _):
        assert await run_sync(ask, client) == WHOLE
        first = client.sock
        assert await run_sync(ask, client, "HEAD") == b""
        assert await run_sync(ask, client) == WHOLE
        assert client.sock is first


async def test_the_body_is_the_same_without_the_extension(served):
    async def app(scope, receive, send):
        del scope["extensions"][THREAD_BODY]
        await response(blocks, len(WHOLE))(scope, receive, send)

    async with served(app) as (client, _):
        assert await run_sync(ask, client) == WHOLE


async def test_a_large_request_arrives_whole(served):
    async def echo(scope, receive, send):
        await Response(await Request(scope, receive).body())(scope, receive, send)

    async with served(echo) as (client, _):
        assert await run_sync(ask, client, "POST", WHOLE) == WHOLE


async def test_a_body_that_cannot_be_read_has_no_end(served):
    def damaged():
        yield memoryview(b"good")
        raise Damaged("Its bytes have changed.")

    async with served(response(damaged, 8)) as (client, _):
        with pytest.raises(http.client.IncompleteRead):
            await run_sync(ask, client)


@pytest.mark.parametrize("end", ["timeout", "client leaves", "node stops"])
async def test_a_client_that_does_not_read_holds_no_thread_and_its_response_ends(served, end):
    waiting, ended = trio.Event(), trio.Event()

    async def in_thread(work):
        if left := await run_sync(work):
            waiting.set()
        return left

    app = response(lambda: repeat(memoryview(bytes(BLOCK))), 10**12, None, in_thread, ended)
    async with served(app, send_s=0.1 if end == "timeout" else 600) as (client, stop):
        await run_sync(client.request, "GET", "/")
        await waiting.wait()
        if end == "client leaves":
            client.close()
        if end == "node stops":
            stop.set()
        with trio.fail_after(30):
            await ended.wait()


async def test_the_server_stops_during_a_write_that_the_client_does_not_read(served, monkeypatch):
    monkeypatch.setattr("meshpacs.web.server.FINISH_S", 0.01)
    ended = trio.Event()

    async def app(scope, receive, send):
        try:
            await Response(bytes(50_000_000))(scope, receive, send)
        finally:
            ended.set()

    async with served(app) as (client, stop):
        await run_sync(client.request, "GET", "/")
        with await run_sync(client.getresponse) as unread:
            await run_sync(unread.read, 1)
            stop.set()
            with trio.fail_after(30):
                await ended.wait()


async def test_a_block_is_not_copied_whole_for_a_slow_client(served):
    block, waiting = memoryview(bytes(50_000_000)), []

    async def in_thread(work):
        waiting.append(await run_sync(work))
        return waiting[-1]

    async with served(response(lambda: iter([block]), len(block), None, in_thread)) as (client, _):
        await run_sync(client.request, "GET", "/")
        left, *_ = await until(lambda: waiting)
    assert left.obj is block.obj or len(left.obj) < 2 * ENCRYPT_BYTES


async def test_the_buffer_is_freed_without_the_collector_if_a_client_leaves(served, request):
    request.addfinalizer(gc.enable)
    gc.disable()
    freed, asked = [], threading.Event()

    def until_the_client_has_left():
        buffer = memoryview(bytes(BLOCK))
        weakref.finalize(buffer, freed.append, BLOCK)
        asked.wait(30)
        client.close()
        yield from repeat(buffer)

    async with served(response(until_the_client_has_left, 10**12)) as (client, _):
        await run_sync(client.request, "GET", "/")
        asked.set()
        await until(lambda: freed, 30)
