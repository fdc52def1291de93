"""STOW-RS: stores the DICOM files of a request while they arrive (PS3.18 10.5)."""

from collections.abc import Awaitable, Callable, Iterable

import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Message

from meshpacs.common.errors import LocalFault, Refused
from meshpacs.common.limits import MAX_STORED_PARTS
from meshpacs.common.logger import log
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dicom.connection import SILENCE_S
from meshpacs.dicom.protocol.statuses import STORE_CANNOT_UNDERSTAND, STORE_STATUSES
from meshpacs.dicom.scp.accepted_association import refusal_comment
from meshpacs.node.incoming.receiver import DISCARD_S, InstanceReceiver
from meshpacs.node.incoming.views import InstanceNotStored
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
    storage = (
        FileStorage(node, source, study, report)
        if part_type == DICOM or not is_multipart
        else MetadataStorage(node, source, study, report, str(request.url))
    )
    try:
        if boundary and is_multipart:
            await _read_parts(request, multipart.MultipartReader(boundary), storage.handle, report)
        else:
            await storage.handle(multipart.PartBegins(DICOM))
            await _read_body(request, lambda data: [multipart.PartData(data)], storage.handle)
            await storage.handle(multipart.PartEnds())
        await storage.finish()
    finally:
        with trio.move_on_after(DISCARD_S, shield=True):
            await storage.discard()
    log.info(
        "dicomweb_store", caller=caller.name, stored=len(report.stored), failed=len(report.failed)
    )
    return report.response(request)


async def _read_parts(
    request: Request, reader: multipart.MultipartReader, handle: Handle, report: StoreReport
) -> None:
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
    """Stores the DICOM files of one request while they arrive."""

    def __init__(self, node: Served, source: str, study_uid: str, report: StoreReport) -> None:
        """With `study_uid`, instances of other studies are refused."""
        self._node = node
        self._source = source
        self._study_uid = study_uid
        self._report = report
        self._receiver: InstanceReceiver | None = None
        """The current part's receiver; None between parts, and once the part was refused."""
        self._head = b""

    async def handle(self, event: multipart.Event) -> None:
        """Take the next piece of the request.

        Raises:
            LocalFault: there are too many parts.
        """
        try:
            match event:
                case multipart.PartBegins(media_type):
                    self._begin(media_type)
                case multipart.PartData(data):
                    if len(self._head) < HEAD_BYTES:
                        self._head += data[:HEAD_BYTES]
                    if self._receiver is not None:
                        await self._receiver.write(memoryview(data))
                case multipart.PartEnds():
                    if self._receiver is not None:
                        self._report.stored.append(await self._receiver.commit())
                        self._receiver = None
        except InstanceNotStored as fault:
            await self.discard()
            self._report.fail(STORE_STATUSES[fault.why], refusal_comment(fault), *self._uids())

    def _begin(self, media_type: str) -> None:
        if len(self._report.stored) + len(self._report.failed) >= MAX_STORED_PARTS:
            raise LocalFault(
                f"The request has more than {MAX_STORED_PARTS} parts. The first ones are stored.",
                "Send the others in further requests.",
            )
        self._head = b""
        if media_type in ("", DICOM, "application/octet-stream"):
            self._receiver = self._node.receive_from_client(self._source, self._study_uid)
        else:
            self._report.fail(STORE_CANNOT_UNDERSTAND, f"A part is {media_type}, not {DICOM}.")

    def _uids(self) -> tuple[str, str]:
        """SOP Class UID and SOP Instance UID of the current file, if it has them."""
        try:
            meta = read_file_meta(self._head, whole=True)
        except Refused:  # it is not a DICOM file
            meta = None
        return (meta.media_class, meta.media_uid) if meta else ("", "")

    async def finish(self) -> None:
        """Do nothing: each file is stored when it ends."""

    async def discard(self) -> None:
        """Remove the data written so far for an incomplete file."""
        receiver = self._receiver
        self._receiver = None
        if receiver is not None:
            async with receiver:
                pass  # leaving the context discards it
