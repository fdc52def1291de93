"""The requests of one connection: their framing, their independence, and WebSockets."""

import json

import pytest
import trio
import trio.testing
import wsproto
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.websockets import WebSocket
from wsproto import events

from meshpacs.common.acting_user import ActingUser, act_for, acting_user
from meshpacs.common.addresses import parse_address
from meshpacs.web.admin_authentication import ON_TOKEN
from meshpacs.web.admin_json import EventStream, cancel_on_disconnect, until_disconnect
from meshpacs.web.http_requests import HEAD_BYTES, IDLE_S
from meshpacs.web.server import serve_http
from meshpacs.web.websocket import MESSAGE_BYTES, PING_S
from tests.web.test_server import GET, exchange

POST = b"POST / HTTP/1.1\r\nHost: a\r\n"
LAST = b"GET / HTTP/1.0\r\n\r\n"
UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)
UNSENDABLE = 30_000_000
"""More bytes than the system queues for a client that does not read."""


@pytest.fixture
async def connect(nursery):
    streams = []

    async def connect(app, request):
        bound = await nursery.start(serve_http, app, "127.0.0.1:0", trio.Event())
        streams.append(await trio.open_tcp_stream(*parse_address(bound)))
        await streams[-1].send_all(request)
        return streams[-1]

    yield connect
    for stream in streams:
        stream.socket.close()


async def rest(stream) -> bytes:
    return b"".join([piece async for piece in stream])


async def echo(scope, receive, send):
    request = Request(scope, receive)
    seen = [request.headers["host"], scope["path"], (await request.body()).decode()]
    await JSONResponse(seen)(scope, receive, send)


@pytest.mark.parametrize("is_pipelined", [False, True])
@pytest.mark.parametrize("second", [LAST, UPGRADE])
async def test_no_request_inherits_the_user_or_the_state_of_another(connect, is_pipelined, second):
    seen, nobody = [], acting_user()

    async def app(scope, receive, send):
        seen.append((acting_user(), scope["state"].get("mark")))
        act_for(ActingUser("anna"))
        scope["state"]["mark"] = "anna"
        await Response()(scope, receive, send)

    stream = await connect(app, GET + second if is_pipelined else GET)
    if not is_pipelined:
        await stream.receive_some()
        await stream.send_all(second)
    await rest(stream)
    assert seen == [(nobody, None)] * 2


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        *((GET.replace(b" / ", b" /%b " % end), 400) for end in (b"%zz", b"%4", b"%ff", b"\xe4")),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (POST + b"Cookie: " + b"x" * 100 * HEAD_BYTES, 431),
        (POST + b"Transfer-Encoding: gzip\r\n\r\n", 501),
        (POST + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n", 400),
        (POST + b"Content-Length: 9\r\n\r\nshort", 400),
        (UPGRADE.replace(b": 13", b": 12"), 400),
        (UPGRADE.replace(b"n: Upgrade", b"n: \xe4"), 400),
    ],
    ids=lambda value: str(value)[:50],
)
async def test_a_malformed_request_gets_one_refusal(request_, status):
    answer = await exchange(echo, request_)
    assert (answer[:12], answer.count(b"HTTP/")) == (b"HTTP/1.1 %d" % status, 1)


@pytest.mark.parametrize(
    ("request_", "seen"),
    [
        (GET.replace(b" / ", b" /%C3%A4?%zz "), ["a", "/ä", ""]),
        (GET.replace(b" / ", b" http://b:80/c?d "), ["b:80", "/c", ""]),
        (GET.replace(b" / ", b" HTTP://b "), ["b", "/", ""]),
        (
            POST + b"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n1\r\ny\r\n0\r\n\r\n",
            ["a", "/", "xy"],
        ),
    ],
)
async def test_the_application_sees_the_decoded_request(request_, seen):
    assert json.loads((await exchange(echo, request_)).partition(b"\r\n\r\n")[2]) == seen


@pytest.mark.parametrize(("method", "status"), [(b"HEAD", 200), (b"GET", 204), (b"GET", 304)])
async def test_some_responses_have_no_body_and_the_connection_goes_on(method, status):
    answer = await exchange(Response(b"body", status), GET.replace(b"GET", method) * 2)
    assert (answer.count(b"HTTP/1.1 %d" % status), b"body" in answer) == (2, False)


async def test_a_body_is_asked_for_only_by_an_application_that_reads_it(connect):
    request = POST + b"Expect: 100-continue\r\nContent-Length: 2\r\n\r\n"
    stream = await connect(echo, request)
    assert (await stream.receive_some()).startswith(b"HTTP/1.1 100")
    await stream.send_all(b"xy")
    assert (await stream.receive_some()).endswith(b'"xy"]')
    refusal = await rest(await connect(Response(status_code=401), request))
    assert (refusal[:12], b"connection: close" in refusal) == (b"HTTP/1.1 401", True)


async def test_an_unread_body_is_skipped_and_not_taken_for_a_request(connect):
    stream = await connect(Response(b"end"), POST + b"Content-Length: %d\r\n\r\n" % len(GET))
    assert (await stream.receive_some()).endswith(b"end")
    await stream.send_all(GET + LAST)
    assert (await rest(stream)).count(b"end") == 1


async def test_bytes_after_the_last_request_do_not_reset_the_connection():
    assert (await exchange(Response(b"end"), LAST + bytes(UNSENDABLE))).endswith(b"end")


async def test_an_unread_body_is_not_awaited_for_ever(mock_clock, connect):
    async def app(scope, receive, send):
        scope["state"][ON_TOKEN]()
        await Response()(scope, receive, send)

    stream = await connect(app, POST + b"Content-Length: 9\r\n\r\n")
    await stream.receive_some()
    await trio.testing.wait_all_tasks_blocked()
    mock_clock.jump(IDLE_S)
    assert await rest(stream) == b""


async def test_a_failed_application_is_answered_for():
    async def app(_scope, _receive, _send):
        raise RuntimeError

    assert (await exchange(app, GET)).startswith(b"HTTP/1.1 500")


async def test_work_after_the_response_does_not_hold_up_the_next_request():
    async def app(scope, receive, send):
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)
            await trio.testing.wait_all_tasks_blocked()
            await Response(b"end")(scope, receive, send)
            await trio.sleep_forever()

    assert (await exchange(app, GET * 2)).count(b"end") == 2


async def test_a_client_that_leaves_is_noticed_by_all_who_watch(connect):
    left = trio.Event()

    async def app(scope, receive, _send):
        scope["state"][ON_TOKEN]()
        await until_disconnect(receive, lambda: until_disconnect(receive, trio.sleep_forever))
        left.set()

    await (await connect(app, GET)).aclose()
    await left.wait()


async def test_nothing_follows_a_cancelled_write(connect):
    cancelled = trio.Event()

    async def app(scope, receive, send):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Response(bytes(UNSENDABLE)), scope, receive, send)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        cancelled.set()

    stream = await connect(app, GET * 2)
    await cancelled.wait()
    answer = await rest(stream)
    assert (len(answer) < UNSENDABLE, answer.count(b"HTTP/")) == (True, 1)


async def test_events_stay_whole_although_several_tasks_send_and_one_is_cancelled(connect):
    cancelled = trio.Event()

    async def work(send):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, {"event": "x" * UNSENDABLE})
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
            cancelled.set()
            with trio.CancelScope(shield=True):
                await send({"event": "last"})

    stream = await connect(EventStream(work), LAST)
    await cancelled.wait()
    lines = (await rest(stream)).partition(b"\r\n\r\n")[2].splitlines()
    assert [len(json.loads(line)["event"]) for line in lines] == [UNSENDABLE, 4]


# ---------------------------------------------------------------- WebSockets


class Browser:
    """A client of an application that returns each message."""

    def __init__(self):
        self._protocol = wsproto.Connection(wsproto.ConnectionType.CLIENT)
        self.code = None
        self.ended = trio.Event()

    async def open(self, connect):
        self.stream = await connect(self._app, UPGRADE)
        assert (await self.stream.receive_some()).startswith(b"HTTP/1.1 101")

    async def _app(self, scope, receive, send):
        scope["state"][ON_TOKEN]()
        socket = WebSocket(scope, receive, send)
        await socket.accept()
        while (message := await socket.receive())["type"] == "websocket.receive":
            if message["text"] == "fail":
                raise RuntimeError
            await socket.send({**message, "type": "websocket.send"})
        self.code = message["code"]
        self.ended.set()

    async def ask(self, *sent):
        await self.stream.send_all(b"".join(map(self._protocol.send, sent)))
        while (event := next(self._protocol.events(), None)) is None:
            self._protocol.receive_data(await self.stream.receive_some() or None)
        return event


@pytest.fixture
async def browser(connect):
    browser = Browser()
    await browser.open(connect)
    return browser


async def test_a_websocket_joins_fragments_answers_pings_and_closes(browser):
    fragments = events.TextMessage("ä", message_finished=False), events.TextMessage("b")
    assert (await browser.ask(*fragments)).data == "äb"
    assert (await browser.ask(events.BytesMessage(b"\xff"))).data == b"\xff"
    assert await browser.ask(events.Ping(b"1")) == events.Pong(b"1")
    assert (await browser.ask(events.CloseConnection(1001))).code == 1001
    assert (await rest(browser.stream), browser.code) == (b"", 1001)


async def test_too_long_a_message_closes_a_websocket_before_it_is_complete(browser):
    fragment = events.BytesMessage(bytes(MESSAGE_BYTES // 2 + 1), message_finished=False)
    assert (await browser.ask(fragment, fragment)).code == 1009
    assert (await rest(browser.stream), browser.code) == (b"", 1009)


async def test_a_failed_application_closes_its_websocket(browser):
    assert (await browser.ask(events.TextMessage("fail"))).code == 1011


async def test_a_silent_websocket_is_pinged_and_its_loss_is_noticed(mock_clock, browser):
    await trio.testing.wait_all_tasks_blocked()
    mock_clock.jump(PING_S)
    assert await browser.ask() == events.Ping()
    await browser.stream.aclose()
    await browser.ended.wait()
    assert browser.code == 1006


async def test_a_websocket_that_nobody_accepts_is_refused():
    async def app(_scope, _receive, _send):
        pass

    assert (await exchange(app, UPGRADE)).startswith(b"HTTP/1.1 403")
