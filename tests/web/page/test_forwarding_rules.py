"""*Modalities* shows what each forwarding rule has yet to send, and why."""

import pytest

from meshpacs.web.users import UserRole
from testbed.nodes import free_ports
from tests.features.forwarding.test_forwarding import Clinic
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser


@pytest.mark.expensive
async def test_a_waiting_study_is_shown_with_its_reason_and_no_secret(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        clinic = Clinic(mesh, await mesh.founder())
        person = await browser(clinic.service, tmp_path, UserRole.ADMINISTRATOR)
        assert b"meshpacs forward add" in (await person.get("/machines")).body
        added = await clinic.add("ris", f"http://127.0.0.1:{free_ports(1)[0]}/private-path")
        assert b"Nothing waits" in (await person.get("/machines")).body
        await clinic.store(instance(1))
        await clinic.rules.retry("ris", STUDY)
        await clinic.rest("ris")
        page = (await person.get("/machines/forwarding")).body.decode()
        assert all(each in page for each in ("Waiting: 1", "cannot be reached"))
        assert not any(each in page for each in (added.secret, "private-path"))
