"""Routes of the admin API for priors, and for the decisions of staff about matches."""

from meshpacs.common.ids import short
from meshpacs.common.patient_id import parse_patient_id
from meshpacs.node.core.routes import Routes
from meshpacs.node.core.view_json import Names
from meshpacs.node.patients.known_patient import differing_values, worklist_warning
from meshpacs.node.patients.match_decisions import MatchDecisions
from meshpacs.node.patients.patients import InUse, Patients
from meshpacs.node.patients.timeline import find_timeline
from meshpacs.node.patients.views import StudyPatient

ROUTES = Routes()


@ROUTES.add("POST /v1/patients/check")
async def _check(
    patients: Patients,
    *,
    patient_id: str,
    patient_name: str,
    birth_date: str = "",
    accession: str = "",
) -> object:
    """Returns a `warning` if the Patient ID or accession number is another patient's.

    Otherwise `differing` has the archive's name and birth date, where the given ones differ, and
    `in_worklist` warns if somebody else is scheduled under the ID.
    """
    patient = StudyPatient(patient_id, "", patient_name, birth_date)
    try:
        await patients.check_unused(patient, accession)
    except InUse as fault:
        return {"warning": str(fault)}
    return {
        "warning": "",
        "differing": await differing_values(patients, patient),
        "in_worklist": worklist_warning(patient, await patients.scheduled()),
    }


@ROUTES.add("POST /v1/patients/priors")
async def _priors(patients: Patients, names: Names, *, study_uid: str) -> object:
    timeline = await find_timeline(patients, study_uid, is_asked=True)
    known = names()
    members = dict.fromkeys(timeline.missing + timeline.withholding)
    missing = [known.get(member) or short(member) for member in members]
    unsought = timeline.unsought if timeline.withholding else None
    gaps = {*timeline.uncovered, *timeline.withholding}
    return {
        "studies": list(timeline.views(known)),
        "answered": sorted(known.get(member) or short(member) for member in timeline.answered),
        "missing": missing,
        "uncovered": [known.get(member) or short(member) for member in members if member in gaps],
        "unsought": unsought,
        "shortfalls": timeline.shortfalls,
    }


@ROUTES.add("GET /v1/patients/links")
async def _patient_links(patients: Patients) -> object:
    return {"links": patients.links.all(), "rejected": patients.links.rejected()}


@ROUTES.add("POST /v1/patients/link")
async def _link_patients(
    match_decisions: MatchDecisions, *, numbers: tuple[str, str], by: str, confirmed: bool = False
) -> object:
    """`numbers` are Patient IDs like `4711^^^CLINIC-NORTH`; without an issuer, this clinic's."""
    first, second = map(parse_patient_id, numbers)
    return await match_decisions.link(first, second, by, confirmed=confirmed)
