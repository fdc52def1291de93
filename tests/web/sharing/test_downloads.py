"""The visitor of a link takes images away only if the link allows it."""

import io
import zipfile

import pydicom
import pytest

from tests.web.sharing.clinic import OTHER_SERIES, STUDY


async def test_a_link_allows_no_download_unless_it_was_made_so(clinic):
    viewer = await clinic.opened()
    assert (await viewer.ask("/contents")).json["download"] is False
    assert (await viewer.ask("/download")).status == 403
    assert (await viewer.ask("/picture/save", method="POST")).status == 403


@pytest.mark.expensive
async def test_a_download_has_only_the_shared_series_and_is_audited(clinic):
    viewer = await clinic.opened(download=True, series=(OTHER_SERIES,))
    with zipfile.ZipFile(io.BytesIO((await viewer.ask("/download")).body)) as packed:
        (name,) = (each for each in packed.namelist() if each.startswith("DICOM/"))
        assert pydicom.dcmread(io.BytesIO(packed.read(name))).SeriesInstanceUID == OTHER_SERIES
    assert (await viewer.ask("/picture/print", method="POST")).status == 200
    exports = [each for each in await clinic.service.audit.who("", STUDY) if each.event == "Export"]
    assert [each.detail for each in exports] == ["downloaded by a link", "printed a picture"]
    assert all(each.user.startswith("link ") for each in exports)
