"""An erasure removes a patient's name from decisions and the worklist, or says why it stays."""

from datetime import UTC, datetime, timedelta

import pytest

from meshpacs.dicom.scp.worklist_entries import Entry, entry_of, read_entries, save_entry
from meshpacs.node.erasure.views import TracesView
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.web.users import UserRole
from tests.node.decisions.test_resolver import add_item, items
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, BELA, browser, file


@pytest.fixture
async def clinics(tmp_path):
    """Anna is 4711, K-8 and not K-9. Bela's CD also says 4711, and he is K-10."""
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        here = {"1": file("1.1", "4711", ANNA), "2": file("1.2", "4711", BELA)}
        await nord.take_in(tmp_path / "n", here)
        there = {"3": ("K-8", ANNA), "4": ("K-9", ANNA), "5": ("K-10", BELA)}
        await sued.take_in(tmp_path / "s", {n: file(f"1.{n}", *there[n]) for n in there})
        for one, other, same in (("1.1", "1.3", True), ("1.1", "1.4", False), ("1.2", "1.5", True)):
            await nord.service.match_decisions.decide(one, other, "Eva", same=same)
        yield nord, sued


def has_anna(node):
    text = node.home.patient_links_file.read_text()
    return any(each in text for each in ANNA.values())


async def erase(node, uid="1.1", *, confirmed=True):
    return (await node.service.erasures.erase(uid, "requested", confirmed=confirmed)).traces


async def test_the_erasure_of_the_last_study_removes_the_name_from_decisions(clinics, tmp_path):
    nord, sued = clinics
    await nord.take_in(tmp_path / "more", {"6": file("1.6", "4711", ANNA)})
    await sued.fetch("1.6")
    assert await erase(nord, "1.6") == TracesView(decisions_kept=2)
    assert await erase(nord, confirmed=False) == TracesView(decisions_removed=2)
    assert has_anna(nord)
    assert await erase(nord) == TracesView(decisions_removed=2)
    assert not has_anna(nord)
    assert (await nord.service.patients.match("1.2", "1.5")).relation == "same"


async def test_decisions_stay_while_a_clinic_may_have_another_study(clinics):
    nord, sued = clinics
    await sued.stop()
    assert await erase(nord) == TracesView(decisions_kept=2)
    assert has_anna(nord)


async def test_a_restriction_still_covers_the_linked_ids_of_an_erased_patient(clinics, tmp_path):
    nord, _ = clinics
    await nord.service.restrictions.restrict("4711")
    await erase(nord)
    assert not has_anna(nord)
    later = file("1.7", "K-8", ANNA | {"IssuerOfPatientID": "SUED"})
    await nord.take_in(tmp_path / "later", {"7": later})
    assert "1.7" in await nord.service.gate.withheld(LinkVisitor())


async def test_past_worklist_entries_are_removed_and_appointments_are_named(clinics):
    nord, _ = clinics
    twin = ANNA | {"PatientName": ANNA["PatientName"].replace("Anna", "Ida")}
    entries = ("PAST", ANNA, -2), ("NEXT", ANNA, 2), ("BELA", BELA, -2), ("TWIN", twin, -2)
    for accession, person, days in entries:
        name, born = person["PatientName"], person["PatientBirthDate"]
        day = f"{datetime.now(UTC) + timedelta(days=days):%Y%m%d}"
        values = {"modality": "CT", "description": "Head", "accession": accession}
        save_entry(nord.home, Entry(name, "4711", born, date=day, **values))
    traces = await erase(nord)
    assert (traces.entries_removed, traces.entries_kept) == (("PAST",), ("NEXT",))
    left = {entry_of(each).accession for each in read_entries(nord.home)}
    assert left == {"NEXT", "BELA", "TWIN"}


@pytest.mark.expensive
async def test_the_page_says_what_is_removed_beside_the_images(clinics, tmp_path):
    nord, _ = clinics
    values = {"modality": "CT", "description": "Head", "accession": "<b>", "date": "29990131"}
    save_entry(nord.home, Entry(ANNA["PatientName"], "4711", **values))
    person = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
    page = (await person.post("/privacy/study/1.1/erase", {"reason": "requested"})).body
    assert b"the names in 2 decisions about matches" in page
    assert b"Scheduled</a>: &lt;b&gt;." in page


async def test_the_work_items_that_an_erasure_leaves_are_named(clinics):
    nord, _ = clinics
    for uid, start in (("2.1", "20200101"), ("2.2", "20990101")):
        await add_item(
            nord, uid, ANNA["PatientName"], ANNA["PatientBirthDate"], start, number="4711"
        )
    assert (await erase(nord)).work_items_kept == ("2.2",) == (*await items(nord),)
