"""Metadata and bulk data, from a node with images as devices write them."""

from pathlib import Path
from xml.etree.ElementTree import fromstring

import pytest
import requests
from pydicom import Dataset, dcmread
from pydicom.data import get_testdata_file

from meshpacs.json_xml import json_writer
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.wado.test_rendered import address, file, served
from tests.web.dicomweb.web_client import web_client


@pytest.mark.expensive
async def test_a_client_gets_an_image_as_metadata_and_bulk_data(tmp_path):
    names = ("CT_small.dcm", "MR_small_bigendian.dcm", "image_dfl.dcm", "JPEG2000.dcm")
    paths = {name: Path(get_testdata_file(name)) for name in names}
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.take_in(tmp_path / "in", {n: path.read_bytes() for n, path in paths.items()})
        async with web_client(node.service, tmp_path) as web:
            for path in paths.values():
                file = dcmread(path)
                (found,) = await web("retrieve_study_metadata", file.StudyInstanceUID)
                address = found["7FE00010"].pop("BulkDataURI")
                pixels = file.pixel_array.astype(file.pixel_array.dtype.newbyteorder("<")).tobytes()
                assert await web("retrieve_bulkdata", address) == [pixels]
                read = Dataset.from_json(found, lambda *_: b"")
                assert (read.PatientName, read.Rows) == (file.PatientName, file.Rows)
                assert read[0x00083002].value == file.file_meta.TransferSyntaxUID
                alone = await web.get(address.removeprefix(web.url), "*/*")
                assert alone.content == pixels
                nothing = await web.get(address.removeprefix(web.url)[:-8] + "00091FFF", "*/*")
                assert nothing.status_code == 400
            with pytest.raises(requests.HTTPError, match="404"):
                await web("retrieve_study_metadata", "1.2.3")


async def test_an_instance_without_metadata_is_named_with_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr(json_writer, "MAX_METADATA_VALUES", 5_000)
    files = {"plain": instance(1), "crowded": file("CT_small.dcm", 2)}
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.take_in(tmp_path / "in", files)
        async with web_client(node.service, tmp_path) as web:
            answer = await web.get(f"/studies/{STUDY}/metadata", "*/*")
            assert (answer.status_code, len(answer.json())) == (206, 1)
            reason = f"{STUDY}.1.2: It has too many elements"
            assert reason in answer.headers["Warning"]
            assert reason in (await web.get(f"{address(2)}/metadata", "*/*")).json()["what"]


@pytest.mark.expensive
async def test_large_metadata_comes_in_pieces_as_json_and_xml(tmp_path):
    items = [Dataset() for _ in range(3)]
    for item in items:
        item.TextValue = "x" * 500_000
    async with served(tmp_path, [file("CT_small.dcm", 1, ContentSequence=items)]) as web:
        (found,) = await web("retrieve_study_metadata", STUDY)
        assert len(found["0040A730"]["Value"]) == 3
        xml = (await web.get(f"/studies/{STUDY}/metadata", "application/dicom+xml")).content
        _, body = xml.rpartition(b"\r\n--")[0].split(b"\r\n\r\n")
        assert [each.text for each in fromstring(body).iter()].count("x" * 500_000) == 3
