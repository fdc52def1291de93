"""Staff export studies and attach files on the page."""

import io
import zipfile
from html import unescape

import pytest

from meshpacs.common.structs import replace
from meshpacs.mesh.fetching.fetch import Fetch
from meshpacs.web.page.texts import texts_in
from meshpacs.web.users import UserRole
from tests.features.attachments.test_attachments import PDF
from tests.node.whole_nodes import local_mesh, uids
from tests.web.page.sample_patients import BELA, browser, file


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        person = BELA | {"StudyDescription": "<b>Knee</b>"}
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "<b>7", person)})
        yield nord


async def attach(person, content, query=""):
    headers = {"sec-fetch-site": "same-origin", "accept": "application/json", "x-title": "%3Cb%3E"}
    return await person._ask("POST", f"/attach/1.1{query}", content, headers)


async def test_a_viewer_neither_exports_nor_attaches(nord, tmp_path):
    person = await browser(nord.service, tmp_path, UserRole.VIEWER)
    for path in ("/export/1.1", "/attach/1.1"):
        assert (await person.get(path)).status == 403
        assert (await person.post(path, {"study": "1.1"})).status == 403


@pytest.mark.parametrize("role", [UserRole.STAFF, UserRole.ADMINISTRATOR])
async def test_an_attached_document_can_be_opened_from_an_export(nord, tmp_path, role):
    person = await browser(nord.service, tmp_path, role)
    study = (await attach(person, PDF, "?to=patient")).json["study"]
    assert uids(await nord.find()) == ["1.1", study]
    for path in ("/export/1.1", "/attach/1.1"):
        page = (await person.get(path)).body.decode()
        assert "&lt;b&gt;Bela" in page
        assert "&lt;b&gt;Knee" in page
        assert "<b>7" not in page
    for query, ticked in (("", 1), ("?to=patient", 2)):
        assert (await person.get(f"/export/1.1{query}")).body.count(b'" checked>') == ticked
    assert b"Select at least one" in (await person.post("/export/1.1")).body
    reply = await person.post(
        "/export/1.1", [("study", "1.1"), ("study", study)], accept_language="de"
    )
    assert reply.complete
    assert reply.headers["content-disposition"].startswith('attachment; filename="Aufnahmen-2')
    with zipfile.ZipFile(io.BytesIO(reply.body)) as packed:
        path = "IHE_PDI/ST000002/SE000001/DO000001.PDF"
        assert packed.read(path) == PDF
        assert f'<a href="{path}">PDF-Dokument' in packed.read("index.html").decode()


async def test_a_file_past_the_limit_is_refused(nord, tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.web.page.studies.attach.MAX_ATTACHMENT_BYTES", len(PDF) - 1)
    reply = await attach(await browser(nord.service, tmp_path), PDF)
    assert (reply.status, reply.json["what"]) == (400, "The file has more than 64 MiB.")


async def test_an_export_that_lacks_images_says_so_in_its_name_and_index(
    nord, tmp_path, monkeypatch
):
    finish = Fetch._finish

    async def finish_without_two(*given):
        return replace(await finish(*given), partial=True, missing_total=2)

    monkeypatch.setattr(Fetch, "_finish", finish_without_two)
    reply = await (await browser(nord.service, tmp_path)).post("/export/1.1", {"study": "1.1"})
    assert 'filename="INCOMPLETE-' in reply.headers["content-disposition"]
    with zipfile.ZipFile(io.BytesIO(reply.body)) as packed:
        assert b"2 images of this study were not available" in packed.read("index.html")


@pytest.mark.parametrize("has_pixel", [True, False])
async def test_without_the_extra_pixel_the_forms_offer_only_what_works(
    nord, tmp_path, monkeypatch, has_pixel
):
    renderable = frozenset({"1.2.840.10008.1.2.1"} if has_pixel else ())
    monkeypatch.setattr(type(nord.service), "renderable", renderable)
    person, texts = await browser(nord.service, tmp_path), texts_in("en")
    for path, offer, instead in (
        ("/attach/1.1", "image/jpeg", texts("attach.no_photos")),
        ("/attach/1.1", texts("attach.what"), texts("attach.what_pdf")),
        ("/export/1.1", texts("export.what"), texts("export.no_pictures")),
        ("/images/1.1", f">{texts('images.attach')}<", f">{texts('images.attach_pdf')}<"),
    ):
        page = unescape((await person.get(path)).body.decode())
        assert (offer in page) == has_pixel, offer
        assert has_pixel or instead in page
    assert (await attach(person, PDF)).status == 200
