"""After AA, the modality and staff have all that was ordered."""

from datetime import UTC, datetime

import pytest

from meshpacs.common.structs import replace
from meshpacs.dicom.scp.worklist_entries import read_entries, save_entry
from meshpacs.dicom.scp.worklist_files import read_steps, tag_of
from meshpacs.dicom.scp.worklist_warnings import warnings_of
from tests.features.practice_software.hl7.messages import ANNA, message, order, result, segment
from tests.web.page.sample_patients import browser

ALERT = (
    "Pacemaker since 2019 & a cochlear implant on the right; <b>claustrophobia</b>, needs sedation"
)


def whole_order(code="NW"):
    obr = {
        2: "P1", 4: "K1^Knee^99X^K1a^Native^99P", 12: "TB^Tuberculosis", 13: ALERT, 18: "A1",
        24: "MR", 27: "^^^299901310930^^S", 30: "WHLC", 31: "M23.2^Torn meniscus^I10",
        46: "7771000^^SCT",
    }  # fmt: skip
    return message(
        "ORM^O01", ANNA, "NTE|||Hard of hearing", segment("PV1", {15: "A2~B6", 19: "V7"}),
        "AL1|1||^Iodine||Rash", "AL1|2||Latex", f"ORC|{code}|P1", segment("OBR", obr),
        "NTE|||Call the ward", "OBX|1|NM|^Body Weight||71,5|kg", "OBX|2|NM|8302-2||168|cm",
        "OBX|3|CE|^Metal in the eye?||N^No", "DG1|1||^Gonarthrosis",
    )  # fmt: skip


def values(clinic, *keywords):
    (step,) = read_entries(clinic.local.home)
    assert read_steps(step.file, "ISO_IR 192")[1] == ()
    return [(step.record | step.item).get(tag_of(each), ()) for each in keywords]


async def test_warnings_notes_and_codes_reach_the_worklist_and_the_page(clinic, tmp_path):
    await clinic.accept(whole_order())
    wanted = {
        "RequestedProcedureDescription": "Knee, left", "RequestedProcedurePriority": "STAT",
        "PregnancyStatus": "3", "SpecialNeeds": "wheelchair or stretcher", "MedicalAlerts": ALERT,
        "Allergies": "Iodine: Rash Latex", "PatientState": "Tuberculosis", "AdmissionID": "V7",
        "ReasonForTheRequestedProcedure": "Torn meniscus", "PatientComments": "Hard of hearing",
        "RequestedProcedureComments": "Call the ward", "PatientWeight": "71.5",
        "AdditionalPatientHistory": "Metal in the eye?: No (N)",
        "PatientTransportArrangements": "WHLC",
        "ImagingServiceRequestComments": "Gonarthrosis", "PatientSize": "1.68",
    }  # fmt: skip
    assert dict(zip(wanted, map(" ".join, values(clinic, *wanted)), strict=True)) == wanted
    sequences = "RequestedProcedure", "ScheduledProtocol", "ReasonForRequestedProcedure"
    found = values(clinic, *(f"{each}CodeSequence" for each in sequences))
    assert [item[tag_of("CodeValue")] for (item,) in found] == [("K1",), ("K1a",), ("M23.2",)]
    page = await (await browser(clinic.node, tmp_path)).get("/scheduled?day=2999-01-31")
    for text in "Pregnant", "Immediately", "Iodine", "&lt;b&gt;claustrophobia", "Call the ward":
        assert text in page.body.decode()


async def test_a_change_keeps_the_warnings_unless_it_deletes_them(clinic):
    await clinic.accept(whole_order())
    before = warnings_of(*read_entries(clinic.local.home))
    await clinic.accept(order("XO"), message("ADT^A08", ANNA.replace("Anna", "Anne")))
    save_entry(clinic.local.home, replace(clinic.entries()[0], time="11:00"), "A1")
    assert warnings_of(*read_entries(clinic.local.home)) == before
    assert clinic.entries()[0].description == "Knee, left"
    await clinic.accept(order("XO", "P1", segment("PV1", {15: "A0"}), obr={13: '""'}))
    assert values(clinic, "MedicalAlerts", "PregnancyStatus") == [(), ()]


async def test_a_long_description_keeps_its_side_and_its_whole_text(clinic):
    text = "MR angiography of the lower extremity without and with contrast, left"
    await clinic.accept(order(obr={4: f"X^{text}"}))
    assert clinic.entries()[0].description.endswith(", left")
    assert values(clinic, "CommentsOnTheScheduledProcedureStep") == [(text,)]
    assert await clinic.send(order("XO", "P1", "NTE|||" + "x" * 10_241)) == "AE NTE-3"


@pytest.mark.parametrize("other", [{18: "A2"}, {4: "S1^Shoulder"}, {46: "R"}, {19: "RP2"}])
async def test_examinations_with_one_order_number_stay_apart(clinic, other):
    first = {18: "A1", 19: "RP1", 46: "L"}
    await clinic.accept(order(obr=first))
    before = clinic.entries()
    await clinic.accept(order(obr=first | other), order(obr=first))
    assert len(clinic.entries()) == 2
    await clinic.accept(order("CA", obr=first | other))
    assert clinic.entries() == before


async def test_an_earlier_message_undoes_no_later_one(clinic):
    await clinic.accept(order("XO", obr={13: "Pacemaker"}, at="20260101120001"))
    assert await clinic.send(order(obr={13: "None"}, at="20260101120000")) == "AE ORC-2"
    assert values(clinic, "MedicalAlerts") == [("Pacemaker",)]


async def test_zones_and_services_are_read_as_the_standard_says(clinic):
    await clinic.accept(order(obr={24: "RUS", 27: "^^^203701310900"}, at="20260101120000-0500"))
    (entry,), local = clinic.entries(), datetime(2037, 1, 31, 14, tzinfo=UTC).astimezone()
    assert (entry.modality, entry.date + entry.time) == ("US", f"{local:%Y%m%d%H%M%S}")


async def test_a_patient_who_gets_another_id_than_with_0_4_0_keeps_objections_and_reports(clinic):
    await clinic.add_study(number="123")
    await clinic.node.restrictions.restrict("123")
    pid = ANNA.replace("4711^^^PRAXIS", "123^^^^SS~4711^^^^MRN")
    await clinic.accept(order(pid=pid), result(pid=pid))
    assert clinic.entries()[0].patient_id == "4711"
    await clinic.add_study("1.2")
    assert (await clinic.node.restrictions.coverage()).studies.keys() == {"1.1", "1.2"}


async def test_a_setting_names_the_field_of_the_accession_number(clinic):
    await clinic.node.change_settings({"hl7.accession_field": "OBR-3"})
    await clinic.accept(order(obr={3: "A1", 18: "KNEE"}))
    await clinic.add_study()
    await clinic.accept(result(obr={3: "A1", 18: "KNEE"}))
    assert clinic.entries()[0].accession == "A1"


async def test_later_allergies_and_a_pregnancy_come_on_top(clinic):
    await clinic.accept(order("NW", "P1", "AL1|1||Iodine"), order("XO", "P1", "IAM|1||Latex|||A"))
    await clinic.accept(message("ADT^A60", ANNA, "IAM|1||Gadolinium"))
    await clinic.accept(message("ADT^A08", ANNA, segment("PV1", {15: "B6"}), "AL1|1||Iodine"))
    found = warnings_of(*read_entries(clinic.local.home))
    assert (found.allergies, found.pregnancy) == ("Iodine; Latex; Gadolinium", "pregnant")
    entry = clinic.entries()[0]
    save_entry(clinic.local.home, replace(entry, patient_id="4712"), entry.accession)
    assert warnings_of(*read_entries(clinic.local.home)) == found


async def test_observations_keep_their_meaning(clinic):
    observed = (
        "OBX|1|CE|82810-3||77386006",
        "OBX|2|NM|29463-7||154|[lb_av]",
        "OBX|3|NM|^Creatinine||4|mg/dl|<1.2|HH",
    )
    await clinic.accept(order("NW", "P1", *observed, obr={5: "TS30"}))
    pregnancy, weight, priority, (history,) = values(
        clinic,
        "PregnancyStatus",
        "PatientWeight",
        "RequestedProcedurePriority",
        "AdditionalPatientHistory",
    )
    assert (*pregnancy, *weight, *priority) == ("3", "69.85", "MEDIUM")
    assert history.endswith("Creatinine: 4 mg/dl (HH, <1.2)")


async def test_a_doubtful_side_or_a_hold_is_refused(clinic):
    assert await clinic.send(order(obr={4: "K^Knee left", 46: "R^Right"})) == "AE OBR-4"
    await clinic.accept(order(obr={4: "S^Spine", 46: "L^Lumbar"}))
    assert clinic.entries()[0].description == "Spine"
    assert await clinic.send(message("ORM^O01", ANNA, "ORC|SC|P1|||HD")) == "AE ORC-5"


async def test_a_step_with_two_protocols_is_one_entry(clinic):
    steps = (f"IPC|A1|RP|1.2.3|S1|CT|{code}^Protocol^99P" for code in "12")
    await clinic.accept(message("OMI^O23", ANNA, "ORC|NW|P1", "OBR||||^Body", *steps))
    assert len(*values(clinic, "ScheduledProtocolCodeSequence")) == 2


async def test_a_cancellation_that_overtakes_its_order_applies_when_that_arrives(clinic):
    assert await clinic.send(order("CA", at="20260101120001")) == "AE ORC-2"
    await clinic.accept(order(at="20260101120000"))
    assert (clinic.entries(), await clinic.store.refused.waiting()) == ([], [])
