"""The DICOMweb client of a migration, against a server with set answers."""

import json
import random
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

import pytest

from meshpacs.common.errors import LocalFault, PeerFault, Unavailable
from meshpacs.dataset.attributes import PATIENT_NAME, STUDY_INSTANCE_UID, Level
from meshpacs.dicom.x509_certificates import make_authority, make_certificate
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import Part
from meshpacs.node.incoming.receiver import InstanceReceiver, open_temporary_archive
from meshpacs.web.dicomweb.http.multipart import MultipartWriter
from meshpacs.web.dicomweb.migration_source import WebSource
from tests.dataset.small_files import instance


@pytest.fixture
def server():
    """Its answers have no length, and end with the connection."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            server.asked.append((self.path, self.headers["Authorization"]))
            status, headers, body = server.answer(parse_qs(urlsplit(self.path).query))
            self.send_response(status)
            for header in headers.items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.asked, server.address = [], f"http://127.0.0.1:{server.server_port}/web"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


async def find(server, ca="", **settings):
    async with WebSource(Settings(server.address, **settings), ca).session() as session:
        return await session.find(Level.STUDY, {STUDY_INSTANCE_UID: ""})


@pytest.mark.expensive
async def test_a_private_authority_is_named_and_trusted_by_the_setting(server, tmp_path):
    server.address = server.address.replace("http", "https")
    own = make_certificate(authority := make_authority("Clinic"), "pacs", ["127.0.0.1"])
    (tmp_path / "own.pem").write_bytes(own.key + own.certificate)
    (tmp_path / "ca.pem").write_bytes(authority.certificate)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(tmp_path / "own.pem")
    accept = server.get_request
    server.get_request = lambda: (tls.wrap_socket(accept()[0], server_side=True), ("", 0))
    server.answer = lambda _: (204, {}, b"")
    with pytest.raises(Unavailable, match=r"does not know\..*archive\.ca"):
        await find(server)
    assert not (await find(server, str(tmp_path / "ca.pem"))).refusal


@pytest.mark.parametrize(("pages", "found"), [(True, 25), (False, 10)])
async def test_pages_are_followed_unless_the_offset_is_ignored(server, pages, found):
    def answer(query):
        first = int(query.get("offset", ["0"])[0]) * pages
        rows = [{"0020000D": {"vr": "UI", "Value": [f"1.{n}"]}} for n in range(25)]
        return 200, {}, json.dumps(rows[first : first + 10]).encode()

    server.answer = answer
    assert len((await find(server, user="eva", secret="pw")).rows) == found
    assert {header for _, header in server.asked} == {"Basic ZXZhOnB3"}


def rows_of(numbers):
    return json.dumps([{"0020000D": {"vr": "UI", "Value": [f"1.{n}"]}} for n in numbers]).encode()


@pytest.mark.parametrize(("status", "most"), [(400, 200), (413, 20), (500, 100), (400, 1)])
async def test_a_source_that_refuses_a_page_size_gets_a_smaller_one(server, status, most):
    def answer(query):
        limit, first = int(query["limit"][0]), int(query.get("offset", ["0"])[0])
        return (status, {}, b"") if limit > most else (200, {}, rows_of(range(25)[first:][:limit]))

    server.answer, source = answer, WebSource(Settings(server.address))
    for _ in range(2):
        server.asked.clear()
        async with source.session() as session:
            found = await session.find(Level.STUDY, {STUDY_INSTANCE_UID: ""})
        assert (len(found.rows), found.cut) == (25, False)
    assert ("limit=1000" in server.asked[0][0]) is (status == 500)


@pytest.mark.parametrize("seed", range(10))
async def test_pages_in_a_changing_order_are_complete_or_count_as_cut_off(server, seed):
    numbers, chance = list(range(21 + seed)), random.Random(seed)

    def answer(query):
        chance.shuffle(numbers)
        return 200, {}, rows_of(numbers[int(query.get("offset", ["0"])[0]) :][:10])

    server.answer = answer
    found = await find(server)
    assert found.cut or len(found.rows) == len(numbers)


async def test_a_name_has_all_its_groups(server):
    name = {"Alphabetic": "Yamada^Tarou", "Ideographic": "山田^太郎"}
    server.answer = lambda _: (200, {}, json.dumps([{"00100010": {"Value": [name]}}]).encode())
    async with WebSource(Settings(server.address)).session() as session:
        (row,) = (await session.find(Level.STUDY, {PATIENT_NAME: ""})).rows
    assert row[PATIENT_NAME] == "Yamada^Tarou=山田^太郎"


async def test_a_redirect_is_not_followed(server):
    server.answer = lambda _: (302, {"Location": f"{server.address}/elsewhere"}, b"")
    assert "302" in (await find(server, secret="token")).refusal
    assert [header for _, header in server.asked] == ["Bearer token"]


@pytest.mark.parametrize(
    ("status", "body", "fault"),
    [(401, b"Muster", LocalFault), (200, b"<html>Muster", PeerFault), (200, b"[{", PeerFault)],
)
async def test_an_error_does_not_quote_the_answer(server, status, body, fault):
    server.answer = lambda _: (status, {}, body)
    with pytest.raises(fault) as raised:
        await find(server)
    assert "Muster" not in str(raised.value)


async def test_of_an_answer_that_breaks_off_only_whole_instances_are_stored(server, tmp_path):
    parts = MultipartWriter("application/dicom")
    files = b"no DICOM file" * 20, instance("1.1"), instance("1.2")
    body = b"".join(parts.part_head({"Content-Type": "application/dicom"}) + e for e in files)
    server.answer = lambda _: (200, {"Content-Type": parts.content_type}, body)
    async with (
        open_temporary_archive(tmp_path) as archive,
        WebSource(Settings(server.address)).session() as session,
    ):
        sink = SimpleNamespace(file=lambda: InstanceReceiver(archive._executor, None))
        assert "broken off" in await session.retrieve("wado", Part("1.2.3.1"), sink)
        entries = archive._executor.archive.study_entries("1.2.3.1")
    assert [each.sop_uid for each in entries] == ["1.1"]
