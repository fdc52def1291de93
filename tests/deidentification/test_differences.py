"""A copy differs from its original by a rule, or the difference is named."""

import struct

import pytest
from pydicom import uid

from meshpacs.deidentification import attributes
from meshpacs.deidentification.vendors.lists import lists
from tests.deidentification.samples import cleaned, cleaned_file, image, inspected, item
from tests.transcoding.test_irregular_files import put

pytestmark = pytest.mark.filterwarnings("ignore")


@pytest.mark.parametrize(
    ("keyword", "vr", "raw"),
    [
        ("SliceThickness", "DS", b"5 mm"),
        ("PixelSpacing", "DS", b"0.5\\wide"),
        ("SliceThickness", "OB", b"\7\7"),
        ("SeriesDate", "DA", b"03/04/2024"),
        ("SeriesTime", "TM", b"noon"),
        ("TimezoneOffsetFromUTC", "SH", b"CET "),
        ("DiffusionBValue", "LO", b"high"),
        ("SharedFunctionalGroupsSequence", "OB", b"no items"),
        ("SliceLocation", "DS", b"1961,0203 "),  # the birth date
        ("SliceLocation", "DS", b"5550123456,0"),
        ("PatientWeight", "DS", b"5550123456"),
        ("PatientWeight", "DS", b"0,5550123456"),
        ("PixelSpacing", "DS", b"0.5,5550123456.5"),
    ],
)
def test_a_value_that_cannot_stay_is_named(keyword, vr, raw):
    data = put(image(), keyword, vr, raw)
    assert inspected(data).series.lost == (keyword,)
    assert raw.strip() not in cleaned_file(data)[:-128]
    assert inspected(image(ReferencedImageSequence=[put(item(), keyword, vr, raw)])).series.lost


@pytest.mark.parametrize(
    ("keyword", "vr", "raw", "value"),
    [
        ("PixelSpacing", "DS", b"0.5,0.25", [0.5, 0.25]),
        ("PatientWeight", "DS", b"68.038855515", 68.038855515),
        ("PatientWeight", "DS", b"0,0255", 0.0255),
        ("SliceThickness", "FD", struct.pack("<d", 2.5), 2.5),
        ("DiffusionBValue", "DS", b"1000,5", 1000.5),
        ("RadionuclideTotalDose", "DS", b"370123456,5 ", 370123456.5),
        ("TimezoneOffsetFromUTC", "SH", b"+01:00", "+0100"),
        ("SeriesDate", "DA", b"00000000", ""),
        ("PatientPosition", "CS", b"hfs ", "HFS"),
        ("ImageType", "CS", b"ORIGINAL\\0011 ", ["ORIGINAL", "0011"]),
    ],
)
def test_a_value_that_is_understood_stays(keyword, vr, raw, value):
    data = put(image(), keyword, vr, raw)
    assert (cleaned(data)[keyword].value, inspected(data).series.lost) == (value, ())


def test_a_comma_that_may_separate_two_values_is_named():
    assert inspected(put(image(), "PixelSpacing", "DS", b"1,1 ")).series.lost == ("PixelSpacing",)


def test_the_comparison_notices_a_fault_of_the_cleaner(monkeypatch):
    monkeypatch.setattr(attributes.Cleaner, "_standard", lambda *_: "12")
    assert inspected(image(SeriesTime="1015")).series.lost == ("SeriesTime",)


def test_bits_and_frames_that_the_attributes_deny_are_named():
    negative = image(PixelRepresentation=1, PixelData=b"\xff\x0f\xff\xff" * 32)
    assert inspected(negative).series.lost == inspected(image()).series.lost == ()
    for pixels in (b"\0\x10" * 64, b"\1\2" * 128):
        assert inspected(image(PixelData=pixels)).series.lost == ("PixelData",)


def test_a_great_age_and_the_birth_date_are_hidden_in_any_form():
    unit = [item(CodeValue="a", CodingSchemeDesignator="UCUM", CodeMeaning="year")]
    measured = put(item(MeasurementUnitsCodeSequence=unit), "NumericValue", "DS", b"93,0")
    name = [item(CodeValue="121033", CodingSchemeDesignator="DCM", CodeMeaning="Subject Age")]
    content = [item(ConceptNameCodeSequence=name, MeasuredValueSequence=[measured])]
    data = image(ContentSequence=content, SeriesDate="19610203", SeriesNumber="19610203")
    copy = cleaned(put(data, "PatientBirthDate", "DA", b"03.02.1961"))
    assert copy.ContentSequence[0].MeasuredValueSequence[0].NumericValue == 90
    assert (copy.SeriesDate, copy.SeriesNumber) == ("19000101", None)


def keys(data, **options):
    found = cleaned(data, **options).iterall()
    return [e.value for e in found if e.keyword in ("ROIName", "CodeValue", "SegmentLabel")]


def test_different_keys_stay_different_and_equal_ones_equal():
    rois = [item(ROIName=name) for name in ("Liver", "Qwert", "Asdfg", "Qwert")]
    names = keys(image(StructureSetROISequence=rois))[-4:]
    assert (names[0], names[1][:2], names[3]) == ("Liver", "X_", names[1])
    assert names[1] != names[2]
    assert names[1] not in keys(image(StructureSetROISequence=rois), key=bytes(32))
    codes = [item(CodeValue=f"A B C D E {n}", CodingSchemeDesignator="99L") for n in (31021, 31022)]
    first, second, *_ = keys(image(ProcedureCodeSequence=codes))
    assert (first != second, len(first)) == (True, 16)


@pytest.mark.parametrize(
    ("scheme", "value", "stays"),
    [
        ("SCT", "399162004", True), ("DCM", "RTSTRUCT", True), ("UCUM", "{SUVbw}g/ml", True),
        ("DCM", "5550123456", False), ("UCUM", "{Qwertz}", False), ("DCM", "804711", False),
    ],
)  # fmt: skip
def test_a_public_scheme_lets_only_its_kind_of_codes_pass(scheme, value, stays):
    codes = [item(CodeValue=value, CodingSchemeDesignator=scheme)]
    assert (value in keys(image(PatientID="804711", ProcedureCodeSequence=codes))) == stays


def test_an_enhanced_image_keeps_its_devices_word_and_claims_no_check():
    copy = cleaned(image(SOPClassUID=uid.EnhancedMRImageStorage, BurnedInAnnotation="NO"))
    assert copy.BurnedInAnnotation == "NO"
    assert "113101" not in [each.CodeValue for each in copy.DeidentificationMethodCodeSequence]


def test_a_private_value_beyond_its_bound_is_named_even_without_a_purpose():
    protocol = b"### ASCCONV BEGIN\nsWipMemBlock.adFree[2] = %d\n### ASCCONV END "
    for number, lost in (
        (1_800_000, ()),
        (0x200_1000, ()),
        (90_000_000, ("sWipMemBlock.adFree[]",)),
    ):
        data = image(Modality="MR")
        data.private_block(0x21, "SIEMENS MR SDS 01", create=True).add_new(
            0x19, "OB", protocol % number
        )
        assert inspected(data).series.lost == lost
        assert (b"= %d" % number in cleaned_file(data)) != bool(lost)


def test_each_bound_leaves_room_for_real_values_in_its_unit():
    least = {"us": 1e3, "ns": 1e5, "ms": 1e4, "s": 100, "mm": 1000, "s/mm2": 3e4, "deg": 360}
    least |= {"Hz": 1e3, "MBq": 1e4, "ml": 100, "mm/s": 1e3, "pixel": 100}
    found = lists()
    tables = *found.private.values(), found.csa, found.ascconv
    rules = [rule for table in tables for rule in table.values() if rule.unit]
    assert [each.name for each in rules if float(each.form) < least[each.unit]] == []
    assert {each.unit for each in rules} == least.keys()


@pytest.mark.parametrize("keyword", ["SeriesDescription", "ScanOptions", "ImageType"])
@pytest.mark.parametrize(
    "written",
    [
        "17 04 63",
        "APR17_63",
        "1704 63",
        "17 de abril de 63",
        "17 4 63",
        "17_4_63",
        "63 - 04 - 17",
        "17 IV 63",
        "APR 17 63",
        "17\\04\\63",
    ],
)
def test_the_birth_date_does_not_pass_in_usual_spellings(keyword, written):
    data = image(PatientBirthDate="19630417", **{keyword: written})
    assert not any(map(str.isdigit, str(cleaned(data, is_checked=True)[keyword].value)))


def test_scan_options_keep_all_but_the_patients_name_and_id():
    data = image(PatientName="Muster^Eva", PatientID="8834711")
    data.ScanOptions = ["FAST_GEMS", "MUSTER_EVA", "ID_8834711", "EVAMUSTER"]
    assert cleaned(data).ScanOptions == ["FAST_GEMS", "X_X", "ID_X", "X"]


def test_a_value_that_instances_repeat_is_cleaned_for_each_ones_patient_and_ticks():
    def description(name, *ticked):
        data = image(PatientName=name, SeriesDescription="Quellberg")
        return cleaned(data, ticked=frozenset(ticked)).SeriesDescription

    assert description("Muster^Eva", "quellberg") == "Quellberg"
    assert description("Quellberg^Eva", "quellberg") == description("Muster^Eva") == "X"
