"""Storing files: what is good is kept, and each failure has its reason."""

import io
from unittest.mock import Mock

import pytest
import trio
from pydicom import Dataset, dcmread
from starlette.requests import Request

from meshpacs.common.errors import LocalFault
from meshpacs.web.dicomweb.http.multipart import MultipartReader, MultipartWriter
from meshpacs.web.dicomweb.stow import service as stow_rs
from meshpacs.web.dicomweb.stow.service import _read_body
from meshpacs.web.tokens import TokenRole
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh, uids
from tests.web.dicomweb.web_client import web_client

TYPE = "application/dicom"


def body(*contents: bytes) -> tuple[str, bytes]:
    writer = MultipartWriter(TYPE)
    parts = [writer.part_head({"Content-Type": TYPE}) + content for content in contents]
    return writer.content_type, b"".join(parts) + writer.end()


async def test_a_client_stores_what_it_then_retrieves(tmp_path):
    files = [instance(n, size=1 + n * 1_500_000) for n in range(3)]
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        async with web_client(node.service, tmp_path) as web:
            done = await web("store_instances", [dcmread(io.BytesIO(file)) for file in files])
            assert len(done.ReferencedSOPSequence) == 3
            assert done.RetrieveURL == f"{web.url}/studies/{STUDY}"
            got = {file.SOPInstanceUID: file for file in await web("retrieve_study", STUDY)}
            for file in map(dcmread, map(io.BytesIO, files)):
                assert got[file.SOPInstanceUID] == file

            other = instance(1, study="1.2.9")
            answer = await web.post("/studies", *body(b"no DICOM", other, files[0][:-9]))
            assert answer.status_code == 202
            report = Dataset.from_json(answer.json())
            assert [item.ReferencedSOPInstanceUID for item in report.ReferencedSOPSequence] == [
                "1.2.9.1.1"
            ]
            assert len(report.FailedSOPSequence) == len(report.OtherFailuresSequence) == 1
            assert "DICOM" in report.OtherFailuresSequence[0][0x00000902].value

            another = instance(2, study="1.2.10")
            answer = await web.post("/studies/1.2.9", *body(another))
            assert answer.status_code == 409
            assert "a different study" in answer.text
            web.session.headers["Accept"] = "application/dicom+xml"
            answer = await web.post("/studies/1.2.9", *body(another))
            assert answer.headers["Content-Type"] == "application/dicom+xml"
            assert b'keyword="FailedSOPSequence"' in answer.content
            assert uids(await node.find()) == [STUDY, "1.2.9"]


@pytest.mark.parametrize(
    ("content_type", "content", "status"),
    [
        ("application/json", b"{}", 415),
        ("multipart/related; type=application/dicom", b"", 415),
        ('multipart/related; type="image/jpeg"; boundary=b', b"", 415),
        ('multipart/related; type="application/dicom+json"; boundary=b', b"", 400),
        ("multipart/related; type=application/dicom; boundary=b", b"--c\r\n\r\n\r\n--c--", 400),
        ("multipart/related; type=application/dicom; boundary=b", b"--b\r\n\r\ndata", 409),
    ],
)
async def test_a_wrong_request_says_what_is_wrong(tmp_path, content_type, content, status):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        async with web_client(node.service, tmp_path) as web:
            answer = await web.post("/studies", content_type, content)
            assert answer.status_code == status
            assert ("mend" in answer.json()) == (status != 409)


async def test_a_client_that_falls_silent_is_not_waited_for(autojump_clock):
    request = Request({"type": "http"}, trio.sleep_forever)
    with pytest.raises(LocalFault, match="incomplete"):
        await _read_body(request, MultipartReader("b").read, lambda _: trio.lowlevel.checkpoint())


async def test_a_viewer_cannot_store(tmp_path):
    async with web_client(Mock(spec=["revision"]), tmp_path, TokenRole.VIEWER) as web:
        answer = await web.post("/studies", *body(instance(1)))
        assert answer.status_code == 403
        assert "--role staff" in answer.json()["mend"]


async def test_too_many_parts_are_refused_and_the_first_ones_stay(tmp_path, monkeypatch):
    monkeypatch.setattr(stow_rs, "MAX_STORED_PARTS", 2)
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        async with web_client(node.service, tmp_path) as web:
            answer = await web.post("/studies", *body(*[instance(n) for n in range(3)]))
            assert answer.status_code == 400
            assert "more than 2 parts" in answer.json()["what"]
            assert len(await web("search_for_instances")) == 2


async def test_a_file_can_be_the_whole_body_and_the_answer_says_if_it_is_not_used(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        async with web_client(node.service, tmp_path) as web:
            for size, is_used in ((100, True), (100, True), (200, False)):
                answer = await web.post("/studies", TYPE, instance(1, size=size))
                (stored,) = Dataset.from_json(answer.json()).ReferencedSOPSequence
                assert answer.status_code == 200
                assert ("WarningReason" not in stored) == is_used
                assert ("not used" not in answer.headers.get("Warning", "")) == is_used
            assert (await web.post("/studies", TYPE, b"no DICOM")).status_code == 409


async def test_a_wrong_method_is_answered_with_all_methods_of_the_address(tmp_path):
    async with web_client(Mock(spec=["revision"]), tmp_path) as web:
        answer = await trio.to_thread.run_sync(web.session.put, f"{web.url}/studies")
        assert (answer.status_code, answer.headers["Allow"]) == (405, "GET, HEAD, OPTIONS, POST")
