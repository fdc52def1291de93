"""The jobs of a de-identifying process (see `worker.py`), and their results."""

from enum import StrEnum

from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, field

Box = tuple[int, int, int, int]
"""Left, top, width and height of a mask, in pixels of the image."""


class Why(StrEnum):
    """Why an instance or series is left out; the values are for API clients."""

    DOCUMENT = "document"
    RAW_DATA = "raw_data"
    RECORDING = "recording"
    UNKNOWN_CLASS = "unknown_class"
    NOT_DICOM = "not_dicom"
    UNREADABLE = "unreadable"
    TOO_LARGE = "too_large"
    NEEDS_PIXEL = "needs_pixel"
    UNDECODABLE = "undecodable"
    MAY_HAVE_TEXT = "may_have_text"
    MAY_SHOW_FACE = "may_show_face"
    CHOSEN = "chosen"
    DUPLICATE = "duplicate"
    TWO_PATIENTS = "two_patients"
    SHARED_ID = "shared_id"
    UNAVAILABLE = "unavailable"


class Inspection(Frozen, tag=True):
    """Find the parts of a data set that a person must review.

    The answer is `Findings`, as MessagePack.
    """

    source: str
    """Transfer syntax of the data set."""
    codec: str
    """The codec for bytes that the declared character set does not have."""
    has_vocabulary: bool = True


class Cleaning(Frozen, tag=True):
    """De-identify a data set. The answer is a Part 10 file in explicit VR little endian."""

    source: str
    codec: str
    key: bytes
    patient: PatientId
    ticked: frozenset[str] = frozenset()
    masks: tuple[Box, ...] = ()
    is_checked: bool = False
    """Whether OCR or a person has looked for text in the pixels."""
    unticked: frozenset[str] | None = frozenset()
    """Words of the vocabulary that must not pass; None stands for all of them."""


class TextSearch(Frozen, tag=True):
    """Find text in a JPEG picture of an image with this size. The answer is `FoundText`."""

    columns: int
    rows: int


Job = Inspection | Cleaning | TextSearch


class FoundText(Frozen):
    """The text that OCR has found in one picture. It is sent and stored as JSON."""

    read: tuple[Box, ...] = ()
    doubtful: tuple[Box, ...] = ()
    """Lines that OCR cannot read, as in other scripts, or that are large enough to be anatomy."""
    is_reduced: bool = False
    """Whether the picture is smaller than the image, so that small text may have been missed."""


class Series(Frozen):
    """The properties shared by the instances of one series and image size."""

    study_uid: str = ""
    series_uid: str = ""
    number: int = 0
    modality: str = ""
    description: str = ""
    model: str = ""
    columns: int = 0
    rows: int = 0
    may_have_text: bool = False
    may_show_face: bool = False
    unknown_part: str = ""
    """See `SeriesView.unknown_part`."""
    missing: tuple[str, ...] = ()
    """See `SeriesView.missing`."""
    lost: tuple[str, ...] = ()
    """See `SeriesView.lost`."""


class Picture(Frozen):
    """The brightest value of each pixel over all frames."""

    size: tuple[int, int]
    greys: bytes = b""
    """A byte for each pixel, if the picture is small."""
    file: bytes = b""
    """A JPEG file, if it is large: many pictures are in memory together."""


class Findings(Frozen):
    """The result of inspecting one instance."""

    why: Why | None = None
    """The reason, if the instance cannot be de-identified."""
    series: Series = Series()
    sop_uid: str = ""
    number: int = 0
    patient: PatientId = PatientId("", "")
    words: dict[str, tuple[str, str]] = field(default_factory=dict)
    """See `WordFilter.found`."""
    picture: Picture | None = None
    person: tuple[str, str] = ("", "")
    """The patient's name and birth date."""
