"""Decides which possible priors are *matching*: shown for reading without a confirmation.

A match is derived from the answers to one request, and is never stored. `Person.has` does not know
of it, so whatever discloses, restricts or erases studies still needs a decision of staff.

docs/patient-matching.md has the conditions. Accents and ideographs must be equal where both names
have them. Linked or merged IDs count as one patient. Matches are not transitive.
"""

from collections.abc import Iterable, Sequence
from itertools import product

from meshpacs.dataset.person_names import differ_in_writing
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import Person, are_one_person, patient_in, sexes_differ
from meshpacs.node.patients.views import Relation, StudyPatient
from meshpacs.query.merge import Match
from meshpacs.query.name_likeness import is_full_name
from meshpacs.query.same_person import Ids, Reason, compare


def can_match(patient: StudyPatient) -> bool:
    """Whether a patient's data suffice for a match. 1 January often stands for an unknown day."""
    return (
        bool(patient.number and patient.issuer)
        and is_full_name(patient.patient_name)
        and not patient.birth_date.endswith("0101")
        and _has_real_name_and_birth_date(patient)
    )


def _has_real_name_and_birth_date(patient: StudyPatient) -> bool:
    """Whether neither value is missing or a placeholder. Those are not even equal to themselves."""
    return compare(patient, patient, Ids.LINKED) is Reason.EQUAL


def are_namesakes(one: StudyPatient, other: StudyPatient) -> bool:
    """Whether two patients have equal names and birth dates, whatever their IDs."""
    return one.birth_date == other.birth_date and compare(one, other, Ids.LINKED) is Reason.EQUAL


def matching_priors(
    patients: Patients, person: Person, *, found: Iterable[Match], scheduled: Iterable[Match]
) -> list[Match]:
    """The studies of other issuers that match a patient of this clinic.

    `found` must include all known studies with the person's birth date, and `scheduled` the
    patients of this clinic's worklist.
    """
    own = person.patient
    other_clinics = set(patients.issuers().values()) - {patients.own_issuer}
    if not (patients.own_issuer and can_match(own)) or own.issuer in other_clinics:
        return []
    ours = [entry for entry in scheduled if are_namesakes(own, patient_in(entry.record))]
    by_issuer: dict[str, list[Match]] = {}
    for study in found:
        patient = patient_in(study.record)
        if not are_namesakes(own, patient):
            continue
        if patient.issuer in (own.issuer, patients.own_issuer):
            ours.append(study)
        else:
            by_issuer.setdefault(patient.issuer, []).append(study)
    # A modality may drop the issuer of the worklist entry, so an equal number is enough here.
    if not all(patient_in(m.record).number == own.number or person.has(m) for m in ours):
        return []
    return [
        study
        for theirs in by_issuer.values()
        if _can_be_one_person(patients, ours=[person.study, *ours], theirs=theirs)
        for study in theirs
        if _is_undecided(patients, person, study) and not patients.is_mixed(study.patients)
    ]


def _can_be_one_person(
    patients: Patients, *, ours: Sequence[Match], theirs: Sequence[Match]
) -> bool:
    """Whether another issuer has only one namesake of our patient, and no sign of a twin."""
    if any(_may_be_twins(one, other) for one, other in product(ours, theirs)):
        return False
    return are_one_person(map(patients.person, theirs))


def _may_be_twins(one: Match, other: Match) -> bool:
    """Whether the patients of two studies, who are namesakes, differ in sex or in writing."""
    return sexes_differ(one.record, other.record) or differ_in_writing(
        patient_in(one.record).patient_name, patient_in(other.record).patient_name
    )


def _is_undecided(patients: Patients, person: Person, study: Match) -> bool:
    """Whether staff have neither rejected a prior nor given it to a patient of this clinic."""
    other = patients.person(study)
    local_issuers = person.patient.issuer, patients.own_issuer
    return (
        can_match(other.patient)
        and person.relation(study) is Relation.POSSIBLE
        and not any(map(other.rejects, person.described))
        and not any(patient_id.issuer in local_issuers for patient_id in other.numbers)
    )
