"""Pictures show what other viewers show: every test file is compared with DCMTK's rendering."""

import io
import shutil
import subprocess
import warnings
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from meshpacs.common.errors import Refused
from meshpacs.dataset.byte_stream import memory_reader
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dataset.uids import DEFLATED_SYNTAXES, EXPLICIT_LITTLE, JPEGS, WAVELETS
from meshpacs.transcoding.frames import FrameIndex
from meshpacs.transcoding.jobs import LENGTH, Region, Rendering, Window
from meshpacs.transcoding.transfer_syntax import can_render, check_size, inflate
from tests.costs import sampled
from tests.transcoding.compressed_files import ROOTS, data_set, find, image, unparsed

pytestmark = [
    pytest.mark.skipif(not can_render(), reason="pip install 'meshpacs[pixel]'"),
    pytest.mark.filterwarnings("ignore"),  # what pydicom says of odd files
]

NOT_SHOWN = {
    "JPEG2000-embedded-sequence-delimiter.dcm": "not a valid codestream",
    "MR_truncated.dcm": "ends within its pixels",
    "badVR.dcm": "its number of frames is 1A",
    "emri_small_jpeg_2k_lossless_too_short.dcm": "ends within its pixels",
}
"""Test files with images that cannot be rendered."""

DCMTK_CANNOT = {
    "SC_rgb_32bit.dcm": "colour with 32 bits a sample",
    "SC_rgb_32bit_2frame.dcm": "colour with 32 bits a sample",
    "SC_rgb_expb_32bit.dcm": "colour with 32 bits a sample",
    "SC_rgb_expb_32bit_2frame.dcm": "colour with 32 bits a sample",
    "SC_rgb_rle_32bit.dcm": "colour with 32 bits a sample",
    "SC_rgb_rle_32bit_2frame.dcm": "colour with 32 bits a sample",
    "SC_rgb_jpeg.dcm": "a frame without its end",
    "eCT_Supplemental.dcm": "a supplemental palette: DCMTK shows it in grey",
    "gdcm-US-ALOKA-16.dcm": "a segmented palette",
    "gdcm-US-ALOKA-16_big.dcm": "a segmented palette",
    "liver.dcm": "one bit a pixel: DCMTK shows its white as grey",
    "liver_1frame.dcm": "one bit a pixel: DCMTK shows its white as grey",
    "liver_expb.dcm": "one bit a pixel: DCMTK shows its white as grey",
    "liver_expb_1frame.dcm": "one bit a pixel: DCMTK shows its white as grey",
}
"""Test files of which DCMTK 3.6.7 has no picture to compare with."""


def images() -> dict[str, Path]:
    """Every test file with an image, by name."""
    import pydicom

    found = {}
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for path in (path for root in ROOTS for path in sorted(root.rglob("*")) if path.is_file()):
            try:
                tags = pydicom.dcmread(path, specific_tags=["Rows", "BitsStored"])
            except (pydicom.errors.InvalidDicomError, NotImplementedError, OSError):
                continue
            if "Rows" in tags:
                found[path.name] = path
    return found


IMAGES = images()


def render(data: bytes, rendering: Rendering) -> list[Any]:
    """Render frames of a data set, as a node does. Returns the pictures."""
    from PIL import Image

    from meshpacs.transcoding.rendering import image_formats as module

    if rendering.source in DEFLATED_SYNTAXES:
        data, rendering = (
            inflate(data, rendering.source),
            replace(rendering, source=EXPLICIT_LITTLE),
        )
    read = memory_reader(data)
    index = FrameIndex(read, len(data), rendering.source)
    if not index.is_compressed:
        rendering = replace(rendering, source=EXPLICIT_LITTLE)
    answer = module.render(b"".join(index.excerpt(read, rendering.frames)), rendering, check_size)
    pictures = []
    while answer:
        (size,) = LENGTH.unpack_from(answer)
        pictures.append(Image.open(io.BytesIO(answer[LENGTH.size :][:size])))
        answer = answer[LENGTH.size + size :]
    return pictures


def dcmtk_picture(path: Path, folder: Path) -> Any:
    """DCMTK's rendering, with the same choice of window."""
    import numpy as np
    import pydicom
    from PIL import Image

    if shutil.which("dcmj2pnm") is None:
        pytest.skip("dcmj2pnm is not installed; on Debian: apt-get install dcmtk")
    found = pydicom.dcmread(path, stop_before_pixels=True)
    if found.get("WindowCenter") not in (None, ""):
        options = ["+Wi", "1"]
    elif found.get("VOILUTSequence"):
        options = ["+Wl", "1"]
    else:
        options = ["+Wm"] if found.BitsStored > 8 else []
    if found.file_meta.TransferSyntaxUID in WAVELETS:  # DCMTK has no JPEG 2000
        path = decoded_by_gdcm(path, folder)
    elif (
        found.file_meta.TransferSyntaxUID in JPEGS
        and "LS" in found.file_meta.TransferSyntaxUID.name
    ):
        subprocess.run(["dcmdjpls", path, folder / "decoded.dcm"], capture_output=True, check=True)
        path = folder / "decoded.dcm"
    picture = folder / "dcmtk.png"
    command = ["dcmj2pnm", "+on", *options, path, picture]
    done = subprocess.run(command, capture_output=True, check=False, text=True)
    assert picture.exists(), done.stderr
    return np.asarray(Image.open(picture).convert("RGB")).astype(np.float64)


def decoded_by_gdcm(path: Path, folder: Path) -> Path:
    import gdcm

    reader, change, writer = (
        gdcm.ImageReader(),
        gdcm.ImageChangeTransferSyntax(),
        gdcm.ImageWriter(),
    )
    reader.SetFileName(str(path))
    assert reader.Read()
    change.SetTransferSyntax(gdcm.TransferSyntax(gdcm.TransferSyntax.ExplicitVRLittleEndian))
    change.SetInput(reader.GetImage())
    assert change.Change()
    writer.SetFileName(str(folder / "decoded.dcm"))
    writer.SetFile(reader.GetFile())
    writer.SetImage(change.GetOutput())
    assert writer.Write()
    return folder / "decoded.dcm"


def differences(picture: Any, other: Any) -> tuple[float, float]:
    """The root mean square of all differences, and the largest mean of a block of 16 by 16."""
    import numpy as np

    difference = picture - other
    tops, lefts = (np.arange(0, length, 16) for length in difference.shape[:2])

    def sums(values: Any) -> Any:
        return np.add.reduceat(np.add.reduceat(values, lefts, axis=1), tops, axis=0)

    blocks = sums(difference) / sums(np.ones((*difference.shape[:2], 1)))
    return float(np.sqrt((difference**2).mean())), float(np.abs(blocks).max())


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", sampled(sorted(IMAGES.keys() - NOT_SHOWN.keys() - DCMTK_CANNOT.keys()), every=6)
)
def test_a_picture_looks_as_in_dcmtk(name: str, tmp_path: Path) -> None:
    import numpy as np

    path = IMAGES[name]
    preface = read_file_meta(path.read_bytes(), whole=True)
    assert preface is not None
    pictures = render(data_set(path), Rendering(preface.transfer_syntax))
    picture = np.asarray(pictures[0].convert("RGB")).astype(np.float64)
    other = dcmtk_picture(path, tmp_path)
    if picture.shape != other.shape:  # DCMTK keeps pixels that are not square
        from PIL import Image

        size = picture.shape[1], picture.shape[0]
        resized = Image.fromarray(other.astype(np.uint8)).resize(size, Image.Resampling.BICUBIC)
        other = np.asarray(resized).astype(np.float64)
    mean, block = differences(picture, other)
    assert mean < 2
    assert block < 8


@pytest.mark.parametrize("name", sorted(DCMTK_CANNOT.keys() & IMAGES.keys()))
def test_what_dcmtk_cannot_show_looks_like_its_counterpart(name: str) -> None:
    import numpy as np

    counterparts = {"SC_rgb": "SC_rgb.dcm", "liver": "liver_1frame.dcm"}
    path = IMAGES[name]
    preface = read_file_meta(path.read_bytes(), whole=True)
    assert preface is not None
    picture = np.asarray(render(data_set(path), Rendering(preface.transfer_syntax, "image/png"))[0])
    assert np.ptp(picture) > 100
    for beginning, like in counterparts.items():
        if name.startswith(beginning) and "jpeg" not in name:
            other = render(data_set(find(like)), Rendering(EXPLICIT_LITTLE, "image/png"))[0]
            assert (picture == np.asarray(other)).all()


@pytest.mark.parametrize("name", sorted(NOT_SHOWN.keys() & IMAGES.keys()))
def test_a_damaged_image_is_refused_in_words(name: str) -> None:
    preface = read_file_meta(IMAGES[name].read_bytes(), whole=True)
    assert preface is not None
    with pytest.raises(
        Refused, match=r"cannot be rendered|lacks the|ends within|is not a number|are not"
    ):
        render(data_set(IMAGES[name]), Rendering(preface.transfer_syntax))


# ---------------------------------------------------------------- single rules


def plain(rows: list[list[int]], **facts: Any) -> bytes:
    """A data set with these stored values of 16 bits."""
    import numpy as np

    found = image([b"\0\0"], Rows=len(rows), Columns=len(rows[0]), **facts)
    kind = "<i2" if found.PixelRepresentation else "<u2"
    found.PixelData = np.array(rows, kind).tobytes()
    found["PixelData"].VR, found["PixelData"].is_undefined_length = "OW", False
    return unparsed(found)


def shown(data: bytes, **options: Any) -> list[list[Any]]:
    """The pixels of a rendering."""
    import numpy as np

    rendering = Rendering(EXPLICIT_LITTLE, "image/png", **options)
    found: list[list[Any]] = np.asarray(render(data, rendering)[0]).tolist()
    return found


def test_an_image_without_a_window_is_shown_from_its_lowest_to_its_highest_value() -> None:
    assert shown(plain([[1000, 1500, 2000]])) == [[0, 128, 255]]
    assert shown(plain([[1000, 1000, 1000]])) == [[0, 0, 0]]


def test_low_values_are_bright_in_monochrome1() -> None:
    data = plain([[0, 100]], PhotometricInterpretation="MONOCHROME1")
    assert shown(data) == [[255, 0]]
    inverse = plain([[0, 100]], PresentationLUTShape="INVERSE")
    assert shown(inverse) == [[255, 0]]


def test_the_window_applies_to_rescaled_values() -> None:
    data = plain(
        [[0, 974, 1024, 1074, 4000]],
        RescaleSlope=1, RescaleIntercept=-1024, WindowCenter=[0, 500], WindowWidth=[101, 10],
    )  # fmt: skip
    assert shown(data) == [[0, 1, 129, 255, 255]]


@pytest.mark.parametrize(
    ("window", "greys"),
    [  # by the formulas of PS3.3 C.11.2.1.2 and C.11.2.1.3
        (Window(100, 100), [0, 0, 129, 255, 255]),
        (Window(100, 100, "LINEAR_EXACT"), [0, 0, 128, 255, 255]),
        (Window(100, 100, "SIGMOID"), [5, 30, 128, 225, 250]),
        (Window(100, 1), [0, 0, 255, 255, 255]),
    ],
)
def test_a_requested_window_replaces_that_of_the_image(window: Window, greys: list[int]) -> None:
    data = plain([[0, 50, 100, 150, 200]], WindowCenter=7, WindowWidth=3)
    assert shown(data, window=window) == [greys]


def test_padding_is_black_and_does_not_count_for_the_window() -> None:
    facts = {"PixelRepresentation": 1, "PixelPaddingValue": -2000}
    assert shown(plain([[-2000, 0, 10]], **facts)) == [[0, 0, 255]]
    inverse = plain([[-2000, 0, 10]], PhotometricInterpretation="MONOCHROME1", **facts)
    assert shown(inverse) == [[0, 255, 0]]


def test_bits_around_the_value_are_ignored() -> None:
    facts = {"BitsStored": 12, "HighBit": 11, "WindowCenter": 0, "WindowWidth": 3}
    signed = plain([[0x0FFF, -0x1000, 0x7001]], PixelRepresentation=1, **facts)
    assert shown(signed) == [[64, 191, 255]]
    high = plain([[0x00F0, 0x001F]], BitsStored=12, HighBit=15, WindowCenter=8, WindowWidth=16)
    assert shown(high) == [[255, 17]]


@pytest.mark.parametrize(("columns", "line"), [(8, 1), (1032, 2)])
def test_a_region_of_interest_is_drawn_as_its_outline(columns: int, line: int) -> None:
    import numpy as np
    import pydicom

    data = plain([[0] * columns] * 8, WindowCenter=128, WindowWidth=256)
    found = pydicom.filereader.read_dataset(io.BytesIO(data), False, True)
    for element, vr, value in (
        (0x10, "US", 6),
        (0x11, "US", 8),
        (0x50, "SS", [2, 1]),
        (0x3000, "OW", b"\x7e" * 6),
    ):
        found.add_new((0x6000, element), vr, value)
    expected = np.zeros((8, columns), int)
    expected[1:7, 1:7] = 255
    found.add_new((0x6000, 0x40), "CS", "G")
    assert shown(unparsed(found)) == expected.tolist()
    found.add_new((0x6000, 0x40), "CS", "R")
    expected[1 + line : 7 - line, 1 + line : 7 - line] = 0
    assert shown(unparsed(found)) == expected.tolist()


def test_an_overlay_in_the_bits_above_the_value_is_white() -> None:
    import pydicom

    data = plain([[0x1000, 5], [0, 10]], BitsStored=12, HighBit=11)
    found = pydicom.filereader.read_dataset(io.BytesIO(data), False, True)
    for element, vr, value in (
        (0x10, "US", 2),
        (0x11, "US", 2),
        (0x100, "US", 16),
        (0x102, "US", 12),
    ):
        found.add_new((0x6000, element), vr, value)
    assert shown(unparsed(found)) == [[255, 128], [0, 255]]
    assert shown(unparsed(found), overlays=False) == [[0, 128], [0, 255]]


def test_a_palette_with_8_bits_has_colours_for_values_of_16() -> None:
    import pydicom

    data = plain([[0, 10, 300, 309, 900]], PhotometricInterpretation="PALETTE COLOR")
    found = pydicom.filereader.read_dataset(io.BytesIO(data), False, True)
    entries = bytes(range(200)) + bytes(range(55, 155)), bytes(300), bytes([7]) * 300
    for colour, table in enumerate(entries, 1):
        found.add_new(0x00281100 + colour, "US", [300, 10, 8])
        found.add_new(0x00281200 + colour, "OW", table)
    assert [pixel[0] for pixel in shown(unparsed(found))[0]] == [0, 0, 145, 154, 154]
    assert shown(unparsed(found))[0][0] == [0, 0, 7]


def test_pixels_that_are_not_square_are_stretched() -> None:
    data = plain([[0] * 4] * 4, PixelSpacing=[2, 1])
    assert render(data, Rendering(EXPLICIT_LITTLE))[0].size == (4, 8)
    data = plain([[0] * 4] * 4, PixelAspectRatio=[1, 2])
    assert render(data, Rendering(EXPLICIT_LITTLE))[0].size == (8, 4)


def test_a_picture_fits_into_the_viewport_and_keeps_its_shape() -> None:
    data = plain([[0] * 40] * 20)
    assert render(data, Rendering(EXPLICIT_LITTLE, viewport=(100, 100)))[0].size == (100, 50)
    assert render(data, Rendering(EXPLICIT_LITTLE, viewport=(100, 10)))[0].size == (20, 10)
    with pytest.raises(Refused, match="smaller viewport"):
        render(data, Rendering(EXPLICIT_LITTLE, viewport=(100_000, 100_000)))


def test_a_region_is_cut_out_and_mirrored() -> None:
    data = plain([[0, 1, 2], [3, 4, 5]], WindowCenter=3, WindowWidth=6)
    whole = shown(data)
    assert shown(data, region=Region(1, 0, 2, 1)) == [whole[0][1:]]
    assert shown(data, region=Region(1, 0, mirrored=True)) == [[row[2], row[1]] for row in whole]
    with pytest.raises(Refused, match="outside"):
        shown(data, region=Region(7, 0))


def test_each_frame_has_its_own_window_and_rescaling() -> None:
    import pydicom

    def groups(center: int, slope: int) -> pydicom.Dataset:
        window, rescaling, group = pydicom.Dataset(), pydicom.Dataset(), pydicom.Dataset()
        window.WindowCenter, window.WindowWidth = center, 3
        rescaling.RescaleSlope, rescaling.RescaleIntercept = slope, 0
        group.FrameVOILUTSequence = pydicom.Sequence([window])
        group.PixelValueTransformationSequence = pydicom.Sequence([rescaling])
        return group

    found = pydicom.filereader.read_dataset(io.BytesIO(plain([[1, 2], [1, 2]])), False, True)
    found.Rows, found.NumberOfFrames = 1, 2
    found.PerFrameFunctionalGroupsSequence = pydicom.Sequence([groups(2, 1), groups(2, 2)])
    pictures = render(unparsed(found), Rendering(EXPLICIT_LITTLE, "image/png", frames=(1, 2)))
    assert [[*each.tobytes()] for each in pictures] == [[64, 191], [191, 255]]


def test_a_gif_has_all_frames() -> None:
    path = find("emri_small.dcm")
    (animation,) = render(
        data_set(path), Rendering(EXPLICIT_LITTLE, "image/gif", frames=tuple(range(1, 11)))
    )
    assert animation.n_frames == 10


def test_a_later_frame_is_the_same_alone_and_among_others() -> None:
    for name in ("emri_small.dcm", "emri_small_RLE.dcm", "rtdose_expb.dcm", "liver.dcm"):
        preface = read_file_meta(find(name).read_bytes(), whole=True)
        assert preface is not None
        several = Rendering(preface.transfer_syntax, "image/png", frames=(1, 3))
        pictures = render(data_set(find(name)), several)
        alone = render(data_set(find(name)), replace(several, frames=(3,)))
        assert pictures[1].tobytes() == alone[0].tobytes() != pictures[0].tobytes()


def test_tables_map_stored_values_to_measured_ones_and_those_to_greys() -> None:
    import pydicom

    def table(first: int, bits: int, entries: list[int]) -> pydicom.Dataset:
        item = pydicom.Dataset()
        item.add_new(0x00283002, "SS", [len(entries), first, bits])
        item.add_new(0x00283006, "US", entries)
        return item

    data = plain([[-9, -2, -1, 0, 9]], PixelRepresentation=1)
    found = pydicom.filereader.read_dataset(io.BytesIO(data), False, True)
    found.ModalityLUTSequence = pydicom.Sequence([table(-2, 16, [100, 300, 200])])
    assert shown(unparsed(found)) == [[0, 0, 255, 128, 128]]
    found.VOILUTSequence = pydicom.Sequence([table(150, 8, [0] * 50 + [51] * 100 + [255])])
    assert shown(unparsed(found)) == [[0, 0, 255, 51, 51]]


def test_a_table_of_8_bits_gives_its_greys_unchanged() -> None:
    import pydicom

    table = pydicom.Dataset()
    table.add_new(0x00283002, "US", [256, 0, 8])
    table.add_new(0x00283006, "US", list(range(256)))
    found = pydicom.filereader.read_dataset(io.BytesIO(plain([[0, 1, 200, 255]])), False, True)
    found.VOILUTSequence = pydicom.Sequence([table])
    assert shown(unparsed(found)) == [[0, 1, 200, 255]]
