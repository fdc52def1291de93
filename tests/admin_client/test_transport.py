"""The client says why it got no answer, and never accepts an incomplete one."""

import json
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest

from meshpacs.admin_client import transport
from meshpacs.admin_client.transport import Client, NodeNotRunning
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.node.core.home import Home
from tests.cli.served_node import Served, create_home, served
from tests.node.fake_node_service import FakeNodeService
from tests.web.asgi_client import no_such_host


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return create_home(tmp_path)


@contextmanager
def server_that(home: Home, answer: Callable[[socket.socket], None]) -> Iterator[Client]:
    """Listen at the node's address, and answer one connection."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        home.running_file.write_text(json.dumps({"pid": 1, "http": address}))

        def serve() -> None:
            connection, _ = listener.accept()
            with connection:
                answer(connection)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield Client(home)
        thread.join(10)
        assert not thread.is_alive()


def sends(answer: bytes) -> Callable[[socket.socket], None]:
    def send(connection: socket.socket) -> None:
        connection.recv(65_536)
        connection.sendall(answer)

    return send


def test_another_program_at_the_nodes_address_is_recognized(home: Home) -> None:
    page = b"HTTP/1.1 404 Not Found\r\nContent-Length: 6\r\n\r\n<html>"
    with server_that(home, sends(page)) as client, pytest.raises(LocalFault, match="status 404"):
        client.get("/v1/status")


@pytest.mark.parametrize(
    "answer",
    [b"SSH-2.0\r\n", b'HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{"level"'],
    ids=["not HTTP", "cut off"],
)
def test_an_incomplete_document_is_an_error(home: Home, answer: bytes) -> None:
    with (
        server_that(home, sends(answer)) as client,
        pytest.raises(Unavailable, match="before its answer was complete"),
    ):
        client.get("/v1/status")


@pytest.mark.parametrize(
    "answer",
    [
        b'HTTP/1.1 200 OK\r\nContent-Length: 22\r\n\r\n{"event": "progress"}\n',
        b'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n16\r\n{"event": "progress"}\n\r\nzz',
    ],
    ids=["no last event", "cut off"],
)
def test_a_stream_without_its_last_event_is_an_error(home: Home, answer: bytes) -> None:
    with server_that(home, sends(answer)) as client:
        events = client.lines("/v1/find", {})
        assert next(events) == {"event": "progress"}
        with pytest.raises(Unavailable, match="before its answer was complete"):
            next(events)


@pytest.mark.parametrize(("declared", "is_whole"), [(b"study", True), (b"exported", False)])
def test_a_stream_is_whole_only_if_it_ends_with_the_event_that_it_declares(
    home: Home, declared: bytes, is_whole: bool
) -> None:
    head = b"HTTP/1.1 200 OK\r\nLast-Event: %s\r\nContent-Length: 19\r\n\r\n" % declared
    outcome = nullcontext() if is_whole else pytest.raises(Unavailable, match="before its answer")
    with server_that(home, sends(head + b'{"event": "study"}\n')) as client, outcome:
        assert list(client.lines("/v1/collections/export", {})) == [{"event": "study"}]


def test_a_node_that_does_not_answer_is_given_up(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "ANSWER_S", 0.05)
    given_up = threading.Event()

    def wait(connection: socket.socket) -> None:
        connection.recv(65_536)
        given_up.wait(10)

    with server_that(home, wait) as client:
        with pytest.raises(Unavailable, match="does not answer"):
            client.get("/v1/status")
        given_up.set()


def test_an_address_that_cannot_be_reached_is_an_error(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", no_such_host)
    home.running_file.write_text(json.dumps({"pid": 1, "http": "host.invalid:1"}))
    with pytest.raises(Unavailable):
        Client(home).get("/v1/status")


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Served]:
    with served(tmp_path / "node", FakeNodeService()) as running:
        yield running


def test_a_command_waits_for_a_node_that_is_starting(
    node: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = node.home.running_file.read_text()
    for command in (["status"], ["import", "."], ["down"]):
        node.home.running_file.write_text('{"pid": 77}')
        monkeypatch.setattr("time.sleep", lambda _: node.home.running_file.write_text(running))
        if command == ["down"]:
            node.mesh.stop = node.home.running_file.unlink  # type: ignore[method-assign]
        assert node.run(*command).exception is None, command


def test_a_process_that_accepts_no_commands_is_named_and_a_dead_one_ignored(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "START_S", 0.0)
    with home.lock():
        home.write_running({"pid": 77})
        with pytest.raises(LocalFault, match="Process 77 uses"):
            Client(home)
    home.running_file.write_text('{"pid": 77}')
    with pytest.raises(NodeNotRunning):
        Client(home)
    assert not home.running_file.exists()


def test_a_lost_token_is_not_created_anew_for_a_running_node(node: Served) -> None:
    node.home.token_file.unlink()
    for command in ("status", "down"):
        fault = node.run(command).exception
        assert isinstance(fault, LocalFault)
        assert "does not accept the token" in fault.what
        assert "meshpacs up" in fault.mend
        assert not node.home.token_file.exists()
