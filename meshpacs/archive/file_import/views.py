"""Results of an import. Field names are keys of the admin API's JSON."""

from enum import StrEnum

from meshpacs.common.structs import Frozen


class ImportStatus(StrEnum):
    """Result for one file of an import."""

    STORED = "stored"
    UNCHANGED = "unchanged"
    """The archive already has the same content."""
    CONFLICT = "conflict"
    """The archive has other content with this SOP Instance UID; see `meshpacs conflicts`."""
    REFUSED = "refused"
    SKIPPED = "skipped"
    """The file is not DICOM, is a DICOMDIR, or was left out of an old home.

    The files that a DICOMDIR references are imported instead of it.
    """


class ImportOutcome(Frozen):
    """One file of an import."""

    name: str
    """Path of the file, in a zip file `file.zip!member`."""
    taken: ImportStatus
    reason: str = ""
    size_bytes: int = 0
    incomplete_medium: bool = False
    """Whether the file is a DICOMDIR that lists missing files. `reason` says how many."""


class ForeignStudy(Frozen):
    """A study of another institution, stored under a Patient ID that is another person's here."""

    study_uid: str
    patient_id: str
    institution: str


class ImportSummary(Frozen):
    """Counts of an import so far. The last summary has `finished`."""

    seen: int
    stored: int
    unchanged: int
    conflicts: int
    refused: int
    skipped: int
    bytes: int
    """Size of the stored files."""
    finished: bool
    left_out: int = 0
    """Skipped files of an old home that are erased, damaged, inactive or without a known owner."""
    restricted: int | None = None
    """Restricted patients that were taken over from old homes; None if there was no old home."""
    opted_out: int = 0
    foreign_studies: tuple[ForeignStudy, ...] = ()
    withheld_studies: tuple[str, ...] = ()
    """Studies with imported images that nobody sees, because they were erased before."""
