"""Deliveries: one member sends instances to an AE on behalf of another (docs/protocol.md 12)."""

from collections import Counter
from typing import Self

from meshpacs.common.addresses import is_ae_title
from meshpacs.common.limits import MAX_DELIVERY_UIDS, MAX_UID_CHARACTERS
from meshpacs.common.structs import Frozen, Mutable, OmittedIfNone, field
from meshpacs.query.query import PatientValues

SUCCESS = 0x0000
CANNOT_PERFORM_SUB_OPERATIONS = 0xA702
"""Statuses of C-MOVE (PS3.4 C.4.2.1.5)."""

PRIORITIES = 3
"""Number of priorities: medium, high, low (PS3.7 9.1.1.1.5)."""

MAX_MESSAGE_ID = 0xFFFF

MAX_REASONS = 16
"""Maximum different reasons for failures that are counted separately."""

MAX_PATIENT_NAMES = 64
"""Maximum names of the patient in one order. Each instance is compared with all of them."""


class DeliveryOrder(Frozen):
    """Names the instances to send, and their destination."""

    destination: str
    """AE title in the registry of the member that sends."""
    studies: tuple[str, ...] = ()
    """The studies to send. If there are none, the destination is only tested with C-ECHO."""
    series: tuple[str, ...] = ()
    """Only these series of the studies; empty for all."""
    instances: tuple[str, ...] = ()
    """Only these instances of the studies; empty for all."""
    originator: str = ""
    """Title of the AE that sent the C-MOVE."""
    originator_id: int = 0
    """Message ID of that C-MOVE."""
    priority: int = 0
    patients: OmittedIfNone[tuple[PatientValues, ...]] = None
    """Patient ID, name and birth date under which the selected patient is known.

    Anybody else's instances fail. With None, instances are sent whoever their patient is.
    """

    def fault(self) -> str:
        """Why the order is invalid, as a sentence; empty if it is valid."""
        uids = (*self.studies, *self.series, *self.instances)
        if not is_ae_title(self.destination):
            return "An order's destination is not an AE title."
        if self.originator and not is_ae_title(self.originator):
            return "An order's originator is not an AE title."
        if self.originator_id > MAX_MESSAGE_ID or self.priority >= PRIORITIES:
            return "An order has a message ID or a priority that DICOM does not have."
        if len(uids) > MAX_DELIVERY_UIDS:
            return f"An order names {len(uids)} UIDs; at most {MAX_DELIVERY_UIDS} can be passed on."
        if len(self.patients or ()) > MAX_PATIENT_NAMES:
            return "An order has too many names for its patient."
        if not all(map(is_uid, uids)):
            return "An order has an invalid UID."
        if uids and not self.studies:
            return "An order has series or instances but no study."
        return ""


class SubOperationCounts(Mutable):
    """Counts the C-STORE sub-operations of one retrieval, as its responses report them."""

    total: int
    """Number of sub-operations; 0 until the first are known."""
    completed: int = 0
    warning: int = 0
    failed: list[str] = field(default_factory=list)
    """SOP Instance UIDs of failed sub-operations."""
    lost: int = 0
    """Further failures, whose UIDs are unknown because the member that sent them is gone."""
    refusals: int = 0
    """The number of `failed` instances that would fail again, however long the sender waits."""
    reasons: Counter[str] = field(default_factory=Counter)
    """Number of failures by reason, so that the log needs only one line for a retrieval."""
    may_grow: bool = False
    """Whether `total` counts only the local instances, while other members are being asked."""
    doubt: str = ""
    """Why the receiver may lack instances that `total` does not count, as an Error Comment."""
    incomplete: str = ""
    """The Error Comment that says how many members have answered, if some are missing."""
    is_mixed: bool = False
    """Whether a study that was requested without its patient has instances of two people."""

    @property
    def failures(self) -> int:
        """Number of failed sub-operations."""
        return len(self.failed) + self.lost

    @property
    def remaining(self) -> int:
        """Number of sub-operations that were not tried yet."""
        return self.total - self.completed - self.warning - self.failures

    @property
    def is_done(self) -> bool:
        """Whether all sub-operations are known, and each was tried."""
        return bool(self.total) and not self.may_grow and not self.remaining

    def fail(self, sop_uid: str, reason: str) -> None:
        """Count an instance that could not be sent."""
        self.failed.append(sop_uid)
        self._count_reason(reason, 1)

    def fail_remaining(self, reason: str) -> None:
        """Count all remaining sub-operations as failed, as their result will never be known."""
        left = self.remaining
        if left:
            self.lost += left
            self._count_reason(reason, left)

    def _count_reason(self, reason: str, count: int) -> None:
        known = reason in self.reasons or len(self.reasons) < MAX_REASONS
        self.reasons[reason if known else "Other reasons."] += count


class DeliveryResult(Frozen):
    """Result of a delivery: a C-MOVE status (PS3.4 table C.4-2) and its Error Comment."""

    status: int
    """Success if all instances were tried. Whether they were sent is counted separately."""
    comment: str = ""
    are_refusals: OmittedIfNone[bool] = None
    """Set if some instances have failed, and the AE has refused each of them for good."""

    @classmethod
    def refused(cls, comment: str) -> Self:
        """The result if nothing was sent."""
        return cls(CANNOT_PERFORM_SUB_OPERATIONS, comment)

    @property
    def succeeded(self) -> bool:
        """Whether all instances were tried."""
        return self.status == SUCCESS


def is_uid(text: str) -> bool:
    """Whether the text is a UID (PS3.5 9.1). Some archives have UIDs with letters."""
    return (
        0 < len(text) <= MAX_UID_CHARACTERS
        and text.isascii()
        and text.isprintable()
        and "\\" not in text
    )
