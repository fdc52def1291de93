"""The patient to whom this clinic has issued a Patient ID, as its studies describe them.

Nothing is kept here, so the answers follow each correction and erasure.
"""

from collections.abc import Iterable

from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import PATIENT_ID, stripped_text
from meshpacs.node.patients.patients import IN_WORKLIST, Patients
from meshpacs.node.patients.person import SEX, are_one_person, patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.query.merge import Match
from meshpacs.query.same_person import Demographics, Ids, compare


class KnownValues(Frozen, kw_only=True):
    """Some of a patient's DICOM values; the others are empty."""

    patient_name: str = ""
    birth_date: str = ""
    sex: str = ""


async def known_patient(patients: Patients, patient_id: str) -> KnownValues:
    """The values with which to fill in a form; none if several people have the ID.

    The name is the newest. A birth date or sex is given only if the studies agree about it.
    """
    studies = await patients.studies_with_own_id(patient_id)
    described = {patient_in(study.record): study for study in studies}
    if not studies or not are_one_person(list(map(patients.person, described.values()))):
        return KnownValues()
    return KnownValues(
        patient_name=patient_in(studies[0].record).patient_name,
        birth_date=_undisputed({patient.birth_date for patient in described}),
        sex=_undisputed({stripped_text(study.record, SEX) for study in studies}),
    )


async def differing_values(patients: Patients, typed: StudyPatient) -> KnownValues:
    """The newest name and birth date of a Patient ID, each only if no study has the typed one."""
    studies = await patients.studies_with_own_id(typed.number)
    known = [patient_in(study.record) for study in studies]
    names = [patient.patient_name for patient in known if patient.patient_name]
    dates = [patient.birth_date for patient in known if patient.birth_date]
    is_other_name = names and not any(_agree(name, typed.patient_name) for name in names)
    is_other_date = dates and typed.birth_date and typed.birth_date not in dates
    return KnownValues(
        patient_name=names[0] if is_other_name else "",
        birth_date=dates[0] if is_other_date else "",
    )


def worklist_warning(patient: StudyPatient, scheduled: Iterable[Match]) -> str:
    """The warning if one of the scheduled patients is somebody else with a patient's ID."""
    with_id = (m.record for m in scheduled if stripped_text(m.record, PATIENT_ID) == patient.number)
    is_shared = any(compare(patient, patient_in(one), Ids.LINKED).is_other for one in with_id)
    return IN_WORKLIST if patient.number and is_shared else ""


def _agree(name: str, other: str) -> bool:
    return compare(Demographics(name, ""), Demographics(other, ""), Ids.LINKED).is_consistent


def _undisputed(values: set[str]) -> str:
    stated = values - {""}
    return stated.pop() if len(stated) == 1 else ""
