"""No chart keeps another person's result, and only staff send one whose patient is in doubt."""

from unittest.mock import AsyncMock

import pytest

from meshpacs.common import workers
from meshpacs.common.errors import LocalFault
from meshpacs.common.problems import Health
from meshpacs.features.practice_software.hl7.mllp import Frame
from meshpacs.features.practice_software.hl7.receiver import Receiver
from meshpacs.features.practice_software.hl7.result_messages import _accepts
from meshpacs.features.practice_software.model import charts
from meshpacs.features.practice_software.patient_changes import (
    PatientChange,
    update_worklist,
)
from meshpacs.features.practice_software.proposals import confirm, dismiss, propose
from meshpacs.node.corrections.patient_corrections import StudyPart, typed_values
from meshpacs.node.corrections.wording import correction_findings, move_findings
from meshpacs.node.erasure.wording import RESULTS_WITHDRAWN, plan_findings
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.node.worklist.practice_file import Source
from tests.dicom.scp.dates import today
from tests.dicom.scp.test_mpps import begun, ended, modality
from tests.features.practice_software.hl7.messages import message
from tests.features.practice_software.results.practice import (
    correct,
    gdt_file,
    image,
    practice_at,
    send_first,
    sent,
)
from tests.node.rejections.sent_files import send
from tests.node.rejections.test_rejections import item
from tests.node.whole_nodes import LocalMesh
from tests.waiting import until
from tests.web.page.sample_patients import browser

ONE = "1.2.3"


@pytest.fixture
async def practice(tmp_path, monkeypatch):
    monkeypatch.setattr(workers, "LEAST_PAUSE_S", 0)
    async with practice_at(tmp_path) as practice:
        await practice.listen()
        yield practice


async def report(practice, **values):
    """A study whose link and report were sent. Returns the report."""
    await practice.examine(ONE, **values)
    signed = await practice.node.service.reports.sign(ONE, "Tumour.", signer="Dr. A")
    assert await practice.settle() == []
    practice.messages.clear()
    return signed


def charted(practice):
    return [
        *zip(
            *(sent(practice, *each) for each in (("PID", 3), ("OBR", 2), ("OBX", 11))), strict=True
        )
    ]


@pytest.mark.parametrize(("is_confirmed", "chart"), [(True, "8"), (False, "7")])
async def test_a_result_waits_for_the_decision_about_a_merge(practice, is_confirmed, chart):
    node = practice.node.service
    old = (await practice.order(ONE)).patient
    change = PatientChange(Source("hl7", "RIS"), old, {"patient_id": "8"}, is_merge=True)
    await practice.store(ONE)
    await practice.settle()
    practice.messages.clear()
    await propose(node, change)
    await update_worklist(node, change)
    await node.reports.sign(ONE, "Tumour.", signer="Dr. A")
    assert (await practice.settle(), practice.messages) == (["refused"], [])
    (proposal,) = await node.practice_store.changes.proposals()
    await (confirm(node, proposal.name) if is_confirmed else dismiss(node, proposal))
    assert (await practice.settle(), sent(practice, "PID", 3)) == ([], [chart])


@pytest.mark.parametrize("name", ["Meier, Anna", None])
async def test_a_correction_withdraws_and_only_staff_send_to_the_new_patient(practice, name):
    await report(practice, AccessionNumber="A1")
    (order,) = await practice.node.service.practice_store.orders.standing()
    assert RESULTS_WITHDRAWN in correction_findings(await correct(practice, ONE, name))
    await practice.settle()
    assert (await practice.settle(), charted(practice)) == (
        ["refused"] * 2,
        [("7", f"P{ONE}", "W")],
    )
    (problem,) = await practice.results.problems()
    assert problem.what == "Results wait until staff have checked their patient: 2."
    assert problem.level is Health.FINE
    assert await send_first(practice) == []
    assert charted(practice)[1:] == [("8", "", "F")] * 2
    assert sent(practice, "OBR", 18) == [order.accession, "", ""]


async def test_a_new_name_and_an_announced_id_withdraw_nothing(practice):
    service = practice.node.service
    await report(practice)
    old = StudyPatient("7", "", "Müller^Eva", "19700131")
    change = PatientChange(Source("hl7", "RIS"), old, {"patient_id": "9"}, is_merge=False)
    await propose(service, change)
    await update_worklist(service, change)
    await confirm(service, (await service.practice_store.changes.proposals())[0].name)
    await correct(practice, ONE, "Neu, Eva", None)
    assert (await practice.settle(), practice.messages) == ([], [])
    await service.erasures.erase(ONE, "wrong-patient", confirmed=True)
    assert (await practice.settle(), charted(practice)) == ([], [("9", f"P{ONE}", "W")])


@pytest.mark.parametrize("reason", ["wrong-patient", "requested"])
@pytest.mark.parametrize("is_whole", [True, False])
async def test_only_an_erasure_as_the_wrong_patients_withdraws(practice, reason, is_whole):
    series = [(await report(practice)).series_uid] * (not is_whole)
    view = await practice.node.service.erasures.erase(ONE, reason, series=series, confirmed=True)
    await practice.settle()
    assert sent(practice, "OBX", 11) == ["W"] * (reason == "wrong-patient")
    assert all("a report or an image" in each for each in sent(practice, "OBX", 5))
    assert ("withdrawal" if practice.messages else "chart keeps") in [*plan_findings(view)][-1]
    for file in practice.node.home.folder.glob("results.sqlite*") if is_whole else ():
        assert b"ller^Eva" not in file.read_bytes()


async def test_results_are_still_withdrawn_after_an_erasure_was_stopped(practice):
    await report(practice, AccessionNumber="A1")
    await practice.node.service.erasures.erase(ONE, "requested", confirmed=True)
    await practice.node.service.erasures.stop(ONE)
    assert (await practice.settle(), practice.messages) == ([], [])
    assert (await correct(practice, ONE)).results_withdrawn
    await practice.settle()
    assert (charted(practice), sent(practice, "OBR", 18)) == ([("7", "", "W")], ["A1"])


async def test_a_move_says_what_becomes_of_the_results(practice):
    await practice.examine("1.2.4")
    part, moves = StudyPart(((await report(practice)).series_uid,)), practice.node.service.moves
    (warning,) = move_findings(await moves.move(ONE, part, "1.2.4", confirmed=False))
    assert "has received results" in warning
    assert RESULTS_WITHDRAWN in move_findings(await moves.move(ONE, part, "1.2.4", confirmed=True))


@pytest.mark.parametrize("has_entry", [True, False])
async def test_an_id_that_only_another_persons_order_or_entry_has_is_in_use(
    practice, monkeypatch, has_entry
):
    await practice.store(ONE, PatientID="99", PatientName="Fremd^Karl", PatientBirthDate="19400101")
    await practice.write(gdt_file())
    (entry,), service = entry_files(practice.node.home), practice.node.service
    if has_entry:
        monkeypatch.setattr(
            service.practice_store.orders, "of_patients", AsyncMock(return_value=[])
        )
    else:
        entry.file.unlink()
    ordered = entry.patient
    with pytest.raises(LocalFault, match="belongs to"):
        await correct(practice, ONE, None, ordered.number)
    values = typed_values(ordered.patient_name, ordered.number, ordered.birth_date, None)
    assert (await service.patient_corrections.correct(ONE, "", values, confirmed=True)).studies


async def test_a_result_whose_acknowledgement_was_lost_is_withdrawn(practice):
    practice.answer = lambda _: None
    await practice.examine(ONE)
    await correct(practice, ONE)
    practice.answer = lambda _: "AA"
    await practice.settle()
    assert charted(practice) == [("7", f"P{ONE}", "W")]


@pytest.mark.parametrize("is_read", [False, True])
@pytest.mark.parametrize("reason", ["wrong-patient", "requested"])
async def test_an_unread_gdt_file_is_removed_and_staff_are_told_of_a_read_one(
    practice, tmp_path, is_read, reason
):
    await practice.set({"hl7.send_to": ""})
    (entry,) = await practice.write(gdt_file())
    await practice.store(ONE, AccessionNumber=entry.accession)
    await practice.settle()
    (file,) = practice.folder.iterdir()
    if is_read:
        file.unlink()
    await practice.node.service.erasures.erase(ONE, reason, confirmed=True)
    waits = is_read and reason == "wrong-patient"
    assert (await practice.settle(), file.exists()) == (["refused"] * waits, False)
    page = await (await browser(practice.node.service, tmp_path)).get("/practice")
    assert ("Müller" in page.body.decode()) == waits
    assert await practice.results.decide("all", send=False) == 0
    for each in await practice.results.unsent():
        await practice.results.decide(each.id, send=False)
    assert await practice.settle() == []


@pytest.mark.parametrize(
    ("title", "values", "reason"),
    [
        ("", {}, charts.FROM_ELSEWHERE),
        ("CT1", {"StudyDate": "20190101"}, charts.FROM_ELSEWHERE),
        ("CT1", {"IssuerOfPatientID": "ELSEWHERE"}, charts.FROM_ELSEWHERE),
        ("", {"PatientID": "7"}, charts.ID_OF_ANOTHER),
    ],
)
async def test_a_study_from_elsewhere_is_not_sent_under_its_own_id(practice, title, values, reason):
    await practice.order("1.9")
    other = {"PatientID": "5", "PatientName": "Fremd^Otto", "PatientBirthDate": "19551103"}
    await send(practice.node, image(ONE, **other | {"StudyDate": today()} | values), title=title)
    await practice.node.service.reports.sign(ONE, "Metastases.", signer="Dr. A")
    await practice.settle()
    assert ({e.reason for e in await practice.results.unsent()}, practice.messages) == (
        {reason},
        [],
    )
    if reason == charts.ID_OF_ANOTHER:
        assert await send_first(practice) == ["refused"]
        await correct(practice, ONE, None, "5")
    assert (await send_first(practice), sent(practice, "PID", 3)[-1]) == ([], "5")


@pytest.mark.parametrize(("title", "sop_class"), [("AI", "2"), ("VIEWER", "7")])
async def test_a_result_about_a_study_of_unknown_owner_waits_for_staff(
    practice, tmp_path, title, sop_class
):
    await LocalMesh(tmp_path, practice.node.nursery).member("Sued", practice.node)
    await practice.node.service.delivery.share(("AI",), None)
    values = {"StudyDate": today(), "SOPClassUID": f"1.2.840.10008.5.1.4.1.1.{sop_class}"}
    await send(practice.node, image(ONE, **values), title=title)
    assert (await practice.settle(), practice.messages) == (["refused"], [])
    assert (await send_first(practice), len(practice.messages)) == ([], 1)


@pytest.mark.parametrize("is_erased", [False, True])
async def test_images_without_an_order_in_another_clinics_study_wait_for_staff(
    practice, tmp_path, is_erased
):
    sued = await LocalMesh(tmp_path, practice.node.nursery).member("Sued", practice.node)
    await send(sued, image(ONE, StudyDate=today()))
    await practice.node.fetch(ONE)
    if is_erased:
        await sued.service.erasures.erase(ONE, "requested", confirmed=True)
        await until(lambda: practice.node.context.archive.absent_studies([ONE]))
    await practice.store(ONE, 2, StudyDate=today())
    await sued.fetch(ONE)  # which has this clinic sign its manifest
    assert (await practice.settle(), practice.messages) == (["refused"], [])


@pytest.mark.parametrize(("issuer", "waits"), [("", True), ("ELSEWHERE", False)])
async def test_a_new_study_is_not_sent_under_the_id_of_another_persons_study(
    practice, issuer, waits
):
    await practice.order("1.9")
    otto = {"PatientID": "5", "PatientName": "Fremd^Otto", "PatientBirthDate": "19551103"}
    await practice.store("1.8", StudyDate="20190101", IssuerOfPatientID=issuer, **otto)
    await practice.store(ONE, StudyDate=today(), PatientID="5")
    await practice.settle()
    assert [e.reason for e in await practice.results.unsent()] == [charts.ID_OF_ANOTHER] * waits
    assert sent(practice, "PID", 3) == ([] if waits else ["5"])


async def test_each_order_of_a_study_gets_its_own_result(practice):
    await practice.order(ONE)
    await practice.order(ONE, placer="second")
    await practice.store(ONE)
    await practice.settle()
    assert sent(practice, "OBR", 2) == [f"P{ONE}", "second"]
    assert len({*sent(practice, "MSH", 10)}) == 2


def test_an_acknowledgement_with_a_wrong_byte_counts():
    assert _accepts(b"MSH|^~\\&|||||||ACK|1|P|2.5||||||UNICODE UTF-8\rMSA|AA|7|gepr\xfcft\r", "7")


async def test_staff_may_send_a_result_while_its_withdrawal_is_queued(practice):
    await report(practice)
    practice.answer = lambda _: None
    await correct(practice, ONE)
    await practice.results.decide((await practice.results.unsent())[0].id, send=True)
    practice.answer = lambda _: "AA"
    await practice.settle()
    assert (await practice.settle(), sent(practice, "PID", 3)) == ([], ["7", "8", "8"])


async def test_a_result_has_no_number_of_another_patient_or_clinic(practice):
    accession = (await practice.order("1.9")).accession
    await practice.store(ONE, AccessionNumber=accession, PatientID="8", StudyDate=today())
    await send(practice.node, image("1.5", AccessionNumber="X", IssuerOfPatientID="CD"), title="")
    await practice.node.service.reports.sign("1.5", "As before.", signer="Dr. A")
    await practice.settle()
    assert sent(practice, "OBR", 18) == ["", ""]
    patients = zip(sent(practice, "PID", 3), sent(practice, "PID", 3, 4), strict=True)
    assert sorted(patients) == [("7", "NORD"), ("8", "")]


async def test_each_order_that_a_modality_has_grouped_gets_its_result(practice):
    requests = [item(AccessionNumber=(await practice.order(e)).accession) for e in ("1.8", "1.9")]
    await practice.store(ONE, RequestAttributesSequence=requests)
    await practice.settle()
    assert sorted(sent(practice, "OBR", 2)) == ["P1.8", "P1.9"]


@pytest.mark.parametrize("signs_first", [False, True])
async def test_a_wrong_worklist_entry_gets_a_new_study_and_no_result(practice, signs_first):
    service = practice.node.service
    async with modality(practice.node) as ct:
        await ct.create(begun(study=ONE))
        await practice.examine(ONE)
        if signs_first:
            await service.reports.sign(ONE, "Tumour.", signer="Dr. A")
            await practice.settle()
            practice.messages.clear()
        await ct.set(ended(f"{ONE}.1.1", status="DISCONTINUED", reason="110514"))
    await service.decisions.worker.catch_up()
    await service.reports.sign(ONE, "Large.", signer="Dr. A")
    await practice.settle()
    assert {*await practice.settle()} == {"refused"}
    assert sent(practice, "OBX", 11) == ["W"] * signs_first
    (order,), (entry,) = (
        await service.practice_store.orders.standing(),
        entry_files(practice.node.home),
    )
    assert order.study_uid == entry.study_uid == (await practice.order(ONE)).study_uid != ONE
    obr = f"OBR|1|P{ONE}{'|' * 23}F"
    text = message("ORU^R01", "PID|||7||Müller^Eva", obr, "OBX|1|TX|||Text", f"ZDS|{ONE}")
    assert b"waits for" in await Receiver(service, service.reports).answer(Frame(text.encode()), "")
    assert await send_first(practice) == []


async def test_a_report_whose_images_were_all_another_patients_says_so(practice, tmp_path):
    await report(practice)
    service = practice.node.service
    await service.erasures.erase(ONE, "wrong-patient", series=[f"{ONE}.1"], confirmed=True)
    await practice.settle()
    assert (await practice.settle(), sent(practice, "OBX", 11)) == ([], ["W"])
    page = await (await browser(service, tmp_path)).get(f"/images/{ONE}/reports/print")
    assert b"No images of this study" in page.body


@pytest.mark.parametrize("way", ["unlink", "undo"])
async def test_a_merge_that_is_taken_back_withdraws_from_the_surviving_chart(practice, way):
    service = practice.node.service
    await report(practice)
    old = StudyPatient("7", "", "Müller^Eva", "19700131")
    values = {"patient_id": "9", "patient_name": "Brumsel^Otto"}
    await propose(
        service, change := PatientChange(Source("hl7", "RIS"), old, values, is_merge=True)
    )
    await update_worklist(service, change)
    await confirm(service, (await service.practice_store.changes.proposals())[0].name)
    await service.reports.sign(ONE, "Benign.", signer="Dr. A")
    assert (await practice.settle(), sent(practice, "PID", 3)) == ([], ["9"])
    if way == "unlink":
        view = await service.linked_patients.unlink(old.patient_id, "Eva")
    else:
        view = await service.patient_corrections.correct(ONE, "", None, confirmed=True)
    await practice.settle()
    assert view.results_withdrawn
    assert ("9", f"P{ONE}", "W") in charted(practice)


@pytest.mark.parametrize("is_linked", [False, True])
async def test_a_cd_that_is_linked_with_another_id_holds_back_no_result(practice, is_linked):
    otto = {"PatientName": "Fremd^Otto", "PatientBirthDate": "19551103", "StudyDate": "20190101"}
    await practice.store("1.7", PatientID="6", **otto)
    await practice.store("1.8", PatientID="5", IssuerOfPatientID="ELSEWHERE", **otto)
    if is_linked:
        await practice.node.service.match_decisions.decide("1.7", "1.8", "dora", same=True)
    await practice.store(ONE, StudyDate=today(), PatientID="5")
    await practice.settle()
    assert sent(practice, "PID", 3) == (["5"] if is_linked else [])
