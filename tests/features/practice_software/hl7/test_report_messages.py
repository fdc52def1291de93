"""A result becomes the report of the study that it names, and of no other patient's."""

import re
from base64 import encodebytes

import pytest

from meshpacs.features.practice_software.hl7.early_reports import EarlyReports
from meshpacs.features.practice_software.proposals import confirm
from meshpacs.features.reports.included import IncludedReports
from tests.features.practice_software.hl7.messages import ANNA, message, order, result, segment
from tests.web.page.sample_patients import BELA, browser

PDF = encodebytes(b"%PDF-1.4\n" + b" " * 2000 + b"\n%%EOF\n").decode()


@pytest.mark.parametrize("event", ["A40", "A47"])
@pytest.mark.parametrize("name", ["Muster", "Neu"])
async def test_a_report_under_a_former_id_is_filed_but_a_twins_waits(clinic, event, name):
    await clinic.add_study()
    present = ANNA.replace("4711", "4712").replace("Muster", name)
    await clinic.accept(message(f"ADT^{event}", present, "MRG|4711^^^PRAXIS"))
    (proposal,) = await clinic.store.changes.proposals()
    await confirm(clinic.node, proposal.name)
    for pid in ANNA, present:
        assert await clinic.send(result(pid=pid.replace("Anna", "Berta"))) == "AE PID-3"
    await clinic.accept(result().replace("PVS", "DICTATION"))
    assert len(await clinic.node.reports.stored("1.1")) == 1


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_text_waits_for_its_images_and_is_stored_once(clinic, nursery, restarts):
    worker = EarlyReports(clinic.node, clinic.receiver).worker
    if not restarts:
        await nursery.start(worker.run)
        await worker.catch_up()
    assert await clinic.send(result(obr={18: "A2"})) == "AE OBR-18"
    lines = r"OBX|1|FT|^Findings||a\F\b <i>\.br\Müller & Co~end", "OBX|2|NM|^Size||4|mm"
    assert await clinic.send(result(*lines)) == "AE OBR-18"
    await clinic.add_study()
    if restarts:
        await nursery.start(worker.run)
    await worker.catch_up()
    assert len(await clinic.node.reports.stored("1.1")) == await clinic.store.count_waiting() == 1
    await clinic.accept(result(*lines))
    (report,) = await clinic.node.reports.stored("1.1")
    assert report.text == "Findings:\na|b <i>\nMüller & Co\nend\n\nSize:\n4 mm"
    assert "Weber" in report.signer


async def test_a_pdf_finds_its_study_by_the_order_number(clinic):
    await clinic.accept(order())
    await clinic.add_study(accession=clinic.entries()[0].accession)
    txa = segment("TXA", {14: "P1", 17: "AU"})
    whole, cut = (f"OBX|1|ED|||^AP^PDF^Base64^{each}" for each in (PDF, PDF[:76]))
    assert await clinic.send(message("MDM^T02", ANNA, txa, cut)) == "AE OBX-5"
    await clinic.accept(message("MDM^T02", ANNA, txa, whole))
    assert [each.is_pdf for each in await clinic.node.reports.stored("1.1")] == [True]


async def test_an_addendum_leaves_the_findings_valid_and_a_correction_replaces_them(
    clinic, tmp_path
):
    await clinic.add_study()
    person, txa = await browser(clinic.node, tmp_path), segment("TXA", {15: "A1", 17: "AU"})

    async def printed_after(event, text):
        await clinic.accept(message(f"MDM^{event}", ANNA, txa, f"OBX|1|TX|||{text}"))
        page = (await person.get("/images/1.1/reports/print")).body.decode()
        return re.findall(r"<h2>(.*?)</h2>\s*(?:<p class=.notice.>(Replaced))?", page)

    assert await printed_after("T02", "Nodule.") == [("Report", "")]
    assert await printed_after("T06", "Phoned.") == [("Report", ""), ("Addendum", "")]
    findings, addendum, corrected = await printed_after("T10", "No nodule.")
    assert (findings[1], addendum[1], corrected[1]) == ("Replaced", "", "")


@pytest.mark.parametrize(
    ("messages", "expected"),
    [  # event, TXA-12, TXA-13, TXA-17; Report or Addendum, in lower case if it is replaced
        ("T02,1,,AU T06,2,1,AU T10,3,2,AU T10,4,2,AU", "RaaA"),
        ("T02,1,,AU T06,2,1,AU T08,2,1,AU T10,3,1,AU", "raAR"),
        ("T02,1,,AU T06,2,1,PA T04,2,1,AU", "RaA"),
        ("T02,1,,AU T06,2,1,PA T06,2,1,AU", "RaA"),
        ("T02,1,,PA T06,1,,AU T06,1,,AU T04,1,,AU", "rAAR"),
        ("T02,,,AU T06,,,AU T10,3,2,AU T02,,,AU", "rArR"),
        ("T02,1,,AU T02,1,,PA", "RR"),
        ("T02,1,,AU T02,1,,PA T08,1,,AU", "rrR"),
    ],
)
async def test_the_document_numbers_decide_what_is_replaced(clinic, messages, expected):
    await clinic.add_study()
    for n, each in enumerate(messages.split()):
        event, number, parent, state = each.split(",")
        txa = segment("TXA", {12: number, 13: parent, 15: "A1", 17: state})
        text, at = f"OBX|1|TX|||Text {n}", f"20261201120{n}30"
        await clinic.accept(message(f"MDM^{event}", ANNA, txa, text, at=at))
    stored = await clinic.node.reports.stored("1.1")
    assert "".join("RAra"[e.is_addendum + 2 * e.is_replaced] for e in stored) == expected
    warnings = map(IncludedReports(reports=stored).warnings, stored)
    assert ["Replaced" in str(each) for each in warnings] == [*map(str.islower, expected)]


async def test_the_text_and_pdf_of_one_message_do_not_replace_each_other(clinic):
    await clinic.add_study()
    pdf, txa = f"OBX|2|ED|||^AP^PDF^Base64^{PDF}", segment("TXA", {12: "1", 15: "A1"})
    for event, replaced in ("T02", [False] * 2), ("T08", [True, True, False, False]):
        await clinic.accept(message(f"MDM^{event}", ANNA, txa, "OBX|1|TX|||Text", pdf))
        assert [each.is_replaced for each in await clinic.node.reports.stored("1.1")] == replaced


async def test_a_report_never_reaches_the_study_of_another_patient(clinic):
    await clinic.add_study()
    await clinic.add_study("1.2", "8", BELA, "A2")
    await clinic.add_study("1.3", accession="A3")
    await clinic.add_study("1.4", accession="A3")
    for sent, field in (
        (result(obr={18: "A2"}), "PID-3"),
        (result("OBX|1|ST|113014||1.2", "OBX|2|TX|||Text"), "PID-3"),
        (result(pid=ANNA.replace("4711", "4712")), "PID-3"),
        (result(pid=ANNA.replace("Anna", "Berta")), "PID-3"),
        (result(pid=ANNA.replace("1970", "1971")), "PID-3"),
        (result(pid="PID|||4711"), "PID-3"),
        *((result(obr={18: each}), "OBR-18") for each in ("", "A*", "A3")),
        (result(obr={25: "?"}), "OBR-25"),
    ):
        assert await clinic.send(sent) == f"AE {field}"
    assert [await clinic.node.reports.stored(f"1.{n}") for n in range(1, 5)] == [[]] * 4


@pytest.mark.expensive
async def test_messages_apply_to_no_study_of_another_clinic_and_to_no_erased_one(clinic):
    await clinic.add_study(at=await clinic.mesh.member("Sued", clinic.local, issuer="PRAXIS"))
    await clinic.local.fetch("1.1")
    await clinic.add_study("1.2")
    await clinic.node.erasures.erase("1.2", "requested", confirmed=True)
    assert await clinic.send(result()) == "AE OBR-18"
    await clinic.accept(message("ADT^A08", ANNA.replace("Muster", "Neu")))
    assert await clinic.store.changes.proposals() == []


async def test_a_pdf_may_be_spread_over_several_observations(clinic):
    await clinic.add_study()
    padded = [encodebytes(each).decode() for each in (b"%PDF-1.5\n ", b"\n%%EOF\n")]
    pieces = [f"OBX||ED|||^AP^PDF^Base64^{each}" for each in (PDF[:99], PDF[99:], *padded)]
    assert await clinic.send(result(*pieces[:3])) == "AE OBX[3]-5"
    await clinic.accept(result(*pieces))
    assert [each.is_pdf for each in await clinic.node.reports.stored("1.1")] == [True, True]
