"""Pictures over HTTP: for any client, of one instance or many, and plain refusals."""

import io
from contextlib import asynccontextmanager
from email import message_from_bytes

import pydicom
import pytest
from pydicom.data import get_testdata_file
from pydicom.encaps import encapsulate

from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.uids import ENCAPSULATED_PDF, EXPLICIT_LITTLE
from meshpacs.transcoding.transfer_syntax import can_render
from meshpacs.web.dicomweb.wado.rendered import representative
from tests.mesh.fetching.fetch_nodes import CT, STUDY, instance
from tests.node.fake_node_service import FakeNodeService
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import web_client

needs_pixel = pytest.mark.skipif(not can_render(), reason="pip install 'meshpacs[pixel]'")

PICTURES = 'multipart/related; type="image/png"'
MPEG4 = "1.2.840.10008.1.2.4.102"


def file(name, number, **facts):
    """A test file as an instance of the study `STUDY`."""
    found = pydicom.dcmread(get_testdata_file(name))
    found.StudyInstanceUID, found.SeriesInstanceUID = STUDY, f"{STUDY}.1"
    found.SOPInstanceUID = found.file_meta.MediaStorageSOPInstanceUID = f"{STUDY}.1.{number}"
    for keyword, value in facts.items():
        setattr(found, keyword, value)
    return saved(found)


def saved(found):
    out = io.BytesIO()
    found.save_as(out)
    return out.getvalue()


def document(number):
    """An encapsulated PDF file."""
    found = pydicom.dcmread(
        io.BytesIO(instance(number, modality="DOC", sop_class=ENCAPSULATED_PDF))
    )
    del found.PixelData
    found.EncapsulatedDocument, found.EncapsulatedDocumentLength = b"%PDF-1.7\0", 8
    return saved(found)


def video(number):
    """A video of two frames."""
    found = pydicom.dcmread(io.BytesIO(instance(number, modality="ES")))
    found.file_meta.TransferSyntaxUID = MPEG4
    found.Rows = found.Columns = found.NumberOfFrames = 2
    found.PixelData = encapsulate([b"\0\0\0\x08ftyp"], has_bot=False)
    found["PixelData"].is_undefined_length = True
    return saved(found)


@asynccontextmanager
async def served(folder, files):
    """A node that has these files of one study, and another one whose client asks for them."""
    async with local_mesh(folder) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await sued.take_in(folder / "in", {str(n): data for n, data in enumerate(files)})
        async with web_client(nord.service, folder) as web:
            yield web


def address(number):
    return f"/studies/{STUDY}/series/{STUDY}.1/instances/{STUDY}.1.{number}"


def picture(content):
    from PIL import Image

    return Image.open(io.BytesIO(content))


def parts(response):
    """Media type and content of each part."""
    head = f"Content-Type: {response.headers['Content-Type']}\r\n\r\n".encode()
    payload = message_from_bytes(head + response.content).get_payload()
    return [(part.get_content_type(), part.get_payload(decode=True)) for part in payload]


@pytest.mark.expensive
@needs_pixel
async def test_a_client_gets_pictures_of_another_clinics_study(tmp_path):
    ct, cine, report = file("CT_small.dcm", 1), file("emri_small.dcm", 2), file("reportsi.dcm", 3)
    async with served(tmp_path, [ct, cine, report, document(4)]) as web:
        uids = (STUDY, f"{STUDY}.1", f"{STUDY}.1.1")
        one = picture(await web("retrieve_instance_rendered", *uids, media_types=("image/jpeg",)))
        assert (one.format, one.size) == ("JPEG", (128, 128))
        options = {"media_types": ("image/png",), "params": {"viewport": "64,32"}}
        small = picture(await web("retrieve_instance_rendered", *uids, **options))
        assert (small.format, small.size) == ("PNG", (32, 32))

        whole = await web.get(f"/studies/{STUDY}/rendered", PICTURES)
        assert [kind for kind, _ in parts(whole)] == ["image/png"] * 11  # 1 CT, 10 frames
        frames = await web.get(f"{address(2)}/frames/2,10/rendered", "*/*")
        assert [picture(content).size for _, content in parts(frames)] == [(64, 64)] * 2
        assert (
            picture((await web.get(f"{address(2)}/rendered", "image/gif")).content).n_frames == 10
        )
        assert (await web.get(f"{address(2)}/frames/11/rendered", "*/*")).status_code == 400

        for path in (f"/studies/{STUDY}", f"/studies/{STUDY}/series/{STUDY}.1", address(2)):
            thumbnail = await web.get(f"{path}/thumbnail?viewport=9000,100", "*/*")
            assert picture(thumbnail.content).size == (100, 100)


@pytest.mark.expensive
@needs_pixel
async def test_what_has_no_picture_is_refused_or_sent_as_it_is(tmp_path):
    async with served(tmp_path, [file("reportsi.dcm", 3), document(4), video(5)]) as web:
        refused = await web.get(f"{address(3)}/rendered", "image/*")
        assert refused.status_code == 406
        assert "a report" in refused.json()["what"]
        for path in ("rendered", "thumbnail"):
            assert (await web.get(f"/studies/{STUDY}/{path}", "*/*")).status_code == 406
        pdf = await web.get(f"{address(4)}/rendered", "*/*")
        assert (pdf.headers["Content-Type"], pdf.content) == ("application/pdf", b"%PDF-1.7")
        refused = await web.get(f"{address(4)}/rendered", "image/png")
        assert "PDF" in refused.json()["what"]
        movie = await web.get(f"{address(5)}/rendered", "*/*")
        assert movie.headers["Content-Type"].startswith("video/mp4")
        assert movie.content == b"\0\0\0\x08ftyp"
        for number in (4, 5):
            assert (await web.get(f"{address(number)}/thumbnail", "*/*")).status_code == 406


@pytest.mark.expensive
@needs_pixel
async def test_a_damaged_image_does_not_hide_the_others(tmp_path):
    damaged = file("CT_small.dcm", 2, Columns=9000)
    async with served(tmp_path, [file("CT_small.dcm", 1), damaged]) as web:
        response = await web.get(f"/studies/{STUDY}/rendered", PICTURES)
        kinds = dict(parts(response))
        assert kinds.keys() == {"image/png", "text/plain"}
        assert b"do not match its rows, columns and frames" in kinds["text/plain"]
        assert (await web.get(f"{address(2)}/rendered", "*/*")).status_code == 406


@needs_pixel
async def test_what_is_not_supported_stands_in_a_warning(tmp_path):
    async with served(tmp_path, [file("CT_small.dcm", 1)]) as web:
        response = await web.get(f"{address(1)}/rendered?annotation=patient", "*/*")
        assert 'annotation values are not supported: patient"' in response.headers["Warning"]
        response = await web.get(f"{address(1)}/rendered?annotation=%E6%97%A5%0D%0AX:y", "*/*")
        assert 'annotation values are not supported: ???X:y"' in response.headers["Warning"]


async def test_without_the_extra_the_refusal_says_how_to_install_it(tmp_path):
    entry = InstanceEntry(
        f"{STUDY}.1.1", CT, f"{STUDY}.1", "CT", EXPLICIT_LITTLE, 4, Digest(b"r" * 32)
    )
    async with web_client(FakeNodeService(held={entry: b"abcd"}), tmp_path) as web:
        for path in (address(1), f"/studies/{STUDY}"):
            refused = await web.get(f"{path}/rendered", "*/*")
            assert refused.status_code == 406
            assert "pip install 'meshpacs[pixel]'" in refused.json()["mend"]


def test_the_middle_of_the_longest_series_represents_a_study():
    def entry(series, number, modality="CT", syntax=EXPLICIT_LITTLE):
        uid = f"1.2.{series}.{number}"
        return InstanceEntry(uid, CT, f"1.2.{series}", modality, syntax, 4, Digest(b"r" * 32))

    scout = [entry(1, 1)]
    slices = [entry(2, number) for number in range(1, 12)]
    reports = [entry(3, number, "SR") for number in range(20)]
    assert representative([*scout, *slices, *reports]) == entry(2, 6)
    assert representative([*reports, entry(4, 1, "ES", MPEG4)]) is None
    assert representative([entry(5, "a"), entry(5, "b"), entry(5, "c")]) == entry(5, "b")


# ---------------------------------------------------------------- WADO-URI


@pytest.mark.expensive
@needs_pixel
async def test_an_address_of_wado_uri_gives_the_picture_or_the_file(tmp_path):
    async with served(tmp_path, [file("CT_small.dcm", 1), file("emri_small.dcm", 2)]) as web:

        def wado(number, more):
            return (
                f"/wado?requestType=WADO&studyUID={STUDY}&seriesUID={STUDY}.1"
                f"&objectUID={STUDY}.1.{number}{more}"
            )

        jpeg = await web.get(wado(1, ""), "*/*")
        assert jpeg.status_code == 200, jpeg.text
        assert picture(jpeg.content).format == "JPEG"
        window = "&contentType=image/png&windowCenter=1000&windowWidth=200&rows=64"
        seen = await web.get(wado(1, window), "*/*")
        same = f"{address(1)}/rendered?window=1000,200,linear&viewport=9999,64"
        assert picture(seen.content).size == (64, 64)
        assert seen.content == (await web.get(same, "image/png")).content
        third = await web.get(wado(2, "&frameNumber=3&contentType=image/png"), "*/*")
        assert (
            third.content == (await web.get(f"{address(2)}/frames/3/rendered", "image/png")).content
        )

        stored = await web.get(wado(1, "&contentType=application%2Fdicom"), "*/*")
        assert (
            stored.headers["Content-Type"]
            == f"application/dicom; transfer-syntax={EXPLICIT_LITTLE}"
        )
        assert pydicom.dcmread(io.BytesIO(stored.content)).SOPInstanceUID == f"{STUDY}.1.1"
        implicit = "&contentType=application/dicom&transferSyntax=1.2.840.10008.1.2"
        converted = pydicom.dcmread(io.BytesIO((await web.get(wado(1, implicit), "*/*")).content))
        assert converted.file_meta.TransferSyntaxUID == "1.2.840.10008.1.2"

        for wrong in ("&anonymize=yes", "&windowCenter=5", "&rows=x", "&frameNumber=x"):
            refused = await web.get(wado(1, wrong), "*/*")
            assert refused.status_code == 400, wrong
            assert refused.json()["mend"]
        assert (await web.get("/wado?studyUID=1.2", "*/*")).status_code == 400
        assert (await web.get("/wado?requestType=WADO&studyUID=1.2", "*/*")).status_code == 400
