"""A listener on loopback, and a proxy that records and changes what a dialer and it send."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.members import Member, Role
from meshpacs.mesh.membership.authentication import Authenticator, Claim
from meshpacs.mesh.membership.keys import Identity
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.protocol.codec import pack, unpack
from meshpacs.mesh.protocol.messages import LinkPurpose
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.listener import Listener
from tests.mesh.membership.sample_mesh import NOW_S, SECRET


def authenticator(
    identity: Identity, roster: Roster, *, boot: int = 7, secret: bytes = SECRET
) -> Authenticator:
    return Authenticator(identity, roster, secret, boot=boot, version="1.0", wall_s=lambda: NOW_S)


class FalseClaim(Authenticator):
    """Changes what it claims in message 1, as a former member could that knows the mesh secret."""

    def __init__(
        self,
        identity: Identity,
        roster: Roster,
        change: Callable[[Claim], Claim],
        *,
        secret: bytes = SECRET,
    ) -> None:
        super().__init__(identity, roster, secret, boot=7, version="1.0", wall_s=lambda: NOW_S)
        self._change = change

    def claim(self, target: NodeId, ephemeral: bytes) -> bytes:
        return pack(self._change(unpack(Claim, super().claim(target, ephemeral))))


@dataclass
class RunningListener:
    """A running listener."""

    authenticator: Authenticator
    address: str
    refused: list[MeshError]
    links: trio.MemoryReceiveChannel[Link]
    refusals: trio.MemoryReceiveChannel[MeshError]

    def member(self) -> Member:
        """The member to dial."""
        return self.member_at(self.address)

    def member_at(self, *addresses: str) -> Member:
        """The same with other addresses."""
        return Member(self.authenticator.identity.node, "anna", Role.MEMBER, addresses)


@asynccontextmanager
async def running_listener(
    authenticator: Authenticator, serve: Callable[[Link], Awaitable[None]] | None = None
) -> AsyncIterator[RunningListener]:
    """Listen on a free port. Without `serve`, links stay open until the context ends."""
    send_link, links = trio.open_memory_channel[Link](100)
    send_refusal, refusals = trio.open_memory_channel[MeshError](20_000)
    refused: list[MeshError] = []

    async def on_link(link: Link) -> None:
        send_link.send_nowait(link)
        if serve is None:
            await trio.sleep_forever()
        else:
            await serve(link)

    def on_refused(_address: str, error: MeshError) -> None:
        refused.append(error)
        send_refusal.send_nowait(error)

    listener = Listener(authenticator, on_link, on_refused)
    (address,) = await listener.listen(["127.0.0.1:0"])
    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        yield RunningListener(authenticator, address, refused, links, refusals)
        nursery.cancel_scope.cancel()


@dataclass
class Proxy:
    """A proxy that records both directions and can change them."""

    address: str
    to_listener: bytearray = field(default_factory=bytearray)
    to_dialer: bytearray = field(default_factory=bytearray)


Change = Callable[[bytes, int], bytes]


def unchanged(data: bytes, _at: int) -> bytes:
    return data


def flip(byte: int, bit: int = 0) -> Change:
    """Flip one bit of one byte of the stream."""

    def change(data: bytes, at: int) -> bytes:
        if not at <= byte < at + len(data):
            return data
        changed = bytearray(data)
        changed[byte - at] ^= 1 << bit
        return bytes(changed)

    return change


@asynccontextmanager
async def proxy(
    target: str, change: Change = unchanged, change_back: Change = unchanged
) -> AsyncIterator[Proxy]:
    """Each change gets the data that one side sends, and the number of bytes before it."""
    host, port = target.rsplit(":", 1)
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    proxied = Proxy(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}")

    async def forward(
        source: trio.SocketStream, sink: trio.SocketStream, kept: bytearray, change: Change
    ) -> None:
        try:
            async for data in source:
                sent = change(bytes(data), len(kept))
                kept += data
                await sink.send_all(sent)
            await sink.send_eof()
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass

    async def handle(dialer: trio.SocketStream) -> None:
        listener = await trio.open_tcp_stream(host, int(port))
        async with listener, trio.open_nursery() as nursery:
            nursery.start_soon(forward, dialer, listener, proxied.to_listener, change)
            await forward(listener, dialer, proxied.to_dialer, change_back)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, handle, listeners)
        yield proxied
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def link_ends(
    dialling: Authenticator, listener: RunningListener, purpose: LinkPurpose
) -> AsyncIterator[tuple[Link, Link]]:
    """Both ends of a link."""
    ours = await Dialer(dialling)(listener.member(), purpose)
    theirs = await listener.links.receive()
    try:
        yield ours, theirs
    finally:
        await ours.aclose()
        await theirs.aclose()
