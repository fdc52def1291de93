"""The view "Correct": changes a patient's wrong name, Patient ID, birth date or sex."""

from collections.abc import Mapping
from hashlib import sha256
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    Level,
    first_text,
    stripped_text,
    tag_of,
)
from meshpacs.dataset.person_names import readable_names
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.corrections.patient_corrections import SEX, typed_values
from meshpacs.node.corrections.views import PatientCorrectionView
from meshpacs.node.patients.person import BIRTH_DATE, patient_id_in
from meshpacs.query.mixed_studies import patient_of
from meshpacs.query.order import ACCESSION
from meshpacs.query.parser import parse_query
from meshpacs.web.page.forms import Form, read_form
from meshpacs.web.page.todo.corrections import follow_correction, may_correct
from meshpacs.web.page.todo.doubtful_patients import studies_with_changed_patient
from meshpacs.web.page.view_base import (
    NeedsAdministrator,
    Views,
    caller_of,
    done,
    get,
    is_from_todo,
    post,
)
from meshpacs.web.users import UserRole

FIELDS = ("name", "number", "birth_date", "sex")

SERIES_LABEL = ("SeriesNumber", "Modality", "SeriesDescription", "PatientID")


class Choice(Frozen):
    """One of the patients that the images of a study name."""

    names: tuple[str, ...]
    number: str
    born: str
    values: Mapping[int, str]
    """The correction that gives all images to this patient."""


async def check_may_correct(node: WholeNode, request: Request, form: Form | None = None) -> None:
    """Raise `NeedsAdministrator` unless the user may correct the study in the address."""
    if not await may_correct(node, caller_of(request).role, request.path_params["study"]):
        if form is not None:  # staff have got it while the study was in doubt
            form.check("settled")
        raise NeedsAdministrator


async def series_labels(node: WholeNode, uid: str) -> dict[str, str]:
    """A label for each series of a study in this archive, by its UID."""
    keys = [f"StudyInstanceUID={uid}", "SeriesInstanceUID", *SERIES_LABEL]
    keys += "PatientName", "PatientBirthDate"
    found = await node.finder.find_quickly(parse_query(keys, Level.SERIES), local_only=True)
    labels = {}
    for match in found.matches:
        record = match.record
        texts = [stripped_text(record, tag_of(keyword)) for keyword in SERIES_LABEL]
        if match.patients:  # the name shows which series is the stray one
            texts += readable_names(first_text(record, tag_of("PatientName")))[:1]
        labels[first_text(record, tag_of("SeriesInstanceUID"))] = " · ".join(filter(None, texts))
    return labels


def _changes(preview: PatientCorrectionView) -> object:
    """What a user confirms. Further images of the same studies make no difference."""
    return {study.study_uid: study.differences for study in preview.studies}


class PatientCorrectionViews(Views):
    """Corrects one study, or all studies of the patient, as `meshpacs correct` does."""

    @get("/patients/{study}/correct", UserRole.STAFF)
    async def show(self, request: Request) -> Response:
        """Show the form that asks for the correct values."""
        await check_may_correct(self._node, request)
        return await self._page(request, {}, None)

    @post("/patients/{study}/correct", UserRole.STAFF)
    async def correct(self, request: Request) -> Response:
        """Preview the correction, or apply it once the user has confirmed the preview."""
        form = await read_form(request)
        await check_may_correct(self._node, request, form)
        study = request.path_params["study"]
        patient = ""
        if "choice" in form:
            typed = {"choice": form["choice"]}
            if (choice := (await self._choices(study)).get(form["choice"])) is None:
                raise LocalFault("The study has changed in the meantime.", "Search for it again.")
            values = choice.values
        else:
            typed = {name: form[name].strip() for name in FIELDS if form.get(name, "").strip()}
            values = typed_values(*(typed.get(name) for name in FIELDS))
        if "edit" in form:
            return await self._page(request, dict(form), None)
        if "all" in form:
            if not caller_of(request).role.includes(UserRole.ADMINISTRATOR):
                raise NeedsAdministrator
            person = await self._node.patients.person_of(study)
            study = ""
            patient = str(person.numbers[0])
        corrections = self._node.patient_corrections
        preview = await corrections.correct(study, patient, values, confirmed=False)
        if "confirmed" not in form:
            all_studies = {"all": "on"} if "all" in form else {}
            return await self._page(request, typed | all_studies, preview)
        form.check(_changes(preview))
        if accession := form.get("accession"):
            values = {**values, ACCESSION: accession}
        await corrections.correct(study, patient, values, confirmed=True)
        opened = request.path_params["study"]
        if is_from_todo(request):
            await follow_correction(self._node, opened)
            return done(request, "/todo", "correction.corrected")
        if "choice" in form:  # a holder's copy stays mixed for a few more seconds
            return self._writer.page(request, "patient_chosen.html", study=opened)
        return done(request, f"/patients/{quote(opened)}", "correction.corrected")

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
            series=await series_labels(self._node, study) if choices else {},
            typed=typed,
            view=view,
            changes=view and _changes(view),
        )

    async def _choices(self, study: str) -> dict[str, Choice]:
        """The patients of a study if staff must choose one of them; otherwise none."""
        patients = self._node.patients
        has_other_parts = bool(self._node.context.seen_states.of(study))
        people = await patients.people_in(study, everywhere=has_other_parts)
        named = {patient for person in people for patient in person.study.patients}
        issuers = {person.patient.issuer for person in people}
        has_two = patients.is_mixed(named) or len(people) > len(issuers)
        if not (has_two or (named and await self._has_changed_patient(study))):
            return {}
        records = {patient_of(person.study.record): person.study.record for person in people}
        choices = {}
        for patient in sorted(named):
            values = {
                PATIENT_ID: patient.number,
                PATIENT_NAME: patient.patient_name,
                BIRTH_DATE: patient.birth_date,
            }
            for tag in (SEX, ISSUER_OF_PATIENT_ID):
                differs = len({first_text(record, tag) for record in records.values()}) > 1
                if differs and patient in records:
                    values[tag] = first_text(records[patient], tag)
            key = sha256(ascii(patient).encode()).hexdigest()
            choices[key] = Choice(
                names=readable_names(patient.patient_name),
                number=patient.number,
                born=patient.birth_date,
                values=values,
            )
        return choices

    async def _has_changed_patient(self, study: str) -> bool:
        node = self._node
        changed = await node.context.executor.read(studies_with_changed_patient, node)
        return any(study in doubt.study_uids for doubt in changed)
