"""Decodes compressed frames with imagecodecs, as a plugin for pydicom (`Decoder.add_plugin`).

The codecs are libjpeg-turbo, CharLS, OpenJPEG and PackBits. Samples are returned as they are in the
stream: pydicom converts colours and extends signs.

A truncated JPEG stream is an error, although libjpeg would fill it with grey. JPEG has no checksum,
so other damage from before an image was stored can pass unnoticed.

If a cut stream has an end marker, the node may not notice a cut within the last row of lossless
JPEG or JPEG-LS, nor missing tiles of JPEG 2000.
"""

import re
import struct
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import numpy as np
from imagecodecs import jpeg2k_decode, jpeg8_decode, jpegls_decode, packbits_decode
from numpy.typing import NDArray

from meshpacs.dataset.uids import DECODABLE_SYNTAXES, RLE, SYNTAX_KEYWORDS, WAVELETS
from meshpacs.transcoding.stream_headers import (
    CODESTREAM,
    END,
    LOSSLESS,
    PROGRESSIVE,
    RESTART_INTERVAL,
    SCAN,
    StreamHeader,
    find_segment,
    jpeg_2000_header,
    jpeg_header,
    segment,
)

if TYPE_CHECKING:
    from pydicom.pixels.decoders.base import DecodeRunner


JPEG_LS = frozenset({SYNTAX_KEYWORDS["JPEGLSLossless"], SYNTAX_KEYWORDS["JPEGLSNearLossless"]})
DECODER_DEPENDENCIES = dict.fromkeys(sorted(DECODABLE_SYNTAXES), ("imagecodecs",))
"""Part of pydicom's plugin interface."""

BEFORE_MARKER = re.compile(rb"(?<!\xff)(?=\xff+[^\x00\xff])")
"""The position before a marker and its fill bytes (ITU-T T.81 B.1.1.2)."""

RESTART = re.compile(rb"\xff([\xd0-\xd7])")
"""A restart marker. They are numbered modulo 8 (T.81 B.2.1)."""

TRAILER = re.compile(rb"\xff[\xd9\xdc\xe0-\xef\xfe]")
"""A marker that can follow the last scan of JPEG-LS: EOI, DNL, APP or COM."""

FILLER = b"\x55" * 16


def is_available(uid: str) -> bool:
    """Part of pydicom's plugin interface."""
    return uid in DECODER_DEPENDENCIES


def decode_frame(source: bytes, runner: "DecodeRunner") -> memoryview:
    """Decode one frame into a writable buffer.

    Raises:
        ValueError, RuntimeError: it cannot be decoded, or the codec would invent a part of it.
    """
    syntax = runner.transfer_syntax
    runner.set_option("planar_configuration", int(syntax == RLE))  # whatever the attribute says
    if syntax == RLE:
        return _rle(source, runner).ravel().data
    header = (jpeg_2000_header if syntax in WAVELETS else jpeg_header)(source)
    size = runner.rows, runner.columns, runner.samples_per_pixel
    if header is None or (header.rows, header.columns, header.samples) != size:
        raise ValueError("The size of the stream differs from that of the image.")
    if syntax in WAVELETS:
        pixels = _jpeg_2000(source)
        if runner.photometric_interpretation in ("YBR_ICT", "YBR_RCT"):
            runner.set_option("photometric_interpretation", "RGB")
    elif syntax in JPEG_LS:
        pixels = _jpeg_ls(source)
    else:
        pixels = _whole_jpeg(source, header)
        pixels = pixels.astype(f"u{runner.bits_allocated // 8}", casting="safe", copy=False)
    runner.set_option("bits_allocated", 8 * pixels.itemsize)
    return pixels.ravel().view("u1").data


def _rle(source: bytes, runner: "DecodeRunner") -> NDArray[Any]:
    """Decode a segment for each byte of each sample (PS3.5 annex G), to planes in little endian.

    `dicomrle_decode` joins the segments unchecked, so one of a wrong length would shift the others.
    """
    count, *offsets = struct.unpack_from("<16L", source)
    size, width = runner.rows * runner.columns, runner.bits_allocated // 8
    if count != runner.samples_per_pixel * width or offsets[0] != 64:
        raise ValueError("The segments are not those of the image.")
    planes = np.empty((runner.samples_per_pixel, size, width), "u1")
    for number, (start, stop) in enumerate(pairwise([*offsets[:count], len(source)])):
        try:
            values = packbits_decode(source[start:stop], out=size + 1)  # some pad the values, too
        except RuntimeError:  # the byte that pads the segment need not be zero
            values = packbits_decode(source[start : stop - 1], out=size + 1)
        planes[number // width, :, -1 - number % width] = np.frombuffer(values, "u1", size)
    return planes


def _jpeg_2000(source: bytes) -> NDArray[Any]:
    """Decode JPEG 2000 or HTJ2K, without applying an ICC profile in JP2 boxes (T.800 I.5.3.3)."""
    if source.endswith(bytes(3)) and END not in source:  # OpenJPEG would decode the zeros
        raise ValueError("The stream is cut short.")
    start = source.index(CODESTREAM)
    return jpeg2k_decode(source[start:] if b"colr\x02" in source[:start] else source)


def _jpeg_ls(source: bytes) -> NDArray[Any]:
    """Decode JPEG-LS, even with a segment or padding between its last scan and its end."""
    start = find_segment(source, SCAN).stop
    if source.rfind(END) < start:  # CharLS would take seconds to find that out
        raise ValueError("The stream is cut short.")
    try:
        return jpegls_decode(source)
    except RuntimeError:
        scans = TRAILER.split(source[start:], maxsplit=1)[0]
        return jpegls_decode(source[:start] + scans[: len(scans.rstrip(b"\0")) + 1] + END)


def _whole_jpeg(source: bytes, header: StreamHeader) -> NDArray[Any]:
    """Decode JPEG, unless data are missing: libjpeg then fills the rest with medium grey.

    Further bytes before the markers change the pixels of such a frame, but not those of a complete
    one. Lossless JPEG, which is slow, gets that test only if it looks cut.
    """
    scan = find_segment(source, SCAN)
    has_end = source.rfind(END) >= scan.stop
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
