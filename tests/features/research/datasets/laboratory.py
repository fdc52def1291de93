"""What users of a laboratory's node do: they store segmentations, and run commands."""

import json
import os
from contextlib import asynccontextmanager
from functools import partial

import trio
from pydicom.dataset import Dataset
from pydicom.uid import SegmentationStorage
from structlog.testing import capture_logs

from meshpacs.web.admin_api import admin_app
from meshpacs.web.server import serve_http
from tests.cli.installed_program import meshpacs
from tests.features.research.collections.lab import ct
from tests.web.asgi_client import ask


def released(found, number, clinic=None):
    """Study and Series Instance UID at the laboratory of the study `ct(number, …)`."""
    pseudonyms, uid = found.at(clinic or found.north).pseudonyms, f"1.2.826.0.1.{number}"
    return pseudonyms.uid(uid), pseudonyms.uid(f"{uid}.1")


def segmentation(study_uid, series_uid, **attributes):
    referenced = Dataset()
    referenced.SeriesInstanceUID = series_uid
    values = {
        "StudyInstanceUID": study_uid, "SOPClassUID": SegmentationStorage, "Modality": "SEG",
        "ReferencedSeriesSequence": [referenced], "PatientName": "", "PatientID": "",
        "StudyDate": "",
    }  # fmt: skip
    return ct(9, "", **(values | attributes))


async def stow(browser, file, root="/collections/lungs"):
    cookie = "; ".join(map("=".join, browser.cookies.items()))
    kind = 'multipart/related; type="application/dicom"; boundary=BOUNDARY'
    body = b"--BOUNDARY\r\nContent-Type: application/dicom\r\n\r\n%b\r\n--BOUNDARY--" % file
    headers = {"authorization": "", "cookie": cookie, "content-type": kind}
    return await ask(browser.app, "POST", f"{root}/studies", raw=body, headers=headers)


@asynccontextmanager
async def commands(node):
    """Serve a node's admin API. The result runs a command."""

    async def run(*words):
        with capture_logs():  # else those of the nodes would be in its output
            return await trio.to_thread.run_sync(
                partial(meshpacs, node.home.folder, *map(str, words))
            )

    app, stop = (
        admin_app(node.service, token=node.home.admin_token(), host="127.0.0.1"),
        trio.Event(),
    )
    async with trio.open_nursery() as nursery:
        address = await nursery.start(serve_http, app, "127.0.0.1:0", stop)
        node.home.running_file.write_text(json.dumps({"pid": os.getpid(), "http": address}))
        try:
            yield run
        finally:
            stop.set()
