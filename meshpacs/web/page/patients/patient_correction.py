"""The view "Correct": changes a patient's wrong name, Patient ID, birth date or sex."""

from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.dataset.attributes import PATIENT_NAME, first_text
from meshpacs.dataset.person_names import readable_names
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.corrections.views import PatientCorrectionView
from meshpacs.node.patients.person import BIRTH_DATE
from meshpacs.web.page.view_base import Views, get, post, read_form, redirect
from meshpacs.web.users import UserRole

FIELDS = ("name", "number", "birth_date", "sex")


class PatientCorrectionViews(Views):
    """Corrects one study, or all studies of the patient, as `meshpacs correct` does."""

    @get("/patients/{study}/correct", UserRole.ADMINISTRATOR)
    async def show(self, request: Request) -> Response:
        """Show the form that asks for the correct values."""
        return await self._page(request, {}, None)

    @post("/patients/{study}/correct", UserRole.ADMINISTRATOR)
    async def correct(self, request: Request) -> Response:
        """Preview the correction, or apply it once the user has confirmed the preview."""
        form = await read_form(request)
        typed = {name: form[name].strip() for name in FIELDS if form.get(name, "").strip()}
        values = typed_values(*(typed.get(name) for name in FIELDS))
        study, patient = request.path_params["study"], ""
        if "all" in form:
            person = await self._node.patients.person_of(study)
            study, patient = "", str(person.numbers[0])
        confirmed = "confirmed" in form
        view = await self._node.patient_corrections.correct(
            study, patient, values, confirmed=confirmed
        )
        if confirmed:
            return redirect(request, f"/patients/{quote(request.path_params['study'])}")
        return await self._page(request, typed | ({"all": "on"} if "all" in form else {}), view)

    async def _page(
        self, request: Request, typed: dict[str, str], view: PatientCorrectionView | None
    ) -> Response:
        study = request.path_params["study"]
        person = await self._node.patients.person_of(study)
        record = person.study.record
        return self._writer.page(
            request,
            "patient_correction.html",
            patient=f"/patients/{quote(study)}",
            names=readable_names(first_text(record, PATIENT_NAME)),
            birth_date=first_text(record, BIRTH_DATE),
            number=person.numbers[0].number,
            typed=typed,
            view=view,
        )
