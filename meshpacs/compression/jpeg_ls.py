"""Encodes chunks with JPEG-LS (ITU-T T.87), by CharLS. Only `worker.py` runs this.

The layout of the pixels is estimated from the bytes, since only an instance's first chunk has a
header, and headers can be wrong. A wrong estimate costs size, and never changes a byte.

Only the scan is sent. The receiver writes the markers before it, for a layout that it has checked
against the chunk's size, so that no stream can announce a larger image.
"""

import struct
from typing import Any, NamedTuple

import numpy as np
from imagecodecs import JpeglsError, jpegls_decode, jpegls_encode
from numpy.fft import irfft, rfft
from numpy.typing import NDArray

from meshpacs.compression.codecs import Undecodable, compress, decompress
from meshpacs.transcoding.stream_headers import END

HEAD = struct.Struct(">IHHBBIB")
"""The `Layout`, the length of the scan, and the codec of the other bytes, which follow the scan."""

PIXEL_DATA = b"\xe0\x7f\x10\x00"
PIXEL_HEADER_BYTES = 12

SAMPLE_VALUES = 32 * 1024
"""The number of values, from the chunk's middle, by which the layout is estimated.

A row can have up to half as many.
"""

LEAST_COLUMNS = 16
CANDIDATES = 8
"""Number of row lengths that are compared: those with the highest autocorrelation."""

START_OF_SCAN = bytes.fromhex("ffda0008010100000000")
PARAMETERS_16_BITS = bytes.fromhex("fff8000d01ffff0012004301140040")
"""The defaults of T.87 C.2.4.1.1, written out, as CharLS does above 12 bits."""


class Layout(NamedTuple):
    """The part of a chunk that is an image."""

    start: int
    rows: int
    columns: int
    value_bytes: int
    samples: int
    """Values of one pixel. They are encoded as one plane below the other."""

    @property
    def end(self) -> int:
        return self.start + self.rows * self.columns * self.samples * self.value_bytes


def encode(chunk: bytes) -> bytes:
    """Encode a chunk and verify the round trip. Empty if it has no image, or that fails."""
    layout = _estimate(chunk)
    if layout is None:
        return b""
    values = np.frombuffer(chunk[layout.start : layout.end], f"<u{layout.value_bytes}")
    scan = _scan(layout, values.reshape(-1, layout.samples).T.tobytes())
    codec, others = compress(chunk[: layout.start] + chunk[layout.end :])
    data = b"".join((HEAD.pack(*layout, len(scan), codec), scan, others))
    try:
        return data if decode(data, len(chunk)) == chunk else b""
    except Undecodable:
        return b""


def decode(data: bytes, size_bytes: int) -> bytes:
    """Decode a chunk that must have this size.

    Raises:
        Undecodable: it is invalid, or larger.
    """
    if len(data) < HEAD.size:
        raise Undecodable
    *fields, scan_bytes, codec = HEAD.unpack_from(data)
    layout = Layout(*fields)
    after = HEAD.size + scan_bytes
    if not (_is_valid(layout) and layout.end <= size_bytes and scan_bytes and after <= len(data)):
        raise Undecodable
    image_bytes = layout.end - layout.start
    others = decompress(codec, data[after:], size_bytes - image_bytes)
    planes = _planes(layout, data[HEAD.size : after])
    if len(planes) != image_bytes:
        raise Undecodable
    values = np.frombuffer(planes, f"<u{layout.value_bytes}").reshape(layout.samples, -1)
    return b"".join((others[: layout.start], values.T.tobytes(), others[layout.start :]))


def _is_valid(layout: Layout) -> bool:
    return (
        (layout.value_bytes, layout.samples) in ((1, 1), (1, 3), (2, 1))
        and layout.columns > 0
        and 0 < layout.rows * layout.samples <= 0xFFFF
    )


# ---------------------------------------------------------------- the layout


def _estimate(chunk: bytes) -> Layout | None:
    """Estimate the layout: the one in which neighbouring pixels differ least."""
    tag = chunk.rfind(PIXEL_DATA, 0, len(chunk) // 2)  # the last one: an icon has pixels, too
    start = 0 if tag < 0 else tag + PIXEL_HEADER_BYTES
    if len(chunk) - start < 16 * LEAST_COLUMNS:
        return None
    middles = {width: _middle(chunk, start, width) for width in (1, 2)}
    width, samples = min(
        ((1, 1), (1, 3), (2, 1)), key=lambda kind: _bits(middles[kind[0]], kind[1]) / kind[0]
    )
    values = middles[width][::samples]
    steps = np.diff(values).astype(np.float32)
    spectrum = rfft(np.sign(steps) * np.sqrt(np.abs(steps)), 2 * SAMPLE_VALUES)
    correlation = irfft(spectrum * spectrum.conj())[LEAST_COLUMNS : len(values) // 2]
    candidates = (np.argsort(correlation)[-CANDIDATES:] + LEAST_COLUMNS).tolist()
    columns = min(candidates, key=lambda distance: _bits(values, distance))
    rows = (len(chunk) - start) // (columns * samples * width)
    layout = Layout(start, rows, columns, width, samples)
    return layout if _is_valid(layout) else None


def _middle(chunk: bytes, start: int, width: int) -> NDArray[Any]:
    values = np.frombuffer(chunk, f"<i{width}", (len(chunk) - start) // width, start)
    return values[max(0, (len(values) - SAMPLE_VALUES) // 2) :][:SAMPLE_VALUES]


def _bits(values: NDArray[Any], distance: int) -> float:
    """Estimate the bits per value if each is predicted from the one `distance` before it."""
    # Every seventh value is enough for an estimate.
    errors = (values[distance::7] - values[:-distance:7]).astype(np.float32)
    return float(np.log2(1 + 2 * np.abs(errors)).mean())


# ---------------------------------------------------------------- CharLS


def _scan(layout: Layout, planes: bytes) -> bytes:
    values = np.frombuffer(planes, f"<u{layout.value_bytes}").reshape(-1, layout.columns)
    try:
        return bytes(jpegls_encode(values)).partition(START_OF_SCAN)[2]
    except JpeglsError:  # noise grows beyond the encoder's buffer
        return b""


def _planes(layout: Layout, scan: bytes) -> bytes:
    if END not in scan:  # CharLS would take seconds to find that out
        raise Undecodable
    size = struct.pack(">BHH", 8 * layout.value_bytes, layout.rows * layout.samples, layout.columns)
    frame = b"\xff\xd8\xff\xf7\x00\x0b" + size + b"\x01\x01\x11\x00"
    parameters = PARAMETERS_16_BITS if layout.value_bytes == 2 else b""
    try:
        return jpegls_decode(frame + parameters + START_OF_SCAN + scan).tobytes()
    except JpeglsError as error:
        raise Undecodable from error
