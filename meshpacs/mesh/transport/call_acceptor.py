"""`CallAcceptor`: the called member's side of a call (PROTOCOL 14.2)."""

import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import trio

from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.logger import log
from meshpacs.common.members import Member
from meshpacs.common.structs import Component
from meshpacs.mesh.membership.authentication import Authenticator
from meshpacs.mesh.protocol.messages import AcceptCall, Called, LinkPurpose
from meshpacs.mesh.transport.call_handshake import CallHandshake
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.mesh.transport.handshake import answer
from meshpacs.mesh.transport.hole_punching import Punches, public_address
from meshpacs.mesh.transport.link import Connection, Link

DIAL_BACK_S = 4.0
"""Seconds to dial a caller before the relay is used instead: less than half of `ANSWER_S`."""

DIAL_BACK_AGAIN_S = 600.0
"""Seconds after a failed dial of a caller in which its calls are accepted at the relay at once."""

MAX_CALLS = 32
"""Maximum accepted calls with an unfinished handshake, so that no relay can keep a member busy."""


class CallAcceptor(Component):
    """Accepts the calls that a relay passes on to this node.

    `_serve` serves the caller's link.
    """

    _authenticator: Authenticator
    _members: Callable[[], Mapping[NodeId, Member]]
    _dialer: Dialer
    _serve: Callable[[Link], Awaitable[bool]]
    _punches: Punches

    def __post_init__(self) -> None:
        self._limiter = trio.CapacityLimiter(MAX_CALLS)
        self._undialled_s: dict[NodeId, float] = {}
        """When a dial of each caller last failed, in trio's clock."""

    async def accept(self, relay: NodeId, call: Called) -> None:
        """Connect to the caller, and serve its link until it ends. Never raises for a failure."""
        caller = self._members().get(call.caller)
        if caller is None or not self._limiter.available_tokens:
            log.info("call_refused", caller=short(call.caller), member=caller is not None)
            return
        try:
            async with self._limiter:
                link = await self._answer(caller, relay, call)
            try:
                await self._serve(link)
            finally:
                with trio.CancelScope(shield=True):  # closing a socket does not wait
                    await link.aclose()
        except MeshError as error:
            log.info("call_failed", caller=short(call.caller), cause=str(error))
        except Exception:
            # As in `Listener`: an error while serving one link must not end all others.
            log.exception("link_failed", caller=short(call.caller))

    async def _answer(self, caller: Member, relay: NodeId, call: Called) -> Link:
        """Connect to the caller in the best way that works, and answer its handshake."""
        perform = partial(
            answer,
            authenticator=self._authenticator,
            address=f"call of {caller.name}",
            on_valid=lambda: None,
        )
        remote = public_address(call.seen) if self._punches.is_enabled() else None
        # A punch needs both members to reach the relay by the same version of IP.
        version = 4 if remote is None else remote.version
        handshake = CallHandshake(perform, caller, relay, self._punches, version)
        if stream := await self._dial_back(caller, relay, call.token):
            return await handshake.over(stream, Connection.DIRECT)
        if remote is None:
            stream = await self._accept_at(relay, AcceptCall(call.token))
            return await handshake.over(stream, Connection.RELAYED)
        stream = await self._accept_at(relay, AcceptCall(call.token, punches=True), version)
        # The caller chooses where it begins its handshake, so both connections are read at once.
        return await handshake.punched_or_relayed(stream, remote, head_start_s=0)

    async def _dial_back(
        self, caller: Member, relay: NodeId, token: bytes
    ) -> trio.SocketStream | None:
        """Accept a call at the caller's own address; None if it must be accepted at the relay."""
        if caller.node == relay:
            return await self._accept_at(relay, AcceptCall(token))
        failed_s = self._undialled_s.get(caller.node, -math.inf)
        has_just_failed = trio.current_time() < failed_s + DIAL_BACK_AGAIN_S
        if caller.relays or not caller.addresses or has_just_failed:
            return None
        try:
            with trio.fail_after(DIAL_BACK_S):
                return await self._accept_at(caller.node, AcceptCall(token))
        except (MeshError, trio.TooSlowError) as error:
            self._undialled_s[caller.node] = trio.current_time()
            log.info("caller_not_dialled", caller=short(caller.node), cause=str(error))
            return None

    async def _accept_at(
        self, node: NodeId, acceptance: AcceptCall, version: int = 4
    ) -> trio.SocketStream:
        if (member := self._members().get(node)) is None:
            raise Unavailable("{peer} is no longer a member.").format(peer=short(node))
        link = await self._dialer(member, LinkPurpose.RELAY, version)
        try:
            await link.send(acceptance)
            return link.detach()
        finally:
            with trio.CancelScope(shield=True):  # closing a socket does not wait
                await link.aclose()
