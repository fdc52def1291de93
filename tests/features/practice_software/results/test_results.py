"""Results reach the practice software when they are due, once, and as the archive has them then."""

import ssl

import pytest

from meshpacs.common import workers
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.problems import Health
from meshpacs.dicom.tls_key_store import create_credentials
from meshpacs.features.practice_software import waiting
from meshpacs.features.practice_software.results import results, watcher
from meshpacs.node.core.checks import STAFF_GRACE_US
from meshpacs.node.worklist import finished_studies
from tests.dicom.scp.dates import today
from tests.dicom.scp.test_mpps import begun, ended, modality
from tests.features.practice_software.results.practice import (
    correct,
    image,
    practice_at,
    send_first,
    sent,
)
from tests.node.rejections.sent_files import STUDY, send
from tests.node.rejections.test_rejections import WRONG, note
from tests.node.whole_nodes import LocalMesh
from tests.waiting import until
from tests.web.page.sample_patients import browser

ONE, TWO = "1.2.3", "1.2.4"
TEXT = "a|b^c&d~e\\f\nPID|1||8\n<b>≤ 5 mm"


@pytest.fixture
async def practice(tmp_path, monkeypatch):
    monkeypatch.setattr(workers, "LEAST_PAUSE_S", 0)
    async with practice_at(tmp_path) as practice:
        await practice.listen()
        yield practice


async def test_images_report_and_addendum_are_each_sent_once_and_in_order(practice):
    service = practice.node.service
    await practice.order(ONE, version="2.3", charset="8859/1")
    await practice.store(ONE, PatientName="Mü|ller&^Eva")
    await practice.settle()
    await practice.store(ONE, 2, PatientName="Mü|ller&^Eva")
    await service.reports.sign(ONE, TEXT, signer="Dr. A^B")
    await service.reports.sign(ONE, "Later.", signer="Dr. C")
    await service.reports.receive(ONE, "key", "From the practice software.")
    assert await practice.settle() == []
    assert sent(practice, "OBR", 25) == ["R", "F", "C"]
    assert sent(practice, "MSH", 18) == ["8859/1", "UNICODE UTF-8", "UNICODE UTF-8"]
    for place, text in {("MSH", 5): "RIS", ("MSH", 12): "2.3", ("PID", 5): "Mü|ller&"}.items():
        assert {*sent(practice, *place)} == {text}
    link, report, addendum = sent(practice, "OBX", 5)
    assert link == f"http://127.0.0.1:8117/IHEInvokeImageDisplay?requestType=STUDY&studyUID={ONE}"
    assert report == TEXT
    assert addendum.startswith(TEXT)
    assert "Addendum:\nLater.\n-- Dr. C" in addendum
    assert sum(e.detail.endswith("software sent") for e in await service.audit.who("", ONE)) == 3


async def test_an_addendum_to_a_received_report_is_a_correction_with_both_texts(practice):
    reports = practice.node.service.reports
    await practice.store(ONE)
    for text in "Wrong side.", "Nodule.":
        await reports.receive(ONE, "key", text)
    await reports.sign(ONE, "Later.", signer="Dr. C")
    await practice.settle()
    assert sent(practice, "OBR", 25)[-1] == "C"
    assert sent(practice, "OBX", 5)[-1].startswith("Nodule.")
    assert "Addendum:\nLater." in sent(practice, "OBX", 5)[-1]


async def test_a_study_with_its_own_uid_answers_the_order_only_for_its_patient(practice):
    accession = (await practice.order("1.9")).accession
    await practice.store(ONE, AccessionNumber=accession)
    await practice.store(TWO, AccessionNumber=accession, PatientID="8", StudyDate=today())
    await practice.settle()
    assert sent(practice, "OBR", 2) == ["P1.9", ""]


async def test_earlier_old_and_imported_studies_give_no_results(practice):
    await practice.set({"hl7.send_to": ""})
    await practice.examine(ONE, StudyDate=today())
    await practice.listen()
    practice.node.context.archive.note_changed([ONE])
    await practice.store(TWO, StudyDate="20190101")
    await send(practice.node, image("1.2.5", StudyDate=today()), title="")
    assert (await practice.settle(), practice.messages) == ([], [])
    await practice.node.service.reports.sign(TWO, "New.", signer="Dr. A")  # of an ordered patient
    await practice.settle()
    assert sent(practice, "OBX", 5) == ["New."]


async def test_without_mpps_the_images_are_complete_after_a_pause_or_with_a_report(practice):
    await practice.set({"results.quiet_minutes": 10})
    await practice.examine(ONE)
    assert await practice.examine(TWO) == ["incomplete"] * 2
    await practice.node.service.reports.sign(ONE, "Fine.", signer="Dr. A")
    assert await practice.settle() == ["incomplete"]
    await practice.set({"results.quiet_minutes": 1e-6})
    await practice.settle()
    assert sent(practice, "OBR", 25) == ["R", "F", "R"]


@pytest.mark.parametrize("arrives", [True, False])
async def test_with_mpps_the_result_waits_for_all_listed_images(practice, monkeypatch, arrives):
    async with modality(practice.node) as ct:
        await ct.create(begun(study=ONE))
        assert await practice.examine(ONE) == ["incomplete"]
        await ct.set(ended(f"{ONE}.1.1", f"{ONE}.1.2"))
    assert await practice.settle() == ["incomplete"]
    if arrives:
        await practice.set({"results.quiet_minutes": 10})
        await practice.store(ONE, 2)
    else:
        monkeypatch.setattr(finished_studies, "STEP_WAIT_US", 0)
    assert (await practice.settle(), len(practice.messages)) == ([], 1)


@pytest.mark.parametrize("images_first", [True, False])
async def test_images_of_a_wrong_entry_or_of_two_people_wait_for_a_user(practice, images_first):
    await practice.set({"results.quiet_minutes": 10})
    await practice.order(ONE)
    if images_first:
        await practice.store(ONE)
        await practice.settle()
    async with modality(practice.node) as ct:
        await ct.create(begun(study=ONE))
        await ct.set(ended(f"{ONE}.1.1", status="DISCONTINUED", reason="110514"))
    await practice.node.service.decisions.settled()  # gives the order another study
    if not images_first:
        await practice.store(ONE, StudyDate=today())  # without an order, it must be recent
    await practice.examine(TWO)
    await practice.store(TWO, 2, PatientID="8", SeriesInstanceUID="1.8")
    await practice.set({"results.quiet_minutes": 0})
    assert (await practice.settle(), practice.messages) == (["refused"] * 2, [])
    await practice.results.decide("all", send=True)
    assert (await practice.settle(), practice.messages) == (["refused"] * 2, [])


async def test_work_for_staff_degrades_health_only_after_three_days(practice, monkeypatch):
    node = practice.node.service

    async def levels():
        return [
            e.level for e in (*await waiting.problems(node), *await practice.results.problems())
        ]

    practice.answer = lambda _: "AE"
    await practice.examine(ONE)
    (order,) = await node.practice_store.orders.of_patients("7")
    await node.practice_store.refused.refuse(order.source, "ORM", b"?", LocalFault("No modality."))
    assert await levels() == [Health.FINE] * 2
    later_us = node.context.clock.wall() + STAFF_GRACE_US + 1
    monkeypatch.setattr(node.context.clock, "_wall", lambda: later_us)
    assert await levels() == [Health.DEGRADED] * 2


async def test_a_receiver_that_refuses_every_result_degrades_health_until_it_takes_one(practice):
    levels = []
    for number, code in enumerate(("AE", "AE", "AE", "AA", "AE")):
        practice.answer = lambda _, code=code: code
        await practice.examine(f"1.2.{number + 3}")
        levels += [each.level for each in await practice.results.problems()]
    assert levels == [Health.FINE, Health.FINE, Health.DEGRADED, Health.FINE, Health.FINE]


@pytest.mark.parametrize(
    ("code", "state"), [("AE", "refused"), (None, "waiting"), ("?", "waiting")]
)
async def test_one_bad_result_blocks_no_other_and_is_a_problem(practice, monkeypatch, code, state):
    monkeypatch.setattr(results, "LATE_US", 0)
    practice.answer = lambda message: code if message.first("OBR").text(2) == f"P{ONE}" else "AA"
    await practice.examine(ONE)
    assert await practice.examine(TWO) == [state]
    (problem,), (row,) = await practice.results.problems(), await practice.results.unsent()
    assert "Eva" not in problem.what
    assert ("Who is Eva?" if code == "AE" else "no acknowledgement") in row.reason
    practice.answer = lambda _: "AA"
    await practice.results.decide("all", send=True)
    assert await practice.settle() == await practice.results.problems() == []
    assert sent(practice, "OBR", 2) == [f"P{TWO}", f"P{ONE}"]
    with pytest.raises(LocalFault, match="No such result"):
        await practice.results.decide(row.id, send=True)


async def test_a_study_that_cannot_be_read_is_retried_and_blocks_no_other(practice, monkeypatch):
    async def failing(reports, study_uid):
        if study_uid == ONE:
            raise Unavailable("The bucket does not answer.")
        return await read(reports, study_uid)

    read = watcher.signed_reports
    monkeypatch.setattr(watcher, "signed_reports", failing)
    await practice.store(ONE)
    await practice.node.service.reports.sign(ONE, "Fine.", signer="Dr. A")
    await practice.examine(TWO)
    assert sent(practice, "OBR", 25) == ["R"]
    monkeypatch.setattr(watcher, "signed_reports", read)
    await practice.settle()
    assert sent(practice, "OBR", 25) == ["R", "F"]


async def test_staff_see_a_refused_result_as_text_and_send_it_again(practice, tmp_path):
    person, practice.answer = await browser(practice.node.service, tmp_path), lambda _: "AE"
    await practice.examine(ONE)
    assert b"One message of the practice software" in (await person.get("/scheduled")).body
    shown = (await person.get("/practice")).body.decode()
    assert "Müller" in shown
    assert "AE. &lt;b&gt;Who is Eva?" in shown
    (row,), practice.answer = await practice.results.unsent(), lambda _: "AA"
    await person.post("/practice/results", {"result": row.id, "send": ""})
    assert (await practice.settle(), len(practice.messages)) == ([], 1)


async def test_a_dismissed_or_superseded_result_is_never_sent(practice):
    practice.answer = lambda _: "AR"
    await practice.examine(ONE)
    await practice.results.decide("all", send=False)
    await practice.examine(TWO)
    practice.answer = lambda _: "AA"
    await practice.store(ONE, 2)
    await practice.node.service.reports.sign(TWO, "Fine.", signer="Dr. A")
    assert (await practice.settle(), sent(practice, "OBR", 25)) == ([], ["F"])


async def test_a_result_that_never_left_follows_a_correction_and_an_erasure(practice):
    service = practice.node.service
    await practice.set({"hl7.send_to": "127.0.0.1:1"})
    await practice.examine(ONE)
    await practice.examine(TWO)
    await correct(practice, ONE)
    await service.erasures.erase(TWO, "wrong-patient", confirmed=True)
    await practice.listen()
    assert await practice.settle() == ["refused"]
    for file in practice.node.home.folder.glob("results.sqlite*"):
        assert TWO.encode() not in file.read_bytes()
    assert await practice.results.decide("all", send=True) == 0
    await send_first(practice)
    assert (sent(practice, "PID", 5), sent(practice, "OBR", 2)) == (["Meier"], [""])


async def test_a_waiting_result_is_dropped_when_all_its_images_are_rejected(practice):
    await practice.set({"hl7.send_to": "127.0.0.1:1"})
    assert await practice.examine(STUDY, SOPInstanceUID=WRONG, PatientID="7") == ["waiting"]
    rejection = note()
    rejection.Modality = "KO"
    await send(practice.node, rejection)
    await practice.listen()
    assert (await practice.settle(), practice.messages) == ([], [])


@pytest.mark.journey
async def test_another_clinics_report_on_our_study_is_sent_and_its_own_studies_are_not(
    practice, tmp_path
):
    sued = await LocalMesh(tmp_path, practice.node.nursery).member("Sued", practice.node)
    await send(sued, image(TWO, StudyDate=today()))
    await sued.service.reports.sign(TWO, "Theirs.", signer="Dr. B")
    await practice.node.fetch(TWO)
    await practice.examine(ONE)
    await sued.service.reports.sign(ONE, "Second opinion.", signer="Dr. B")
    await until(lambda: practice.node.service.reports.stored(ONE))
    await practice.settle()
    assert sent(practice, "OBX", 5)[1:] == ["Second opinion."]


@pytest.mark.expensive
async def test_a_result_names_a_second_owner_that_does_not_answer(practice, tmp_path):
    reports = practice.node.service.reports
    sued = await LocalMesh(tmp_path, practice.node.nursery).member("Sued", practice.node)
    await practice.examine(ONE)
    await send(sued, image(ONE, 2))
    await practice.node.fetch(ONE)
    await reports.sign(ONE, "Benign.", signer="Dr. A")
    await practice.settle()
    assert sent(practice, "OBX", 5)[-1] == "Benign."
    await sued.stop()
    await reports.sign(ONE, "Later.", signer="Dr. A")
    await practice.settle()
    assert "No answer from Sued. A further report" in sent(practice, "OBX", 5)[-1]


async def test_a_result_has_no_report_that_this_clinic_may_not_read(practice, monkeypatch):
    service = practice.node.service
    await practice.examine(ONE)
    open_study = service.gate.open

    async def open_part(to, study_uid, event, *, or_part=False):
        opened = await open_study(to, study_uid, event, or_part=or_part)
        if or_part:
            entries = practice.node.context.archive.study_entries(study_uid)
            reports = await service.reports.stored(study_uid)
            closed = {report.uid for report in reports if report.text == "Closed."}
            opened.part = tuple(entry for entry in entries if entry.sop_uid not in closed)
        return opened

    monkeypatch.setattr(service.gate, "open", open_part)
    await service.reports.sign(ONE, "Closed.", signer="Dr. A")
    assert await practice.settle() == ["refused"]
    await service.reports.sign(ONE, "Readable.", signer="Dr. B")
    await practice.settle()
    _link, report = sent(practice, "OBX", 5)
    assert "Readable." in report
    assert "Closed." not in report


async def test_with_tls_only_a_trusted_receiver_gets_results(practice):
    home = practice.node.home
    create_credentials(home, practice.node.config, also=("127.0.0.1",))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=home.authority)
    tls.load_cert_chain(home.tls_chain, home.tls_key)
    tls.verify_mode = ssl.CERT_REQUIRED
    await practice.set({"hl7.send_tls": True})
    await practice.listen(tls)
    await practice.examine(ONE)
    assert "certificate" in (await practice.results.unsent())[0].reason
    await practice.set({"hl7.send_ca": str(home.authority)})
    assert (await practice.settle(), len(practice.messages)) == ([], 1)


async def test_a_members_cd_with_our_id_gives_a_result_only_for_our_report(practice, tmp_path):
    sued = await LocalMesh(tmp_path, practice.node.nursery).member("Sued", practice.node)
    await send(sued, image(ONE, StudyDate=today(), PatientID="88120"))
    await sued.service.reports.sign(ONE, "Theirs.", signer="Dr. B")
    await practice.node.fetch(ONE)
    await send(practice.node, image(ONE, StudyDate=today()), title="IMPORTER")
    assert (await practice.settle(), practice.messages) == ([], [])
    await practice.node.service.reports.sign(ONE, "Ours.", signer="Dr. A")
    assert (await practice.settle(), len(practice.messages)) == ([], 1)
    assert "Addendum:\nOurs." in sent(practice, "OBX", 5)[0]
