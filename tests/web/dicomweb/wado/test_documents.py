"""Documents come in their own media types, and reports as text."""

import io

import pytest
from pydicom import dcmread

from meshpacs.web.dicomweb.wado.documents import DOCUMENT_TYPES
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.web.dicomweb.wado.test_rendered import address, file, needs_pixel, parts, saved, served

URI = f"/wado?requestType=WADO&studyUID={STUDY}&seriesUID={STUDY}.1&objectUID={STUDY}.1.1"
SCRIPT = "<script>alert(1)</script>"


@pytest.mark.expensive
async def test_a_document_has_the_media_type_of_its_class_and_runs_no_script(tmp_path):
    content, files = SCRIPT.encode() * 201, []
    for number, sop_class in enumerate(DOCUMENT_TYPES):
        data = dcmread(io.BytesIO(instance(number, modality="DOC", sop_class=sop_class)))
        data.EncapsulatedDocument, data.MIMETypeOfEncapsulatedDocument = content, "text/html"
        if DOCUMENT_TYPES[sop_class] != "text/xml":
            data.EncapsulatedDocumentLength = len(content)
        files.append(saved(data))
    async with served(tmp_path, files) as web:
        for number, media_type in enumerate(DOCUMENT_TYPES.values()):
            shown = await web.get(f"{address(number)}/rendered", "text/html, */*;q=0.8")
            assert (shown.headers["Content-Type"], shown.content) == (media_type, content)
            assert shown.headers["X-Content-Type-Options"] == "nosniff"
            is_sandboxed = "sandbox" in shown.headers.get("Content-Security-Policy", "")
            assert is_sandboxed == (media_type != "application/pdf")
            bulk = f"{address(number)}/bulkdata/00420011"
            part = await web.get(bulk, f'multipart/related; type="{media_type}"')
            assert [*parts(part)] == [(media_type, content)]
            assert (await web.get(bulk, "*/*")).content[:-1] == content
            assert (await web.get(bulk, "text/html")).status_code == 406


async def test_a_report_can_be_read_and_its_text_stays_text(tmp_path):
    report = dcmread(io.BytesIO(file("test-SR.dcm", 1, PatientName="Müller^<i>")))
    text = next(each for each in report.iterall() if each.keyword == "TextValue")
    text.value = f"{SCRIPT}\r\nsecond line"
    async with served(tmp_path, [saved(report)]) as web:
        html = await web.get(URI, "*/*")
        assert html.headers["Content-Type"] == "text/html; charset=utf-8"
        assert "sandbox" in html.headers["Content-Security-Policy"]
        assert "&lt;/script&gt;<br>second line" in html.text
        assert "Müller, &lt;i&gt;" in html.text
        plain = (await web.get(f"{address(1)}/rendered", "text/plain")).text
        assert SCRIPT in plain
        assert "Diameter: 3 cm" in plain


async def test_the_original_comes_as_it_is_stored(tmp_path):
    async with served(tmp_path, [file("JPEG2000.dcm", 1)]) as web:
        answer = await web.get(f"{URI}&contentType=application/dicom&useOrig=true", "*/*")
        assert dcmread(io.BytesIO(answer.content)).file_meta.TransferSyntaxUID.is_compressed


@pytest.mark.expensive
@needs_pixel
@pytest.mark.parametrize("name", ["SC_rgb_small_odd.dcm", "SC_rgb_rle.dcm"])
async def test_an_image_is_shown_without_what_its_other_attributes_imply(tmp_path, name):
    files = [file(name, 0)]
    implied = ("SamplesPerPixel", "PhotometricInterpretation", "BitsStored", "PixelRepresentation")
    for number, keyword in enumerate((*implied, "Rows"), 1):
        data = dcmread(io.BytesIO(file(name, number)))
        del data[keyword]
        files.append(saved(data))
    async with served(tmp_path, files) as web:
        *shown, refused = [await web.get(f"{address(n)}/rendered", "image/png") for n in range(6)]
        assert {(each.status_code, each.content) for each in shown} == {(200, shown[0].content)}
        assert refused.status_code == 406
        assert "Error" not in refused.text
