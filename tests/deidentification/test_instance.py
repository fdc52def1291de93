"""Nothing identifying passes, wherever it is, and what research needs stays."""

import re
import shutil
import struct
import subprocess
from datetime import date, timedelta

import numpy as np
import pydicom
import pytest
from pydicom import uid
from pydicom.data import get_testdata_file

from meshpacs.common.errors import Refused
from meshpacs.common.patient_id import PatientId
from meshpacs.deidentification.free_text import WordFilter
from meshpacs.deidentification.jobs import Why
from meshpacs.deidentification.pseudonyms import Pseudonyms
from tests.deidentification.samples import (
    KEY,
    PATIENT,
    ULTRASOUND,
    cleaned,
    cleaned_file,
    image,
    inspected,
    item,
)

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")  # pydicom warns of odd values


@pytest.mark.parametrize("syntax", [uid.ExplicitVRLittleEndian, uid.ImplicitVRLittleEndian])
def test_no_attribute_of_the_dictionary_passes_a_name_at_any_depth(syntax):
    inner = item()
    for tag, (vr, *_, keyword) in pydicom.datadict.DicomDictionary.items():
        if tag >> 16 >= 8 and vr in {"AE", "CS", "LO", "LT", "PN", "SH", "ST", "UC", "UR", "UT"}:
            if keyword != "SpecificCharacterSet":
                inner.add_new(tag, vr, "Wendelin")
        elif 8 <= tag >> 16 < 0x7FE0 and vr in {"OB", "UN"}:
            inner.add_new(tag, vr, b"Wendelin")
    data = image(syntax=syntax, SourceImageSequence=[item(ContentSequence=[inner])])
    for tag, vr in (
        (0x0018_FFF1, "LO"),
        (0x0029_0010, "LO"),
        (0x6000_0022, "LO"),
        (0x0018_0050, "LO"),
    ):
        data.add_new(tag, vr, "Wendelin")
    data.preamble = b"Wendelin" * 16
    data.PixelData += b"Wendelin"
    file = cleaned_file(data)
    assert b"wendelin" not in file.lower()
    assert len(file) > 10_000
    assert file == cleaned_file(data)


@pytest.mark.parametrize(
    ("text", "passed"),
    [
        ("T2 Thorax_Wendelin", "T2 Thorax_X"),
        ("GROESSMANN Grossmann größmann2 Li", "X X X X"),
        ("Thorax 4711 0815123", "Thorax X X"),
        ("am 3.4.2019, 2019-04-03, 04/03/19", "am X.X.X, X-X-X, X/X/X"),
        ("3 April 2019; April 3, 2019", "X X X; X X, X"),
        ("01 23 45 67 89", "X X X X X"),
        ("1.25 mm, 2019", "1.25 mm, 2019"),
        ("胸部山田", "胸部X"),
    ],
)
def test_ticks_do_not_pass_the_patients_names_nor_dates_and_long_numbers(text, passed):
    ticked = {"thorax", "groessmann", "grossmann", "grossmann2", "4711", "0815123", "2019", "april"}
    words = WordFilter(["Größmann^Li=山田", "K-4711"], ticked | set("胸部山田"))
    assert words.clean(text, "ImageComments") == passed
    assert not {"grossmann", "4711", "山"} & words.found.keys()


def test_references_intervals_and_public_codes_survive():
    region = item(CodeValue="39607008", CodingSchemeDesignator="SCT", CodeMeaning="Lung")
    source = item(ReferencedSOPClassUID=uid.CTImageStorage, ReferencedSOPInstanceUID="1.9.1.2")
    new = cleaned(
        image(
            AcquisitionDateTime="20240302101500.5+0100", PatientAge="093Y", KVP=120,
            SeriesDescription="Schädel", AnatomicRegionSequence=[region],
            SourceImageSequence=[source], FrameOfReferenceUID="1.2.840.10008.20240301.7",
        ),
        ticked=frozenset({"schadel"}),
    )  # fmt: skip
    day = date(2024, 3, 1) - timedelta(Pseudonyms(KEY).days_back(PATIENT))
    assert new.StudyDate == f"{day:%Y%m%d}"
    assert new.AcquisitionDateTime == f"{day + timedelta(1):%Y%m%d}101500.5+0100"
    assert (new.PatientAge, new.KVP, new.PatientBirthDate) == ("090Y", 120, "")
    assert (new.SeriesDescription, new.ImageType[2]) == ("Schädel", "AXIAL")
    assert new.AnatomicRegionSequence[0] == region
    assert new.FrameOfReferenceUID.startswith("2.25.")
    reference = new.SourceImageSequence[0]
    assert reference.ReferencedSOPClassUID == uid.CTImageStorage
    assert reference.ReferencedSOPInstanceUID == cleaned(image("1.9.1.2")).SOPInstanceUID
    assert cleaned(image(), key=bytes(32)).PatientID != new.PatientID


def test_the_body_part_loses_the_patients_name_but_not_the_prefix_of_an_id():
    data = image(PatientID="LUNG_0815", BodyPartExamined="LUNG LI 0815")
    assert cleaned(data).BodyPartExamined == "LUNG X X"
    data.PatientName = data.PatientID
    assert cleaned(data).BodyPartExamined == "LUNG LI X"


def test_a_birth_date_does_not_pass_within_a_code_of_a_public_scheme():
    code = item(CodeValue="719630417105", CodingSchemeDesignator="SCT", CodeMeaning="Thorax")
    file = cleaned_file(image(PatientBirthDate="19630417", AnatomicRegionSequence=[code]))
    assert b"SCT" in file
    assert b"19630417" not in file


def test_an_issuer_is_a_part_of_the_patient():
    patients = (PatientId("12", "3"), PatientId("1", "23"), PatientId("12", ""))
    assert len(set(map(Pseudonyms(KEY).patient, patients))) == 3


def test_a_private_value_stays_only_as_a_number_of_its_creator():
    data = image()
    data.private_block(0x19, "OTHER", create=True).add_new(0x0C, "IS", 77)
    block = data.private_block(0x19, "SIEMENS MR HEADER", create=True)
    block.add_new(0x0C, "IS", 1000)
    block.add_new(0x0B, "UN", b"Wendelin")
    private = {each.tag: each.value for each in cleaned(data) if each.is_private}
    assert private == {0x0019_0011: "SIEMENS MR HEADER", 0x0019_110C: 1000}


@pytest.mark.parametrize(("signed", "values"), [(0, (5, 0xFFB)), (1, (5, -5))])
def test_unused_bits_are_cleared(signed, values):
    data = image(PixelRepresentation=signed, PixelData=struct.pack("<2H", 0x9005, 0x1FFB) * 32)
    assert cleaned(data).PixelData == struct.pack("<2h", *values) * 32


@pytest.mark.parametrize(
    ("look", "samples", "planar", "black"),
    [("MONOCHROME2", 1, 0, 0), ("MONOCHROME1", 1, 0, 255), ("RGB", 3, 0, 0), ("RGB", 3, 1, 0),
     ("YBR_FULL_422", 3, 0, 0)],
)  # fmt: skip
def test_a_mask_covers_its_box_in_every_frame_and_nothing_else(look, samples, planar, black):
    data = image(
        **ULTRASOUND, BitsAllocated=8, BitsStored=8, HighBit=7, NumberOfFrames=3,
        PhotometricInterpretation=look, SamplesPerPixel=samples, PlanarConfiguration=planar,
        PixelData=b"\x80" * 192 * (2 if "422" in look else samples),
    )  # fmt: skip
    expected = data.pixel_array.copy()
    expected[:, 1:3, 4:] = black
    new = cleaned(data, masks=((4, 1, 100, 2),), is_checked=True)
    assert np.array_equal(new.pixel_array, expected)
    assert inspected(data).picture.size == (8, 8)


@pytest.mark.parametrize("paper", [0, 200])
def test_bright_or_dark_text_in_one_frame_shows_in_the_picture(paper):
    frames = bytearray([paper, 0] * 64 * 3)
    frames[128 + 2 * 9] = 50
    picture = inspected(image(NumberOfFrames=3, PixelData=bytes(frames))).picture
    assert picture.greys == bytes(9) + b"\xff" + bytes(54)


@pytest.mark.parametrize(
    "values",
    [ULTRASOUND | {"BurnedInAnnotation": "NO"}, {"BurnedInAnnotation": "YES"},
     {"ImageType": ["DERIVED", "SECONDARY"]}, {"ImageType": ""}],
)  # fmt: skip
def test_only_a_scanners_slices_pass_without_a_search_for_text(values):
    assert not inspected(image()).series.may_have_text
    assert inspected(image(**values)).series.may_have_text
    with pytest.raises(Refused):
        cleaned(image(**values))


@pytest.mark.parametrize(
    ("values", "why"),
    [({"SOPClassUID": uid.EncapsulatedPDFStorage}, Why.DOCUMENT),
     ({"SOPClassUID": uid.RawDataStorage}, Why.RAW_DATA),
     ({"SOPClassUID": uid.BasicVoiceAudioWaveformStorage}, Why.RECORDING),
     ({"SOPClassUID": "1.3.12.2.1107.5.9.1"}, Why.UNKNOWN_CLASS), ({"Rows": 9}, Why.UNDECODABLE)],
)  # fmt: skip
def test_what_cannot_be_cleaned_is_left_out(values, why):
    assert inspected(image(**values)).why is why
    with pytest.raises(Refused):
        cleaned(image(**values), is_checked=True)


def test_without_decoders_only_compressed_images_are_left_out(monkeypatch):
    monkeypatch.setattr("meshpacs.deidentification.instance.CAN_DECODE", False)
    assert inspected(pydicom.dcmread(get_testdata_file("MR_small_RLE.dcm"))).why is Why.NEEDS_PIXEL
    assert inspected(image()).why is None


def test_burned_in_annotation_says_no_only_after_a_check():
    assert "BurnedInAnnotation" not in cleaned(image(BurnedInAnnotation="NO"))
    assert cleaned(image(), is_checked=True).BurnedInAnnotation == "NO"


def test_what_the_iod_requires_of_an_animal_stays_without_a_value():
    keeper = {"ResponsiblePerson": "Wendelin^Eva", "ResponsibleOrganization": "Wendelin"}
    breed = {"BreedRegistrationSequence": [item(BreedRegistrationNumber="12")]}
    cat, child = cleaned(image(**keeper, **breed)), cleaned(image(**keeper))
    assert all(cat[keyword].is_empty and keyword not in child for keyword in keeper | breed)


@pytest.mark.parametrize(
    ("vr", "value"), [("SQ", []), ("OB", b"\xfe\xff\xdd\xe0\0\0\0\0"), ("LO", "Wendelin")]
)
def test_a_sequence_without_items_stays_however_it_is_written(vr, value):
    view = item()
    view.add_new("ViewModifierCodeSequence", vr, value)
    (copy,) = cleaned(image(ViewCodeSequence=[view])).ViewCodeSequence
    assert copy.ViewModifierCodeSequence == []


@pytest.mark.skipif(not shutil.which("dciodvfy"), reason="dciodvfy is not installed")
@pytest.mark.parametrize("name", ["CT_small.dcm", "test-SR.dcm", "rtplan.dcm", "MR_small_RLE.dcm"])
def test_a_copy_has_no_error_that_its_original_lacks(name, tmp_path):
    def errors(path):
        said = subprocess.run(["dciodvfy", path], capture_output=True, check=False).stderr
        return set(re.findall(b"(?m)^Error.*", re.sub(rb"[0-9.]{3,}", b"", said)))

    original = get_testdata_file(name)
    (tmp_path / "copy").write_bytes(cleaned_file(pydicom.dcmread(original), is_checked=True))
    assert errors(tmp_path / "copy") <= errors(original)


@pytest.mark.parametrize(
    ("values", "may_show_face"),
    [
        ({"BodyPartExamined": "KNEE"}, False),
        ({"SeriesDescription": "Abdomen kraniokaudal"}, False),
        ({"StudyDescription": "CT_HEAD"}, True),
        ({"SeriesDescription": "t1_mprage"}, True),
        ({"SOPClassUID": "1.2.840.10008.5.1.4.1.1.128", "Modality": "PT"}, True),
        ({"SOPClassUID": "1.2.840.10008.5.1.4.1.1.77.1.4", "Modality": "OT"}, True),
        ({"SOPClassUID": "1.2.840.10008.5.1.4.1.1.7", "SeriesDescription": "Head 3D"}, True),
        ({**ULTRASOUND, "BodyPartExamined": "NECK"}, False),
    ],
)
def test_photographs_head_scans_and_their_renderings_may_show_a_face(values, may_show_face):
    assert inspected(image(**values)).series.may_show_face is may_show_face
