"""The view of one patient: certain and possible studies, and the decisions of staff."""

from collections.abc import Mapping, Sequence
from urllib.parse import quote

import trio
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.person_names import readable_names
from meshpacs.dicom.ae_registry import relabelled_images_note
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.corrections.wording import unlink_findings
from meshpacs.node.patients.patients import MixedStudy
from meshpacs.node.patients.person import Known, Person, study_uid_of
from meshpacs.node.patients.timeline import find_timeline
from meshpacs.node.patients.views import PatientLink, PatientView, StudyPatient
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.study_rows import issuer_name, study_row
from meshpacs.web.page.todo.corrections import may_correct
from meshpacs.web.page.view_base import (
    Effect,
    PageWriter,
    Views,
    caller_of,
    done,
    get,
    post,
    redirect,
)
from meshpacs.web.page.viewer.timeline import timeline_values
from meshpacs.web.users import UserRole


class _Decided(Frozen):
    """A link or a rejected match, and the other patient that it names."""

    decision: PatientLink
    same: bool
    names: tuple[str, ...]
    number: str
    clinic: str


async def own_patient_id(node: WholeNode, person: Person) -> PatientId | None:
    """This clinic's own Patient ID for a person, under which it records its decisions.

    Another clinic's Patient ID is never used, as it may belong to somebody else here.
    """
    own = [
        number for number in person.numbers if number.issuer == (node.patients.own_issuer or None)
    ]
    if await node.context.executor.read(node.ownership.owns, study_uid_of(person.study)):
        own.insert(0, person.numbers[0])
    return next((patient_id for patient_id in own if patient_id.number), None)


class PatientViews(Views):
    """Shows a patient, and links Patient IDs. Addresses name a study, and have no patient data."""

    def __init__(self, writer: PageWriter) -> None:
        super().__init__(writer)
        self._patients = writer.node.patients

    @post("/patients/{study}/find", UserRole.STAFF, Effect.READS)
    async def find(self, request: Request) -> Response:
        """Show the patient of a Patient ID before it is linked."""
        form = await read_form(request)
        return await self.show(request, await self._patients.patients_with(_patient_id_in(form)))

    @post("/patients/{study}/link", UserRole.STAFF)
    async def link(self, request: Request) -> Response:
        """Link a Patient ID with that of the opened study, after the user has seen its patient."""
        form = await read_form(request)
        person = await self._patients.person_of(request.path_params["study"])
        other = _patient_id_in(form)
        form.check([known for known in self._decided(person) if known.number == other.number])
        by = caller_of(request).name
        await self._node.match_decisions.link(person.numbers[0], other, by, confirmed=True)
        return done(request, _path(request), "timeline.confirmed")

    @post("/patients/{study}/unlink", UserRole.STAFF)
    async def unlink(self, request: Request) -> Response:
        """Undo one `decision`, or remove all links of a Patient ID."""
        form = await read_form(request)
        by = caller_of(request).name
        links = len(self._patients.links.all())
        if "decision" in form:
            stored = *self._patients.links.all(), *self._patients.links.rejected()
            chosen = [link for link in stored if str(link.at_us) == form["decision"]]
            form.check(bool(chosen))
            view = await self._node.linked_patients.take_back(chosen, by)
        else:
            view = await self._node.linked_patients.unlink(_patient_id_in(form), by)
        findings = list(unlink_findings(view))
        if len(self._patients.links.all()) < links:
            note = relabelled_images_note(self._node.context.home.ae_registry_file)
            findings += await trio.to_thread.run_sync(list, note)
        if findings:
            return await self.show(request, findings=findings)
        return done(request, _path(request), "patient.undone")

    async def _lead_to_correction(self, request: Request, refusal: MixedStudy) -> Response:
        """Open the form that corrects a mixed study, or refuse a user who may not correct it."""
        study = request.path_params["study"]
        if not await may_correct(self._node, caller_of(request).role, study):
            raise refusal
        return redirect(request, f"{_path(request)}/correct")

    @get("/patients/{study}")
    async def show(
        self, request: Request, found: tuple[PatientView, ...] = (), findings: Sequence[str] = ()
    ) -> Response:
        """Show the patient, and the other patients who may be the same person."""
        node = self._node
        study = request.path_params["study"]
        asked = request.query_params
        names = node.names()
        try:
            timeline = await find_timeline(self._patients, study, is_asked="priors" in asked)
        except MixedStudy as refusal:
            return await self._lead_to_correction(request, refusal)
        person = timeline.person
        if only := asked.getlist("only"):  # the studies that the link of a RIS selects
            selected = (row for row in timeline.studies if study_uid_of(row[0]) in only)
            timeline = replace(timeline, studies=tuple(selected))
        return self._writer.page(
            request,
            "patient.html",
            shows_similar="similar" in asked,
            study=study,
            findings=findings,
            is_selection=bool(only),
            is_incomplete="absent" in asked,
            patient=study_row(node, person.study, names),
            has_issuer=bool(person.patient.number and person.patient.issuer),
            agreed=await node.consents.if_required(await own_patient_id(node, person)),
            decided=self._decided(person),
            found=[
                (
                    patient,
                    readable_names(patient.patient_name),
                    issuer_name(node, patient.patient_id, None, names),
                )
                for patient in found
                if patient.patient_id not in person.numbers
            ],
            issuers=[
                (issuer, names.get(member, ""))
                for member, issuer in self._patients.issuers().items()
            ],
            address=_path(request),
            **await timeline_values(self._writer, request, timeline),
        )

    def _decided(self, person: Person) -> list[_Decided]:
        node = self._node

        def shown(decision: PatientLink, other: Known, *, same: bool) -> _Decided:
            names = readable_names(other.patient_name) if isinstance(other, StudyPatient) else ()
            clinic = issuer_name(node, PatientId(other.number, other.issuer), None, node.names())
            return _Decided(decision, same, names, other.number, clinic)

        rejections = {
            decision: other
            for patient in (person.patient, *person.linked)
            for decision, _, other in self._patients.links.rejections_of(patient)
        }
        return [
            *(shown(*link, same=True) for link in self._patients.links.links_of(person.patient)),
            *(shown(*rejection, same=False) for rejection in rejections.items()),
        ]


def _patient_id_in(form: Mapping[str, str]) -> PatientId:
    return PatientId(form.get("number", "").strip(), form.get("issuer", "").strip())


def _path(request: Request) -> str:
    return f"/patients/{quote(request.path_params['study'])}"
