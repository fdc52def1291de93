"""Staff review a study on the page, and export it de-identified."""

import io
import os
import re
import zipfile

import pytest
import trio

from meshpacs.node.outgoing.gate import LocalUser
from meshpacs.web.users import UserRole
from tests.deidentification.samples import KEY, PATIENT, ULTRASOUND, image, read
from tests.features.research.reviews.test_reviews import SUBJECTS, take_in
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder("Nordklinik")
        text = {"SeriesDescription": "<b>Thorax</b> Wendelin", "Manufacturer": "<b>"}
        await take_in(nord, tmp_path / "in", image(**text), image("1.9.2.1", **ULTRASOUND, **text))
        yield nord


@pytest.mark.parametrize(
    ("text", "allow", "withhold"),
    [("Head", "allow_faces", "withhold_faces"), ("Neuro", "shows_no_face", "may_show_face")],
)
async def test_a_scan_that_may_show_a_face_is_exported_only_while_it_is_allowed(
    nord, tmp_path, text, allow, withhold
):
    await take_in(nord, tmp_path / "head", image("1.9.3.1", SeriesDescription=text))
    person = await browser(nord.service, tmp_path, UserRole.STAFF)
    reply = await person.post("/export/1.9", {"study": "1.9", "deidentify": "1"})
    export = reply.headers["location"]
    review = export.replace("/export/review", "/reviews")
    while (await person.get(f"{review}/progress")).status == 200:
        await trio.sleep(0.05)
    for button, count in ((allow, 1), (withhold, 2), (allow, 1)):
        with zipfile.ZipFile(io.BytesIO((await person.post(export)).body)) as packed:
            assert sum(name.startswith("DICOM/") for name in packed.namelist()) == count
        page = (await person.get(export)).body.decode()
        (value,) = re.findall(f'name="{button}" value="(\\w+)"', page)
        await person.post(review, {button: value})


async def test_no_file_of_a_reviewed_export_names_patient_or_clinic(nord, tmp_path):
    person = await browser(nord.service, tmp_path, UserRole.STAFF)
    reply = await person.post("/export/1.9", {"study": "1.9", "deidentify": "1"})
    export = reply.headers["location"]
    review = export.replace("/export/review", "/reviews")
    while (await person.get(f"{review}/progress")).status == 200:
        await trio.sleep(0.05)
    page = (await person.get(export, accept_language="de")).body.decode()
    assert "1 Instanz wird herausgegeben" in page
    series = re.search('name="looked_at" value="(.*?)"', page)[1]
    for path in (export, review, f"{review}/series/{series}"):
        page = (await person.get(path)).body.decode()
        assert "&lt;b&gt;Thorax" in page
        assert "<b>Thorax" not in page
    assert (await person.get(f"{review}/series/{series}/0")).headers["content-type"] == "image/jpeg"

    masks = [("series", series), *(("box", n) for n in "0081")]
    assert (await person.post(review, [*masks[:-1], ("box", "-1")])).status == 400
    await person.post(review, {"series": series, "suspect": "0 7 8 1"})
    assert b'name="remove" value="0 7 8 1"' in (await person.get(f"{review}/series/{series}")).body
    reply = await person.post(review, [*masks, ("next", "//example.org")])
    assert reply.headers["location"] == "/studies"
    await person.post(review, [("tick", "thorax"), ("tick", "wendelin"), ("looked_at", series)])
    await person.post(review, {"shown": "wendelin"})
    reply = await person.post(export)
    assert "images-pseudonymised-" in reply.headers["content-disposition"]
    with zipfile.ZipFile(io.BytesIO(reply.body)) as packed:
        files = {name: packed.read(name) for name in packed.namelist()}
    assert read(files["DICOM/ST000001/SE000002/IM000001"]).PixelData[:18] == bytes(16) + b"\1\2"
    table = (await person.post(f"{review}/pseudonyms")).body.decode()
    assert re.search(
        f'"K-4711".*{read(files["DICOM/ST000001/SE000001/IM000001"]).PatientID}', table
    )
    assert len(read(files["DICOMDIR"]).DirectoryRecordSequence) == 6
    assert b"IHE_PDI/ST000001/SE000002/IM000001.JPG" in files["index.html"]
    assert b"Thorax" in files["index.html"]
    body = re.sub(rb"2\.25\.\d+", b"", reply.body)  # a random UID may begin like a year
    for text in ("Größmann", "K-4711", "Wendelin", "Nordklinik", "1961", "20240301", "1.9.1"):
        assert not re.search(rb"\b" + re.escape(text.encode()), body), text

    await nord.service.collections.opt_out(PATIENT)
    assert b"opted out" in (await person.post(export)).body

    os.utime(next(nord.context.home.folder.glob("reviews/*/review.sqlite")), (0, 0))
    await nord.service.exports.discard_old_reviews()
    assert (await person.get(export)).status == 400


@pytest.mark.expensive
async def test_the_review_says_what_a_series_loses(nord, tmp_path):
    data = image("1.8.1.1", Modality="MR")
    data.private_block(0x29, "SIEMENS CSA HEADER", create=True).add_new(0x20, "OB", b"damaged!")
    await take_in(nord, tmp_path / "mr", data)
    person = await browser(nord.service, tmp_path, UserRole.STAFF)
    reply = await person.post("/export/1.8", {"study": "1.8", "deidentify": "1"})
    review = reply.headers["location"].replace("/export/review", "/reviews")
    while (await person.get(f"{review}/progress")).status == 200:
        await trio.sleep(0.05)
    page = (await person.get(review, accept_language="de")).body.decode()
    assert "Private Werte entfallen: Schichtzeiten, Auslesezeit" in page


@pytest.mark.expensive
async def test_staff_neither_see_nor_export_an_administrators_review(nord, tmp_path):
    await nord.service.reviews.prepare("r", KEY, SUBJECTS, LocalUser())
    person = await browser(nord.service, tmp_path, UserRole.STAFF)
    assert b"no such review" in (await person.post("/reviews/r/pseudonyms")).body
    for path in ("/reviews/r", "/export/review/r"):
        for reply in (await person.get(path), await person.post(path, {"tick": "thorax"})):
            assert b"no such review" in reply.body
