"""Results of `delete`, `expired`, `erase` and `hold`, and the reasons for erasures and holds."""

from collections.abc import Mapping

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.node.core.released_studies import Laboratories
from meshpacs.node.study_state.views import ReceiptView


class DeleteView(Frozen):
    """A study that was deleted from this archive, or would be."""

    study_uid: str
    deleted: bool
    instances: int
    """Instances, without those in conflict."""
    bytes: int
    aside: int
    """Instances in conflict, which are deleted, too."""
    copies: Mapping[NodeId, int]
    """Number of these instances that each other holder has."""
    last: int
    """Instances that no other member has, as far as they answered."""
    unheard: tuple[NodeId, ...]
    """Members that did not answer completely and may have copies."""
    names: Mapping[NodeId, str] = field(default_factory=dict)
    wanted: int = 0
    """Number of clinics that should hold the study after the deletion.

    It is 0 if another clinic coordinates the study.
    """


class ExpiredView(Frozen):
    """A study that no longer needs to be kept."""

    study_uid: str
    kept_until: str
    """The last day on which it had to be kept, as YYYY-MM-DD."""


class ExpiredList(Frozen):
    """This clinic's studies whose retention period has ended, the oldest first."""

    studies: tuple[ExpiredView, ...]
    unchecked: tuple[str, ...] = ()
    """Own studies that are not here, and whose dates no member has given."""
    unheard: tuple[str, ...] = ()
    """The members that may have them, and have not answered."""


class ExpiredErasure(Frozen):
    """The result of erasing expired studies, by their UIDs."""

    erased: tuple[str, ...]
    waiting: tuple[str, ...]
    """Studies that are only hidden until a founder approves."""
    left: Mapping[str, str]
    """For each study that was not erased, the reason."""
    unsupporting: tuple[str, ...] = ()
    """Clinics that keep their copies until they are updated."""
    with_results: int = 0
    """Studies whose results stay in the practice software."""


class ErasedStudy(Frozen):
    """An erasure that is in force."""

    study_uid: str
    instances: int
    """The number of erased instances; 0 if it is about the whole study."""
    is_ours: bool


class ReturnedView(Frozen):
    """The instances of an erased study that this node has received since."""

    instances: int
    unchanged: int
    """The number of those that are exactly as they were erased."""
    senders: tuple[str, ...]
    """Calling AE titles, or descriptions such as `DICOMweb client NAME` and `import`."""
    at_us: Micros
    """When the last one arrived."""
    kept: bool
    """Whether a user has decided that they stay."""
    uncompared: int = 0
    """The number of instances of which it is no longer known whether they are unchanged."""
    withheld: bool = False
    """Whether nobody gets the study until an administrator accepts it."""


class MovedPart(Frozen):
    """Instances that were erased from a study because another study has got them."""

    to_study: str
    series: tuple[str, ...]
    """Their Series Instance UIDs before the move."""
    is_undo: bool
    """Whether they are a move's copies, whose originals are back."""


class ErasureView(Frozen):
    """The erasure of a study at all members."""

    id: str
    """The beginning of the erasure's digest, for use in commands."""
    study_uid: str
    """The study; empty if this node never had it."""
    node: NodeId
    """The member that has erased the study."""
    name: str
    reason: str
    """`wrong-patient`, `faulty`, `requested` (by the patient), `expired`, `test` or `other`."""
    at_us: Micros
    delete_us: Micros
    """When the hidden copies are deleted."""
    state: str
    """`applies`, `waiting` (for a founder), `stopped` or `held`.

    An erasure is `held` only if a legal hold has cancelled it under 0.2.0.
    """
    receipts: tuple[ReceiptView, ...]
    instances: int = 0
    """The number of erased instances; 0 if it is about the whole study."""
    held_by: tuple[str, ...] = ()
    """Clinics whose legal holds keep the hidden copies from being deleted."""
    kept_by: str = ""
    """For a restriction: the owner, which keeps its copy."""
    laboratories: Laboratories = Laboratories()
    studies: int = 1
    """More than 1 for a batch of expired studies, which has no `study_uid`."""
    returned: ReturnedView | None = None
    """None unless the study was sent again."""
    moved: MovedPart | None = None
    """Set if the erasure is half of a move that this clinic has made. It cannot be stopped."""


class MemberStop(Frozen):
    """The result of stopping all erasures of a member, or of allowing them again."""

    node: NodeId
    name: str
    studies: int
    """The studies whose erasure this command has stopped."""


class ErasedPatient(Frozen):
    """A patient whose instances an erasure concerns."""

    patient_id: str
    name: str
    birth_date: str
    series: tuple[str, ...]
    """The Series Instance UIDs."""


class TracesView(Frozen):
    """Other records at this clinic that name the patients of an erased study."""

    decisions_removed: int = 0
    """Confirmed and rejected matches that lose the names and birth dates."""
    decisions_kept: int = 0
    """Decisions that stay, because the patient has or may have further images."""
    entries_removed: tuple[str, ...] = ()
    """Worklist entries, by their accession numbers."""
    entries_kept: tuple[str, ...] = ()
    work_items_kept: tuple[str, ...] = ()
    """UPS work items, by their UIDs."""
    has_results: bool = False
    """Whether practice software has got results of the study."""
    results_withdrawn: bool = False
    forwarded_to: tuple[str, ...] = ()
    """The destinations of forwarding rules that have got the study."""


class EraseView(Frozen):
    """A study that was erased, or would be."""

    study_uid: str
    erased: bool
    waiting: bool
    """Whether the images are only hidden until a founder approves, after too many in an hour."""
    instances: int
    """Instances that only this clinic owns."""
    bytes: int
    others: int
    """Instances that other members own, too. They stay."""
    copies: Mapping[NodeId, int]
    """Number of instances that each other holder has."""
    unheard: tuple[NodeId, ...]
    """Members that did not answer and may have copies. They erase them when they are back."""
    unsupporting: tuple[NodeId, ...] = ()
    """Holders whose release does not support this erasure: they must delete the copy by hand."""
    patients: tuple[ErasedPatient, ...] = ()
    owners: tuple[str, ...] = ()
    """The clinics that own the `others`."""
    former_owners: tuple[str, ...] = ()
    """The `owners` that have left the mesh."""
    ids: tuple[str, ...] = ()
    """The ids of the erasure, for `stop`."""
    laboratories: Laboratories = Laboratories()
    traces: TracesView = field(default_factory=TracesView)
    kept_until: str = ""
    """The last day of the retention period that delays the deletion, as YYYY-MM-DD; or empty."""
    is_held: bool = False
    """Whether a legal hold delays the deletion."""
    names: Mapping[NodeId, str] = field(default_factory=dict)


class HoldView(Frozen):
    """A legal hold: nobody may erase the study, or remove it to free space."""

    study_uid: str
    """The study; empty if this node never had it."""
    node: NodeId
    """The member that placed the legal hold."""
    name: str
    reason: str
    """`retention`, `legal` or `other`."""
    at_us: Micros
    erased: bool = False
    """Whether instances of the study are erased. They stay hidden, and are not deleted."""


class CopiesRemovalView(Mutable):
    """The result or progress of removing other clinics' studies at a clinic that leaves."""

    studies: int
    """Studies of other clinics that were here when the removal began."""
    removed: int = 0
    bytes: int = 0
    kept: dict[str, str] = field(default_factory=dict)
    """For each study that was not removed, the reason."""
    hidden: int = 0
    """Erased or restricted studies of which hidden copies are here. They follow their own rules."""
