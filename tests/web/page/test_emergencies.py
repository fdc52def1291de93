"""A person states an emergency on the page, and sees the restricted studies of the patient."""

import re

from meshpacs.web.users import UserRole
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.page.browser import Browser


async def test_a_person_who_states_a_reason_sees_the_restricted_studies(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        await nord.service.restrictions.restrict("7")
        (tmp_path / "web").mkdir()
        person = Browser(sued.service, tmp_path / "web", UserRole.VIEWER)
        await person.sign_in()

        async def search(text):
            address = (await person.post("/studies", {"text": text})).headers["location"]
            page = (await person.get(address)).body.decode()
            return re.search(r'action="([^"]*/studies/emergency[^"]*)"', page), address

        async def found(address):
            return STUDY in (await person.get(address.replace("?", "/found?"))).body.decode()

        assert (await search(""))[0] is None, "an emergency is about one patient"
        form, address = await search("anna muster")
        assert not await found(address)
        assert (await person.post(form[1], {"reason": " "})).status == 400
        answer = await person.post(form[1], {"reason": "unconscious"})
        assert answer.status == 303
        assert await found(answer.headers["location"])
        (trouble,) = [
            t for t in (await nord.service.health.report()).troubles if "emergency" in t.what
        ]
        assert trouble.what.startswith("eva at Sued")
        assert (await person.post("/studies/emergency", {"reason": "unconscious"})).status == 400


async def test_a_search_for_an_unidentified_patient_says_which_value_is_a_placeholder(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        sued = await mesh.member("Sued", await mesh.founder(readers_browse=()))
        await until(lambda: sued.context.roster.reader_lists)
        (tmp_path / "web").mkdir()
        person = Browser(sued.service, tmp_path / "web", UserRole.VIEWER)
        await person.sign_in()
        for text, said in (
            ("John Doe 1982-02-03", "This name counts as a placeholder"),
            ("Anna Meier 1900-01-01", "This birth date counts as a placeholder"),
            ("Joseph Baby 1982-02-03", "If a study is missing"),
        ):
            address = (await person.post("/studies", {"text": text})).headers["location"]
            assert said in (await person.get(address.replace("?", "/found?"))).body.decode()


async def test_a_clinic_that_has_not_answered_the_emergency_is_named(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.stop()
        (tmp_path / "web").mkdir()
        person = Browser(sued.service, tmp_path / "web", UserRole.VIEWER)
        await person.sign_in()
        address = (await person.post("/studies", {"text": "anna muster"})).headers["location"]
        answer = await person.post(address.replace("?", "/emergency?"), {"reason": "unconscious"})
        assert "there is no answer from Nord" in answer.body.decode()
