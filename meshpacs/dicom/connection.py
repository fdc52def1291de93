"""One association over one connection: carries out the state machine's effects (PS3.8 9.2).

One task receives. Several tasks may send, one message at a time. A peer that breaks the protocol
gets an A-ABORT, and one that is silent for too long is disconnected, in whatever state. While many
instances come or go, a worker thread can take the association over (`ThreadConnection`).
"""

import contextlib
import socket
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import chain
from time import monotonic
from typing import assert_never

import trio

from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.limits import LEAF_BYTES, MAX_PDU_BYTES
from meshpacs.common.structs import Mutable
from meshpacs.dicom.protocol import association
from meshpacs.dicom.protocol.messages import Command, MessageReader, command_pdus, data_pdus
from meshpacs.dicom.protocol.negotiation import Agreement
from meshpacs.dicom.protocol.pdu import (
    AssociateAccept,
    AssociateReject,
    AssociateRequest,
    Pdu,
    PdvFragment,
    encode,
    max_fragment_bytes,
)
from meshpacs.dicom.protocol.statuses import UnknownPdu
from meshpacs.dicom.tcp_transport import ReceiveBuffer, TcpTransport, quick_ack

SEND_S = 60.0
"""Seconds without progress until a peer that does not read is disconnected: a workstation may write
to a slow disk."""

UNSENT_BYTES = 2 * LEAF_BYTES
"""Bytes that the system may queue for a peer, so that a chunk is written at once.

With trio's 16 KiB, the event loop wakes many times for each chunk.
"""

SILENCE_S = 60.0
"""Seconds that a peer may be silent within a message."""

IDLE_S = 600.0
"""Seconds that an association may be idle between messages: viewers keep theirs open between two
clicks. DCMTK's storescp and dcm4chee have or allow the same."""

COMMITMENT_DECODERS = trio.CapacityLimiter(2)
"""Threads that decode data sets of storage commitment, for all associations. The largest data set
takes 1.5 s and 30 MB (measured)."""


class DicomConnection:
    """The connection and the state of one association."""

    def __init__(self, transport: TcpTransport) -> None:
        """`transport` is connected; the caller closes it."""
        self.association = association.Association()
        self.agreement = Agreement({}, 0, {})
        """The result of the negotiation."""
        self.messages = MessageReader(())
        """Assembles the messages on the accepted presentation contexts."""
        self.fault: PeerFault | None = None
        """How the peer has broken the protocol, if that ended the association."""
        self.timed_out = False
        """Whether the association was ended because the peer was silent."""
        self.peer_waits = False
        """Whether the peer waits for a response of ours, so that it may be silent."""
        self._transport = transport
        self._reading = ReceiveBuffer()
        self._indicated: deque[Pdu | PdvFragment] = deque()
        self._lost = False
        """Whether the association has ended, so that no further PDU will be indicated."""
        self._closed = False
        """Whether the connection is closed, or is to be closed."""
        self._send_lock = trio.Lock()
        self._incomplete = False
        """Whether only a part of a PDU was sent.

        The peer would mistake any other data for the rest of that PDU.
        """
        with contextlib.suppress(OSError):  # the peer has hung up already
            transport.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError, AttributeError):  # not every system has this limit
            transport.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES)

    def agree(self, agreement: Agreement) -> None:
        """Use the result of the negotiation from now on."""
        self.agreement = agreement
        self.messages = MessageReader(agreement.contexts)

    # ------------------------------------------------------------ the association's primitives

    async def begin(self) -> None:
        """Expect an A-ASSOCIATE-RQ from a peer that has connected."""
        await self._perform(self.association.transport_indicated(_now()))

    async def accept(self, answer: AssociateAccept) -> None:
        """Accept the requested association."""
        await self._perform(self.association.accept(answer, _now()))

    async def reject(self, answer: AssociateReject) -> None:
        """Reject the requested association."""
        await self._perform(self.association.reject(answer, _now()))

    async def request(self, request: AssociateRequest) -> None:
        """Request an association over a connection that this node has opened."""
        await self._perform(self.association.request(request, _now()))
        await self._perform(self.association.transport_confirmed(_now()))

    async def release(self) -> None:
        """Request the release of the association, unless it is ending already."""
        if self.association.state is association.State.ESTABLISHED:
            await self._perform(self.association.release(_now()))

    async def answer_release(self) -> None:
        """Confirm the release that the peer has requested."""
        await self._perform(self.association.answer_release(_now()))

    async def abort(self) -> None:
        """Abort the association, if there is one."""
        await self._perform(self.association.abort(_now()))

    async def _perform(self, effects: Sequence[association.Effect]) -> None:
        for effect in effects:
            match effect:
                case association.SendPdu(pdu):
                    with contextlib.suppress(Unavailable):
                        async with self.sending():
                            if not self._incomplete:
                                await self._write(encode(pdu))
                case association.Indicate(what):
                    self._indicated.append(what)
                case association.CloseTransport():
                    self._closed = True
                case association.ProviderAbort():
                    self._lost = True
                case association.Connect():
                    pass  # the connection is open already
                case _:
                    assert_never(effect)
        if self.association.state is association.State.IDLE:
            self._closed = True

    # ------------------------------------------------------------ receiving

    async def receive(self) -> Pdu | PdvFragment | None:
        """Return the next PDU or fragment; None at the end of the association.

        The data of a fragment is valid until the next call.
        """
        while not self._indicated:
            if self._closed or self._lost:
                return None
            await self._receive_next()
        return self._indicated.popleft()

    async def wait_for_close(self) -> None:
        """Wait until the peer has closed the connection, or the ARTIM timer has expired.

        Closing at once could reset the connection before the peer has read the last PDU.
        """
        while not self._closed:
            self._indicated.clear()
            await self._receive_next()
            if self.association.must_answer_release:  # both sides have requested the release
                await self.answer_release()

    async def _receive_next(self) -> None:
        """Process the next PDU or fragment that was read; if there is none, read more data."""
        if self._reading.should_yield():
            await trio.lowlevel.checkpoint()
        try:
            item = next(self._reading.pending, None)
        except PeerFault as fault:
            self.fault = fault
            answer = (
                association.UNRECOGNIZED_PDU
                if isinstance(fault, UnknownPdu)
                else association.INVALID_PARAMETER
            )
            await self._perform(self.association.receive_invalid(answer, _now()))
            return
        if type(item) is PdvFragment and self.association.forwards_data:
            self._indicated.append(item)
        elif item is not None:
            await self._perform(self.association.receive(item, _now()))
        else:
            try:
                size = self._transport.recv_nowait(self._reading.buffer)
            except OSError:
                size = 0
            if size is None:
                await self._wait_for_data()
            else:
                await self._process(size)

    async def _wait_for_data(self) -> None:
        """Read, or end the association if the peer is silent for too long."""
        artim = self.association.deadline
        until_s = trio.current_time() + (SILENCE_S if self.messages.mid_message else IDLE_S)
        if artim is not None:
            until_s = min(until_s, artim / SECOND)
        with trio.move_on_at(until_s) as scope:
            try:
                size = await self._transport.recv_into(self._reading.buffer)
            except OSError:
                size = 0
            await self._process(size)
        if not scope.cancelled_caught:
            return
        if artim is not None and _now() >= artim:
            self.timed_out = True
            await self._perform(self.association.check_artim(_now()))
        elif not self.peer_waits:
            self.timed_out = self._lost = True
            await self.abort()

    async def _process(self, size: int) -> None:
        """Decode the `size` bytes that were read; 0 means the end of the connection."""
        if not size:
            await self._perform(self.association.transport_closed(_now()))
            self._closed = True
        elif self.fault is None:
            self._reading.decode(size)
        quick_ack(self._transport)

    # ------------------------------------------------------------ sending

    @property
    def max_fragment(self) -> int:
        """Bytes of a command set or data set that fit into one PDU to this peer."""
        return max_fragment_bytes(self.agreement.max_length, MAX_PDU_BYTES)

    async def send(self, context: int, command: Command, data: bytes = b"") -> None:
        """Send a message, with its data set in the same write.

        Raises:
            Unavailable: the association has ended.
        """
        await self.send_all([encode_message(context, command, data, self.max_fragment)])

    async def send_all(self, parts: Sequence[bytes]) -> None:
        """Send encoded PDUs, with none of another task between them.

        Raises:
            Unavailable: the association has ended.
        """
        async with self.sending():
            await self._send_data(*parts)

    @asynccontextmanager
    async def sending(self) -> AsyncIterator[Callable[..., Awaitable[None]]]:
        """Send encoded PDUs in several calls, with none of another task between them.

        Each call takes any number of parts and sends them together. A message that was begun must
        be completed, or the association aborted.
        """
        try:
            self._send_lock.acquire_nowait()  # which does not yield to other tasks
        except trio.WouldBlock:
            await self._send_lock.acquire()
        try:
            yield self._send_data
        finally:
            self._send_lock.release()

    async def _send_data(self, *parts: bytes | memoryview) -> None:
        if not self.association.may_send():
            raise Unavailable("The association has ended.")
        await self._write(*parts)

    async def _write(self, *parts: bytes | memoryview) -> None:
        self._incomplete = True
        try:
            sent = self._transport.send_nowait(*parts)
            if sent < sum(map(len, parts)):
                view = memoryview(b"".join(parts))[sent:]
                while view:
                    with trio.fail_after(SEND_S):
                        view = view[await self._transport.send(view) :]
            self._incomplete = False
        except (OSError, trio.TooSlowError) as error:
            self.association.transport_closed(_now())
            self._closed = True
            with contextlib.suppress(OSError):  # so that the receiving task ends too
                self._transport.shutdown(socket.SHUT_RDWR)
            raise Unavailable("The peer has hung up or does not read.") from error

    # ------------------------------------------------------------ in a worker thread

    @property
    def usable_by_thread(self) -> bool:
        """Whether a thread can take over now: everything that was indicated has been received."""
        return self._transport.usable_by_thread and not self._indicated

    @asynccontextmanager
    async def used_by_thread(self, for_s: float) -> AsyncIterator["ThreadConnection"]:
        """Let a thread receive and send for at most `for_s`; no task may receive meanwhile."""
        async with self.sending():
            until_s = monotonic() + for_s
            in_thread = ThreadConnection(
                self.association, self._transport, self._reading, self.max_fragment, until_s
            )
            try:
                yield in_thread
            finally:
                self._incomplete = bool(in_thread.unsent)
            if in_thread.unsent:
                await self._write(in_thread.unsent)


class ThreadConnection(Mutable):
    """An association that a worker thread reads from and answers, without the event loop.

    The thread receives data only. Anything else that the peer sends is left to the event loop.
    """

    _association: association.Association
    _transport: TcpTransport
    _reading: ReceiveBuffer
    _max_fragment: int
    _until_s: float
    """When the thread must end, by `time.monotonic`."""
    unsent: bytes | memoryview = b""
    """The rest of a message that could not be sent without waiting: the thread must end."""

    def receive(self, wait_s: float) -> PdvFragment | None:
        """Return the next fragment; None if the thread must end.

        It must end if nothing came in `wait_s`, if anything other than data came, if `unsent` is
        not empty or its time is over. The data of a fragment is valid until the next call.

        Raises:
            trio.Cancelled: the task that started the thread was cancelled.
        """
        reading = self._reading
        while self._association.forwards_data:
            # Checked for each fragment and each read, because a peer can take as long as it likes
            # for a PDU or a command set.
            trio.from_thread.check_cancelled()
            if self.unsent or monotonic() >= self._until_s:
                return None
            try:
                item = next(reading.pending, None)
            except PeerFault as fault:
                reading.put_back_error(fault)
                return None
            if type(item) is PdvFragment:
                return item
            if item is not None:
                reading.put_back(item)
                return None
            if not self._read(wait_s):
                return None
        return None

    def _read(self, wait_s: float) -> bool:
        buffer = self._reading.buffer
        try:
            size = self._transport.recv_nowait(buffer)
            if size is None:
                # Only now, because a sender may wait for the acknowledgement.
                quick_ack(self._transport)
                size = self._transport.recv_within(buffer, wait_s)
        except OSError:
            return False  # the event loop will find that the connection has ended
        if not size:
            return False
        self._reading.decode(size)
        return True

    def put_back(self, fragment: PdvFragment) -> None:
        """Leave the last fragment to the event loop."""
        self._reading.put_back(fragment)

    def send(self, context: int, command: Command, data: bytes | memoryview = b"") -> None:
        """Send a message without waiting. Any bytes that could not be sent are left in `unsent`.

        Raises:
            Unavailable: the association has ended.
        """
        if not self._association.may_send():
            raise Unavailable("The association has ended.")
        parts: list[bytes | memoryview] = [command_pdus(context, command, self._max_fragment)]
        if command.has_data:
            parts += chain.from_iterable(data_pdus(context, data, self._max_fragment))
        try:
            sent = self._transport.send_nowait(*parts)
        except OSError as error:
            raise Unavailable("The peer has hung up.") from error
        if sent < sum(map(len, parts)):
            self.unsent = memoryview(b"".join(parts))[sent:]


def encode_message(context: int, command: Command, data: bytes, max_fragment: int) -> bytes:
    """Encode a whole message as PDUs; `max_fragment` is `DicomConnection.max_fragment`."""
    head = command_pdus(context, command, max_fragment)
    if not command.has_data:
        return head
    return head + b"".join(part for pdu in data_pdus(context, data, max_fragment) for part in pdu)


def _now() -> Micros:
    return int(trio.current_time() * SECOND)
