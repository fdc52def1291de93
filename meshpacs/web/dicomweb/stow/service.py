"""STOW-RS: stores the DICOM files of a request while they arrive (PS3.18 10.5)."""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial

import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Message

from meshpacs.common.errors import LocalFault, Refused
from meshpacs.common.limits import MAX_STORED_PARTS
from meshpacs.common.logger import log
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dicom.connection import SILENCE_S
from meshpacs.dicom.protocol.statuses import STORE_CANNOT_UNDERSTAND
from meshpacs.node.incoming.file_batch import FileBatch
from meshpacs.node.incoming.receiver import DISCARD_S
from meshpacs.web.callers import CALLER, Caller
from meshpacs.web.dicomweb.http import multipart
from meshpacs.web.dicomweb.http.media_types import parse_accept
from meshpacs.web.dicomweb.operations import DICOM, DICOM_JSON, DICOM_XML
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.stow.metadata_parts import JSON_TYPES, XML_TYPES, MetadataStorage
from meshpacs.web.dicomweb.stow.response import StoreReport
from meshpacs.web.error_responses import error_json
from meshpacs.web.users import UserRole

HEAD_BYTES = 4096
"""Bytes kept of the start of each file, to name the file if it is refused."""

TYPES = frozenset({DICOM, *JSON_TYPES, *XML_TYPES})
"""Media types of the first part."""

STORED_TYPES = (*(f'multipart/related; type="{t}"' for t in (DICOM, DICOM_JSON, DICOM_XML)), DICOM)
"""Media types of a request."""

Handle = Callable[[multipart.Event], Awaitable[None]]


async def store_instances(node: Served, request: Request) -> Response:
    """Answer a request that stores files. Valid instances are kept even if others fail."""
    caller: Caller = request.scope[CALLER]
    if not caller.role.includes(UserRole.STAFF):
        fault = LocalFault(
            f"{caller.name} may not store images.",
            "An API client needs a token of `meshpacs token add NAME --role staff`. "
            "A user needs the role staff.",
        )
        return JSONResponse(error_json(fault), 403)
    media = next(iter(parse_accept(request.headers.get("content-type", ""))), None)
    boundary = media.parameters.get("boundary") if media else None
    part_type = media.parameters.get("type", DICOM).lower() if media else ""
    is_multipart = media and media.name == "multipart/related" and part_type in TYPES and boundary
    if not is_multipart and not (media and media.name == DICOM):
        fault = LocalFault(
            "The request's body is neither a DICOM file nor multipart/related with files or "
            "metadata.",
            f'Send Content-Type: multipart/related; type="{DICOM}"; boundary=…',
        )
        return JSONResponse(error_json(fault), 415)
    report = StoreReport()
    source = f"DICOMweb client {caller.name}"
    study = request.path_params.get("study", "")
    async with node.receive_from_client(source, study) as batch:
        if not (boundary and is_multipart):
            handle = FileStorage(batch, report).handle
            await handle(multipart.PartBegins(DICOM))
            await _read_body(request, lambda data: [multipart.PartData(data)], handle)
            await handle(multipart.PartEnds())
        elif part_type == DICOM:
            await _read_parts(request, boundary, FileStorage(batch, report).handle, report)
        else:
            storage = MetadataStorage(node, batch, report, str(request.url))
            try:
                await _read_parts(request, boundary, storage.handle, report)
                await storage.finish()
            finally:
                with trio.move_on_after(DISCARD_S, shield=True):
                    await storage.discard()
    log.info(
        "dicomweb_store", caller=caller.name, stored=len(report.stored), failed=len(report.failed)
    )
    return report.response(request)


async def _read_parts(request: Request, boundary: str, handle: Handle, report: StoreReport) -> None:
    reader = multipart.MultipartReader(boundary)
    await _read_body(request, reader.read, handle)
    if not reader.parts:
        raise LocalFault(
            "The request's body has no part with the boundary that Content-Type names.",
            "Begin each part with two hyphens and the boundary.",
        )
    if not reader.complete:
        report.fail(STORE_CANNOT_UNDERSTAND, "The body ends without its last boundary.")


async def _read_body(
    request: Request, read: Callable[[bytes], Iterable[multipart.Event]], handle: Handle
) -> None:
    complete = False
    while not complete:
        message: Message = {"type": "http.disconnect"}
        with trio.move_on_after(SILENCE_S):
            message = await request.receive()
        if message["type"] == "http.disconnect":
            raise LocalFault("The request's body is incomplete.", "Send the request again.")
        for event in read(message.get("body", b"")):
            await handle(event)
        complete = not message.get("more_body", False)


class FileStorage:
    """Passes the DICOM files of one request to its batch while they arrive."""

    def __init__(self, batch: FileBatch, report: StoreReport) -> None:
        self._batch = batch
        self._report = report
        self._parts = 0
        self._is_file = False
        """Whether the current part has the media type of a file."""
        self._head = b""

    async def handle(self, event: multipart.Event) -> None:
        """Take the next piece of the request.

        Raises:
            LocalFault: there are too many parts.
        """
        match event:
            case multipart.PartBegins(media_type):
                self._begin(media_type)
            case multipart.PartData(data) if self._is_file:
                if len(self._head) < HEAD_BYTES:
                    self._head += data[:HEAD_BYTES]
                await self._batch.write(data)
            case multipart.PartEnds() if self._is_file:
                await self._batch.end_file(partial(self._report.add, _uids(self._head)))

    def _begin(self, media_type: str) -> None:
        self._parts += 1
        if self._parts > MAX_STORED_PARTS:
            raise LocalFault(
                f"The request has more than {MAX_STORED_PARTS} parts. The first ones are stored.",
                "Send the others in further requests.",
            )
        self._head = b""
        self._is_file = media_type in ("", DICOM, "application/octet-stream")
        if not self._is_file:
            self._report.fail(STORE_CANNOT_UNDERSTAND, f"A part is {media_type}, not {DICOM}.")


def _uids(head: bytes) -> tuple[str, str]:
    """SOP Class UID and SOP Instance UID of a file that begins like this, if it has them."""
    try:
        meta = read_file_meta(head, whole=True)
    except Refused:  # it is not a DICOM file
        meta = None
    return (meta.media_class, meta.media_uid) if meta else ("", "")
