"""`CallHandshake`: the last step of a call, in which both members make a link of a connection."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import HANDSHAKE_TIMEOUT_S
from meshpacs.common.members import Member
from meshpacs.common.structs import Component
from meshpacs.mesh.transport.dialer import first_link
from meshpacs.mesh.transport.hole_punching import (
    HEAD_START_S,
    PUNCH_S,
    Hole,
    PublicAddress,
    Punches,
)
from meshpacs.mesh.transport.link import Connection, Link


class CallHandshake(Component):
    """One side's handshake in one call. Its methods close the connections that they do not use.

    They raise `Unavailable` if the peer does not answer, and `PeerFault` if another node does.
    """

    _perform: Callable[[trio.SocketStream], Awaitable[Link]]
    _peer: Member
    _relay: NodeId
    _punches: Punches
    _preferred: int
    """The version of IP by which this member has tried to reach the relay."""

    async def over(self, stream: trio.SocketStream, connection: Connection) -> Link:
        """Perform the handshake over this stream."""
        with trio.move_on_after(HANDSHAKE_TIMEOUT_S):
            try:
                link = await self._perform(stream)
            except BaseException:
                await trio.aclose_forcefully(stream)
                raise
            link.called_through = self._relay
            link.connection = connection
            return link
        raise Unavailable("{name} did not finish the handshake in time.").format(
            name=self._peer.name
        )

    async def punched_or_relayed(
        self, relayed: trio.SocketStream, remote: PublicAddress, head_start_s: float
    ) -> Link:
        """Punch a hole, try the relayed connection after `head_start_s`, and take the first link.

        Both sides take the same link: the called member sends the last message of a handshake, and
        then gives up the other one.
        """
        hole = Hole.beside(relayed, remote)
        ways = partial(self._through, hole), partial(self.over, relayed, Connection.RELAYED)
        try:
            link = await first_link(ways, self._peer.name, head_start_s)
        except BaseException:
            relayed.socket.close()
            raise
        if link.connection is Connection.PUNCHED:
            relayed.socket.close()
        self._note_result(hole, link)
        return link

    async def punched(self, refused: trio.SocketStream, remote: PublicAddress) -> Link | None:
        """Punch a hole beside a connection that the relay will not carry; None if that fails."""
        link = None
        hole = Hole.beside(refused, remote)
        with refused.socket, suppress(Unavailable):
            link = await self._through(hole, HEAD_START_S)
        self._note_result(hole, link)
        return link

    def _note_result(self, hole: Hole, link: Link | None) -> None:
        if link is not None and link.connection is Connection.PUNCHED:
            self._punches.note_success(self._peer.node, hole.version)
        else:
            self._punches.note_failure(self._peer.node, self._preferred)

    async def _through(self, hole: Hole, within_s: float = PUNCH_S) -> Link:
        return await self.over(await hole.punch(within_s), Connection.PUNCHED)
