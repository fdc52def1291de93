"""Administrators correct a patient on the page after they have seen what changes."""

import re

import pytest

from meshpacs.web.users import UserRole
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, BELA, browser, file


async def test_an_administrator_corrects_one_study_or_all(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        files = {uid: file(uid, "4711", ANNA) for uid in ("1.1", "1.5")}
        await nord.take_in(tmp_path / "n", files)
        person = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
        path = "/patients/1.1/correct"
        assert path in (await person.get("/patients/1.1")).body.decode()
        assert 'name="birth_date"' in (await person.get(path)).body.decode()
        typed = {"name": "Muster, Hanna", "sex": "F"}
        preview = (await person.post(path, typed)).body.decode()
        assert "Muster, Hanna" in preview
        assert "1 other study" in preview
        assert "Muster, Anna" in (await person.get("/patients/1.1")).body.decode()
        done = typed | {"all": "on", "confirmed": "yes"}
        assert 'name="all"' in (await person.post(path, typed | {"all": "on"})).body.decode()
        assert (await person.post(path, done)).status == 303
        page = (await person.get("/patients/1.1")).body.decode()
        assert "Muster, Hanna" in page
        assert "Muster, Anna" not in page
        assert "Nothing changes" in (await person.post(path, typed)).body.decode()


async def test_staff_do_not_correct_patients(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA)})
        person = await browser(nord.service, tmp_path)
        assert "/correct" not in (await person.get("/patients/1.1")).body.decode()
        assert (await person.post("/patients/1.1/correct", {"sex": "F"})).status == 403


@pytest.mark.parametrize(
    ("number", "stray"), [("4712", BELA), ("4711", ANNA | {"PatientName": "Muster^Ida"})]
)
async def test_naming_the_one_patient_ends_a_mixed_study(tmp_path, number, stray):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        other = instance("1.1.2.1", study="1.1", series="1.1.2", PatientID=number, **stray)
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA), "2": other})
        person, path = (
            await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR),
            "/patients/1.1/correct",
        )
        assert (await person.get("/studies")).body.count(b"Two patients") == 2
        assert (await person.get("/patients/1.1")).headers["location"] == path
        assert b"Muster, Anna</option>" in (await person.get("/privacy/study/1.1")).body
        page = (await person.get(path)).body.decode()
        chosen = {"choice": re.search(r'Muster, Anna.*?"choice" value="(\w+)"', page, re.DOTALL)[1]}
        assert b"Change at all clinics" in (await person.post(path, chosen)).body
        done = await person.post(path, chosen | {"confirmed": "yes"})
        assert b"The study is corrected here" in done.body
        assert b"Two patients" not in (await person.get("/studies")).body
        assert (await nord.service.patients.person_of("1.1")).patient.patient_name == "Muster^Anna"
        assert b"changed in the meantime" in (await person.post(path, chosen)).body
