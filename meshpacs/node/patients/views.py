"""Patients, and the links between their Patient IDs."""

from enum import StrEnum

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, replace


class StudyPatient(Frozen):
    """A patient as a study describes them."""

    number: str
    issuer: str
    patient_name: str
    """The name as in DICOM files: `^` separates components."""
    birth_date: str
    """YYYYMMDD, or empty."""
    study_uid: str = ""
    """The study's UID, set only if there is no Patient ID: nothing else identifies the patient."""

    @property
    def patient_id(self) -> PatientId:
        return PatientId(self.number, self.issuer)


class Relation(StrEnum):
    """Whether two studies are of one person."""

    SAME = "same"
    POSSIBLE = "possible"
    """Staff must confirm or reject the match."""
    SIMILAR = "similar"
    """The birth date and one name fit, as after a marriage, or the name and nearly the birth date.

    Staff may decide, but need not.
    """
    REJECTED = "rejected"
    OTHER = "other"


class Difference(StrEnum):
    """What differs between two patients, beside their Patient IDs."""

    FAMILY_NAME = "family_name"
    GIVEN_NAME = "given_name"
    NAME_ORDER = "name_order"
    BIRTH_DATE = "birth_date"
    SEX = "sex"


class Comparison(Frozen):
    """What staff should know before they confirm that two patients are one person."""

    differences: tuple[Difference, ...] = ()
    may_be_twin: bool = False


class Unsought(StrEnum):
    """Why a node has not sought a patient's priors at other clinics."""

    NO_CONSENT = "no_consent"
    RESTRICTED = "restricted"
    """The patient is restricted to this clinic. A user can ask all the same."""
    QUESTION = "question"
    """The study came with a question, which does not name its patient. A user can ask."""
    PLACEHOLDER = "placeholder"
    """The patient's name or birth date does not tell them from other people."""


class NotAsked(Frozen):
    """The clinics that are not asked for a study's priors, and why."""

    why: Unsought
    clinics: tuple[NodeId, ...] = ()
    """The clinics that get no query; none if only the patient's name is left out."""


class PatientLink(Frozen):
    """A decision of staff about two patients: a link, or the rejection of a match."""

    first: PatientId
    second: PatientId
    by: str
    """The user who made the decision."""
    at_us: Micros
    patients: tuple[StudyPatient, StudyPatient] | None = None
    """The two people, since two can share one Patient ID. Links of 0.2.0 lack them."""
    is_merge: bool = False
    """Whether the practice software has merged the first patient into the second."""
    is_temporary: bool = False
    """Whether that first patient was unidentified. The next one may get the same ID and name, so
    the link leads only from the second patient to the first."""
    study_uids: tuple[str, ...] = ()
    """Studies of the two patients. The note of a correction can only be read with such a UID."""
    judged: tuple[StudyPatient, StudyPatient] | None = None
    """The patients as staff have judged them, if the decision has followed one to a new ID."""

    @property
    def as_made(self) -> "PatientLink":
        """The decision before it followed its patients."""
        return self.about(*self.judged) if self.judged else self

    def about(self, one: StudyPatient, other: StudyPatient) -> "PatientLink":
        """The same decision, with its patients under other IDs."""
        judged = self.judged or self.patients
        return replace(
            self,
            first=one.patient_id,
            second=other.patient_id,
            patients=(one, other),
            judged=None if judged == (one, other) else judged,
        )

    def leads_from(self, end: StudyPatient | PatientId) -> bool:
        """Whether the patient at one end of the link is taken for the one at the other."""
        return not (self.is_temporary and PatientId(end.number, end.issuer) == self.first)

    @property
    def credential(self) -> str:
        """Identifies a link in the signed note about its removal."""
        return f"link {self.at_us}"


class PatientView(Frozen):
    """A Patient ID and its patient."""

    number: str
    issuer: str
    patient_name: str
    """The name as in DICOM files: `^` separates components."""
    birth_date: str
    """YYYYMMDD, or empty."""
    studies: int

    @property
    def patient(self) -> StudyPatient:
        return StudyPatient(self.number, self.issuer, self.patient_name, self.birth_date)

    @property
    def patient_id(self) -> PatientId:
        return PatientId(self.number, self.issuer)


class LinkView(Frozen):
    """Two Patient IDs that were linked, or would be."""

    patients: tuple[PatientView, PatientView]
    linked: bool


class MatchView(Frozen):
    """The patients of two studies, and whether they are one person."""

    patients: tuple[StudyPatient, StudyPatient]
    relation: Relation
    comparison: Comparison
    was_linked: bool = False
    """After a decision: whether staff had confirmed the match before."""
    workstations: tuple[str, ...] = ()
    """After a rejection: the AEs that have got the prior under the local ID, because it matched."""


class PriorView(Frozen, kw_only=True):
    """A study in a patient's timeline."""

    study_uid: str
    relation: Relation
    matching: bool = False
    """Whether a possible prior is used for reading without a confirmation."""
    comparison: Comparison
    patient: StudyPatient
    date: str
    time: str
    description: str
    modalities: tuple[str, ...]
    holders: tuple[str, ...]
