"""The page's decoders and drawing, compared with pydicom and numpy; Node.js runs them."""

import base64
import json
import shutil
import subprocess
from pathlib import Path

import numpy as np
import pydicom
import pytest
from pydicom.data import get_testdata_file
from pydicom.encaps import generate_frames
from pydicom.pixels import apply_color_lut, apply_modality_lut, apply_voi, apply_windowing
from pydicom.uid import HTJ2KLossless

from tests.costs import sampled
from tests.transcoding.test_irregular_files import WRONG_COLOURS, WRONG_GREYS, colour, grey

FILES = [
    "693_UNCI.dcm",
    "CT_small.dcm",
    "MR_small_implicit.dcm",
    "MR_small_bigendian.dcm",
    "image_dfl.dcm",
    "mlut_18.dcm",
    "vlut_04.dcm",
    "liver_1frame.dcm",
    "rtdose_1frame.dcm",
    "RG1_UNCI.dcm",
    "MR-SIEMENS-DICOM-WithOverlays.dcm",
    "SC_rgb.dcm",
    "SC_rgb_16bit.dcm",
    "color-pl.dcm",
    "SC_ybr_full_uncompressed.dcm",
    "SC_ybr_full_422_uncompressed.dcm",
    "OBXXXX1A.dcm",
    "gdcm-US-ALOKA-16.dcm",
    "emri_small.dcm",
    "MR_small_RLE.dcm",
    "OBXXXX1A_rle.dcm",
    "rtdose_rle_1frame.dcm",
    "SC_rgb_rle_16bit.dcm",
    "examples_ybr_color.dcm",
    "SC_rgb_jpeg.dcm",
    "SC_rgb_jpeg_dcmtk.dcm",
    "SC_jpeg_no_color_transform.dcm",
    "SC_rgb_small_odd_jpeg.dcm",
    "SC_rgb_jpeg_gdcm.dcm",
    "JPEG-LL.dcm",
    "JPGLosslessP14SV1_1s_1f_8b.dcm",
    "JPEGLSNearLossless_08.dcm",
    "emri_small_jpeg_ls_lossless.dcm",
    "SC_rgb_jls_lossy_line.dcm",
    "SC_rgb_jls_lossy_sample.dcm",
    "RG3_J2KI.dcm",
    "J2K_pixelrep_mismatch.dcm",
    "US1_J2KI.dcm",
    "US1_J2KR.dcm",
]
"""Files of pydicom and pydicom-data: all transfer syntaxes and ways to store pixels."""

HTJ2K = base64.b64decode(
    "/0//UQApQAAAAAAQAAAAEAAAAAAAAAAAAAAAEAAAABAAAAAAAAAAAAABCwEB/1AACAACAAAABv9SAAwAAgABAAUEBE"
    "AB/1wAEyBocHBwcHBwcHBwcHBwaGho/2QAFwABT3BlbkpQSCBWZXIgMC4zMS4wLv+QAAoAAAAAAGYAAf+TwAJQYwMH"
    "dAAAwAEsABKA8ADHdAAiAYd0AMABLAATAMAAQnQAkJAAQ1QAwAEsABVA8LTydABGwzD+wBCB7LYAwAJ4AFYAAOfAKU"
    "vmAN7d3d398nv3yey4AP/Z"
)
"""An image of 16 by 16 pixels that count from 0 to 255, as pydicom has no file in HTJ2K."""

pytestmark = pytest.mark.filterwarnings("ignore")  # pydicom warns of several of its files


def frame_data(data):
    """The first frame as the node sends it: as it is stored, or in little endian."""
    syntax, count = data.file_meta.TransferSyntaxUID, int(data.get("NumberOfFrames") or 1)
    if syntax.is_encapsulated:
        return next(generate_frames(data.PixelData, number_of_frames=count))
    raw = data.PixelData[: -(-len(data.PixelData) // count)]
    if syntax.is_little_endian or data["PixelData"].VR == "OB":
        return raw
    return np.frombuffer(raw, ">u2").astype("<u2").tobytes()


def show(images):
    """Decode and draw the first frame of data sets in Node.js."""
    program = shutil.which("node")
    if program is None:
        pytest.skip("node is not installed; scripts/setup --peers installs it")
    frames = []
    for data, frame in images:
        syntax = str(data.file_meta.TransferSyntaxUID)
        header = pydicom.Dataset({e.tag: e for e in data if e.tag != 0x7FE00010})
        header.remove_private_tags()
        metadata = header.to_json_dict(bulk_data_threshold=1 << 30, suppress_invalid_tags=True)
        encoded = base64.b64encode(frame).decode()
        frames.append({"metadata": metadata, "frame": 1, "syntax": syntax, "data": encoded})
    done = subprocess.run(
        [program, Path(__file__).with_name("decode_frames.mjs")],
        input=json.dumps(frames),
        capture_output=True,
        text=True,
        check=True,
    )
    return [shown(each) for each in json.loads(done.stdout)]


def shown(result):
    assert "error" not in result, result["error"]
    pixels = np.frombuffer(base64.b64decode(result["pixels"]), result["type"])
    rgba, overlay = (
        np.frombuffer(base64.b64decode(result[name]), np.uint8).reshape(-1, 4)
        for name in ("rgba", "overlay")
    )
    return pixels, rgba, overlay


@pytest.fixture(scope="module")
def images():
    """By file: data set, pixels, RGBA image, and its overlays alone."""
    data_sets = [pydicom.dcmread(get_testdata_file(name)) for name in FILES]
    results = show([(data, frame_data(data)) for data in data_sets])
    return {name: (data, *r) for name, data, r in zip(FILES, data_sets, results, strict=True)}


def first_frame(data):
    pixels = data.pixel_array  # pydicom converts YBR to RGB
    return pixels[0] if int(data.get("NumberOfFrames") or 1) > 1 else pixels


def expected_image(data):
    """What pydicom and numpy draw, from 0 to 255."""
    pixels = first_frame(data)
    if data.PhotometricInterpretation == "PALETTE COLOR":
        bits = data.RedPaletteColorLookupTableDescriptor[2]
        return apply_color_lut(pixels, data) / (2**bits - 1) * 255
    if data.SamplesPerPixel == 3:
        return pixels / (2**data.BitsStored - 1) * 255
    values = apply_modality_lut(pixels, data).astype(float)
    if "WindowCenter" in data:
        levels = apply_windowing(values, data)
        # Of a ramp that is wider than the window: the least and the greatest brightness.
        ramp = apply_windowing(np.linspace(-1e6, 1e6, 9), data)
        levels = (levels - ramp.min()) / (ramp.max() - ramp.min())
    elif "VOILUTSequence" in data:
        bits = data.VOILUTSequence[0].LUTDescriptor[2]
        levels = apply_voi(values.astype(int), data) / (2**bits - 1)
    else:
        levels = (values - values.min()) / max(np.ptp(values), 1)
    grey = levels[..., None].repeat(3, axis=-1) * 255
    return 255 - grey if data.PhotometricInterpretation == "MONOCHROME1" else grey


@pytest.mark.expensive
@pytest.mark.parametrize("name", FILES)
def test_decoded_pixels_equal_those_of_pydicom(images, name):
    data, pixels, *_ = images[name]
    expected = first_frame(data).reshape(-1)
    if data.SamplesPerPixel == 3:
        expected = np.rint(expected / (2**data.BitsStored - 1) * 255)
    assert np.array_equal(pixels, expected)


@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(FILES, every=4))
def test_drawn_images_equal_those_of_pydicom(images, name):
    data, _, rgba, _ = images[name]
    assert (rgba[:, 3] == 255).all()
    difference = np.abs(rgba[:, :3] - expected_image(data).reshape(-1, 3))
    assert difference.max() <= 1


@pytest.mark.expensive
def test_high_throughput_jpeg_2000_is_decoded():
    data = pydicom.dcmread(get_testdata_file("MR_small.dcm"))
    data.Rows = data.Columns = 16
    data.BitsStored, data.HighBit, data.PixelRepresentation = 12, 11, 0
    data.file_meta.TransferSyntaxUID = HTJ2KLossless
    [(pixels, *_)] = show([(data, HTJ2K)])
    assert pixels.tolist() == list(range(256))


def test_jpeg_with_12_bits_is_decoded_as_by_dcmtk(tmp_path):
    program = shutil.which("dcmdjpeg")
    if program is None:
        pytest.skip("DCMTK is not installed; scripts/setup --peers installs it")
    file = get_testdata_file("JPGExtended.dcm")
    subprocess.run([program, file, tmp_path / "decoded.dcm"], check=True, capture_output=True)
    data = pydicom.dcmread(file)
    [(pixels, *_)] = show([(data, frame_data(data))])
    expected = pydicom.dcmread(tmp_path / "decoded.dcm").pixel_array.reshape(-1)
    assert np.abs(pixels.astype(int) - expected).max() <= 1  # they round differently


@pytest.mark.expensive
def test_overlays_are_drawn_where_pydicom_has_them(images):
    data, _, _, drawn = images["MR-SIEMENS-DICOM-WithOverlays.dcm"]
    groups = [group for group in range(0x6000, 0x6020, 2) if (group, 0x3000) in data]
    expected = np.any([data.overlay_array(group) for group in groups], axis=0).reshape(-1)
    assert expected.any()
    assert np.array_equal(drawn[:, 0] == 255, expected)


def test_bits_sign_and_colours_follow_the_stream_as_at_the_node():
    greys = [grey(bits, is_signed, **facts) for bits, is_signed, facts in WRONG_GREYS]
    colours = [colour(photometric, **options) for photometric, options in WRONG_COLOURS]
    results = show([(data, frame_data(data)) for data in (*colours, *(each for _, each in greys))])
    for pixels, _, _ in results[: len(colours)]:
        assert abs(pixels.reshape(-1, 3) - [200, 40, 40]).max() < 4
    for (values, _), (pixels, _, _) in zip(greys, results[len(colours) :], strict=True):
        assert (pixels == values.ravel()).all()
