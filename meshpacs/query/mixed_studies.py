"""Decides whether a study is *mixed*: whether its instances name two people.

A modality can store a series under the previous patient's Study Instance UID. Far more often, the
instances of one person differ: a name is fixed between two series, an emergency patient is
identified, or two clinics import one CD under their own Patient IDs. So counting IDs or names
would stop ordinary work, and trusting the UID would show two people as one. The cases are:

- Under one Patient ID, two patients are strangers unless they are probably one person
  (`same_person.py`). Placeholders and missing values, including a missing ID, do not count.
  Nor does a variant of the given name, so this rule is not for the patients of two studies.
- Two Patient IDs count as one if they are linked, or if a full name and the birth date agree.
- A decision of the asking clinic's staff overrules both.

Each pair of patients is compared. Comparing each instance with the first would depend on the order
of arrival, because a first image named "Baby" fits both twins. Accession numbers, issuers and
owners do not count, since each clinic may add its own.

`find_strangers` is the rule. The index, the merge of answers and all retrievals apply it to the
corrected instances that the asking clinic may read.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from enum import Enum, auto
from itertools import combinations
from typing import NamedTuple

from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, Record, stripped_text
from meshpacs.query.name_likeness import is_full_name
from meshpacs.query.naming import BIRTH_DATE
from meshpacs.query.query import PatientValues, Row
from meshpacs.query.same_person import (
    Demographics,
    Ids,
    Reason,
    compare,
    contradicts_within_study,
)

COMPARED_TAGS = frozenset({PATIENT_ID, PATIENT_NAME, BIRTH_DATE})

NAME_AND_BIRTH_DATE = PATIENT_NAME, BIRTH_DATE

MAX_PATIENTS = 16
"""The most patients that one holder names for a study. Each pair of them is compared."""


class Decision(Enum):
    """What the staff of a clinic have decided about two patients."""

    NONE = auto()
    LINKED = auto()
    REJECTED = auto()


Decisions = Callable[[Demographics, Demographics], Decision]


def no_decisions(_one: Demographics, _other: Demographics) -> Decision:
    """The `Decisions` of code that serves all clinics alike, such as the index."""
    return Decision.NONE


def find_strangers(
    patients: Iterable[Demographics], decisions: Decisions = no_decisions
) -> dict[Demographics, set[Demographics]]:
    """For each patient in a study's instances, the patients in it who are somebody else."""
    strangers = {patient: set[Demographics]() for patient in patients}
    pairs = {pair: decisions(*pair) for pair in combinations(strangers, 2)}
    joined_ids = [
        {one.number, other.number}
        for (one, other), decision in pairs.items()
        if decision is Decision.LINKED or (decision is Decision.NONE and _agree(one, other))
    ]
    for (one, other), decision in pairs.items():
        if decision is Decision.LINKED:
            continue
        ids = {one.number, other.number} - {""}
        has_two_ids = len(ids) == 2 and ids not in joined_ids
        if decision is Decision.REJECTED or has_two_ids or contradicts_within_study(one, other):
            strangers[one].add(other)
            strangers[other].add(one)
    return strangers


def _agree(one: Demographics, other: Demographics) -> bool:
    """Whether two patients have the same real full name and birth date."""
    has_full_names = is_full_name(one.patient_name) and is_full_name(other.patient_name)
    return has_full_names and compare(one, other, Ids.LINKED).is_identified


def is_mixed(patients: Iterable[Demographics], decisions: Decisions = no_decisions) -> bool:
    """Whether a study with these patients has two people."""
    return any(find_strangers(patients, decisions).values())


def are_one_patient(one: Demographics, other: Demographics) -> bool:
    """Whether two owners' versions of one study name one person, who may have married."""
    return compare(one, other, Ids.LINKED) is Reason.FAMILY_NAME or not is_mixed((one, other))


class SelectedPatient(NamedTuple):
    """The patient whom a retrieval names, in one study."""

    known_as: Collection[Demographics]
    decisions: Decisions = no_decisions

    def has(self, instance: Demographics, in_study: Iterable[Demographics]) -> bool:
        """Whether an instance is this patient's. `in_study` are the study's known patients.

        Both must have the same strangers, so a placeholder that fits two people goes to neither.
        """
        if instance in self.known_as:
            return True
        strangers = find_strangers((instance, *self.known_as, *in_study), self.decisions)
        return any(strangers[patient] == strangers[instance] for patient in self.known_as)


# ---------------------------------------------------------------- the patients of a study


def patient_of(record: Record) -> Demographics:
    """The patient in a record, with only the values that the rule compares."""
    return Demographics(
        number=stripped_text(record, PATIENT_ID),
        patient_name=stripped_text(record, PATIENT_NAME),
        birth_date=stripped_text(record, BIRTH_DATE),
    )


def other_descriptions(record: Record, patients: Iterable[Demographics]) -> Iterator[Record]:
    """A study's record with each other name and birth date that its `patients` give this person."""
    own = patient_of(record)
    for patient in patients:
        if patient != own and patient.number in ("", own.number) and not is_mixed((own, patient)):
            values = zip(
                NAME_AND_BIRTH_DATE, (patient.patient_name, patient.birth_date), strict=True
            )
            yield record | {tag: (value,) for tag, value in values if value}


def wanted_description(
    record: Record, patients: Iterable[Demographics], is_wanted: Callable[[Record], bool]
) -> Record | None:
    """A study's record if it is wanted, or else the first such of its `other_descriptions`."""
    if is_wanted(record):
        return record
    return next(filter(is_wanted, other_descriptions(record, sorted(patients))), None)


def to_values(patients: Iterable[Demographics]) -> tuple[PatientValues, ...]:
    """Patients in the form that messages have."""
    return tuple(
        sorted({(patient.number, patient.patient_name, patient.birth_date) for patient in patients})
    )


def from_values(values: Iterable[PatientValues]) -> set[Demographics]:
    """The patients in a message."""
    return {
        Demographics(number=number, patient_name=name, birth_date=born)
        for number, name, born in values
    }


def patients_in_rows(rows: Iterable[Row]) -> set[Demographics]:
    """The patients that one holder's rows of a study name."""
    found = set[Demographics]()
    for row in rows:
        found |= from_values(row.patients) if row.patients else {patient_of(row.record)}
    return set(sorted(found)[:MAX_PATIENTS])


class HeldPart(NamedTuple):
    """What one holder has of a study."""

    patients: set[Demographics]
    instances: set[object]
    """SOP Instance UIDs, or the states that stand for them, as far as they are known."""


def combine_patients(parts: Iterable[HeldPart]) -> set[Demographics]:
    """The patients of a study at all its holders, of which the most trusted comes first.

    A holder that shares an instance with an earlier one, but no patient, is left out: one of the
    two only lacks a correction.
    """
    counted: list[HeldPart] = []
    for part in parts:
        if not any(
            part.instances & other.instances and not part.patients & other.patients
            for other in counted
        ):
            counted.append(part)
    return {patient for part in counted for patient in part.patients}
