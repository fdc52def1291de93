"""What needs no action needs no staff, and its acknowledgement says that it had no effect."""

import pytest

from meshpacs.features.practice_software import waiting
from tests.features.practice_software.hl7.hospital_feed import hospital_day
from tests.features.practice_software.hl7.messages import ANNA, message, order, segment


@pytest.mark.parametrize(
    ("messages", "orders"),
    [(150, 6), pytest.param(5000, 200, marks=[pytest.mark.release, pytest.mark.timeout(600)])],
)
async def test_a_day_of_a_hospital_leaves_its_imaging_orders_and_no_work(clinic, messages, orders):
    await clinic.accept(*hospital_day(1, messages, orders))
    assert {each.accession for each in clinic.entries()} == {f"A{n}" for n in range(orders)}
    assert (await clinic.store.count_waiting(), await waiting.problems(clinic.node)) == (0, [])
    assert {"ADT^A02", "ORM^O01", "DFT"} <= clinic.store.ignored.keys()


@pytest.mark.parametrize(
    ("obr", "is_entry"),
    [
        ({4: "^Blood count", 24: "HM"}, False),
        ({4: "^CBC", 24: ""}, False),
        ({4: "^Sodium", 24: "", 15: "BLD"}, False),
        ({4: "^Physical therapy", 24: "PT"}, False),
        ({4: "^Whole body", 24: "PT"}, True),
        ({4: "^Glucose PET", 24: ""}, True),
        ({4: "^CT for planning", 24: "RT"}, True),
        ({4: "^Knee", 24: "", 15: "^^^^L"}, True),
        ({4: "^Thyroid", 24: "", 11: "O", 15: "Radiology^^^^R"}, True),
        ({4: "^Chest before surgery", 24: ""}, True),
    ],
)
async def test_only_an_order_that_is_clearly_for_something_else_is_left_out(clinic, obr, is_entry):
    await clinic.node.change_settings({"hl7.modality": "CR"})
    ack = await clinic.ack(order(obr=obr))
    assert (ack.first("MSA").text(1), len(clinic.entries())) == ("AA", is_entry)
    assert ack.first("ERR").text(4) == ("" if is_entry else "I")


@pytest.mark.parametrize("event", ["A01", "A04"])
async def test_an_admission_updates_a_patient_and_only_a_known_one_needs_valid_data(clinic, event):
    invalid = ANNA.replace("19700101", "19701301")
    await clinic.accept(message(f"ADT^{event}", invalid), order())
    assert await clinic.send(message(f"ADT^{event}", invalid)) == "AE PID-7"
    await clinic.accept(message(f"ADT^{event}", ANNA.replace("Muster", "Neu")))
    assert clinic.entries()[0].patient_name == "Neu^Anna"


async def test_staff_see_it_if_a_visit_of_a_known_patient_is_moved(clinic):
    await clinic.accept(message("ADT^A45", ANNA, "MRG|4711"), order())
    assert await clinic.send(message("ADT^A45", ANNA, "MRG|4711")) == "AR MSH-9"


@pytest.mark.parametrize(
    ("kind", "number", "code"), [("DS", "X", "AA"), ("DS", "P1", "AE"), ("BEF", "X", "AE")]
)
async def test_a_document_that_may_be_about_imaging_waits_for_its_images(
    clinic, kind, number, code
):
    await clinic.accept(order())
    txa = segment("TXA", {2: kind, 14: number})
    assert (await clinic.send(message("MDM^T02", ANNA, txa, "OBX|1|TX|||Text")))[:2] == code


async def test_an_order_in_the_frame_of_another_message_is_not_acknowledged(clinic):
    assert (await clinic.send(message("DFT^P03", ANNA) + order())).startswith("AR")
