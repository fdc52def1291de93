"""`BrowserRelay`: relays messages between a browser and the clinic whose link it has opened.

A clinic behind a router cannot be reached by browsers. Another member, the meeting place, connects
them over a link of the mesh (PROTOCOL 15.2). That member cannot read the messages.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ice_server import IceServer
from meshpacs.common.ids import NodeId, short
from meshpacs.common.limits import MAX_ADDRESS_CHARACTERS
from meshpacs.common.logger import log
from meshpacs.common.members import Role
from meshpacs.common.structs import Component
from meshpacs.mesh.membership.founder_chains import readable
from meshpacs.mesh.protocol.messages import ConnectViewer, LinkPurpose, ViewerData
from meshpacs.mesh.transport.link import Link, unexpected_message
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import ViewerConnection

FIRST_MESSAGE_S = 10.0

WAITING = 4
"""Maximum queued messages, of up to 64 KiB, between a browser and its own meeting place."""


class _LinkSide:
    """A link of purpose VIEWER."""

    def __init__(self, link: Link) -> None:
        self._link = link

    async def send(self, message: bytes) -> None:
        await self._link.send(ViewerData(message))

    async def receive(self) -> bytes:
        message = await self._link.receive()
        if not isinstance(message, ViewerData):
            raise unexpected_message(message)
        return message.data


class _LocalSide(Component):
    """One side within this process, for a clinic that is its own meeting place."""

    _sending: trio.MemorySendChannel[bytes]
    _receiving: trio.MemoryReceiveChannel[bytes]

    async def send(self, message: bytes) -> None:
        try:
            await self._sending.send(message)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise Unavailable("The other side has left.") from error

    async def receive(self) -> bytes:
        try:
            return await self._receiving.receive()
        except (trio.EndOfChannel, trio.ClosedResourceError) as error:
            raise Unavailable("The other side has left.") from error

    def close(self) -> None:
        self._sending.close()
        self._receiving.close()


def _local_sides() -> tuple[_LocalSide, _LocalSide]:
    to_clinic, clinic_reads = trio.open_memory_channel[bytes](WAITING)
    to_browser, browser_reads = trio.open_memory_channel[bytes](WAITING)
    return _LocalSide(to_clinic, browser_reads), _LocalSide(to_browser, clinic_reads)


class BrowserRelay:
    """Connects browsers with clinics, as the meeting place and as the clinic."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        context.requests.serve_links(LinkPurpose.VIEWER, self.serve)

    def find(self, beginning: bytes) -> NodeId | None:
        """The member whose id starts with `beginning`."""
        members = self._context.roster.members()
        found = [node for node in members if beginning and node.startswith(beginning)]
        return found[0] if len(found) == 1 else None

    @asynccontextmanager
    async def connect(
        self, clinic: NodeId, address: str, ice: tuple[IceServer, ...]
    ) -> AsyncIterator[ViewerConnection]:
        """Connect a browser at this address with a clinic. Both can use `ice` (RFC 8445).

        Raises (on entering):
            MeshError: the clinic cannot be reached.
        """
        first = ConnectViewer(address, ice)
        if clinic != self._context.node:
            async with self._context.connections.viewer(clinic) as link:
                await link.send(first)
                yield _LinkSide(link)
            return
        browser, own = _local_sides()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._serve, own, first)
            try:
                yield browser
            finally:
                browser.close()
                nursery.cancel_scope.cancel()

    async def serve(self, link: Link) -> None:
        """Serve the browser that a meeting place has connected. Raises nothing."""
        first = None
        try:
            with trio.move_on_after(FIRST_MESSAGE_S):
                first = await link.receive()
            if not isinstance(first, ConnectViewer):
                raise PeerFault("No browser was announced.")
            if not readable(first.address, MAX_ADDRESS_CHARACTERS):
                raise PeerFault("A browser's address cannot be shown.")
            member = self._context.roster.members().get(link.peer)
            if member is None or member.role is Role.OBSERVER:
                return
        except MeshError as fault:
            log.warning("viewer_refused", peer=short(link.peer), reason=fault.what)
            return
        await self._serve(_LinkSide(link), first)

    async def _serve(self, side: ViewerConnection, first: ConnectViewer) -> None:
        if (serve_viewer := self._context.hooks.serve_viewer) is not None:
            await serve_viewer(side, first.address, first.ice)
        if isinstance(side, _LocalSide):
            side.close()
