"""Identifiers of requests and responses, also in comparison with pydicom (PS3.4 C.4, C.6, K)."""

import io
import struct
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydicom.dataset import Dataset
from pydicom.filebase import DicomBytesIO
from pydicom.filereader import read_dataset
from pydicom.filewriter import write_dataset
from pydicom.sequence import Sequence

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_IDENTIFIER_BYTES, MAX_IDENTIFIER_DEPTH, MAX_VALUES_PER_KEY
from meshpacs.dataset.attributes import ATTRIBUTES, LEVELS, Element, Level, Record, Value
from meshpacs.dataset.encoding import (
    CHARACTER_SET_VRS,
    MAX_IDENTIFIER_ELEMENTS,
    DataSet,
    MalformedIdentifier,
    read_data_set,
    vr_of,
    write_data_set,
)
from meshpacs.dicom.protocol.identifiers import (
    SCHEDULED_STEPS,
    FindIdentifier,
    read_find_identifier,
    read_retrieve_identifier,
    read_worklist_identifier,
    write_failed_uids,
    write_match,
    write_request_identifier,
    write_worklist_match,
)
from meshpacs.dicom.protocol.statuses import IdentifierMismatch
from meshpacs.query.query import Rules

STUDY_ROOT = LEVELS[1:]
NAME, PATIENT_ID, ISSUER = 0x0010_0010, 0x0010_0020, 0x0010_0021
STUDY_UID, SERIES_UID, SOP_UID = 0x0020_000D, 0x0020_000E, 0x0008_0018
LEVEL = 0x0008_0052


def by_pydicom(data: Dataset, *, explicit: bool) -> bytes:
    out = DicomBytesIO()
    out.is_little_endian, out.is_implicit_VR = True, not explicit
    write_dataset(out, data)
    return out.getvalue()


def to_pydicom(data: bytes, *, explicit: bool) -> Dataset:
    return read_dataset(io.BytesIO(data), is_implicit_VR=not explicit, is_little_endian=True)


def read(data: bytes, *, explicit: bool = True) -> DataSet:
    return read_data_set(data, explicit=explicit, default="latin_1")


def asked(level: str = "STUDY", **fields: object) -> DataSet:
    data = Dataset()
    data.QueryRetrieveLevel = level
    for name, value in fields.items():
        setattr(data, name, value)
    return read(by_pydicom(data, explicit=True))


# ---------------------------------------------------------------- data sets

TEXTS = st.text("abcÄé山太0 ", min_size=1, max_size=8).map(str.strip).filter(bool)


def values(vr: str) -> st.SearchStrategy[str]:
    if vr in CHARACTER_SET_VRS:
        return TEXTS
    forms = {
        "UI": st.integers(1, 10**20).map(lambda n: f"2.25.{n}"),
        "DA": st.just("20240131"),
        "TM": st.just("093000"),
        "DT": st.just("20240131093000"),
        "US": st.integers(0, 65535).map(str),
        "IS": st.integers(-99, 99).map(str),
        "DS": st.just("1.5"),
        "AS": st.just("034Y"),
    }
    return forms.get(vr, st.just("ABC"))


@st.composite
def records(draw: st.DrawFn) -> Record:
    found: Record = {}
    for attribute in draw(st.lists(st.sampled_from(ATTRIBUTES), max_size=8, unique=True)):
        if attribute.vr == "SQ":
            item: Record = {
                tag: (draw(values(vr_of(tag))),) for tag in attribute.items if vr_of(tag) != "SQ"
            }
            found[attribute.tag] = tuple([item] * draw(st.integers(0, 2)))
        else:
            count = draw(st.integers(0, 2)) if attribute.many else draw(st.integers(0, 1))
            found[attribute.tag] = tuple(draw(values(attribute.vr)) for _ in range(count))
    return found


@pytest.mark.expensive
@settings(max_examples=200, deadline=None)
@given(records(), st.booleans(), st.sampled_from([(), ("ISO_IR 100",), ("ISO_IR 192",)]))
def test_a_data_set_is_decoded_as_it_was_encoded(
    record: Record, explicit: bool, terms: tuple[str, ...]
) -> None:
    data = write_data_set(record, explicit=explicit, terms=terms)
    found = read(data, explicit=explicit)
    assert found.record == record
    assert found.unknown == {}


@pytest.mark.expensive
@settings(max_examples=150, deadline=None)
@given(records(), st.booleans())
def test_pydicom_decodes_our_data_sets(record: Record, explicit: bool) -> None:
    data = write_data_set(record, explicit=explicit)
    found = to_pydicom(data, explicit=explicit)
    for tag, value in record.items():
        theirs = found[tag]
        if theirs.VR == "SQ":
            assert len(theirs.value) == len(value)
            continue
        assert len(value) == theirs.VM
        text = theirs.value if theirs.VM == 1 else "\\".join(map(str, theirs.value or ()))
        assert str(text) == "\\".join(map(str, value)) or theirs.VR == "DS"
    assert [element.tag for element in found] == sorted(element.tag for element in found)


@settings(max_examples=300, deadline=None)
@given(st.binary(max_size=120), st.booleans())
def test_random_bytes_raise_only_malformed_identifier(garbage: bytes, explicit: bool) -> None:
    with suppress(MalformedIdentifier):
        read(garbage, explicit=explicit)


@pytest.mark.expensive
@settings(max_examples=300, deadline=None)
@given(records(), st.booleans(), st.data())
def test_damaged_data_sets_raise_only_malformed_identifier(
    record: Record, explicit: bool, data: st.DataObject
) -> None:
    broken = bytearray(write_data_set({STUDY_UID: ("1.2",), **record}, explicit=explicit))
    for _ in range(data.draw(st.integers(1, 4))):
        broken[data.draw(st.integers(0, len(broken) - 1))] = data.draw(st.integers(0, 255))
    with suppress(MalformedIdentifier):
        read_find_identifier(read(bytes(broken), explicit=explicit), LEVELS, Rules())


def item(body: bytes, *, undefined: bool = False) -> bytes:
    if undefined:
        return b"\xfe\xff\x00\xe0\xff\xff\xff\xff" + body + b"\xfe\xff\x0d\xe0\0\0\0\0"
    return b"\xfe\xff\x00\xe0" + struct.pack("<L", len(body)) + body


def sequence(tag: int, body: bytes, *, undefined: bool = False) -> bytes:
    head = struct.pack("<HH2sH", tag >> 16, tag & 0xFFFF, b"SQ", 0)
    if undefined:
        return head + b"\xff\xff\xff\xff" + body + b"\xfe\xff\xdd\xe0\0\0\0\0"
    return head + struct.pack("<L", len(body)) + body


def element(tag: int, vr: bytes, value: bytes) -> bytes:
    return struct.pack("<HH2sH", tag >> 16, tag & 0xFFFF, vr, len(value)) + value


STEP = element(0x0040_0009, b"SH", b"S1")
REQUESTS = 0x0040_0275


@pytest.mark.parametrize("whole", [False, True])
@pytest.mark.parametrize("inner", [False, True])
def test_sequences_and_items_may_have_a_defined_or_undefined_length(
    whole: bool, inner: bool
) -> None:
    data = sequence(REQUESTS, item(STEP, undefined=inner) * 2, undefined=whole)
    step = {0x0040_0009: ("S1",)}
    assert read(data).record == {REQUESTS: (step, step)}


def deep(levels: int) -> bytes:
    data = b""
    for _ in range(levels):
        data = sequence(REQUESTS, item(data))
    return data


@pytest.mark.parametrize(
    ("data", "word"),
    [
        (b"\0" * (MAX_IDENTIFIER_BYTES + 1), "more than"),
        (b"\x08\0\x05\0", "within an element's head"),
        (b"\x08\0\x05\0SQ\0\0", "within an element's head"),
        (b"\x08\0\x52\0CS\x09\0STUDY ", r"0008,0052\) is longer"),
        (sequence(REQUESTS, item(b""), undefined=True)[:-8], "does not end"),
        (sequence(REQUESTS, item(b"", undefined=True)[:-8]), "item of the identifier"),
        (sequence(REQUESTS, STEP), "no usable items"),
        (sequence(REQUESTS, item(b"") * (MAX_VALUES_PER_KEY + 1)), "more than 512"),
        (STEP * (MAX_IDENTIFIER_ELEMENTS + 1), "more than"),
        (deep(MAX_IDENTIFIER_DEPTH + 1), "deeper"),
    ],
)  # fmt: skip
def test_the_error_says_what_is_wrong_with_a_data_set(data: bytes, word: str) -> None:
    with pytest.raises(MalformedIdentifier, match=word):
        read(data)


def test_unknown_attributes_are_listed_and_otherwise_ignored() -> None:
    data = Dataset()
    data.add_new(0x0009_0010, "LO", "ACME")
    data.add_new(0x0009_1001, "LO", "")
    data.add_new(0x0008_1140, "SQ", Sequence([Dataset()]))
    data.add_new(0x0008_1115, "SQ", [])
    data.StudyID = "7"
    found = read(b"\x08\0\0\0UL\4\0\1\0\0\0" + by_pydicom(data, explicit=True))
    assert found.record == {0x0020_0010: ("7",)}
    assert found.unknown == {
        0x0009_0010: True,
        0x0009_1001: False,
        0x0008_1140: False,
        0x0008_1115: False,
    }


@pytest.mark.parametrize(
    ("terms", "text"),
    [
        ("ISO_IR 100", "Müller^Änne"),
        ("ISO_IR 144", "Люкceмбypг"),
        ("ISO_IR 192", "Yamada^Tarou=山田^太郎=やまだ^たろう"),
        ("GB18030", "Wang^XiaoDong=王^小东"),
        (["", "ISO 2022 IR 87"], "Yamada^Tarou=山田^太郎=やまだ^たろう"),
        (["ISO 2022 IR 13", "ISO 2022 IR 87"], "ﾔﾏﾀﾞ^ﾀﾛｳ=山田^太郎=やまだ^たろう"),
        (["", "ISO 2022 IR 149"], "Hong^Gildong=洪^吉洞=홍^길동"),
        (["ISO 2022 IR 100", "ISO 2022 IR 144"], "Müller=Люкceмбypг"),
    ],
)
def test_names_are_decoded_and_encoded_in_every_character_set(
    terms: str | list[str], text: str
) -> None:
    data = Dataset()
    data.SpecificCharacterSet = terms
    data.PatientName = text
    found = read(by_pydicom(data, explicit=True))
    assert found.record[NAME] == (text,)
    ours = write_data_set({NAME: (text,)}, explicit=True, terms=found.terms)
    assert found.terms == ((terms,) if isinstance(terms, str) else tuple(terms))
    theirs = to_pydicom(ours, explicit=True)
    assert str(theirs.PatientName) == text
    assert theirs.SpecificCharacterSet == terms


def test_chinese_names_are_encoded_as_in_the_example_of_the_standard() -> None:
    # PS3.5 K.2. pydicom leaves these escape sequences out, and does not read them.
    data = write_data_set(
        {NAME: ("Zhang^XiaoDong=张^小东",)}, explicit=True, terms=("", "ISO 2022 IR 58")
    )
    assert b"Zhang^XiaoDong=\x1b$)A\xd5\xc5^\x1b$)A\xd0\xa1\xb6\xab" in data


def test_text_that_the_requested_character_set_lacks_is_encoded_as_utf_8() -> None:
    ours = write_data_set({NAME: ("山田",)}, explicit=True, terms=("ISO_IR 100",))
    theirs = to_pydicom(ours, explicit=True)
    assert theirs.SpecificCharacterSet == "ISO_IR 192"
    assert str(theirs.PatientName) == "山田"


def test_ascii_text_needs_no_specific_character_set() -> None:
    ours = write_data_set({NAME: ("Meier",)}, explicit=True)
    assert "SpecificCharacterSet" not in to_pydicom(ours, explicit=True)


def test_values_that_a_vr_cannot_hold_are_left_out() -> None:
    theirs = to_pydicom(
        write_data_set({0x0028_0010: ("many", "70000", "5"), 0x0008_0060: ("ÄÄ",)}, explicit=True),
        explicit=True,
    )
    assert theirs.Rows == 5
    assert theirs.Modality == "??"


def test_a_list_that_is_too_long_is_cut_after_a_whole_value() -> None:
    uids = [f"2.25.{10**30 + n}" for n in range(3000)]
    data = write_failed_uids(uids, explicit=True)
    found = read(data).record[0x0008_0058]
    assert found == tuple(uids[: len(found)])
    assert 65000 < len(data) <= 65534 + 8


@pytest.mark.timeout(20)
def test_a_very_long_list_is_cut_quickly() -> None:
    uids = [f"2.25.{10**30 + n}" for n in range(100_000)]
    assert write_failed_uids(uids, explicit=True) == write_failed_uids(uids[:3000], explicit=True)


@pytest.mark.parametrize("value", [("A" * 65_535,), tuple("1.2.3" for _ in range(11_000))])
def test_a_request_with_too_long_values_is_refused_and_not_cut(value: tuple[str, ...]) -> None:
    with pytest.raises(LocalFault, match="values of PatientID are too long"):
        write_request_identifier(Level.STUDY, [(0x0010_0020, value)], explicit=False)


def test_unknown_tags_are_not_encoded() -> None:
    assert write_data_set({0x0009_1001: ("x",)}, explicit=True) == b""


# ---------------------------------------------------------------- C-FIND requests


def test_a_query_returns_its_keys_and_no_other_attributes() -> None:
    found = read_find_identifier(
        asked(
            PatientName="Mei*", StudyDate="20240101-", StudyInstanceUID="", ModalitiesInStudy="CT"
        ),
        STUDY_ROOT,
        Rules(),
    )
    query = found.query
    assert query.level is Level.STUDY
    assert dict(query.keys) == {
        NAME: ("Mei*",),
        0x0008_0020: ("20240101-",),
        STUDY_UID: (),
        0x0008_0061: ("CT",),
    }
    assert query.returns == found.returned == tuple(tag for tag, _ in query.keys)
    assert found.unsupported == ()
    assert found.terms == ()


def test_items_of_sequences_are_keys_and_are_checked() -> None:
    inner = Dataset()
    inner.ScheduledProcedureStepID = "S1"
    data = asked("SERIES", StudyInstanceUID="1.2", RequestAttributesSequence=[inner])
    found = read_find_identifier(data, STUDY_ROOT, Rules())
    assert dict(found.query.keys)[REQUESTS] == ({0x0040_0009: ("S1",)},)
    uid = struct.pack("<HH2sH", 0x0020, 0x000D, b"UI", 4) + b"1.2*"
    wrong = element(LEVEL, b"CS", b"STUDY ") + sequence(REQUESTS, item(uid))
    with pytest.raises(IdentifierMismatch) as caught:
        read_find_identifier(read(wrong), STUDY_ROOT, Rules())
    assert caught.value.offending == (STUDY_UID,)


@pytest.mark.parametrize("level", [b"", b"PATIENT ", b"study ", b"IMAGE\\STUDY "])
def test_a_level_that_is_not_in_the_information_model_is_refused(level: bytes) -> None:
    with pytest.raises(IdentifierMismatch) as caught:
        read_find_identifier(read(element(LEVEL, b"CS", level)), STUDY_ROOT, Rules())
    assert caught.value.offending == (LEVEL,)
    assert "STUDY, SERIES, IMAGE" in caught.value.what


@pytest.mark.parametrize(
    ("levels", "level", "fields", "lacking"),
    [
        (LEVELS, "STUDY", {"PatientID": "4*"}, PATIENT_ID),
        (STUDY_ROOT, "SERIES", {"StudyInstanceUID": ["1.2", "1.3"]}, STUDY_UID),
    ],
)
def test_the_unique_keys_of_the_levels_above_have_one_value_unless_relational(
    levels: tuple[Level, ...], level: str, fields: dict[str, object], lacking: int
) -> None:
    with pytest.raises(IdentifierMismatch) as caught:
        read_find_identifier(asked(level, **fields), levels, Rules())
    assert caught.value.offending == (lacking,)
    read_find_identifier(asked(level, **fields), levels, Rules(relational=True))


@pytest.mark.parametrize(
    ("levels", "level", "fields"),
    [
        (LEVELS, "STUDY", {}),
        (LEVELS, "SERIES", {"PatientID": ""}),
        (STUDY_ROOT, "SERIES", {}),
        (STUDY_ROOT, "IMAGE", {"StudyInstanceUID": "1.2"}),
    ],
)
def test_the_unique_keys_of_the_levels_above_may_be_missing_in_a_query(
    levels: tuple[Level, ...], level: str, fields: dict[str, object]
) -> None:
    assert read_find_identifier(asked(level, **fields), levels, Rules()).query.level == level


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("StudyInstanceUID", b"1.2.*"),
        ("StudyDate", b"2024*"),
        ("StudyTime", b"09??"),
        ("SeriesNumber", b"1* "),
        ("PatientAge", b"0?Y "),
    ],
)
def test_wildcards_are_refused_where_the_standard_does_not_allow_them(
    field: str, value: bytes
) -> None:
    tag = next(a.tag for a in ATTRIBUTES if a.keyword == field)
    vr = vr_of(tag).encode()
    head = element(LEVEL, b"CS", b"STUDY ")
    with pytest.raises(IdentifierMismatch) as caught:
        read_find_identifier(read(head + element(tag, vr, value)), STUDY_ROOT, Rules())
    assert caught.value.offending == (tag,)
    read_find_identifier(read(head + element(tag, vr, b"* ")), STUDY_ROOT, Rules())


def test_keys_that_are_neither_matched_nor_returned_are_listed() -> None:
    found = read_find_identifier(
        asked(SeriesDescription="Head", PatientBirthName="X", PatientName="A"), STUDY_ROOT, Rules()
    )
    assert found.unsupported == (0x0008_103E, 0x0010_1005)
    assert found.returned == (NAME,)
    only_asked = asked(SeriesDescription="", PatientBirthName="")
    found = read_find_identifier(only_asked, STUDY_ROOT, Rules())
    assert found.unsupported == (0x0008_103E, 0x0010_1005)


def test_an_attribute_of_items_is_no_key_outside_them() -> None:
    found = read_find_identifier(asked(CodeValue="1"), STUDY_ROOT, Rules())
    assert found.unsupported == (0x0008_0100,)


def test_the_number_of_values_of_a_key_is_limited() -> None:
    many = asked(StudyInstanceUID=[f"1.{n}" for n in range(MAX_VALUES_PER_KEY + 1)])
    with pytest.raises(IdentifierMismatch, match="more than"):
        read_find_identifier(many, STUDY_ROOT, Rules())


# ---------------------------------------------------------------- C-FIND responses


@pytest.mark.parametrize("levels", [STUDY_ROOT, LEVELS])
def test_a_match_has_the_requested_and_unique_keys_and_where_to_retrieve_it(
    levels: tuple[Level, ...],
) -> None:
    found = read_find_identifier(
        asked(PatientName="", AccessionNumber="", NumberOfStudyRelatedInstances=""), levels, Rules()
    )
    record: Record = {
        NAME: ("Meier^Anna",),
        PATIENT_ID: ("4711",),
        ISSUER: ("Nord",),
        STUDY_UID: ("1.2.3",),
        0x0020_1208: ("30",),
        0x0008_1030: ("not asked for",),
    }
    row = match_of(found, record, explicit=False)
    patient = {"PatientID": "4711", "IssuerOfPatientID": "Nord"} if levels == LEVELS else {}
    assert {e.keyword: str(e.value or "") for e in row} == {
        "PatientName": "Meier^Anna",
        "StudyInstanceUID": "1.2.3",
        "NumberOfStudyRelatedInstances": "30",
        "AccessionNumber": "",
        "QueryRetrieveLevel": "STUDY",
        "RetrieveAETitle": "MESHPACS",
        "InstanceAvailability": "NEARLINE",
        **patient,
    }


def match_of(found: FindIdentifier, record: Record, *, explicit: bool = True) -> Dataset:
    data = write_match(
        found,
        record,
        title="MESHPACS",
        availability="NEARLINE",
        explicit=explicit,
        charset="ISO_IR 100",
    )
    return to_pydicom(data, explicit=explicit)


def test_only_items_that_match_are_returned() -> None:
    inner = Dataset()
    inner.ScheduledProcedureStepID = "S1"
    data = asked("SERIES", StudyInstanceUID="1.2", RequestAttributesSequence=[inner])
    found = read_find_identifier(data, STUDY_ROOT, Rules())
    steps: Value = tuple({0x0040_0009: (name,)} for name in ("S0", "S1"))
    (item_,) = match_of(found, {REQUESTS: steps}).RequestAttributesSequence
    assert item_.ScheduledProcedureStepID == "S1"


@pytest.mark.parametrize(
    ("declared", "name", "charset"),
    [
        (None, "Müller", "ISO_IR 100"),
        (None, "Muller", None),
        (None, "山田", "ISO_IR 192"),
        ("ISO_IR 101", "Müller", "ISO_IR 101"),
    ],
)
def test_the_clinics_character_set_is_used_if_the_request_declares_none(
    declared: str | None, name: str, charset: str | None
) -> None:
    data = asked(PatientName="", **({"SpecificCharacterSet": declared} if declared else {}))
    row = match_of(read_find_identifier(data, STUDY_ROOT, Rules()), {NAME: (name,)})
    assert (row.get("SpecificCharacterSet"), row.PatientName) == (charset, name)


# ---------------------------------------------------------------- C-GET and C-MOVE requests


def test_a_retrieve_request_has_the_unique_keys_down_to_its_level() -> None:
    found = read_retrieve_identifier(
        asked("SERIES", StudyInstanceUID="1.2", SeriesInstanceUID=["1.3", "1.4"]), STUDY_ROOT
    )
    assert found.level is Level.SERIES
    assert found.keys == {Level.STUDY: ("1.2",), Level.SERIES: ("1.3", "1.4")}


def test_a_patient_can_be_retrieved_in_study_root_as_orthanc_asks() -> None:
    found = read_retrieve_identifier(asked("PATIENT", PatientID="7"), STUDY_ROOT)
    assert (found.level, found.keys) == (Level.PATIENT, {Level.PATIENT: ("7",)})


def test_a_study_can_be_retrieved_without_the_patients_number() -> None:
    for fields in ({}, {"PatientID": ""}):
        data = asked("STUDY", StudyInstanceUID="1.2", **fields)
        assert read_retrieve_identifier(data, LEVELS).keys == {Level.STUDY: ("1.2",)}


@pytest.mark.parametrize(
    ("levels", "level", "fields"),
    [
        (LEVELS, "PATIENT", {}),
        (LEVELS, "PATIENT", {"PatientID": "A*"}),
        (LEVELS, "PATIENT", {"PatientID": "A", "IssuerOfPatientID": "B*"}),
        (STUDY_ROOT, "STUDY", {}),
        (STUDY_ROOT, "SERIES", {"SeriesInstanceUID": "1.3"}),
    ],
)
def test_a_retrieve_request_without_unique_keys_or_with_wildcards_is_refused(
    levels: tuple[Level, ...], level: str, fields: dict[str, object]
) -> None:
    with pytest.raises(IdentifierMismatch):
        read_retrieve_identifier(asked(level, **fields), levels)


def test_a_retrieve_request_may_have_an_issuer_of_patient_id() -> None:
    found = read_retrieve_identifier(
        asked("PATIENT", PatientID="7", IssuerOfPatientID="NORTH"), LEVELS
    )
    assert found.issuer == "NORTH"
    assert read_retrieve_identifier(asked("PATIENT", PatientID="7"), LEVELS).issuer == ""


def test_a_retrieve_request_for_two_patients_is_refused() -> None:
    data = read(element(LEVEL, b"CS", b"PATIENT ") + element(PATIENT_ID, b"LO", b"1\\2 "))
    with pytest.raises(IdentifierMismatch):
        read_retrieve_identifier(data, LEVELS)


def test_a_retrieve_request_with_two_issuers_is_refused() -> None:
    data = read(
        element(LEVEL, b"CS", b"PATIENT ")
        + element(PATIENT_ID, b"LO", b"1 ")
        + element(0x0010_0021, b"LO", b"A\\B ")
    )
    with pytest.raises(IdentifierMismatch):
        read_retrieve_identifier(data, LEVELS)


def test_our_own_requests_are_read_as_they_were_written() -> None:
    keys = ((NAME, ("Müller*",)), (STUDY_UID, ()), (0x0009_1001, ("x",)))
    data = write_request_identifier(Level.STUDY, keys, explicit=False, terms=("ISO_IR 100",))
    found = read_find_identifier(read(data, explicit=False), STUDY_ROOT, Rules())
    assert dict(found.query.keys) == {NAME: ("Müller*",), STUDY_UID: ()}
    assert found.terms == ("ISO_IR 100",)


# ---------------------------------------------------------------- modality worklist


KNOWN = {
    tag: Element(keyword, tag, vr)
    for keyword, tag, vr in (
        ("PatientName", 0x0010_0010, "PN"),
        ("PatientID", 0x0010_0020, "LO"),
        ("ScheduledProcedureStepSequence", SCHEDULED_STEPS, "SQ"),
        ("Modality", 0x0008_0060, "CS"),
        ("ScheduledProcedureStepStartDate", 0x0040_0002, "DA"),
        ("RecommendedDisplayFrameRate", 0x0008_2144, "IS"),
        ("FrameIncrementPointer", 0x0028_0009, "AT"),
    )
}


def worklist_vr(tag: int) -> str:
    known = KNOWN.get(tag)
    return known.vr if known else {0x0008_0052: "CS"}.get(tag, "")


def request(record: Record) -> bytes:
    return write_data_set(record, explicit=True, terms=("ISO_IR 100",), known=worklist_vr)


def answer(keys: Record, step: Record, *, explicit: bool = True) -> Record:
    read = read_data_set(request(keys), explicit=True, default="ascii", known=worklist_vr)
    row = write_worklist_match(
        read_worklist_identifier(read, KNOWN.get),
        step,
        KNOWN.get,
        explicit=explicit,
        charset="ISO_IR 100",
    )
    return read_data_set(row, explicit=explicit, default="ascii", known=worklist_vr).record


SCHEDULED_STEP: Record = {
    0x0010_0010: ("Müller^Änne",),
    0x0010_0020: ("1",),
    0x0028_0009: ("00181063",),
    SCHEDULED_STEPS: ({0x0008_0060: ("CT",), 0x0040_0002: ("20240105",)},),
}


@pytest.mark.parametrize("explicit", [True, False])
def test_a_scheduled_step_has_the_requested_keys_and_no_others(explicit: bool) -> None:
    keys: Record = {
        0x0010_0010: (),
        0x0028_0009: (),
        SCHEDULED_STEPS: ({0x0008_0060: (), 0x0009_0001: ()},),
    }
    assert answer(keys, SCHEDULED_STEP, explicit=explicit) == {
        0x0010_0010: ("Müller^Änne",),
        0x0028_0009: ("00181063",),
        SCHEDULED_STEPS: ({0x0008_0060: ("CT",)},),
    }


def test_a_requested_key_without_a_value_is_returned_empty() -> None:
    assert answer({0x0010_0020: (), SCHEDULED_STEPS: ()}, {0x0010_0010: ("A",)}) == {
        0x0010_0020: (),
        SCHEDULED_STEPS: (),
    }


def test_an_empty_sequence_in_the_request_returns_the_whole_sequence() -> None:
    both: tuple[Value, ...] = ((), ({},))
    for whole in both:
        assert answer({SCHEDULED_STEPS: whole}, SCHEDULED_STEP) == {
            SCHEDULED_STEPS: SCHEDULED_STEP[SCHEDULED_STEPS]
        }


def test_a_query_retrieve_level_in_a_worklist_request_is_ignored() -> None:
    assert answer({0x0008_0052: ("STUDY",), 0x0010_0020: ()}, SCHEDULED_STEP) == {
        0x0010_0020: ("1",)
    }


def test_unknown_worklist_keys_are_listed() -> None:
    private = b"\x09\x00\x01\x10LO\x02\x00ab"
    read = read_data_set(private, explicit=True, default="ascii", known=worklist_vr)
    assert read_worklist_identifier(read, KNOWN.get).unsupported == (0x0009_1001,)


def test_an_invalid_worklist_key_is_refused_also_within_items() -> None:
    both: tuple[Record, ...] = (
        {SCHEDULED_STEPS: ({0x0040_0002: ("soon",)},)},
        {0x0008_2144: ("x",)},
    )
    for keys in both:
        read = read_data_set(request(keys), explicit=True, default="ascii", known=worklist_vr)
        with pytest.raises(IdentifierMismatch):
            read_worklist_identifier(read, KNOWN.get)


def test_the_number_of_values_of_a_worklist_key_is_limited() -> None:
    keys: Record = {0x0010_0020: tuple("ab" * 300)}
    read = read_data_set(request(keys), explicit=True, default="ascii", known=worklist_vr)
    with pytest.raises(IdentifierMismatch, match="values"):
        read_worklist_identifier(read, KNOWN.get)


def test_an_invalid_tag_as_value_is_encoded_as_empty() -> None:
    assert answer({0x0028_0009: ()}, {0x0028_0009: ("nothing",)}) == {0x0028_0009: ()}


def test_a_text_that_is_too_long_for_its_element_is_left_out() -> None:
    history = 0x0010_21B0
    for size, kept in ((0xFFFE, True), (0xFFFF, False)):
        record: Record = {history: ("x" * size,)}
        data = write_data_set(record, explicit=True, known=lambda _: "LT")
        read = read_data_set(data, explicit=True, default="ascii", known=lambda _: "LT").record
        assert read == {history: ("x" * size,) if kept else ()}
