"""Reads the bytes of a data set in forward direction, with only a part of them in memory.

`FileWindow` reads them as they are, `InflatedWindow` inflates them (PS3.5 A.5).
"""

import re
import zlib
from collections.abc import Callable
from typing import BinaryIO

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_COMPRESSION_RATIO, MAX_HEADER_BYTES
from meshpacs.common.phrases import phrase
from meshpacs.dataset.uids import DEFLATED_SYNTAXES

STEP_BYTES = 64 * 1024
"""Size of one read. Most headers fit into it."""

SEARCH_BYTES = 1024 * 1024
"""Size of one read of a search."""

OVERLAP_BYTES = 16
"""Bytes that a search reads twice, as a match may lie across two reads."""

Read = Callable[[int, int], bytes]
"""`read(offset, count)` returns `count` bytes, or fewer at the end."""


def memory_reader(data: bytes | bytearray | memoryview) -> Read:
    """A `Read` function for data in memory."""
    view = memoryview(data)
    return lambda offset, count: bytes(view[offset : offset + count])


def file_reader(file: BinaryIO, start: int, size: int) -> Read:
    """A `Read` function for the `size` bytes of an open file from `start` on."""

    def read(offset: int, count: int) -> bytes:
        file.seek(start + offset)
        return file.read(max(0, min(count, size - offset)))

    return read


class Truncated(Refused):
    """The data set ends within an element."""

    def __init__(self, at: int) -> None:
        """`at` is the position in the data set."""
        super().__init__(
            Reason.TRUNCATED,
            phrase("The data set ends too early: an element at byte {at} is cut off.", at=at),
            "Copy or send it again from its source.",
        )


class FileWindow:
    """Reads a data set of known size."""

    def __init__(self, read: Read, size: int) -> None:
        """`read` takes offsets from the start of the data set, which has `size` bytes."""
        self._read = read
        self.size: int | None = size
        self._base = 0
        self._chunk = b""
        self.at = 0
        """Current position in the data set."""

    def peek(self, count: int) -> bytes:
        """The next `count` bytes, or fewer at the end. Keeps the position."""
        start = self.at - self._base
        if start + count > len(self._chunk):
            self._chunk = self._read(self.at, max(count, STEP_BYTES))
            self._base = self.at
            start = 0
        return self._chunk[start : start + count]

    def held(self) -> tuple[bytes, int]:
        """The bytes in memory, and the current position in them. Reads nothing."""
        start = self.at - self._base
        return (self._chunk, start) if start < len(self._chunk) else (b"", 0)

    def take(self, count: int) -> bytes:
        """The next `count` bytes. Moves past them.

        Raises:
            Truncated: there are fewer.
        """
        found = self.peek(count)
        if len(found) < count:
            raise Truncated(self.at)
        self.at += count
        return found

    def skip(self, count: int) -> None:
        """Move by `count` bytes.

        Raises:
            Truncated: there are fewer bytes than that.
        """
        assert self.size is not None
        if self.at + count > self.size:
            raise Truncated(self.at)
        self.at += count

    def find(self, pattern: re.Pattern[bytes]) -> bool:
        """Move past the next match of `pattern`; returns False at the end if there is none.

        A match, including the pattern's lookahead, may be at most `OVERLAP_BYTES` long.
        """
        assert self.size is not None
        while not self.ended():
            chunk = self._read(self.at, SEARCH_BYTES)
            found = pattern.search(chunk)
            if found is not None:
                self.at += found.end()
                return True
            self.at += max(len(chunk) - OVERLAP_BYTES, 1)
        return False

    def ended(self) -> bool:
        """Whether the position is at the end."""
        assert self.size is not None
        return self.at >= self.size


class InflatedWindow(FileWindow):
    """Reads and inflates a deflated data set. Its size is known only at the end."""

    def __init__(self, read: Read, size: int) -> None:
        """`read` and `size` are those of the deflated bytes."""
        super().__init__(self._inflate, 0)
        self.size = None
        self._read_deflated = read
        self._deflated_size = size
        self._deflated_at = 0
        self._inflated_bytes = 0
        self._pending = b""
        self._decompressor = zlib.decompressobj(-zlib.MAX_WBITS)

    def _inflate(self, offset: int, count: int) -> bytes:
        """A `Read` function for inflated bytes. `offset` is always the current position."""
        kept = self._chunk[offset - self._base :]
        out = bytearray(kept)
        while len(out) < count and not self._decompressor.eof:
            if not self._pending:
                self._pending = self._read_deflated(self._deflated_at, STEP_BYTES)
                self._deflated_at += len(self._pending)
            try:
                piece = self._decompressor.decompress(self._pending, STEP_BYTES)
            except zlib.error:
                raise Refused(
                    Reason.MALFORMED, "The deflated data set cannot be inflated."
                ) from None
            self._pending = self._decompressor.unconsumed_tail
            if not piece and not self._pending and self._deflated_at >= self._deflated_size:
                raise Truncated(offset)
            self._inflated_bytes += len(piece)
            self._check_ratio()
            out += piece
        return bytes(out)

    def _check_ratio(self) -> None:
        # A black image may be deflated to a thousandth of its size, so only a data set that is also
        # large is a decompression bomb.
        limit = max(MAX_HEADER_BYTES, MAX_COMPRESSION_RATIO * max(self._deflated_at, 1))
        if self._inflated_bytes > limit:
            raise Refused(
                Reason.TOO_LARGE,
                "The deflated data set expands more than {limit} times: a decompression bomb.",
            ).format(limit=MAX_COMPRESSION_RATIO)

    def skip(self, count: int) -> None:
        """Move by `count` bytes, which are inflated and dropped."""
        while count:
            step = len(self.peek(min(count, STEP_BYTES)))
            if not step:
                raise Truncated(self.at)
            self.at += step
            count -= step

    def ended(self) -> bool:
        """Whether the position is at the end of the deflate stream."""
        return not self.peek(1)


def window_for(transfer_syntax: str, read: Read, size: int) -> FileWindow:
    """The window that reads a data set in this transfer syntax."""
    return (InflatedWindow if transfer_syntax in DEFLATED_SYNTAXES else FileWindow)(read, size)
