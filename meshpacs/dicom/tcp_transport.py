"""The TCP connection under an association, and the buffer that it is read into.

Each read and write is tried at once, and waited for only if necessary. trio runs other tasks after
every read and write, even one that did not need to wait; for an instance that arrives in four reads
this was a third of the event loop's work (measured). So code that reads through this module must
let other tasks run from time to time: `ReceiveBuffer.should_yield` says when.
"""

import contextlib
import os
import select
import socket
import sys
from collections.abc import Iterator
from itertools import chain

import trio

from meshpacs.common.errors import PeerFault
from meshpacs.dicom.protocol.pdu import Pdu, PdvFragment
from meshpacs.dicom.protocol.pdu_reader import PduReader

RECEIVE_BYTES = 256 * 1024
"""Size of the receive buffer: two of DCMTK's largest PDUs."""

PARTS_PER_WRITE = 1024
"""Maximum buffers that Linux and macOS take in one write."""

STEPS_PER_TURN = 64
"""Steps until other tasks run, below a millisecond; a step is one PDU or fragment."""

STEPS_PER_READ = 8
"""Steps that a read counts as: reading a full buffer takes 0.05 ms (measured)."""

QUICKACK: int | None = getattr(socket, "TCP_QUICKACK", None)
"""Linux only: acknowledge received data at once. A sender with Nagle's algorithm holds back the end
of each message until the data before it is acknowledged, which takes 40 ms without this option. The
kernel resets the option after a while, so it is set again: by the event loop after each read, by a
thread before it waits. Measured with DCMTK's storescu and instances of 0.5 MB: 105 to 285 instances
a second without it, 600 to 1,270 with it."""


class TcpTransport:
    """A connection as an association uses it. `TlsTransport` adds encryption.

    All methods that read or write raise OSError if the connection is broken.
    """

    usable_by_thread = sys.platform != "win32"
    """Whether a thread can read from this transport, by `recv_within`."""

    def __init__(self, sock: trio.socket.SocketType) -> None:
        """The caller closes `sock`."""
        self._sock = sock

    def recv_nowait(self, buffer: memoryview, /) -> int | None:
        """Read without waiting; 0 at the end, None if there is nothing to read yet."""
        if sys.platform == "win32":  # pragma: no cover  # a socket is not a file there
            return None
        try:
            return os.readv(self._sock.fileno(), [buffer])
        except BlockingIOError:
            return None

    def send_nowait(self, *parts: bytes | memoryview) -> int:
        """Write as much as is possible without waiting; return its size, which may be 0."""
        if sys.platform == "win32":  # pragma: no cover  # a socket is not a file there
            return 0
        try:
            return os.writev(self._sock.fileno(), parts[:PARTS_PER_WRITE])
        except BlockingIOError:
            return 0

    async def recv_into(self, buffer: memoryview, /) -> int:
        """Wait until there is data, and read it; 0 at the end."""
        if sys.platform == "win32":  # pragma: no cover
            return await self._sock.recv_into(buffer)
        while True:
            await trio.lowlevel.wait_readable(self._sock)
            size = self.recv_nowait(buffer)
            if size is not None:
                return size

    async def send(self, data: memoryview, /) -> int:
        """Wait until something can be written, and write it; return its size."""
        if sys.platform == "win32":  # pragma: no cover
            return await self._sock.send(data)
        while True:
            await trio.lowlevel.wait_writable(self._sock)
            size = self.send_nowait(data)
            if size:
                return size

    def recv_within(self, buffer: memoryview, wait_s: float, /) -> int | None:
        """Read in a thread, waiting up to `wait_s`; 0 at the end, None if nothing came."""
        if sys.platform == "win32":  # pragma: no cover  # it has no `poll`
            return None
        poll = select.poll()
        poll.register(self._sock.fileno(), select.POLLIN)
        return self.recv_nowait(buffer) if poll.poll(wait_s * 1000) else None

    def setsockopt(self, level: int, option: int, value: int, /) -> None:
        self._sock.setsockopt(level, option, value)

    def shutdown(self, how: int, /) -> None:
        self._sock.shutdown(how)


def quick_ack(transport: TcpTransport) -> None:
    """Have received data acknowledged at once (`QUICKACK`)."""
    if QUICKACK is not None:
        with contextlib.suppress(OSError):  # the peer has hung up
            transport.setsockopt(socket.IPPROTO_TCP, QUICKACK, 1)


class ReceiveBuffer:
    """The buffer that is read into, and the PDUs and fragments in it that are still to be used."""

    def __init__(self) -> None:
        self.buffer = memoryview(bytearray(RECEIVE_BYTES))
        self.pending: Iterator[Pdu | PdvFragment] = iter(())
        """The PDUs and fragments that were read and not used yet.

        Iterating raises PeerFault where the peer breaks PS3.8.
        """
        self._reader = PduReader()
        self._steps = 0

    def decode(self, size: int) -> None:
        """Decode the first `size` bytes of the buffer into `pending`."""
        self._steps += STEPS_PER_READ
        self.pending = self._reader.feed(self.buffer[:size])

    def put_back(self, item: Pdu | PdvFragment) -> None:
        """Make an item the next of `pending` again."""
        self.pending = chain((item,), self.pending)

    def put_back_error(self, fault: PeerFault) -> None:
        """Make `pending` raise its error again."""
        self.pending = _raising(fault)

    def should_yield(self) -> bool:
        """Count a step; True if other tasks should run now: 20,000 small PDUs fit into a buffer."""
        self._steps += 1
        if self._steps < STEPS_PER_TURN:
            return False
        self._steps = 0
        return True


def _raising(fault: PeerFault) -> Iterator[Pdu | PdvFragment]:
    yield from ()
    raise fault
