"""Members of a community, and nobody else, find its cases, until they are withdrawn."""

import shutil
import subprocess

import pydicom
import pytest

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.patient_id import PatientId
from meshpacs.deidentification.views import Decisions, Mask
from meshpacs.features.research.teaching import case_search as finding
from meshpacs.features.research.teaching.publishing import _check_text
from meshpacs.mesh.protocol.messages import FindCases, OpenCollection
from meshpacs.node.erasure.reasons import EraseReason
from meshpacs.operation.backup.backup import back_up
from meshpacs.operation.backup.restore import restore
from tests.features.research.collections.lab import research, store
from tests.features.research.teaching.community import (
    ROOT,
    act,
    chest,
    community,
    diagnoses,
    prepare,
    publish,
    striped,
)
from tests.waiting import until

STUDY, PATIENT = f"{ROOT}.1", PatientId("ID77A", "NORTH")


@pytest.fixture
async def clinics(tmp_path):
    async with community(tmp_path) as nodes:
        yield nodes


def everything_in(folder):
    return b"".join(file.read_bytes() for file in folder.rglob("*") if file.is_file())


async def opened(node, uid):
    """Look at a case, and at its images."""
    case = await node.service.cases.case("chest", uid)
    await node.service.collections.readers.fetch(chest(node), uid)
    return case


async def ask_directly(asker, holder, opening):
    async with asker.context.connections.bulk(holder.context.node) as link:
        for message in (opening, FindCases()):
            await link.send(message)
            answer = await link.receive()
        return answer


@pytest.mark.expensive
async def test_only_members_that_have_accepted_find_a_case(clinics):
    north, south, east = clinics
    uid = await publish(north, 1, discussion="Mediastinum verlagert.\nÜberblähung")
    assert await diagnoses(south, "uberblahung tension") == ["Tension pneumothorax"]
    assert await diagnoses(south, "fracture") == []
    assert (await south.service.cases.find()).asked == ("North", "South")
    assert not chest(south).archive.study_uids()

    async def is_refused():
        with pytest.raises(LocalFault, match="not take part in such a community"):
            await diagnoses(east)
        with pytest.raises(Unavailable):
            await ask_directly(east, north, OpenCollection(chest(east).signed))

    await is_refused()
    await act(east, "accept")
    assert (await opened(east, uid)).discussion == "Mediastinum verlagert.\nÜberblähung"
    for secret in (b"Hidden", b"ID77", b"19610203", ROOT.encode() + b".1"):
        assert secret not in everything_in(chest(east).folder)
    await act(east, "decline")
    await is_refused()
    assert b"Mediastinum" not in everything_in(chest(east).folder)


@pytest.mark.expensive
async def test_another_clinic_and_a_researcher_get_no_case_even_with_the_definition(tmp_path):
    async with research(tmp_path) as found:
        await found.north.service.collections.create("chest", [], community=True)
        await publish(found.north, 1)
        opening = OpenCollection(chest(found.north).signed, accepted=True)
        for outsider in (found.south, found.lab):
            with pytest.raises(Unavailable):
                await ask_directly(outsider, found.north, opening)


@pytest.mark.expensive
async def test_holders_rank_by_similarity_and_a_silent_one_is_named(clinics, monkeypatch):
    north, south, east = clinics
    await act(east, "accept")
    await publish(north, 1, "Upright")
    await publish(south, 2, "Level")
    for study, degrees, order in ((3, 10, ["Upright", "Level"]), (4, 80, ["Level", "Upright"])):
        await store(east, striped(study, "C", degrees))
        like = await east.service.cases.descriptor(f"{ROOT}.{study}", f"{ROOT}.{study}.1.1", 1)
        assert (len(like), await diagnoses(east, like=like)) == (250, order)
    assert await diagnoses(east, "upright", like) == ["Upright"]

    opposite = like[:1] + bytes(-each % 256 for each in like[1:])
    assert await diagnoses(east, like=opposite) == order[::-1]

    monkeypatch.setattr(finding, "MAX_CASES_PER_ANSWER", 1)
    first = await east.service.cases.find(like=like)
    rest = await east.service.cases.find(like=like, after=first.after)
    assert ([e.diagnosis for e in first.cases + rest.cases], rest.after) == (order, "")

    await south.stop()
    found = await east.service.cases.find(like=like)
    assert ([e.diagnosis for e in found.cases], found.not_answered) == (["Upright"], ("South",))


@pytest.mark.expensive
async def test_a_clinic_that_cannot_render_publishes_and_answers(clinics, monkeypatch):
    north, south, _ = clinics
    await publish(north, 1, "Before")
    monkeypatch.setattr(north.service.transcoder._decoders, "renderable", frozenset())
    await store(north, striped(3, "C", 0))
    await publish(north, 3, "After")
    assert sorted(await diagnoses(south)) == ["After", "Before"]
    like = await south.service.cases.descriptor(f"{ROOT}.2", f"{ROOT}.2.1.1", 1)
    found = await south.service.cases.find(like=like)
    assert ([each.diagnosis for each in found.cases], found.not_compared) == (["Before"], 1)
    with pytest.raises(LocalFault, match="cannot compare"):
        await north.service.cases.descriptor(STUDY, f"{STUDY}.1.1", 1)


@pytest.mark.expensive
@pytest.mark.parametrize("end", ["withdrawal", "opt-out", "erasure", "restriction"])
async def test_an_ended_case_is_found_nowhere_and_deleted_where_it_was_opened(clinics, end):
    north, south, _ = clinics
    uid, node = await publish(north, 1, "Zebrafinding"), north.service
    await opened(south, uid)
    assert await diagnoses(south, "zebrafinding")
    match end:
        case "withdrawal":
            await node.publishing.withdraw("chest", STUDY)
        case "opt-out":
            await node.collections.opt_out(PATIENT)
        case "erasure":
            await node.erasures.erase(STUDY, next(iter(EraseReason)), confirmed=True)
        case "restriction":
            await node.restrictions.restrict("ID77A")
    assert await diagnoses(north) == await diagnoses(south) == []
    await until(lambda: chest(north).state.receipts.get(south.context.node.hex()) == 2)
    for each in (north, south):
        with pytest.raises(LocalFault, match="no such case"):
            await each.service.cases.case("chest", uid)
        assert b"ebrafinding" not in everything_in(each.home.folder)
    if end != "withdrawal":
        reason = {"opt-out": "opted out", "erasure": "not own", "restriction": "restricted"}[end]
        with pytest.raises(LocalFault, match=reason):
            await node.publishing.outline(STUDY)


@pytest.mark.expensive
async def test_publishing_again_replaces_a_case_also_at_a_clinic_that_was_off(clinics):
    north, south, _ = clinics
    uid = await publish(north, 1, "Mistaken")
    await opened(south, uid)
    await south.stop()
    draft = await north.service.publishing.draft_of(chest(north), STUDY)
    assert (draft.diagnosis, len(draft.series), draft.image) == ("Mistaken", 2, f"{STUDY}.1.1")
    assert await publish(north, 1, "Corrected", series=(f"{STUDY}.2",)) == uid
    await south.start()
    await until(lambda: not chest(south).archive.study_uids())
    assert (await opened(south, uid)).diagnosis == "Corrected"
    assert len(chest(south).archive.study_entries(uid)) == 2
    assert await diagnoses(south, "mistaken") == []


@pytest.mark.expensive
@pytest.mark.parametrize("since", ["nothing", "withdrawn", "published again"])
async def test_a_restore_brings_back_a_case_unless_it_has_changed_since(clinics, tmp_path, since):
    north, south, _ = clinics
    uid = await publish(north, 1, "First")
    back_up(north.home, tmp_path / "backup", lambda *_: None, encrypt=False)
    if since == "withdrawn":
        await north.service.publishing.withdraw("chest", uid)
    elif since == "published again":
        await publish(north, 1, "Second")
    await act(south, "ask")
    await north.stop()
    shutil.rmtree(north.home.folder)
    restore(tmp_path / "backup", north.home, lambda *_: None)
    await north.start()
    await act(south, "ask")
    if since == "nothing":
        assert await diagnoses(south) == ["First"]
        assert (await opened(south, uid)).diagnosis == "First"
    else:
        await until(lambda: not chest(north).archive.study_uids())


@pytest.mark.expensive
async def test_a_case_whose_files_are_lost_is_listed_and_the_end_deletes_all(clinics):
    north, south, _ = clinics
    await publish(north, 1)
    await north.stop()
    shutil.rmtree(north.home.collections)
    await north.start()
    assert [(e.original, e.diagnosis) for e in await north.service.publishing.own()] == [
        (STUDY, "")
    ]
    assert await diagnoses(north) == []
    await opened(south, await publish(north, 1, "Zebrafinding"))
    assert await north.service.collections.end(chest(north)) == []
    for each in (north, south):
        assert not each.service.cases.communities()
        assert b"ebrafinding" not in everything_in(each.home.folder)


@pytest.mark.expensive
async def test_the_key_image_must_pass_the_review_and_is_described_with_its_masks(clinics):
    north, south, _ = clinics
    await north.service.publishing.publish(await prepare(north, 1, "First"))
    name, reviews = await prepare(north, 1, image=f"{STUDY}.2.1"), north.service.reviews
    (key,) = (e.id for e in (await reviews.view(name)).series if e.series_uid == f"{STUDY}.2")
    await reviews.decide(name, Decisions(leave_out=(key,)))
    with pytest.raises(LocalFault, match="leaves the key image out"):
        await north.service.publishing.publish(name)
    like = await north.service.cases.descriptor(STUDY, f"{STUDY}.2.1", 1)
    (before,) = (await south.service.cases.find(like=like)).cases
    await reviews.decide(name, Decisions(take_back=(key,), add_masks=(Mask(key, (0, 0, 30, 30)),)))
    await north.service.publishing.publish(name)
    (after,) = (await south.service.cases.find(like=like)).cases
    assert (before.diagnosis, before.similarity) == ("First", 1)
    assert after.similarity < 0.9
    assert after.jpeg != before.jpeg


@pytest.mark.expensive
async def test_a_draft_is_refused_with_its_cause_and_erased_with_its_study(clinics):
    north, _, _ = clinics
    for study, more, cause in (
        (2, {}, "does not own"),
        (1, {"diagnosis": " "}, "needs a diagnosis"),
        (1, {"discussion": "Mrs HIDDENA, id77a"}, "of the patient: HIDDENA, id77a"),
        (1, {"image": f"{STUDY}.1.1", "frame": 2}, "needs a key image"),
        (1, {"series": (f"{ROOT}.2.1",)}, "no such series"),
    ):
        with pytest.raises(LocalFault, match=cause):
            await prepare(north, study, **more)
    await prepare(north, 1, "Zebrafinding")
    node = north.service
    await node.erasures.erase(STUDY, next(iter(EraseReason)), confirmed=True)
    assert b"Zebrafinding" not in everything_in(north.home.folder)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("A 12 mm nodule, 15,000 leukocytes; 中葉", None),
        ("Frau Mueller", "Mueller"),
        ("田中さん", "田中"),
        ("Seen on 3.4.2021, then", "3.4.2021"),
        ("x" * 201, "200 characters"),
    ],
)
def test_typed_text_has_no_name_number_or_date(text, cause):
    own = {"Müller^Eva^A", "田中^花子", "12-3456"}
    if cause is None:
        _check_text("diagnosis", text, 200, own)
    else:
        with pytest.raises(LocalFault, match=cause):
            _check_text("diagnosis", text, 200, own)


@pytest.mark.expensive
@pytest.mark.skipif(not shutil.which("dciodvfy"), reason="needs dicom3tools")
async def test_a_case_is_a_valid_structured_report(clinics, tmp_path):
    north, _, _ = clinics
    uid = await publish(north, 1, "Überblähung", discussion="One\\two\nthree")
    (await finding.own_study(chest(north), uid)).export(tmp_path / "out")
    files = {pydicom.dcmread(each).Modality: each for each in (tmp_path / "out").rglob("*.dcm")}
    texts = [each.TextValue for each in pydicom.dcmread(files["SR"]).ContentSequence[1:]]
    assert texts == ["Überblähung", "One\\two\r\nthree"]
    said = subprocess.run(["dciodvfy", files["SR"]], capture_output=True, text=True, check=False)
    assert "BasicTextSR" in said.stderr
    assert "Error" not in said.stderr
