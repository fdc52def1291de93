"""*Unread* has the studies that wait for a report, and can be emptied."""

import json
import re

import pytest
import trio

from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.features.reports.needs import NeedMark
from meshpacs.features.reports.views import DraftView
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.restore import restore
from meshpacs.query.order import ACCESSION
from meshpacs.query.reported_images import Reopening
from meshpacs.web.page.studies import studies, study_filters
from meshpacs.web.users import User
from tests.dataset.small_files import instance
from tests.dicom.scp.dates import today
from tests.features.reports.test_report_states import image, listed, send, two
from tests.features.reports.test_reports import PDF
from tests.node.erasure.test_erasure_list import start_without
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.web.page.sample_patients import ANNA, browser

__all__ = ["two"]

OLD = "20200101"


def old(study, series=1, **values):
    values = {"PatientID": "4711", "StudyDate": OLD, "Modality": "CT", **ANNA, **values}
    return instance(f"{study}.{series}.1", study=study, series=f"{study}.{series}", **values)


async def imported(node, folder, *files):
    await node.take_in(folder, {str(n): each for n, each in enumerate(files)})


async def unread(person):
    """The own unread studies, on which all kinds of list agree."""
    found = await listed(person, "unread", where="ours")
    assert found == await listed(person, "unread") == await listed(person, "unread", where="here")
    assert found == {u: s for u, s in (await listed(person)).items() if s == "unread"}
    return {*found}


async def mark(node, need, *uids):
    return await node.service.reports.needs.mark(uids, need, node.context.archive.transactions[1])


async def test_only_a_study_that_was_old_at_its_import_waits_for_no_report(two, tmp_path):
    nord, person = two[0], await browser(two[0].service, tmp_path / "web")
    await send(nord, old("1.2"))  # the modality's clock is wrong
    doubtful = old("1.3", StudyDate=""), old("1.4", StudyDate="19800101"), old("1.2", 2)
    await imported(nord, tmp_path / "a", *doubtful, old("1.5"), old("1.5", 2), old("1.6"))
    await nord.service.attachments.attach("1.5", PDF, "Letter")
    waiting = {"1.1", "1.2", "1.3", "1.4"}
    assert await unread(person) == waiting
    await send(nord, old("1.5", 3))
    await imported(nord, tmp_path / "b", old("1.5", 4), old("1.6", 2, SeriesDate=today()))
    assert await unread(person) == {*waiting, "1.5", "1.6"}


async def test_an_imported_study_waits_with_an_order_a_question_or_a_draft(two, tmp_path):
    nord, person = two[0], await browser(two[0].service, tmp_path / "web")
    numbered = old("1.2", AccessionNumber="A"), old("1.5", AccessionNumber="A", PatientID="8")
    await imported(nord, tmp_path / "a", *numbered, old("1.3"), old("1.4"))
    assert await unread(person) == {"1.1"}

    async def orders():
        return [{ACCESSION: ("A",), PATIENT_ID: ("4711",)}]

    nord.service.hooks.in_worklist_folder = orders
    nord.service.hooks.asked_about = lambda: ["1.3"]
    await nord.service.reports.save_draft(DraftView("d", "1.4", "eva", "Begun"))
    assert (await listed(person))["1.4"] == "draft"
    address = (await person.post("/studies", {"report": "unread"})).headers["location"]
    assert b"1 study has a draft" in (await person.get(address)).body
    nord.service.hooks.in_worklist_folder = None
    assert await unread(person) == {"1.1", "1.2", "1.3"}


async def test_the_owners_mark_holds_everywhere_until_new_images(two, tmp_path):
    nord, sued = two
    await sued.fetch("1.1")
    person, other = [await browser(e.service, tmp_path / str(n)) for n, e in enumerate(two)]
    assert await listed(other, where="ours") == {}
    assert await listed(other, where="here") == {"1.1": "unread"}
    assert await mark(sued, NeedMark.NOT_NEEDED, "1.1") == 0
    assert await mark(nord, NeedMark.NOT_NEEDED, "1.1") == 1
    assert await unread(person) == {*await listed(other, "unread")} == set()
    await nord.service.erasures.erase("1.1", "faulty", series=["1.1.1"], confirmed=True)
    await send(nord, image(3))
    assert await unread(person) == {*await listed(other, "unread")} == {"1.1"}


async def test_an_erased_study_that_is_sent_again_has_no_mark(two, tmp_path):
    nord, person = two[0], await browser(two[0].service, tmp_path / "web")
    await mark(nord, NeedMark.NOT_NEEDED, "1.1")
    await nord.service.erasures.erase("1.1", "faulty", confirmed=True)
    await send(nord, image(5))
    assert await unread(person) == {"1.1"}


async def test_a_stopped_erasure_leaves_the_reading_list_as_it_was(two, tmp_path):
    nord, person = two[0], await browser(two[0].service, tmp_path / "web")
    await imported(nord, tmp_path / "a", old("1.2"), old("1.2", 2))
    for uid in ("1.3", "1.4"):
        for series in range(1, 6):  # the files come back in the order of their digests
            await send(nord, old(uid, series))
        await nord.service.reports.sign(uid, "Normal", signer="Eva")
    nord.context.archive.reopen(("1.3", "", ""), Reopening.ORDER)
    await mark(nord, NeedMark.NOT_NEEDED, "1.1")
    for uid in ("1.1", "1.2", "1.3", "1.4"):
        await nord.service.erasures.erase(uid, "other", confirmed=True)
        await nord.service.erasures.stop(uid)
    assert await listed(person) == {"1.3": "unread", "1.4": "reported"}
    assert await unread(person) == {"1.3"}


async def test_a_deleted_study_needs_no_more_report_than_before(two, tmp_path):
    (nord, sued), person = two, await browser(two[0].service, tmp_path / "web")
    await imported(nord, tmp_path / "a", old("1.2"), old("1.2", 2))
    await mark(nord, NeedMark.NOT_NEEDED, "1.1")
    for uid in ("1.1", "1.2"):
        await sued.fetch(uid)
        await nord.service.deletion.delete(uid, confirmed=True)
    assert await listed(person) == {}
    await nord.fetch("1.2")
    await send(nord, image(3))
    assert await listed(person) == {"1.1": "unread"}


async def test_an_old_unread_study_stays_on_the_reading_list_when_it_is_deleted(two, tmp_path):
    (nord, sued), person = two, await browser(two[0].service, tmp_path / "web")
    await send(nord, old("1.2"), old("1.3"), old("1.4"))
    await imported(nord, tmp_path / "a", old("1.5"))
    await mark(nord, NeedMark.NOT_NEEDED, "1.3")
    await nord.service.reports.sign("1.4", "Normal", signer="Eva")
    for uid in ("1.2", "1.3", "1.4", "1.5"):
        await sued.fetch(uid)
        await nord.service.deletion.delete(uid, confirmed=True)
    assert nord.context.archive.unread_absent() == ["1.2"]
    for where in ({}, {"where": "ours"}):
        assert {*await listed(person, "unread", **where)} == {"1.1", "1.2"}
    await nord.service.reports.sign("1.2", "Normal", signer="Eva")
    for where in ({}, {"where": "ours"}):
        assert {*await listed(person, "unread", **where)} == {"1.1"}


@pytest.mark.parametrize("is_restored", [False, True])
async def test_the_state_survives_a_new_index_and_a_restore(two, tmp_path, is_restored):
    nord = two[0]
    await send(nord, old("1.4"))
    await imported(nord, tmp_path / "a", old("1.2"), old("1.3"))
    await mark(nord, NeedMark.NOT_NEEDED, "1.1")
    await mark(nord, NeedMark.NEEDED, "1.3")
    if is_restored:
        await nord.stop()
        back_up_plain(nord.home, tmp_path / "backup", lambda *_: None)
        nord.home = Home(tmp_path / "restored")
        restore(tmp_path / "backup", nord.home, lambda *_: None)
        await nord.start()
    else:
        await start_without(nord, "index.sqlite*")
    person = await browser(nord.service, tmp_path / "web")
    assert {*await listed(person, "unread", where="ours")} == {"1.3", "1.4"}
    await mark(nord, NeedMark.REMOVED, "1.1", "1.3")
    assert {*await listed(person, "unread", where="ours")} == {"1.1", "1.4"}


async def test_priors_take_no_room_on_the_first_page(two, tmp_path, monkeypatch):
    (nord, sued), person = two, await browser(two[0].service, tmp_path / "web")
    monkeypatch.setattr(study_filters, "PAGE_ROWS", 3)
    await send(nord, old("1.2", StudyDate="20190101"))
    await imported(nord, tmp_path / "a", old("1.3"), old("1.4"))
    await send(sued, old("1.5"), old("1.6"), old("1.7", StudyDate=""))
    await nord.fetch("1.5")
    assert [*await listed(person, "unread")] == ["1.1", "1.2", "1.7"]


async def test_only_the_owner_is_marked_among_the_holders(two, tmp_path):
    await two[1].fetch("1.1")
    events = await (await browser(two[1].service, tmp_path / "web")).get("/studies/found")
    rows = json.loads(events.body.splitlines()[-1])["rows"]
    assert re.findall(r'(\w+) <b class="owner"', rows) == ["Nord"]


async def test_a_doctor_marks_a_whole_list_but_nothing_newer(two, tmp_path, monkeypatch):
    nord, person = two[0], await browser(two[0].service, tmp_path / "web")
    monkeypatch.setattr(studies, "MARKED_TOGETHER", 2)
    await send(nord, *(old(f"1.{n}") for n in range(2, 6)))
    address = (await person.post("/studies", {"until": "2020-12-31"})).headers["location"]
    form = {"mark": "not_needed", "all": "on", "seen": str(nord.context.archive.transactions[1])}
    await send(nord, old("1.5", 2), old("1.6"))
    assert (await person.post(address.replace("?", "/marks?"), form)).status == 400
    monkeypatch.setattr(User, "may_report", True)
    answer = await person.post(address.replace("?", "/marks?"), form)
    page = (await person.get(answer.headers["location"])).body
    assert b"3 studies were marked as needing no report. 2 studies were skipped" in page
    assert await unread(person) == {"1.1", "1.5", "1.6"}
    assert "needing no report" in str(await nord.service.audit.who("", "1.2"))


async def test_a_study_is_not_ours_for_an_addition(two, tmp_path):
    sued = two[1]
    await sued.fetch("1.1")
    await send(sued, old("1.1", 7, Modality="PR", StudyDate=today(), IssuerOfPatientID="NORD"))
    assert await listed(await browser(sued.service, tmp_path / "web"), where="ours") == {}


async def test_the_list_loads_while_the_worklist_folder_hangs(two, tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.features.reports.needs.CATCH_UP_S", 0)
    await imported(two[0], tmp_path / "a", old("1.2"))
    two[0].service.hooks.in_worklist_folder = trio.sleep_forever
    assert await unread(await browser(two[0].service, tmp_path / "web")) == {"1.1"}
