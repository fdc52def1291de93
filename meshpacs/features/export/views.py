"""The contents of an export, for its `index.html` and as the result of the command."""

from enum import StrEnum

from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.common.tally import Tally
from meshpacs.features.reports.included import IncludedReports


class ExportedSeries(Mutable):
    modality: str
    description: str
    instances: int
    frames: int = 0
    """The total frames of its images."""
    pictures: list[str] = field(default_factory=list)
    documents: list[str] = field(default_factory=list)
    """`pictures` and `documents` are paths in the export."""
    is_report: bool = False
    """The series has only reports that the index shows whole."""


class ExportedStudy(Mutable):
    """A study, or one patient's part of a study with several patients."""

    study_uid: str
    patient_name: str
    patient_id: str
    birth_date: str
    date: str
    time: str
    description: str
    missing: int
    """Instances that are known, and could not be fetched."""
    series: list[ExportedSeries] = field(default_factory=list)
    included: IncludedReports = field(default_factory=IncludedReports)
    """A de-identified export shows no reports."""
    key_pictures: dict[tuple[str, int], str] = field(default_factory=dict)
    """The path of each key image's picture, by its report's UID and its index there."""


class ExportView(Frozen):
    studies: tuple[str, ...]
    instances: int
    pictures: int
    can_render: bool
    """Whether the node has the extra `pixel`, without which there are no pictures."""
    missing: int
    unheard: tuple[str, ...]
    """Names of the clinics that have not answered, and may have more."""
    tally: Tally
    own_part_only: int = 0
    """Studies of which this clinic may read, and has exported, only its own instances."""
    matching_priors: int = 0
    """In an export by Patient ID: the priors that it omits because nobody has confirmed them."""


class OmissionKind(StrEnum):
    """Why an export of the archive lacks instances."""

    FAILED = "failed"
    """The instances are here, and could not be written."""
    LOST = "lost"
    """The archive's disk has lost the instances."""
    ABSENT = "absent"
    """This clinic owns the instances, and they are not in its archive."""
    ERASED = "erased"
    INACTIVE = "inactive"
    """Other versions of exported instances."""

    @property
    def is_fault(self) -> bool:
        return self not in (OmissionKind.ERASED, OmissionKind.INACTIVE)


class Omission(Frozen):
    """Instances of one study that an export of the archive lacks."""

    study_uid: str
    kind: OmissionKind
    instances: int
    """The number of omitted instances; 0 if it is unknown."""
    reason: str


class ArchiveExportView(Mutable):
    """The result or progress of one export of the archive."""

    exported_to: str
    studies: int = 0
    instances: int = 0
    bytes: int = 0
    """`studies`, `instances` and `bytes` count the selected studies that are in the folder."""
    unchanged: int = 0
    """Selected studies that an earlier run has written."""
    restricted: int = 0
    """Selected studies that are restricted, or migrated and not released."""
    others: int = 0
    """Matching studies here that only other clinics own."""
    parts: int = 0
    complete: bool = True
    """Nothing has failed, and nothing is lost or absent."""
    left_out: dict[OmissionKind, int] = field(default_factory=dict)
    """The number of studies with each kind of omission."""
    faults: list[Omission] = field(default_factory=list)
    """The first 20 of the omissions that make the export incomplete."""
    reused: int = 0
    """Exported instances whose SOP Instance UID another instance has, too.

    They are in `REUSED/`.
    """
    decisions: int = 0
    """Rows of decisions.csv."""
    edited_table: str = ""
    """The new name of an earlier decisions.csv that a user has edited."""
    tally: Tally = Tally()
    """The closing count; empty while the export runs."""


class Growth(Frozen):
    """What rows of `decisions.csv` would add to a list that has a limit."""

    count: int
    """The entries that the list has now."""
    limit: int
    new: list[str]
    """A key for each new entry, so that those of several requests can be counted together."""


class CheckedDecisions(Frozen):
    """The result of checking rows of `decisions.csv`. Each list has an entry for each row."""

    reasons: list[str]
    """A message if its Patient ID is another person's here."""
    originals: list[str]
    """If its Patient ID has no study: one that has, and that a spreadsheet would turn into it."""
    without_studies: list[list[str]]
    """Its Patient IDs of which this clinic has no study."""
    growth: dict[str, Growth]
