"""Orders and appointments make, change and cancel worklist entries."""

from datetime import UTC, datetime

import pytest

from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import first_text
from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.dicom.scp.worklist_entries import Entry, read_entries, save_entry
from meshpacs.features.prefetch import prefetcher
from meshpacs.features.prefetch.worklist import day_json
from tests.dicom.scp.dates import today
from tests.features.practice_software.hl7.messages import ANNA, message, order
from tests.features.prefetch.test_prefetcher import Clinics
from tests.node.whole_nodes import uids
from tests.web.page.sample_patients import ANNA as STORED
from tests.web.page.sample_patients import browser

BELA = "PID|||8||Bartok^Bela||19810325|M"


async def test_images_of_one_knee_are_not_shown_as_those_of_the_other(clinic, tmp_path):
    obr = {18: "A1", 27: f"^^^{today()}0930"}
    await clinic.accept(*(order("NW", "P1", f"ZDS|1.{n}", obr=obr | {19: f"R{n}"}) for n in (1, 2)))
    await clinic.add_study("1.1")
    page = await (await browser(clinic.node, tmp_path)).get("/scheduled")
    assert page.body.count(b"Images received") == 1


async def test_an_order_is_placed_changed_and_cancelled(clinic):
    await clinic.accept(order(obr={16: "7^Weber^Jan^^^Dr.", 18: "A1"}))
    entry = Entry(
        "Muster^Anna", "4711", "19700101", "F", "29990131", "093000", "MR", "", "Knee", "A1",
        "Weber^Jan^^Dr.", "PRAXIS",
    )  # fmt: skip
    assert clinic.entries() == [entry]
    (placed,) = await clinic.store.orders.standing()
    await clinic.accept(order("XO", obr={4: "^Hip", 24: "", 27: ""}), order("SC"))
    assert clinic.entries() == [replace(entry, description="Hip")]
    assert read_entries(clinic.local.home)[0].scheduled.order.study_uid == placed.study_uid
    await clinic.accept(message("ORM^O01", "ORC|CA|P1"))
    assert clinic.entries() == []


async def test_a_change_by_staff_keeps_the_identifiers_of_the_sender(clinic):
    await clinic.accept(order("NW", "P1", "ZDS|1.2.3^^Application^DICOM", obr={19: "RP"}))
    (entry,) = clinic.entries()
    save_entry(clinic.local.home, replace(entry, time="11:00", issuer=""), entry.accession)
    (step,) = read_entries(clinic.local.home)
    tags = 0x0010_0021, 0x0020_000D, 0x0040_1001, 0x0040_2016
    assert [first_text(step.record, tag) for tag in tags] == ["PRAXIS", "1.2.3", "RP", "P1"]


async def test_each_step_of_an_order_has_an_entry(clinic):
    steps = "IPC|A1|RP|1.2.3|S1|CT||||CT1", "IPC|A1|RP|1.2.3|S2|PT"
    timing = "TQ1|||||||203701312330-0500"
    await clinic.accept(message("OMI^O23", ANNA, "ORC|NW|P1", timing, "OBR|||F1|^Body", *steps))
    local = f"{datetime(2037, 2, 1, 4, 30, tzinfo=UTC).astimezone():%Y%m%d%H%M%S}"
    found = {(e.modality, e.station, e.date + e.time) for e in clinic.entries()}
    assert found == {("CT", "CT1", local), ("PT", "", local)}
    await clinic.accept(message("OMG^O19", ANNA, "ORC|DC||F1"))
    assert clinic.entries() == []


async def test_an_appointment_is_booked_moved_and_cancelled(clinic):
    for event, day in (("S12", "29990131"), ("S13", "29990201")):
        services = f"AIS|1||1^MRT Knie|{day}0800", f"AIS|2||2^Sono Knie|{day}0900"
        await clinic.accept(message(f"SIU^{event}", "SCH|T1", ANNA, *services))
        assert [(e.modality, e.date) for e in clinic.entries()] == [("MR", day), ("US", day)]
    await clinic.accept(message("SIU^S15", "SCH|T1"))
    assert clinic.entries() == []


async def test_the_identifiers_of_another_patient_are_refused(clinic):
    await clinic.add_study("1.5")
    await clinic.accept(order("NW", "P1", "ZDS|1.4", obr={18: "A2"}))
    before = clinic.entries()
    for sent, field in (
        (order("XO", pid=BELA), "PID-3"),
        (order("CA", pid=BELA), "PID-3"),
        (order("NW", "P2", pid=BELA, obr={18: "a2"}), "OBR-18"),
        (order("NW", "P2", "ZDS|1.4", pid=BELA), "ZDS-1"),
        (order("NW", "P2", "ZDS|1.5", pid=BELA), "ZDS-1"),
    ):
        assert await clinic.send(sent) == f"AE {field}"
    assert clinic.entries() == before


async def test_two_senders_may_use_one_order_number(clinic):
    await clinic.accept(order(), order(pid=BELA).replace("PVS", "OTHER"))
    assert len(clinic.entries()) == 2


async def test_an_appointment_is_not_the_order_with_the_same_number(clinic):
    await clinic.accept(order(), message("SIU^S12", "SCH|P1", BELA, "AIS|1||CT|29990101"))
    await clinic.accept(message("SIU^S15", "SCH|P1"))
    assert [each.patient_id for each in clinic.entries()] == ["4711"]


async def priors(node):
    worklist = Worklist.of(node.context.home, node.context.config.config)
    (row,) = (await day_json(worklist, node, node.prefetch, "2999-01-31"))["examinations"]
    return {each.study_uid: each.relation for each in row["timeline"]["studies"]}


async def test_an_order_has_the_priors_with_the_issuer_of_its_sender_and_of_the_clinic(clinic):
    await clinic.add_study("1.1")
    await clinic.add_study("1.2", person=STORED | {"IssuerOfPatientID": "PRAXIS"})
    await clinic.add_study("1.3", person=STORED | {"PatientName": "Other^Twin"})
    await clinic.accept(order())
    assert await priors(clinic.node) == {"1.1": "same", "1.2": "same", "1.3": "possible"}


@pytest.mark.expensive
@pytest.mark.parametrize("decision", ["none", "restricted", "no consent"])
async def test_another_practice_is_asked_only_about_a_patient_who_may_be_named(clinic, decision):
    sued = await clinic.mesh.member("Sued", clinic.local, issuer="SUED", readers_browse=())
    await clinic.add_study("1.1")
    await clinic.add_study("1.2", "K-8", at=sued)
    if decision == "restricted":
        await clinic.node.restrictions.restrict("4711")
    elif decision == "no consent":
        await clinic.node.change_settings({"readers.consent": "opt-in"})
    await clinic.accept(order())
    assert ("1.2" in await priors(clinic.node)) == (decision == "none")
    (patient,) = (each.patient for each in clinic.entries())
    assert bool(await clinic.node.naming.name([patient])) == (decision == "none")


@pytest.mark.parametrize("issuer", ["NORD", "PRAXIS"])
async def test_a_restriction_covers_the_issuers_of_the_clinic_and_of_its_orders(clinic, issuer):
    restrictions = clinic.node.restrictions
    await clinic.add_study("1.1")
    await restrictions.restrict(f"4711^^^{issuer}")
    await clinic.accept(order())
    await clinic.add_study("1.2", person=STORED | {"IssuerOfPatientID": "PRAXIS"})
    await clinic.add_study("1.3", person=STORED | {"IssuerOfPatientID": "OF-A-CD"})
    assert (await restrictions.coverage()).studies.keys() == {"1.1", "1.2"}
    await restrictions.lift(f"4711^^^{issuer}")
    assert not (await restrictions.coverage()).studies


@pytest.mark.expensive
async def test_an_order_is_no_consent_and_is_prefetched_once_there_is_one(clinic, monkeypatch):
    monkeypatch.setattr(prefetcher, "LOW_DISK_BYTES", 0)
    sued = await clinic.mesh.member("Sued", clinic.local, issuer="SUED")
    await clinic.add_study("1.1", person=STORED | {"IssuerOfPatientID": "PRAXIS"}, at=sued)
    await clinic.add_study("1.2")
    both = Clinics(clinic.local, sued)
    async with both.prefetching(**{"readers.consent": "opt-in"}):
        await clinic.accept(order(obr={27: ""}))
        assert not await both.priors()
        assert await clinic.node.consents.all() == []
        assert uids(await sued.find()) == ["1.1"]
        await clinic.node.consents.give("4711^^^PRAXIS")
        await both.settled()
    assert await both.here() == ["1.1", "1.2"]


async def test_only_an_examination_that_is_to_be_done_gets_an_entry(clinic):
    def with_status(code, status):
        return message("ORM^O01", ANNA, f"ORC|{code}|P1|||{status}", "OBR||||^CT head")

    await clinic.accept(with_status("XO", "CM"), order(), order("CA"), with_status("XO", "CA"))
    assert (await clinic.send(order("XO")), clinic.entries()) == ("AE ORC-2", [])
    await clinic.accept(with_status("SC", "SC"))
    assert [each.description for each in clinic.entries()] == ["CT head"]


async def test_of_several_values_the_entry_gets_the_one_that_a_modality_needs(clinic):
    await clinic.node.change_settings({"hl7.modality": "DX"})
    pid = "PID|||X9^^^KV~4711^^^PRAXIS^PI||Alt^Anna^^^^^M~Muster^Anna^^^^^L"
    await clinic.accept(order("NW", "P1", "IPC|||||XR||||The room on the left", pid=pid))
    found = [(e.patient_id, e.patient_name, e.modality, e.station) for e in clinic.entries()]
    assert found == [("4711", "Muster^Anna", "DX", "")]
