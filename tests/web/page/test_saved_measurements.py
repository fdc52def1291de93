"""Saved measurements join their study, and never show a patient whom a clinic keeps back."""

import json

import pytest

from meshpacs.features.reports.needs import NeedMark
from meshpacs.node.patients.person import patient_id_in
from meshpacs.web.users import UserRole
from tests.features.reports.test_reports import PDF
from tests.node.readers.practices import practices
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser
from tests.web.sharing.clinic import IMAGE, STUDY, file_of

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

ELLIPSE = {"image": IMAGE, "frame": 1, "shape": "ellipse", "points": [[1, 2], [9, 6]]}


async def post(person, path, **body):
    headers = {"sec-fetch-site": "same-origin", "accept": "application/json"}
    return await person._ask("POST", f"/images/{STUDY}/{path}", json.dumps(body).encode(), headers)


async def save(person, mark=ELLIPSE):
    return await post(person, "marks", marks=[mark], name="somebody else")


async def count(person):
    return (await person.get(f"/images/{STUDY}/count")).json["count"]


@pytest.fixture
async def clinics(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder(issuer="NORTH")
        south = await mesh.member("South", north, issuer="SOUTH")
        await north.take_in(tmp_path / "files", {"ct": file_of("CT_small.dcm")})
        yield north, south


async def test_a_measurement_on_another_clinics_image_is_stored_once_for_its_patient(
    clinics, tmp_path
):
    north, south = clinics
    person = await browser(south.service, tmp_path / "s")
    assert [(await save(person)).status for _ in range(2)] == [200, 200]
    (match,) = (await south.find(local_only=True)).matches
    assert patient_id_in(match.record).issuer == "NORTH"
    other = await browser(north.service, tmp_path / "n", UserRole.VIEWER)
    assert await count(other) == 2
    (state,) = (await other.get(f"/images/{STUDY}/contents")).lines[-1]["states"]
    assert (state["creator"], state["marks"][0]["shape"]) == ("eva", "ellipse")
    assert (await save(other)).status == 403


@pytest.mark.parametrize("change", [{"image": "1.2.3"}, {"shape": "star"}, {"points": []}])
async def test_what_is_on_no_image_of_the_study_is_refused(clinics, tmp_path, change):
    person = await browser(clinics[0].service, tmp_path / "n")
    assert (await save(person, ELLIPSE | change)).status in (400, 503)
    assert await count(person) == 1


async def test_only_the_owner_measures_in_a_restricted_study_and_shows_nobody(clinics, tmp_path):
    north, south = clinics
    await north.service.restrictions.restrict("1CT1")
    owner, other = [await browser(e.service, tmp_path / str(i)) for i, e in enumerate(clinics)]
    assert (await save(owner)).status == 200
    assert (await save(other)).status >= 400
    assert (await count(owner), await count(other)) == (2, 0)
    assert not (await south.find()).matches


async def test_a_practice_cannot_count_or_measure_for_a_patient_that_it_has_not_named(tmp_path):
    async with practices(tmp_path) as three:
        await three.west.take_in(tmp_path / "more", {"ct": file_of("CT_small.dcm")})
        person = await browser(three.nord.service, tmp_path / "web")
        assert await count(person) == 0
        assert (await save(person)).status >= 400


async def test_a_users_measurements_are_kept_until_the_study_is_erased(clinics, tmp_path):
    north = clinics[0].service
    person = await browser(north, tmp_path / "n")
    one = {"id": "a", "image": IMAGE, "frame": 1, "kind": "value", "points": [[1, 2]], "text": "7"}
    assert (await post(person, "measurements", user="max", made=[one])).status == 400
    await post(person, "measurements", user="eva", made=[one, one | {"id": "b"}])
    await post(person, "measurements", user="eva", made=[one | {"text": "8"}], removed=["b"])
    assert [e["text"] for e in (await person.get(f"/images/{STUDY}/measurements")).json] == ["8"]
    assert await north.reports.measurements.of(STUDY, "max") == []
    await north.reports.needs.mark([STUDY], NeedMark.NEEDED, 0)  # it is old
    assert b"reading unread" in (await person.get("/studies")).body
    await north.erasures.erase(STUDY, "requested", confirmed=True)
    assert await north.reports.measurements.of(STUDY, "eva") == []
    assert (await person.get(f"/images/{STUDY}/contents")).lines[-1]["erased"]


async def test_staff_remove_attachments_and_measurements_but_no_image_or_report(clinics, tmp_path):
    north = clinics[0].service
    person = await browser(north, tmp_path / "n")
    await save(person)
    await north.attachments.attach(STUDY, PDF, "Letter")
    await north.reports.receive(STUDY, "key", PDF)
    await north.reports.sign(STUDY, "Normal", signer="Eva")
    for each in north.context.archive.study_entries(STUDY):
        await post(person, f"series/{each.series_uid}/remove?check")
    assert len(north.context.archive.study_entries(STUDY)) == 5
    for each in north.context.archive.study_entries(STUDY):
        await post(person, f"series/{each.series_uid}/remove")
    left = north.context.archive.study_entries(STUDY)
    assert sorted(each.modality for each in left) == ["CT", "DOC", "SR"]
    assert len(await north.reports.stored(STUDY)) == 2
