"""The view "Attach": adds PDF documents and photos to a study, a patient or an examination."""

from urllib.parse import unquote

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.limits import MAX_ATTACHMENT_BYTES
from meshpacs.dataset.dicom_json import dicom_json
from meshpacs.dataset.person_names import readable_names
from meshpacs.dicom.scp.worklist_day import as_study, find_scheduled
from meshpacs.dicom.scp.worklist_entries import entry_of
from meshpacs.features.attachments.attachments import too_large
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import text_in
from meshpacs.web.page.advice import advice_text
from meshpacs.web.page.view_base import HEADERS, Effect, Views, get, post, texts_of
from meshpacs.web.uploads import uploaded_file
from meshpacs.web.users import UserRole


class AttachViews(Views):
    """Lets staff attach files, as `meshpacs attach` does."""

    @get("/attach/{study}", UserRole.STAFF)
    async def show(self, request: Request) -> Response:
        """Show the form, with the patient and the study that the attachment will belong to.

        With `to=scheduled`, `study` is the key of a scheduled examination.
        """
        name = request.path_params["study"]
        to = request.query_params.get("to")
        entry = None
        study: Json
        if to == "scheduled":
            step = await find_scheduled(self._node, name)
            study = dicom_json(as_study(step, self._node).record)
            entry = entry_of(step)
        else:
            study = await self._node.attachments.check(name)
        return self._writer.page(
            request,
            "attach.html",
            study=name,
            entry=entry,
            names=readable_names(text_in(study, "PatientName")),
            value=lambda keyword: text_in(study, keyword),
            to_patient=to == "patient",
            limit=MAX_ATTACHMENT_BYTES,
            too_large=advice_text(texts_of(request).language, str(too_large())),
        )

    @post("/attach/{study}", UserRole.STAFF, Effect.ADDS)
    async def attach(self, request: Request) -> Response:
        """Store the request's body as an attachment.

        The title comes in a header, because proxies do not log headers.
        """
        node = self._node
        name = request.path_params["study"]
        to = request.query_params.get("to")
        async with uploaded_file(node, request, MAX_ATTACHMENT_BYTES, too_large) as file:
            attached = await node.attachments.attach(
                as_study(await find_scheduled(node, name), node) if to == "scheduled" else name,
                file,
                unquote(request.headers.get("x-title", "")),
                as_new_study=to == "patient",
            )
        document = {"study": attached.study_uid, "series": attached.series_uid}
        return JSONResponse(document, headers=HEADERS)
