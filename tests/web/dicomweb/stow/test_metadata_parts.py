"""Instances that come as metadata and bulk data are stored like DICOM files."""

import json

import pytest
from pydicom import dcmread
from pydicom.data import get_testdata_file
from pydicom.encaps import generate_frames

from meshpacs.common.limits import MAX_STORED_METADATA_BYTES
from meshpacs.web.dicomweb.http.multipart import MultipartWriter
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import web_client

AS_STORED = (("application/dicom", "*"),)

JSON, XML = "application/dicom+json", "application/dicom+xml"

UIDS = {
    "00080016": {"vr": "UI", "Value": ["1.2.840.10008.5.1.4.1.1.7"]},
    "00080018": {"vr": "UI", "Value": ["1.2.3.1.1"]},
    "0020000D": {"vr": "UI", "Value": ["1.2.3"]},
    "0020000E": {"vr": "UI", "Value": ["1.2.3.1"]},
}


def request(kind, metadata, *bulk):
    """The Content-Type and body of a request; `bulk` are Content-Location, type and value."""
    writer = MultipartWriter(kind)
    body = writer.part_head({"Content-Type": kind}) + metadata
    for location, media_type, value in bulk:
        headers = {"Content-Type": media_type, "Content-Location": location}
        body += writer.part_head(headers) + value
    return writer.content_type, body + writer.end()


def separated(file):
    """The metadata of a data set, and its bulk data."""
    bulk = []

    def keep(element):
        address = f"bulk/{element.tag:08X}/{len(bulk)}"
        bulk.append((address, "application/octet-stream", element.value))
        return address

    return file.to_json_dict(1024, keep), bulk


@pytest.fixture
async def web(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        async with web_client(node.service, tmp_path) as client:
            yield client


@pytest.mark.parametrize(
    "name", ["CT_small.dcm", "MR_small.dcm", "reportsi.dcm", "rtplan.dcm", "examples_overlay.dcm"]
)
async def test_a_data_set_and_its_bulk_data_become_the_same_instance(web, name):
    file = dcmread(get_testdata_file(name))
    document, bulk = separated(file)
    answer = await web.post("/studies", *request(JSON, json.dumps([document]).encode(), *bulk))
    assert answer.status_code == 200, answer.text
    (stored,) = await web("retrieve_study", file.StudyInstanceUID)
    for element in file:
        if element.tag != 0x0008_0005:
            assert stored[element.tag] == element
    assert len(stored) == len(file)


async def test_pictures_documents_and_frames_become_instances(web):
    colour = dcmread(get_testdata_file("SC_rgb_jpeg_dcmtk.dcm"))
    (picture,) = generate_frames(colour.PixelData, number_of_frames=1)
    pixels = {"7FE00010": {"vr": "OB", "BulkDataURI": "/x"}}
    pdf = {
        "00080016": {"vr": "UI", "Value": ["1.2.840.10008.5.1.4.1.1.104.1"]},
        "00080018": {"vr": "UI", "Value": ["1.2.3.1.2"]},
        "00420011": {"vr": "OB", "BulkDataURI": "/pdf"},
    }
    frames = {
        "00080018": {"vr": "UI", "Value": ["1.2.3.1.3"]},
        "00280008": {"vr": "IS", "Value": [2]},
        "7FE00010": {"vr": "OB", "BulkDataURI": "/y"},
    }
    name = {"00100010": {"vr": "PN", "Value": [{"Alphabetic": "Müller^Änne"}]}}
    metadata = json.dumps([UIDS | pixels | name, UIDS | pdf, UIDS | frames]).encode()
    content = request(
        JSON, metadata, ("/x", "image/jpeg", picture), ("/pdf", "application/pdf", b"%PDF-1"),
        ("/y/frames/1", "image/jpeg", picture), ("/y/frames/2", "image/jpeg", picture),
    )  # fmt: skip
    answer = await web.post("/studies/1.2.3", *content)
    assert answer.status_code == 200, answer.text
    got = {file.SOPInstanceUID: file for file in await web("retrieve_study", "1.2.3", AS_STORED)}
    one, document, two = (got[f"1.2.3.1.{n}"] for n in (1, 2, 3))
    assert one.file_meta.TransferSyntaxUID == colour.file_meta.TransferSyntaxUID
    assert (one.Rows, one.Columns, one.SamplesPerPixel) == (colour.Rows, colour.Columns, 3)
    assert one.PatientName == "Müller^Änne"
    assert one.pixel_array.shape == (100, 100, 3)
    assert document.EncapsulatedDocument == b"%PDF-1"
    assert [*generate_frames(two.PixelData, number_of_frames=2)] == [picture] * 2


async def test_xml_is_read_like_json(web):
    xml = """<?xml version="1.0" encoding="UTF-8"?>
    <NativeDicomModel xmlns="http://dicom.nema.org/PS3.19/models/NativeDICOM">
      <DicomAttribute tag="00080016" vr="UI"><Value number="1">1.2.840.10008.5.1.4.1.1.7</Value>
      </DicomAttribute>
      <DicomAttribute tag="00080018" vr="UI"><Value number="1">1.2.3.1.1</Value></DicomAttribute>
      <DicomAttribute tag="00080060" vr="CS"><Value number="1">OT</Value></DicomAttribute>
      <DicomAttribute tag="00081140" vr="SQ"><Item number="1">
        <DicomAttribute tag="00081155" vr="UI"><Value number="1">1.9</Value></DicomAttribute>
      </Item></DicomAttribute>
      <DicomAttribute tag="00090002" vr="LO" privateCreator="ACME">
        <Value number="1">x &amp; y</Value></DicomAttribute>
      <DicomAttribute tag="00100010" vr="PN"><PersonName number="1"><Alphabetic>
        <FamilyName>Meier</FamilyName><GivenName>Änne</GivenName></Alphabetic></PersonName>
      </DicomAttribute>
      <DicomAttribute tag="0020000D" vr="UI"><Value number="1">1.2.3</Value></DicomAttribute>
      <DicomAttribute tag="0020000E" vr="UI"><Value number="1">1.2.3.1</Value></DicomAttribute>
      <DicomAttribute tag="7FE00010" vr="OW"><BulkData uri="x"/></DicomAttribute>
    </NativeDicomModel>"""
    bulk = ("x", "application/octet-stream", b"1234")
    answer = await web.post("/studies", *request(XML, xml.encode(), bulk))
    assert answer.status_code == 200, answer.text
    (stored,) = await web("retrieve_study", "1.2.3")
    assert stored.PatientName == "Meier^Änne"
    assert stored.ReferencedImageSequence[0].ReferencedSOPInstanceUID == "1.9"
    assert stored.private_block(9, "ACME")[2].value == "x & y"
    assert stored.PixelData == b"1234"
    entity = xml.replace("<Native", '<!DOCTYPE x [<!ENTITY e "e">]><Native', 1)
    answer = await web.post("/studies", *request(XML, entity.encode(), bulk))
    assert answer.status_code == 409
    assert "document type" in answer.text


async def test_what_is_wrong_is_reported_and_the_rest_is_stored(web):
    other = {"00080018": {"vr": "UI", "Value": ["1.2.3.1.2"]}}
    missing = {"7FE00010": {"vr": "OW", "BulkDataURI": "missing"}}
    picture = {"7FE00010": {"vr": "OW", "BulkDataURI": "png"}}
    wrong = {"00280010": {"vr": "US", "Value": ["many"]}}
    metadata = [UIDS, UIDS | other | missing, UIDS | picture, UIDS | wrong, {}]
    bulk = (("png", "image/png", b"x"), ("unused", "image/png", b"x"))
    answer = await web.post("/studies", *request(JSON, json.dumps(metadata).encode(), *bulk))
    assert answer.status_code == 202
    report = answer.json()
    (stored,) = report["00081199"]["Value"]
    assert stored["00081155"]["Value"] == ["1.2.3.1.1"]
    reasons = [
        item["00000902"]["Value"][0]
        for tag in ("00081198", "0008119A")
        for item in report[tag]["Value"]
    ]
    for reason, words in zip(
        reasons,
        ("no part with the bulk data of 7FE00010", "damaged, or are not image/png",
         "invalid value of 00280010", "no SOP Class UID", "No BulkDataURI"),
        strict=True,
    ):  # fmt: skip
        assert words in reason
    deep = b'[{"00080018": {"Value": %b}}]' % (b"[" * 100_000 + b"]" * 100_000)
    for text in (b"[", b"[1]", b"\xff", b'[{"x": 1}]', deep):
        assert (await web.post("/studies", *request(JSON, text))).status_code == 409
    large = b" " * (MAX_STORED_METADATA_BYTES + 1)
    answer = await web.post("/studies", *request(JSON, large))
    assert answer.status_code == 400
    assert "metadata" in answer.json()["what"]
