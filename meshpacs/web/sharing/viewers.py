"""Serves the browsers that open links of this clinic, and lets those of one study see each other.

A browser comes over a channel that somebody else passes on (`meeting_place.py`).
"""

from contextlib import suppress
from functools import partial

import trio
from starlette.types import ASGIApp

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ice_server import IceServer
from meshpacs.common.logger import log
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.hooks import ViewerConnection
from meshpacs.node.outgoing.gate import LinkVisitor, retrieve_for
from meshpacs.web.callers import CALLER, Caller
from meshpacs.web.sharing.direct_channels import DirectChannel
from meshpacs.web.sharing.http_tunnel import MessageRequests, pack_event
from meshpacs.web.sharing.sealed_channel import SealedChannel, answer_viewer, requested_share
from meshpacs.web.sharing.share_state import present_state
from meshpacs.web.sharing.shared_study import VIEWING, Viewing
from meshpacs.web.sharing.shares import Share, Shares
from meshpacs.web.sharing.synchronized_viewing import Together
from meshpacs.web.users import UserRole

HANDSHAKE_S = 10.0

SILENT_S = 120.0
"""Seconds of silence after which a browser counts as gone. Background tabs send every minute."""

MAX_VIEWERS = 64
"""Maximum browsers that are served at the same time."""

NOT_SHARED = b""
"""The reply to a first message whose link this clinic does not know."""


class _Sealed:
    """A connection after the handshake."""

    def __init__(self, connection: ViewerConnection, channel: SealedChannel) -> None:
        self._connection = connection
        self._channel = channel
        self._sending = trio.Lock()

    async def send(self, message: bytes) -> None:
        async with self._sending:  # in the order in which they are encrypted
            await self._connection.send(self._channel.seal(message))

    async def receive(self) -> bytes:
        with trio.move_on_after(SILENT_S):
            return self._channel.open(await self._connection.receive())
        raise Unavailable("The browser is silent.")


class Viewers:
    """All browsers that look at studies of this clinic by a link."""

    def __init__(self, node: WholeNode, shares: Shares, app: ASGIApp) -> None:
        """`app` answers their requests."""
        self._node = node
        self._shares = shares
        self._app = app
        self._together = Together()
        self._count = 0

    async def serve(
        self, connection: ViewerConnection, address: str, ice: tuple[IceServer, ...] = ()
    ) -> None:
        """Serve one browser until it leaves. Nothing that the browser does raises an error.

        `ice` are the ICE servers with which it can find a direct path to this clinic.
        """
        if self._count >= MAX_VIEWERS:
            log.warning("viewer_refused", reason="too many at once")
            return
        self._count += 1
        try:
            await self._serve(connection, address, ice)
        except* Unavailable:
            pass  # it has left, or will come back
        except* PeerFault as faults:
            log.warning("viewer_refused", reason=str(faults.exceptions[0]))
        except* MeshError as faults:
            log.warning("viewer_failed", cause=type(faults.exceptions[0]).__name__)
        except* Exception:  # no browser may end the node
            log.exception("viewer_failed")
        finally:
            self._count -= 1

    async def _serve(
        self, connection: ViewerConnection, address: str, ice: tuple[IceServer, ...]
    ) -> None:
        shared = None
        with trio.move_on_after(HANDSHAKE_S):
            shared = await self._shake_hands(connection)
        if shared is None:
            return
        share, sealed = shared
        act_for(ActingUser(f"link {share.id}", address))
        retrieve_for(LinkVisitor())
        greeting = {
            "event": "ready",
            "state": await present_state(self._node, self._shares, share),
            "clinic": self._node.names().get(self._node.node, ""),
            "until_us": share.until_us,
            "code": bool(share.code),
        }
        await sealed.send(pack_event(greeting))
        async with trio.open_nursery() as nursery:
            viewing = Viewing(share, partial(self._connect_directly, nursery, ice))
            async with self._together.connect(viewing, sealed.send):
                await self._answer(viewing, sealed)

    async def _shake_hands(self, connection: ViewerConnection) -> tuple[Share, _Sealed] | None:
        first = await connection.receive()
        share = self._shares.find(requested_share(first))
        shaken = None
        if share is not None:
            with suppress(PeerFault):
                shaken = answer_viewer(bytes.fromhex(share.key), first)
        if share is None or shaken is None:
            await connection.send(NOT_SHARED)
            return None
        answer, channel = shaken
        await connection.send(answer)
        return share, _Sealed(connection, channel)

    async def _answer(self, viewing: Viewing, channel: ViewerConnection) -> None:
        """Answer a browser's requests over one channel, until it ends."""
        caller = Caller(f"link {viewing.share.id}", UserRole.VIEWER)
        scope = {VIEWING: viewing, CALLER: caller}
        on_event = partial(self._together.receive, viewing)
        requests = MessageRequests(self._app, channel.send, scope, on_event)
        await requests.run(channel.receive)

    async def _connect_directly(
        self, nursery: trio.Nursery, ice: tuple[IceServer, ...], viewing: Viewing, offer: str
    ) -> str:
        """Answer an SDP offer. The direct connection ends with the channel that brought it."""
        viewing.direct.cancel()  # a browser that asks again has lost it
        viewing.direct = trio.CancelScope()
        channel = DirectChannel(offer, ice)
        nursery.start_soon(self._answer_directly, viewing, channel)
        return await channel.answer()

    async def _answer_directly(self, viewing: Viewing, channel: DirectChannel) -> None:
        with viewing.direct:
            try:
                await channel.run(partial(self._answer, viewing))
            except* Unavailable:
                pass
