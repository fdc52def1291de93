"""The view "Export": a patient's studies as a zip file. Also writes an export's `index.html`."""

from collections.abc import Sequence
from datetime import UTC, datetime

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import PATIENT_NAME, STUDY_INSTANCE_UID, first_text
from meshpacs.dataset.dicom_json import readable
from meshpacs.dataset.person_names import readable_names
from meshpacs.features.export.deidentified import DeidentifiedMedium
from meshpacs.features.export.medium import Medium, WriteIndex
from meshpacs.features.export.packing import Write, zip_stream
from meshpacs.features.export.views import ExportedStudy
from meshpacs.features.whole_node import WholeNode
from meshpacs.query.query import Status
from meshpacs.web.admin_json import FileStream
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import STATIC, TEMPLATES, Effect, Views, done, get, post, texts_of
from meshpacs.web.page.viewer.report_html import inline_modules, report_html
from meshpacs.web.page.viewer.stacks import text
from meshpacs.web.users import UserRole


class ExportViews(Views):
    """Lets staff export studies, as `meshpacs export` does."""

    @get("/export/{study}", UserRole.STAFF)
    async def show(self, request: Request) -> Response:
        """The studies of a study's patient, to choose from. `to=patient` selects them all."""
        study = request.path_params["study"]
        person = await self._node.patients.person_of(study)
        found = await self._node.patients.studies(person, names_patient=True)
        names = self._node.names()
        records = {
            first_text(match.record, STUDY_INSTANCE_UID): readable(match.record)
            for match in (person.study, *found.matches)
        }
        asked = () if found.report is None else found.report.asked
        return self._writer.page(
            request,
            "export.html",
            study=study,
            to_patient=request.query_params.get("to") == "patient",
            names=readable_names(first_text(person.study.record, PATIENT_NAME)),
            birth_date=text(person.study.record, "PatientBirthDate"),
            studies=sorted(records.items(), key=lambda item: item[1].get("StudyDate", ""))[::-1],
            unheard=[
                names[member.node] for member in asked if member.status is not Status.ANSWERED
            ],
            withholding=sorted(map(self._node.context.name_of, found.withholding)),
            has_matching_priors=await self._node.exports.count_matching_priors(study) > 0,
        )

    @post("/export/{study}", UserRole.STAFF, Effect.ADDS)
    async def export(self, request: Request) -> ASGIApp:
        """Send the chosen studies."""
        form = await read_form(request)
        chosen = form.filled("study")
        if not chosen:
            raise LocalFault("Select at least one study.")
        if "deidentify" in form:
            name = await self._node.exports.review(chosen)
            return done(request, f"/export/review/{name}", "export.review_begun")
        medium = await self._node.exports.for_patient(chosen)
        return zip_download(self._node, medium, texts_of(request), datetime.now(UTC))

    @get("/export/review/{name}", UserRole.STAFF)
    async def review(self, request: Request) -> Response:
        name = request.path_params["name"]
        view = await self._node.exports.continued_review(name)
        return self._writer.page(request, "export_review.html", name=name, view=view)

    @post("/export/review/{name}", UserRole.STAFF)
    async def export_reviewed(self, request: Request) -> ASGIApp:
        name = request.path_params["name"]
        form = await read_form(request)
        form.check((await self._node.exports.continued_review(name)).state)
        if "discard" in form:
            await self._node.exports.discard_review(name)
            return done(request, "/studies", "review.discarded")
        medium = await self._node.exports.deidentified(name)
        return zip_download(self._node, medium, texts_of(request), datetime.now(UTC))


def zip_download(
    node: WholeNode, medium: Medium | DeidentifiedMedium, texts: Texts, made: datetime
) -> ASGIApp:
    """An export as a zip file. Its name has no patient, and says if instances are missing."""
    made = made.astimezone()
    is_deidentified = isinstance(medium, DeidentifiedMedium)

    async def work(send: Write) -> None:
        async with zip_stream(send, made) as new_file:
            await medium.write(new_file, index_writer(node, texts, is_deidentified=is_deidentified))

    name = texts("export.file_incomplete" if medium.missing else "export.file")
    if is_deidentified:
        name += "-" + texts("export.file_deidentified")
    return FileStream(work, "application/zip", f"{name}-{made:%Y-%m-%d-%H%M}.zip")


def index_writer(node: WholeNode, texts: Texts, *, is_deidentified: bool = False) -> WriteIndex:
    """A function that writes the `index.html` of an export in one language."""
    clinic = node.names().get(node.node, "")

    def write(studies: Sequence[ExportedStudy]) -> str:
        return TEMPLATES.get_template("export_index.html").render(
            t=texts,
            clinic=clinic,
            studies=sorted(studies, key=lambda study: (study.date, study.time), reverse=True),
            names=readable_names,
            report_html=report_html,
            report_style=(STATIC / "report.css").read_text("utf-8"),
            inline_modules=inline_modules,
            is_deidentified=is_deidentified,
        )

    return write
