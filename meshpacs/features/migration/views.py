"""The state of a migration, as commands and the page show it."""

from enum import StrEnum

from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen, field
from meshpacs.common.tally import Tally


class Phase(StrEnum):
    """The phase of a migration."""

    NONE = "none"
    LISTING = "listing"
    COPYING = "copying"
    VERIFYING = "verifying"
    OUTSIDE_HOURS = "outside_hours"
    FOLLOWING = "following"
    FINISHED = "finished"
    STOPPED = "stopped"


class Completeness(StrEnum):
    """Whether the list has all studies of the source."""

    UNKNOWN = "unknown"
    """The listing has not ended."""
    PROVEN = "proven"
    """The queries by date and by patient have found exactly the studies of the first answer."""
    UNPROVEN = "unproven"
    """The source cuts off, narrows or ignores queries, or has more than 20,000 studies. Some
    studies may be out of reach."""
    CUT_OFF = "cut_off"
    """An answer was cut off, and could not be divided."""


class Finding(StrEnum):
    """The result of comparing a study or an instance."""

    EQUAL = "equal"
    MISSING = "missing_here"
    DAMAGED = "damaged_here"
    ONLY_HERE = "only_here"
    """The source does not list this instance of one of its studies."""
    ERASED = "erased_here"
    """Erased or rejected here."""
    DELETED = "deleted_here"
    """Removed by `meshpacs delete`. `meshpacs dicom get` brings the study back."""
    UNCERTAIN = "not_compared"
    """The source refuses to list the study, or cuts the list off without counting."""
    MOVED = "moved_here"
    """Moved to another study by `meshpacs correct`."""
    OTHER_PATIENT = "other_patient"
    CORRECTED = "corrected_here"
    """The patient differs, because a user has corrected the study here, or undone a correction."""
    UNCLEAR_PATIENT = "patient_unclear"
    """Listed values of the patient are empty, truncated or undecodable."""


NO_DIFFERENCE = (
    Finding.EQUAL, Finding.ERASED, Finding.MOVED, Finding.CORRECTED, Finding.UNCLEAR_PATIENT
)  # fmt: skip
"""The findings that do not count as a difference between the archives."""


class Remark(StrEnum):
    """A remark about a study, in addition to its state."""

    CORRECTED = "patient_corrected"
    NOT_CORRECTED = "patient_not_corrected"
    """The correction would join two people, lift a restriction or change a shared study's Patient
    ID, or the node has too many corrections."""
    KEPT = "patient_kept"
    """A user's correction stays."""
    UNCLEAR = "patient_reported"
    """The listed value is empty, truncated or undecodable, so the files' value stays."""
    PARTLY_LEFT_OUT = "instances_left_out"


class FailedStudy(Frozen):
    """A study with the reason for its failure, its remark, or its wait for a decision."""

    study_uid: str
    date: str
    reason: str


class VerificationView(Frozen):
    """The last comparison of both archives."""

    began_us: Micros
    ended_us: Micros
    """When it ended; 0 while it runs."""
    studies: int
    """Studies compared so far."""
    findings: dict[str, int]
    """The count for each kind of finding.

    It counts instances, except for `not_compared` and findings about patients, which count studies.
    """
    agrees: bool
    """Whether the comparison has ended, and the studies differ only by decisions made here."""


class MigrationView(Frozen, kw_only=True):
    """A migration. Counts are of studies, unless their name says otherwise."""

    phase: Phase
    unreleased: int
    source: str = ""
    user: str = ""
    method: str = "auto"
    hours: tuple[str, ...] = ()
    speed: tuple[str, ...] = ()
    parallel: int = 0
    follow: bool = False
    release_new: bool = False
    listed: int = 0
    completeness: Completeness = Completeness.UNKNOWN
    copied: int = 0
    waiting: int = 0
    failed: int = 0
    left_out: int = 0
    """Studies that are erased, deleted or moved here, or that the source no longer has."""
    copied_instances: int = 0
    copied_bytes: int = 0
    expected_instances: int | None = None
    """Instances of the whole source; None if it does not count them."""
    expected_bytes: int | None = None
    """Bytes of the whole source, estimated from the copied studies."""
    remaining_us: Micros | None = None
    """None if unknown."""
    fits: bool = True
    """Whether the disk is expected to have space for the rest."""
    obstacle: str = ""
    """Why the migration waits: the source does not answer, or the disk is full."""
    failures: tuple[FailedStudy, ...] = ()
    """The newest 20 failures; the report has all."""
    verification: VerificationView | None = None
    remarks: dict[str, int] = field(default_factory=dict)
    """The number of studies with each remark, if there are any."""
    remarked: dict[str, tuple[FailedStudy, ...]] = field(default_factory=dict)
    """The first studies with a remark; the report has all."""
    undecided: int = 0
    """Unreleased studies that a release of all leaves out, until a user has checked the patient."""
    undecided_studies: tuple[FailedStudy, ...] = ()
    """The first of the `undecided` studies; the report has all."""
    tally: Tally | None = None
    """The closing count; None while studies are listed, copied or compared."""

    @property
    def all_agree(self) -> bool:
        """Whether the last verification covered all of the source, and found no difference."""
        verified = self.verification
        is_proven = self.completeness is Completeness.PROVEN
        if not (verified and verified.agrees and is_proven):
            return False
        return verified.studies > 0 and verified.studies == self.listed

    @property
    def is_verifying(self) -> bool:
        return self.verification is not None and not self.verification.ended_us

    @property
    def done(self) -> int:
        """The listed studies that the present phase has dealt with."""
        verified = self.verification
        return verified.studies if verified and self.is_verifying else self.listed - self.waiting
