"""Frames: a u32 length and that many bytes, read from a stream without I/O (PROTOCOL 3.1)."""

from collections.abc import Callable, Iterator
from typing import NoReturn

from meshpacs.common.errors import PeerFault
from meshpacs.common.limits import LEAF_BYTES

Buffer = bytes | bytearray | memoryview

LENGTH_BYTES = 4

FIRST_BUFFER_BYTES = LEAF_BYTES + 1024
"""Maximum initial size of a frame's buffer. A chunk fits into it.

Growing the buffer to that size instead took a tenth of the time of a fetched chunk (measured).
"""

REUSED_BUFFER_BYTES = 64 * 1024
"""Smallest frame for which memory is reused."""


class FrameTooLarge(PeerFault):
    """The length of a frame exceeds `limit_bytes`. Nothing of the frame was buffered."""

    def __init__(self, length_bytes: int, limit_bytes: int) -> None:
        super().__init__(f"A frame has {length_bytes} bytes; the limit is {limit_bytes}.")
        self.length_bytes = length_bytes
        self.limit_bytes = limit_bytes


def frame(payload: Buffer) -> bytes:
    """Return a payload with its length in front, as one byte string."""
    return b"".join((len(payload).to_bytes(LENGTH_BYTES, "big"), payload))


class FrameReader:
    """Splits a stream into frames. It buffers at most one incomplete frame.

    A frame's buffer has `FIRST_BUFFER_BYTES` or less at first, and then grows to at most twice the
    bytes received, so that a peer cannot reserve much memory by announcing a long frame.
    """

    def __init__(self, limit_bytes: int) -> None:
        """Refuse payloads of more than `limit_bytes`."""
        self.limit_bytes = limit_bytes
        self.allocate: Callable[[int], memoryview] | None = None
        """If set, returns buffers for frames of `REUSED_BUFFER_BYTES` to `FIRST_BUFFER_BYTES`."""
        self._head = bytearray()
        self._body: bytearray | memoryview = bytearray()
        self._received = 0
        """Bytes of the incomplete frame in its buffer."""
        self._length = 0
        """Length of the incomplete frame; 0 until it is known."""
        self._fault: FrameTooLarge | None = None

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes of the incomplete frame that are buffered."""
        return len(self._head) + self._received

    def feed(self, data: Buffer) -> Iterator[Buffer]:
        """Yield the payloads that these bytes complete. Exhaust the iterator before the next call.

        Afterwards the caller can reuse `data`.

        Raises:
            FrameTooLarge: the rest of the stream cannot be read.
        """
        view = memoryview(data)
        while True:
            if self._fault:
                raise self._fault
            if not self._length:
                view = self._read_head(view)
                if len(self._head) < LENGTH_BYTES:
                    return
                length = int.from_bytes(self._head, "big")
                if length > self.limit_bytes:
                    self._refuse(length)
                self._head.clear()
                if not length:
                    yield b""
                    continue
                if len(view) >= length:  # usual on control links: one copy, no buffer
                    yield bytes(view[:length])
                    view = view[length:]
                    continue
                self._length = length
            taken = view[: self._length - self._received]
            with self._space(len(taken)) as space:
                space[:] = taken
            view = view[len(taken) :]
            payload = self.written(len(taken))
            if payload is None:
                return
            yield payload

    def space(self, size: int) -> memoryview | None:
        """Return the buffer for the next `size` bytes, if they all belong to the incomplete frame.

        The caller can then decrypt them in place. Afterwards it releases the view and calls
        `written`.
        """
        return self._space(size) if size <= self._length - self._received else None

    def _space(self, size: int) -> memoryview:
        wanted = self._received + size
        if wanted > len(self._body):
            capacity = min(self._length, max(wanted, 2 * self._received, FIRST_BUFFER_BYTES))
            if isinstance(self._body, bytearray) and self._body:
                self._body += bytes(capacity - len(self._body))
            elif self.allocate and REUSED_BUFFER_BYTES <= self._length == capacity:
                self._body = self.allocate(capacity)
            else:
                self._body = bytearray(capacity)
        return memoryview(self._body)[self._received : wanted]

    def written(self, size: int) -> Buffer | None:
        """Note that `size` bytes are in the buffer; return the payload if it is complete."""
        self._received += size
        if self._received < self._length:
            return None
        payload = self._body
        self._body = bytearray()
        self._received = self._length = 0
        return payload

    def _read_head(self, view: memoryview) -> memoryview:
        wanted = LENGTH_BYTES - len(self._head)
        self._head += view[:wanted]
        return view[wanted:]

    def _refuse(self, length: int) -> NoReturn:
        self._fault = FrameTooLarge(length, self.limit_bytes)
        raise self._fault
