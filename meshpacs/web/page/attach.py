"""The view "Attach": adds PDF documents and photos to a study or to its patient."""

from urllib.parse import unquote

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.limits import MAX_ATTACHMENT_BYTES
from meshpacs.dataset.person_names import readable_names
from meshpacs.json_xml.keywords import text_in
from meshpacs.node.attachments.attachments import too_large
from meshpacs.web.page.view_base import HEADERS, Views, get, post, read_upload
from meshpacs.web.users import UserRole


class AttachViews(Views):
    """Lets staff attach files, as `meshpacs attach` does."""

    @get("/attach/{study}", UserRole.STAFF)
    async def show(self, request: Request) -> Response:
        """The form, with the patient and study that an attachment gets."""
        study = await self._node.attachments.check(request.path_params["study"])
        return self._writer.page(
            request,
            "attach.html",
            study=request.path_params["study"],
            names=readable_names(text_in(study, "PatientName")),
            value=lambda keyword: text_in(study, keyword),
            to_patient=request.query_params.get("to") == "patient",
        )

    @post("/attach/{study}", UserRole.STAFF)
    async def attach(self, request: Request) -> Response:
        """Store the file that is the body. Its title is a header, which proxies do not log."""
        attached = await self._node.attachments.attach(
            request.path_params["study"],
            await read_attachment(request),
            unquote(request.headers.get("x-title", "")),
            as_new_study=request.query_params.get("to") == "patient",
        )
        document = {"study": attached.study_uid, "series": attached.series_uid}
        return JSONResponse(document, headers=HEADERS)


async def read_attachment(request: Request) -> bytes:
    """The body of a request. Raises LocalFault if it is incomplete or too large."""
    return await read_upload(request, MAX_ATTACHMENT_BYTES, too_large)
