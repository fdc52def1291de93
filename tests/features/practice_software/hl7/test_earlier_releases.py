"""A sender's unchanged message means the same patient, time and kind of order after an update."""

import time

import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.features.practice_software.hl7 import former_ids
from meshpacs.features.practice_software.hl7.early_reports import EarlyReports
from meshpacs.features.practice_software.proposals import confirm
from meshpacs.node.patients.views import Relation
from tests.features.practice_software.hl7.messages import ANNA, message, order, result
from tests.web.page.sample_patients import ANNA as STORED

TWO_IDS = "PID||E9|4711^^^PRAXIS^MRN||Muster^Anna||19700101|F"
"""0.4.0 chose E9."""


def appointment(event, *more, start="203707010930", pid=ANNA, **header):
    return message(f"SIU^{event}", f"SCH|S1||||||||||^^^{start}", pid, *more, **header)


@pytest.fixture
def _central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("_central_europe")
@pytest.mark.parametrize(
    ("sent", "start", "local"),
    [
        ("202601011200+0100", "203707010930", "093000"),
        ("202607011200+0200", "203701310930", "093000"),
        ("202601011200+0100", "203707010930+0100", "103000"),
        ("202601011200+0200", "203701310930", "083000"),
        ("202613011200+0100", "203707010930", "093000"),
    ],
)
async def test_a_change_of_the_clocks_moves_no_appointment(clinic, sent, start, local):
    await clinic.accept(order(obr={27: f"^^^{start}"}, at=sent))
    await clinic.accept(appointment("S12", "AIS|1||CT", start=start, at=sent))
    assert [each.time for each in clinic.entries()] == [local, local]


@pytest.mark.parametrize("section", ["RT", "LAB"])
async def test_a_stored_order_follows_its_messages_whatever_they_look_like(clinic, section):
    obr = {4: "PL^Planning CT", 24: section}
    await clinic.accept(order(obr=obr | {24: "CT"}))
    await clinic.accept(order("XO", obr=obr | {27: "^^^203701311500"}))
    assert [(each.modality, each.time) for each in clinic.entries()] == [("CT", "150000")]
    await clinic.accept(message("ORM^O01", ANNA, "ORC|CA|P1", "RXO|^Iomeprol"))
    assert clinic.entries() == []


async def test_a_stored_appointment_is_moved_by_a_message_without_its_device(clinic):
    await clinic.accept(appointment("S12", "AIS|1||^Follow-up", "AIG|1||CT1"))
    await clinic.accept(appointment("S13", "AIS|1||^Follow-up", start="203707011500"))
    await clinic.accept(appointment("S18", "AIS|1||^Blood count"))
    assert [(each.modality, each.time) for each in clinic.entries()] == [("CT", "150000")]


async def test_a_blood_test_under_the_number_of_an_examination_leaves_that_alone(clinic):
    await clinic.accept(order())
    before = clinic.entries()
    for code in "NW", "XO", "CA":
        await clinic.accept(order(code, obr={4: "^Creatinine", 24: "CH"}))
        assert clinic.entries() == before


@pytest.mark.parametrize(
    ("sent", "answer", "entries"),
    [
        (order(obr={4: "^Planning CT", 24: "RT"}), "AE OBR-24", 0),
        (order("NW", "P1", "RXO|^Iomeprol", obr={24: ""}), "AE OBR-24", 0),
        (order("NW", "P1", "RXO|^Iomeprol", obr={24: "", 18: "A1"}), "AA", 1),
        (appointment("S12", "AIS|1||^Surgery planning", "AIL|1||Radiology"), "AE AIS-3", 0),
        (order(obr={4: "^Serum Mg", 24: "CH"}), "AA", 0),
    ],
    ids=["planning", "drug", "contrast agent", "room", "laboratory"],
)
async def test_a_new_order_with_a_sign_of_imaging_is_not_dropped(clinic, sent, answer, entries):
    await clinic.node.change_settings({"hl7.modality": "CT"})
    assert (await clinic.send(sent), len(clinic.entries())) == (answer, entries)


async def assert_one_patient(clinic):
    assert (await clinic.node.patients.match("1.1", "1.2")).relation is Relation.SAME
    await clinic.node.restrictions.restrict("4711")
    assert (await clinic.node.restrictions.coverage()).studies.keys() == {"1.1", "1.2"}


@pytest.mark.parametrize("issuer", ["", "PRAXIS"])
async def test_a_returning_patient_stays_one_person(clinic, issuer):
    await clinic.add_study("1.1", "E9")
    await clinic.accept(appointment("S12", "AIS|1||CT", pid=TWO_IDS))
    await clinic.add_study("1.2", person=STORED | {"IssuerOfPatientID": issuer})
    await assert_one_patient(clinic)


async def test_an_order_under_the_former_id_counts_before_its_images_arrive(clinic):
    await clinic.accept(order(pid=ANNA.replace("4711^^^PRAXIS", "E9")))
    await clinic.accept(order("NW", "P2", pid=TWO_IDS))
    await clinic.add_study("1.1", "E9")
    await clinic.add_study("1.2")
    await assert_one_patient(clinic)


@pytest.mark.parametrize(
    "sent", [message("ADT^A31", TWO_IDS), result(pid=TWO_IDS)], ids=["ADT", "ORU"]
)
async def test_any_message_joins_a_patient_who_has_both_ids_already(clinic, sent):
    await clinic.add_study("1.1", "E9")
    await clinic.add_study("1.2", accession="A2")
    await clinic.accept(sent)
    await assert_one_patient(clinic)


async def test_one_id_that_has_got_an_issuer_is_linked_once_studies_differ(clinic):
    pid = TWO_IDS.replace("E9", "4711")
    await clinic.add_study("1.1")
    await clinic.accept(order(pid=pid))
    assert clinic.node.patients.links.all() == ()
    await clinic.add_study("1.2", person=STORED | {"IssuerOfPatientID": "PRAXIS"})
    await clinic.accept(order("SC", pid=pid))
    await assert_one_patient(clinic)


async def test_a_former_id_that_the_patient_never_had_changes_nothing(clinic):
    await clinic.accept(order(pid=TWO_IDS))
    await clinic.add_study("1.1", "E9", {"PatientName": "Fremd^Otto"})
    await clinic.accept(order("NW", "P2", pid=TWO_IDS))
    assert {each.patient_id for each in clinic.entries()} == {"4711"}
    assert (clinic.node.patients.links.all(), await clinic.store.changes.proposals()) == ((), [])


@pytest.mark.parametrize("obstacle", ["twin", "limit"])
async def test_staff_decide_where_a_link_is_unsafe_or_impossible(clinic, monkeypatch, obstacle):
    await clinic.add_study("1.1", "E9")
    if obstacle == "twin":
        await clinic.add_study("1.3", "E9", STORED | {"PatientName": "Muster^Berta"})
    else:
        monkeypatch.setattr(former_ids, "MAX_LINKS", 0)
    await clinic.accept(order(pid=TWO_IDS))
    assert clinic.node.patients.links.all() == ()
    (own,) = (e for e in await clinic.store.changes.proposals() if "Anna" in e.old.patient_name)
    await confirm(clinic.node, own.name)
    await clinic.add_study("1.2")
    await assert_one_patient(clinic)


@pytest.mark.parametrize("decision", ["unlink", "reject"])
async def test_a_message_overrules_no_decision_of_staff(clinic, decision):
    patients = clinic.node.patients
    await clinic.add_study("1.1", "E9")
    await clinic.add_study("1.2")
    if decision == "unlink":
        await clinic.accept(order(pid=TWO_IDS))
        await clinic.node.linked_patients.unlink(PatientId("E9", ""), "staff")
    else:
        await clinic.node.match_decisions.decide("1.1", "1.2", "staff", same=False)
    await clinic.accept(order("NW", "P2", pid=TWO_IDS))
    assert (patients.links.all(), await clinic.store.changes.proposals()) == ((), [])


async def test_an_invalid_birth_date_is_not_proposed(clinic):
    await clinic.add_study("1.1", "E9")
    await clinic.accept(message("ADT^A02", TWO_IDS.replace("19700101", "19701301")))
    assert await clinic.store.changes.proposals() == []


async def test_an_early_report_is_filed_when_images_with_the_former_id_arrive(clinic):
    await clinic.accept(order(pid=ANNA.replace("4711^^^PRAXIS", "E9"), obr={18: "A1"}))
    assert await clinic.send(result(pid=TWO_IDS)) == "AE OBR-18"
    await clinic.add_study("1.1", "E9")
    await EarlyReports(clinic.node, clinic.receiver)._retry_for({"1.1": 1})
    assert len(await clinic.node.reports.stored("1.1")) == 1


async def test_the_other_side_does_not_overwrite_an_order_of_0_4_0(clinic):
    await clinic.accept(order(obr={4: "K1^Knee left"}))
    (placed,) = await clinic.store.orders.standing()
    await clinic.store.orders.save(replace(placed, numbers=replace(placed.numbers, side="")))
    await clinic.accept(order(obr={4: "K1^Knee right"}))
    assert [each.description for each in clinic.entries()] == ["Knee left", "Knee right"]
