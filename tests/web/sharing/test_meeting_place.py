"""A meeting place passes on what a browser and a clinic say to each other."""

import json
from contextlib import suppress

import pytest
import trio
from starlette.applications import Starlette

from meshpacs.common.errors import Unavailable
from meshpacs.web.page.view_base import PageWriter
from meshpacs.web.sharing.meeting_place import MAX_MESSAGE_BYTES, MeetingPlace
from tests.node.whole_nodes import local_mesh
from tests.web.known_callers import callers_with_token


async def _connect(app, clinic, *messages):
    """Connect a browser that says this; return what it hears until it is disconnected."""
    said = [{"type": "websocket.connect"}, *messages]
    heard = []

    async def receive():
        if not said:
            await trio.sleep_forever()
        return said.pop(0)

    async def send(event):
        heard.append(event)

    path = f"/s/connect/{clinic.hex()}"
    scope = {"type": "websocket", "path": path, "headers": [], "client": ("192.0.2.7", 1)}
    with trio.fail_after(30):
        await app(scope, receive, send)
    assert heard.pop(0)["type"] == "websocket.accept"
    assert heard.pop()["type"] == "websocket.close"
    return [event.get("bytes") or json.loads(event["text"]) for event in heard]


def _says(**content):
    return {"type": "websocket.receive", "bytes": None, "text": None} | content


@pytest.fixture
async def place(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(sharing_meeting_place="https://images.example.org")
        callers, _ = callers_with_token(tmp_path, "viewer")
        writer = PageWriter(node.service, callers)
        yield node.service, Starlette(routes=MeetingPlace(node.service, writer).routes())


async def test_messages_pass_until_the_clinic_ends_the_connection(place) -> None:
    node, app = place

    async def answer_once(side, address, _ice):
        await side.send(address.encode() + await side.receive())

    node.hooks.serve_viewer = answer_once
    connected, answer = await _connect(app, node.node[:8], _says(bytes=b" hello"))
    assert connected == {"connected": True, "ice": []}
    assert answer == b"192.0.2.7 hello"


@pytest.mark.parametrize("message", [{"text": "hello"}, {"bytes": bytes(MAX_MESSAGE_BYTES + 1)}])
async def test_a_browser_that_breaks_the_protocol_is_disconnected(place, message) -> None:
    node, app = place
    heard = []

    async def listen(side, _address, _ice):
        with suppress(Unavailable):
            heard.append(await side.receive())

    node.hooks.serve_viewer = listen
    assert len(await _connect(app, node.node[:8], _says(**message))) == 1
    assert not heard


async def test_a_clinic_that_is_no_member_is_unknown(place) -> None:
    assert await _connect(place[1], bytes(8)) == [{"error": "unknown"}]


async def test_a_node_that_is_no_meeting_place_connects_browsers_only_with_itself(tmp_path) -> None:
    async def leave(*_):
        """The clinic ends the connection."""

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        nord.service.hooks.serve_viewer = leave
        writer = PageWriter(nord.service, callers_with_token(tmp_path, "viewer")[0])
        app = Starlette(routes=MeetingPlace(nord.service, writer, lambda: True).routes())
        assert await _connect(app, nord.service.node[:8]) == [{"connected": True, "ice": []}]
        assert await _connect(app, sued.service.node[:8]) == [{"error": "unknown"}]
