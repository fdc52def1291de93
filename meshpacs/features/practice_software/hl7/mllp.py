"""The frames of the Minimal Lower Layer Protocol (MLLP), which carries HL7 v2 on TCP; no I/O."""

from meshpacs.common import limits
from meshpacs.common.structs import Frozen

START = b"\x0b"
END = b"\x1c"

HEAD_BYTES = 8192
"""Bytes that are kept of a message that is too large, to name its sender and its patient."""


class Frame(Frozen):
    data: bytes
    is_whole: bool = True
    """False if the message is too large, so that `data` is only its beginning."""


def framed(message: bytes) -> bytes:
    return START + message + END + b"\r"


class FrameReader:
    """Finds the frames in a stream. Bytes between frames are ignored."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._is_whole = True
        self.in_frame = False

    @property
    def size(self) -> int:
        """The bytes that are held of an unfinished frame."""
        return len(self._data)

    def feed(self, chunk: bytes) -> list[Frame]:
        """The frames that end in this chunk."""
        *ended, rest = chunk.split(END)
        frames = []
        for piece in ended:
            self._add(piece)
            if self.in_frame:
                frames.append(Frame(bytes(self._data), self._is_whole))
            self._data = bytearray()
            self._is_whole = True
            self.in_frame = False
        self._add(rest)
        return frames

    def _add(self, piece: bytes) -> None:
        if not self.in_frame:
            _, start, piece = piece.partition(START)
            self.in_frame = bool(start)
        if self._is_whole:
            self._data += piece
            if len(self._data) > limits.MAX_HL7_MESSAGE_BYTES:
                self._data = self._data[:HEAD_BYTES]
                self._is_whole = False
