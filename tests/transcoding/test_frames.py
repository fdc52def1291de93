"""Single frames of real files are those that pydicom finds, whatever says where they begin."""

import io
import random
import struct
from itertools import count

import numpy as np
import pytest
from pydicom import dcmread
from pydicom.data import get_testdata_file
from pydicom.encaps import encapsulate, encapsulate_extended, generate_frames
from pydicom.pixels.utils import pack_bits, unpack_bits

from meshpacs.common.errors import Refused
from meshpacs.dataset.byte_stream import memory_reader
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dataset.uids import EXPLICIT_BIG, EXPLICIT_LITTLE, RLE, SYNTAX_KEYWORDS
from meshpacs.transcoding.frames import FrameIndex
from tests.dataset.small_files import element, item

JPEG = SYNTAX_KEYWORDS["JPEGBaseline8Bit"]


class Frames:
    """The frames of a data set in memory. Counts the bytes that are read."""

    def __init__(self, data, syntax):
        self.bytes = 0
        whole = memory_reader(data)

        def read(offset, size):
            found = whole(offset, size)
            self.bytes += len(found)
            return found

        self.read = read
        self.index = FrameIndex(read, len(data), syntax)

    def __getitem__(self, number):
        frame = self.index.frame(self.read, number)
        found = frame.convert(b"".join(self.read(*piece) for piece in frame.pieces))
        assert len(found) == frame.size
        return found


def data_set(name):
    """The data set of a test file, and the file as pydicom reads it."""
    path = get_testdata_file(name)
    file = dcmread(path)
    with open(path, "rb") as stream:  # noqa: PTH123
        dcmread(stream, stop_before_pixels=True, specific_tags=[])
        stream.seek(132)
        data = stream.read()
    head = 12 + struct.unpack_from("<L", data, 8)[0]
    return data[head:], file


@pytest.mark.parametrize(
    "name",
    ["SC_rgb_rle_2frame.dcm", "SC_rgb_jpeg_dcmtk.dcm", "color3d_jpeg_baseline.dcm",
     "emri_small_RLE.dcm", "emri_small_jpeg_ls_lossless.dcm", "examples_ybr_color.dcm",
     "JPEG2000.dcm"],
)  # fmt: skip
def test_compressed_frames_are_found_as_pydicom_finds_them(name):
    data, file = data_set(name)
    frames = Frames(data, file.file_meta.TransferSyntaxUID)
    number_of_frames = int(file.get("NumberOfFrames") or 1)
    wanted = list(generate_frames(file.PixelData, number_of_frames=number_of_frames))
    assert frames.index.count == len(wanted)
    assert [frames[number] for number in range(1, len(wanted) + 1)] == wanted


@pytest.mark.parametrize(
    "name", ["emri_small.dcm", "emri_small_big_endian.dcm", "SC_rgb_2frame.dcm"]
)
def test_native_frames_come_in_little_endian(name):
    data, file = data_set(name)
    frames = Frames(data, file.file_meta.TransferSyntaxUID)
    pixels = file.pixel_array
    for number, frame in enumerate(pixels, 1):
        assert frames[number] == frame.astype(frame.dtype.newbyteorder("<")).tobytes()


def test_frames_of_single_bits_begin_at_any_bit():
    bits = random.Random(7).choices((0, 1), k=5 * 9)
    assert len({tuple(bits[n : n + 9]) for n in range(0, 45, 9)}) == 5, "the frames differ"
    value = pack_bits(np.array(bits, np.uint8))
    frames = Frames(header(5, 1, rows=3, columns=3) + pixels(value, len(value)), EXPLICIT_LITTLE)
    found = [unpack_bits(frames[number], as_array=False) for number in range(1, 6)]
    assert [list(frame[:9]) for frame in found] == [bits[n : n + 9] for n in range(0, 45, 9)]
    assert all(not any(frame[9:]) for frame in found)


def header(count, bits=8, **changed):
    values = {"samples": 1, "rows": 2, "columns": 2} | changed
    return b"".join(
        (
            element(0x00280002, "US", struct.pack("<H", values["samples"])),
            element(0x00280008, "IS", str(count).encode()),
            element(0x00280010, "US", struct.pack("<H", values["rows"])),
            element(0x00280011, "US", struct.pack("<H", values["columns"])),
            element(0x00280100, "US", struct.pack("<H", bits)),
        )
    )


def pixels(value, length=0xFFFFFFFF):
    return struct.pack("<HH2sHL", 0x7FE0, 0x0010, b"OB", 0, length) + value


END = struct.pack("<HHL", 0xFFFE, 0xE0DD, 0)
JPEGS = [b"\xff\xd8" + bytes([n]) * 1_000 for n in range(40)]


@pytest.mark.parametrize("fragments", [1, 3])
@pytest.mark.parametrize("has_table", [True, False])
def test_a_frame_is_found_with_and_without_a_table(fragments, has_table):
    value = encapsulate(JPEGS, fragments_per_frame=fragments, has_bot=has_table)
    frames = Frames(header(len(JPEGS)) + pixels(value + END), JPEG)
    frames.bytes = 0
    assert frames[40] == JPEGS[39]
    assert frames.bytes < 2_000, "The other frames are not read."
    assert [frames[n] for n in range(1, 41)] == JPEGS


def test_an_extended_table_is_used():
    value, offsets, lengths = encapsulate_extended(JPEGS)
    tables = b"".join(
        struct.pack("<HH2sHL", 0x7FE0, number, b"OV", 0, len(table)) + table
        for number, table in ((1, offsets), (2, lengths))
    )
    frames = Frames(header(len(JPEGS)) + tables + pixels(value + END), RLE)
    assert [frames[n] for n in range(1, 41)] == JPEGS


def test_a_wrong_table_is_not_used():
    value = bytearray(encapsulate(JPEGS, has_bot=True))
    struct.pack_into("<L", value, 8 + 4 * 39, 77)
    frames = Frames(header(len(JPEGS)) + pixels(value + END), JPEG)
    assert frames[40] == JPEGS[39]


@pytest.mark.parametrize(
    "data",
    [
        header(1),
        header(3) + pixels(b"12345678", 8),
        header(2) + pixels(encapsulate(JPEGS[:3], has_bot=False) + END),
        header(2) + pixels(encapsulate(JPEGS[:2], has_bot=False)[:-9]),
        header("x") + pixels(b"1234", 4),
    ],
    ids=count(),
)
def test_pixels_without_certain_frames_are_refused(data):
    with pytest.raises(Refused):
        _ = Frames(data, JPEG)[3 if b"12345678" in data else 1]


def test_big_endian_words_are_swapped():
    data = b"".join(
        (
            struct.pack(">HH2sHH", 0x0028, 0x0010, b"US", 2, 1),
            struct.pack(">HH2sHH", 0x0028, 0x0011, b"US", 2, 2),
            struct.pack(">HH2sHH", 0x0028, 0x0100, b"US", 2, 16),
            struct.pack(">HH2sHLHH", 0x7FE0, 0x0010, b"OW", 0, 4, 1, 2),
        )
    )
    assert Frames(data, EXPLICIT_BIG)[1] == struct.pack("<HH", 1, 2)


def test_of_a_large_header_only_what_shows_the_pixels_is_read():
    private = element(0x00291001, "OB", bytes(9_000_000))
    groups = element(0x52009229, "SQ", item(element(0x00281050, "DS", b"40")))
    small, large = (
        Frames(header(1) + between + groups + pixels(b"1234", 4), EXPLICIT_LITTLE)
        for between in (b"", private)
    )
    assert large.index.excerpt(large.read, [1]) == small.index.excerpt(small.read, [1])
    assert large.bytes < 1_000_000


def test_big_endian_pixels_of_32_bits_are_words_of_16_with_the_low_one_first():
    """As PS3.5 8.1.1 and 8.2, DCMTK and GDCM have it; pydicom reverses all four bytes."""
    original = dcmread(get_testdata_file("rtdose_1frame.dcm"))
    data = dcmread(get_testdata_file("rtdose_expb_1frame.dcm"))
    data.PixelData = np.frombuffer(original.PixelData, "<u2").astype(">u2").tobytes()
    data.save_as(out := io.BytesIO())
    offset = read_file_meta(out.getvalue(), whole=True).offset
    assert Frames(out.getvalue()[offset:], EXPLICIT_BIG)[1] == original.PixelData
