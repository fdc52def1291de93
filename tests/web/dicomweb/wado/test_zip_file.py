"""A study comes as one zip file."""

import io
import zipfile

import pytest
import requests

from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.fake_node_service import FakeNodeService
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.wado.test_instances import COMPRESSED, PLAIN, data_set
from tests.web.dicomweb.web_client import web_client


@pytest.mark.expensive
async def test_a_study_of_another_clinic_comes_as_a_zip_file_byte_for_byte(tmp_path):
    files = {str(n): instance(n, series=str(n % 2), size=n * 600_000) for n in range(1, 5)}
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        west = await mesh.member("West", through=nord)
        await west.take_in(tmp_path / "files", files)
        async with web_client(nord.service, tmp_path) as client:
            response = await client.get(f"/studies/{STUDY}?accept=application/zip", "text/html")
    assert response.headers["content-type"] == "application/zip"
    with zipfile.ZipFile(io.BytesIO(response.content)) as file:
        assert file.testzip() is None
        names = file.namelist()
        data = {data_set(file.read(name)) for name in names}
    assert data == {data_set(each) for each in files.values()}
    assert {name.partition("/")[0] for name in names} == {"series-001", "series-002"}


async def test_no_uid_leads_out_of_the_folder_in_which_the_file_is_unpacked(tmp_path):
    node = FakeNodeService(held={PLAIN._replace(sop_uid="../../1"): b"data"})
    async with web_client(node, tmp_path) as client:
        response = await client.get(f"/studies/{STUDY}", "application/zip")
    with zipfile.ZipFile(io.BytesIO(response.content)) as file:
        (name,) = file.namelist()
    assert name.startswith("series-001/uid-")


async def test_an_incomplete_study_is_no_complete_zip_file(tmp_path):
    node = FakeNodeService(held={PLAIN: b"data", COMPRESSED: None})
    async with web_client(node, tmp_path) as client:
        with pytest.raises(requests.exceptions.ChunkedEncodingError):
            await client.get(f"/studies/{STUDY}", "application/zip")
