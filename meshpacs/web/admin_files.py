"""Requests of the admin API that carry files: exports and attachments."""

from collections.abc import Awaitable, Callable
from functools import partial

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, StreamingResponse
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.node.core.routes import Body, SendEvents
from meshpacs.node.core.view_json import to_json
from meshpacs.node.export.packing import Write, add_file, tar_stream
from meshpacs.node.research.datasets.routes import StudyBody
from meshpacs.node.service import NodeService
from meshpacs.web.admin_json import EventStream, FileStream, read_json
from meshpacs.web.page.attach import read_attachment
from meshpacs.web.page.export import index_writer
from meshpacs.web.page.texts import languages, texts_in


class MediumBody(Body):
    studies: tuple[str, ...] = ()
    patient: str = ""
    """Instead of studies: a Patient ID."""
    review: str = ""
    """Instead of both: the name of a review, whose studies are exported de-identified."""
    language: str = "en"
    """That of `index.html`."""


def file_endpoints(
    node: NodeService,
) -> tuple[tuple[str, str, Callable[[Request], Awaitable[ASGIApp]]], ...]:
    """Method, path and function of each request."""
    return (
        ("POST", "/v1/export/medium", partial(_export, node)),
        ("POST", "/v1/export/review", partial(_review, node)),
        ("POST", "/v1/collections/files", partial(_collection_files, node)),
        ("POST", "/v1/attach", partial(_attach, node)),
    )


async def _export(node: NodeService, request: Request) -> ASGIApp:
    """Send the files of an export as a tar file, and last `result.json`."""
    body = await read_json(request, MediumBody)
    if body.language not in languages():
        raise LocalFault(
            f"There are no texts in {body.language!r}.", f"Use {' or '.join(languages())}."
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


async def _review(node: NodeService, request: Request) -> ASGIApp:
    """Fetch studies, and begin or continue the review of their de-identified export."""
    body = await read_json(request, MediumBody)
    return JSONResponse({"name": await node.exports.review(body.studies, body.patient)})


async def _collection_files(node: NodeService, request: Request) -> ASGIApp:
    """Send a study of a collection as a tar file."""
    body = await read_json(request, StudyBody)
    study = await node.datasets.open(body.name).open(body.study_uid)
    return StreamingResponse(study.tar_file(), media_type="application/x-tar")


async def _attach(node: NodeService, request: Request) -> ASGIApp:
    content = await read_attachment(request)
    study, patient, title = (
        request.query_params.get(name, "") for name in ("study", "patient", "title")
    )
    if bool(study) == bool(patient):
        raise LocalFault("It is not clear where the file belongs.", "Name a study or a patient.")

    async def work(send_events: SendEvents) -> None:
        target = study or await node.attachments.study_of(patient)
        view = await node.attachments.attach(target, content, title, as_new_study=not study)
        await send_events({"event": "attached", **to_json(view)})

    return EventStream(work)
