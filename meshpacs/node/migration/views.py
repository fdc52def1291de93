"""The state of a migration, as commands and the page show it."""

from enum import StrEnum

from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen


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
    UNPROVEN = "unproven"
    """Answers were cut off. Studies without a date are missing if their Patient ID is unusual."""
    CUT_OFF = "cut_off"
    """An answer was cut off, and could not be divided."""


class Finding(StrEnum):
    """The result of comparing a study or an instance."""

    EQUAL = "equal"
    MISSING = "missing_here"
    DAMAGED = "damaged_here"
    ONLY_HERE = "only_here"
    ERASED = "erased_here"
    DELETED = "deleted_here"
    UNCERTAIN = "not_compared"


class FailedStudy(Frozen):
    """A study that was not copied completely."""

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
    """Instances by `Finding`; for `not_compared`, studies."""
    agrees: bool
    """Whether it has ended, and the listed studies differ in nothing but erasures."""


class MigrationView(Frozen):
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
    """Studies that are erased or deleted here."""
    copied_instances: int = 0
    copied_bytes: int = 0
    expected_instances: int | None = None
    """Instances of the whole source; None if it does not count them."""
    expected_bytes: int | None = None
    """Bytes of the whole source, estimated from the copied studies."""
    remaining_us: Micros | None = None
    fits: bool = True
    """Whether the disk is expected to have space for the rest."""
    obstacle: str = ""
    """Why it waits: the source does not answer, or the disk is full."""
    failures: tuple[FailedStudy, ...] = ()
    """The newest failures; the report has all."""
    verification: VerificationView | None = None

    @property
    def is_verifying(self) -> bool:
        return self.verification is not None and not self.verification.ended_us

    @property
    def done(self) -> int:
        """The listed studies that the present phase has dealt with."""
        verified = self.verification
        return verified.studies if verified and self.is_verifying else self.listed - self.waiting
