"""Pictures and videos get their description from their bytes, or are refused."""

import io
import json
import struct

import numpy as np
import pytest
from pydicom import dcmread, uid
from pydicom.data import get_testdata_file
from pydicom.encaps import generate_frames

from meshpacs.common.errors import Refused
from meshpacs.json_xml.keywords import attributes
from meshpacs.transcoding.transfer_syntax import can_render
from meshpacs.web.dicomweb.stow.file_from_metadata import BulkPart, make_file
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.stow.test_metadata_parts import AS_STORED, JSON, UIDS, request
from tests.web.dicomweb.web_client import web_client

PIXELS = {"7FE00010": {"vr": "OB", "BulkDataURI": "x"}}
WRONG = attributes(Rows=1, Columns=1, SamplesPerPixel=1, PhotometricInterpretation="CMYK")

needs_pixel = pytest.mark.skipif(not can_render(), reason="pip install 'meshpacs[pixel]'")


def made(content, media_type, metadata=WRONG, named=uid.ExplicitVRLittleEndian):
    pieces = make_file(
        UIDS | PIXELS | metadata,
        named,
        lambda address: [BulkPart(0, len(content), media_type, "")] if address == "x" else [],
        lambda part, offset, count: content[part.start + offset :][:count],
        bytes,
    )
    file = b"".join(content[p.start :] if isinstance(p, BulkPart) else p for p in pieces)
    return dcmread(io.BytesIO(file))


def box(kind, *contents):
    return struct.pack(">L4s", 8 + sum(map(len, contents)), kind) + b"".join(contents)


def mp4(codec):
    """Two seconds with 50 frames of 640 by 360, after a sound track; the index is at the end."""
    entry = box(b"avc1", bytes(24), struct.pack(">HH", 640, 360), bytes(50), codec)
    table = box(b"stbl", box(b"stsd", bytes(8), entry), box(b"stsz", struct.pack(">8xL", 50)))
    times = box(b"mdhd", struct.pack(">12xLL", 600, 1200))
    tracks = (
        box(b"trak", box(b"mdia", times, box(b"hdlr", bytes(8), kind), box(b"minf", inner)))
        for kind, inner in ((b"soun", b""), (b"vide", table))
    )
    return box(b"ftyp", b"isom") + box(b"mdat", bytes(2_000_000)) + box(b"moov", *tracks)


@pytest.mark.parametrize(
    "name",
    [
        "SC_rgb_jpeg_dcmtk.dcm", "SC_rgb_jpeg_gdcm.dcm", "JPEG-lossy.dcm", "JPEG2000.dcm",
        "MR_small_jpeg_ls_lossless.dcm", "MR_small_jp2klossless.dcm",
    ],
)  # fmt: skip
@pytest.mark.parametrize("media_type", ["image/jpeg", "application/octet-stream"])
def test_a_picture_is_described_by_its_bytes_whatever_the_client_says(name, media_type):
    original = dcmread(get_testdata_file(name))
    (frame,) = generate_frames(original.PixelData, number_of_frames=1)
    found = made(frame, media_type)
    assert found.file_meta.TransferSyntaxUID == original.file_meta.TransferSyntaxUID
    for keyword in ("Rows", "Columns", "SamplesPerPixel", "BitsAllocated", "BitsStored"):
        assert found[keyword] == original[keyword]
    assert found.PhotometricInterpretation[:8] == original.PhotometricInterpretation[:8]


@pytest.mark.parametrize(
    ("codec", "syntax"),
    [
        (box(b"avcC", bytes([1, 100, 0, 40])), uid.MPEG4HP41),
        (box(b"avcC", bytes([1, 77, 0, 42])), uid.MPEG4HP422D),
        (box(b"hvcC", bytes([1, 2])), uid.HEVCM10P51),
    ],
)
def test_a_video_is_described_by_its_bytes(codec, syntax):
    found = made(mp4(codec), "video/mp4")
    assert found.file_meta.TransferSyntaxUID == syntax
    assert (found.Columns, found.Rows, found.NumberOfFrames, found.FrameTime) == (640, 360, 50, 40)
    assert found.PhotometricInterpretation == "YBR_PARTIAL_420"


@pytest.mark.parametrize(
    ("content", "media_type", "words"),
    [
        (b"text", "image/jpeg", "are not image/jpeg"),
        (b"\xff\xd8\xff\xc0\0\4ab", "image/jpeg", "damaged"),
        (b"GIF89a", "image/gif", "cannot contain"),
        (b"text", "video/mp4", "are not video/mp4"),
        (mp4(b"")[:1000], "video/mp4", "cut short"),
        (mp4(box(b"avcC", bytes([1, 100, 0, 51]))), "video/mp4", "level 4.2"),
        (b"\0\0\1\xb3\x2d\x02\x40\x23", "video/mpeg", "Number of Frames"),
        (bytes(64), "image/dicom-rle", "needs Rows"),
        (b"G".ljust(188) * 3, "video/mpeg", "Name the transfer-syntax"),
    ],
    ids=range(9),
)
def test_what_could_not_be_shown_is_refused(content, media_type, words):
    with pytest.raises(Refused, match=words):
        made(content, media_type, {})


def test_plain_pixels_must_fill_the_image():
    described = attributes(Rows=2, Columns=2, BitsAllocated=8)
    assert made(b"\xff\xd8\xff\0", "", described).PixelData == b"\xff\xd8\xff\0"
    with pytest.raises(Refused, match="describes 4"):
        made(b"12", "", described)


@needs_pixel
async def test_png_and_progressive_jpeg_are_stored_without_further_loss(tmp_path, monkeypatch):
    from PIL import Image

    random = np.random.default_rng(1)
    pictures = [
        ("PNG", random.integers(0, 256, (5, 7, 3), np.uint8)),
        ("PNG", random.integers(0, 256, (5, 7), np.uint8)),
        ("PNG", random.integers(0, 65_536, (5, 7), np.uint16)),
        ("JPEG", random.integers(0, 256, (5, 7, 3), np.uint8)),
    ]
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        async with web_client(node.service, tmp_path) as web:
            for number, (kind, pixels) in enumerate(pictures):
                out = io.BytesIO()
                Image.fromarray(pixels).save(out, kind, progressive=True)
                uids = "1.2.3", "1.2.3.1", f"1.2.3.1.{number}"
                metadata = UIDS | PIXELS | WRONG | attributes(SOPInstanceUID=uids[2])
                part = "x", f"image/{kind.lower()}", out.getvalue()
                body = request(JSON, json.dumps(metadata).encode(), part)
                assert (await web.post("/studies", *body)).status_code == 200
                stored = await web("retrieve_instance", *uids, AS_STORED)
                assert np.array_equal(stored.pixel_array, np.asarray(Image.open(out)))
                assert ("LossyImageCompression" in stored) == (kind == "JPEG")
            monkeypatch.setattr(node.service.transcoder._decoders, "renderable", frozenset())
            assert "meshpacs[pixel]" in (await web.post("/studies", *body)).text


@pytest.mark.parametrize("name", ["SC_rgb_jpeg_dcmtk.dcm", "SC_rgb_rle.dcm"])
def test_an_image_is_refused_if_frames_of_it_have_not_come(name):
    (frame,) = generate_frames(dcmread(get_testdata_file(name)).PixelData, number_of_frames=1)
    described = attributes(Rows=100, Columns=100, BitsAllocated=8, NumberOfFrames=30)
    with pytest.raises(Refused, match="30 in the metadata, but 1"):
        made(frame, "image/dicom-rle" if "rle" in name else "image/jpeg", described)
