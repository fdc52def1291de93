"""Imaging is recognized by an order's department and signs."""

import pytest

from meshpacs.features.practice_software.hl7.codec import Segment, parse
from meshpacs.features.practice_software.hl7.department_store import Decision, Department
from meshpacs.features.practice_software.hl7.services import Purpose, Triage
from tests.features.practice_software.hl7.messages import order

IMAGING, OTHER, KEPT, WAITS = (
    Purpose.IMAGING,
    Purpose.OTHER,
    Purpose.PRESUMED_OTHER,
    Purpose.DOUBTFUL,
)

ORDERS = [
    ("H", "K^Potassium", KEPT),
    ("Path,Cyt", "^Skin biopsy", KEPT),
    ("H", "MG^Magnesium", WAITS),
    ("H", "MG", WAITS),
    ("H", "^Mg level", WAITS),
    ("ZLAB", "MG^Mg i.S.", WAITS),
    ("ZLAB", "^CR CLEARANCE", WAITS),
    ("ER", "3^CXR", WAITS),
    ("ICU", "CXR^Portable", WAITS),
    ("H", "D^DSA Becken", WAITS),
    ("CARD", "5^Echo TTE", WAITS),
    ("ROE", "T2^Thorax", WAITS),
    ("H", "^Echovirus antibodies", KEPT),
    ("H", "XR12^Chest", WAITS),
    ("H", "^Chest XR", WAITS),
    ("H", "^XR chest", IMAGING),
    ("H", "^X-ray chest", IMAGING),
    ("H", "CT head", IMAGING),
    ("Lab", "K^Potassium", OTHER),
    ("Lab", "MG^Magnesium", WAITS),
    ("Lab", "^XR chest", WAITS),
    ("ICU", "MG^Magnesium", WAITS),
    ("ICU", "US1^Abdomen", IMAGING),
    ("RT", "^Planning CT", WAITS),
    ("RT", "^Fraction", OTHER),
]


def purpose(code, service, *more, obr=None, **known):
    sent = parse(order("NW", "P1", *more, obr={4: service, 24: code} | (obr or {})).encode())
    return Triage(**known).purpose_of(sent.first("ORC"), sent)


@pytest.mark.parametrize(("code", "service", "expected"), ORDERS)
def test_the_signs_tell_the_purpose_and_staff_settle_the_doubts(code, service, expected):
    def after(decision):
        department = Department(sender="PVS", code=code.upper(), decision=decision)
        return purpose(code, service, decided={department.code: department})

    assert purpose(code, service) is expected
    assert after(Decision.IMAGING) is IMAGING
    assert after(Decision.OTHER) is (KEPT if expected is WAITS else expected)


def test_any_sign_of_imaging_keeps_an_order_from_being_only_counted():
    assert purpose("H", "^Knee", obr={18: "A1"}) is WAITS
    assert purpose("H", "^Knee", obr={3: "A1"}, accession_field="OBR-3") is WAITS
    assert purpose("H", "^Knee", known_numbers=["P1"]) is WAITS
    assert purpose("H", "^Knee", "ZDS|1.1") is IMAGING
    assert purpose("H", "^Knee", "OBX|1|ST|113014||1.1") is IMAGING
    assert purpose("SP", "^CT-guided biopsy", obr={18: "A1"}) is IMAGING
    assert purpose("LAB", "MG^Magnesium", obr={18: "A1"}) is WAITS
    assert purpose("", "MG^Magnesium") is WAITS


@pytest.mark.parametrize(
    ("code", "service", "default", "modality"),
    [
        ("", "^Knee", "US", "US"),
        ("", "MG^Screening", "", "MG"),
        ("", "^Cr Chest", "", "CR"),
        ("RAD", "^Knee", "CR", "CR"),
        ("OTH", "^Knee", "CR", "CR"),
        ("XR", "^Knee", "", "XR"),
        ("es", "^Stomach", "CR", "ES"),
        ("DR", "^Knee", "CR", "DR"),
        ("OWN", "^US knee", "OWN", "OWN"),
        ("CT2", "^Knee", "CR", "CT"),
        ("Radiology", "^MRI knee", "CR", "MR"),
        ("Radiology", "^Knee", "CR", "CR"),
        ("ER", "^XR chest", "DX", "DX"),
        ("", "^CT abdomen, creatinine 1.1", "", "CT"),
        ("", "^CR NG tube", "", "CR"),
        ("", "US^Urinary tract", "", "US"),
        ("", "^Mg Screening", "", "MG"),
        ("", "^CXR", "CR", "CR"),
        ("ER", "^CT head", "", "CT"),
    ],
)
def test_the_imaging_orders_of_earlier_releases_need_no_decision(code, service, default, modality):
    sent, triage = (
        parse(order(obr={4: service, 24: code}).encode()),
        Triage(default_modality=default),
    )
    assert triage.purpose_of(sent.first("ORC"), sent) is IMAGING
    named = triage.modality_of(sent.first("OBR"), Segment("IPC"))
    assert (named or triage.default_for(code.upper())) == modality


@pytest.mark.parametrize("code", ["", "MB", "ZLAB", "ICU"])
@pytest.mark.parametrize(
    "service", ["MG^Mg serum", "MG^MG i.S.", "MG^S-Magnesium", "1^CT NG Chlamydia PCR"]
)
def test_a_laboratory_test_is_not_taken_for_a_modality(code, service):
    assert purpose(code, service, obr={18: "A1"}) is WAITS


@pytest.mark.parametrize("code", ["ER", "RADIOLOGY"])
def test_a_department_is_not_taken_for_a_modality(code):
    assert purpose(code, "4^XR Chest") is IMAGING
    assert Triage().default_for(code) == ""
