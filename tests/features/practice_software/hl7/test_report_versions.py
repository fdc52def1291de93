"""A report's versions follow its sender, and reach only the examination that they name."""

from itertools import permutations

import pytest

from meshpacs.common import limits
from meshpacs.features.practice_software import waiting
from meshpacs.features.practice_software.hl7.early_reports import EarlyReports
from meshpacs.features.practice_software.proposals import confirm
from meshpacs.node.worklist.practice_file import Source
from tests.features.practice_software.hl7.messages import ANNA, message, order, result, segment
from tests.features.practice_software.results.practice import image
from tests.node.rejections.sent_files import send
from tests.node.rejections.test_rejections import item
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import ANNA as STORED
from tests.web.page.sample_patients import browser


def version(status, minute, text=None, **more):
    """A report that was signed and sent in this minute."""
    at, obx = (
        f"2026010112{minute:02}",
        segment("OBX", {2: "TX", 5: text or f"{status}{minute}", 11: status}),
    )
    obr = {22: at, 25: "C" if status == "W" else status} | more.pop("obr", {})
    return result(obx, obr=obr, **more).replace("20270101120000", f"{at}00")


async def valid(clinic, uid="1.1"):
    stored = await clinic.node.reports.stored(uid)
    return [each.text for each in stored if not each.is_replaced and each.status != "withdrawn"]


@pytest.mark.expensive
@pytest.mark.parametrize(("states", "wanted"), [("PFC", ["C2"]), ("FCW", []), ("FWF", ["F2"])])
async def test_the_same_version_is_valid_in_any_order_of_arrival(clinic, states, wanted):
    for n, minutes in enumerate(permutations(range(3))):
        await clinic.add_study(f"1.{n}", accession=f"A{n}")
        await clinic.accept(*(version(states[e], e, obr={18: f"A{n}"}) for e in minutes))
        assert await valid(clinic, f"1.{n}") == wanted, minutes


@pytest.mark.parametrize("status", ["W", "X"])
async def test_a_withdrawn_report_is_gone_from_the_printout_and_dicomweb(clinic, tmp_path, status):
    await clinic.add_study()
    await clinic.accept(version("F", 1, "Tumour."), version("C", 2, "Large tumour."))
    async with web_client(clinic.node, tmp_path / "client") as web:
        first, _ = await clinic.node.reports.stored("1.1")
        path = f"/studies/1.1/series/{first.series_uid}/instances/{first.uid}/rendered"
        assert (await web.get(path, "text/plain")).text.startswith("No longer valid")
        await clinic.accept(version(status, 3))
        assert (
            "umour" not in (await web.get("/studies/1.1/metadata", "application/dicom+json")).text
        )
    page = (await (await browser(clinic.node, tmp_path)).get("/images/1.1/reports/print")).body
    assert b"has withdrawn a report" in page
    assert b"umour" not in page


async def test_a_withdrawal_ends_the_wait_of_its_report(clinic):
    assert await clinic.send(version("F", 1)) == "AE OBR-18"
    await clinic.accept(version("W", 2))
    assert await clinic.store.refused.waiting() == []


async def test_a_withdrawal_is_not_accepted_while_its_report_stays(clinic):
    await clinic.add_study()
    merged = ANNA.replace("4711", "9")
    await clinic.accept(version("F", 1), message("ADT^A40", merged, "MRG|4711^^^PRAXIS"))
    assert await clinic.send(version("W", 2, pid=merged)) == "AE OBR-18"
    assert await clinic.send(version("W", 2, obr={2: "other"})) == "AE OBR-18"
    await waiting.retry(clinic.node, [(await clinic.store.refused.waiting())[1].name], "1.1")
    assert await valid(clinic) == []


async def test_a_replacement_that_comes_first_ends_its_original(clinic):
    await clinic.add_study()
    for event, number, parent in ("T10", "2", "1"), ("T02", "1", ""):
        txa = segment("TXA", {4: f"20260101120{number}", 12: number, 13: parent, 15: "A1"})
        await clinic.accept(message(f"MDM^{event}", ANNA, txa, f"OBX|1|TX|||{event}"))
    assert await valid(clinic) == ["T10"]


async def test_a_change_of_status_and_a_cancellation_need_no_content(clinic):
    await clinic.add_study()

    async def after(event, state, *more):
        txa = segment("TXA", {12: "1", 15: "A1", 17: state})
        await clinic.accept(message(f"MDM^{event}", ANNA, txa, *more))
        return [(e.status, e.is_replaced) for e in await clinic.node.reports.stored("1.1")]

    await after("T02", "PA", "OBX|1|TX|||Text")
    assert await after("T03", "AU") == [("preliminary", True), ("final", False)]
    assert await after("T11", "AU") == [("withdrawn", False)]


async def test_an_unfinished_message_never_becomes_a_final_report(clinic):
    await clinic.add_study()
    assert await clinic.send(result().replace("|P|2.5.1", "|T|2.5.1")) == "AR MSH-11"
    assert await clinic.send(result() + "DSC|1\r") == "AE DSC-1"
    await clinic.accept(
        result("OBX|1|TX|||Right clear.||||||F", "OBX|2|TX|||Left", "ADD| not.||||||P")
    )
    (report,) = await clinic.node.reports.stored("1.1")
    assert (report.status, report.text) == ("preliminary", "Right clear.\nLeft not.")


async def test_a_report_that_fits_two_examinations_waits_until_staff_choose(clinic, tmp_path):
    await clinic.accept(
        *(order("NW", "P1", f"ZDS|1.{n}", obr={18: "A1", 19: f"R{n}"}) for n in (1, 2))
    )
    await clinic.add_study("1.1")
    assert await clinic.send(result(obr={19: "R2"})) == await clinic.send(result()) == "AE OBR-18"
    await clinic.accept(version("F", 1, obr={19: "R1"}))
    await clinic.add_study("1.2")
    assert (
        await waiting.retry(clinic.node, [e.name for e in await clinic.store.refused.waiting()])
    ).applied == 1
    staff, (refused,) = await browser(clinic.node, tmp_path), await clinic.store.refused.waiting()
    choice = (await staff.get("/practice")).body.decode().split('name="study" value="1.2"')[1]
    assert "Muster, Anna · 1970-01-01" in choice.partition("</label>")[0]
    await clinic.add_study("1.3", "8", accession="A3")
    assert (await waiting.retry(clinic.node, [refused.name], "1.3")).applied == 0
    await staff.post("/practice", {"retry": refused.name, "study": "1.2"})
    assert (await valid(clinic), await clinic.store.refused.waiting()) == (["F1"], [])


async def test_staff_correct_the_mistyped_id_of_a_reports_study_under_to_do(clinic, tmp_path):
    await clinic.add_study("1.1", "8")
    assert await clinic.send(version("F", 1)) != "AA"
    staff, (refused,) = await browser(clinic.node, tmp_path), await clinic.store.refused.waiting()
    path = "/patients/1.1/correct?todo"
    assert path in (await staff.get("/todo")).body.decode()
    await staff.post(path, {"number": refused.patients[0].number, "confirmed": "yes"})
    assert (await valid(clinic), await clinic.store.refused.waiting()) == (["F1"], [])


async def test_a_study_with_a_mistyped_birth_date_is_offered_only_for_correction(clinic, tmp_path):
    await clinic.add_study(
        "1.1", person={"PatientName": "Muster^Anna", "PatientBirthDate": "19700102"}
    )
    assert await clinic.send(version("F", 1)) != "AA"
    page = (await (await browser(clinic.node, tmp_path)).get("/todo")).body.decode()
    assert "/patients/1.1/correct?todo" in page
    assert "Apply to this study" not in page


async def choose(clinic, report, study_uid):
    assert await clinic.send(report) != "AA"
    (refused,) = await clinic.store.refused.waiting()
    assert (await waiting.retry(clinic.node, [refused.name], study_uid)).applied == 1


async def test_the_study_that_staff_have_chosen_gets_the_later_versions_of_a_document(clinic):
    def document(event, number, parent=""):
        txa = segment("TXA", {4: f"202601010{number}", 12: number, 13: parent, 15: "A1"})
        return message(f"MDM^{event}", ANNA, txa, f"OBX|1|TX|||v{number}")

    await clinic.add_study("1.1")
    await clinic.add_study("1.2")
    await choose(clinic, document("T02", "1"), "1.2")
    await clinic.accept(document("T10", "2", "1"), document("T10", "3", "2"))
    assert await clinic.send(document("T02", "4")) == "AE TXA-14"
    assert (await valid(clinic), await valid(clinic, "1.2")) == ([], ["v3"])


async def test_a_version_without_a_number_follows_the_choice_until_it_fits_another_study(clinic):
    await clinic.add_study(accession="typo")
    await choose(clinic, version("P", 1), "1.1")
    await clinic.accept(version("F", 2))
    assert await clinic.send(version("F", 3, obr={18: "A2"})) == "AE OBR-18"
    await clinic.add_study("1.2")
    assert await clinic.send(version("W", 4)) == "AE OBR-18"
    assert (await valid(clinic), await valid(clinic, "1.2")) == (["F2"], [])


@pytest.mark.parametrize(("reason", "left"), [("wrong-patient", 1), ("requested", 0)])
async def test_a_report_goes_on_waiting_if_the_last_study_was_not_its_patients(
    clinic, reason, left
):
    await clinic.add_study(accession="other")
    assert await clinic.send(result()) == "AE OBR-18"
    await clinic.node.erasures.erase("1.1", reason, confirmed=True)
    assert len(await clinic.store.refused.waiting()) == left


@pytest.mark.parametrize("has_images", [False, True])
async def test_the_withdrawal_of_one_knees_report_leaves_the_others(clinic, tmp_path, has_images):
    await clinic.accept(
        *(order("NW", "P1", f"ZDS|1.{n}", obr={18: "A1", 19: f"R{n}"}) for n in (1, 2))
    )
    for uid in ("1.1", "1.2") * has_images:
        await clinic.add_study(uid)
    for each in version("F", 1, "<b>Tear"), version("F", 2, "Normal"), version("W", 3, "<b>Tear"):
        assert await clinic.send(each) == "AE OBR-18"
    for uid in ("1.1", "1.2") * (not has_images):
        await clinic.add_study(uid)
    page = (await (await browser(clinic.node, tmp_path)).get("/practice")).body.decode()
    assert "<b>Withdrawn</b> <bdi>A1 · &lt;b&gt;Tear" in page
    left, right, withdrawal = await clinic.store.refused.waiting()
    for each, uid in (withdrawal, "1.1"), (right, "1.2"), (left, "1.1"):
        assert (await waiting.retry(clinic.node, [each.name], uid)).applied == 1
    assert (await valid(clinic), await valid(clinic, "1.2")) == ([], ["Normal"])


@pytest.mark.parametrize("number", ["4711", "8"])
@pytest.mark.parametrize(("event", "txa"), [("T10", {12: "2", 13: "1"}), ("T11", {12: "1"})])
async def test_a_message_waits_while_the_document_that_it_ends_is_in_another_study(
    clinic, number, event, txa
):
    await clinic.add_study()
    await clinic.add_study("1.2", number, accession="A2")
    await clinic.accept(
        message("MDM^T02", ANNA, segment("TXA", {12: "1", 15: "A1"}), "OBX|1|TX|||a")
    )
    pid, txa = ANNA.replace("4711", number), segment("TXA", txa | {15: "A2"})
    assert await clinic.send(message(f"MDM^{event}", pid, txa, "OBX|1|TX|||b")) == "AE TXA-14"
    (refused,), (old,) = (
        await clinic.store.refused.waiting(),
        await clinic.node.reports.stored("1.1"),
    )
    assert (await waiting.retry(clinic.node, [refused.name], "1.2")).applied == 0
    await clinic.node.erasures.erase("1.1", "faulty", series=[old.series_uid], confirmed=True)
    assert (await waiting.retry(clinic.node, [refused.name])).applied == 1
    assert (await valid(clinic), await valid(clinic, "1.2")) == ([], ["b"] * (event == "T10"))


async def test_a_document_number_is_enough_to_find_a_stored_report(clinic):
    await clinic.add_study()
    for event, txa in ("T02", {12: "1", 15: "A1"}), ("T06", {12: "2", 13: "1"}), ("T11", {12: "1"}):
        await clinic.accept(
            message(f"MDM^{event}", ANNA, segment("TXA", txa), f"OBX|1|TX|||{event}")
        )
    assert await valid(clinic) == ["T06"]


async def test_the_side_tells_apart_two_studies_that_have_only_the_accession_number(clinic):
    for n, side in enumerate(("left", "right")):
        await clinic.accept(order("NW", f"P{n}", obr={4: f"^Knee {side}", 18: "A1"}))
        values = {"AccessionNumber": "A1", "StudyDescription": f"Knee {side}"}
        await send(clinic.local, image(f"1.{n}", PatientID="4711", **values, **STORED))
    await clinic.accept(result(obr={2: "P1"}))
    assert (await valid(clinic, "1.0"), await valid(clinic)) == ([], ["No fracture."])


async def test_a_waiting_report_follows_its_patients_new_id(clinic):
    await clinic.accept(order(obr={18: "A1"}))
    assert await clinic.send(result()) == "AE OBR-18"
    await clinic.accept(message("ADT^A47", ANNA.replace("4711", "987654"), "MRG|4711^^^PRAXIS"))
    await clinic.add_study(number="987654")
    await EarlyReports(clinic.node, clinic.receiver)._retry_for({"1.1": (0, 0)})
    assert await valid(clinic) == ["No fracture."]
    await clinic.node.erasures.erase("1.1", "requested", confirmed=True)
    assert await clinic.store.changes.later_ids(Source("hl7", "PVS", "PRAXIS"), "4711") == []


async def test_a_confirmed_merge_ends_the_wait_of_a_report(clinic):
    await clinic.add_study()
    await clinic.accept(message("ADT^A40", merged := ANNA.replace("4711", "9"), "MRG|4711"))
    assert await clinic.send(result(pid=merged)) == "AE PID-3"
    await confirm(clinic.node, (await clinic.store.changes.proposals())[0].name)
    assert (await valid(clinic), await clinic.store.count_waiting()) == (["No fracture."], 0)


async def test_the_reports_of_two_examinations_in_one_study_are_both_valid(clinic):
    await clinic.add_study()
    await clinic.accept(
        *(version("F", n, obr={2: f"P{n}"}) for n in (1, 2)), version("C", 3, obr={2: "P1"})
    )
    assert await valid(clinic) == ["F2", "C3"]


async def test_a_combined_report_reaches_each_of_its_studies_once(clinic):
    await clinic.add_study()
    await clinic.add_study("1.2", accession="A2")
    parts = [
        f"ORC|{code}|P{n}\r" + segment("OBR", {18: accession, 25: "Final"})
        for n, (code, accession) in enumerate((("CN", "A1"), ("CN", "A1"), ("RE", "A2")))
    ]
    await clinic.accept(message("ORU^R01", ANNA, *parts, "OBX|1|TX|||Normal."))
    assert await valid(clinic) == await valid(clinic, "1.2") == ["Normal."]


async def test_a_report_that_cannot_wait_is_not_said_to_wait(clinic, monkeypatch):
    monkeypatch.setattr(limits, "MAX_REFUSED_MESSAGES", 0)
    msa = (await clinic.ack(result())).first("MSA")
    assert (msa.text(1), "not kept" in msa.text(3)) == ("AR", True)


def at(status, signed, text, of_obx=""):
    """A report with this OBR-22, whose message is sent now."""
    return result(f"OBX|1|TX|||{text}||||||{of_obx}", obr={22: f"20260101{signed}", 25: status})


@pytest.mark.parametrize(
    ("messages", "wanted"),
    [
        ("F,01,base Addendum,02,a Addendum,03,b Addendum,04,a,W", "base b"),
        ("F,01,base Addendum,02,a C,03,a,W", "base"),
        ("F,01,base Addendum,02,a X,03,", ""),
        ("Addendum,03,a,W Addendum,02,a F,01,base", "base"),
        ("Addendum,02,a F,01,base", "a base"),
        ("F,01,one F,03,two X,02,", "two"),
        ("F,01,one C,03,two X,01,", ""),
        ("F,090030,wrong C,0900,right", "right"),
        ("F,090030,wrong C,,right", "right"),
    ],
)
async def test_the_senders_times_and_statuses_decide(clinic, messages, wanted):
    await clinic.add_study()
    await clinic.accept(*(at(*each.split(",")) for each in messages.split()))
    assert await valid(clinic) == wanted.split()


@pytest.mark.parametrize("arrival", ["312", "321", "231"])
async def test_a_chain_of_replacements_has_one_valid_end(clinic, arrival):
    await clinic.add_study()
    for n in map(int, arrival):
        txa = segment("TXA", {4: f"202601010{n}", 12: str(n), 13: str(n - 1), 15: "A1"})
        await clinic.accept(
            message("MDM^T10" if n > 1 else "MDM^T02", ANNA, txa, f"OBX|1|TX|||v{n}")
        )
    assert await valid(clinic) == ["v3"]
    for number, wanted in ("2", ["v3"]), ("3", []):
        await clinic.accept(
            message("MDM^T03", ANNA, segment("TXA", {12: number, 15: "A1", 19: "OB"}))
        )
        assert await valid(clinic) == wanted


async def test_without_another_status_that_of_the_order_counts(clinic):
    await clinic.add_study()
    for orc, status in ("RE|P1|||Prelim", "preliminary"), ("CA|P1", "withdrawn"):
        parts = f"ORC|{orc}", segment("OBR", {18: "A1"}), "OBX|1|TX|||Text"
        await clinic.accept(message("ORU^R01", ANNA, *parts))
        assert [each.status for each in await clinic.node.reports.stored("1.1")] == [status]


async def test_a_report_about_the_other_side_waits(clinic):
    await clinic.accept(order(obr={18: "A1", 46: "L"}))
    await clinic.add_study()
    assert await clinic.send(result(obr={46: "R"})) == "AE OBR-18"


async def test_an_accession_number_does_not_lead_to_a_study_of_the_other_side(clinic):
    knee = image(
        "1.1", PatientID="4711", AccessionNumber="A1", StudyDescription="Knie rechts", **STORED
    )
    await send(clinic.local, knee)
    assert await clinic.send(result(obr={4: "^Knee left"})) == "AE OBR-18"
    await clinic.accept(result(obr={4: "^Knee right"}))
    assert await valid(clinic) == ["No fracture."]


async def test_a_report_finds_the_study_in_which_its_order_is_grouped(clinic):
    requests = [item(AccessionNumber=each) for each in ("A1", "A2")]
    await send(
        clinic.local, image("1.1", PatientID="4711", RequestAttributesSequence=requests, **STORED)
    )
    await clinic.accept(result(obr={18: "A2"}))
    assert await valid(clinic) == ["No fracture."]


async def test_a_document_of_0_4_0_is_withdrawn_only_if_it_is_the_only_one(clinic):
    await clinic.add_study()
    for text in "Findings.", "Addendum.":
        await clinic.node.reports.receive("1.1", "key", text)
    cancellation = message("MDM^T11", ANNA, segment("TXA", {12: "2", 15: "A1"}))
    assert (await clinic.send(cancellation), await valid(clinic)) == ("AE TXA-14", ["Addendum."])


async def test_an_old_study_with_the_accession_number_of_an_order_gets_no_report(clinic):
    await clinic.accept(order(obr={18: "A1"}))
    old = image("1.1", PatientID="4711", AccessionNumber="A1", StudyDate="20200101", **STORED)
    await send(clinic.local, old, title="")
    assert await clinic.send(result()) == "AE OBR-18"
