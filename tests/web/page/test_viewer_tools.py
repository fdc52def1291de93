"""Who may take images away, and what the audit log says about it."""

import pytest

from meshpacs.web.tokens import TokenRole
from meshpacs.web.users import UserRole
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import ANNA, browser, file

STUDY = "/dicomweb/studies/1.1"
DOWNLOADS = (
    f"{STUDY}?accept=application/zip", STUDY, f"{STUDY}/series/1.1.1",
    "/dicomweb/patients/1.1/studies/1.1?accept=application/zip",
)  # fmt: skip


@pytest.fixture
async def node(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA | {"StudyTime": "0905"})})
        yield nord.service


async def audited(node):
    return [(each.event, each.detail) for each in await node.audit.who("", "1.1")]


async def test_a_viewer_looks_and_does_not_download(node, tmp_path):
    person = await browser(node, tmp_path, UserRole.VIEWER)
    assert {(await person.get(path)).status for path in DOWNLOADS} == {403}
    assert (await person.post("/images/1.1/picture/save")).status == 403
    assert b"study-menu" not in (await person.get("/images/1.1")).body
    assert (await person.get(f"{STUDY}/series/1.1.1/instances/1.1.1.1")).status == 200  # for OHIF
    assert await audited(node) == [("DICOM Instances Accessed", "")]
    assert (await person.get("/images/1.1/contents")).lines[0]["day"] == "2024-01-01 09:05"
    assert (await person.get("/attribute-names")).json["00100020"] == "Patient ID"


async def test_an_api_client_with_the_role_viewer_still_retrieves(node, tmp_path):
    async with web_client(node, tmp_path, TokenRole.VIEWER) as client:
        for accept in ("application/zip", "*/*"):
            assert (await client.get("/studies/1.1", accept)).status_code == 200


async def test_each_download_of_staff_is_an_export_in_the_audit_log(node, tmp_path):
    person = await browser(node, tmp_path)
    assert {(await person.get(path)).status for path in DOWNLOADS} == {200}
    for use, status in (("save", 200), ("print", 200), ("other", 400)):
        assert (await person.post(f"/images/1.1/picture/{use}")).status == status
    details = [""] * len(DOWNLOADS) + ["saved a picture", "printed a picture"]
    assert await audited(node) == [("Export", detail) for detail in details]
