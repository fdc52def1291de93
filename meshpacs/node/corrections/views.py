"""Results of `conflicts` and `correct`."""

from meshpacs.common.ids import Digest, Micros
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, field


class ConflictView(Frozen):
    """Two contents with one SOP Instance UID. The first is active, the second inactive."""

    study_uid: str
    series_uid: str
    sop_uid: str
    kept_root: Digest
    kept_transfer_syntax: str
    kept_bytes: int
    aside_root: Digest
    aside_transfer_syntax: str
    aside_bytes: int
    arrived_us: Micros
    origin: str
    """The sender of the second content, as text."""


class DifferenceView(Frozen):
    """An attribute that differs between two versions of an image."""

    keyword: str
    used: str
    other: str

    @property
    def change(self) -> str:
        return f"{self.used or 'empty'} (was {self.other or 'empty'})"


class VersionsView(Frozen):
    """A study with duplicate instances whose contents differ."""

    study_uid: str
    undecided: int
    """Images that wait for a decision."""
    kept: int
    """Other versions of images that are kept after a decision."""
    corrected: bool
    """Whether the study is shown with other metadata than its files have."""
    same_image: bool | None
    """Whether only metadata differs, in the first image; None if they were not compared."""
    differences: tuple[DifferenceView, ...]
    arrived_us: Micros
    origin: str
    replaced: int = 0
    """Those of the kept versions that new pixels have replaced, unless a user has chosen since."""
    unordered: bool = False
    """Whether it is unknown which of two versions is the newer one, after a rebuilt index."""

    @property
    def is_waiting(self) -> bool:
        """Whether staff have yet to choose a version."""
        return bool(self.undecided or self.replaced)


class CorrectedStudyView(Frozen):
    """How a patient's correction changes a study."""

    study_uid: str
    study_date: str
    """YYYYMMDD, or empty."""
    description: str
    images: int
    """The number of images that change."""
    differences: tuple[DifferenceView, ...]
    """`used` is the value after the correction, `other` the one before."""
    taken_along: int = 0
    """Those of the images that were added with the values of an earlier correction."""


class UncorrectableView(Frozen):
    """A study that only other clinics can correct."""

    study_uid: str
    names: tuple[str, ...]
    """The study's owners."""


class OrderView(Frozen):
    """An order or worklist entry whose accession number a corrected study can get."""

    accession: str
    date: str
    """YYYYMMDD, or empty."""
    description: str


class PatientCorrectionView(Frozen):
    """Studies whose patient was corrected, or would be."""

    studies: tuple[CorrectedStudyView, ...]
    elsewhere: tuple[UncorrectableView, ...]
    differing: int
    """Other studies with the same Patient ID that keep another name or birth date."""
    corrected: bool
    entries_detached: tuple[str, ...] = ()
    """The accession numbers of the former patient's worklist entries, which got a new study."""
    has_results: bool = False
    """Whether practice software had got results of the studies."""
    results_withdrawn: bool = False
    """Whether the withdrawal of those results is queued."""
    two_patients: tuple[str, ...] = ()
    """The corrected studies that now have two patients."""
    still_merged: tuple[str, ...] = ()
    """If a merge is undone: its other studies, which keep the surviving patient."""
    was_locked: bool = False
    """Whether the withdrawn correction cannot be read, because its key is lost."""
    forwarded_to: tuple[str, ...] = ()
    """The destinations of forwarding rules that have got the studies."""
    staying: tuple[str, ...] = ()
    """The values of a former patient that stay: none."""
    own_alternative: PatientId | None = None
    """If a new Patient ID keeps another clinic's issuer: the same ID with this clinic's."""
    kept_issuers: tuple[str, ...] = ()
    """With `own_alternative`: the issuers that the new Patient ID keeps."""
    objections_left: tuple[PatientId, ...] = ()
    """The patients whose restriction or opt-out ends for a study that becomes another person's."""
    unheard: tuple[str, ...] = ()
    """Clinics that have not said whether they keep studies of the patient that are deleted here."""
    orders: tuple[OrderView, ...] = ()
    """If a study goes to another person, and no order is chosen: that person's orders."""


class MoveView(Frozen):
    """Images that were moved to another study or back, or would be."""

    images: int
    source_patient: str
    target_patient: str
    """Name, birth date and Patient ID, like `source_patient`; empty if a move is undone."""
    moved: bool
    kept_until: str = ""
    """The last day of the retention period that delays the deletion, as YYYY-MM-DD; or empty."""
    is_held: bool = False
    """Whether a legal hold delays the deletion."""
    has_results: bool = False
    """Whether practice software had got results of the study that the images leave."""
    results_withdrawn: bool = False
    two_patients: tuple[str, ...] = ()
    """The study that has two patients again after an undo, if any."""
    forwarded_to: tuple[str, ...] = ()
    """The destinations of forwarding rules that have got the former study."""


class UnlinkedView(Frozen, kw_only=True):
    removed: int
    studies: tuple[str, ...] = ()
    """The merged studies that have their former patient again."""
    taken_along: int = 0
    """Instances that were added to these studies after the merge, and have changed with them."""
    studies_to_check: tuple[str, ...] = ()
    """The merged studies that were corrected to somebody else since, or have lost their notes."""
    results_withdrawn: bool = False
    entries_to_check: tuple[str, ...] = ()
    """The accession numbers of the surviving patient's worklist entries: they may be either's."""
    entries_examined: tuple[str, ...] = ()
    """Those of `entries_to_check` that have images."""
    patients: dict[str, str] = field(default_factory=dict)
    """The name, birth date and Patient ID of each of the `studies` that is here."""
