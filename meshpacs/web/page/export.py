"""The view "Export": a patient's studies as a zip file. Also writes an export's `index.html`."""

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from urllib.parse import parse_qsl

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp

from meshpacs.dataset.attributes import PATIENT_NAME, STUDY_INSTANCE_UID, first_text
from meshpacs.dataset.dicom_json import readable
from meshpacs.dataset.person_names import readable_names
from meshpacs.node.export.deidentified import DeidentifiedMedium
from meshpacs.node.export.medium import Medium, WriteIndex
from meshpacs.node.export.packing import Write, zip_stream
from meshpacs.node.export.views import ExportedStudy
from meshpacs.node.service import NodeService
from meshpacs.query.query import Status
from meshpacs.web.admin_authentication import read_body
from meshpacs.web.admin_json import FileStream
from meshpacs.web.page.stacks import text
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import TEMPLATES, PageWriter, View, read_form, redirect, texts_of
from meshpacs.web.users import UserRole


class ExportViews:
    """Lets staff export studies, as `meshpacs export` does."""

    def __init__(self, writer: PageWriter) -> None:
        self._writer = writer
        self._node = writer.node

    def views(self) -> tuple[View, ...]:
        path, role = "/export/{study}", UserRole.STAFF
        return (
            View(path, self.show, role=role),
            View(path, self.export, "POST", role),
            View("/export/review/{name}", self.review, role=role),
            View("/export/review/{name}", self.export_reviewed, "POST", role),
        )

    async def show(self, request: Request) -> Response:
        return await self._page(request, none_chosen=False)

    async def _page(self, request: Request, *, none_chosen: bool) -> Response:
        """The studies of a study's patient, to choose from."""
        study = request.path_params["study"]
        person = await self._node.patients.person_of(study)
        found, names = await self._node.patients.studies(person), self._node.names()
        records = {
            first_text(match.record, STUDY_INSTANCE_UID): readable(match.record)
            for match in (person.study, *found.matches)
        }
        asked = () if found.report is None else found.report.asked
        return self._writer.page(
            request,
            "export.html",
            status=400 if none_chosen else 200,
            study=study,
            names=readable_names(first_text(person.study.record, PATIENT_NAME)),
            birth_date=text(person.study.record, "PatientBirthDate"),
            studies=sorted(records.items(), key=lambda each: each[1].get("StudyDate", ""))[::-1],
            unheard=[names[each.node] for each in asked if each.status is not Status.ANSWERED],
            none_chosen=none_chosen,
        )

    async def export(self, request: Request) -> ASGIApp:
        """Send the chosen studies."""
        fields = parse_qsl((await read_body(request.receive)).decode("ascii", "replace"))
        chosen = [value for name, value in fields if name == "study"]
        if not chosen:
            return await self._page(request, none_chosen=True)
        if "deidentify" in dict(fields):
            return redirect(request, f"/export/review/{await self._node.exports.review(chosen)}")
        medium = await self._node.exports.for_patient(chosen)
        return zip_download(self._node, medium, texts_of(request), datetime.now(UTC))

    async def review(self, request: Request) -> Response:
        name = request.path_params["name"]
        view = await self._node.exports.continued_review(name)
        return self._writer.page(request, "export_review.html", name=name, view=view)

    async def export_reviewed(self, request: Request) -> ASGIApp:
        name = request.path_params["name"]
        if "discard" in await read_form(request):
            await self._node.exports.discard_review(name)
            return redirect(request, "/studies")
        medium = await self._node.exports.deidentified(name)
        return zip_download(self._node, medium, texts_of(request), datetime.now(UTC))


def zip_download(
    node: NodeService, medium: Medium | DeidentifiedMedium, texts: Texts, made: datetime
) -> ASGIApp:
    """An export as a zip file. Its name has no patient, and says if instances are missing."""
    made, is_deidentified = made.astimezone(), isinstance(medium, DeidentifiedMedium)

    async def work(send: Write) -> None:
        async with zip_stream(send, made) as new_file:
            await medium.write(new_file, index_writer(node, texts, is_deidentified=is_deidentified))

    name = texts("export.file_incomplete" if medium.missing else "export.file")
    if is_deidentified:
        name += "-" + texts("export.file_deidentified")
    return FileStream(work, "application/zip", f"{name}-{made:%Y-%m-%d-%H%M}.zip")


def index_writer(node: NodeService, texts: Texts, *, is_deidentified: bool = False) -> WriteIndex:
    """A function that writes the `index.html` of an export in one language."""
    return partial(
        _write_index, node.names().get(node.node, ""), texts, is_deidentified=is_deidentified
    )


def _write_index(
    clinic: str, texts: Texts, studies: Sequence[ExportedStudy], *, is_deidentified: bool
) -> str:
    newest_first = sorted(studies, key=lambda study: (study.date, study.time), reverse=True)
    index = TEMPLATES.get_template("export_index.html")
    return index.render(
        t=texts,
        clinic=clinic,
        studies=newest_first,
        names=readable_names,
        is_deidentified=is_deidentified,
    )
