"""A modality, played by pynetdicom, reports its examinations, and worklist and page follow."""

import json
import re
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from pydicom.dataset import FileMetaDataset
from pynetdicom import AE, evt

from meshpacs.dataset.uids import (
    EXPLICIT_LITTLE,
    IMPLICIT_LITTLE,
    KEY_OBJECT_SELECTION,
    STORAGE_COMMITMENT,
    Service,
    service_of,
)
from meshpacs.dataset.uids import MODALITY_WORKLIST_FIND as WORKLIST
from meshpacs.dataset.uids import PERFORMED_PROCEDURE_STEP as MPPS
from meshpacs.dicom.protocol.storage_commitment import PUSH_MODEL_INSTANCE
from meshpacs.dicom.scp import storage_commitment
from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.features.prefetch.worklist import day_json
from meshpacs.node.worklist import performed_steps
from tests.dicom.running_server import running_server
from tests.dicom.scp.dates import today
from tests.node.rejections.sent_files import CT, STUDY, send
from tests.node.rejections.test_rejections import RIGHT, WRONG, instance, item, note
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser

EVA = {"PatientName": "Müller^Eva", "PatientBirthDate": "19700101"}
STEP = "1.2.7.5"


def schedule(node, accession="A1", study=STUDY, date=None):
    step = {"Modality": "CT", "ScheduledProcedureStepID": f"S-{accession}"}
    step["ScheduledProcedureStepStartDate"] = date or today()
    entry = EVA | {"PatientID": "7", "AccessionNumber": accession, "StudyInstanceUID": study}
    file = node.home.folder / "worklist" / f"{accession}.json"
    file.parent.mkdir(exist_ok=True)
    file.write_text(json.dumps(entry | {"ScheduledProcedureStepSequence": [step]}))
    return file


def begun(*accessions, study=STUDY, **values):
    orders = [
        item(StudyInstanceUID=study, AccessionNumber=a, ScheduledProcedureStepID=a and f"S-{a}")
        for a in accessions or ["A1"]
    ]
    usual = EVA | {
        "SpecificCharacterSet": "ISO_IR 100", "PatientID": "7", "Modality": "CT",
        "PerformedProcedureStepStatus": "IN PROGRESS", "ScheduledStepAttributesSequence": orders,
        "PerformedProcedureStepStartDate": today(), "PerformedProcedureStepStartTime": "0930",
    }  # fmt: skip
    return item(**{name: value for name, value in (usual | values).items() if value is not None})


def references(*uids):
    return [item(ReferencedSOPClassUID=CT, ReferencedSOPInstanceUID=uid) for uid in uids]


def ended(*uids, status="COMPLETED", reason=""):
    codes = [item(CodeValue=reason, CodingSchemeDesignator="DCM", CodeMeaning="<i>Why")]
    return item(
        PerformedProcedureStepStatus=status,
        PerformedProcedureStepEndTime="0940",
        PerformedProcedureStepDiscontinuationReasonCodeSequence=codes if reason else [],
        PerformedSeriesSequence=[item(ReferencedImageSequence=references(*uids))],
    )


class Modality:
    def __init__(self, association, reports):
        self.association, self.reports = association, reports

    async def call(self, method, *arguments):
        answer = await trio.to_thread.run_sync(getattr(self.association, method), *arguments)
        self.answer = answer[0] if isinstance(answer, tuple) else answer
        return self.answer.Status

    async def create(self, data, uid=STEP):
        return await self.call("send_n_create", data, MPPS, uid)

    async def set(self, data, uid=STEP):
        return await self.call("send_n_set", data, MPPS, uid)

    async def store(self, data):
        data.file_meta = FileMetaDataset()
        data.file_meta.TransferSyntaxUID = EXPLICIT_LITTLE
        data.update(EVA | {"SpecificCharacterSet": "ISO_IR 192"})
        return await self.call("send_c_store", data)

    async def worklist(self):
        steps = [item(ScheduledProcedureStepStatus="")]
        keys = item(AccessionNumber="", ScheduledProcedureStepSequence=steps)
        found = await trio.to_thread.run_sync(list, self.association.send_c_find(keys, WORKLIST))
        return {
            each.AccessionNumber: each.ScheduledProcedureStepSequence[0][0x0040_0020].value
            for _, each in found[:-1]
        }


@asynccontextmanager
async def modality(node, title="CT1", syntax=EXPLICIT_LITTLE):
    folder, performed = node.home.folder / "worklist", node.home.performed_steps
    async with running_server(node.service, worklist=folder, performed=performed) as server:
        ae, token = AE(title), trio.lowlevel.current_trio_token()
        sending, reports = trio.open_memory_channel(1)
        for sop_class in (WORKLIST, MPPS, CT, KEY_OBJECT_SELECTION, STORAGE_COMMITMENT):
            ae.add_requested_context(sop_class, syntax)

        def reported(event):
            token.run_sync_soon(sending.send_nowait, event.event_information)
            return 0, None

        handlers = [(evt.EVT_N_EVENT_REPORT, reported)]
        connect = partial(ae.associate, ae_title="MESHPACS", evt_handlers=handlers)
        association = await trio.to_thread.run_sync(connect, server.host, server.port)
        try:
            yield Modality(association, reports)
        finally:
            with trio.move_on_after(30, shield=True):
                await trio.to_thread.run_sync(association.release)


@pytest.fixture
async def node(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield await mesh.founder()


async def day(node):
    """What `meshpacs schedule list` gets."""
    worklist = Worklist.of(node.home, node.context.config.config)
    return (await day_json(worklist, node.service, node.service.prefetch, ""))["examinations"]


async def counts(node):
    (step,) = (step for each in await day(node) for step in each["performed"])
    return step.listed, step.missing, step.removed, step.other_patient


async def progress_on(person):
    page = (await person.get("/scheduled")).body.decode()
    assert "<i>" not in page
    cells = re.findall(r'<td class="progress">(.*?)</td>', page, re.DOTALL)
    return [" ".join(re.sub("<[^>]+>", "", cell).split()) for cell in cells]


@pytest.mark.expensive
async def test_the_page_follows_a_modality_from_worklist_to_rejection(node, tmp_path, monkeypatch):
    monkeypatch.setattr(storage_commitment, "IDLE_S", 0.0)
    file, person = schedule(node), await browser(node.service, tmp_path)
    written = file.read_bytes()
    async with modality(node) as ct:
        assert await ct.worklist() == {"A1": "SCHEDULED"}
        assert await progress_on(person) == ["Scheduled"]

        assert await ct.create(begun()) == 0
        assert await ct.worklist() == {"A1": "STARTED"}
        assert await progress_on(person) == ["In progress CT1 · 09:30"]

        assert await ct.store(instance(WRONG)) == 0
        assert await progress_on(person) == ["In progress CT1 · 09:30 Images received Unread"]

        assert await ct.set(ended(WRONG, RIGHT)) == 0
        assert await ct.worklist() == {}
        part = "Completed 1 of 2 images received CT1 · 09:30–09:40"
        assert await progress_on(person) == [f"{part} Unread"]

        assert await ct.store(instance(RIGHT)) == 0
        whole = "Completed All 2 images received CT1 · 09:30–09:40"
        assert await progress_on(person) == [f"{whole} Unread"]

        asked = item(TransactionUID="1.9", ReferencedSOPSequence=references(WRONG, RIGHT))
        action = asked, 1, STORAGE_COMMITMENT, PUSH_MODEL_INSTANCE
        assert await ct.call("send_n_action", *action) == 0
        assert len((await ct.reports.receive()).ReferencedSOPSequence) == 2
        assert await progress_on(person) == [f"{whole} Unread"]

        assert await ct.store(note()) == 0
        assert await progress_on(person) == [
            f"{whole} 1 was rejected, moved or deleted later Unread"
        ]
    assert file.read_bytes() == written
    audited = [e for e in await node.service.audit.who("", STUDY) if STEP in e.detail]
    assert [(e.user, e.detail.partition(STEP)[2]) for e in audited] == [
        ("CT1", " in progress"), ("CT1", " completed"),
    ]  # fmt: skip
    assert {e.event for e in audited} == {"Procedure Record"}


async def test_steps_are_listed_without_their_images_while_the_disk_is_absent(node, tmp_path):
    schedule(node)
    async with modality(node) as ct:
        assert (await ct.create(begun()), await ct.set(ended(WRONG))) == (0, 0)
    assert await counts(node) == (1, 1, 0, 0)
    await node.stop()
    node.home.archive.rename(tmp_path / "unplugged")
    await node.start()
    assert [each["state"] for each in await day(node)] == ["COMPLETED"]
    assert await counts(node) == (0, 0, 0, 0)


async def test_each_wrong_request_has_its_status_and_changes_nothing(node, monkeypatch):
    assert service_of(MPPS) is Service.WORKLIST
    async with modality(node, syntax=IMPLICIT_LITTLE) as ct, modality(node, "CT2") as other:
        for values, status in (
            ({"PerformedProcedureStepStatus": None}, 0x0120),
            ({"PerformedProcedureStepStatus": ""}, 0x0121),
            ({"PerformedProcedureStepStatus": "COMPLETED"}, 0x0106),
            ({"PerformedProcedureStepStartDate": "20260231"}, 0x0106),
            ({"ScheduledStepAttributesSequence": []}, 0x0121),
            ({"ScheduledStepAttributesSequence": [item(AccessionNumber="A1")]}, 0x0120),
        ):
            assert await ct.create(begun(**values)) == status
        assert await ct.create(begun(*map(str, range(101)))) == 0x0213
        assert await ct.set(ended()) == 0x0112
        assert await ct.create(begun()) == 0
        assert await ct.create(begun()) == 0x0111
        assert await ct.set(ended(status="DONE")) == 0x0106
        assert await ct.set(item(PatientID="8")) == 0x0106
        assert await other.set(ended()) == 0x0124
        assert await ct.set(ended()) == 0
        assert (await ct.set(ended(status="DISCONTINUED")), ct.answer.ErrorID) == (0x0110, 0xA710)
        monkeypatch.setattr(performed_steps, "MAX_PERFORMED_STEPS", 1)
        assert await ct.create(begun(), None) == 0x0213
    assert [(e["patient_name"], e["state"]) for e in await day(node)] == [
        ("Müller^Eva", "COMPLETED")
    ]


@pytest.mark.expensive
async def test_a_grouped_step_ends_its_entries_also_across_a_restart(node):
    for number in "123":
        schedule(node, f"A{number}", f"1.3.{number}")
    async with modality(node) as ct:
        assert await ct.create(begun("A1", "A2")) == 0
    await node.stop()
    await node.start()
    async with modality(node) as ct:
        assert await ct.worklist() == {"A1": "STARTED", "A2": "STARTED", "A3": "SCHEDULED"}
        assert await ct.set(ended()) == 0
        assert await ct.worklist() == {"A3": "SCHEDULED"}


async def test_unscheduled_steps_and_those_of_other_people_have_their_own_rows(node):
    schedule(node)
    async with modality(node) as ct:
        await ct.create(begun(PatientName="Anders^Bo", PatientBirthDate="19800202"))
        await ct.create(begun("", study="1.4"), "1.4.5")
        await ct.set(ended())
        assert await ct.worklist() == {"A1": "SCHEDULED"}
    assert sorted((e["patient_name"], e["state"], e["has_entry"]) for e in await day(node)) == [
        ("Anders^Bo", "COMPLETED", False),
        ("Müller^Eva", "IN PROGRESS", False),
        ("Müller^Eva", "SCHEDULED", True),
    ]


@pytest.mark.expensive
async def test_a_discontinued_entry_returns_if_it_was_the_wrong_one_or_is_postponed(node, tmp_path):
    schedule(node)
    async with modality(node) as ct:
        await ct.create(begun())
        await ct.set(ended(status="DISCONTINUED", reason="110514"))
        assert await ct.worklist() == {"A1": "SCHEDULED"}
        shown = await progress_on(await browser(node.service, tmp_path))
        assert shown == ["Discontinued CT1 · 09:30–09:40 · &lt;i&gt;Why Scheduled"]
        await ct.create(begun(), "1.2.7.6")
        await ct.set(ended(status="DISCONTINUED", reason="110501"), "1.2.7.6")
        schedule(node)
        assert await ct.worklist() == {}
        schedule(node, date="29990131")
        assert await ct.worklist() == {"A1": "SCHEDULED"}


async def test_images_of_another_patient_and_deleted_ones_are_counted_as_such(node):
    async with modality(node) as ct:
        await ct.create(begun())
        await ct.set(ended(WRONG, RIGHT, "1.2.7.1.3"))
        await ct.store(instance(WRONG))
    await node.service.performed_steps.look()
    await node.service.deletion.delete(STUDY, even_if_last=True, confirmed=True)
    assert await counts(node) == (3, 2, 1, 0)
    stranger = instance(RIGHT)
    stranger.PatientID = "8"
    await send(node, stranger)
    assert await counts(node) == (3, 1, 1, 1)


@pytest.mark.parametrize("erased", [True, False])
async def test_erased_and_expired_steps_leave_no_name_and_their_entries_stay_ended(
    node, monkeypatch, erased
):
    schedule(node)
    async with modality(node) as ct:
        for uid, data in ((STEP, begun()), ("1.4.5", begun("", study="1.4"))):
            await ct.create(data, uid)
            await ct.set(ended(), uid)
        await ct.store(instance(RIGHT))
        if erased:
            await node.service.erasures.erase(STUDY, "requested", confirmed=True)
        else:
            monkeypatch.setattr(performed_steps, "KEPT_S", 0)
            await node.service.performed_steps.look()
        assert await ct.worklist() == {}
    assert [(each["state"], each["performed"]) for each in await day(node)] == [("COMPLETED", [])]
    files = list(node.home.folder.glob("performed-steps.sqlite*"))
    assert files
    assert not any(b"ller^Eva" in each.read_bytes() for each in files)
