"""zstd, alone and with the bytes of pixels apart."""

import random
import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshpacs.common.limits import LEAF_BYTES
from meshpacs.compression.codecs import Codec, Undecodable, compress, decompress, zstd
from tests.compression.pixels import chunks, pixels

SIZE = 1000
FRAME = zstd.compress(bytes(SIZE))
SKIPPABLE = b"\x50\x2a\x4d\x18\x04\0\0\0skip"


def zeros(blocks: int, window_log: int = 17, last: bytes = b"") -> bytes:
    """A frame that names no size, with 128 KiB for every 4 bytes (RFC 8878 3.1.1)."""
    block = (128 * 1024 << 3 | 2).to_bytes(3, "little") + b"\0"
    return b"\x28\xb5\x2f\xfd\0" + bytes([window_log - 10 << 3]) + block * blocks + last


LAST_BLOCK = (SIZE << 3 | 3).to_bytes(3, "little") + b"\0"


@given(chunks)
@settings(deadline=None)
def test_any_bytes_come_back_identical_and_never_grow(chunk: bytes) -> None:
    codec, data = compress(memoryview(chunk))
    assert len(data) <= len(chunk)
    assert decompress(codec, data, len(chunk)) == chunk


def test_the_codec_follows_the_data() -> None:
    assert compress(pixels(512, 1024))[0] is Codec.BYTE_PLANES
    words = random.Random(1).choices([b"DICOM ", b"study", b"series ", b"of"], k=9000)
    assert compress(b"".join(words))[0] is Codec.ZSTD
    compressed = bytes(2000) + random.Random(1).randbytes(100_000)
    assert compress(compressed) == (Codec.NONE, compressed)


def test_a_whole_chunk_fits_into_the_allowed_window() -> None:
    chunk = pixels(512, 1024)
    assert decompress(*compress(chunk), LEAF_BYTES) == chunk
    assert decompress(Codec.ZSTD, zeros(0, 20, LAST_BLOCK), SIZE) == bytes(SIZE)


@pytest.mark.parametrize("codec", [Codec.ZSTD, Codec.BYTE_PLANES])
@pytest.mark.parametrize(
    "data",
    [
        pytest.param(zstd.compress(bytes(SIZE - 1)), id="shorter"),
        pytest.param(zstd.compress(bytes(SIZE + 1)), id="longer"),
        pytest.param(zeros(200_000), id="endless"),
        pytest.param(b"\x28\xb5\x2f\xfd\xe0" + (1 << 40).to_bytes(8, "little"), id="a terabyte"),
        pytest.param(zeros(0, 27, LAST_BLOCK), id="huge window"),
        pytest.param(FRAME[:-1], id="cut"),
        pytest.param(FRAME + FRAME, id="two frames"),
        pytest.param(SKIPPABLE + FRAME, id="skippable first"),
        pytest.param(FRAME + SKIPPABLE, id="skippable last"),
        pytest.param(b"", id="empty"),
    ],
)
def test_only_one_frame_of_the_expected_size_is_accepted_in_bounded_memory(
    codec: Codec, data: bytes
) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(Undecodable):
            decompress(codec, data, SIZE)
        assert tracemalloc.get_traced_memory()[1] < 2 * LEAF_BYTES
    finally:
        tracemalloc.stop()


@given(st.integers(0, 4), st.integers(0, len(FRAME)), st.binary(max_size=8), st.integers(0, 2000))
def test_a_changed_frame_is_refused_or_has_the_expected_size(
    codec: int, at: int, new: bytes, size: int
) -> None:
    try:
        chunk = decompress(codec, FRAME[:at] + new + FRAME[at + len(new) :], size)
    except Undecodable:
        return
    assert len(chunk) == size
