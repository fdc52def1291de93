"""Values in the DICOM JSON model (PS3.18 annex F)."""

from meshpacs.dataset.dicom_json import json_value
from meshpacs.dataset.irregular_values import LONGEST


def test_a_name_has_a_key_for_each_component_group_that_is_not_empty() -> None:
    assert json_value("PN", "") == {}
    assert json_value("PN", "Yamada") == {"Alphabetic": "Yamada"}
    assert json_value("PN", "Yamada==やまだ") == {"Alphabetic": "Yamada", "Phonetic": "やまだ"}


def test_an_overlong_number_becomes_null() -> None:
    assert json_value("IS", "9" * LONGEST) == 10**LONGEST - 1
    assert json_value("IS", "9" * (LONGEST + 1)) is None
