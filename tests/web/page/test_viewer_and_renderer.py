"""The viewer and the node's renderer draw the same generated images alike."""

import numpy as np
import pydicom
import pytest
from pydicom.uid import ExplicitVRLittleEndian

from tests.transcoding.rendering.test_image_formats import shown as rendered
from tests.transcoding.rendering.test_image_formats import unparsed
from tests.web.page.test_image_decoding import show

pytestmark = pytest.mark.expensive

SIDE = 16
RISING = np.linspace(0, 65535, 4096)


def ramp(lowest, highest, bits=16, **attributes):
    """An image whose stored values rise evenly. It is signed if one is negative."""
    allocated = 8 if bits <= 8 else 16
    data = pydicom.Dataset()
    data.update(
        {
            "Rows": SIDE,
            "Columns": SIDE,
            "SamplesPerPixel": 1,
            "PhotometricInterpretation": "MONOCHROME2",
            "BitsAllocated": allocated,
            "BitsStored": bits,
            "HighBit": bits - 1,
            "PixelRepresentation": int(lowest < 0),
        }
    )
    for keyword, value in attributes.items():
        vr = ("SS" if lowest < 0 else "US") if "Padding" in keyword else None
        data.add_new(keyword, vr or pydicom.datadict.dictionary_VR(keyword), value)
    values = np.linspace(lowest, highest, SIDE * SIDE)
    kind = f"<{'i' if lowest < 0 else 'u'}{allocated // 8}"
    data.add_new("PixelData", "OW", values.astype(kind).tobytes())
    data.file_meta = pydicom.dataset.FileMetaDataset()
    data.file_meta.TransferSyntaxUID = ExplicitVRLittleEndian
    return data


def table(first, entries=RISING, bits=16):
    item = pydicom.Dataset()
    item.add_new("LUTDescriptor", "SS" if first < 0 else "US", [len(entries), first, bits])
    item.add_new("LUTData", "OW", entries.astype("<u2").tobytes())
    return [item]


def with_overlay(kind):
    data = ramp(0, 4095)
    for element, vr, value in (
        (0x10, "US", 4),
        (0x11, "US", 4),
        (0x40, "CS", kind),
        (0x50, "SS", [2, 3]),
        (0x3000, "OW", b"\xff\xf7"),
    ):
        data.add_new((0x6000, element), vr, value)
    return data


WINDOW = {"WindowCenter": 40, "WindowWidth": 400}
CT = {"RescaleSlope": 1, "RescaleIntercept": -1024}
IMAGES = {
    "no window": ramp(100, 3000, 12),
    "no window, signed": ramp(-2000, 1000),
    "no window, 8 bits": ramp(40, 180, 8),
    "no window, 8 signed bits": ramp(-50, 90, 8),
    "negative slope": ramp(0, 2000, RescaleSlope=-2, RescaleIntercept=100),
    "window": ramp(0, 2000, **CT, **WINDOW),
    "exact window": ramp(-300, 300, **WINDOW, VOILUTFunction="LINEAR_EXACT"),
    "sigmoid window": ramp(-300, 300, **WINDOW, VOILUTFunction="SIGMOID"),
    "MONOCHROME1": ramp(0, 4095, PhotometricInterpretation="MONOCHROME1"),
    "inverse shape": ramp(0, 4095, PresentationLUTShape="INVERSE"),
    "MONOCHROME1 with its shape": ramp(
        0, 4095, PhotometricInterpretation="MONOCHROME1", PresentationLUTShape="INVERSE"
    ),
    "padding": ramp(-2000, 1000, PixelPaddingValue=-2000),
    "padding range": ramp(0, 4095, PixelPaddingValue=4095, PixelPaddingRangeLimit=3000),
    "VOI LUT": ramp(0, 4095, VOILUTSequence=table(0)),
    "VOI LUT, signed": ramp(-2048, 2047, VOILUTSequence=table(-2048)),
    "VOI LUT, signed as unsigned": ramp(-2048, 2047, VOILUTSequence=table(63488)),
    "VOI LUT below zero by rescaling": ramp(0, 4095, **CT, VOILUTSequence=table(64512)),
    "VOI LUT in the upper half": ramp(40000, 44095, VOILUTSequence=table(40000)),
    "VOI LUT with more bits": ramp(0, 4095, VOILUTSequence=table(0, bits=12)),
    "VOI LUT of 8 bits": ramp(0, 4095, VOILUTSequence=table(0, RISING / 257, bits=8)),
    "modality LUT, signed": ramp(-2048, 2047, ModalityLUTSequence=table(-2048)),
    "modality LUT, signed as unsigned": ramp(-2048, 2047, ModalityLUTSequence=table(63488)),
    "modality LUT that rises and falls": ramp(
        0, 4095, ModalityLUTSequence=table(0, 65535 - abs(2 * RISING - 65535))
    ),
    "graphic overlay": with_overlay("G"),
    "region of interest": with_overlay("R"),
}


@pytest.fixture(scope="module")
def in_viewer():
    results = show([(data, data.PixelData) for data in IMAGES.values()])
    return {
        name: np.maximum(rgba, overlay)[:, 0]
        for name, (_, rgba, overlay) in zip(IMAGES, results, strict=True)
    }


@pytest.mark.parametrize("name", IMAGES)
def test_the_viewer_draws_an_image_like_the_renderer(in_viewer, name):
    expected = np.ravel(rendered(unparsed(IMAGES[name])))
    assert len(set(expected)) > 20, "the picture is not blank"
    assert np.abs(in_viewer[name] - expected).max() <= 1
