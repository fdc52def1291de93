"""Series and data sets, as commands and the page show them."""

from meshpacs.common.structs import Frozen


class SeriesView(Frozen, kw_only=True):
    study_uid: str
    series_uid: str
    patient_id: str
    """The pseudonym."""
    clinic: str
    """The clinic that has released the series; empty if the reader has stored it."""
    attributes: dict[str, str]
    """The `TECHNIQUE` attributes of its first instance."""
    derived_from: tuple[str, ...]
    """The series that it refers to, as a segmentation does."""
    labels: dict[str, str]
    files: dict[str, str]
    """Each file as SERIES/INSTANCE.dcm, with the root of its data set."""

    @property
    def has_images(self) -> bool:
        return bool(self.attributes["rows"]) and self.attributes["modality"] != "SEG"


class GalleryView(Frozen):
    series: tuple[SeriesView, ...]
    """The series of one page."""
    total: int
    labels: dict[str, int]
    """Each label as key=value, with its number of series; the most used first."""


class ExportView(Frozen, kw_only=True):
    studies: int
    series: int
    files: int
    written: int
    """Files that were missing or had other bytes."""
    removed: int
    """Files of withdrawn or replaced studies."""
    not_fetched: tuple[str, ...]
    left_behind: tuple[str, ...]
    """The user's own files in the folders of withdrawn studies."""
    set_aside: tuple[str, ...]
    """The new names of lists that the user had edited."""
    digest: str
    """The digest of `SHA256SUMS`, which covers all files."""


class Signer(Frozen):
    node: str
    clinic: str
    release: int
    studies: int


class VerificationView(Frozen, kw_only=True):
    id: str
    name: str
    until: str
    digest: str
    creator: str
    signers: tuple[Signer, ...]
    files: int
    studies: tuple[str, ...]
    missing: tuple[str, ...]
    changed: tuple[str, ...]
    extra: tuple[str, ...]
    not_as_signed: tuple[str, ...]
    """Folders of studies whose files are not what a clinic has signed."""
    absent: tuple[str, ...]
    """Studies that are released, and not in the folder."""
