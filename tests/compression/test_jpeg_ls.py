"""JPEG-LS of chunks, whose layout nobody tells."""

import pytest
from hypothesis import given, settings

from meshpacs.compression import jpeg_ls
from meshpacs.compression.codecs import Undecodable, compress
from meshpacs.compression.jpeg_ls import HEAD, Layout, decode, encode
from tests.compression.pixels import PIXEL_DATA, chunks, pixels


@pytest.mark.expensive
@given(chunks)
@settings(deadline=None)
def test_any_bytes_are_declined_or_come_back_identical(chunk: bytes) -> None:
    data = encode(chunk)
    assert not data or decode(data, len(chunk)) == chunk


@pytest.mark.parametrize("before", [b"", b"odd header." + PIXEL_DATA], ids=["later", "first"])
@pytest.mark.parametrize(
    ("columns", "kind", "samples"),
    [(512, "<i2", 1), (1841, "<u2", 1), (333, "u1", 1), (640, "u1", 3)],
)
def test_the_layout_is_found_and_gains_over_zstd(
    before: bytes, columns: int, kind: str, samples: int
) -> None:
    chunk = before + pixels(100, columns, kind, samples)[:-7]
    data = encode(chunk)
    assert Layout(*HEAD.unpack_from(data)[:5]) == (len(before), 99, columns, int(kind[-1]), samples)
    assert len(data) < 0.8 * len(compress(chunk)[1])


def test_what_does_not_come_back_identical_is_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    scan = jpeg_ls._scan
    monkeypatch.setattr(jpeg_ls, "_scan", lambda layout, planes: scan(layout, planes[::-1]))
    assert encode(pixels(64, 64)) == b""


@pytest.mark.parametrize(
    "false",
    [
        {"rows": 65535, "columns": 65535}, {"rows": 65}, {"rows": 63}, {"rows": 0}, {"columns": 0},
        {"start": 2**32 - 1}, {"value_bytes": 4, "rows": 32}, {"samples": 0},
    ],
    ids=str,
)  # fmt: skip
def test_a_layout_of_another_size_never_reaches_the_decoder(
    monkeypatch: pytest.MonkeyPatch, false: dict[str, int]
) -> None:
    chunk = pixels(64, 64)
    data = encode(chunk)
    *layout, scan_bytes, codec = HEAD.unpack_from(data)
    head = HEAD.pack(*Layout(*layout)._replace(**false), scan_bytes, codec)
    monkeypatch.delattr(jpeg_ls, "_planes")
    for hostile in (head + data[HEAD.size :], data[:5], data[:-1], data + b"more"):
        with pytest.raises(Undecodable):
            decode(hostile, len(chunk))


def test_a_scan_without_its_end_never_reaches_the_decoder(monkeypatch: pytest.MonkeyPatch) -> None:
    chunk = pixels(64, 64)
    data = encode(chunk).replace(b"\xff\xd9", b"\0\0")
    monkeypatch.delattr(jpeg_ls, "jpegls_decode")
    with pytest.raises(Undecodable):
        decode(data, len(chunk))
