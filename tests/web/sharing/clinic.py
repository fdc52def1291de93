"""A clinic that shares a study, without a network."""

import pydicom
from pydicom.data import get_testdata_file

from meshpacs.web.page.view_base import PageWriter
from meshpacs.web.page.viewer.images import Images
from meshpacs.web.sharing.shared_study import SharedStudy
from meshpacs.web.sharing.shares import NewShare, Shares
from meshpacs.web.sharing.viewers import Viewers
from tests.web.known_callers import callers_with_token
from tests.web.sharing.viewer import Viewer

CT, MR = (pydicom.dcmread(get_testdata_file(f"{name}_small.dcm")) for name in ("CT", "MR"))
STUDY, SERIES, IMAGE = map(str, (CT.StudyInstanceUID, CT.SeriesInstanceUID, CT.SOPInstanceUID))
OTHER_SERIES = f"{SERIES}.2"


def file_of(data, **changes):
    data = pydicom.dcmread(get_testdata_file(data))
    for keyword, value in changes.items():
        setattr(data, keyword, value)
    data.file_meta.MediaStorageSOPInstanceUID = data.SOPInstanceUID
    with pydicom.filebase.DicomBytesIO() as file:
        data.save_as(file)
        return file.getvalue()


class Clinic:
    def __init__(self, service, folder, nursery):
        self.service, self.nursery = service, nursery
        self.now_us = 0
        self.shares = Shares(folder / "shares.json", service.node, lambda: self.now_us)
        callers, _ = callers_with_token(folder, "viewer")
        images = Images(PageWriter(service, callers))
        self.viewers = Viewers(service, self.shares, SharedStudy(service, self.shares, images).app)

    async def share(self, **more):
        return await self.shares.add(NewShare(STUDY, 3600, "eva", "https://x", **more))

    async def viewer(self, share):
        viewer = Viewer(share.link(self.service.node))
        assert await viewer.connect(self.viewers, self.nursery)
        return viewer

    async def opened(self, **more):
        viewer = await self.viewer(await self.share(**more))
        assert (await viewer.open()).status == 200
        return viewer
