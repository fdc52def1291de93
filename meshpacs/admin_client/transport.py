"""HTTP client of the admin API: sends requests to the running node."""

import json
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any, BinaryIO
from urllib.parse import quote

from meshpacs.admin_client.run_as_service import access_as, caller_name, other_owner
from meshpacs.common.addresses import parse_address
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.limits import MAX_ADMIN_BODY_BYTES
from meshpacs.node.core.home import Home

if TYPE_CHECKING:  # it is slow to import, and `--help` does not need it
    from http.client import HTTPConnection, HTTPResponse

Json = dict[str, Any]

ANSWER_S = 15.0
"""Seconds to wait for a response."""

FIND_S = 45.0
"""Seconds to wait for the result of a query, which may take 30 s (PROTOCOL 4.4)."""

START_S = 5.0
"""Seconds to wait for a node that is starting."""

POLL_S = 0.05
"""Seconds between two polls of `running.json`."""

LINE_BYTES = 256 * 1024 * 1024
"""Longest line of a stream: an answer with many rows."""


class NodeNotRunning(LocalFault):
    """No node is running in this home."""

    def __init__(self, home: Home) -> None:
        super().__init__(
            f"No node is running in {home.folder}.", f"Start it with `{home.start_command}`."
        )


def _http_error() -> type[Exception]:
    from http.client import HTTPException

    return HTTPException


class Client:
    """Sends requests to the node that is running in a home."""

    def __init__(self, home: Home, *, may_prompt: bool = True) -> None:
        """Read the node's address and token; wait if it is just starting, as after `up &`.

        `may_prompt` lets sudo ask for a password, if the node is this host's service.

        Raises:
            NodeNotRunning: no node is running.
            LocalFault: the home has no node, or another process uses it and accepts no commands.
        """
        self._home = home
        if (owner := other_owner(home.folder)) is not None:
            access = access_as(owner, home.folder, may_prompt=may_prompt)
            self._host, self._port = parse_address(access["http"])
            self._token = access["token"]
            return
        home.require_node()
        running = home.running()
        deadline = time.monotonic() + START_S
        while running is not None and "http" not in running and time.monotonic() < deadline:
            time.sleep(POLL_S)
            running = home.running()
        if running is None:
            raise NodeNotRunning(home)
        if "http" not in running:
            raise _not_serving(home)
        self._host, self._port = parse_address(str(running["http"]))
        # `admin_token` creates a missing file, but the running node would not know that token.
        self._token = home.admin_token() if home.token_file.exists() else ""

    @property
    def access(self) -> dict[str, str]:
        """The node's address and token, for a command that runs as another user."""
        host = f"[{self._host}]" if ":" in self._host else self._host
        return {"http": f"{host}:{self._port}", "token": self._token}

    def get(self, path: str, *, may_take_long: bool = False) -> Json:
        """Return the document at a path."""
        return self._document("GET", path, None, None if may_take_long else ANSWER_S)

    def post(
        self, path: str, body: Json | None = None, *, answer_s: float | None = ANSWER_S
    ) -> Json:
        """Send a request and return the document that answers it."""
        return self._document("POST", path, body or {}, answer_s)

    @contextmanager
    def file(self, path: str, body: Json) -> Iterator[BinaryIO]:
        """Send a request and read the file that answers it.

        Raises (even while the file is read in the context):
            Unavailable: the node stopped before the end of the file.
        """
        with closing(self._send("POST", path, body, None)) as connection:
            response = self._response(connection)
            try:
                yield response
            except _http_error() as error:
                raise _incomplete(error) from error

    def lines(
        self, path: str, body: Json | Iterable[bytes], *, answer_s: float | None = None
    ) -> Generator[Json, None, None]:
        """Send a request and return its events as they arrive. Closing them cancels the work.

        The body is a document, or the bytes of a file.

        Raises (even while the events are read):
            Unavailable: the node stopped before the last event, so the answer is incomplete.
        """
        return self._events(self._send("POST", path, body, answer_s))

    def follow(
        self,
        path: str,
        body: Json | Iterable[bytes],
        on_event: Callable[[Json], None] = lambda _: None,
        *,
        answer_s: float | None = None,
    ) -> Json:
        """Pass each event of a stream to `on_event`, and return the document of the last one."""
        event: Json = {}
        with closing(self.lines(path, body, answer_s=answer_s)) as events:
            for event in events:
                on_event(event)
        del event["event"]
        return event

    def _events(self, connection: "HTTPConnection") -> Generator[Json, None, None]:
        with closing(connection):
            response = self._response(connection)
            event: Json = {"event": ""}
            while True:
                try:
                    line = response.readline(LINE_BYTES)
                except (OSError, _http_error()) as error:
                    raise _incomplete(error) from error
                if not line:
                    break
                event = json.loads(line)
                if event["event"] == "error":
                    raise Unavailable(event["what"], event["mend"])
                yield event
            if event["event"] != response.getheader("Last-Event"):
                raise _incomplete()

    def _document(self, method: str, path: str, body: Json | None, answer_s: float | None) -> Json:
        with closing(self._send(method, path, body, answer_s)) as connection:
            try:
                document = json.loads(self._response(connection).read())
            except (OSError, _http_error()) as error:
                raise _incomplete(error) from error
        assert isinstance(document, dict)
        return document

    def _send(
        self, method: str, path: str, body: Json | Iterable[bytes] | None, answer_s: float | None
    ) -> "HTTPConnection":
        from http.client import HTTPConnection

        content = json.dumps(body).encode() if isinstance(body, dict) else body
        # The node would close the connection before all is sent, and its refusal would be lost.
        if isinstance(content, bytes) and len(content) > MAX_ADMIN_BODY_BYTES:
            raise LocalFault(
                f"The request has {len(content):,} bytes; a node accepts at most "
                f"{MAX_ADMIN_BODY_BYTES:,}.",
                "Nothing was changed. Split the table or list, and send the parts one by one.",
            )
        connection = HTTPConnection(self._host, self._port, timeout=ANSWER_S)
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        with suppress(OSError, ImportError, KeyError):  # the user has no name
            headers["X-User"] = quote(caller_name(), safe=" ")
        try:
            connection.connect()
            assert connection.sock is not None
            connection.sock.settimeout(answer_s)
            connection.request(method, path, content, headers)
        except MeshError:  # the file that is sent cannot be read further
            connection.close()
            raise
        except OSError as error:
            connection.close()
            if isinstance(error, ConnectionRefusedError):  # `running.json` of a killed node
                raise NodeNotRunning(self._home) from error
            raise _incomplete(error) from error
        return connection

    def _response(self, connection: "HTTPConnection") -> "HTTPResponse":
        try:
            response = connection.getresponse()
            if response.status == 200:
                return response
            content = response.read()
        except (OSError, _http_error()) as error:
            raise _incomplete(error) from error
        if response.status == 401:
            pid = (self._home.running() or {}).get("pid")
            raise LocalFault(
                f"The running node does not accept the token in {self._home.token_file}: the file "
                "has been deleted or replaced since the node started.",
                f"End process {pid} (with systemd: `systemctl restart meshpacs`) and start the "
                "node again with `meshpacs up`. It then uses the file, or writes a new one.",
            )
        try:
            fault = json.loads(content)
            what = str(fault["what"])
            mend = str(fault["mend"])
        except (ValueError, KeyError, TypeError):
            what = f"{self._host}:{self._port} answered with status {response.status}, not as a "
            what += "meshpacs node does."
            mend = "Check whether another program uses that port."
        kind = Unavailable if response.status == 503 else LocalFault
        raise kind(what, mend)


def _not_serving(home: Home) -> LocalFault:
    """The error for a node that does not accept commands.

    It distinguishes a live process that uses the home from a killed one that left `running.json`
    behind.
    """
    pid = (home.running() or {}).get("pid")
    try:
        with home.lock():  # also removes the file
            return NodeNotRunning(home)
    except LocalFault:
        return LocalFault(
            f"Process {pid} uses {home.folder} and does not accept commands yet.",
            "Wait until it has started, or has finished its import, and try again.",
        )


def _incomplete(error: Exception | None = None) -> Unavailable:
    if isinstance(error, TimeoutError):
        return Unavailable(
            "The node is running, but does not answer.",
            "Its log may say why. `meshpacs down` and `meshpacs up` restart it.",
        )
    return Unavailable(
        "The node stopped before its answer was complete.",
        "Do not rely on any part of it. Check `meshpacs status`, then try again.",
    )
