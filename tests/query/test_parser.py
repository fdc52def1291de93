"""Parsing of `KEY=VALUE` arguments, and records as text and JSON."""

import json
from datetime import date

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.dataset.attributes import Level, Record
from meshpacs.dataset.dicom_json import dicom_json, keyword_of, readable, tag_text
from meshpacs.query.parser import clean_key, is_key, is_numeric_key, parse_keys, parse_query
from meshpacs.query.query import QueryPurpose, Rules

REQUEST, STEP, CODES, CODE = 0x0040_0275, 0x0040_0009, 0x0040_0008, 0x0008_0100


@pytest.mark.parametrize(
    ("words", "keys"),
    [
        ([], ()),
        (["PatientName=Müll*"], ((0x0010_0010, ("Müll*",)),)),
        (["patientname=x"], ((0x0010_0010, ("x",)),)),
        (["0010,0010=x"], ((0x0010_0010, ("x",)),)),
        (["(0010,0010)=x"], ((0x0010_0010, ("x",)),)),
        (["00100010=x"], ((0x0010_0010, ("x",)),)),
        (["0008,103e=x"], ((0x0008_103E, ("x",)),)),
        (["PatientID"], ((0x0010_0020, ()),)),
        (["PatientID="], ((0x0010_0020, ()),)),
        (["PatientID=a=b"], ((0x0010_0020, ("a=b",)),)),
        (["PatientID=2", "AccessionNumber=1"], ((0x0008_0050, ("1",)), (0x0010_0020, ("2",)))),
        (["Modality=CT\\MR"], ((0x0008_0060, ("CT", "MR")),)),
        (["Modality=CT, mr"], ((0x0008_0060, ("CT", "MR")),)),
        (["StudyInstanceUID=1.2,1.3"], ((0x0020_000D, ("1.2", "1.3")),)),
        (["StudyInstanceUID=1.2", "StudyInstanceUID=1.3"], ((0x0020_000D, ("1.2", "1.3")),)),
        (["StudyInstanceUID=CT STUDY 1"], ((0x0020_000D, ("CT STUDY 1",)),)),
        (["PatientComments=a\\b"], ((0x0010_4000, ("a\\b",)),)),
        (["StudyDate=20240101 - 20240131"], ((0x0008_0020, ("20240101 - 20240131",)),)),
        (["StudyDate=2024-01-31"], ((0x0008_0020, ("20240131",)),)),
        (["StudyDate=2024-01-01-2024-01-31"], ((0x0008_0020, ("20240101-20240131",)),)),
        (["StudyDate=*"], ((0x0008_0020, ("*",)),)),
        (['StudyDate=""'], ((0x0008_0020, ('""',)),)),
        (['PatientSex=""'], ((0x0010_0040, ('""',)),)),
        (["SeriesNumber=007"], ((0x0020_0011, ("007",)),)),
        (["PatientAge=034Y"], ((0x0010_1010, ("034Y",)),)),
        (["RequestAttributesSequence"], ((REQUEST, ()),)),
        (["RequestAttributesSequence.ScheduledProcedureStepID=7"], ((REQUEST, ({STEP: ("7",)},)),)),
        (["RequestAttributesSequence[0].0040,0009=7"], ((REQUEST, ({STEP: ("7",)},)),)),
        (
            ["RequestAttributesSequence", "RequestAttributesSequence.ScheduledProcedureStepID=7",
             "RequestAttributesSequence.ScheduledProtocolCodeSequence.CodeValue=X",
             "RequestAttributesSequence"],
            ((REQUEST, ({STEP: ("7",), CODES: ({CODE: ("X",)},)},)),),
        ),
    ],
)  # fmt: skip
def test_arguments_are_parsed_to_keys(words: list[str], keys: object) -> None:
    assert parse_keys(words, Level.IMAGE) == keys


@pytest.mark.parametrize(
    ("word", "what", "mend"),
    [
        ("PatentName=x", "'PatentName'", "PatientName"),
        ("Zzzzzz=x", "'Zzzzzz'", "lists the usual keys"),
        ("7fe0,0010=x", "'7fe0,0010'", "lists the usual keys"),
        ("=x", "no usable key", "KEY=VALUE"),
        ("PatientName[1]=x", "no usable key", "[0]"),
        ("PatientName.CodeValue=x", "PatientName is not a sequence", "PatientName=VALUE"),
        ("CodeValue=x", "'CodeValue'", ""),
        ("ProcedureCodeSequence.PatientName=x", "inside ProcedureCodeSequence", ""),
        ("ProcedureCodeSequence.CodeValues=x", "inside ProcedureCodeSequence", "CodeValue"),
        ("ProcedureCodeSequence=x", "is a sequence", "ProcedureCodeSequence.KEY=VALUE"),
        ("Modality=CT", "level SERIES", "ModalitiesInStudy"),
        ("SOPClassUID=1.2", "level IMAGE", "SOPClassesInStudy"),
        ("SeriesNumber=1", "level SERIES", "--level SERIES"),
        ("StudyDate=31.1.2024", "'31.1.2024' is not a date", "20240131"),
        ("StudyDate=2024*", "not a date", "20240131"),
        ("StudyTime=noon", "not a time", "0930"),
        ("StudyDate=20241231-20240101", "StudyDate ends before it begins", "earlier value first"),
        ("StudyTime=1200-0800", "StudyTime ends before it begins", "earlier value first"),
        ("PatientSex=female", "not a DICOM value for sex", "Write M, F or O"),
        ("Meier", "Unknown search key 'Meier'", "PatientName=Meier"),
        ("StudyInstanceUID=1.2.*", "not a UID", "no wild cards"),
        ("StudyInstanceUID=Meier", "not a UID", "meshpacs find"),
        ("PatientAge=34", "not an age", "034Y"),
        ("PatientWeight=heavy", "not a number", "digits"),
    ],
)
def test_an_invalid_argument_is_refused_with_a_correction(word: str, what: str, mend: str) -> None:
    with pytest.raises(LocalFault) as caught:
        parse_keys([word], Level.STUDY)
    assert what in caught.value.what
    assert mend in caught.value.mend


def test_an_invalid_datetime_is_refused() -> None:
    with pytest.raises(LocalFault, match="not a moment"):
        parse_keys(["AcquisitionDateTime=now"], Level.IMAGE)


def test_a_key_may_not_be_repeated_unless_it_is_a_uid() -> None:
    with pytest.raises(LocalFault, match="twice"):
        parse_keys(["PatientID=1", "PatientID=2"], Level.STUDY)


def test_a_query_has_its_rules_purpose_and_limit() -> None:
    relational = Rules(relational=True)
    query = parse_query(
        ["Modality=CT"], Level.STUDY, rules=relational, purpose=QueryPurpose.ADMIN, limit=5
    )
    assert (query.level, query.rules, query.purpose, query.limit) == (
        Level.STUDY,
        relational,
        QueryPurpose.ADMIN,
        5,
    )
    assert parse_query([], Level.PATIENT).rules == Rules()


def test_a_query_beyond_the_limits_is_refused() -> None:
    uids = "\\".join(["1.2"] * (MAX_VALUES_PER_KEY + 1))
    with pytest.raises(LocalFault, match="values in one key"):
        parse_query([f"StudyInstanceUID={uids}"], Level.STUDY)


RECORD: Record = {
    0x0020_0011: ("7",),
    0x0010_1030: ("70.5",),
    0x0010_0010: ("Yamada^Tarou=山田^太郎",),
    0x0008_0061: ("CT", "SR"),
    0x0010_0020: (),
    0x0020_0013: ("seven",),
    REQUEST: ({STEP: ("7",), CODES: ({CODE: ("X",)},)}, {}),
    0x0099_0001: ("?",),
}


def test_a_record_is_readable_by_keyword() -> None:
    assert readable(RECORD) == {
        "ModalitiesInStudy": "CT\\SR",
        "PatientName": "Yamada^Tarou=山田^太郎",
        "PatientID": "",
        "PatientWeight": "70.5",
        "SeriesNumber": "7",
        "InstanceNumber": "seven",
        "RequestAttributesSequence": (
            "[ScheduledProtocolCodeSequence=[CodeValue=X], ScheduledProcedureStepID=7]\\[]"
        ),
        "(0099,0001)": "?",
    }


def test_a_record_in_the_dicom_json_model() -> None:
    found = dicom_json(RECORD)
    json.dumps(found)
    assert found["00200011"] == {"vr": "IS", "Value": [7]}
    assert found["00101030"] == {"vr": "DS", "Value": [70.5]}
    assert found["00200013"] == {"vr": "IS", "Value": [None]}, "clients fail on text"
    assert found["00100010"] == {
        "vr": "PN",
        "Value": [{"Alphabetic": "Yamada^Tarou", "Ideographic": "山田^太郎"}],
    }
    assert found["00100020"] == {"vr": "LO"}
    assert found["00990001"] == {"vr": "UN", "Value": ["?"]}
    assert found["00400275"]["Value"] == [
        {
            "00400008": {"vr": "SQ", "Value": [{"00080100": {"vr": "SH", "Value": ["X"]}}]},
            "00400009": {"vr": "SH", "Value": ["7"]},
        },
        {},
    ]


def test_a_tag_has_a_keyword_and_a_text() -> None:
    assert keyword_of(0x0010_0010) == "PatientName"
    assert keyword_of(CODE) == "CodeValue"
    assert tag_text(0x0008_103E) == "(0008,103E)"


def test_only_words_with_a_value_or_a_known_name_are_keys():
    keys = ["Nonsense=1", "issuerofpatientid", "0010,0020", "ProcedureCodeSequence[0].CodeValue"]
    assert all(map(is_key, keys))
    assert not any(map(is_key, ["Doe", "Muster, Eva", "19700214", "14.2.1970", ""]))


@pytest.mark.parametrize(
    ("typed", "clean"),
    [
        ("StudyDate=28.12.26", "StudyDate=20261228"),
        ("StudyDate=2024-01-01 – 31.1.2024", "StudyDate=20240101-20240131"),
        ("StudyDate=yesterday..", "StudyDate=20261227-"),
        ("StudyTime=14.30-", "StudyTime=1430-"),
        ("StudyTime=2-6pm", "StudyTime=1400-1800"),
        ("ModalitiesInStudy=ct, MRI", "ModalitiesInStudy=CT\\MR\\MRI"),
        ("PatientBirthDate=14.2.45", "PatientBirthDate=19450214"),
        *((each, each) for each in ("Meier", "StudyDate", 'Modality=""', "PatientID=1.2.26")),
    ],
)
def test_typed_dates_times_and_modalities_of_keys_are_rewritten(typed: str, clean: str) -> None:
    assert clean_key(typed, date(2026, 12, 28)) == clean


@pytest.mark.parametrize(("typed", "sent"), [("mri", "MR"), ('"MRI"', "MRI"), ("CT,PET", "CT\\PT")])
def test_another_ae_is_asked_for_the_code_or_the_quoted_name(typed: str, sent: str) -> None:
    assert clean_key(f"Modality={typed}", date(2026, 12, 28), for_ae=True) == f"Modality={sent}"


def test_a_key_with_an_ambiguous_date_is_refused() -> None:
    with pytest.raises(LocalFault, match="several days"):
        clean_key("StudyDate=01-02-2024", date(2026, 12, 28))


def test_a_key_is_numeric_by_its_vr_however_it_is_written():
    assert all(map(is_numeric_key, ["SeriesNumber", "patientweight", "0010,1030"]))
    assert not any(map(is_numeric_key, ["PatientID", "ProcedureCodeSequence.CodeValue"]))
