"""Administrators restrict, hold, erase and revoke on the page, and find it in the audit log."""

import re

import pytest

from meshpacs.node.corrections.patient_corrections import typed_values
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

NAME = "<i>Muster^Anna"


def image(study, number=1, patient="4711", name=NAME):
    return instance(
        f"{study}.{number}.1", study=study, series=f"{study}.{number}", PatientID=patient,
        PatientName=name, StudyDescription="<i>Knee",
    )  # fmt: skip


@pytest.fixture
async def browser(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("<i>South", north)
        await north.take_in(tmp_path / "n", {"1": image("1.1")})
        await south.take_in(tmp_path / "s", {"2": image("1.2", name="Other^Bela")})
        browser = Browser(north.service, north.home.folder)
        browser.north, browser.south = north, south
        await browser.sign_in()
        yield browser


def text(reply, status=200):
    assert reply.status == status, reply.body
    assert b"<i>" not in reply.body
    return reply.body.decode()


def value(page, name):
    return re.search(rf'name="{name}" value="([^"]*)"', page)[1]


def confirmed(plan):
    return {"confirmed": "on", "_judged": value(plan, "_judged")}


async def details(browser):
    return [(each.user, each.detail) for each in await browser.node.audit.who("", "")]


async def test_a_patient_is_restricted_only_by_this_clinics_patient_id(browser):
    assert "/privacy/restrict" not in text(await browser.get("/privacy/patient/1.2"))
    patient = value(text(await browser.get("/privacy/patient/1.1")), "patient")
    done = text(await browser.post("/privacy/restrict", {"patient": patient, "study": "1.1"}))
    assert "stay inside this clinic" in done
    assert len((await browser.south.find()).matches) == 1
    assert "Lift the restriction" not in text(await browser.get("/privacy/patient/1.2"))
    for path in ("/privacy/patient/1.1", "/settings/privacy"):
        page = text(await browser.get(path))
        assert "One study, restricted by eva" in page
    lifted = await browser.post("/privacy/restrict", {"patient": value(page, "patient"), "off": ""})
    assert "can find one study again" in text(lifted)


async def test_studies_under_other_ids_are_named_before_a_patient_is_restricted(browser, tmp_path):
    assert "corrected Patient ID" not in text(await browser.get("/privacy/patient/1.1"))
    await browser.north.take_in(tmp_path / "more", {"3": image("1.3")})
    renumbered = typed_values(None, "04711", None, None)
    await browser.node.patient_corrections.correct("1.3", "", renumbered, confirmed=True)
    page = text(await browser.get("/privacy/patient/1.1"))
    assert (
        len(re.findall(r"corrected Patient ID:</p>\s*<ul>.*?Muster.*?04711", page, re.DOTALL)) == 2
    )


@pytest.mark.expensive
async def test_own_unconfirmed_matches_are_named_before_a_restriction_or_erasure(browser, tmp_path):
    def of(study, number, name):
        values = {"PatientID": number, "PatientName": name, "PatientBirthDate": "19700101"}
        return {study: instance(f"{study}.1.1", study=study, series=f"{study}.1", **values)}

    files = of("2.1", "20", "Muster^Eva") | of("2.2", "21", "Musster^Eva")
    files |= of("2.3", "22", "Schulz^Eva") | of("2.4", "23", "Fremd^Karl")
    await browser.north.take_in(tmp_path / "own", files)
    await browser.south.take_in(tmp_path / "other", of("2.5", "24", "Meier^Eva"))

    def named(reply):
        note = re.search('(?s)role="note".*?</ul>', text(reply))
        return re.findall(r"(\w+), (?:Eva|Karl)", note[0]) if note else []

    erase = "/privacy/study/2.1/erase"
    assert named(await browser.get("/privacy/patient/2.1")) == ["Musster", "Schulz"]
    assert named(await browser.post(erase, {"reason": "requested"})) == ["Musster", "Schulz"]
    assert not named(await browser.post(erase, {"reason": "faulty"}))
    await browser.node.match_decisions.decide("2.1", "2.2", "eva", same=True)
    await browser.node.match_decisions.decide("2.1", "2.3", "eva", same=False)
    assert not named(await browser.get("/privacy/patient/2.1"))


async def test_a_study_is_erased_after_its_plan_unless_it_is_held_and_can_come_back(browser):
    path, reason = "/privacy/study/1.1", {"reason": "faulty"}
    await browser.post(f"{path}/hold", {"reason": "legal"})
    assert "Legal proceedings" in text(await browser.get("/settings/privacy"))
    assert "under a legal hold placed by Nord" in text(
        await browser.post(f"{path}/erase", reason), 400
    )
    await browser.post(f"{path}/hold", {"off": "on"})
    plan = text(await browser.post(f"{path}/erase", reason))
    assert "Erase one image at all clinics?" in plan
    assert await browser.node.references("1.1")
    done = await browser.post(f"{path}/erase", reason | confirmed(plan))
    assert "One image is erased" in text(done)
    assert not await browser.node.references("1.1")
    page = text(await browser.get(path))
    await browser.post("/privacy/erasures", {"id": value(page, "id"), "study": "1.1"})
    assert await browser.node.references("1.1")
    for detail in ("legal hold placed: legal", "legal hold ended", "erasure stopped"):
        assert ("eva", detail) in await details(browser)
    assert ("eva", f"erased at all clinics: {reason['reason']}") in await details(browser)
    foreign = await browser.post("/privacy/study/1.2/erase", reason)
    assert "is owned by &lt;i&gt;South" in text(foreign, 400)


async def test_no_more_is_erased_than_the_plan_has_shown(browser, tmp_path):
    path, form = "/privacy/study/1.1/erase", {"reason": "wrong-patient"}
    plan = text(await browser.post(path, form))
    await browser.north.take_in(tmp_path / "later", {"3": image("1.1", 2, "0815", "Third^Cem")})
    refusal = await browser.post(path, form | confirmed(plan), referer="http://node/result/1")
    assert "Go back, and begin again" in text(refusal, 400)
    again = text(await browser.post(path, form))
    assert "images of several patients" in again
    form["series"] = value(again, "series")
    await browser.post(path, form | confirmed(text(await browser.post(path, form))))
    assert [each.sop_uid for each in await browser.node.references("1.1")] == ["1.1.1.1"]


async def test_a_clinic_is_revoked_after_a_look_at_what_only_it_has(browser):
    node = browser.south.context.node
    browser.south.service.recipients._unreleased.add("1.99")
    page = text(await browser.get(f"/mesh/revoke?node={node.hex()}"))
    assert "has all of 1 study" in page
    assert "has not released 1 study from its migration" in page
    assert node in browser.node.context.roster.members()
    for other in ("<i>South", node.hex()[:8], browser.node.node.hex()):
        assert (await browser.post("/mesh/revoke", {"node": other})).status == 400
    assert "no longer a member" in text(await browser.post("/mesh/revoke", {"node": node.hex()}))
    assert node not in browser.node.context.roster.members()


async def test_a_node_on_loopback_makes_an_invite_for_this_host_and_says_so(browser):
    page = text(await browser.post("/mesh/invite", {"role": "member", "expires": "day"}))
    assert "only on this computer" in page
    invite = re.search(r">(meshpacs:\w+)<", page)[1]
    assert "0.0.0.0" not in page.partition(invite)[2]


@pytest.mark.expensive
async def test_consent_is_one_click_at_the_patient_and_when_scheduling(browser):
    assert "/privacy/consent" not in text(await browser.get("/patients/1.1"))
    await browser.post("/settings/readers", {"browse": "all", "consent": "opt-in"})
    assert "/privacy/consent" not in text(await browser.get("/patients/1.2"))
    form = {"patient": value(text(await browser.get("/patients/1.1")), "patient"), "study": "1.1"}
    text(await browser.post("/privacy/consent", form), 303)
    assert len((await browser.south.find()).matches) == 2
    text(await browser.post("/privacy/consent", form | {"withdraw": "1"}))
    assert len((await browser.south.find()).matches) == 1
    entry = {"family": "Neu", "patient_id": "9", "modality": "CT", "date": "2099-01-05"}
    entry |= {"description": "Knee", "consent": "on"}
    text(await browser.post("/scheduled/new", entry), 303)
    assert "Consent to sharing" in text(await browser.get("/scheduled?day=2099-01-05"))
    assert [(e.patient.number, e.by) for e in await browser.node.consents.all()] == [("9", "eva")]


@pytest.mark.expensive
async def test_a_stray_series_of_a_held_study_is_moved_or_hidden(browser, tmp_path):
    right = instance("1.3.1.1", study="1.3", series="1.3.1", PatientID="8", AccessionNumber="A3")
    await browser.north.take_in(tmp_path / "more", {"2": image("1.1", 2), "3": right})
    path, entries = "/privacy/study/1.1", browser.north.context.archive.study_entries
    await browser.post(f"{path}/hold", {"reason": "legal"})
    assert '<option value="1.1.2">' in text(await browser.get(path))
    for typed in ("A*", "1.2", "ä\\"):
        refused = await browser.post(f"{path}/move", {"series": "1.1.2", "to_study": typed})
        assert "number or UID: 0." in text(refused, 400)
    plan = text(await browser.post(f"{path}/move", {"series": "1.1.2", "to_study": "A3"}))
    assert ("kept during the legal hold" in plan, len(entries("1.3"))) == (True, 1)
    form = {name: value(plan, name) for name in ("series", "to_study")}
    assert "is moved" in text(await browser.post(f"{path}/move", form | {"confirmed": "on"}))
    assert len(entries("1.3")) == 2
    await browser.post(f"{path}/move", form | {"undo": "on"})
    assert "Stop the erasure" not in text(await browser.get("/settings/privacy"))
    await browser.post(f"{path}/move", form | {"confirmed": "on"})
    page = text(await browser.get(path))
    assert ("Stop the erasure" in page, "Undo the move" in page) == (False, True)
    await browser.post("/privacy/erasures", {"id": value(page, "id"), "undo_move": "on"})
    assert (len(entries("1.1")), len(entries("1.3"))) == (2, 1)
    form |= {"reason": "wrong-patient"}
    plan = text(await browser.post(f"{path}/erase", form))
    assert "seven days" not in plan
    await browser.post(f"{path}/erase", form | confirmed(plan))
    assert len(entries("1.1")) == len(entries("1.3")) == 1
