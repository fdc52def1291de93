"""The state of a restriction or consent. Field names are keys of the admin API's JSON."""

from meshpacs.common.ids import Micros
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen
from meshpacs.node.core.released_studies import Laboratories


class MovedStudy(Frozen):
    """A study that stays restricted, although its present Patient ID is not."""

    study_uid: str
    patient: str
    """The present Patient ID."""
    patient_names: tuple[str, ...] = ()


class RestrictionView(Frozen):
    """A restricted patient, and the state of the copies at other clinics."""

    number: str
    issuer: str
    """The Issuer of Patient ID; empty for any patient with this ID here."""
    by: str
    at_us: Micros
    restricted: bool
    """False after the restriction was lifted."""
    patient_names: tuple[str, ...]
    """The patient's names; several if people or spellings differ."""
    studies: int
    hidden: tuple[str, ...] = ()
    """Clinics that have hidden or deleted their copies."""
    waiting: tuple[str, ...] = ()
    """Clinics that have not heard of the restriction, or could not hide their copies yet."""
    unsupporting: tuple[str, ...] = ()
    """Clinics whose release does not support restrictions."""
    deleted: tuple[str, ...] = ()
    """The clinics in `hidden` that have deleted their copies."""
    unheard: tuple[str, ...] = ()
    """Clinics that have not said yet whether they have further studies of this clinic."""
    linked: tuple[str, ...] = ()
    """The other Patient IDs of this person."""
    absent: int = 0
    """Restricted studies that are not in this archive."""
    absent_studies: tuple[str, ...] = ()
    """The UIDs of the `absent` studies."""
    foreign_owners: tuple[str, ...] = ()
    """Other clinics that own studies with this Patient ID, which are not restricted.

    In the list of all restrictions, only studies in this archive count.
    """
    moved: tuple[MovedStudy, ...] = ()
    other_owners: tuple[str, ...] = ()
    """Clinics that have received one of the studies, too, and have not restricted it."""
    former_owners: tuple[str, ...] = ()
    """Like `other_owners`, for former members without a successor. Holders show their copies."""
    restricting_owners: tuple[str, ...] = ()
    """Clinics that have received and restricted one of the studies, too. Their users see it."""
    still_restricted: tuple[str, ...] = ()
    """After the end of a restriction: restricted Patient IDs that cover some of its studies."""
    laboratories: Laboratories = Laboratories()
    forwarded_to: tuple[str, ...] = ()
    """The destinations of forwarding rules that have got the studies."""

    @property
    def is_open(self) -> bool:
        """Whether a clinic may still show a study, or one stays restricted after the end."""
        showing = self.waiting or self.unsupporting or self.other_owners or self.former_owners
        return bool(showing or self.unheard or self.still_restricted)


class Consent(Frozen):
    """A patient's consent to care at other clinics."""

    patient: PatientId
    """The Patient ID. Without an issuer, it is the ID that this clinic has issued."""
    by: str
    at_us: Micros
    date: str
    """The day on which the patient has agreed, as YYYY-MM-DD."""


class ConsentView(Frozen):
    """Whether a patient has agreed to care at other clinics."""

    patient: PatientId
    consent: Consent | None
    required: bool
    """Whether `readers.consent` is "opt-in"."""
    restricted: bool
    """Whether an administrator has restricted the patient."""
    patient_names: tuple[str, ...]
    studies: int
    """The patient's studies at this clinic that do not lack consent."""
    not_covered: tuple[str, ...]
    """The same Patient ID with other issuers, in this clinic's studies without consent."""
