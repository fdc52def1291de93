"""What the users of `everyday` do, at the node and at Orthanc. Each action times only itself.

- The start of DCMTK's tool or of `meshpacs import` counts. C-ECHO and the rows with an association
  for each image use a minimal client instead.
- A viewer's frames are requested as OHIF does: one request for each image, in the series' order.
- The deletion is of a study that the round has just stored, although it is the last copy.
- The page's upload sends the requests of the page's script without a browser, and answers its
  question about the patient at once. Orthanc does not ask that question.
- Orthanc's REST API stands in for the page, Python's client, the import, the deletion and zip
  files. It takes one file in each request: four at a time for the upload, and otherwise one by one.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass
from functools import cached_property
from http.client import HTTPConnection
from io import BytesIO
from pathlib import Path
from secrets import token_hex
from threading import Event, Lock
from urllib.parse import urlencode
from zipfile import ZipFile

import pydicom
from PIL import Image

import meshpacs
from benchmarks.measurement import Unmeasurable, settle_system, wait_idle
from benchmarks.web_client import FILES, FRAMES, JSON, Server
from meshpacs.dataset.uids import EXPLICIT_LITTLE, VERIFICATION
from meshpacs.dicom.protocol.messages import EchoRequest, StoreRequest
from meshpacs.node.core.home import Home
from meshpacs.web.page.studies.upload import BATCH_LIMITS
from meshpacs.web.users import UserRole, add_user
from testbed import dicom_clients
from testbed.dicom_clients import LARGE_PDUS, NODELAY, association
from testbed.images import Study, data_set
from testbed.nodes import NodeProcess

USER, PASSWORD = "staff", "only for this benchmark"

DECODED = f'multipart/related; type="application/dicom"; transfer-syntax={EXPLICIT_LITTLE}'
FORM = {"Content-Type": "application/x-www-form-urlencoded"}

PAGE_AT_ONCE, ORTHANC_AT_ONCE = 2, 4
"""Requests of an upload at the same time: as in upload.js, and with one file each for Orthanc."""

VIEWER_CONNECTIONS = 6
"""As many as a browser opens to one host with HTTP/1.1."""

THUMBNAIL_SIDE = 200

STATIONS = "CT1", "CT2", "MR1", "US1"
"""Each has the same share of the worklist."""


@dataclass(frozen=True)
class Side:
    """One of the two archives."""

    web: Server
    title: str
    port: int
    node: NodeProcess | None = None
    """None for Orthanc."""

    @cached_property
    def session(self) -> dict[str, str]:
        """The headers of a browser in which a member of staff has signed in to the node's page."""
        assert self.node is not None
        add_user(Home(self.node.home).users_file, USER, UserRole.STAFF, PASSWORD)
        headers = {"Accept": "application/json", "Sec-Fetch-Site": "same-origin"}
        with closing(self.web.connect()) as connection:
            form = urlencode({"name": USER, "password": PASSWORD})
            connection.request("POST", "/sign-in", form, headers | FORM)
            cookie = connection.getresponse().getheader("Set-Cookie", "")
        return headers | {"Cookie": cookie.partition(";")[0]}


@dataclass(frozen=True)
class Sample:
    """A study of one series, and a folder in memory with its files."""

    study: Study
    count: int
    folder: Path
    least_bytes: float
    """Of a complete retrieval. For compressed images it is of the decoded ones."""

    @property
    def files(self) -> list[Path]:
        """Its instances."""
        return sorted(self.folder.iterdir())

    @cached_property
    def header(self) -> pydicom.Dataset:
        """Of the first image."""
        return pydicom.dcmread(self.files[0], stop_before_pixels=True)

    @property
    def frame_bytes(self) -> int:
        """Of one uncompressed frame."""
        header = self.header
        return int(header.Rows * header.Columns * header.SamplesPerPixel * header.BitsAllocated / 8)


@dataclass(frozen=True)
class Turn:
    """One measurement at one archive. The methods that store are checked by `check_stored`."""

    side: Side
    sample: Sample
    timed: AbstractContextManager[object]
    received: Path
    """An empty folder in memory."""

    # ---------------------------------------------------------------- DIMSE

    def echo(self) -> None:
        """Open an association, send a C-ECHO, and release it."""
        side = self.side
        with self.timed, association(side.port, side.title, "ECHOSCU", VERIFICATION) as client:
            client.send(EchoRequest(message_id=1, sop_class=VERIFICATION))

    def c_store(self) -> None:
        """Send all images on one association."""
        side = self.side
        with self.timed:
            dicom_clients.store(side.port, side.title, [self.sample.folder], NODELAY, LARGE_PDUS)

    def c_store_singly(self) -> None:
        """Open an association for each image. The start of a tool would take longer than that."""
        side, sample = self.side, self.sample
        sop_class, syntax = sample.header.SOPClassUID, sample.header.file_meta.TransferSyntaxUID
        contents = [data_set(file.read_bytes()) for file in sample.files]
        with self.timed:
            for number, content in enumerate(contents, 1):
                uid = sample.study.instance_uid(number)
                request = StoreRequest(
                    has_data=True, message_id=1, sop_class=sop_class, sop_uid=uid
                )
                with association(side.port, side.title, "STORESCU", sop_class, syntax) as client:
                    client.send(request, content)

    def c_get(self) -> None:
        """Retrieve the study; getscu accepts only uncompressed images."""
        with self.timed:
            dicom_clients.get(self.side.port, self.side.title, self.sample.study.uid, self.received)
        sizes = [file.stat().st_size for file in self.received.iterdir()]
        self._expect(len(sizes), self.sample.count)
        if sum(sizes) < self.sample.least_bytes:
            raise Unmeasurable(f"{self.side.web.name} has sent only {sum(sizes)} bytes.")

    def c_find_series(self) -> None:
        """List the study's series."""
        keys = "SeriesInstanceUID", "SeriesNumber", "Modality", "NumberOfSeriesRelatedInstances"
        self._expect(self._c_find("SERIES", *keys), 1)

    def c_find_instances(self) -> None:
        """List the images of the series."""
        series = f"SeriesInstanceUID={self.sample.study.series_uid}"
        found = self._c_find("IMAGE", series, "SOPInstanceUID", "InstanceNumber")
        self._expect(found, self.sample.count)

    def _c_find(self, level: str, *keys: str) -> int:
        keys = f"QueryRetrieveLevel={level}", f"StudyInstanceUID={self.sample.study.uid}", *keys
        with self.timed:
            return dicom_clients.find(self.side.port, self.side.title, "-S", keys)

    def worklist(self, entries: int) -> None:
        """Ask for the entries of one station."""
        step = "ScheduledProcedureStepSequence[0]"
        keys = (
            "PatientName", "PatientID", "AccessionNumber", "StudyInstanceUID", f"{step}.Modality",
            f"{step}.ScheduledStationAETitle={STATIONS[0]}",
        )  # fmt: skip
        with self.timed:
            found = dicom_clients.find(self.side.port, self.side.title, "-W", keys)
        self._expect(found, entries // len(STATIONS))

    # ---------------------------------------------------------------- DICOMweb

    @property
    def _study(self) -> str:
        return f"/studies/{self.sample.study.uid}"

    @property
    def _series(self) -> str:
        return f"{self._study}/series/{self.sample.study.series_uid}"

    @property
    def _instance(self) -> str:
        return f"{self._series}/instances/{self.sample.study.instance_uid(1)}"

    @property
    def _middle_frame(self) -> str:
        return f"{self._instance}/frames/{self.sample.header.get('NumberOfFrames', 1) // 2 + 1}"

    def search_study(self) -> None:
        """Search for the study by its UID, as a viewer does first. This is not timed."""
        found = self._get(f"/studies?StudyInstanceUID={self.sample.study.uid}", JSON)
        self._expect(len(json.loads(found)), 1)

    def check_stored(self, count: int) -> None:
        """Count the study's images in the archive. This is not timed."""
        found = self._get(f"/instances?StudyInstanceUID={self.sample.study.uid}", JSON)
        self._expect(len(json.loads(found or "[]")), count)

    def qido_series(self) -> None:
        """List the study's series."""
        self._list(f"{self._study}/series", 1)

    def qido_instances(self) -> None:
        """List the images of the series."""
        self._list(f"{self._series}/instances", self.sample.count)

    def metadata(self) -> None:
        """Retrieve the headers of the series."""
        self._list(f"{self._series}/metadata", self.sample.count)

    def _list(self, path: str, expected: int) -> None:
        with self.timed:
            answer = self._get(path, JSON)
        self._expect(len(json.loads(answer)), expected)

    def wado(self, accept: str = FILES) -> None:
        """Retrieve the study."""
        with self.timed:
            self.side.web.get([self._study], accept, self.sample.least_bytes)

    def wado_decoded(self) -> None:
        """Retrieve the study uncompressed."""
        self.wado(DECODED)

    def frame(self) -> None:
        """Retrieve the pixels of one frame."""
        path, size = self._middle_frame, self.sample.frame_bytes
        with self.timed:
            self.side.web.get([path], FRAMES, size)

    def viewer_frames(self) -> None:
        """Retrieve each image's frame in the series' order, on whichever connection is free."""
        sample, web = self.sample, self.side.web
        uids = map(sample.study.instance_uid, range(1, sample.count + 1))
        waiting = iter([f"{self._series}/instances/{uid}/frames/1" for uid in uids])
        with self.timed, ThreadPoolExecutor(VIEWER_CONNECTIONS) as pool:
            size = sum(pool.map(lambda _: web.get(waiting, FRAMES), range(VIEWER_CONNECTIONS)))
        if size < sample.count * sample.frame_bytes:
            raise Unmeasurable(f"{web.name} has sent only {size} bytes.")

    def rendered(self) -> None:
        """Retrieve one frame as a JPEG image of its full size."""
        header = self.sample.header
        self._picture(f"{self._middle_frame}/rendered", max(header.Rows, header.Columns))

    def thumbnail(self) -> None:
        """Retrieve a thumbnail, of the same size from both archives."""
        viewport = f"viewport={THUMBNAIL_SIDE},{THUMBNAIL_SIDE}"
        self._picture(f"{self._instance}/thumbnail?{viewport}", THUMBNAIL_SIDE)

    def _picture(self, path: str, longer_side: int) -> None:
        with self.timed:
            answer = self._get(path, "image/jpeg")
        self._expect(max(Image.open(BytesIO(answer)).size), longer_side)

    def stow(self) -> None:
        """Send all images in one request."""
        self._stow([self.sample.files])

    def stow_singly(self) -> None:
        """Send a request for each image, on one connection."""
        self._stow([[file] for file in self.sample.files])

    def _stow(self, requests: list[list[Path]]) -> None:
        web, boundary = self.side.web, token_hex(16)
        media_type = f'multipart/related; type="application/dicom"; boundary={boundary}'
        headers = web.headers(JSON) | {"Content-Type": media_type}
        bodies = [_multipart(files, boundary) for files in requests]
        with self.timed, closing(web.connect()) as connection:
            for body in bodies:
                _send(connection, f"{web.root}/studies", body, headers)

    def _get(self, path: str, accept: str) -> bytes:
        web = self.side.web
        with closing(web.connect()) as connection:
            return _send(connection, web.root + path, None, web.headers(accept))

    # ---------------------------------------------------------------- each archive's own interfaces

    def zip(self) -> None:
        """Download the study as a zip file."""
        with self.timed:
            if self.side.node:
                answer = self._get(self._study, "application/zip")
            else:
                answer = self._orthanc_study("archive")
        self._check_zip(answer)

    def export(self) -> None:
        """Download the study with a DICOMDIR, for a patient's CD."""
        uid = self.sample.study.uid
        headers = self.side.session | FORM if self.side.node else {}
        with self.timed, closing(self.side.web.connect()) as connection:
            if self.side.node:
                answer = _send(connection, f"/export/{uid}", f"study={uid}".encode(), headers)
            else:
                answer = self._orthanc_study("media")
        self._check_zip(answer)

    def _check_zip(self, content: bytes) -> None:
        with ZipFile(BytesIO(content)) as zipped:
            names = [name for name in zipped.namelist() if not name.endswith("DICOMDIR")]
            images = sum(zipped.open(name).read(132).endswith(b"DICM") for name in names)
        self._expect(images, self.sample.count)

    def page_upload(self) -> None:
        """Upload a folder in a browser."""
        send = _page_sender(self.side.session) if self.side.node else _post_instances
        at_once = PAGE_AT_ONCE if self.side.node else ORTHANC_AT_ONCE
        waiting = iter(self.sample.files)

        def send_waiting(_: int) -> None:
            with closing(self.side.web.connect()) as connection:
                send(connection, waiting)

        with self.timed, ThreadPoolExecutor(at_once) as pool:
            list(pool.map(send_waiting, range(at_once)))

    def python_store(self) -> None:
        """Store a folder from a script."""
        with self.timed:
            self._store_folder(lambda node: meshpacs.connect(node.home).store(self.sample.folder))

    def command_import(self) -> None:
        """Store a folder from a terminal."""
        with self.timed:
            self._store_folder(lambda node: node.run("import", str(self.sample.folder)))

    def _store_folder(self, at_node: Callable[[NodeProcess], object]) -> None:
        with closing(self.side.web.connect()) as connection:
            if self.side.node:
                at_node(self.side.node)
            else:
                _post_instances(connection, iter(self.sample.files))

    def delete(self) -> None:
        """Delete the study, which is stored first."""
        self._store_folder(lambda node: node.import_files(self.sample.folder))
        settle_system(self.sample.count)
        wait_idle(self.side.web.pid)
        request = {"study_uid": self.sample.study.uid, "confirmed": True, "even_if_last": True}
        with self.timed, closing(self.side.web.connect()) as connection:
            if self.side.node:
                self.side.node.client().post("/v1/delete", request)
            else:
                connection.request("DELETE", self._orthanc_path(connection))
                connection.getresponse().read()

    def python_fetch(self) -> None:
        """Read the study's images as data sets of pydicom."""
        with self.timed, closing(self.side.web.connect()) as connection:
            if self.side.node:
                images = list(meshpacs.connect(self.side.node.home).fetch(self.sample.study.uid))
            else:
                (series,) = json.loads(self._orthanc_study("series"))
                files = (_send(connection, f"/instances/{key}/file") for key in series["Instances"])
                images = [pydicom.dcmread(BytesIO(file)) for file in files]
        self._expect(sum("PixelData" in image for image in images), self.sample.count)

    def _orthanc_study(self, resource: str) -> bytes:
        with closing(self.side.web.connect()) as connection:
            return _send(connection, f"{self._orthanc_path(connection)}/{resource}")

    def _orthanc_path(self, connection: HTTPConnection) -> str:
        found = _send(connection, "/tools/lookup", self.sample.study.uid.encode())
        return str(json.loads(found)[0]["Path"])

    def _expect(self, found: int, expected: int) -> None:
        if found != expected:
            raise Unmeasurable(f"The result of {self.side.web.name} is {found}, not {expected}.")


def _page_sender(session: Mapping[str, str]) -> Callable[[HTTPConnection, Iterator[Path]], None]:
    """Sends the requests of upload.js. The user says at once that the patient is ours."""
    answers: list[str] = []
    asking, has_stored = Lock(), Event()

    def empty(connection: HTTPConnection, batch: list[bytes]) -> None:
        while batch:
            sizes = ",".join(str(len(content)) for content in batch)
            path = f"/upload/files?sizes={sizes}&answers={','.join(answers)}"
            for reply in json.loads(_send(connection, path, b"".join(batch), session))["files"]:
                if "result" in reply:
                    del batch[0]
                    has_stored.set()
                    continue
                with asking:
                    if not answers:
                        answers.append(_answer(connection, reply, session))

    def send(connection: HTTPConnection, files: Iterator[Path]) -> None:
        batch: list[bytes] = []
        for content in map(Path.read_bytes, files):
            size = sum(map(len, batch)) + len(content)
            if size > BATCH_LIMITS["bytes"] or len(batch) == BATCH_LIMITS["files"]:
                empty(connection, batch)
            batch.append(content)
            if not has_stored.is_set():
                empty(connection, batch)
        empty(connection, batch)

    return send


def _answer(
    connection: HTTPConnection, reply: Mapping[str, str], session: Mapping[str, str]
) -> str:
    if "answer" in reply:  # the only possible one
        return reply["answer"]
    (patient,) = re.findall(r'name="patient" value="(.*?)"', reply["ask"])
    form = urlencode({"patient": patient, "whose": "ours"}).encode()
    headers = {**session, **FORM, "X-Form": token_hex(16)}
    return str(json.loads(_send(connection, "/upload/answer", form, headers))["answer"])


def _post_instances(connection: HTTPConnection, files: Iterator[Path]) -> None:
    for file in files:
        _send(connection, "/instances", file.read_bytes())


def _multipart(files: list[Path], boundary: str) -> bytes:
    head = f"--{boundary}\r\nContent-Type: application/dicom\r\n\r\n".encode()
    pieces = [piece for file in files for piece in (head, file.read_bytes(), b"\r\n")]
    return b"".join([*pieces, f"--{boundary}--\r\n".encode()])


def _send(
    connection: HTTPConnection,
    path: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
) -> bytes:
    """GET a path, or POST a body to it, and return the body of the response."""
    connection.request("GET" if body is None else "POST", path, body, headers or {})
    response = connection.getresponse()
    content = response.read()
    if response.status not in (200, 204):
        raise Unmeasurable(f"{path} is answered with {response.status}: {content[:200]!r}")
    return content
