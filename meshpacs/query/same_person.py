"""Decides whether two patients are one person: same, doubtful or other, with the reason.

This is the only comparison of patients. A caller chooses what doubt means for it: filing and
sending wait for staff, withholding applies, and erasing does not. The table in
docs/patient-matching.md has a pair for each reason, and the tests read it.
"""

import re
from enum import Enum, auto
from typing import NamedTuple, Protocol

from meshpacs.dataset.ages import UNKNOWN_DATE
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Record,
    stripped_text,
)
from meshpacs.query.name_likeness import (
    Likeness,
    are_variants,
    compare_parts,
    is_full_name,
    likeness,
)
from meshpacs.query.naming import BIRTH_DATE, birth_day


class Patient(Protocol):
    """A patient as a study, an order or a message describes them."""

    @property
    def number(self) -> str:
        """The Patient ID."""

    @property
    def issuer(self) -> str:
        """The Issuer of Patient ID; empty if unknown."""

    @property
    def patient_name(self) -> str:
        """A PN value."""

    @property
    def birth_date(self) -> str:
        """A DA value. An invalid one counts as missing."""

    @property
    def study_uid(self) -> str:
        """The Study Instance UID, which stands in for a missing Patient ID."""


class Demographics(NamedTuple):
    """A `Patient` for callers that have only the values."""

    patient_name: str
    birth_date: str
    number: str = ""
    issuer: str = ""
    study_uid: str = ""


class Ids(Enum):
    """What the caller knows about the two Patient IDs."""

    AS_WRITTEN = auto()
    """Nothing: they may be from different clinics."""
    ONE_ISSUER = auto()
    """One issuer has assigned both, whichever issuers the patients name."""
    LINKED = auto()
    """They count as one ID, for example because they were linked or announced."""


class Verdict(Enum):
    SAME = "same"
    DOUBTFUL = "doubtful"
    OTHER = "other"


class Reason(Enum):
    """The result of a comparison: a verdict, and why."""

    # Under one Patient ID.
    EQUAL = Verdict.SAME, "name and birth date agree"
    SPELLING = Verdict.SAME, "another spelling"
    INCOMPLETE = Verdict.SAME, "one value agrees, the other is missing"
    UNIDENTIFIED = Verdict.DOUBTFUL, "the same placeholder"
    FAMILY_NAME = Verdict.DOUBTFUL, "another family name"
    PARTIAL_NAME = Verdict.DOUBTFUL, "the names neither agree nor differ"
    BIRTH_DATE = Verdict.DOUBTFUL, "another birth date"
    MISTYPED_GIVEN_NAME = Verdict.DOUBTFUL, "a mistyped given name"
    GIVEN_NAME = Verdict.DOUBTFUL, "another given name"
    PLACEHOLDER = Verdict.DOUBTFUL, "a placeholder"
    UNCONFIRMED = Verdict.DOUBTFUL, "only the ID can be compared"
    CONTRADICTED = Verdict.DOUBTFUL, "one value differs, the other is uncertain"
    STRANGER = Verdict.OTHER, "only the ID agrees"

    # Under Patient IDs that differ, or may be of different issuers.
    NAMESAKE = Verdict.DOUBTFUL, "only the ID or its issuer differs"
    UNKNOWN_ISSUER = Verdict.DOUBTFUL, "the ID may be another issuer's"
    TEMPORARY_ID = Verdict.DOUBTFUL, "another ID, and a placeholder"
    OTHER_ID = Verdict.DOUBTFUL, "another ID, and a value is missing"
    UNRELATED = Verdict.OTHER, "another ID, and another name or birth date"

    def __init__(self, verdict: Verdict, text: str) -> None:
        self.verdict = verdict
        self.text = text

    @property
    def is_same(self) -> bool:
        return self.verdict is Verdict.SAME

    @property
    def is_other(self) -> bool:
        return self.verdict is Verdict.OTHER

    def is_same_or(self, *accepted: "Reason") -> bool:
        """Whether the verdict is same, or doubtful for a reason that the caller accepts."""
        return self.is_same or (self.verdict is Verdict.DOUBTFUL and self in accepted)

    @property
    def is_identified(self) -> bool:
        """Same by both name and birth date. This is needed to read another practice's images."""
        return self in (Reason.EQUAL, Reason.SPELLING)

    @property
    def is_consistent(self) -> bool:
        """Same, or one unidentified patient under one ID. This is enough to file and send."""
        return self.is_same_or(Reason.UNIDENTIFIED)

    @property
    def is_probable(self) -> bool:
        """Consistent but for a marriage or a typing error. This is enough for priors."""
        return self.is_probable_and_no_twin or self.is_same_or(Reason.MISTYPED_GIVEN_NAME)

    @property
    def is_probable_and_no_twin(self) -> bool:
        """Probable without a mistyped given name, which may be a twin's.

        Erasures and merges need this.
        """
        return self.is_consistent or self.is_same_or(
            Reason.FAMILY_NAME, Reason.PARTIAL_NAME, Reason.BIRTH_DATE
        )

    @property
    def is_id_confirmed(self) -> bool:
        """Whether the name or the birth date confirms a common ID. Twins who share one pass."""
        return self.is_probable or self.is_same_or(Reason.GIVEN_NAME)


class _Births(Enum):
    EQUAL = auto()
    DIFFERENT = auto()
    MISSING = auto()
    PLACEHOLDER = auto()
    SAME_PLACEHOLDER = auto()


_AGREEING = Likeness.EQUAL, Likeness.SPELLING
_DIFFERING = (
    Likeness.OTHER_FAMILY_NAME,
    Likeness.MISTYPED_GIVEN_NAME,
    Likeness.OTHER_GIVEN_NAME,
    Likeness.INCOMPARABLE,
    Likeness.UNRELATED,
)
_NAMELESS = (
    Likeness.ONE_MISSING,
    Likeness.BOTH_MISSING,
    Likeness.PLACEHOLDER,
    Likeness.SAME_PLACEHOLDER,
    Likeness.TWO_PLACEHOLDERS,
)

_WITH_ONE_BIRTH_DATE = {
    Likeness.EQUAL: Reason.EQUAL,
    Likeness.SPELLING: Reason.SPELLING,
    Likeness.ONE_MISSING: Reason.INCOMPLETE,
    Likeness.BOTH_MISSING: Reason.INCOMPLETE,
    Likeness.SAME_PLACEHOLDER: Reason.UNIDENTIFIED,
    Likeness.PLACEHOLDER: Reason.PARTIAL_NAME,
    Likeness.INCOMPARABLE: Reason.PARTIAL_NAME,
    Likeness.PARTIAL: Reason.PARTIAL_NAME,
    Likeness.OTHER_FAMILY_NAME: Reason.FAMILY_NAME,
    Likeness.MISTYPED_GIVEN_NAME: Reason.MISTYPED_GIVEN_NAME,
    Likeness.OTHER_GIVEN_NAME: Reason.GIVEN_NAME,
    Likeness.TWO_PLACEHOLDERS: Reason.GIVEN_NAME,
    Likeness.UNRELATED: Reason.GIVEN_NAME,
}


def compare(one: Patient, other: Patient, ids: Ids = Ids.AS_WRITTEN) -> Reason:
    """Whether two patients are one person. Their order does not matter."""
    names = likeness(one.patient_name, other.patient_name)
    births = _births(one.birth_date, other.birth_date)
    reason = _under_one_id(names, births)
    if ids is Ids.LINKED:
        return reason
    if one.number != other.number or (not one.number and one.study_uid != other.study_uid):
        return _under_two_ids(names, births)
    has_issuers = bool(one.issuer and other.issuer)
    if ids is Ids.ONE_ISSUER or (has_issuers and one.issuer == other.issuer):
        return reason
    has_one_date = births in (_Births.EQUAL, _Births.SAME_PLACEHOLDER)
    if not has_issuers and has_one_date and names in (*_AGREEING, Likeness.SAME_PLACEHOLDER):
        return reason
    if names in _AGREEING and reason is Reason.INCOMPLETE:
        return Reason.NAMESAKE
    if has_issuers:
        return _under_two_ids(names, births)
    return reason if reason.is_other else Reason.UNKNOWN_ISSUER


def compare_records(one: Record, other: Record, ids: Ids = Ids.AS_WRITTEN) -> Reason:
    """`compare` for the patients of two studies or instances."""
    return compare(_demographics(one), _demographics(other), ids)


def alike_names(one: Patient, other: Patient) -> int:
    """How many of family name and given name are equal or near; 0 without one real birth date.

    Such patients are only offered to staff: different people share a birth date and a name, too.
    """
    if _births(one.birth_date, other.birth_date) is not _Births.EQUAL:
        return 0
    return compare_parts(one.patient_name, other.patient_name).alike


def may_have_wrong_birth_date(one: Patient, other: Patient) -> bool:
    """Whether two patients have one full name, and a birth date is unknown or nearly equal.

    Such patients are only offered to staff, too.
    """
    names = one.patient_name, other.patient_name
    if likeness(*names) not in _AGREEING or not all(map(is_full_name, names)):
        return False
    births = _births(one.birth_date, other.birth_date)
    if births is _Births.DIFFERENT:
        return _are_near_dates(_digits(one.birth_date), _digits(other.birth_date))
    return births is not _Births.EQUAL


def _are_near_dates(one: str, other: str) -> bool:
    """Whether two dates differ by a day, in one digit, or by swapped digits or day and month."""
    places = [at for at in range(len(one)) if one[at] != other[at]]
    at = places[0]
    with_swapped_digits = one[:at] + one[at : at + 2][::-1] + one[at + 2 :]
    with_swapped_parts = one[:4] + one[6:] + one[4:6]
    return (
        len(places) == 1
        or other in (with_swapped_digits, with_swapped_parts)
        or abs((birth_day(one) or 0) - (birth_day(other) or 0)) == 1
    )


def contradicts(one: Patient, other: Patient) -> bool:
    """Whether two patients with one ID are not probably one person.

    Placeholders and missing values contradict nothing.
    """
    names = likeness(one.patient_name, other.patient_name)
    if names in _NAMELESS:
        return False
    has_two_dates = _births(one.birth_date, other.birth_date) is _Births.DIFFERENT
    return not _under_one_id(
        names, _Births.DIFFERENT if has_two_dates else _Births.EQUAL
    ).is_probable


def contradicts_within_study(one: Patient, other: Patient) -> bool:
    """Like `contradicts`, but a variant of the given name counts as a correction at the modality.

    Never use it for the patients of two studies, where Tim and Tom may be twins.
    """
    has_ids = bool(one.number and other.number)
    has_one_date = _births(one.birth_date, other.birth_date) is _Births.EQUAL
    if has_ids and has_one_date and are_variants(one.patient_name, other.patient_name):
        return False
    return contradicts(one, other)


def _demographics(record: Record) -> Demographics:
    return Demographics(
        patient_name=stripped_text(record, PATIENT_NAME),
        birth_date=stripped_text(record, BIRTH_DATE),
        number=stripped_text(record, PATIENT_ID),
        issuer=stripped_text(record, ISSUER_OF_PATIENT_ID),
        study_uid=stripped_text(record, STUDY_INSTANCE_UID),
    )


def _digits(birth_date: str) -> str:
    return re.sub("[-./]", "", birth_date)[:8]


def _births(one: str, other: str) -> _Births:
    days = [day for text in (one, other) if (day := birth_day(_digits(text)))]
    are_equal = len(days) == 2 and days[0] == days[1]
    if any(day <= UNKNOWN_DATE.toordinal() for day in days):
        return _Births.SAME_PLACEHOLDER if are_equal else _Births.PLACEHOLDER
    if len(days) < 2:
        return _Births.MISSING
    return _Births.EQUAL if are_equal else _Births.DIFFERENT


def _under_one_id(names: Likeness, births: _Births) -> Reason:
    if births is _Births.EQUAL:
        return _WITH_ONE_BIRTH_DATE[names]
    if names in (Likeness.PLACEHOLDER, Likeness.TWO_PLACEHOLDERS):
        return Reason.PLACEHOLDER
    if births is _Births.DIFFERENT:
        if names in (Likeness.EQUAL, Likeness.SAME_PLACEHOLDER):
            return Reason.BIRTH_DATE
        return Reason.STRANGER if names in _DIFFERING else Reason.CONTRADICTED
    return _without_birth_date(names, births)


def _without_birth_date(names: Likeness, births: _Births) -> Reason:
    if names in _AGREEING:
        return Reason.INCOMPLETE
    if names in (Likeness.SAME_PLACEHOLDER, Likeness.BOTH_MISSING):
        return Reason.UNIDENTIFIED
    if names not in _DIFFERING:
        return Reason.UNCONFIRMED
    # With a date such as 1900-01-01, the name may be an alias that no list of placeholders has.
    is_stranger = names is Likeness.UNRELATED and births is _Births.MISSING
    return Reason.STRANGER if is_stranger else Reason.CONTRADICTED


def _under_two_ids(names: Likeness, births: _Births) -> Reason:
    if names in (Likeness.PLACEHOLDER, Likeness.SAME_PLACEHOLDER, Likeness.TWO_PLACEHOLDERS):
        return Reason.TEMPORARY_ID
    if names in _DIFFERING or births is _Births.DIFFERENT:
        return Reason.UNRELATED
    return Reason.NAMESAKE if names in _AGREEING and births is _Births.EQUAL else Reason.OTHER_ID
