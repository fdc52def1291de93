"""The contents of a review, and the decisions that a person can make. Field names are JSON keys."""

from meshpacs.common.structs import Frozen
from meshpacs.deidentification.jobs import Box, Why


class WordView(Frozen):
    word: str
    is_ticked: bool
    patients: int
    attribute: str
    example: str


class SeriesView(Frozen, kw_only=True):
    """The instances of a series that have one image size."""

    id: str
    version: str
    """A token that changes with the series' instances, and with the text that OCR has found."""
    study_uid: str
    series_uid: str
    modality: str
    description: str
    model: str
    columns: int
    rows: int
    instances: int
    pictures: int
    masks: tuple[Box, ...]
    may_have_text: bool
    may_show_face: bool
    waits_for_face: bool
    """Whether it may show a face, and nobody has allowed faces in series of its modality."""
    unknown_part: str = ""
    """If no description names a body part: a token that series with these descriptions share."""
    shows_no_face: bool = False
    """Whether a user has confirmed that series with this `unknown_part` show no face."""
    is_searched: bool
    """Whether OCR has read all its pictures."""
    is_looked_at: bool
    why: Why | None
    """The reason, if the series is left out."""
    missing: tuple[str, ...] = ()
    """The purposes for which converters need private values that the copies lack."""
    suspects: tuple[Box, ...] = ()
    """Places where OCR suspects text. They are not masked, and the series waits for a person."""
    lost: tuple[str, ...] = ()
    """The values that the copies lack or have changed, although no rule of the profile says so."""

    @property
    def is_checked(self) -> bool:
        """Whether OCR or a person has looked for text."""
        return self.is_searched or self.is_looked_at

    @property
    def state(self) -> tuple[object, ...]:
        """All that a decision about the series depends on."""
        return self.id, self.version, self.masks, self.why


class LeftOutView(Frozen):
    why: Why
    instances: int
    study_uid: str
    modality: str = ""
    description: str = ""
    series: str = ""
    """The `id` of the series, if a decision can include it again."""


class ReviewView(Frozen, kw_only=True):
    done: int
    total: int
    """Steps of the preparation: instances, and then pictures for OCR."""
    is_ready: bool
    instances: int
    """Number of instances that would be released."""
    words: tuple[WordView, ...]
    """The words that can be ticked, rare ones first."""
    series: tuple[SeriesView, ...]
    """The series, those with burned-in text first."""
    left_out: tuple[LeftOutView, ...]
    warnings: tuple[str, ...]
    """Warning codes: `no_ocr`, `no_pictures`, `vendor_values`, `lost_values`."""
    fault: str = ""
    """Why the preparation has stopped."""

    @property
    def state(self) -> list[object]:
        """The series as they would be released. Ticks change while a page shows the review."""
        return [series.state for series in self.series] if self.is_ready else []


class Mask(Frozen, forbid_unknown_fields=True):
    series: str
    box: Box
    similar: bool = False
    """Whether the masks also apply to all series of the same device model and image size."""


class Decisions(Frozen, forbid_unknown_fields=True):
    """Changes to a review. Series are named by `SeriesView.id`."""

    tick: tuple[str, ...] = ()
    untick: tuple[str, ...] = ()
    add_masks: tuple[Mask, ...] = ()
    remove_masks: tuple[Mask, ...] = ()
    leave_out: tuple[str, ...] = ()
    take_back: tuple[str, ...] = ()
    looked_at: tuple[str, ...] = ()
    not_looked_at: tuple[str, ...] = ()
    allow_faces: tuple[str, ...] = ()
    """Modalities whose series may leave although they may show a face. A missing one is `OT`."""
    withhold_faces: tuple[str, ...] = ()
    shows_no_face: tuple[str, ...] = ()
    """Series with an `unknown_part`. The answer holds for all series that share it."""
    may_show_face: tuple[str, ...] = ()
    """Takes `shows_no_face` back."""
    not_ticked: tuple[str, ...] = ()
    """Words whose checkbox is empty.

    Unlike words in `untick`, they still pass where they need no tick.
    """
