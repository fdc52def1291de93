"""The state of one study. Field names are keys of the admin API's JSON."""

from enum import StrEnum

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Frozen


class CopyState(StrEnum):
    """The state of a member's copy."""

    ORIGIN = "origin"
    """The member owns the study."""
    KEPT = "kept"
    """A verified copy with a lease."""
    CACHED = "cached"
    """The member has instances, and this node knows of no lease."""
    PRESENT = "present"
    """The member has instances. This node has no own or leased copy, so it knows no leases."""
    COPYING = "copying"
    """The member has accepted the study and is fetching it."""
    OUTDATED = "outdated"
    """The study has gained instances since the copy was made."""
    ENDING = "ending"
    """The member will remove its copy once there are enough others."""
    EXCLUDED = "excluded"
    """The owner does not allow this copy. It is removed once there are enough others."""
    UNCONFIRMED = "unconfirmed"
    """The member does not answer, and its lease has ended."""
    GONE = "gone"
    """The member has been absent for too long."""
    UNPROVED = "unproved"
    """The member could not prove that it still has the copy."""
    HIDDEN = "hidden"
    """The member has hidden its copy, because the study is erased or restricted."""
    LOST = "lost"
    """The member should have instances, and has answered without them."""


class CopyView(Frozen):
    """One member's copy of a study."""

    node: NodeId
    name: str
    state: CopyState
    until_us: Micros = 0
    """The end of its lease; 0 for the owner, and without a lease."""
    instances: int = 0
    confirmed_us: Micros = 0
    """When the member last confirmed the copy; 0 if this node has it from others."""
    missing: tuple[str, ...] = ()
    """Up to 100 SOP Instance UIDs that the member lacks, if it has answered."""


class OwnerView(Frozen):
    """A clinic that owns instances of a study."""

    node: NodeId
    name: str
    instances: int


class Leases(Frozen):
    """Replication's records about a study."""

    origin: NodeId
    decider: NodeId
    instances: int
    bytes: int
    wanted: int
    copies: tuple[CopyView, ...]
    plan: str


class Demand(Frozen):
    """How much a study is used, as its coordinator says."""

    demand: float
    clinics: int
    wanted: int


class StudyStateView(Frozen):
    """A study's owners and holders, and the decisions about it. Clinics are given by name."""

    study_uid: str
    origin: NodeId | None
    """The first owner; None if nothing is left of the study."""
    decider: NodeId | None
    """The member that coordinates the study's replication."""
    instances: int
    bytes: int
    wanted: int
    """How many clinics should hold the study; 0 if this node does not know."""
    copies: tuple[CopyView, ...]
    plan: str
    """The next step of replication and its reason, in a sentence; empty if there is none."""
    owners: tuple[OwnerView, ...] = ()
    unheard: tuple[str, ...] = ()
    """Clinics that did not answer, and may have more."""
    lost: int = 0
    """Instances that no member has, or is known to have had when it last answered."""
    lost_at: tuple[str, ...] = ()
    """Clinics that have lost instances of the study."""
    restricted_by: tuple[str, ...] = ()
    """Clinics that have restricted the study."""
    erased_by: tuple[str, ...] = ()
    """Clinics that have erased the study."""
    erased: int = 0
    """Single instances that were erased. The other counts do not include them."""
    held_by: tuple[str, ...] = ()
    """Clinics that have placed a legal hold."""
    waiting: tuple[str, ...] = ()
    """Clinics that have not confirmed the study's erasure or restriction."""
    kept_until: str = ""
    """The last day of the study's retention period at this clinic, as YYYY-MM-DD."""
    allowed: tuple[str, ...] = ()
    """The clinics that may keep copies; empty: all."""
    demand: float = 0.0
    used_by: int = 0
    """How many clinics have used the study. It is 0 if the coordinator does not report that."""


class ReceiptState(StrEnum):
    """A member's progress with an erasure."""

    DELETED = "deleted"
    """The member has deleted its copy."""
    HIDDEN = "hidden"
    """The member has hidden its copy, and will delete it."""
    POSTPONED = "postponed"
    """The member has a copy that it could not hide yet."""
    HEARD = "heard"
    """The member has heard of the erasure, and reported no copy."""
    OPEN = "open"
    """The member has probably not heard of the erasure yet."""
    UNSUPPORTED = "unsupported"
    """The member's release does not support erasures: a copy there must be deleted by hand."""


class ReceiptView(Frozen):
    """One member's receipt for an erasure."""

    node: NodeId
    name: str
    state: ReceiptState
    instances: int = 0
    at_us: Micros = 0
    shows_own_part: bool = False
    """Whether the member owns instances of the study itself, and still shares them."""
