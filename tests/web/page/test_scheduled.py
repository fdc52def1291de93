"""Staff schedule examinations on the page, modalities find them, and priors are listed."""

import json
import re
from functools import partial

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import first_text
from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.dicom.scp.worklist_day import find_scheduled
from meshpacs.dicom.scp.worklist_entries import (
    Entry,
    Identifiers,
    entry_of,
    json_entry,
    read_entries,
)
from meshpacs.dicom.scp.worklist_files import STUDY_UID
from meshpacs.features.prefetch.worklist import appointments
from meshpacs.web.users import UserRole
from tests.dataset.small_files import instance
from tests.dicom.running_server import run_dcmtk, running_server
from tests.dicom.scp.dates import today
from tests.dicom.scp.test_c_find import printed_values
from tests.features.attachments.test_attachments import PDF
from tests.node.replication.copy_counts import COPYING
from tests.node.whole_nodes import local_mesh, uids
from tests.waiting import until
from tests.web.page.sample_patients import ANNA, BELA, browser, file

FORM = {
    "family": "Muster", "given": "Anna", "patient_id": "4711", "birth_date": "1970-01-01",
    "sex": "F", "date": "2999-01-31", "time": "09:30", "modality": "ct", "station": "<i>CT",
    "description": "<i>Chest", "referrer": "<i>Weber, Jan",
}  # fmt: skip

DAY = "/scheduled?day=2999-01-31"


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA)})
        await sued.take_in(tmp_path / "s", {"2": file("1.2", "K-8", ANNA)})
        yield nord


async def text_of(person, path):
    page = (await person.get(path)).body.decode()
    assert "<i>" not in page
    return page


async def test_an_entry_is_added_found_by_a_modality_changed_and_cancelled(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    assert (await person.post("/scheduled/new", FORM)).headers["location"] == DAY
    page = await text_of(person, DAY)
    assert page.index("/images/1.1") < page.index("/images/1.2") < page.index("Possibly:")

    async with running_server(nord.service, entries=nord.home.scheduled) as server:
        keys = ("PatientName=Muster*", "ScheduledProcedureStepSequence[0].Modality=CT")
        output = await run_dcmtk("findscu", server, "-W", *(w for k in keys for w in ("-k", k)))
    assert printed_values(output, "PatientName") == ["Muster^Anna"]

    (step,) = read_entries(nord.home)
    uid = first_text(step.record, STUDY_UID)
    await nord.take_in(tmp_path / "new", {"3": file(uid, "4711", ANNA)})
    assert f"/images/{uid}?with=1.2" in await text_of(person, DAY)

    address = re.search(r'href="(/scheduled/[0-9a-f]{32})"', page)[1]
    assert 'value="&lt;i&gt;Weber, Jan"' in await text_of(person, address)
    await person.post(address, FORM | {"time": "10:15"})
    assert "10:15" in await text_of(person, DAY)
    await person.post(f"{address}/cancel")
    assert "Nothing is scheduled" in await text_of(person, DAY)


def store_irregular_entry(home):
    """Store an entry whose values would be refused or converted if they were typed today."""
    entry = Entry(
        "Anna Muster", "47  11", "18000101", "F", "20200131", "093015", "XR", "CT1,CT2",
        "Left  hand", "A1", "Weber^Jan, MD",
    )  # fmt: skip
    home.scheduled.mkdir(exist_ok=True)
    document = json_entry(entry, Identifiers("1.9"))
    (home.scheduled / f"{'0' * 32}.json").write_text(json.dumps(document))
    return entry


async def test_an_entry_with_two_studies_is_unread_until_both_are_reported(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    await person.post("/scheduled/new", FORM | {"accession": "B2"})
    files = {uid: file(uid, "4711", ANNA, accession="B2") for uid in ("1.3", "1.4")}
    await nord.take_in(tmp_path / "new", files)
    for uid in files:
        assert 'class="reading unread"' in await text_of(person, DAY)
        await nord.service.reports.sign(uid, "Normal", signer="Dr")
    assert 'class="reading reported"' in await text_of(person, DAY)


async def test_the_form_keeps_the_stored_values_that_were_not_touched(nord, tmp_path):
    person, stored = await browser(nord.service, tmp_path), store_irregular_entry(nord.home)
    address = f"/scheduled/{'0' * 32}"
    shown = dict(re.findall(r'name="(\w+)" value="(.*?)"', await text_of(person, address)))
    form = shown | {"sex": "F", "description": "Foot"}
    assert (await person.post(address, form | {"modality": "RX"})).status == 400
    assert (await person.post(address, form)).status == 303
    assert [*map(entry_of, read_entries(nord.home))] == [replace(stored, description="Foot")]


@pytest.mark.parametrize("change", [{"birth_date": "1980-02-03"}, {"consent": "on"}])
async def test_an_old_form_gives_nothing_of_its_patient_to_another(nord, tmp_path, change):
    person = await browser(nord.service, tmp_path)
    await person.post("/scheduled/new", NEW)
    address = f"/scheduled/{read_entries(nord.home)[0].file.stem}"
    old = dict(re.findall(r'name="(\w+)" value="(.*?)"', await text_of(person, address)))
    await person.post(address, NEW | {"patient_id": "10"})
    shown = json.dumps({name: old.get(name) for name in change})
    assert (
        b"has changed since" in (await person.post(address, old | change | {"_shown": shown})).body
    )


async def test_a_missing_id_is_refused_and_no_foreign_id_is_filled_in(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    refused = await person.post("/scheduled/new", FORM | {"patient_id": " "})
    assert refused.status == 400
    assert "Patient ID is missing" in refused.body.decode()
    assert 'value="4711"' in await text_of(person, "/scheduled/new?study=1.1")
    assert "K-8" not in await text_of(person, "/scheduled/new?study=1.2")


async def test_viewers_see_the_files_of_the_worklist_and_change_nothing(nord, tmp_path):
    (folder := nord.home.folder / "worklist").mkdir()
    entry = {"PatientName": "<i>Ida", "ScheduledProcedureStepSequence": [{"Modality": "US"}]}
    (folder / "a.json").write_text(json.dumps(entry))
    (folder / "b.json").write_text("{")
    person = await browser(nord.service, tmp_path, UserRole.VIEWER)
    page = await text_of(person, "/scheduled")
    assert all(each in page for each in ("&lt;i&gt;Ida", "From a file", "1 file of the worklist"))
    assert (await person.get("/scheduled/new")).status == 403
    for path in ("/scheduled/new", "/scheduled/a/cancel"):
        assert (await person.post(path, FORM)).status == 403


async def test_the_patient_id_of_somebody_else_is_scheduled_only_after_a_warning(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    other = FORM | {"family": "Anders", "birth_date": "1980-02-02"}
    warned = await person.post("/scheduled/new", other, accept="application/json")
    assert b"Another patient in the archive has this Patient ID." in warned.body
    assert warned.json["box"] == "anyway"
    assert not read_entries(nord.home)
    assert (await person.post("/scheduled/new", other | {"anyway": "on"})).status == 303
    assert (await person.post("/scheduled/new", other | {"patient_id": "K-8"})).status == 303


@pytest.mark.parametrize(
    ("typed", "known"),
    [
        ({"birth_date": "1970-01-02"}, "birth date 1970-01-01"),
        ({"family": "Neu"}, "name Muster, Anna"),
    ],
)
async def test_a_differing_name_or_birth_date_is_saved_only_after_a_warning(
    nord, tmp_path, typed, known
):
    person = await browser(nord.service, tmp_path)
    warned = (await person.post("/scheduled/new", FORM | typed, accept="application/json")).json
    assert re.findall("The archive has the (.*?) for", warned["what"]) == [known]
    assert warned["box"] == "anyway"
    assert not read_entries(nord.home)
    assert (await person.post("/scheduled/new", FORM | typed | {"anyway": "on"})).status == 303


async def test_two_people_are_scheduled_under_one_id_only_after_a_warning(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    nora = FORM | {"patient_id": "5000", "family": "Neu", "given": "Nora"}
    otto = nora | {"family": "Alt", "given": "Otto", "birth_date": "1944-04-04"}

    async def warning(entry, form):
        reply = await person.post(f"/scheduled/{entry}", form, accept="application/json")
        return "" if reply.status == 303 else reply.json["what"]

    assert not await warning("new", otto)
    entry = read_entries(nord.home)[0].file.stem
    shown = (await person.get(f"/scheduled/{entry}")).body.decode()
    judged = {"_judged": re.search('name="_judged" value="([^"]*)"', shown)[1]}
    assert not await warning(entry, nora | judged)  # an entry does not contradict itself
    assert not await warning("new", nora)
    assert "Another patient in the worklist" in await warning("new", otto)
    assert "Another patient in the worklist" in await warning(entry, otto | judged)
    day = f"/scheduled?day={FORM['date']}"
    assert b"Another patient in the worklist" not in (await person.get(day)).body
    assert not await warning("new", otto | {"anyway": "on"})
    assert (await person.get(day)).body.count(b"Another patient in the worklist") == 3


async def test_capitals_and_an_omitted_birth_date_get_no_warning(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    typed = FORM | {"family": "MUSTER", "birth_date": ""}
    assert (await person.post("/scheduled/new", typed)).status == 303


async def filled_in(person, patient_id):
    reply = await person.post("/scheduled/new/patient", {"patient_id": patient_id})
    return [value for value in json.loads(reply.body)["fields"].values() if value]


async def test_a_patient_id_fills_in_only_the_undisputed_values_of_one_person(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    assert await filled_in(person, "4711") == ["Muster", "Anna", "1970-01-01"]
    assert not await filled_in(person, "47*")
    mistyped = file("1.3", "4711", ANNA | {"PatientBirthDate": "19700102"})
    await nord.take_in(tmp_path / "3", {"3": mistyped})
    assert await filled_in(person, "4711") == ["Muster", "Anna"]
    await nord.take_in(tmp_path / "4", {"4": file("1.4", "4711", BELA)})
    assert not await filled_in(person, "4711")


@pytest.mark.parametrize("issuers", [("NORD", "SUED"), ("", "")])
async def test_the_patient_id_of_another_clinics_copy_fills_in_nothing(tmp_path, issuers):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder(issuer=issuers[0], **COPYING)
        sued = await mesh.member("Sued", nord, issuer=issuers[1], **COPYING)
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA)})
        await sued.take_in(tmp_path / "s", {"2": file("1.2", "8", BELA)})
        await until(lambda: nord.service.context.archive.study_patients(["1.2"]))
        person = await browser(nord.service, tmp_path)
        assert await filled_in(person, "4711")
        assert not await filled_in(person, "8")


NEW = FORM | {"family": "Neu", "given": "Ida", "patient_id": "9", "birth_date": "1980-02-02"}


async def referral_address(person):
    await person.post("/scheduled/new", NEW)
    return re.search(r'href="(/attach/[^"]+)"', await text_of(person, DAY))[1]


async def attach(person, address):
    headers = {"sec-fetch-site": "same-origin", "accept": "application/json", "x-title": "Letter"}
    return await person._ask("POST", address, PDF, headers)


async def test_a_referral_is_no_image_and_opens_beside_the_images(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    address = await referral_address(person)
    assert "Neu, Ida" in await text_of(person, address)
    letter = (await attach(person, address)).json["study"]
    page = await text_of(person, DAY)
    assert f'class="attached" href="/images/{letter}"' in page
    assert "Images received" not in page
    assert "1 of 1 here" not in page, "it is no prior"
    (step,) = read_entries(nord.home)
    assert (await find_scheduled(nord.service, step.scheduled.order.accession)).file == step.file
    uid = first_text(step.record, STUDY_UID)
    await nord.take_in(
        tmp_path / "new",
        {"3": file(uid, "9", {"PatientName": "Neu^Ida", "PatientBirthDate": "19800202"})},
    )
    assert f'class="attached" href="/images/{uid}?with={letter}"' in await text_of(person, DAY)
    await person.post(f"/scheduled/{step.file.stem}/cancel")
    assert letter in uids(await nord.find())
    with pytest.raises(LocalFault, match="no such examination"):
        await find_scheduled(nord.service, step.scheduled.order.accession)


ANOTHER = {"patient_id": "10", "family": "Alt", "given": "Uwe", "birth_date": "1950-03-03"}


async def patient_of_study(node, uid):
    patient = (await node.service.patients.person_of(uid)).patient
    return patient.number, patient.patient_name


@pytest.mark.parametrize(
    "changes",
    [[{"accession": "A2"}], [{"patient_id": "10"}], [{"family": "Alt"}], [ANOTHER],
     [{"accession": "A2"}, {"accession": "A3", "patient_id": "10"}, ANOTHER]],
)  # fmt: skip
async def test_a_referral_follows_its_examination(nord, tmp_path, changes):
    person = await browser(nord.service, tmp_path)
    address = await referral_address(person)
    letter = (await attach(person, address)).json["study"]
    (step,) = read_entries(nord.home)
    accession = {"accession": step.scheduled.order.accession}
    warned = await person.post(f"/scheduled/{step.file.stem}", NEW | ANOTHER | accession)
    assert b"follows it to this patient" in warned.body
    form = NEW | {"anyway": "on"}
    for change in changes:
        form |= change
        assert (await person.post(f"/scheduled/{step.file.stem}", form)).status == 303
        assert f'class="attached" href="/images/{letter}"' in await text_of(person, DAY)
        name = f"{form['family']}^{form['given']}"
        assert await patient_of_study(nord, letter) == (form["patient_id"], name)
    assert (await attach(person, address)).status == 400, "a form that was opened before"


async def test_neither_images_nor_another_examinations_referral_follow_an_entry(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    letter = (await attach(person, await referral_address(person))).json["study"]
    (step,) = read_entries(nord.home)
    values = {"PatientName": "Neu^Ida", "PatientBirthDate": "19800202"}
    image = file("1.9", "9", values, accession=step.scheduled.order.accession)
    await nord.take_in(tmp_path / "new", {"3": image})
    form = NEW | {"anyway": "on", "patient_id": "11"}
    await person.post(f"/scheduled/{step.file.stem}", form)
    assert await patient_of_study(nord, "1.9") == ("9", "Neu^Ida")
    await person.post(f"/scheduled/{step.file.stem}", form | ANOTHER | {"accession": "A2"})
    assert await patient_of_study(nord, letter) == ("11", "Neu^Ida")
    await person.post(f"/scheduled/{step.file.stem}", form | ANOTHER | {"family": "Ald"})
    assert await patient_of_study(nord, letter) == ("11", "Neu^Ida")
    assert 'class="attached" href' not in await text_of(person, DAY)


async def test_staff_are_told_if_a_referral_cannot_follow(nord, tmp_path):
    person = await browser(nord.service, tmp_path)
    letter = (await attach(person, await referral_address(person))).json["study"]
    (step,) = read_entries(nord.home)
    await nord.service.restrictions.restrict("9")
    form = NEW | {"anyway": "on", "patient_id": "10"}
    reply = await person.post(f"/scheduled/{step.file.stem}", form)
    assert b"its referral still has the former patient" in reply.body
    assert await patient_of_study(nord, letter) == ("9", "Neu^Ida")


@pytest.mark.parametrize("reason", ["restricted", "no consent"])
async def test_a_referral_stays_inside_like_the_patients_images(tmp_path, reason):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        if reason == "restricted":
            await nord.service.restrictions.restrict("9")
        else:
            await nord.service.change_settings({"readers.consent": "opt-in"})
        person = await browser(nord.service, tmp_path)
        letter = (await attach(person, await referral_address(person))).json["study"]
        assert (uids(await nord.find()), uids(await sued.find())) == ([letter], [])


@pytest.mark.expensive
async def test_reception_confirms_a_prior_before_the_examination_and_prefetch_follows(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(prefetch_enabled=True, **COPYING)
        sued = await mesh.member("Sued", nord)
        names = {"1.2": "Muster^Ana", "1.3": "Roth^Anna"}
        await sued.take_in(
            tmp_path / "s", {e: file(e, e, ANNA | {"PatientName": names[e]}) for e in names}
        )
        worklist = Worklist.of(nord.home, nord.context.config.config)
        nord.nursery.start_soon(
            nord.service.prefetch.run, partial(appointments, worklist, nord.service)
        )
        person = await browser(nord.service, tmp_path)
        day = (await person.post("/scheduled/new", FORM | {"date": today()})).headers["location"]
        shown, _, folded = (await text_of(person, day)).partition("1 similar patient")
        assert all(each in shown for each in ("Muster, Ana", "Different: given name", "twin"))
        assert "Roth, Anna" in folded
        assert not nord.context.archive.study_uids()

        address = re.search(r'action="(/scheduled/\w+/match[^"&]*)', shown)[1]
        assert (await person.post(address, {"other": "1.2", "same": "yes"})).status == 303
        assert "Muster, Ana" not in await text_of(person, day)
        await until(lambda: nord.context.archive.study_uids() == ("1.2",))
        await person.post(address, {"other": "1.3", "same": "no"})
        shown, _, folded = (await text_of(person, day)).partition("1 marked as a different patient")
        assert "similar patient" not in shown
        await person.post(address, {"undo": re.search(r'name="undo" value="(.*?)"', folded)[1]})
        assert "1 similar patient" in await text_of(person, day)
        assert not nord.service.patient_links.rejected()


@pytest.mark.parametrize("accession", ["A1", "A2"], ids=["the examination", "a prior"])
async def test_a_study_with_two_patients_is_marked(nord, tmp_path, accession):
    person = await browser(nord.service, tmp_path)
    await person.post("/scheduled/new", FORM | {"accession": accession})
    assert "Two patients" not in await text_of(person, DAY)
    stray = instance("1.1.2.1", study="1.1", series="1.1.2", PatientID="4712", **BELA)
    await nord.take_in(tmp_path / "stray", {"2": stray})
    assert (await text_of(person, DAY)).count("Two patients") == 1


async def test_an_open_day_is_written_again_only_after_a_change(nord, tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.web.page.worklist.scheduled.PRIORS_S", 10**12)
    staff = await browser(nord.service, tmp_path)

    async def refresh(page):
        address = re.search(r'id="scheduled" data-live="(.*?)"', page.body.decode())[1]
        return await staff.get(address.replace("&amp;", "&"))

    page = await staff.get(DAY)
    assert (await refresh(page)).status == 204
    await staff.post("/scheduled/new", FORM)
    page = await refresh(page)
    assert b"Muster" in page.body
    assert (await refresh(page)).status == 204
    await nord.take_in(tmp_path / "today", {"1": file("1.9", "4711", ANNA, "29990131")})
    page = await refresh(page)
    assert page.status == 200
    await attach(staff, await referral_address(staff))  # its study has today's date
    assert b'class="attached" href' in (await refresh(page)).body


async def test_an_old_form_changes_no_examination_that_has_got_another_patient(nord, tmp_path):
    staff = await browser(nord.service, tmp_path)
    await staff.post("/scheduled/new", FORM)
    path = re.search(r'"(/scheduled/[^/"]+)">Change', (await staff.get(DAY)).body.decode())[1]
    judged = re.search('"_judged" value="(.*?)"', (await staff.get(path)).body.decode())[1]
    await staff.post(path, FORM | {"patient_id": "4712", "family": "Neu"})
    changed = {"description": "Pelvis", "_shown": json.dumps({"description": FORM["description"]})}
    assert (await staff.post(path, FORM | changed | {"_judged": judged})).status == 400
    assert b"Pelvis" not in (await staff.get(DAY)).body
