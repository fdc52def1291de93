"""Routes of the admin API for duplicate instances and corrections."""

from typing import Literal

from meshpacs.common.patient_id import parse_patient_id
from meshpacs.common.structs import replace
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.core.routes import Routes
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.corrections.linked_patients import LinkedPatients
from meshpacs.node.corrections.locked_studies import LockedStudies
from meshpacs.node.corrections.patient_corrections import (
    PatientCorrections,
    StudyPart,
    typed_values,
)
from meshpacs.node.corrections.series_moves import SeriesMoves
from meshpacs.node.patients.match_decisions import MatchDecisions
from meshpacs.node.patients.patients import Patients

ROUTES = Routes()


@ROUTES.add("GET /v1/conflicts")
async def _conflicts(corrections: Corrections) -> object:
    return {"conflicts": await corrections.conflicts(), "studies": await corrections.studies()}


@ROUTES.add("POST /v1/conflicts/use")
async def _use_versions(
    corrections: Corrections, *, study_uid: str, use: Literal["newer", "first"]
) -> object:
    images = await corrections.use(study_uid, newer=use == "newer")
    return {"study_uid": study_uid, "images": images}


@ROUTES.add("POST /v1/conflicts/remove")
async def _remove_versions(corrections: Corrections, *, study_uid: str) -> object:
    return {"study_uid": study_uid, "removed": await corrections.remove(study_uid)}


@ROUTES.add("POST /v1/correct")
async def _correct(
    patient_corrections: PatientCorrections,
    locked_studies: LockedStudies,
    *,
    study_uid: str = "",
    patient: str = "",
    series: tuple[str, ...] = (),
    instances: tuple[str, ...] = (),
    name: str | None = None,
    number: str | None = None,
    birth_date: str | None = None,
    sex: str | None = None,
    accession: str | None = None,
    undo: bool = False,
    confirmed: bool = False,
) -> object:
    """`patient` is the present Patient ID, `number` the right one. `undo` ignores new values.

    `accession` chooses one of the new patient's `orders`, which a preview lists.
    """
    values = None if undo else typed_values(name, number, birth_date, sex, accession)
    part = StudyPart(series, instances)
    is_whole_undo = undo and not (patient or part)
    if is_whole_undo and (view := await locked_studies.withdraw(study_uid, confirmed=confirmed)):
        return view
    await locked_studies.check_unlocked(study_uid)
    return await patient_corrections.correct(study_uid, patient, values, part, confirmed=confirmed)


@ROUTES.add("POST /v1/correct/move")
async def _move(
    moves: SeriesMoves,
    *,
    study_uid: str,
    to_study: str,
    series: tuple[str, ...] = (),
    instances: tuple[str, ...] = (),
    undo: bool = False,
    confirmed: bool = False,
) -> object:
    work = moves.undo if undo else moves.move
    return await work(study_uid, StudyPart(series, instances), to_study, confirmed=confirmed)


@ROUTES.add("POST /v1/patients/match")
async def _match(
    patients: Patients,
    match_decisions: MatchDecisions,
    audit: AuditLog,
    *,
    study_uids: tuple[str, str],
    by: str = "",
    decision: Literal["confirm", "reject", "undo"] | None = None,
) -> object:
    """Without `decision`, a dry run."""
    if decision is None:
        return await patients.match(*study_uids)
    same = {"confirm": True, "reject": False}.get(decision)
    view = await match_decisions.decide(*study_uids, by, same=same)
    if decision == "reject":
        return replace(view, workstations=await audit.recipients_of_match(*view.patients))
    return view


@ROUTES.add("POST /v1/patients/unlink")
async def _unlink_patient(linked_patients: LinkedPatients, *, number: str, by: str) -> object:
    return await linked_patients.unlink(parse_patient_id(number), by)
