"""A value is understood in every form that has one meaning, and in no other."""

import pytest

from meshpacs.dataset.dicom_json import dicom_json, json_values
from meshpacs.dataset.irregular_values import integer_in, numbers_in, separated, standard_form

FORMS = {
    "DS": {"0,75": "0.75", " -1,5E-3 ": "-1.5E-3", "1.5D+02": "1.5E+02", "2.5\0old": "2.5"},
    "IS": {" ": "", "12": "12", "3.000": "3", "1,0e2": "100", "14,5": "14.5"},
    "DA": {
        "2024.01.15": "20240115", "2024-1-5": "20240105", "2024/01/15": "20240115",
        "05.01.2024": "20240105", "01/15/2024": "20240115", "15/01/2024": "20240115",
        "05/05/2024": "20240505", "00000000": "",
    },
    "TM": {
        "10:15:00": "101500", "9:15": "0915", "10.15.00": "101500", "101500,25": "101500.25",
        "91500": "091500", "101500.1234567": "101500.123456", "101500.": "101500", "1015": "1015",
        "10": "10",
    },
    "DT": {
        "2024": "2024", "2024-01-15T10:15:00Z": "20240115101500+0000", "2024.01.15": "20240115",
        "20240115 10:15:00,5+01:00": "20240115101500.5+0100", "0000-00-00": "",
    },
    "AS": {"45Y": "045Y", "3 m": "003M"},
}  # fmt: skip

UNCLEAR = {
    "DS": ["5mm", "1,234.5", "1.#QNAN", "NaN", "1e999", "12.03.1970", "٣", "1" * 101],
    "IS": ["1A", "1,000"],
    "DA": ["03/04/2024", "20241315", "2024", "Muster"],
    "TM": ["25:00", "10:15:00+0100", "101"],
    "DT": ["2024-13-15 10:15", "2024-01-15 25:00", "yesterday"],
    "AS": ["45"],
}


@pytest.mark.parametrize("vr", FORMS)
def test_only_a_form_with_one_meaning_is_understood(vr):
    assert {text: standard_form(vr, text) for text in FORMS[vr]} == FORMS[vr]
    assert {standard_form(vr, text) for text in UNCLEAR[vr]} == {None}


def test_commas_separate_only_numbers_that_have_points():
    assert separated("DS", ["0.5, 0.25"]) == separated("DS", ["0.5 0.25"]) == ["0.5", "0.25"]
    assert numbers_in(["0,5", "2"]) == (0.5, 2)
    assert numbers_in([]) == numbers_in([" "]) == ()
    assert numbers_in(["12,03,1970"]) is numbers_in(["1", ""]) is None


def test_an_integer_has_no_fraction():
    assert [*map(integer_in, ("+3,0", "3.5", "", "x"))] == [3, None, None, None]


def test_json_has_the_standard_form_or_else_the_text_of_a_date():
    assert json_values("DA", ["2024-01-15", "soon", ""]) == ["20240115", "soon", None]
    assert dicom_json({0x0020_0032: ("0.5,0.25",)})["00200032"]["Value"] == [0.5, 0.25]
