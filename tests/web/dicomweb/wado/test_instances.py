"""Retrieval of instances: whole, in an accepted transfer syntax, and from other clinics."""

import io

import pydicom
import pytest
import requests

from meshpacs.common.errors import Damaged
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.uids import EXPLICIT_LITTLE, IMPLICIT_LITTLE
from meshpacs.web.dicomweb.http.media_types import parse_accept
from meshpacs.web.dicomweb.wado.instances import accepted_syntaxes
from tests.dataset.small_files import dataset, store
from tests.mesh.fetching.fetch_nodes import CT, STUDY, instance
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import REPORT
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import web_client

PART = "multipart/related; type=application/dicom"
JPEG = "1.2.840.10008.1.2.4.50"
PLAIN = InstanceEntry(f"{STUDY}.1.1", CT, f"{STUDY}.1", "CT", IMPLICIT_LITTLE, 4, Digest(b"r" * 32))
COMPRESSED = PLAIN._replace(sop_uid=f"{STUDY}.1.2", transfer_syntax=JPEG)


@pytest.mark.parametrize(
    ("accept", "plain", "compressed", "decoded"),
    [
        ("*/*", IMPLICIT_LITTLE, JPEG, JPEG),
        ("multipart/related", IMPLICIT_LITTLE, JPEG, JPEG),
        ('multipart/related; type="application/dicom"; transfer-syntax=*',
         IMPLICIT_LITTLE, JPEG, JPEG),
        ("multipart/related;type=application/dicom;transfer-syntax=*", IMPLICIT_LITTLE, JPEG, JPEG),
        ('multipart/related; type="application/dicom"', EXPLICIT_LITTLE, JPEG, EXPLICIT_LITTLE),
        (f'multipart/related; type="application/dicom"; transfer-syntax={EXPLICIT_LITTLE}',
         EXPLICIT_LITTLE, None, EXPLICIT_LITTLE),
        (f"{PART}; transfer-syntax={EXPLICIT_LITTLE}, {PART}; transfer-syntax={JPEG}",
         EXPLICIT_LITTLE, JPEG, JPEG),
        ('multipart/related; type="image/jpeg"', None, None, None),
        ("application/json", None, None, None),
    ],
)  # fmt: skip
def test_instances_come_as_stored_or_as_the_client_needs_them(accept, plain, compressed, decoded):
    accepted = accepted_syntaxes(parse_accept(accept), multipart=True)
    assert accepted.choose(PLAIN, frozenset()) == plain
    assert accepted.choose(COMPRESSED, frozenset()) == compressed
    assert accepted.choose(COMPRESSED, frozenset({JPEG})) == decoded


@pytest.mark.expensive
async def test_a_client_retrieves_a_study_of_another_clinic_byte_for_byte(tmp_path):
    files = {f"{n}": instance(n, series=str(n % 2), size=1 + n * 700_000) for n in range(4)}
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await sued.take_in(tmp_path / "a", files)
        async with web_client(nord.service, tmp_path) as web:
            got = await web("retrieve_study", STUDY)
            assert {data_set(file) for file in map(saved, got)} == {*map(data_set, files.values())}
            assert len(await web("retrieve_series", STUDY, f"{STUDY}.1")) == 2
            one = await web("retrieve_instance", STUDY, f"{STUDY}.1", f"{STUDY}.1.3")
            assert data_set(saved(one)) == data_set(files["3"])
            with pytest.raises(requests.HTTPError, match="404"):
                await web("retrieve_series", STUDY, f"{STUDY}.7")


def saved(file: pydicom.Dataset) -> bytes:
    out = io.BytesIO()
    file.save_as(out)
    return out.getvalue()


def data_set(file: bytes) -> bytes:
    """Without the file meta information, which names the program that wrote it."""
    return file[file.index(b"\x08\x00\x16\x00UI") :]


async def test_an_incomplete_study_is_no_complete_response(tmp_path):
    node = FakeNodeService(held={PLAIN: b"data", COMPRESSED: None})
    async with web_client(node, tmp_path) as web:
        with pytest.raises(requests.exceptions.ChunkedEncodingError):
            await web.get(f"/studies/{STUDY}", "*/*")


async def test_errors_before_the_first_instance_have_a_status(tmp_path):
    node = FakeNodeService(held={PLAIN: None})
    async with web_client(node, tmp_path) as web:
        for fault, status in (
            (None, 503),  # no member could send it
            (NoHolderFound("Nobody has it.", "", silent=0), 404),
            (NoHolderFound("Nobody who answered has it.", "", silent=1), 503),
            (Damaged("Its bytes have changed."), 500),
        ):
            node.late_fault = fault
            assert (await web.get(f"/studies/{STUDY}", "*/*")).status_code == status


async def test_instances_without_an_accepted_transfer_syntax_are_left_out_and_counted(tmp_path):
    node = FakeNodeService(held={PLAIN: b"data", COMPRESSED: b"data"})
    node.decodable = frozenset()
    async with web_client(node, tmp_path) as web:
        accept = f"{PART}; transfer-syntax={IMPLICIT_LITTLE}"
        answer = await web.get(f"/studies/{STUDY}", accept)
        assert answer.status_code == 206
        assert "an accepted transfer syntax: 1." in answer.headers["warning"]
        assert answer.content.count(b"DICM") == 1
        node.held = {COMPRESSED: b"data"}
        assert (await web.get(f"/studies/{STUDY}", accept)).status_code == 406


async def test_one_instance_can_come_without_multipart(tmp_path):
    node = FakeNodeService(held={PLAIN: b"data"})
    async with web_client(node, tmp_path) as web:
        path = f"/studies/{STUDY}/series/{PLAIN.series_uid}/instances/{PLAIN.sop_uid}"
        answer = await web.get(path, "application/dicom; transfer-syntax=*")
        assert answer.headers["content-type"].startswith("application/dicom;")
        assert int(answer.headers["content-length"]) == len(answer.content)
        assert answer.content.endswith(b"data")
        assert (await web.get(f"/studies/{STUDY}", "application/dicom")).status_code == 406


async def test_a_converted_instance_says_its_transfer_syntax(tmp_path):
    node = FakeNodeService(held={PLAIN: b"data"})
    async with web_client(node, tmp_path) as web:
        answer = await web.get(f"/studies/{STUDY}", f"{PART}; transfer-syntax={EXPLICIT_LITTLE}")
        assert f"application/dicom; transfer-syntax={EXPLICIT_LITTLE}" in answer.text
        assert f"{PLAIN.sop_uid} in {EXPLICIT_LITTLE}" in answer.text


async def test_one_image_that_cannot_be_converted_does_not_cut_the_answer_for_the_others(tmp_path):
    others = [PLAIN._replace(sop_uid=f"{STUDY}.1.{n}") for n in (5, 6)]
    node = FakeNodeService(held={COMPRESSED: b"data", **dict.fromkeys(others, b"data")})
    node.decodable, node.damaged = frozenset({JPEG}), frozenset({COMPRESSED})
    async with web_client(node, tmp_path) as web:
        named = f"{PART}; transfer-syntax={EXPLICIT_LITTLE}"
        answer = await web.get(f"/studies/{STUDY}", named)
        assert answer.status_code == 206
        assert "an accepted transfer syntax: 1." in answer.headers["warning"]
        assert answer.content.count(b"DICM") == 2
        as_stored = await web.get(f"/studies/{STUDY}", PART)
        assert as_stored.status_code == 200
        assert f"transfer-syntax={JPEG}" in as_stored.text
        node.held = {others[0]: b"data", COMPRESSED: b"data", others[1]: b"data"}
        with pytest.raises(requests.exceptions.ChunkedEncodingError):  # the header is sent already
            await web.get(f"/studies/{STUDY}", named)
        node.held = {COMPRESSED: b"data"}
        assert (await web.get(f"/studies/{STUDY}", named)).status_code == 503


async def test_a_silent_clinic_that_may_have_more_is_named(tmp_path):
    node = FakeNodeService(held={PLAIN: b"data"}, holders_report=REPORT)
    async with web_client(node, tmp_path) as web:
        answer = await web.get(f"/studies/{STUDY}", "*/*")
        assert answer.status_code == 200
        assert "1 of 2 clinics answered. Missing: S\xfcd" in answer.headers["warning"]


async def test_a_corrected_image_comes_with_its_new_name_in_pieces(tmp_path):
    pixels = bytes(range(256)) * 10_000
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        for name in ("Mutser^Eva", "Muster^Eva"):
            data = dataset("1.1", PatientName=name, PatientID="7", pixels=pixels)
            store(node.context.archive, data, "1.1")
            node.context.archive.versions.correct_resent_studies()
        async with web_client(node.service, tmp_path) as web:
            (got,) = await web("retrieve_study", "1.2.3.1")
            assert got.PatientName == "Muster^Eva"
            assert got.PixelData == pixels
