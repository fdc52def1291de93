"""Search requests and their answers, without a node."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_WEB_MATCHES
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level
from meshpacs.query.matching import matches
from meshpacs.query.order import order_key
from meshpacs.web.dicomweb.qido.parameters import read_search, write_match

STUDY_UID, SERIES_UID = UNIQUE_KEYS[Level.STUDY], UNIQUE_KEYS[Level.SERIES]
PATIENT_ID, ISSUER, PATIENT_COMMENTS = 0x0010_0020, 0x0010_0021, 0x0010_4000
ROOT = "http://pacs/dicomweb"


def test_keys_are_keywords_tags_and_lists():
    search = read_search(
        Level.STUDY,
        {},
        [
            ("PatientName", "Meier*"),
            ("00100020", "4711"),
            ("StudyInstanceUID", "1.2,1.3"),
            ("ModalitiesInStudy", "CT,MR"),
            ("StudyDescription", "Thorax, nativ"),
        ],
    )
    keys = dict(search.query.keys)
    assert keys[0x0010_0010] == ("Meier*",)
    assert keys[PATIENT_ID] == ("4711",)
    assert keys[STUDY_UID] == ("1.2", "1.3")
    assert keys[0x0008_0061] == ("CT", "MR")
    assert keys[0x0008_1030] == ("Thorax, nativ",)


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("PatientNam", "Meier", "PatientName"),
        ("Modality", "CT", "ModalitiesInStudy"),
        ("StudyDate", "yesterday", "20240131"),
        ("limit", "-1", "whole number"),
        ("offset", "many", "whole number"),
        ("offset", "100001", "in parts"),
    ],
)
def test_a_wrong_parameter_is_an_error_with_its_remedy(name, value, words):
    with pytest.raises(LocalFault) as refused:
        read_search(Level.STUDY, {}, [(name, value)])
    assert words in str(refused.value)


def test_the_client_chooses_what_is_returned():
    default = read_search(Level.STUDY, {}, []).returned
    assert {PATIENT_ID, ISSUER, STUDY_UID} <= {*default}
    assert PATIENT_COMMENTS not in default
    more = read_search(Level.STUDY, {}, [("includefield", "PatientComments,00080060,None")])
    assert {*more.returned} == {*default, PATIENT_COMMENTS}
    assert len(read_search(Level.STUDY, {}, [("includefield", "all")]).returned) > 30


def test_series_of_one_study_come_without_its_attributes():
    assert PATIENT_ID not in read_search(Level.SERIES, {STUDY_UID: "1.2"}, []).returned
    assert PATIENT_ID in read_search(Level.SERIES, {}, []).returned


def test_a_parameter_does_not_extend_a_search_beyond_its_address():
    assert read_search(Level.SERIES, {STUDY_UID: "1.2"}, [("StudyInstanceUID", "1.2")])
    with pytest.raises(LocalFault, match="another UID"):
        read_search(Level.SERIES, {STUDY_UID: "1.2"}, [("StudyInstanceUID", "1.3")])


def test_limits_and_options():
    search = read_search(
        Level.STUDY, {}, [("limit", "101"), ("offset", "5"), ("fuzzymatching", "true")]
    )
    assert (search.limit, search.offset) == (101, 5)
    assert read_search(Level.STUDY, {}, [("limit", "99999999")]).limit == MAX_WEB_MATCHES


def test_empty_and_multiple_values_are_matched_on_request():
    empty = ("AccessionNumber", '""')
    plain = read_search(Level.STUDY, {}, [empty, ("emptyvaluematching", "false")]).query
    asked = read_search(Level.STUDY, {}, [empty, ("emptyvaluematching", "true")]).query
    assert [matches(query, {STUDY_UID: ("1",)}, query.rules) for query in (plain, asked)] == [
        False,
        True,
    ]
    both = [("ModalitiesInStudy", "CT,SR"), ("multiplevaluematching", "TRUE")]
    query = read_search(Level.STUDY, {}, both).query
    found = [matches(query, {0x0008_0061: m}, query.rules) for m in (("CT",), ("CT", "SR"))]
    assert found == [False, True]


def test_the_newest_study_comes_first_and_one_without_date_last():
    records = [
        {STUDY_UID: ("1",), 0x0008_0020: ("20240131",), 0x0008_0030: ("0930",)},
        {STUDY_UID: ("2",), 0x0008_0020: ("20240131",), 0x0008_0030: ("093001.5",)},
        {STUDY_UID: ("3",), 0x0008_0020: ("2025.02.01",)},
        {STUDY_UID: ("4",)},
    ]
    assert [r[STUDY_UID][0] for r in sorted(records, key=order_key)] == ["3", "2", "1", "4"]
    series = [{SERIES_UID: (n,), 0x0020_0011: (n,)} for n in ("10", "9", "x")]
    assert [r[SERIES_UID][0] for r in sorted(series, key=order_key)] == ["x", "9", "10"]


def test_a_match_has_its_address_and_the_issuer_of_its_patient_id():
    search = read_search(Level.SERIES, {STUDY_UID: "1.2"}, [("PatientID", "")])
    record = {STUDY_UID: ("1.2",), SERIES_UID: ("1.2 3",), PATIENT_ID: ("7",), ISSUER: ("Nord",)}
    match = write_match(search, record, "ONLINE", root=ROOT)
    assert match["00081190"]["Value"] == [f"{ROOT}/studies/1.2/series/1.2%203"]
    assert match["00100021"]["Value"] == ["Nord"]
    assert match["00080056"]["Value"] == ["ONLINE"]
    assert match["00080060"] == {"vr": "CS"}
