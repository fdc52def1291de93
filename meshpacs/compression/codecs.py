"""The codecs that every node has: zstd, alone or after splitting 16-bit pixels into byte planes.

Nothing here reads a header, so any bytes come back as they were. The functions take a few
milliseconds for a chunk: call them in a thread.
"""

import sys
from enum import IntEnum

from meshpacs.common.errors import PeerFault
from meshpacs.common.limits import KIB, LEAF_BYTES

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

Buffer = bytes | bytearray | memoryview

LEVEL = 3
"""The zstd level. Measured with CT: 3 to 12 % smaller than with level 1."""

SAMPLES = 8
"""Number of the samples of a chunk by which its codec is chosen."""

SAMPLE_BYTES = 4 * KIB
"""Size of each sample of a chunk."""

LARGEST_SHARE = 15 / 16
"""Data that compress to more than this share of their size count as compressed already."""

_SMALL_WINDOW: dict[int, int] = {
    zstd.DecompressionParameter.window_log_max: (LEAF_BYTES - 1).bit_length()
}


class Codec(IntEnum):
    """How a chunk is encoded."""

    NONE = 0
    ZSTD = 1
    BYTE_PLANES = 2
    """zstd of the bytes at even positions, followed by those at odd ones."""
    JPEG_LS = 3
    """See `jpeg_ls.py`."""
    DICTIONARY = 4
    """Like `BYTE_PLANES`, with the byte planes of another chunk as zstd's dictionary.

    See `dictionaries.py`.
    """


class Undecodable(PeerFault):
    """A compressed chunk is invalid, or its size differs from the one in its manifest."""

    def __init__(self) -> None:
        super().__init__("A compressed chunk is invalid.")


def compress(chunk: Buffer) -> tuple[Codec, Buffer]:
    """Compress a chunk with the codec that works best on a sample; `NONE` if no codec helps."""
    step = max(SAMPLE_BYTES, len(chunk) // SAMPLES & ~1)
    sample = b"".join(chunk[at : at + SAMPLE_BYTES] for at in range(0, len(chunk), step))
    size, codec = min((len(_encode(c, sample)), c) for c in (Codec.ZSTD, Codec.BYTE_PLANES))
    if size < LARGEST_SHARE * len(sample):
        data = _encode(codec, bytes(chunk))
        if len(data) < LARGEST_SHARE * len(chunk):
            return codec, data
    return Codec.NONE, chunk


def _encode(codec: Codec, data: bytes) -> bytes:
    return zstd.compress(_planes(data) if codec is Codec.BYTE_PLANES else data, LEVEL)


def compress_against(dictionary: bytes, chunk: Buffer) -> bytes:
    """Compress a chunk with the codec `DICTIONARY`."""
    return zstd.compress(_planes(bytes(chunk)), LEVEL, zstd_dict=_prefix(dictionary))


def _planes(data: bytes) -> bytes:
    return data[0::2] + data[1::2]


def _prefix(dictionary: bytes) -> tuple[zstd.ZstdDict, int]:
    # zstd never parses a prefix, even if it begins with the magic number of trained dictionaries.
    return zstd.ZstdDict(_planes(dictionary), is_raw=True).as_prefix


def decompress(codec: int, data: Buffer, size_bytes: int, dictionary: bytes = b"") -> Buffer:
    """Decode a chunk that must have this size. No more bytes are produced, whatever `data` says.

    Raises:
        Undecodable: it is not exactly one zstd frame of this size, has another codec, or lacks its
            dictionary.
    """
    if codec == Codec.NONE and len(data) == size_bytes:
        return data
    prefix = _prefix(dictionary) if codec == Codec.DICTIONARY and dictionary else None
    if prefix is None and codec not in (Codec.ZSTD, Codec.BYTE_PLANES):
        raise Undecodable
    decoder = zstd.ZstdDecompressor(prefix, options=_SMALL_WINDOW)
    try:
        plain = decoder.decompress(data, size_bytes + 1)
    except zstd.ZstdError as error:
        raise Undecodable from error
    if len(plain) != size_bytes or not decoder.eof or decoder.unused_data:
        raise Undecodable
    if codec == Codec.ZSTD:
        return plain
    chunk = bytearray(size_bytes)
    half = (size_bytes + 1) // 2
    chunk[0::2], chunk[1::2] = plain[:half], plain[half:]
    return chunk
