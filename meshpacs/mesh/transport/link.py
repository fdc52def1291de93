"""One link with one member, and which of two control links stays (PROTOCOL 2.3, 2.4, 3.1).

Control and direct links have an outbox: the engine posts messages without waiting, and one task
sends while another receives. On bulk, delivery and join links the caller itself waits for `send`
and `receive`.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from typing import Protocol

import trio

from meshpacs.common import limits
from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen, Mutable, field, replace
from meshpacs.compression.speed import Speed
from meshpacs.mesh.protocol.codec import Payload, UnknownType, decode, encode, encode_in_place
from meshpacs.mesh.protocol.messages import (
    FIRST_IGNORABLE_TYPE,
    Busy,
    LinkPurpose,
    Message,
    Part,
    Ping,
    Pong,
    Unsupported,
    WantChunks,
)
from meshpacs.mesh.transport.encrypted_stream import EncryptedStream
from meshpacs.mesh.transport.pacing.pacer import CopyPacer, LinkPacer

CLOSE_S = 2.0
"""Seconds to send the rest of the outbox when a link is closed. The whole node stops within 5."""

BATCH_MESSAGES = 128
"""Maximum number of messages in one write."""

BATCH_BYTES = 64 * limits.KIB
"""Size at which a write of several messages ends, so that a `Ping` never waits for long."""

OVERLAP_S = limits.HANDSHAKE_TIMEOUT_S + 2
"""Two links that became ready within this time were dialled at the same time: a handshake takes at
most `HANDSHAKE_TIMEOUT_S`, and both sides see a link become ready within a round trip."""


class MemberBusy(Unavailable):
    """A member serves as many bulk links as it can. Nothing has failed."""


class Connection(StrEnum):
    """The way that the bytes of a link take (PROTOCOL 14)."""

    DIRECT = "direct"
    """One side has dialled the other's mesh port, perhaps to answer a call."""
    PUNCHED = "punched"
    """Straight through the routers of both sides, which a relay has only introduced."""
    RELAYED = "relayed"


class MessageChannel(Protocol):
    """The methods of a link that transfers use."""

    async def send(self, *messages: Message) -> None:
        """Send messages in this order. Wait while the other side does not read."""

    async def receive(self) -> Message:
        """Wait for the next message.

        Raises:
            Unavailable: the link has ended.
            PeerFault: the peer broke the protocol.
        """


class Count(Mutable):
    """Messages of one type, and the bytes of their frames before encryption."""

    messages: int = 0
    bytes: int = 0


class LinkMeter(Mutable):
    """Traffic counters of one link."""

    by_type_in: dict[int, Count] = field(default_factory=dict)
    by_type_out: dict[int, Count] = field(default_factory=dict)
    bytes_in: int = 0
    """Bytes read from the socket since the handshake."""
    bytes_out: int = 0
    messages_in: int = 0
    messages_out: int = 0
    last_heard_s: float = 0.0
    """When the last message arrived, in trio's clock."""


class Link:
    """An encrypted link with a member or joiner, after handshake and `Hello`.

    Use `post` and `run` on control and direct links, `send` and `receive` on others.
    """

    def __init__(
        self,
        channel: EncryptedStream,
        *,
        peer: NodeId,
        purpose: LinkPurpose,
        boot: int,
        version: str,
        address: str,
        outbound: bool,
        invite: bytes = b"",
        roster: bytes = b"",
    ) -> None:
        """`boot`, `version` and `roster` are from the peer's `Hello`.

        A join link has its invite's public key.
        """
        self.peer = peer
        self.purpose = purpose
        self.boot = boot
        self.version = version
        self.roster = roster
        self.address = address
        self.outbound = outbound
        self.invite = invite
        self.called_through: NodeId | None = None
        """The member through which one side has called the other; None for a dialled link."""
        self.connection = Connection.DIRECT
        self.is_paced = False
        """Whether the link is for copies or prefetches, which may pause for minutes."""
        self.ready_s = trio.current_time()
        """When both `Hello` had been exchanged, in trio's clock."""
        self._channel = channel
        self._meter = LinkMeter(last_heard_s=self.ready_s)
        self._outbox: deque[bytes] = deque()
        self._outbox_bytes = 0
        self._posted = trio.Event()
        self._unknown = 0
        """Number of messages with an unknown type."""
        self._ignored_bytes = 0
        """Bytes that were read for those messages."""
        self._read_bytes = 0
        """Bytes that had been read when the last message was complete."""
        self._close_reason: str | None = None
        self._writing = trio.CancelScope()
        self._scopes: dict[trio.CancelScope, None] = {}
        """The cancel scopes around all running calls of `send` and `receive`."""
        self._peeked: Message | None = None
        self._pacer: CopyPacer | None = None
        """The pacer that slows this link down once contents are requested over it."""
        self._sending = trio.Lock()
        """Held by `send`, and by `receive` while it answers unknown messages."""

    @property
    def meter(self) -> LinkMeter:
        """A snapshot of the link's counters."""
        self._meter.bytes_in = self._channel.bytes_in
        self._meter.bytes_out = self._channel.bytes_out
        return self._meter

    @property
    def moved_bytes(self) -> int:
        """Bytes received and delivered so far, including incomplete messages.

        Unknown messages do not count, or a member could send them instead of an answer for ever.
        """
        return self._channel.bytes_in - self._ignored_bytes + self._channel.delivered_bytes

    @property
    def has_bbr(self) -> bool:
        """Whether this end has asked for BBR, and got it."""
        return self._channel.has_bbr

    @property
    def closing(self) -> bool:
        """Whether `close` was called."""
        return self._close_reason is not None

    # ------------------------------------------------------------ control and direct links

    def post(self, message: Message) -> bool:
        """Put a message into the outbox without waiting. Return False if it is full or closed.

        The message is then lost, but no other peer has to wait. `Part` leaves some slots free for
        the messages that close a query (PROTOCOL 5.2). `Ping` and `Pong` overtake a long queue, so
        that a slow connection is not mistaken for a dead one (PROTOCOL 2.5).
        """
        payload = encode(message)
        slots = limits.MAX_OUTBOX_MESSAGES
        if isinstance(message, Part):
            slots -= limits.RESERVED_OUTBOX_MESSAGES
        full = (
            len(self._outbox) >= slots
            or self._outbox_bytes + len(payload) > limits.MAX_OUTBOX_BYTES
        )
        if full or self.closing:
            return False
        if isinstance(message, Ping | Pong) and self._outbox_bytes > BATCH_BYTES:
            self._outbox.appendleft(payload)
        else:
            self._outbox.append(payload)
        self._outbox_bytes += len(payload)
        self._posted.set()
        return True

    async def run(self, deliver: Callable[[Message], Awaitable[None]]) -> None:
        """Send posted messages and deliver received ones until the link ends. Then close it.

        After `close` it returns once the outbox is empty, or after `CLOSE_S`.

        Raises:
            Unavailable: the other side has closed the link, or it is lost.
            PeerFault: the peer broke the protocol.
        """
        errors: list[MeshError] = []

        async def guarded(work: Callable[[], Awaitable[None]]) -> None:
            try:
                await work()
            except MeshError as error:
                errors.append(error)
            nursery.cancel_scope.cancel()

        async def read() -> None:
            while True:
                message = await self._receive()
                if message is not None:
                    await deliver(message)

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(guarded, self._write)
                nursery.start_soon(guarded, read)
        finally:
            await self._channel.aclose()
        if errors and not self.closing:
            raise errors[0]

    async def _write(self) -> None:
        with self._writing:
            while True:
                await self._posted.wait()
                self._posted = trio.Event()
                while self._outbox:
                    await self._flush()
                if self.closing:
                    return

    async def _flush(self) -> None:
        batch = [self._outbox.popleft()]
        size = len(batch[0])
        while self._outbox and len(batch) < BATCH_MESSAGES and size < BATCH_BYTES:
            batch.append(self._outbox.popleft())
            size += len(batch[-1])
        await self._channel.send((payload,) for payload in batch)
        for payload in batch:
            self._outbox_bytes -= len(payload)
            self._count_sent((payload,))

    def close(self, reason: str) -> None:
        """Start to close the link. All running calls of its methods end."""
        if self._close_reason is None:
            self._close_reason = reason
            self._writing.deadline = trio.current_time() + CLOSE_S
            self._posted.set()
            for scope in self._scopes:
                scope.cancel()

    def detach(self) -> trio.SocketStream:
        """Take over the link's connection for another use.

        The link must still be closed, which leaves the connection open.
        """
        return self._channel.detach()

    async def aclose(self) -> None:
        """Close the link at once. The outbox is lost."""
        self.close("closed")
        await self._channel.aclose()

    # ------------------------------------------------------------ other links

    def pace(self, pacer: CopyPacer) -> None:
        """Let the pacer slow this link down as soon as contents are requested over it.

        Offers and leases do not wait.
        """
        self._pacer = pacer
        self.is_paced = True

    def measure(self, bandwidth: Speed) -> None:
        """Continue the bandwidth measurement of earlier links. Each `WantChunks` reports it."""
        self._channel.bandwidth = bandwidth

    @property
    def recent_bytes_s(self) -> int | None:
        """The bandwidth from the peer, if this link or an earlier one has measured it recently."""
        return self._channel.bandwidth.recent_bytes_s(trio.current_time())

    def _with_line(self, message: Message) -> Message:
        if isinstance(message, WantChunks) and message.codecs:
            return replace(message, link_bytes_s=self._channel.bandwidth.bytes_s)
        return message

    def _pace_contents(self, messages: Iterable[Message]) -> None:
        if self._pacer and any(isinstance(message, WantChunks) for message in messages):
            self._channel.pace(LinkPacer(self._pacer, self.peer))
            if self.purpose is LinkPurpose.BULK:  # its speed says nothing about a user's next link
                self.measure(Speed(self._channel.bandwidth.bytes_s))
            self._pacer = None

    async def send(self, *messages: Message) -> None:
        """Send messages in this order. Wait while the other side does not read.

        Raises:
            Unavailable: the link is lost or closed.
        """
        self._pace_contents(messages)
        payloads = [encode_in_place(self._with_line(message)) for message in messages]
        with self._until_closed():
            async with self._sending:
                await self._channel.send(payloads)
        for payload in payloads:
            self._count_sent(payload)

    async def peek(self) -> Message:
        """Wait for the next message and return it, but leave it for the next `receive`."""
        self._peeked = await self.receive()
        return self._peeked

    async def receive(self) -> Message:
        """Wait for the next message.

        Raises:
            MemberBusy: the peer does not serve this link now.
            Unavailable: the link has ended.
            PeerFault: the peer broke the protocol.
        """
        message = self._peeked
        self._peeked = None
        if message is not None:
            return message
        while True:
            with self._until_closed():
                message = await self._receive()
                if message is None:
                    async with self._sending:
                        while self._outbox:
                            await self._flush()
            if isinstance(message, Busy):
                raise MemberBusy("That node is busy with other transfers.", "Try again later.")
            if message is not None:
                self._pace_contents((message,))
                return message

    @contextmanager
    def _until_closed(self) -> Iterator[None]:
        """Cancel the block when the link is closed, and raise `Unavailable`."""
        if self._close_reason is not None:
            raise self._closed()
        with trio.CancelScope() as scope:
            self._scopes[scope] = None
            try:
                yield
            finally:
                del self._scopes[scope]
        if scope.cancelled_caught:
            raise self._closed()

    def _closed(self) -> Unavailable:
        return Unavailable("This node has closed the link: {reason}.").format(
            reason=self._close_reason
        )

    # ------------------------------------------------------------ all links

    async def _receive(self) -> Message | None:
        """Wait for the next message; None if its type is unknown.

        If an unknown message needs a reply, that reply is put into the outbox.
        """
        payload = await self._channel.receive()
        self._meter.last_heard_s = trio.current_time()
        self._meter.messages_in += 1
        new_bytes = self._channel.bytes_in - self._read_bytes
        self._read_bytes += new_bytes
        try:
            message = decode(payload)
        except UnknownType as unknown:
            if unknown.number < FIRST_IGNORABLE_TYPE:  # PROTOCOL 3.1
                self.post(Unsupported(unknown.number))
            self._ignored_bytes += new_bytes
            self._unknown += 1
            if self._unknown & (self._unknown - 1) == 0:  # log only the 1st, 2nd, 4th, 8th…
                log.info(
                    "message_unknown",
                    peer=short(self.peer),
                    type=unknown.number,
                    so_far=self._unknown,
                )
            return None
        count = self._meter.by_type_in.setdefault(payload[0], Count())
        count.messages += 1
        count.bytes += len(payload)
        return message

    def _count_sent(self, payload: Payload) -> None:
        self._meter.messages_out += 1
        count = self._meter.by_type_out.setdefault(payload[0][0], Count())
        count.messages += 1
        count.bytes += sum(map(len, payload))


def unexpected_message(message: Message) -> PeerFault:
    """The error for a message that must not come on this link or at this time."""
    return PeerFault(f"An unexpected {type(message).__name__} came.")


# ---------------------------------------------------------------- two control links with one peer


class ControlLink(Protocol):
    """The attributes of a link that `Precedence` uses."""

    @property
    def boot(self) -> int:
        """The peer's boot number."""

    @property
    def outbound(self) -> bool:
        """Whether this node has dialled."""

    @property
    def ready_s(self) -> float:
        """When both `Hello` had been exchanged, in trio's clock."""


class Precedence(Frozen):
    """Chooses one of two control links. Both sides choose the same one without a message."""

    node: NodeId

    def prefers(self, peer: NodeId, new: ControlLink, old: ControlLink) -> bool:
        """Whether the new link replaces the old one. Otherwise the new one is closed."""
        if new.boot != old.boot:
            return new.boot > old.boot  # the peer has started again, so the older link is dead
        if new.outbound == old.outbound or new.ready_s - old.ready_s >= OVERLAP_S:
            return True  # one side has dialled again, so it has lost the old link
        # Both have dialled at the same time, and the dial of the smaller id stays.
        return new.outbound == (self.node < peer)
