"""Administrators migrate, verify and release on the page."""

import re

from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.web.users import UserRole
from tests.features.migration.old_pacs import OldPacs, attach, migrate, view_when
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

PATH = "/settings/migration"


async def test_a_migration_is_started_shown_verified_and_released(tmp_path):
    pacs = OldPacs(broken={"1.2.1.1"})
    pacs.add("1.1", 2)
    pacs.add("1.2", 2)
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        migration, browser = await attach(node, pacs), Browser(node.service, node.home.folder)
        await browser.sign_in()
        form = {"action": "start", "source": "http://127.0.0.1/old", "user": "<i>"}
        refused = await browser.post(PATH, form | {"hours": "at night", "secret": "hush"})
        assert refused.status == 400
        assert b"hush" not in refused.body
        assert (await browser.post(PATH, form | {"secret": "hush"})).status == 303
        await view_when(migration)
        await browser.post(PATH, form | {"action": "verify"})
        assert migration.settings.secret == "hush"
        await view_when(migration, lambda view: view.verification.ended_us)
        page = (await browser.get(PATH, accept_language="de")).body.decode()
        assert "Die Archive unterscheiden sich" in page
        assert "2 Studien sind nicht freigegeben" in page
        assert "hush" not in page
        assert "<i>" not in page
        assert b'"1.2.1.1"' in (await browser.get(f"{PATH}/report")).body
        await browser.post(PATH, form)
        await view_when(migration)
        assert b"OLD cannot read its file." in (await browser.get(f"{PATH}/state")).body
        await browser.post(f"{PATH}/release")
        await browser.post(f"{PATH}/stop")
        assert (await migration.view()).unreleased == 0
        assert "hush" not in node.home.migration_file.read_text()


async def test_a_study_under_another_patient_id_is_named_and_released_by_itself(tmp_path):
    pacs = OldPacs(database={"1.1": {PATIENT_ID: "4711"}})
    pacs.add("1.1", patient="EMERG-17")
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        migration, browser = await attach(node, pacs), Browser(node.service, node.home.folder)
        await browser.sign_in()
        await migrate(migration)
        page = (await browser.get(PATH, accept_language="de")).body.decode()
        assert "Der Patient einer Studie muss geprüft werden" in page
        assert "weicht von den Dateien ab: PatientID." in page
        assert (await browser.get(re.search(r'href="([^"]+1\.1)"', page)[1])).status == 200
        await browser.post(f"{PATH}/release")
        assert (await migration.view()).unreleased == 1
        await browser.post(f"{PATH}/release", {"study": "1.1"})
        assert (await migration.view()).unreleased == 0


async def test_staff_cannot_release(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        browser = Browser(node.service, node.home.folder, UserRole.STAFF)
        await browser.sign_in()
        assert (await browser.post(f"{PATH}/release")).status == 403
