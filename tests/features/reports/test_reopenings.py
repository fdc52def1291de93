"""What arrives after a report puts its study back on the reading list, and nothing else does."""

import json
from pathlib import Path
from tempfile import mkdtemp

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.features.reports.included import included_reports
from meshpacs.features.reports.needs import NeedMark
from meshpacs.node.core.home import Home
from meshpacs.node.outgoing.gate import LocalUser
from meshpacs.operation.backup.restore import restore
from tests.dataset.small_files import CT, instance
from tests.dicom.scp.dates import today
from tests.features.practice_software.hl7.conftest import Clinic
from tests.features.practice_software.hl7.messages import message, order
from tests.features.reports.test_report_needs import imported, mark, old
from tests.features.reports.test_report_states import listed
from tests.node.erasure.test_erasure_list import start_without
from tests.node.stored_files import changed, store
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.web.page.sample_patients import ANNA, browser
from tests.web.page.viewer_studies import code

pytestmark = pytest.mark.expensive

CAPTURE = "1.2.840.10008.5.1.4.1.1.7"
PID = "PID|||4711||Muster^Anna||19700101"


def image(series=1, number=1, study="1.1", **values):
    usual = {"PatientID": "4711", "StudyDate": today(), "AccessionNumber": "A1", **ANNA}
    uids = {"study": study, "series": f"{study}.{series}"}
    return instance(f"{study}.{series}.{number}", **uids, **usual | values)


def foreign_report(**values):
    file = image(8, Modality="SR", CompletionFlag="COMPLETE", **values)
    return changed(file, ConceptNameCodeSequence=code("11528-7", "Report"))


def as_capture(file):
    return file.replace(CT.encode(), CAPTURE.encode())


def made(day, time):
    return {"ContentDate": day, "ContentTime": time}


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(issuer="NORD")
        await store(node, "CT1", image(), image(1, 2))
        node.hl7 = Clinic(mesh, node)
        yield node


async def state(node, uid="1.1"):
    """A study's state, on which the whole list and *Unread* agree."""
    person = await browser(node.service, Path(mkdtemp(dir=node.home.folder.parent)))
    found = (await listed(person)).get(uid)
    assert (uid in await listed(person, "unread")) == (found in ("unread", "incomplete"))
    return found


async def sign(node, text="Normal", **options):
    return await node.service.reports.sign("1.1", text, signer="Eva", **options)


async def replace_pixels(node, pixels=b"\0\0"):
    await store(node, "CT1", image(pixels=pixels))
    await node.service.corrections.publish()


async def test_an_image_in_place_of_an_erased_one_reopens_the_study_at_all_clinics(nord):
    sued = await nord.hl7.mesh.member("Sued", nord)
    await sign(nord)
    await nord.service.erasures.erase("1.1", "faulty", instances=["1.1.1.2"], confirmed=True)
    await sued.fetch("1.1")
    await store(nord, "CT1", image(1, 3, **made("20200101", "1200")))
    assert await state(nord) == await state(sued) == "incomplete"
    await sign(sued, "Addendum")
    assert await state(nord) == await state(sued) == "reported"


async def test_another_programs_report_covers_what_a_further_ae_has_made_before_it(nord):
    await store(nord, "RIS", foreign_report(**made("20200101", "1200")))
    await store(nord, "CT2", image(2, **made("20200101", "1159")), image(3))
    assert await state(nord) == "reported"
    await store(nord, "CT2", image(4, **made("20200101", "1201")))
    assert await state(nord) == "incomplete"
    await nord.service.erasures.erase("1.1", "faulty", series=["1.1.4"], confirmed=True)
    assert await state(nord) == "reported"


async def test_new_pixels_reopen_the_study_until_staff_go_back_to_the_reported_ones(nord, tmp_path):
    sued = await nord.hl7.mesh.member("Sued", nord)
    report = await sign(nord, key_images=(("1.1.1.1", 0),))
    staff, other = [await browser(e.service, tmp_path / f"web of {e.name}") for e in (nord, sued)]

    async def warns():
        await sued.fetch("1.1")
        panels = [(await person.get("/images/1.1/reports")).body for person in (staff, other)]
        study = await nord.service.gate.open(LocalUser(), "1.1", None)
        exported = included_reports(study, study.entries()).with_replaced_images
        assert (await nord.service.reports.whole("1.1")).with_replaced_images == exported
        return {report.uid in exported, *(b"key images were replaced" in body for body in panels)}

    assert await warns() == {False}
    await replace_pixels(nord)
    assert await state(sued) == await state(nord) == "incomplete"
    assert await warns() == {True}
    assert b"The newer version is active." in (await staff.get("/todo")).body
    await staff.post("/conflicts", {"study": "1.1", "use": "first"})
    assert (await state(nord), await warns()) == ("reported", {False})
    assert await nord.service.corrections.undecided() == []


@pytest.mark.parametrize("is_reported", [True, False])
@pytest.mark.parametrize(("use", "then"), [("first", "reported"), ("newer", "incomplete")])
async def test_no_report_covers_an_exposure_that_waits(nord, tmp_path, is_reported, use, then):
    sued = await nord.hl7.mesh.member("Sued", nord)
    people = [await browser(e.service, tmp_path / f"web of {e.name}") for e in (nord, sued)]
    await store(nord, "CT1", image(1, 3, AcquisitionTime="080000"))
    if is_reported:
        await sign(nord)
    await sued.fetch("1.1")
    await store(nord, "CT1", image(1, 3, AcquisitionTime="081500", pixels=b"\0\0"))
    await nord.service.corrections.publish()

    async def waiting():
        answers = [await person.get("/images/1.1/count") for person in people]
        return {json.loads(answer.body)["waiting"] for answer in answers}

    assert await waiting() == {1}
    for person in people:
        assert b'"late"' not in (await person.get("/images/1.1/contents")).body
    await sign(nord, "No change")
    assert await state(nord) == await state(sued) == "incomplete"
    for node in (nord, sued):
        assert (await node.service.reports.whole("1.1")).has_late_images
    await people[0].post("/conflicts", {"study": "1.1", "use": use})
    assert (await state(nord), await waiting()) == (then, {0})
    for node in (nord, sued):
        assert (await node.service.reports.whole("1.1")).has_late_images == (use == "newer")


async def test_the_differences_of_an_exposure_stand_with_its_image(nord, tmp_path):
    for time, pixels in (("0800", b"\1\1"), ("0815", b"\0\0")):
        files = [image(1, n, AcquisitionTime=f"{time}0{n}", pixels=pixels) for n in (3, 4)]
        await store(nord, "CT1", *files)
    await nord.service.corrections.publish()
    page = (await (await browser(nord.service, tmp_path / "web")).get("/conflicts")).body
    assert [b"081503" in part for part in page.split(b"<h3>")[1:]] == [True, False]


async def test_pixels_that_are_replaced_in_an_open_viewer_are_not_signed_unseen(nord, tmp_path):
    person = await browser(nord.service, tmp_path / "web")

    async def contents():
        return json.loads((await person.get("/images/1.1/contents")).body.splitlines()[0])

    seen = await contents()
    await replace_pixels(nord)
    with pytest.raises(LocalFault, match="images have changed"):
        await sign(nord, digest=seen["digest"])
    await sign(nord, digest=(await contents())["digest"])
    await replace_pixels(nord, b"\1\1")
    assert (await contents())["late"] == {"1.1.1": 1}


async def test_a_clinic_with_a_copy_gets_and_marks_replaced_pixels_before_it_signs(nord, tmp_path):
    sued = await nord.hl7.mesh.member("Sued", nord)
    await sued.fetch("1.1")
    person = await browser(sued.service, tmp_path / "web")

    async def contents():
        lines = (await person.get("/images/1.1/contents")).lines
        return [line for line in lines if line["event"] == "contents"][-1]

    seen = await contents()
    await replace_pixels(nord)
    assert (await person.get("/images/1.1/count")).json["differing"]
    with pytest.raises(LocalFault, match="images have changed"):
        await sign(sued, digest=seen["digest"])
    assert (await person.get("/images/1.1/count")).json["versions"] != seen["versions"]
    await sign(sued, digest=(await contents())["digest"])
    assert "late" not in await contents()

    await replace_pixels(nord, b"\1\1")
    seen = await contents()
    (entry,) = nord.context.archive.entries_of("1.1", ["1.1.1.1"])
    assert (seen["replaced"], seen["late"]) == ({"1.1.1.1": entry.root.hex()}, {"1.1.1": 1})


async def test_a_clinic_without_a_copy_marks_the_series_that_has_reopened_a_study(nord, tmp_path):
    sued = await nord.hl7.mesh.member("Sued", nord)
    await store(nord, "CT1", image(2))
    await sign(nord)
    await replace_pixels(nord)
    lines = (await (await browser(sued.service, tmp_path)).get("/images/1.1/contents")).lines
    assert [line for line in lines if line["event"] == "contents"][-1]["late"] == {"1.1.1": 1}


@pytest.mark.parametrize("closed", ["reported", None])
async def test_captures_and_repetitions_reopen_nothing(nord, closed):
    placed = order(pid=PID, obr={18: "A1"})
    await nord.hl7.accept(placed)
    await (sign(nord) if closed else mark(nord, NeedMark.NOT_NEEDED, "1.1"))
    captures = as_capture(image(5, Modality="OT")), as_capture(image(6))
    await store(nord, "WS", *captures, image(7, Modality="PR"))
    await store(nord, "CT1", image(), image(1, 2))
    await nord.hl7.accept(message("ADT^A08", PID), placed, order("XO", pid=PID, obr={18: "A1"}))
    await nord.service.corrections.publish()
    assert await state(nord) == closed


async def test_an_old_cd_stays_off_the_list_with_its_report_or_a_capture(nord, tmp_path):
    values = {"study": "1.2", "StudyDate": "20200101"}
    await imported(nord, tmp_path / "a", foreign_report(**values, **made("20200101", "1200")))
    await imported(nord, tmp_path / "b", image(**values, **made("20200102", "1200")), old("1.3"))
    await store(nord, "WS", as_capture(old("1.3", 2)))
    assert (await state(nord, "1.2"), await state(nord, "1.3")) == ("reported", None)


@pytest.mark.parametrize("closed", ["reported", None])
async def test_a_new_order_reopens_the_study_until_it_is_marked(nord, closed):
    await (sign(nord) if closed else mark(nord, NeedMark.NOT_NEEDED, "1.1"))
    assert await state(nord) == closed
    await nord.hl7.accept(order(pid=PID, obr={18: "A1"}))
    assert await state(nord) == "unread"
    await mark(nord, NeedMark.NOT_NEEDED, "1.1")
    assert await state(nord) == closed


@pytest.mark.parametrize("afterwards", ["reported", "unread"])
async def test_a_question_ends_a_mark_and_reopens_a_report_while_it_is_open(nord, afterwards):
    await nord.hl7.mesh.member("Sued", nord)
    await (sign(nord) if afterwards == "reported" else mark(nord, NeedMark.NOT_NEEDED, "1.1"))
    question = await nord.service.questions.send("Sued", ("1.1",), "Torn?")
    assert await state(nord) == "unread"
    await nord.service.questions.withdraw(question.id)
    assert await state(nord) == afterwards


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_reopening_survives_a_new_index_and_a_restore(nord, tmp_path, is_restored):
    await sign(nord)
    await replace_pixels(nord)
    if is_restored:
        await nord.stop()
        back_up_plain(nord.home, tmp_path / "backup", lambda *_: None)
        nord.home = Home(tmp_path / "restored")
        restore(tmp_path / "backup", nord.home, lambda *_: None)
        await nord.start()
    else:
        await start_without(nord, "index.sqlite*")
    assert await state(nord) == "incomplete"
