"""JPEG and JPEG-LS give the encoded values, and a stream that lacks data gives an error."""

import io
import re
from typing import Any

import numpy as np
import pytest
from imagecodecs import jpeg8_encode, jpegls_encode
from PIL import Image

from meshpacs.common.errors import Refused
from meshpacs.dataset.uids import EXPLICIT_LITTLE, SYNTAX_KEYWORDS
from meshpacs.transcoding import jpeg_plugin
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
}


def decoded(keyword: str, *frames: bytes, **facts: int) -> bytes:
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
    in_header = stream.index(b"\xff\xda") + 8
    for damaged in (
        stream[:at],
        stream[:-4],
        stream[:in_header],
        stream[:at] + END,
        stream[:at] + bytes(40),
        stream[:at] + END + stream[at + 2 :],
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
    monkeypatch.setattr(jpeg_plugin, "jpegls_decode", given.append)
    keyword, stream = STREAMS["JPEG-LS"]
    with pytest.raises(Refused):
        decoded(keyword, stream[:-40])
    assert not given


def test_a_later_frame_of_another_shape_is_refused() -> None:
    keyword, stream = STREAMS["JPEG-LS"]
    assert decoded(keyword, stream, stream) == 2 * GREYS.tobytes()
    with pytest.raises(Refused, match="cannot be decoded"):
        decoded(keyword, stream, bytes(jpegls_encode(GREYS.reshape(12, 32))))
