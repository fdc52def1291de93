"""Decides which studies are of one person, so that two people are never shown as one.

It adds the decisions of staff to the comparison of `query/same_person.py`. A study is certainly of
a person if the comparison makes that probable, or staff have confirmed it. Other studies with this
Patient ID and issuer, and those with this birth date and nearly this name, are possibly of this
person. A patient with this birth date and only one of the two names is merely similar, and so is
one with this full name whose birth date is missing or nearly equal. A given name that seems
mistyped is a twin's if the sexes differ.

Within one study, instances whose patients differ only in the issuer are of one person.

Patients of opposite sexes are never similar. A study with a wholly different given name is alone in
doubt: until staff confirm it, a link from the practice software with only the Patient ID fails.
"""

from collections.abc import Iterable
from itertools import combinations

from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
    Record,
    stripped_text,
    tag_of,
)
from meshpacs.dataset.dates import parse_da
from meshpacs.dataset.person_names import are_same_name, fold_name, readable_names
from meshpacs.node.patients.views import Comparison, Difference, Relation, StudyPatient
from meshpacs.query.matching import matches, universal
from meshpacs.query.merge import Match
from meshpacs.query.name_likeness import Nearness, compare_parts, is_full_name
from meshpacs.query.query import Query, Rules
from meshpacs.query.same_person import (
    Ids,
    Patient,
    Reason,
    alike_names,
    compare,
    compare_records,
    may_have_wrong_birth_date,
)

BIRTH_DATE = tag_of("PatientBirthDate")
SEX = tag_of("PatientSex")

PERSON_TAGS = frozenset({PATIENT_ID, ISSUER_OF_PATIENT_ID, PATIENT_NAME, BIRTH_DATE, SEX})

Known = StudyPatient | PatientId
"""A patient as a link names them. A link of release 0.2.0 has only the Patient ID."""


def patient_id_in(record: Record) -> PatientId:
    """The Patient ID in a study's record."""
    return PatientId(stripped_text(record, PATIENT_ID), stripped_text(record, ISSUER_OF_PATIENT_ID))


def patient_in(record: Record) -> StudyPatient:
    """The patient in a study's record.

    An invalid birth date, such as 00000000, counts as absent.
    """
    patient_id = patient_id_in(record)
    born = stripped_text(record, BIRTH_DATE)
    return StudyPatient(
        patient_id.number,
        patient_id.issuer,
        stripped_text(record, PATIENT_NAME),
        born.replace(".", "") if parse_da(born) else "",
        "" if patient_id.number else stripped_text(record, STUDY_INSTANCE_UID),
    )


def record_of(patient: Patient) -> Record:
    """A record with a patient's ID, issuer, name and birth date."""
    return {
        PATIENT_NAME: (patient.patient_name,),
        PATIENT_ID: (patient.number,),
        ISSUER_OF_PATIENT_ID: (patient.issuer,),
        BIRTH_DATE: (patient.birth_date,),
    }


def study_uid_of(match: Match) -> str:
    return stripped_text(match.record, STUDY_INSTANCE_UID)


def describe_person(patient: StudyPatient) -> str:
    """A patient's name and birth date."""
    name = next(iter(readable_names(patient.patient_name)), "an unknown patient")
    born = patient.birth_date
    return (
        phrase(
            "{name}, born {year}-{month}-{day}",
            name=name,
            year=born[:4],
            month=born[4:6],
            day=born[6:],
        )
        if len(born) == 8
        else name
    )


def are_identical(one: StudyPatient, other: StudyPatient) -> bool:
    """Whether two patients have the same data, so that no decision of staff can tell them apart."""
    return replace(one, patient_name=fold_name(one.patient_name)) == replace(
        other, patient_name=fold_name(other.patient_name)
    )


def is_named_by(patient: Known, named: Known) -> bool:
    """Whether a decision of staff about `named` is about a patient.

    Restrictions follow links, so it is enough that the name or the birth date confirms the ID,
    even a date that is a placeholder.
    """
    if isinstance(patient, PatientId) or isinstance(named, PatientId):
        return (patient.number, patient.issuer) == (named.number, named.issuer)
    is_renamed = replace(patient, patient_name=named.patient_name) == named
    if is_renamed and named.issuer and named.birth_date:
        return True
    return patient == named or compare(patient, named).is_id_confirmed


def is_unidentified(patient: Patient) -> bool:
    """Whether a patient has only a placeholder, so that even equal data may be somebody else's."""
    return compare(patient, patient, Ids.LINKED) is Reason.UNIDENTIFIED


def may_be_twins(one: Known, other: Known) -> bool:
    """Whether two patients have one Patient ID and birth date, but different given names."""
    if isinstance(one, PatientId) or isinstance(other, PatientId):
        return False
    return compare(one, other) is Reason.GIVEN_NAME


def are_twins(one: Record, other: Record) -> bool:
    """Whether the patients of two records have nearly one given name, but differ in sex."""
    return (
        sexes_differ(one, other)
        and compare_records(one, other, Ids.LINKED) is Reason.MISTYPED_GIVEN_NAME
    )


def is_meant(patient: StudyPatient, meant: StudyPatient, instead_of: StudyPatient) -> bool:
    """Of two patients that staff have judged, whether this one is `meant` and not the other."""
    return are_identical(patient, meant) or (
        is_named_by(patient, meant) and not is_named_by(patient, instead_of)
    )


class Person(Frozen):
    """The patient of a study, to find this person's other studies."""

    study: Match
    """The study; its record has at least `PERSON_TAGS` and the Study Instance UID."""
    linked: tuple[Known, ...] = ()
    """The patients that staff have confirmed to be this person, directly or indirectly."""
    rejected: tuple[tuple[StudyPatient, StudyPatient], ...] = ()
    """Rejected matches: each pairs this person with a patient who, staff say, is someone else."""
    others: tuple[StudyPatient, ...] | None = None
    """The person's further names, once `Patients.with_all_names` has looked for them."""
    doubtful: frozenset[Known] = frozenset()
    """Those of `linked` that may be a twin, or unidentified. Their priors are only possible."""
    judged: tuple[StudyPatient, ...] = ()
    """The patients at both ends of the links, as staff have seen them."""

    @property
    def patient(self) -> StudyPatient:
        return patient_in(self.study.record)

    @property
    def described(self) -> tuple[StudyPatient, ...]:
        """The study's patient, and the further names: by default those of the linked patients."""
        linked = (end for end in self.linked if isinstance(end, StudyPatient))
        return self.patient, *(linked if self.others is None else self.others)

    @property
    def numbers(self) -> tuple[PatientId, ...]:
        """The study's Patient ID, and those that are linked with it."""
        linked = (PatientId(end.number, end.issuer) for end in self.linked if end.number)
        return tuple(dict.fromkeys((patient_id_in(self.study.record), *linked)))

    @property
    def without_id(self) -> tuple[StudyPatient, ...]:
        """The linked patients without a Patient ID, each of whom stands for one study."""
        return tuple(end for end in self.linked if isinstance(end, StudyPatient) and not end.number)

    def has(self, match: Match) -> bool:
        """Whether a study, series or instance is certainly of this person."""
        return self.relation(match) is Relation.SAME

    def relation(self, match: Match) -> Relation:
        """Whether a study, series or instance with `PERSON_TAGS` is of this person."""
        own = self.patient
        other = patient_in(match.record)
        # Each clinic that receives a study gives it its own issuer.
        is_alike = other == own or (
            bool(own.patient_name) and replace(other, issuer=own.issuer) == own
        )
        if is_alike and study_uid_of(match) == study_uid_of(self.study):
            return Relation.SAME
        if self.rejects(other):
            return Relation.REJECTED
        if not self.has_twin_in(match) and (
            compare(own, other).is_probable
            or self.is_linked_with(other)
            or self._is_of_same_clinic(match)
        ):
            return Relation.SAME
        ids = {*self.numbers, *(patient.patient_id for patient in self.described)}
        has_own_id = other.number and other.issuer and other.patient_id in ids
        is_namesake = any(
            compare(patient, other).is_same_or(Reason.NAMESAKE) for patient in self.described
        )
        alike = max(alike_names(patient, other) for patient in self.described)
        if has_own_id or is_namesake or alike == 2:
            return Relation.POSSIBLE
        if sexes_differ(self.study.record, match.record):
            return Relation.OTHER
        if alike or any(may_have_wrong_birth_date(patient, other) for patient in self.described):
            return Relation.SIMILAR
        return Relation.OTHER

    def has_twin_in(self, match: Match) -> bool:
        """Whether a match is a twin's by `are_twins`, and staff have not linked both names."""
        if not are_twins(self.study.record, match.record):
            return False
        return not all(
            any(are_same_name(patient.patient_name, end.patient_name) for end in self.judged)
            for patient in (self.patient, patient_in(match.record))
        )

    def comparison(self, match: Match) -> Comparison:
        """How the patient of a study differs from this person."""
        return comparison_of(self.study.record, match.record)

    def rejects(self, other: StudyPatient) -> bool:
        """Whether staff say that a patient is not this person."""
        return any(is_meant(other, theirs, ours) for ours, theirs in self.rejected)

    def is_linked_with(self, other: StudyPatient) -> bool:
        """Whether staff have confirmed that a patient is this person."""
        return any(
            is_named_by(other, end) and not may_be_twins(other, end)
            for end in self.linked
            if end not in self.doubtful
        )

    def _is_of_same_clinic(self, match: Match) -> bool:
        """Whether a match is from the same clinic and has the same Patient ID and name.

        This identifies a patient who has neither an issuer nor a birth date.
        """
        own = self.patient
        other = patient_in(match.record)
        study = self.study
        if not (own.number and own.patient_name and are_identical(own, other)):
            return False
        if match.origin or study.origin:
            return match.origin == study.origin
        return len(match.holders) == 1 and match.holders == study.holders

    def narrowed(self, query: Query) -> Query | None:
        """The query with this person's Patient IDs; None if it asks for another patient.

        Its matches can still belong to other people: check each with `has`.
        """
        keys = dict(query.keys)
        wanted = keys.get(PATIENT_ID, ())
        by_patient_id = Query(Level.PATIENT, ((PATIENT_ID, wanted),))
        patient_ids = tuple(dict.fromkeys(patient_id.number for patient_id in self.numbers))
        if not universal(wanted) and not any(
            matches(by_patient_id, {PATIENT_ID: (patient_id,)}, Rules())
            for patient_id in patient_ids
        ):
            return None
        if patient_ids[0]:
            keys[PATIENT_ID] = patient_ids
        else:
            uids = keys.get(STUDY_INSTANCE_UID, ())
            if not universal(uids) and study_uid_of(self.study) not in uids:
                return None
            keys[STUDY_INSTANCE_UID] = (study_uid_of(self.study),)
        returns = query.returns and tuple(sorted(set(query.returns) | PERSON_TAGS))
        return replace(query, keys=tuple(sorted(keys.items())), returns=returns)


def are_one_person(people: Iterable[Person]) -> bool:
    """Whether the patients of studies with one Patient ID and issuer are certainly one person."""
    different = {person.patient: person for person in people}.values()

    def is_same(one: Person, other: Person) -> bool:
        relation = one.relation(other.study)
        return relation is Relation.SAME or (
            relation is not Relation.REJECTED
            and compare(one.patient, other.patient, Ids.ONE_ISSUER).is_probable
        )

    # A third spelling without a sex may fit both twins.
    if any(one.has_twin_in(other.study) for one, other in combinations(different, 2)):
        return False
    return not different or any(
        all(is_same(one, other) for other in different) for one in different
    )


def comparison_of(record: Record, other_record: Record) -> Comparison:
    """How the patients of two records differ."""
    own = patient_in(record)
    other = patient_in(other_record)
    parts = compare_parts(own.patient_name, other.patient_name)
    has_other_name = not are_same_name(own.patient_name, other.patient_name)
    differs = {
        Difference.FAMILY_NAME: has_other_name and parts.family is not Nearness.EQUAL,
        Difference.GIVEN_NAME: has_other_name and parts.given is not Nearness.EQUAL,
        Difference.NAME_ORDER: parts.are_swapped,
        Difference.BIRTH_DATE: own.birth_date != other.birth_date,
        Difference.SEX: sexes_differ(record, other_record),
    }
    is_of_family = parts.family is not Nearness.DIFFERENT and not differs[Difference.BIRTH_DATE]
    is_identified = is_full_name(own.patient_name) and compare(own, other, Ids.LINKED).is_same
    has_other_given_name = parts.given is not Nearness.EQUAL and not is_identified
    return Comparison(
        differences=tuple(difference for difference in Difference if differs[difference]),
        may_be_twin=is_of_family and (has_other_given_name or differs[Difference.SEX]),
    )


def sexes_differ(one: Record, other: Record) -> bool:
    return {stripped_text(record, SEX).upper() for record in (one, other)} == {"F", "M"}
