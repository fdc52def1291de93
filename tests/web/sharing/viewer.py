"""A browser that opens a link, without a browser."""

import json
from dataclasses import dataclass
from typing import Any

import trio

from meshpacs.common.errors import Unavailable
from meshpacs.web.sharing.http_tunnel import Kind, pack, unpack
from tests.web.sharing.handshake import ViewerHandshake, secret_of

ADDRESS = "192.0.2.7"


class Pipe:
    """Both ends of a connection between a browser and a clinic."""

    def __init__(self) -> None:
        self.to_clinic, self._clinic_reads = trio.open_memory_channel[bytes](100)
        self._clinic_writes, self.from_clinic = trio.open_memory_channel[bytes](100)

    async def send(self, message: bytes) -> None:
        try:
            await self._clinic_writes.send(message)
        except trio.BrokenResourceError as error:
            raise Unavailable("It has left.") from error

    async def receive(self) -> bytes:
        try:
            return await self._clinic_reads.receive()
        except trio.EndOfChannel as error:
            raise Unavailable("It has left.") from error

    def leave(self) -> None:
        self.to_clinic.close()
        self.from_clinic.close()


@dataclass
class Reply:
    status: int
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def lines(self) -> list[Any]:
        return [json.loads(line) for line in self.body.splitlines()]


class Viewer:
    """One browser. Its requests follow each other."""

    def __init__(self, link: str) -> None:
        self.key = secret_of(link).key
        self.pipe = Pipe()
        self.greeting: Any = None
        self._number = 0

    async def connect(self, viewers, nursery) -> bool:
        """Shake hands with the clinic; False if it does not know the link."""
        nursery.start_soon(viewers.serve, self.pipe, ADDRESS)
        handshake = ViewerHandshake(self.key)
        await self.pipe.to_clinic.send(handshake.first)
        answer = await self.pipe.from_clinic.receive()
        if not answer:
            return False
        self.channel = handshake.finish(answer)
        self.greeting = json.loads((await self._receive())[2])
        return True

    async def _receive(self) -> tuple[int, int, bytes]:
        return unpack(self.channel.open(await self.pipe.from_clinic.receive()))

    async def ask(
        self, path: str, *, method: str = "GET", body: object = None, compressed: bool = False
    ) -> Reply:
        self._number += 1
        text = "" if body is None else json.dumps(body)
        headers = {"accept": "application/octet-stream; transfer-syntax=*"}
        if compressed:
            headers |= {"Prefer": "compressed", "Accept-Encoding": "gzip"}
        request = {"path": path, "method": method, "body": text, "headers": headers}
        message = pack(Kind.REQUEST, self._number, json.dumps(request).encode())
        await self.pipe.to_clinic.send(self.channel.seal(message))
        head, content = None, b""
        while True:
            kind, number, piece = await self._receive()
            if number != self._number:
                continue
            if kind == Kind.RESPONSE:
                head = json.loads(piece)
            elif kind == Kind.PIECE:
                content += piece
            else:
                assert kind == Kind.END
                assert head is not None
                return Reply(head["status"], content)

    async def open(self, **body: str) -> Reply:
        return await self.ask("/open", method="POST", body=body)
