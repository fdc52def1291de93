"""Images from a CD are stored once a person has said whose they are."""

import io
import re
from unittest.mock import AsyncMock

import pydicom
import pytest

from meshpacs.common.patient_id import parse_patient_id
from meshpacs.node.erasure.reasons import EraseReason
from meshpacs.node.outgoing.gate import OtherMember
from meshpacs.node.patients.person import record_of, study_uid_of
from meshpacs.node.patients.timeline import find_timeline
from meshpacs.node.patients.views import Relation
from meshpacs.query.merge import Match
from meshpacs.query.same_person import Demographics
from meshpacs.web.users import UserRole
from tests.archive.file_import.test_importer import directory
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.stored_files import changed, store
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

HERE = "1.2.826.0.1.1"

KARL = {"PatientName": "Fremd^Karl", "PatientBirthDate": "19500101"}


def _of_patient(file, number):
    """The Patient ID has one character."""
    return file.replace(b"\x10\x00\x20\x00LO\x02\x007 ", b"\x10\x00\x20\x00LO\x02\x00" + number)


@pytest.fixture
async def browser(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        await nord.take_in(tmp_path / "a", {"1": instance(1, study=HERE)})
        signed_in = Browser(nord.service, tmp_path, UserRole.STAFF)
        await signed_in.sign_in()
        yield signed_in


async def _send(browser, files, answers="", *, cut=None):
    headers = {"sec-fetch-site": "same-origin", "accept": "application/json"}
    path = f"/upload/files?sizes={','.join(str(len(file)) for file in files)}&answers={answers}"
    return await browser._ask("POST", path, b"".join(files)[:cut], headers)


async def _upload(browser, file, answers=""):
    (reply,) = (await _send(browser, [file], answers)).json["files"]
    return reply


def _kept(reply):
    return re.search('name="patient" value="([^"]+)"', reply["ask"])[1]


async def test_the_browser_is_told_the_files_of_a_dicomdir(browser):
    headers = {"sec-fetch-site": "same-origin", "accept": "application/json"}
    reply = await browser._ask("POST", "/upload/directory", directory("A\\B1", "C2"), headers)
    assert reply.json == {"files": ["A/B1", "C2"]}
    assert (await browser._ask("POST", "/upload/directory", b"damaged", headers)).status < 500


async def test_a_foreign_number_keeps_its_issuer_and_can_be_linked(browser):
    file = _of_patient(instance(1, study="1.2.826.0.1.2"), b"9 ")
    asked = await _upload(browser, file)
    assert "Muster, Anna" in asked["ask"]
    form = {"patient": _kept(asked), "whose": "other", "issuer": "Klinik Süd"}
    refused = await browser.post(
        "/upload/answer", form | {"issuer": "NORD"}, accept="application/json"
    )
    assert refused.status == 400
    answered = (await browser.post("/upload/answer", form | {"same": "7^^^NORD"})).json
    assert "9 at Klinik Sued" in answered["linked"]
    answer = answered["answer"]
    stored = await _upload(browser, file, answer)
    assert (stored["result"], stored["study"]) == ("stored", "1.2.826.0.1.2")
    assert stored["title"].startswith("Muster, Anna")
    await _upload(browser, file, answer)
    entries = await browser.node.audit.who("9", "")
    assert [entry.user for entry in entries if entry.event == "Import"] == ["eva"]
    # Another patient on the same CD is asked for again.
    other = _of_patient(instance(2, study="1.2.826.0.1.2"), b"8 ")
    assert "ask" in await _upload(browser, other, answer)

    patients = browser.node.patients
    numbers = patients.links.linked_ids(parse_patient_id("7^^^NORD"))[1:]
    assert [str(number) for number in numbers] == ["9^^^Klinik Sued"]


async def test_a_restriction_and_an_opt_out_cover_an_upload_from_its_first_file_on(browser):
    node, study = browser.node, "1.2.826.0.1.2"
    for objections in (node.restrictions, node.opt_outs):
        await objections.add([parse_patient_id("7")])
    file = changed(instance(1, study=study), PatientID="9")
    form = {"patient": _kept(await _upload(browser, file)), "whose": "other", "issuer": "West"}
    for _ in range(2):  # as after an upload that has broken off
        answered = await browser.post("/upload/answer", form | {"same": "7^^^NORD"})
    assert len(node.patients.links.all()) == 1
    await _upload(browser, file, answered.json["answer"])
    assert study in await node.gate.withheld(OtherMember(bytes(32)))
    assert study in node.opt_outs.studies()


@pytest.mark.parametrize("issuer", ["", "NORD"])
async def test_an_id_that_is_another_persons_here_is_stored_only_after_a_warning(browser, issuer):
    file = changed(instance(1, study="1.2.826.0.1.2"), IssuerOfPatientID=issuer, **KARL)
    asked = await _upload(browser, file)
    assert "Another patient in the archive has this Patient ID." in asked["ask"]
    form = {"patient": _kept(asked), "whose": "ours"}
    refused = await browser.post("/upload/answer", form, accept="application/json")
    assert (refused.status, "Another patient" in refused.json["what"]) == (400, True)
    answer = (await browser.post("/upload/answer", form | {"anyway": "on"})).json["answer"]
    assert (await _upload(browser, file, answer))["result"] == "stored"


async def test_an_id_that_only_a_scheduled_patient_has_is_hers(browser):
    entry = Match(record_of(Demographics("Muster^Berta", "19800101", "8")), ())
    browser.node.patients.scheduled = AsyncMock(return_value=[entry])
    file = changed(instance(1, study="1.2.826.0.1.2"), PatientID="8", **KARL)
    assert "Another patient in the worklist" in (await _upload(browser, file))["ask"]
    hers = changed(file, PatientName="Muster^Berta", PatientBirthDate="19800101")
    assert "Another patient" not in (await _upload(browser, hers))["ask"]


async def test_our_patients_files_with_our_issuer_need_no_question(browser):
    file = changed(instance(1, study="1.2.826.0.1.2"), IssuerOfPatientID="NORD")
    assert (await _upload(browser, file))["result"] == "stored"


async def test_a_member_s_name_means_the_issuer_of_its_numbers(browser):
    browser.node.patients.issuers = lambda: {browser.node.context.node: "NORD", b"sued": "SUED"}
    browser.node.names = lambda: {browser.node.context.node: "Nord", b"sued": "Klinik Süd"}
    file = _of_patient(instance(1, study="1.2.826.0.1.2"), b"9 ")
    form = {"patient": _kept(await _upload(browser, file)), "whose": "other"}
    form |= {"issuer": "klinik süd", "same": "9^^^SUED"}
    answer = (await browser.post("/upload/answer", form)).json
    assert "linked" not in answer  # it is one number
    assert (await _upload(browser, file, answer["answer"]))["result"] == "stored"
    (found,) = await browser.node.patients.patients_with(parse_patient_id("9^^^SUED"))
    assert found.studies == 1


async def test_the_next_cd_of_a_clinic_needs_no_question(browser):
    def on_cd(number):
        data = pydicom.dcmread(io.BytesIO(instance(number, study="1.2.826.0.1.3")))
        data.PatientID, data.PatientBirthDate, data.InstitutionName = "9", "19700214", "Klinik West"
        out = io.BytesIO()
        data.save_as(out)
        return out.getvalue()

    asked = await _upload(browser, on_cd(1))
    assert 'name="issuer" value="Klinik West"' in asked["ask"]
    form = {"patient": _kept(asked), "whose": "other", "issuer": "Klinik West"}
    answer = (await browser.post("/upload/answer", form)).json["answer"]
    assert (await _upload(browser, on_cd(1), answer))["result"] == "stored"
    known = (await _upload(browser, on_cd(2)))["answer"]
    assert (await _upload(browser, on_cd(2), known))["result"] == "stored"


async def test_own_images_are_stored_as_they_are(browser):
    file = instance(2, study=HERE)
    asked = await _upload(browser, file)
    answered = await browser.post("/upload/answer", {"patient": _kept(asked), "whose": "ours"})
    stored = await _upload(browser, file, answered.json["answer"])
    assert stored["result"] == "stored"
    again = await _upload(browser, file, answered.json["answer"])
    assert again["result"] == "unchanged"


async def test_other_files_are_left_out_and_broken_ones_refused_with_the_reason(browser):
    assert (await _upload(browser, b"hello" * 1000))["result"] == "skipped"
    file = instance(3, study=HERE)
    answer = await browser.post(
        "/upload/answer", {"patient": _kept(await _upload(browser, file)), "whose": "ours"}
    )
    cut = await _upload(browser, file[:-100], answer.json["answer"])
    assert cut["result"] == "refused"
    assert "ends too early" in cut["words"]


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("on_cd", "suggested"),
    [
        ({}, "South"),
        ({"PatientID": "10"}, "Radiology"),
        ({"PatientName": "Fremd^Karl"}, "Radiology"),
    ],
)
async def test_the_member_that_has_the_patient_under_the_id_of_a_cd_is_suggested(
    tmp_path, on_cd, suggested
):
    file = changed(
        instance(1), PatientID="9", PatientBirthDate="19700214", InstitutionName="Radiology"
    )
    async with local_mesh(tmp_path) as mesh:
        west = await mesh.founder("West", issuer="W")
        south = await mesh.member("South", west, issuer="S")
        await store(south, "CT1", file)
        browser = Browser(west.service, tmp_path, UserRole.STAFF)
        await browser.sign_in()
        asked = await _upload(browser, changed(file, **on_cd))
    assert f'name="issuer" value="{suggested}"' in asked["ask"]


def _ours(number, **values):
    return changed(instance(number, study="1.2.826.0.1.2"), IssuerOfPatientID="NORD", **values)


async def test_each_file_of_a_request_has_its_result_up_to_a_question(browser):
    stranger = _ours(4, PatientID="9", **KARL).replace(b"NORD", b"WEST")
    files = [
        _ours(1),
        b"",
        b"hello" * 1000,
        _ours(2)[:-100],
        _ours(1),
        _ours(3),
        stranger,
        _ours(5),
    ]
    *replies, question = (await _send(browser, files)).json["files"]
    assert [reply["result"] for reply in replies] == [
        "stored", "skipped", "skipped", "refused", "unchanged", "stored",
    ]  # fmt: skip
    assert "answer" in question
    assert len(await browser.node.references("1.2.826.0.1.2")) == 2


async def test_an_id_that_an_earlier_file_of_the_request_has_is_that_persons(browser):
    hers = _ours(1, PatientID="8", PatientBirthDate="19700214")
    his = changed(hers, StudyInstanceUID="1.2.826.0.1.3", SOPInstanceUID="1.2.3", **KARL)
    stored, asked = (await _send(browser, [hers, his])).json["files"]
    assert stored["result"] == "stored"
    assert "Another patient in the archive has this Patient ID." in asked["ask"]


async def test_the_complete_files_of_a_broken_upload_are_stored_and_logged(browser):
    reply = await _send(browser, [_ours(1, PatientID="8"), _ours(2, PatientID="8")], cut=-2)
    assert (reply.status, reply.json["what"]) == (400, "The file is incomplete.")
    assert len(await browser.node.references("1.2.826.0.1.2")) == 1
    entries = await browser.node.audit.who("8", "")
    assert [entry.user for entry in entries if entry.event == "Import"] == ["eva"]


CD = "1.2.826.0.1.9"
EVA = {"PatientName": "Muster^Eva", "PatientBirthDate": "19700101"}


async def _known(browser, number, study, **values):
    file = changed(
        instance(1, study=study), SOPInstanceUID=f"{study}.1", SeriesInstanceUID=f"{study}.2",
        PatientID=number, IssuerOfPatientID="NORD", **values,
    )  # fmt: skip
    assert (await _upload(browser, file))["result"] == "stored"


def _cd(study=CD, **values):
    uids = {"SOPInstanceUID": f"{study}.1", "SeriesInstanceUID": f"{study}.2"}
    return changed(instance(1, study=study), **uids | {"PatientID": "1"} | values)


async def _answer(browser, file, query="", **form):
    asked = await _upload(browser, file, query)
    form = {"patient": _kept(asked), "whose": "other", "issuer": "Radiologie"} | form
    return (await browser.post("/upload/answer", form, accept="application/json")).json


async def _covered(browser, number):
    return set(await browser.node.restrictions.preview(parse_patient_id(number)))


@pytest.mark.parametrize(
    ("on_cd", "is_offered"),
    [
        ({"PatientName": "Musster^Eva"}, True),
        ({"PatientName": "Schulz^Eva"}, True),
        ({"PatientID": ""}, True),
        ({"PatientName": "Fremd^Karl"}, False),
        ({"PatientBirthDate": "19811111"}, False),
    ],
)
@pytest.mark.parametrize("is_stored", [True, False])
async def test_similar_patients_are_offered_and_linked_even_if_only_scheduled(
    browser, on_cd, is_offered, is_stored
):
    if is_stored:
        await _known(browser, "20", "1.20", **EVA)
    else:
        entry = Match(record_of(Demographics(*EVA.values(), "20", "NORD")), ())
        browser.node.patients.scheduled = AsyncMock(return_value=[entry])
    file = _cd(**EVA | on_cd)
    assert ('value="20^^^NORD"' in (await _upload(browser, file))["ask"]) is is_offered
    if is_offered:
        answered = await _answer(browser, file, same="20^^^NORD")
        assert (await _upload(browser, file, answered["answer"]))["result"] == "stored"
        assert CD in await _covered(browser, "20")
        if is_stored:
            assert CD in map(
                study_uid_of, (await find_timeline(browser.node.patients, "1.20")).of(Relation.SAME)
            )


async def test_any_patient_gets_an_upload_once_the_user_has_seen_who_has_the_typed_id(browser):
    await _known(browser, "20", "1.20", **EVA)
    file = _cd(IssuerOfPatientID="WEST", **KARL)
    assert "ask" not in await _upload(browser, file)
    typed = {"query": "&choose", "same": "typed"}
    assert "No patient has" in (await _answer(browser, file, typed="21", **typed))["what"]
    doubt = await _answer(browser, file, typed="20", **typed)
    assert (doubt["box"], "Muster, Eva" in doubt["what"]) == ("checked", True)
    assert not browser.node.patients.links.all()
    answered = await _answer(browser, file, typed="20", checked="on", **typed)
    await _upload(browser, file, answered["answer"])
    assert await _covered(browser, "20") == {"1.20", CD}


async def test_images_that_name_nobody_need_no_question(browser):
    file = _cd(PatientID="", PatientName="", PatientBirthDate="")
    assert (await _upload(browser, file))["result"] == "stored"


@pytest.mark.parametrize("issuer", ["", "Radiologie"])
async def test_two_cds_with_one_foreign_id_do_not_join_two_patients(browser, issuer):
    await _known(browser, "20", "1.20", **EVA)
    await _known(browser, "30", "1.30", **KARL)
    his = _cd(IssuerOfPatientID=issuer, **KARL)
    hers = _cd("1.21", IssuerOfPatientID=issuer, **EVA)
    await _upload(browser, his, (await _answer(browser, his, same="30^^^NORD"))["answer"])
    for same in ("20^^^NORD", ""):
        assert "another person" in (await _answer(browser, hers, same=same))["what"]
    again = await _answer(browser, his, "&choose", same="20^^^NORD")
    assert "already linked with another patient" in again["what"]
    answered = await _answer(browser, hers, same="20^^^NORD", issuer="Radiologie Ulm")
    await _upload(browser, hers, answered["answer"])
    assert await _covered(browser, "30") == {"1.30", CD}
    assert await _covered(browser, "20") == {"1.20", "1.21"}


@pytest.mark.parametrize(("series", "result"), [([], "withheld"), ([f"{CD}.2"], "erased")])
async def test_an_upload_or_import_of_erased_images_says_that_nobody_sees_them(
    browser, tmp_path, series, result
):
    node = browser.node
    file = _cd(IssuerOfPatientID="NORD", **EVA)
    other = changed(file, SeriesInstanceUID=f"{CD}.3", SOPInstanceUID=f"{CD}.4")
    (path := tmp_path / "cd.dcm").write_bytes(file)

    async def withheld_by_import():
        async with node.import_paths([path]) as importing:
            assert [outcomes async for outcomes in importing]
        return importing.summary.withheld_studies

    await _send(browser, [file, other])
    assert not await withheld_by_import()
    await node.erasures.erase(CD, EraseReason.WRONG_PATIENT, series=series, confirmed=True)
    assert (await _upload(browser, file))["result"] == result
    assert await withheld_by_import() == (CD,)
    if series:
        assert (await _upload(browser, other))["result"] == "unchanged"


async def test_a_person_with_linked_ids_is_offered_once(browser):
    await _known(browser, "20", "1.20", **EVA)
    await _known(browser, "21", "1.21", **EVA)
    answered = await _answer(browser, _cd(**EVA), same="20^^^NORD")
    await _upload(browser, _cd(**EVA), answered["answer"])
    asked = await _upload(browser, _cd("1.2.826.0.1.10", PatientID="2", **EVA))
    offered = re.findall(r'name="same" value="(\d[^"]*)"', asked["ask"])
    assert sorted(offered) == ["20^^^NORD", "21^^^NORD"]


@pytest.mark.parametrize("born", [EVA["PatientBirthDate"], ""])
async def test_her_id_finds_an_upload_without_an_id_that_was_given_to_her(browser, born):
    await _known(browser, "20", "1.20", **EVA)
    file = _cd(**EVA | {"PatientID": "", "PatientBirthDate": born})
    answered = await _answer(browser, file, "&choose", same="20^^^NORD")
    await _upload(browser, file, answered["answer"])
    address = (await browser.post("/studies", {"text": "20"})).headers["location"]
    assert f'id="open-{CD}"' in (await browser.get(address)).body.decode()
