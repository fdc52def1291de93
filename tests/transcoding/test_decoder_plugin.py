"""All codecs give the encoded values, and a stream that lacks data gives an error."""

import io
import re
import struct
from itertools import accumulate
from typing import Any

import numpy as np
import pytest
from imagecodecs import cms_profile, jpeg2k_encode, jpeg8_encode, jpegls_encode, packbits_encode
from PIL import Image

from meshpacs.common.errors import Refused
from meshpacs.dataset.uids import EXPLICIT_LITTLE, SYNTAX_KEYWORDS
from meshpacs.transcoding import decoder_plugin
from meshpacs.transcoding.stream_headers import END
from meshpacs.transcoding.transfer_syntax import decode
from tests.transcoding.compressed_files import image, parsed, unparsed

pytestmark = pytest.mark.filterwarnings("ignore")  # what pydicom says of odd files

GREYS = np.random.default_rng(1).integers(0, 256, (32, 12)).astype("u1")


def by_pillow(**options: Any) -> bytes:
    file = io.BytesIO()
    Image.fromarray(GREYS).save(file, "JPEG", **options)
    return file.getvalue()


STREAMS = {
    "lossless": ("JPEGLosslessSV1", bytes(jpeg8_encode(GREYS, lossless=True))),
    "baseline": ("JPEGBaseline8Bit", by_pillow()),
    "restarts": ("JPEGBaseline8Bit", by_pillow(restart_marker_rows=1)),
    "progressive": ("JPEGBaseline8Bit", by_pillow(progressive=True)),
    "JPEG-LS": ("JPEGLSLossless", bytes(jpegls_encode(GREYS))),
    "JPEG 2000": ("JPEG2000", bytes(jpeg2k_encode(GREYS, codecformat="j2k"))),
}


def decoded(keyword: str, *frames: bytes, **facts: int | str) -> bytes:
    found = image(list(frames))
    described = {"Rows": 32, "BitsAllocated": 8, "BitsStored": 8, "HighBit": 7} | facts
    for name, value in described.items():
        setattr(found, name, value)
    return parsed(decode(unparsed(found), SYNTAX_KEYWORDS[keyword], EXPLICIT_LITTLE)).PixelData


@pytest.mark.parametrize("signed", [0, 1])
@pytest.mark.parametrize(
    ("bits", "allocated"), [(6, 8), (8, 8), (8, 16), (10, 16), (12, 16), (16, 16), (16, 32)]
)
def test_lossless_jpeg_keeps_values_and_signs(bits: int, allocated: int, signed: int) -> None:
    values = np.random.default_rng(bits).integers(0, 1 << bits, (32, 12)) - (signed << bits - 1)
    samples = (values % (1 << bits)).astype("u1" if bits <= 8 else "u2")
    stream = bytes(jpeg8_encode(samples, lossless=True, bitspersample=bits))
    facts = {"BitsAllocated": allocated, "BitsStored": bits, "HighBit": bits - 1}
    pixels = decoded("JPEGLosslessSV1", stream, PixelRepresentation=signed, **facts)
    assert pixels == values.astype(f"<i{allocated // 8}").tobytes()


@pytest.mark.parametrize("name", STREAMS)
def test_a_stream_that_lacks_data_is_refused(name: str) -> None:
    keyword, stream = STREAMS[name]
    assert len(decoded(keyword, stream)) == GREYS.size
    at = len(stream) - 40
    in_header = stream.index(b"\xff\x90" if name == "JPEG 2000" else b"\xff\xda") + 8
    for damaged in (
        stream[:at],
        stream[:-4],
        stream[:in_header],
        stream[:at] + END,
        stream[:at] + bytes(40),
        *([] if name == "JPEG 2000" else [stream[:at] + END + stream[at + 2 :]]),  # has lengths
    ):
        with pytest.raises(Refused, match="cannot be decoded"):
            decoded(keyword, damaged)


def test_a_missing_restart_interval_is_refused() -> None:
    keyword, stream = STREAMS["restarts"]
    without = re.sub(rb"(?s)\xff\xd0.*(?=\xff\xd1)", b"", stream)
    with pytest.raises(Refused, match="cannot be decoded"):
        decoded(keyword, without)


@pytest.mark.parametrize("name", ["lossless", "baseline", "restarts"])
def test_a_whole_scan_needs_no_end_marker(name: str) -> None:
    keyword, stream = STREAMS[name]
    assert decoded(keyword, stream[:-2] + bytes(4)) == decoded(keyword, stream)


def test_a_whole_image_may_end_in_medium_grey() -> None:
    grey = np.full_like(GREYS, 128)
    assert decoded("JPEGLosslessSV1", bytes(jpeg8_encode(grey, lossless=True))) == grey.tobytes()


def test_jpeg_ls_without_its_end_never_reaches_the_codec(monkeypatch: pytest.MonkeyPatch) -> None:
    given: list[bytes] = []
    monkeypatch.setattr(decoder_plugin, "jpegls_decode", given.append)
    keyword, stream = STREAMS["JPEG-LS"]
    with pytest.raises(Refused):
        decoded(keyword, stream[:-40])
    assert not given


@pytest.mark.parametrize("trailer", [b"\xff\xfe\0\4ok", b"\xff\xdc\0\4\0\x20", bytes(2), bytes(9)])
def test_jpeg_ls_may_have_a_trailer(trailer: bytes) -> None:
    keyword, stream = STREAMS["JPEG-LS"]
    assert decoded(keyword, stream[:-2] + trailer + END) == GREYS.tobytes()
    with pytest.raises(Refused, match="cannot be decoded"):
        decoded(keyword, stream[:-40] + trailer + END)


@pytest.mark.parametrize(
    ("keyword", "encode"), [("JPEGLSLossless", jpegls_encode), ("JPEG2000", jpeg2k_encode)]
)
def test_a_later_frame_of_another_shape_is_refused(keyword: str, encode: Any) -> None:
    stream = bytes(encode(GREYS))
    assert decoded(keyword, stream, stream) == 2 * GREYS.tobytes()
    with pytest.raises(Refused, match="cannot be decoded"):
        decoded(keyword, stream, bytes(encode(GREYS.reshape(12, 32))))


COLOURS = np.random.default_rng(2).integers(0, 256, (32, 12, 3)).astype("u1")
RGB: dict[str, Any] = {"SamplesPerPixel": 3, "PhotometricInterpretation": "RGB"}


def test_a_profile_in_jp2_boxes_changes_no_value() -> None:
    file = bytes(jpeg2k_encode(COLOURS, codecformat="jp2"))
    header, colour = file.index(b"jp2h") - 4, file.index(b"colr") - 4

    def box(content: bytes) -> bytes:
        return struct.pack(">L", 4 + len(content)) + content

    profile = box(b"colr\2\0\0" + cms_profile("adobergb"))
    file = file[:header] + box(file[header + 4 : colour] + profile) + file[colour + 15 :]
    assert decoded("JPEG2000Lossless", file, **RGB) == COLOURS.tobytes()


def rle(*segments: bytes) -> bytes:
    offsets = [*accumulate(map(len, segments[:-1]), initial=64)]
    header = struct.pack(f"<{1 + len(offsets)}L", len(offsets), *offsets)
    return header.ljust(64, b"\0") + b"".join(segments)


def segments_of(values: Any) -> list[bytes]:
    planes = values.astype(f">u{values.itemsize}").view("u1").reshape(32 * 12, -1).T
    return [bytes(packbits_encode(plane.tobytes())) for plane in planes]


@pytest.mark.parametrize("width", [1, 2, 4])
@pytest.mark.parametrize("padding", [b"", b"\0", b"\0\0", b"\x05"])
def test_rle_keeps_the_order_of_bytes_and_samples_despite_padding(
    width: int, padding: bytes
) -> None:
    values = np.random.default_rng(3).integers(0, 256**width, COLOURS.shape).astype(f"<u{width}")
    *first, last = segments_of(values)
    stream = rle(*(segment + padding for segment in first), last)
    bits = {"BitsAllocated": 8 * width, "BitsStored": 8 * width, "HighBit": 8 * width - 1}
    assert decoded("RLELossless", stream, **RGB, **bits) == values.tobytes()


def test_rle_with_too_few_or_too_many_values_is_refused() -> None:
    red, green, blue = segments_of(COLOURS)
    run = b"\xf0\7"
    for damaged in (
        rle(red, green),
        rle(red, green, blue, blue),
        rle(red, green, blue)[:-9],
        rle(red, green, blue)[:40],
        rle(run + red, green, blue),
        rle(run, red + green, blue),
    ):
        with pytest.raises(Refused, match="cannot be decoded"):
            decoded("RLELossless", damaged, **RGB)
