"""The view "Correct": changes a patient's wrong name, Patient ID, birth date or sex."""

from collections.abc import Mapping
from hashlib import sha256
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID, PATIENT_NAME, first_text
from meshpacs.dataset.person_names import readable_names
from meshpacs.node.corrections.patient_corrections import SEX, typed_values
from meshpacs.node.corrections.views import PatientCorrectionView
from meshpacs.node.patients.person import BIRTH_DATE, patient_id_in
from meshpacs.query.mixed_studies import patient_of
from meshpacs.web.page.view_base import Views, get, post, read_form, redirect
from meshpacs.web.users import UserRole

FIELDS = ("name", "number", "birth_date", "sex")


class Choice(Frozen):
    """One of the patients that the images of a study name."""

    names: tuple[str, ...]
    number: str
    born: str
    values: Mapping[int, str]
    """The correction that gives all images to this patient."""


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
        study, patient = request.path_params["study"], ""
        if "choice" in form:
            typed = {"choice": form["choice"]}
            if (choice := (await self._choices(study)).get(form["choice"])) is None:
                raise LocalFault("The study has changed in the meantime.", "Search for it again.")
            values = choice.values
        else:
            typed = {name: form[name].strip() for name in FIELDS if form.get(name, "").strip()}
            values = typed_values(*(typed.get(name) for name in FIELDS))
        if "all" in form:
            person = await self._node.patients.person_of(study)
            study, patient = "", str(person.numbers[0])
        confirmed = "confirmed" in form
        view = await self._node.patient_corrections.correct(
            study, patient, values, confirmed=confirmed
        )
        if confirmed and "choice" in form:  # a holder's copy stays mixed for a few more seconds
            return self._writer.page(request, "patient_chosen.html", study=study)
        if confirmed:
            return redirect(request, f"/patients/{quote(request.path_params['study'])}")
        return await self._page(request, typed | ({"all": "on"} if "all" in form else {}), view)

    async def _page(
        self, request: Request, typed: dict[str, str], view: PatientCorrectionView | None
    ) -> Response:
        study = request.path_params["study"]
        choices = await self._choices(study)
        record = {} if choices else (await self._node.patients.person_of(study)).study.record
        return self._writer.page(
            request,
            "patient_correction.html",
            patient=f"/patients/{quote(study)}",
            names=readable_names(first_text(record, PATIENT_NAME)),
            birth_date=first_text(record, BIRTH_DATE),
            number=patient_id_in(record).number,
            study=study,
            choices=choices,
            typed=typed,
            view=view,
        )

    async def _choices(self, study: str) -> dict[str, Choice]:
        """The patients of a study that is mixed or has two of one clinic's IDs; otherwise none."""
        patients = self._node.patients
        has_other_parts = bool(self._node.context.seen_states.of(study))
        people = await patients.people_in(study, everywhere=has_other_parts)
        named = {each for person in people for each in person.study.patients}
        issuers = {each.patient.issuer for each in people}
        if not (patients.is_mixed(named) or len(people) > len(issuers)):
            return {}
        records = {patient_of(each.study.record): each.study.record for each in people}
        choices = {}
        for each in sorted(named):
            values = {
                PATIENT_ID: each.number,
                PATIENT_NAME: each.patient_name,
                BIRTH_DATE: each.birth_date,
            }
            for tag in (SEX, ISSUER_OF_PATIENT_ID):
                differs = len({first_text(record, tag) for record in records.values()}) > 1
                if differs and each in records:
                    values[tag] = first_text(records[each], tag)
            key = sha256(ascii(each).encode()).hexdigest()
            choices[key] = Choice(
                names=readable_names(each.patient_name),
                number=each.number,
                born=each.birth_date,
                values=values,
            )
        return choices
