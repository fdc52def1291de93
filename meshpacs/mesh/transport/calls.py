"""Calls: how two members connect if the one that is wanted cannot be dialled (PROTOCOL 14).

The caller asks a relay of the wanted member. That member then connects to the caller, or else to
the relay, which passes everything on. Afterwards both perform the usual handshake.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import partial

import structlog
import trio
from nacl.utils import random as random_bytes

from meshpacs.common.addresses import is_loopback, parse_address
from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.limits import HANDSHAKE_TIMEOUT_S
from meshpacs.common.members import Member
from meshpacs.mesh.membership.authentication import Authenticator
from meshpacs.mesh.protocol.messages import AcceptCall, Call, CallAnswer, CallResult, LinkPurpose
from meshpacs.mesh.transport.dialer import Dialer, RelayBusy, first_link
from meshpacs.mesh.transport.handshake import answer, member_handshake
from meshpacs.mesh.transport.link import Link, unexpected_message
from meshpacs.mesh.transport.relay import ANSWER_S, ExpectedCall, Relay

log = structlog.get_logger()

TOKEN_BYTES = 16

DIAL_BACK_S = 4.0
"""Seconds to dial a caller before the relay is used instead: less than half of `ANSWER_S`."""

MAX_CALLS = 32
"""Maximum calls accepted at the same time. A relay could otherwise keep a member busy."""

DIALLED_ONLY = frozenset({LinkPurpose.CONTROL, LinkPurpose.RELAY})
"""Links of the overlay and with relays are never relayed: that would only add load."""

REFUSED: Mapping[int, str] = {
    CallResult.ABSENT: "has no link with it now",
    CallResult.BUSY: "has reached its limits as a relay",
    CallResult.UNANSWERED: "had no answer from it",
}


class Connector:
    """Connects to members: dials them, or calls them through their relays."""

    def __init__(
        self,
        authenticator: Authenticator,
        members: Callable[[], Mapping[NodeId, Member]],
        dialer: Dialer,
        relay: Relay,
    ) -> None:
        """`relay` is this node's own, which accepts the answers to its calls."""
        self._authenticator = authenticator
        self._members = members
        self._dialer = dialer
        self._relay = relay

    async def __call__(self, member: Member, purpose: LinkPurpose) -> Link:
        """Connect to this member, handshake and `Hello` included.

        Raises:
            Unavailable: it could not be reached in any way, or does not answer.
            PeerFault: another node answered.
        """
        if member.relays:  # it is on another host, or its relays could dial it
            elsewhere = (a for a in member.addresses if not is_loopback(parse_address(a)[0]))
            member = replace(member, addresses=tuple(elsewhere))
        ways = list(self._dialer.ways(member, purpose))
        if purpose not in DIALLED_ONLY:
            members = self._members()
            ways += [
                partial(self._call, members[relay], member, purpose)
                for relay in member.relays
                if relay in members
            ]
        if not ways and not member.addresses:
            raise Unavailable(
                f"{member.name} has not published an address at which it can be reached.",
                f"Start it with `meshpacs up` if it never ran; else set mesh.advertise at "
                f"{member.name}.",
            )
        return await first_link(ways, member.name)

    async def _call(self, relay: Member, member: Member, purpose: LinkPurpose) -> Link:
        """Call a member through one of its relays.

        Raises:
            Unavailable: the relay or the member does not answer.
            PeerFault: another node has answered.
        """
        token = random_bytes(TOKEN_BYTES)
        stream = None
        with self._relay.expect(member.node, token) as call, trio.move_on_after(2 * ANSWER_S):
            if relay.node == self._authenticator.identity.node:
                stream = await self._call_here(member, call, token)
            else:
                stream = await self._call_through(relay, member, call, token)
        if stream is None:
            raise Unavailable(f"{member.name} did not answer a call through {relay.name}.")
        try:
            with trio.fail_after(HANDSHAKE_TIMEOUT_S):
                address = f"called through {relay.name}"
                return await member_handshake(
                    stream, self._authenticator, member.node, purpose, address
                )
        except BaseException as error:
            await trio.aclose_forcefully(stream)
            if isinstance(error, trio.TooSlowError):
                raise Unavailable(f"{member.name} did not finish the handshake in time.") from error
            raise

    async def _call_here(
        self, member: Member, call: ExpectedCall, token: bytes
    ) -> trio.SocketStream | None:
        """Call a member that waits for calls at this node."""
        own = self._authenticator.identity.node
        told = await self._relay.notify(member.node, own, token)
        if told is None:
            raise Unavailable(f"{member.name} has no link with this node now.")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._relay.notify_again, told, own, token)
            await call.accepted.wait()
            nursery.cancel_scope.cancel()
        return call.take_stream()

    async def _call_through(
        self, relay: Member, member: Member, call: ExpectedCall, token: bytes
    ) -> trio.SocketStream | None:
        """Call through another node; use the relay's or the member's answer, whichever is first."""
        link = await self._dialer(relay, LinkPurpose.RELAY)
        refusals: list[MeshError] = []

        async def wait_for_relay() -> None:
            try:
                await _until_connected(link, relay, member)
                call.accept(link)
            except MeshError as error:
                refusals.append(error)
                nursery.cancel_scope.cancel()

        try:
            await link.send(Call(member.node, token))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_for_relay)
                await call.accepted.wait()
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):  # closing a socket does not wait
                await link.aclose()
        stream = call.take_stream()
        if stream is None and refusals:
            raise refusals[0]
        return stream


async def _until_connected(link: Link, relay: Member, member: Member) -> None:
    """Wait until the relay has connected this link with the member."""
    message = await link.receive()
    if not isinstance(message, CallAnswer):
        raise unexpected_message(message)
    if message.result != CallResult.CONNECTED:
        reason = REFUSED.get(message.result, "has refused")
        kind = RelayBusy if message.result == CallResult.BUSY else Unavailable
        raise kind(f"{relay.name}, through which {member.name} is reached, {reason}.")


class CallAcceptor:
    """Accepts the calls that a relay passes on to this node."""

    def __init__(
        self,
        authenticator: Authenticator,
        members: Callable[[], Mapping[NodeId, Member]],
        connect: Callable[[NodeId], AbstractAsyncContextManager[Link]],
        serve: Callable[[Link], Awaitable[bool]],
    ) -> None:
        """`connect` opens a link of purpose RELAY. `serve` serves the caller's link."""
        self._authenticator = authenticator
        self._members = members
        self._connect = connect
        self._serve = serve
        self._limiter = trio.CapacityLimiter(MAX_CALLS)

    async def accept(self, relay: NodeId, caller: NodeId, token: bytes) -> None:
        """Connect to the caller, and serve its link until it ends. Never raises for a failure."""
        member = self._members().get(caller)
        if member is None or not self._limiter.available_tokens:
            log.info("call_refused", caller=short(caller), member=member is not None)
            return
        async with self._limiter:
            try:
                stream = await self._connect_to(member, relay, token)
                async with stream:
                    with trio.fail_after(HANDSHAKE_TIMEOUT_S):
                        link = await answer(
                            stream, self._authenticator, f"call of {member.name}", lambda: None
                        )
                    await self._serve(link)
            except (MeshError, trio.TooSlowError) as error:
                log.info("call_failed", caller=short(caller), cause=str(error))
            except Exception:
                # As in `Listener`: an error while serving one link must not end all others.
                log.exception("link_failed", caller=short(caller))

    async def _connect_to(self, caller: Member, relay: NodeId, token: bytes) -> trio.SocketStream:
        """A connection to the caller itself, or else through the relay."""
        if caller.node == relay or (caller.addresses and not caller.relays):
            try:
                with trio.fail_after(DIAL_BACK_S):
                    return await self._connect_and_accept(caller.node, token)
            except (MeshError, trio.TooSlowError) as error:
                log.info("caller_not_dialled", caller=short(caller.node), cause=str(error))
        return await self._connect_and_accept(relay, token)

    async def _connect_and_accept(self, node: NodeId, token: bytes) -> trio.SocketStream:
        async with self._connect(node) as link:
            await link.send(AcceptCall(token))
            return link.detach()
