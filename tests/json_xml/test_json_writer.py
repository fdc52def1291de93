"""Data sets in the DICOM JSON model."""

import json
import random
import struct
import tracemalloc

import msgspec
import pytest
from pydicom import Dataset, dcmread
from pydicom.data import get_testdata_file
from pydicom.filebase import DicomBytesIO
from pydicom.filewriter import write_dataset

from meshpacs.common.errors import Refused
from meshpacs.dataset.byte_stream import memory_reader
from meshpacs.dataset.encoding import UNDEFINED, write_element
from meshpacs.dataset.uids import EXPLICIT_BIG, EXPLICIT_LITTLE, IMPLICIT_LITTLE
from meshpacs.json_xml import json_writer
from meshpacs.json_xml.json_writer import BULK_BYTES, RepeatedElements, find_bulk_value, write_json
from meshpacs.transcoding.transfer_syntax import deflate
from tests.dataset.small_files import DEFLATED, SEQUENCE_END, element, item

BULK = "http://pacs/bulkdata/"


def encoded(data: Dataset, syntax: str) -> bytes:
    out = DicomBytesIO()
    out.is_implicit_VR, out.is_little_endian = syntax == IMPLICIT_LITTLE, syntax != EXPLICIT_BIG
    write_dataset(out, data)
    return out.getvalue()


def written(data: bytes, syntax: str = EXPLICIT_LITTLE, repeated=None) -> dict:
    document = write_json(memory_reader(data), len(data), syntax, "latin_1", BULK, repeated)
    return json.loads(msgspec.json.encode(document))


def value_at(data: bytes, attribute: dict) -> bytes:
    name = attribute["BulkDataURI"].removeprefix(BULK)
    found = find_bulk_value(memory_reader(data), len(data), EXPLICIT_LITTLE, name)
    return data[found.start :][: found.length]


def sample() -> Dataset:
    inner = Dataset()
    inner.PatientName = "Müller^Jörg"
    inner.add_new(0x00090010, "LO", "ACME 1.1")
    data = Dataset()
    data.SpecificCharacterSet = "ISO_IR 100"
    data.ImageType = ["ORIGINAL", "", "AXIAL"]
    data.ReferencedStudySequence = [inner, Dataset()]
    data.PatientName = "Müller^Jörg"
    data.PatientID = ""
    data.SliceThickness = "1.50"
    data.FrameIncrementPointer = 0x00181063
    data.PixelRepresentation = 1
    data.SmallestImagePixelValue = -7
    data["SmallestImagePixelValue"].VR = "SS"
    data.RedPaletteColorLookupTableData = b"\1\0\2\0"
    data.PixelData = b"\1\0\2\0" * 2000
    data["PixelData"].VR = "OW"
    return data


@pytest.mark.parametrize("syntax", [EXPLICIT_LITTLE, IMPLICIT_LITTLE])
def test_all_encodings_give_the_same_document(syntax):
    found = written(encoded(sample(), syntax), syntax)
    assert found == written(deflate(encoded(sample(), EXPLICIT_LITTLE)), DEFLATED)
    name = {"vr": "PN", "Value": [{"Alphabetic": "Müller^Jörg"}]}
    assert found["00100010"] == name
    first, second = found["00081110"]["Value"]
    assert first["00100010"] == name
    assert second == {}
    assert found["00080008"]["Value"] == ["ORIGINAL", None, "AXIAL"]
    assert found["00100020"] == {"vr": "LO"}
    assert found["00180050"] == {"vr": "DS", "Value": [1.5]}
    assert found["00280009"] == {"vr": "AT", "Value": ["00181063"]}
    assert found["00280106"] == {"vr": "SS", "Value": [-7]}
    assert found["00281201"] == {"vr": "OW", "InlineBinary": "AQACAA=="}
    assert found["7FE00010"] == {"vr": "OW", "BulkDataURI": f"{BULK}7FE00010"}


def test_big_endian_values_become_little_endian():
    data = Dataset()
    data.Rows = 512
    data.add_new(0x00281201, "OW", b"\0\1\0\2")
    found = written(encoded(data, EXPLICIT_BIG), EXPLICIT_BIG)
    assert found["00280010"]["Value"] == [512]
    assert found["00281201"]["InlineBinary"] == "AQACAA=="


def test_large_binary_values_are_skipped_and_get_an_address():
    data = Dataset()
    data.add_new(0x00420011, "OB", bytes(BULK_BYTES + 2))
    data.MIMETypeOfEncapsulatedDocument = "application/pdf"
    found = written(encoded(data, EXPLICIT_LITTLE))
    assert found["00420011"] == {"vr": "OB", "BulkDataURI": f"{BULK}00420011"}
    assert found["00420012"]["Value"] == ["application/pdf"]


def test_an_invalid_number_does_not_make_the_document_unusable():
    infinite = write_element(0x00189073, "FD", struct.pack("<d", float("inf")), explicit=True)
    found = written(infinite + write_element(0x00200011, "IS", b"1A", explicit=True))
    assert found["00200011"] == {"vr": "IS", "Value": [None]}
    assert found["00189073"]["Value"] == ["Infinity"]
    read = Dataset.from_json(found)
    assert (read.SeriesNumber, read.AcquisitionDuration) == (None, float("inf"))


def test_the_place_of_bulk_data_is_known():
    data = encoded(sample(), EXPLICIT_LITTLE)
    assert value_at(data, written(data)["7FE00010"]) == sample().PixelData
    assert find_bulk_value(memory_reader(data), len(data), EXPLICIT_LITTLE, "00100010") is None


def test_known_elements_have_their_vr_though_the_file_says_un():
    data = Dataset()
    data.add_new(0x00100020, "UN", b"4711")
    assert written(encoded(data, EXPLICIT_LITTLE))["00100020"] == {"vr": "LO", "Value": ["4711"]}


@pytest.mark.parametrize("name", ["CT_small.dcm", "JPEG2000.dcm", "rtplan.dcm", "test-SR.dcm"])
def test_a_real_file_has_the_same_values_as_in_pydicom(name):
    file = dcmread(get_testdata_file(name))
    found = written(
        encoded(file, file.file_meta.TransferSyntaxUID), file.file_meta.TransferSyntaxUID
    )
    found.pop("7FE00010", None)
    assert {int(tag, 16) for tag in found} == {*file.keys()} - {0x7FE00010, 0xFFFCFFFC}
    read = Dataset.from_json(found, lambda *_: b"")
    for each in file:
        if each.VR in {"PN", "LO", "UI", "IS", "US", "DA", "TM", "CS", "SH"}:
            assert str(read[each.tag].value).strip() == str(each.value).strip()


def test_what_repeats_in_a_series_is_written_as_if_it_did_not():
    draw = random.Random(5)
    for syntax in (EXPLICIT_LITTLE, IMPLICIT_LITTLE):
        repeated = RepeatedElements()
        for number in range(60):
            data = sample()
            data.InstanceNumber = number
            data.PixelRepresentation = draw.randrange(2)
            data["SmallestImagePixelValue"].VR = "SS" if data.PixelRepresentation else "US"
            data.SmallestImagePixelValue = draw.choice([7, 8])
            data.add_new(0x00090010, "LO", draw.choice(["ACME 1.1", "SIEMENS MED NM"]))
            data.add_new(0x00091001, "UN", b"1 ")
            for keyword in ("SliceThickness", "PatientID", "ImageType"):
                if draw.random() < 0.2:
                    del data[keyword]
            raw = encoded(data, syntax)
            raw = draw.choice([raw, raw, raw.replace(b"ISO_IR 100", b"ISO_IR 144"), raw[18:]])
            assert written(raw, syntax, repeated) == written(raw, syntax)


def test_a_number_that_is_too_long_is_left_out():
    """Python refuses to read it, and the node would end while it prepares metadata."""
    data = b"".join(
        write_element(tag, vr, value, explicit=True)
        for tag, vr, value in ((0x00200011, "IS", b"9" * 5000), (0x00200013, "IS", b"7 "))
    )
    document = written(data)
    assert (document["00200011"]["Value"], document["00200013"]["Value"]) == ([None], [7])


def texts_of(count: int, size: int) -> bytes:
    return b"".join(element(0x411000 + n, "LT", b"x" * size) for n in range(count))


LAST = element(0x510010, "LO", b"last")


@pytest.fixture
def low_limits(monkeypatch):
    monkeypatch.setattr(json_writer, "MAX_METADATA_BYTES", 100_000)
    monkeypatch.setattr(json_writer, "MAX_METADATA_VALUES", 1000)


@pytest.mark.parametrize(
    ("vr", "value"),
    [
        ("UT", b"x" * 200_000),
        ("DS", b"1\\" * 1000),
        ("SQ", item() * 200),
        ("SQ", item(element(0x411000, "SQ", item(texts_of(200, 0))))),
        ("SQ", item(b"no element")),
    ],
    ids=["text", "values", "items", "nested elements", "malformed"],
)
def test_what_metadata_cannot_contain_gets_an_address(vr, value, low_limits):
    data = element(0x411000, vr, value) + LAST
    found = written(data)
    assert value_at(data, found["00411000"]) == value
    assert found["00510010"]["Value"] == ["last"]


def test_a_sequence_without_a_length_that_is_too_large_gets_an_address(low_limits):
    data = element(0x411000, "SQ", item() * 200, length=UNDEFINED) + SEQUENCE_END + LAST
    found = written(data)
    assert (found["00411000"]["vr"], value_at(data, found["00411000"])) == ("UN", item() * 200)
    assert found["00510010"]["Value"] == ["last"]


def test_too_many_elements_outside_of_sequences_are_refused(low_limits):
    with pytest.raises(Refused, match="too many elements"):
        written(texts_of(200, 0))


def test_memory_does_not_grow_with_a_header(monkeypatch):
    monkeypatch.setattr(json_writer, "MAX_METADATA_BYTES", 1_000_000)
    data = element(0x411000, "SQ", item(texts_of(400, 60_000)))
    tracemalloc.start()
    try:
        (inner,) = written(data)["00411000"]["Value"]
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(inner) == 400
    assert most < len(data) / 4


def test_lookup_tables_stay_in_their_sequences_for_viewers():
    table = element(0x283010, "SQ", item(element(0x283006, "OW", bytes(2 * 65_536))))
    assert "InlineBinary" in written(table)["00283010"]["Value"][0]["00283006"]


@pytest.mark.parametrize("junk", [b"", bytes(9), b"junk" * 9, element(0x100010, "PN", b"Other")])
@pytest.mark.parametrize("has_table", [False, True])
def test_attributes_behind_compressed_pixels_are_written_and_junk_is_not(junk, has_table):
    frame = item(bytes(600_000))
    table = struct.pack("<3L", 0, len(frame), 2 * len(frame)) * has_table
    pixels = element(0x7FE00010, "OB", item(table) + frame * 3, length=UNDEFINED) + SEQUENCE_END
    found = written(pixels + element(0x7FE10010, "LO", b"MAKER") + junk)
    assert [*found] == ["7FE00010", "7FE10010"]


def test_compressed_frames_are_not_read_for_what_might_follow_them():
    frames = item() + item(bytes(100_000) + b"\xff\xd9") * 50
    data = element(0x7FE00010, "OB", frames, length=UNDEFINED) + SEQUENCE_END
    offsets = []

    def read(offset, count):
        offsets.append(offset)
        return data[offset : offset + count]

    write_json(read, len(data), EXPLICIT_LITTLE, "ascii", BULK)
    assert len(offsets) == 2
