"""Results of `audit`."""

from enum import StrEnum

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Frozen


class AccessView(Frozen):
    """One entry of the audit log."""

    at_us: Micros
    event: str
    """The event's name in DICOM's terms, such as `DICOM Instances Accessed`."""
    user: str
    """A user, an API client or an AE title; this node's name if it has acted by itself."""
    clinic: str
    """The other clinic, if the user is there."""
    address: str
    study_uid: str
    patient_id: str
    issuer: str
    """The Issuer of Patient ID; empty if unknown."""
    detail: str
    failed: bool
    record_of: str = ""
    """The clinic whose audit log has this entry."""


class AccessState(StrEnum):
    """Whether a clinic has sent its audit entries."""

    ANSWERED = "answered"
    NOT_SHARED = "not shared"
    """The clinic's configuration does not allow sharing its audit entries."""
    UNSUPPORTED = "unsupported"
    """The clinic's release does not support the request."""
    SILENT = "no answer"
    NOT_ASKED = "not asked"
    """Patients are hidden from the clinic, and no study of this patient is known."""


class AccessClinicView(Frozen):
    """The outcome of the request to another clinic."""

    node: NodeId
    name: str
    state: AccessState
    truncated: bool = False
    """Whether the clinic has older entries that it did not send."""


class AuditEntriesView(Frozen):
    """Entries of audit logs."""

    accesses: tuple[AccessView, ...]
    """The last 10,000 entries."""
    clinics: tuple[AccessClinicView, ...] = ()
    """The other clinics that were asked, as with `--everywhere`."""


class AccessCheckView(Frozen):
    """Whether the audit log is intact."""

    entries: int
    broken_us: tuple[Micros, ...]
    """Times of the entries before which something was removed or changed."""
    digest: str
    """The digest of the last entry."""
    found: int
    """The daily digests, published to the members, that match the audit log."""
    lost_us: tuple[Micros, ...]
    """Times of the digests that do not match: earlier entries were rewritten or removed."""
