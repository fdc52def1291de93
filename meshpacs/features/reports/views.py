"""Reports and drafts as commands and the page get them."""

from enum import StrEnum

from meshpacs.common.ids import Digest, Micros, NodeId
from meshpacs.common.structs import Frozen, field
from meshpacs.features.reports.marks import KeyViews

KeyImages = tuple[tuple[str, int], ...]
"""SOP Instance UIDs, each with a frame number; 0 stands for the whole instance."""


class KeyVersion(Frozen):
    """The version of a key image that the study's owner used when it stored the report."""

    sop_uid: str
    origin: NodeId
    root: Digest


class ReportState(StrEnum):
    """The state of a study in all lists."""

    UNREAD = "unread"
    INCOMPLETE = "incomplete"
    """The study has images that its report does not cover. It counts as unread."""
    DRAFT = "draft"
    REPORTED = "reported"
    UNKNOWN = "unknown"
    """The study's owner does not answer, and may have later reports than its copies."""


class ReportStatus(StrEnum):
    PRELIMINARY = "preliminary"
    FINAL = "final"
    CORRECTED = "corrected"
    """The report replaces its predecessor. An addendum instead is final, and adds to it."""
    OUTDATED = "outdated"
    """The report has arrived after the version that replaces it."""
    WITHDRAWN = "withdrawn"
    """A notice that the sender has withdrawn its predecessors. It has no findings."""

    @property
    def is_final(self) -> bool:
        return self in (ReportStatus.FINAL, ReportStatus.CORRECTED)


class ReportSource(StrEnum):
    SIGNED = "signed"
    """A user of meshpacs has signed the report."""
    RECEIVED = "received"
    """The report was received from practice software."""
    OTHER = "other"
    """Another program has made the DICOM instance."""


class ReportView(Frozen, kw_only=True):
    """A signed or received report."""

    uid: str
    """Its SOP Instance UID."""
    study_uid: str
    text: str
    signer: str
    clinic: str
    signed_us: Micros
    key_images: KeyImages = ()
    predecessor: str = ""
    status: ReportStatus = ReportStatus.FINAL
    source: ReportSource = ReportSource.SIGNED
    is_pdf: bool = False
    series_uid: str = ""
    is_addendum: bool = False
    """The report adds to the findings, which stay valid. It may replace an earlier addendum."""
    is_replaced: bool = False
    """A later report of the study replaces this one."""
    document_uid: str = ""
    """A UID for the document number of the practice software, which all versions share."""
    waits_for: str = ""
    """The study's owner, until it has stored the report."""
    refusal: str = ""
    """Why the owner has not stored the report: `refused`, `old_release` or `left`."""
    is_withdrawn: bool = False
    """Its sender has withdrawn the report, and the erasure that follows does not apply here."""
    sent_us: Micros = 0
    """When practice software has sent the report, by its own clock."""
    number: int = 0
    """Counts the reports of a study in the order in which they were stored."""
    key_views: KeyViews = ()
    """For each key image, how it was shown, or None."""
    coverage: str = ""
    """The images that the report covers."""
    is_program_result: bool = False
    """Another program has made the document, and it is not final. So it is not the report."""
    program: str = ""
    """The manufacturer and model of the other program that has made the document."""
    key_versions: tuple[KeyVersion, ...] = ()
    """The versions that the key images had when the report was stored."""


class StudyReports(Frozen, kw_only=True):
    """The reports of a study that can be reached."""

    reports: list[ReportView]
    unheard: tuple[str, ...] = ()
    """Names of the clinics that have not answered, and may have later ones."""
    has_no_images: bool = False
    """The clinics that answer have only the study's reports, letters and measurements."""
    is_reopened: bool = False
    """An owner that answers has recorded an image or a version that no report covers."""


class DraftView(Frozen):
    """A user's unsigned text about a study."""

    id: str
    study_uid: str
    user: str
    text: str
    key_images: KeyImages = ()
    revision: int = 0
    editor: str = ""
    """Identifies the browser tab that has saved this revision."""
    saved_us: Micros = 0
    key_views: KeyViews = ()
    seen_images: dict[str, int] = field(default_factory=dict)
    """For each series, by its UID, how many images the user had when last saving."""
    seen_patient: str = ""
    """A digest of the study's patient when the user began."""
