"""Reads what the header of a JPEG, JPEG-LS or JPEG 2000 frame says about its pixels."""

import struct

from meshpacs.common.structs import Frozen
from meshpacs.dataset import uids

LOSSY_JPEG = frozenset(
    {uids.SYNTAX_KEYWORDS["JPEGBaseline8Bit"], uids.SYNTAX_KEYWORDS["JPEGExtended12Bit"]}
)
"""Codecs that are always lossy."""

EITHER_WAVELET = frozenset(uids.SYNTAX_KEYWORDS[keyword] for keyword in ("JPEG2000", "HTJ2K"))
"""JPEG 2000 with the reversible or the irreversible wavelet. The other kinds are reversible."""

NEAR_LOSSLESS = uids.SYNTAX_KEYWORDS["JPEGLSNearLossless"]

MAYBE_LOSSY = LOSSY_JPEG | EITHER_WAVELET | {NEAR_LOSSLESS}

CODESTREAM = b"\xff\x4f\xff\x51"
"""The first bytes of a JPEG 2000 codestream: SOC and SIZ."""

END = b"\xff\xd9"
"""The marker at the end of a JPEG stream."""

# Marker segments: COD of JPEG 2000; SOS, DRI, APP0 and APP14 of JPEG.
CODING_STYLE = 0x52
SCAN = 0xDA
RESTART_INTERVAL = 0xDD
JFIF = 0xE0
ADOBE = 0xEE

# Markers of frame headers (ITU-T T.81 table B.1, T.87 C.1.1).
BASELINE = 0xC0
EXTENDED = 0xC1
PROGRESSIVE = 0xC2
LOSSLESS = 0xC3
JPEG_LS = 0xF7

HEAD_BYTES = 256 * 1024
"""Bytes of a JPEG 2000 codestream in which its coding style is sought."""

MAX_SEGMENTS = 256
"""Maximum marker segments that are searched. Real frames have ten."""


class StreamHeader(Frozen):
    """The format of a frame, according to its compressed stream."""

    rows: int
    """0 if a JPEG stream says that only at its end."""
    columns: int
    samples: int
    bits: int
    marker: int = 0
    """That of the frame header of JPEG or JPEG-LS; 0 for JPEG 2000."""
    is_signed: bool = False
    """Only JPEG 2000 can say that."""
    is_transformed: bool | None = None
    """Whether the codec has turned RGB into luminance and chroma; None if that is not said."""


def jpeg_header(frame: bytes) -> StreamHeader | None:
    """The header of a JPEG or JPEG-LS frame (T.81 B.2.2); None if it is damaged."""
    for marker in (BASELINE, EXTENDED, LOSSLESS, JPEG_LS, PROGRESSIVE):
        if len(found := segment(frame, marker)) > 8:
            bits, rows, columns, samples = struct.unpack_from(">BHHB", found)
            is_lossy_colour = samples == 3 and marker not in (LOSSLESS, JPEG_LS)
            is_transformed = _is_ycbcr(frame, found) if is_lossy_colour else None
            return StreamHeader(rows, columns, samples, bits, marker, False, is_transformed)
    return None


def _is_ycbcr(frame: bytes, header: bytes) -> bool | None:
    """Tiles of slides can be RGB without saying it. Nobody halves the resolution of one colour."""
    adobe = segment(frame, ADOBE)[11:12]
    if header[6::3].upper() == b"RGB" or adobe == b"\0":
        return False
    return bool(adobe or segment(frame, JFIF) or len(set(header[7::3])) > 1) or None


def jpeg_2000_header(frame: bytes) -> StreamHeader | None:
    """SIZ and COD of a frame, even within JP2 boxes (T.800 A.5.1, A.6.1); None if it is damaged."""
    start = frame.find(CODESTREAM)
    stream = frame[start : start + HEAD_BYTES]
    if start < 0 or len(style := segment(stream, CODING_STYLE)) < 5 or len(stream) < 43:
        return None
    right, bottom, left, top, samples, depth = struct.unpack_from(">4L16xHB", stream, 8)
    bits = (depth & 0x7F) + 1
    is_transformed = bool(style[4])
    return StreamHeader(bottom - top, right - left, samples, bits, 0, depth > 0x7F, is_transformed)


def is_lossy(frame: bytes, syntax: str) -> bool:
    """Whether a compressed frame is certainly lossy, according to its header.

    Sources: ITU-T T.800 A.6.1 (wavelet of JPEG 2000), T.87 C.2.3 (NEAR of JPEG-LS). JPEG 2000 with
    the reversible wavelet can be lossy, too, if it was truncated; the header does not show that.
    """
    if syntax in LOSSY_JPEG:
        return True
    if syntax in EITHER_WAVELET:
        style = segment(frame, CODING_STYLE)
        # Scod (1 byte), SGcod (4), then SPcod, whose fifth byte is the wavelet; 0 is irreversible.
        return len(style) > 9 and style[9] == 0
    if syntax == NEAR_LOSSLESS:
        scan = segment(frame, SCAN)
        near = 1 + 2 * scan[0] if scan else 0
        return len(scan) > near > 0 and scan[near] > 0
    return False


def segment(frame: bytes, marker: int) -> bytes:
    """Content of the first marker segment of this kind; empty if there is none."""
    return frame[find_segment(frame, marker)]


def find_segment(frame: bytes, marker: int) -> slice:
    """The position of `segment`."""
    at = 2  # after the marker that begins the frame
    for _ in range(MAX_SEGMENTS):
        head = frame[at : at + 4]
        if len(head) < 4 or head[0] != 0xFF:
            break
        if head[1] == 0xFF:  # a fill byte
            at += 1
            continue
        found, size = struct.unpack(">xBH", head)
        if found == marker:
            return slice(at + 4, at + 2 + size)
        at += 2 + size
    return slice(0, 0)
