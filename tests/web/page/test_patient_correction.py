"""Administrators correct a patient on the page after they have seen what changes."""

from meshpacs.web.users import UserRole
from tests.node.whole_nodes import local_mesh
from tests.web.page.test_patients import ANNA, browser, file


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
