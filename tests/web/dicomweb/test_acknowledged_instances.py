"""Whatever is acknowledged has metadata, and frames that this metadata describes."""

import io
import itertools
import random
from functools import partial

import numpy as np
import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from pydicom import Dataset, FileMetaDataset, dcmread, dcmwrite, uid
from pydicom.encaps import encapsulate
from pydicom.pixels import pack_bits, pixel_array

from meshpacs.dataset.part10 import read_file_meta
from meshpacs.transcoding.transfer_syntax import can_render
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import web_client

pytestmark = [
    pytest.mark.skipif(not can_render(), reason="pip install 'meshpacs[pixel]'"),
    pytest.mark.filterwarnings("ignore::UserWarning"),
]

OCTETS = "application/octet-stream"
PLAIN = (
    uid.ExplicitVRLittleEndian, uid.ImplicitVRLittleEndian, uid.ExplicitVRBigEndian,
    uid.DeflatedExplicitVRLittleEndian,
)  # fmt: skip
GREYS = ("MONOCHROME1", "MONOCHROME2", "PALETTE COLOR")

ENCODINGS = [
    *itertools.product(PLAIN, ["MONOCHROME2"], [1, 16]),
    *itertools.product(PLAIN, ["PALETTE COLOR", "RGB", "YBR_FULL", "YBR_FULL_422"], [8]),
    *itertools.product([uid.RLELossless], ["MONOCHROME1", "RGB"], [8, 16]),
    (uid.RLELossless, "YBR_FULL", 8),
    *itertools.product(
        [uid.JPEGBaseline8Bit], ["MONOCHROME2", "RGB", "YBR_FULL", "YBR_FULL_422"], [8]
    ),
    *itertools.product(
        [uid.JPEG2000], ["PALETTE COLOR", "RGB", "YBR_FULL", "YBR_RCT", "YBR_ICT"], [8]
    ),
]
"""Transfer syntax, Photometric Interpretation and Bits Allocated."""

SIZES = st.sampled_from([0, 8, 4096, 4098, 70_000, 1_200_000])
VALUES = st.recursive(SIZES, lambda inner: st.lists(inner, max_size=2), max_leaves=4)
"""A number is the size of a value. A list is a sequence, with one of them in each item."""


def add_private(data, group, shape, *, undefined):
    data.add_new((group, 0x10), "LO", "MAKER")
    if isinstance(shape, int):
        data.add_new((group, 0x1001), "OB", random.Random(shape).randbytes(shape))
        return
    items = [Dataset() for _ in shape]
    for item, inner in zip(items, shape, strict=True):
        add_private(item, group, inner, undefined=undefined)
        item.is_undefined_length_sequence_item = undefined
    data.add_new((group, 0x1001), "SQ", items)
    data[group, 0x1001].is_undefined_length = undefined


def compressed(frame, syntax, colours):
    from PIL import Image

    out, picture = io.BytesIO(), Image.fromarray(frame.squeeze())
    if syntax == uid.JPEG2000:
        transform = int(colours in ("YBR_RCT", "YBR_ICT"))
        picture.save(out, "JPEG2000", no_jp2=True, mct=transform, irreversible=colours == "YBR_ICT")
    else:
        halved = int(colours == "YBR_FULL_422")
        picture.save(out, "JPEG", subsampling=halved, keep_rgb=colours == "RGB")
    return out.getvalue()


def image(syntax, colours, bits, planar, count):
    """Its rows have random colours. Within a row they are equal, as halved chroma needs it."""
    data = Dataset()
    data.file_meta = FileMetaDataset()
    data.file_meta.TransferSyntaxUID = syntax
    samples = 1 if colours in GREYS else 3
    data.Rows, data.Columns, data.NumberOfFrames = 5, 6, count
    data.SamplesPerPixel, data.PhotometricInterpretation = samples, colours
    data.BitsAllocated, data.BitsStored, data.HighBit = bits, bits, bits - 1
    data.PixelRepresentation = 0
    if samples > 1:
        data.PlanarConfiguration = 0
    kind = np.uint16 if bits == 16 else np.uint8
    rows = np.random.default_rng(count).integers(0, 1 << bits, (count, 5, 1, samples), kind)
    pixels = rows.repeat(6, axis=2)
    if syntax in PLAIN or syntax == uid.RLELossless:
        order = ">" if syntax == uid.ExplicitVRBigEndian else "<"
        raw = pixels.astype(pixels.dtype.newbyteorder(order)).tobytes()
        raw = raw[: len(raw) * 2 // 3] if colours == "YBR_FULL_422" else raw
        data.add_new(
            "PixelData",
            "OW" if bits == 16 else "OB",
            pack_bits(pixels.ravel()) if bits == 1 else raw,
        )
    else:
        data.add_new(
            "PixelData", "OB", encapsulate([compressed(f, syntax, colours) for f in pixels])
        )
    if syntax == uid.RLELossless:
        data.file_meta.TransferSyntaxUID = uid.ExplicitVRLittleEndian
        data.compress(syntax, generate_instance_uid=False)
    if samples > 1 and colours != "YBR_FULL_422" and (syntax in PLAIN or syntax == uid.RLELossless):
        data.PlanarConfiguration = planar
    return data


def check_values(get, original, attribute):
    """Compare an attribute with its element, which may be a sequence."""
    if attribute["vr"] == "SQ":
        for item, written in zip(original.value, attribute.get("Value", ()), strict=True):
            check_values(get, item[original.tag], written[f"{original.tag:08X}"])
    elif len(original.value or b"") > 4096:
        assert get(attribute["BulkDataURI"], OCTETS).content == original.value
        part = get(
            attribute["BulkDataURI"], f'multipart/related; type="{OCTETS}"', Range="bytes=9-99"
        )
        assert part.status_code == 206
        assert b"\r\n\r\n%b\r\n--" % original.value[9:100] in part.content
    else:
        assert "BulkDataURI" not in attribute


def as_described(document, pixels, count):
    """Uncompressed pixels, read with nothing but their metadata."""
    data = Dataset.from_json({tag: each for tag, each in document.items() if tag[:4] == "0028"})
    data.file_meta = FileMetaDataset()
    data.file_meta.TransferSyntaxUID = uid.ExplicitVRLittleEndian
    data.NumberOfFrames, data.PixelData = count, pixels
    if data.PhotometricInterpretation in ("YBR_RCT", "YBR_ICT"):
        data.PhotometricInterpretation = "RGB"
    return pixel_array(data, raw=True).ravel()


@pytest.mark.expensive
async def test_whatever_is_acknowledged_has_metadata_that_describes_its_frames(tmp_path):
    numbers = itertools.count(1)

    async def c_store(data, file):
        names = data.SOPClassUID, data.SOPInstanceUID, data.file_meta.TransferSyntaxUID, "US1"
        async with owner.service.receive_instance(*names) as receiver:
            await receiver.write(memoryview(file)[read_file_meta(file, whole=True).offset :])
            await receiver.commit()

    def get(address, accept, **headers):
        answer = web.session.get(address, headers={"Accept": accept, **headers}, timeout=60)
        assert answer.ok, answer.text
        return answer

    def check(encoding, planar, count, before, behind, undefined, by_stow):
        data = image(*encoding, planar, count)
        study = data.StudyInstanceUID = f"2.25.{next(numbers)}"
        data.SOPClassUID = uid.SecondaryCaptureImageStorage
        data.SeriesInstanceUID, data.SOPInstanceUID = f"{study}.1", f"{study}.1.1"
        add_private(data, 0x0029, before, undefined=undefined)
        add_private(data, 0x7FE1, behind, undefined=undefined)
        out = io.BytesIO()
        dcmwrite(out, data, enforce_file_format=True)
        if by_stow:
            stored = trio.from_thread.run(web.post, "/studies", "application/dicom", out.getvalue())
            assert stored.status_code == 200
        else:  # at another clinic
            trio.from_thread.run(c_store, data, out.getvalue())
        original = dcmread(io.BytesIO(out.getvalue()))
        (document,) = get(f"{web.url}/studies/{study}/metadata", "*/*").json()
        for tag in (0x0029_1001, 0x7FE1_1001):
            check_values(get, original[tag], document[f"{tag:08X}"])
        expected = pixel_array(original, raw=True).ravel()
        address = document["7FE00010"]["BulkDataURI"]
        assert (as_described(document, get(address, OCTETS).content, count) == expected).all()
        frame = get(address.replace("bulkdata/7FE00010", f"frames/{count}"), OCTETS).content
        assert (as_described(document, frame, 1) == expected.reshape(count, -1)[-1]).all()

    flag = st.booleans()
    generated = st.tuples(
        st.sampled_from(ENCODINGS), st.integers(0, 1), st.integers(1, 3), VALUES, VALUES, flag, flag
    )

    @settings(max_examples=15)
    @given(generated)
    def check_generated(arguments):
        check(*arguments)

    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        owner = await mesh.member("Süd", node)
        async with web_client(node.service, tmp_path) as web:
            for encoding in ENCODINGS:
                await trio.to_thread.run_sync(partial(check, encoding, 1, 2, 0, [4098], True, True))
            await trio.to_thread.run_sync(check_generated)
