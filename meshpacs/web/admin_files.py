"""Routes of the admin API that carry files: imports, exports and attachments."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import StreamingResponse
from starlette.types import Message

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.dicom.connection import SILENCE_S
from meshpacs.dicom.scp.worklist_day import as_study, find_scheduled
from meshpacs.features.export.packing import Write, add_file, tar_stream
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.routes import Body, Routes, SendEvents, absolute_path
from meshpacs.node.core.view_json import to_json
from meshpacs.node.incoming.receiver import DISCARD_S, TemporaryFile
from meshpacs.transcoding.patient_issuer import checked_issuer
from meshpacs.web.admin_json import FileStream
from meshpacs.web.page.studies.attach import read_attachment
from meshpacs.web.page.studies.export import index_writer
from meshpacs.web.page.texts import languages, texts_in

ROUTES = Routes()


@ROUTES.add("POST /v1/import", last_event="imported")
async def _import(
    node: WholeNode, send: SendEvents, *, paths: tuple[str, ...], issuer: str = ""
) -> object:
    """`issuer` is the other clinic that issued Patient IDs which lack an issuer."""
    return await _import_paths(node, send, [absolute_path(path) for path in paths], issuer)


async def _import_paths(
    node: WholeNode, send: SendEvents, paths: Sequence[Path], issuer: str, prefix: str = ""
) -> object:
    """Import files, and send an event for each. `prefix` is removed from the names in events."""
    issuer = issuer and checked_issuer(issuer, node.patients.own_issuer)
    async with node.import_paths(paths, issuer=issuer) as importing:
        async for outcomes in importing:
            events = (
                {"event": "file", **to_json(each), "name": each.name.removeprefix(prefix)}
                for each in outcomes
            )
            await send(*events)
        return importing.summary


@asynccontextmanager
async def _zip_file(node: WholeNode, request: Request) -> AsyncIterator[Path]:
    file = node.temporary_file()
    try:
        await _receive_file(request, file)
        yield file.path
    finally:
        with trio.move_on_after(DISCARD_S, shield=True):
            await file.close()


@ROUTES.add("POST /v1/import/files", last_event="imported", upload=_zip_file)
async def _import_files(
    node: WholeNode, send: SendEvents, upload: Path, *, issuer: str = ""
) -> object:
    """The body is a zip of files that the node cannot open itself. Events use the zip's names."""
    return await _import_paths(node, send, [upload], issuer, f"{upload}!")


@ROUTES.add("POST /v1/export")
async def _export(node: WholeNode, *, study_uid: str) -> object:
    """Returns the study's files in this archive, as a tar file."""
    pieces = await node.retrievals.tar_file(study_uid)
    return StreamingResponse(pieces, media_type="application/x-tar")


class MediumBody(Body):
    studies: tuple[str, ...] = ()
    patient: str = ""
    """A Patient ID whose studies are exported, instead of `studies`."""
    review: str = ""
    """The name of a review whose studies are exported de-identified.

    It replaces both `studies` and `patient`.
    """
    language: str = "en"
    """The language of `index.html`."""


@ROUTES.add("POST /v1/export/medium")
async def _export_medium(node: WholeNode, body: MediumBody) -> object:
    """Give `studies`, `patient` or `review`. Returns a tar file, which ends with `result.json`."""
    if body.language not in languages():
        raise LocalFault(
            f"The language {body.language!r} is not available.", f"Use {' or '.join(languages())}."
        )
    exports = node.exports
    medium = await (
        exports.deidentified(body.review)
        if body.review
        else exports.for_patient(body.studies, body.patient)
    )
    write_index = index_writer(node, texts_in(body.language), is_deidentified=bool(body.review))

    async def work(send: Write) -> None:
        async with tar_stream(send) as new_file:
            view = await medium.write(new_file, write_index)
            await add_file(new_file, "result.json", msgspec.json.encode(to_json(view)))

    return FileStream(work, "application/x-tar", "export.tar")


@ROUTES.add("POST /v1/export/review")
async def _review(node: WholeNode, body: MediumBody) -> object:
    """Fetches `studies` or all of `patient`'s; returns the `name` of their export's review."""
    return {"name": await node.exports.review(body.studies, body.patient)}


@ROUTES.add("POST /v1/collections/files")
async def _collection_files(node: WholeNode, *, name: str, study_uid: str) -> object:
    """Returns a study of the collection, as a tar file."""
    study = await node.datasets.open(name).open(study_uid)
    return StreamingResponse(study.tar_file(), media_type="application/x-tar")


@asynccontextmanager
async def _attachment(_node: WholeNode, request: Request) -> AsyncIterator[bytes]:
    yield await read_attachment(request)


@ROUTES.add("POST /v1/attach", last_event="attached", upload=_attachment)
async def _attach(
    node: WholeNode,
    upload: bytes,
    *,
    study: str = "",
    patient: str = "",
    scheduled: str = "",
    title: str = "",
) -> object:
    """The body is a PDF, JPEG or PNG file. `scheduled` is an accession number of the worklist."""
    if sum(map(bool, (study, patient, scheduled))) != 1:
        raise LocalFault("It is not clear where the file belongs.", "Name a study or a patient.")
    if scheduled:
        step = await find_scheduled(node, scheduled)
        return await node.attachments.attach(as_study(step, node), upload, title)
    target = study or await node.attachments.study_of(patient)
    return await node.attachments.attach(target, upload, title, as_new_study=not study)


async def _receive_file(request: Request, file: TemporaryFile) -> None:
    """Write a request's body to a file.

    Raises:
        MeshError: the disk is full or failing, or the body is incomplete or empty. All is read
            anyway, as clients send their whole request first.
    """
    fault: MeshError | None = None
    complete = False
    while not complete:
        message: Message = {"type": "http.disconnect"}
        with trio.move_on_after(SILENCE_S):
            message = await request.receive()
        if message["type"] == "http.disconnect":
            raise LocalFault("The request's body is incomplete.", "Send the request again.")
        complete = not message.get("more_body", False)
        if fault is None:
            try:
                await file.write(message.get("body", b""))
                if complete:
                    await file.flush()
            except MeshError as error:
                fault = error
    if fault is not None:
        raise fault
    if not file.size:
        raise LocalFault("The request has no body.", "Send a zip file.")
