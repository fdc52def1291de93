"""Conversion between uncompressed transfer syntaxes keeps every value."""

import io
import shutil
import struct
import subprocess
import zlib
from pathlib import Path

import pydicom
import pytest
from pydicom.dataset import Dataset
from pydicom.filebase import DicomBytesIO
from pydicom.filereader import read_dataset
from pydicom.filewriter import write_file_meta_info

from meshpacs.common.errors import Reason, Refused
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dataset.uids import (
    DEFLATED,
    EXPLICIT_BIG,
    EXPLICIT_LITTLE,
    IMPLICIT_LITTLE,
    UNCOMPRESSED_SYNTAXES,
)
from meshpacs.transcoding import transfer_syntax as conversion
from meshpacs.transcoding.transfer_syntax import convert
from tests.transcoding.compressed_files import unparsed

FILES = Path(pydicom.__file__).parent / "data" / "test_files"


def stored(name: str) -> tuple[bytes, str]:
    """A file's data set, and its transfer syntax."""
    data = (FILES / name).read_bytes()
    preface = read_file_meta(data, whole=True)
    assert preface is not None
    return data[preface.offset :], preface.transfer_syntax


def read(data: bytes, syntax: str) -> Dataset:
    return read_dataset(
        io.BytesIO(data), is_implicit_VR=syntax == IMPLICIT_LITTLE, is_little_endian=True
    )


@pytest.mark.parametrize("target", [EXPLICIT_LITTLE, IMPLICIT_LITTLE])
@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("CT_small.dcm", EXPLICIT_LITTLE),
        ("rtplan.dcm", IMPLICIT_LITTLE),
        ("MR_small_implicit.dcm", IMPLICIT_LITTLE),
        ("image_dfl.dcm", DEFLATED),
    ],
)
def test_conversion_keeps_every_value(name: str, source: str, target: str) -> None:
    data, syntax = stored(name)
    assert syntax == source
    before = pydicom.dcmread(FILES / name)
    after = read(convert(data, source, target), target)
    assert [e.tag for e in after] == [e.tag for e in before]
    for element in before:
        if target == EXPLICIT_LITTLE or element.VR != "UN":
            assert after[element.tag].value == element.value, element.keyword


@pytest.mark.parametrize("name", ["MR_small_bigendian.dcm", "ExplVR_BigEnd.dcm"])
def test_pixels_that_consist_of_words_are_swapped(name: str) -> None:
    data, syntax = stored(name)
    assert syntax == EXPLICIT_BIG
    after = read(convert(data, syntax, EXPLICIT_LITTLE), EXPLICIT_LITTLE)
    before = pydicom.dcmread(FILES / name)
    assert after.Rows == before.Rows
    wide = before["PixelData"].VR == "OW"
    pixels = before.PixelData
    swapped = b"".join(pixels[n : n + 2][::-1] for n in range(0, len(pixels), 2))
    assert after.PixelData == (swapped if wide else pixels)


def test_a_big_endian_image_equals_the_same_image_in_little_endian() -> None:
    big, syntax = stored("MR_small_bigendian.dcm")
    after = read(convert(big, syntax, EXPLICIT_LITTLE), EXPLICIT_LITTLE)
    assert after.PixelData == pydicom.dcmread(FILES / "MR_small.dcm").PixelData


@pytest.mark.parametrize(
    ("data", "source", "target", "reason"),
    [
        (b"", "1.2.840.10008.1.2.4.50", EXPLICIT_LITTLE, Reason.MALFORMED),
        (b"", EXPLICIT_LITTLE, "1.2.840.10008.1.2.5", Reason.MALFORMED),
        (b"\xff\xff\xff", DEFLATED, EXPLICIT_LITTLE, Reason.MALFORMED),
    ],
)
def test_damaged_data_and_unsupported_transfer_syntaxes_are_refused(
    data: bytes, source: str, target: str, reason: Reason
) -> None:
    with pytest.raises(Refused) as caught:
        convert(data, source, target)
    assert caught.value.reason is reason


@pytest.mark.filterwarnings("ignore")  # pydicom warns; the refusal must not depend on that
def test_a_data_set_that_ends_within_an_element_is_refused() -> None:
    image = Dataset()
    image.Rows, image.PatientComments = 2, "x" * 100
    image.add_new(0x0040A730, "SQ", [Dataset()])
    image.add_new(0x7FE00010, "OW", bytes(100))
    fragment = b"\xfe\xff\0\xe0\x64\0\0\0" + b"x" * 100
    undefined = b"\x09\0\x01\x10OB\0\0\xff\xff\xff\xff" + fragment  # no delimiter
    for cut in (unparsed(image)[:-1], unparsed(image)[:-100], unparsed(image)[:50], undefined):
        with pytest.raises(Refused, match="ends within an element") as caught:
            convert(cut, EXPLICIT_LITTLE, IMPLICIT_LITTLE)
        assert caught.value.reason is Reason.TRUNCATED
    deflated = convert(unparsed(image), EXPLICIT_LITTLE, DEFLATED)
    with pytest.raises(Refused, match="deflated data set is cut short"):
        convert(deflated[:-4], DEFLATED, IMPLICIT_LITTLE)


def test_a_decompression_bomb_is_inflated_only_up_to_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(conversion, "MAX_CONVERTED_BYTES", 1000)
    compressor = zlib.compressobj(wbits=-zlib.MAX_WBITS)
    bomb = compressor.compress(bytes(10_000_000)) + compressor.flush()
    with pytest.raises(Refused) as caught:
        convert(bomb, DEFLATED, EXPLICIT_LITTLE)
    assert caught.value.reason is Reason.TOO_LARGE


# ---------------------------------------------------------------- big endian and deflated

VALUES = {
    "AT": ("0028,000A", [0x00100010, 0x7FE00010], "<HHHH", (0x10, 0x10, 0x7FE0, 0x10)),
    "FD": ("0018,9073", [1.5, -2.25], "<dd", (1.5, -2.25)),
    "FL": ("0018,1271", [1.5, -2.25], "<ff", (1.5, -2.25)),
    "OB": ("0042,0011", b"\1\2\3\4", "<4s", (b"\1\2\3\4",)),
    "OD": ("7FE0,0009", b"\1\2\3\4\5\6\7\10", "<Q", (0x0807060504030201,)),
    "OF": ("0064,0009", b"\1\2\3\4\5\6\7\10", "<II", (0x04030201, 0x08070605)),
    "OL": ("0066,0129", b"\1\2\3\4", "<I", (0x04030201,)),
    "OV": ("7FE0,0001", b"\1\2\3\4\5\6\7\10", "<Q", (0x0807060504030201,)),
    "OW": ("7FE0,0010", b"\1\2\3\4", "<HH", (0x0201, 0x0403)),
    "SL": ("0018,6020", [-2], "<i", (-2,)),
    "SS": ("0028,9503", [-2, 3], "<hh", (-2, 3)),
    "SV": ("0072,0082", [-2, 3], "<qq", (-2, 3)),
    "UL": ("0018,6044", [7, 8], "<II", (7, 8)),
    "UN": ("0009,1001", b"\1\2\3\4", "<4s", (b"\1\2\3\4",)),  # nobody knows what it is
    "US": ("0028,0010", [513], "<H", (513,)),
    "UV": ("0072,0083", [7, 8], "<QQ", (7, 8)),
    "LO": ("0008,0070", "Maker", "<6s", (b"Maker ",)),
}
"""One element of each VR whose bytes depend on the byte order, and of some whose do not."""


@pytest.mark.parametrize("vr", VALUES)
@pytest.mark.parametrize("nested", [False, True])
def test_every_vr_is_swapped_for_the_other_byte_order(vr: str, nested: bool) -> None:
    where, value, layout, parts = VALUES[vr]
    tag = int(where.replace(",", ""), 16)
    found = item = Dataset()
    if nested:
        item = Dataset()
        found.add_new(0x0040A730, "SQ", [item])
    item.add_new(tag, vr, value)
    little = unparsed(found)
    big = convert(little, EXPLICIT_LITTLE, EXPLICIT_BIG)
    assert struct.pack(layout, *parts) in little
    expected = struct.pack(layout.replace("<", ">"), *parts)
    assert big.endswith(expected)
    assert tag.to_bytes(4, "big") in big
    assert convert(big, EXPLICIT_BIG, EXPLICIT_LITTLE) == little


def test_the_vr_that_implicit_vr_leaves_open_is_resolved_before_swapping() -> None:
    """Implicit VR leaves open whether a table is US or OW, a value US or SS."""
    found = Dataset()
    found.BitsAllocated, found.PixelRepresentation = 16, 1
    found.add_new(0x00280106, "SS", -2)  # Smallest Image Pixel Value: US or SS
    lut = Dataset()
    lut.add_new(0x00283002, "SS", [4, -2, 16])
    lut.add_new(0x00283006, "OW", b"\1\2\3\4\5\6\7\10")  # LUT Data: US or OW
    found.add_new(0x00283000, "SQ", [lut])
    found.add_new(0x7FE00010, "OW", b"\1\2\3\4")
    little = unparsed(found)
    implicit = convert(little, EXPLICIT_LITTLE, IMPLICIT_LITTLE)
    big = convert(implicit, IMPLICIT_LITTLE, EXPLICIT_BIG)
    assert b"SS\0\2\xff\xfe" in big
    assert b"\2\1\4\3\6\5\10\7" in big
    assert big.endswith(b"\2\1\4\3")


def test_8_bit_pixels_in_words_are_swapped() -> None:
    """8-bit pixels as OW: the first is in a word's low byte (PS3.5 8.1.1, A.3)."""
    found = Dataset()
    found.BitsAllocated = 8
    for vr, big in (("OW", b"\2\1\4\3"), ("OB", b"\1\2\3\4")):
        found.add_new(0x7FE00010, vr, b"\1\2\3\4")
        assert convert(unparsed(found), EXPLICIT_LITTLE, EXPLICIT_BIG).endswith(big)


def uncompressed_files() -> list[str]:
    """Names of pydicom's test files without compressed pixels."""
    names = []
    for path in sorted(FILES.glob("*.dcm")):
        try:
            _, syntax = stored(path.name)
        except (Refused, AssertionError):
            continue
        if syntax in UNCOMPRESSED_SYNTAXES:
            names.append(path.name)
    return names


@pytest.mark.filterwarnings("ignore")  # what pydicom says of odd files
def test_conversion_to_another_transfer_syntax_and_back_changes_nothing() -> None:
    tried = 0
    for name in uncompressed_files():
        data, syntax = stored(name)
        try:
            explicit = convert(data, syntax, EXPLICIT_LITTLE)
        except Refused:
            continue
        for other in (EXPLICIT_BIG, DEFLATED):
            converted = convert(explicit, EXPLICIT_LITTLE, other)
            assert convert(converted, other, EXPLICIT_LITTLE) == explicit, (name, other)
        tried += 1
    assert tried >= 35


@pytest.mark.filterwarnings("ignore")
def test_dcmtk_reads_the_same_values_in_a_converted_file(tmp_path: Path) -> None:
    dcmconv = shutil.which("dcmconv")
    if dcmconv is None:
        pytest.skip("dcmconv is not installed; on Debian: apt-get install dcmtk")
    for name in ("CT_small.dcm", "rtplan.dcm", "examples_palette.dcm", "rtdose.dcm"):
        data, syntax = stored(name)
        meta = pydicom.dcmread(FILES / name).file_meta
        meta.TransferSyntaxUID = pydicom.uid.ExplicitVRBigEndian
        head = DicomBytesIO()
        head.is_little_endian, head.is_implicit_VR = True, False
        write_file_meta_info(head, meta)
        big = convert(data, syntax, EXPLICIT_BIG)
        (tmp_path / "big.dcm").write_bytes(bytes(128) + b"DICM" + head.getvalue() + big)
        words = [dcmconv, "+te", str(tmp_path / "big.dcm"), str(tmp_path / "back.dcm")]
        subprocess.run(words, check=True, capture_output=True)
        before, after = pydicom.dcmread(FILES / name), pydicom.dcmread(tmp_path / "back.dcm")
        for element in before:
            if element.VR != "UN" and element.tag.element:
                assert after[element.tag].value == element.value, (name, element.tag)
