"""Decodes JPEG and JPEG-LS frames, as a plugin for pydicom (`Decoder.add_plugin`).

The codecs are libjpeg-turbo and CharLS from imagecodecs, for which pydicom has no plugin. Samples
are returned as they are in the stream: pydicom converts colours and extends signs.
"""

import re
from typing import TYPE_CHECKING, Any

from imagecodecs import jpeg8_decode, jpegls_decode
from numpy.typing import NDArray

from meshpacs.dataset.uids import JPEGS, SYNTAX_KEYWORDS
from meshpacs.transcoding.stream_headers import (
    END,
    LOSSLESS,
    PROGRESSIVE,
    RESTART_INTERVAL,
    SCAN,
    StreamHeader,
    find_segment,
    jpeg_header,
    segment,
)

if TYPE_CHECKING:
    from pydicom.pixels.decoders.base import DecodeRunner


JPEG_LS = frozenset({SYNTAX_KEYWORDS["JPEGLSLossless"], SYNTAX_KEYWORDS["JPEGLSNearLossless"]})
DECODER_DEPENDENCIES = dict.fromkeys(sorted(JPEGS), ("imagecodecs",))
"""Part of pydicom's plugin interface."""

BEFORE_MARKER = re.compile(rb"(?<!\xff)(?=\xff+[^\x00\xff])")
"""The position before a marker and its fill bytes (ITU-T T.81 B.1.1.2)."""

RESTART = re.compile(rb"\xff([\xd0-\xd7])")
"""A restart marker. They are numbered modulo 8 (T.81 B.2.1)."""

FILLER = b"\x55" * 16


def is_available(uid: str) -> bool:
    """Part of pydicom's plugin interface."""
    return uid in DECODER_DEPENDENCIES


def decode_frame(source: bytes, runner: "DecodeRunner") -> memoryview:
    """Decode one frame into a writable buffer.

    Raises:
        ValueError, RuntimeError: it cannot be decoded, or the codec would invent a part of it.
    """
    header = jpeg_header(source)
    size = runner.rows, runner.columns, runner.samples_per_pixel
    if header is None or (header.rows, header.columns, header.samples) != size:
        raise ValueError("The size of the stream differs from that of the image.")
    runner.set_option("planar_configuration", 0)  # the attribute says nothing here (PS3.5 8.2.1)
    scan = find_segment(source, SCAN)
    has_end = source.rfind(END) >= scan.stop
    if runner.transfer_syntax in JPEG_LS:
        if not has_end:  # CharLS would take seconds to find that out
            raise ValueError("The stream is cut short.")
        pixels = jpegls_decode(source)
        runner.set_option("bits_allocated", 8 * pixels.itemsize)
    else:
        pixels = _whole_jpeg(source, header, scan, has_end=has_end)
        pixels = pixels.astype(f"u{runner.bits_allocated // 8}", casting="safe", copy=False)
    return pixels.ravel().view("u1").data


def _whole_jpeg(source: bytes, header: StreamHeader, scan: slice, *, has_end: bool) -> NDArray[Any]:
    """Decode JPEG, unless data are missing: libjpeg then fills the rest with medium grey.

    Further bytes before the markers change the pixels of such a frame, but not those of a complete
    one. Lossless JPEG, which is slow, gets that test only if it looks cut.
    """
    has_one_scan = header.marker != PROGRESSIVE and source[scan][:1] == bytes([header.samples])
    if not has_end:
        if not has_one_scan:
            raise ValueError("The stream may lack scans.")
        source = source.rstrip(b"\0")  # zeros in place of the lost end would be valid codes
        source += b"\0" + END if source.endswith(b"\xff") else END
    if has_one_scan and segment(source, RESTART_INTERVAL):
        restarts = b"".join(RESTART.findall(source, scan.stop, source.find(END, scan.stop)))
        if any(marker % 8 != number % 8 for number, marker in enumerate(restarts)):
            raise ValueError("A restart interval is missing.")
    pixels = _jpeg(source, header)
    ends_grey = (pixels[-1, -1] == 1 << header.bits - 1).all()
    if header.marker != LOSSLESS or ends_grey or not (has_end and has_one_scan):
        longer = source[: scan.stop] + BEFORE_MARKER.sub(FILLER, source[scan.stop :])
        if longer == source or (_jpeg(longer, header) != pixels).any():
            raise ValueError("The stream is cut short.")
    return pixels


def _jpeg(source: bytes, header: StreamHeader) -> NDArray[Any]:
    colours = "RGB" if header.samples == 3 else None  # the same on both sides: no conversion
    return jpeg8_decode(source, colorspace=colours, outcolorspace=colours)
