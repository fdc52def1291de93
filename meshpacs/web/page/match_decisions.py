"""The decisions "Same patient" and "Different patient", for all views that offer them."""

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import Person
from meshpacs.node.patients.views import Relation, StudyPatient
from meshpacs.query.mixed_studies import Decision
from meshpacs.web.page.forms import Form, invalid_form
from meshpacs.web.page.study_rows import shown_patient
from meshpacs.web.page.view_base import PageWriter, done


async def decision_in(form: Form, patients: Patients, person: Person) -> tuple[str, bool]:
    """The other study in the form of a match, and whether staff confirm that it is `person`'s.

    Raises:
        LocalFault: somebody has corrected one of the two patients meanwhile, or has decided. Views
            offer only matches that are undecided.
    """
    if form.get("same") not in ("yes", "no"):
        raise invalid_form()
    other_uid = form.get("other", "")
    other = await patients.person_of(other_uid)
    relation = person.relation(other.study)
    is_confirmed = (
        relation is Relation.SAME
        and other.patient != person.patient
        and patients.links.decision(person.patient, other.patient) is Decision.LINKED
    )
    is_decided = is_confirmed or relation is Relation.REJECTED
    patients_now = shown_patient(person.study), shown_patient(other.study)
    form.check("decided" if is_decided else patients_now)
    return other_uid, form["same"] == "yes"


async def after_rejection(
    writer: PageWriter, request: Request, patients: tuple[StudyPatient, StudyPatient], back: str
) -> Response:
    """Lead `back`, but first name any workstations that have got the rejected prior."""
    if workstations := await writer.node.audit.recipients_of_match(*patients):
        return writer.page(request, "match_rejected.html", workstations=workstations, back=back)
    return done(request, back, "timeline.kept_apart")
