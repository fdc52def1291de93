"""Calls an ASGI application as a server does, without a server."""

import json
import socket
from dataclasses import dataclass
from typing import Any

import trio
from starlette.types import ASGIApp, Message

TOKEN = "t" * 43


@dataclass(frozen=True)
class Reply:
    status: int
    headers: dict[str, str]
    body: bytes
    complete: bool

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def lines(self) -> list[Any]:
        return [json.loads(line) for line in self.body.splitlines()]


async def ask(
    app: ASGIApp,
    method: str,
    path: str,
    body: object = None,
    *,
    headers: dict[str, str] | None = None,
    raw: bytes | list[bytes] | None = None,
    disconnect_at: trio.Event | None = None,
) -> Reply:
    """Send one request. The client disconnects at an event, or else after the response."""
    sent_headers = {"host": "127.0.0.1:7118", "authorization": f"Bearer {TOKEN}"} | (headers or {})
    content = raw if raw is not None else b"" if body is None else json.dumps(body).encode()
    chunks = list(content) if isinstance(content, list) else [content[:10], content[10:]]
    received: list[Message] = []

    async def receive() -> Message:
        if chunks:
            return {"type": "http.request", "body": chunks.pop(0), "more_body": bool(chunks)}
        await (disconnect_at.wait() if disconnect_at is not None else trio.sleep_forever())
        return {"type": "http.disconnect"}

    async def send(message: Message) -> None:
        await trio.lowlevel.checkpoint()
        received.append(message)

    scope = {
        "type": "http",
        "method": method,
        "path": path.partition("?")[0],
        "raw_path": path.partition("?")[0].encode(),
        "query_string": path.partition("?")[2].encode(),
        "headers": [(k.encode(), v.encode()) for k, v in sent_headers.items() if v],
        "http_version": "1.1",
        "scheme": "http",
        "server": ("127.0.0.1", 7118),
        "client": ("127.0.0.1", 5),
        "root_path": "",
        "asgi": {"version": "3.0"},
    }
    await app(scope, receive, send)
    start = next(m for m in received if m["type"] == "http.response.start")
    parts = [m for m in received if m["type"] == "http.response.body"]
    return Reply(
        status=start["status"],
        headers={k.decode(): v.decode("latin-1") for k, v in start["headers"]},
        body=b"".join(m.get("body", b"") for m in parts),
        complete=bool(parts) and not parts[-1].get("more_body", False),
    )


def no_such_host(*_args: object, **_options: object) -> None:
    """Stands in for `socket.getaddrinfo`, so that a test asks no name server."""
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
