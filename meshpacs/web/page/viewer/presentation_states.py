"""Writes annotations as Grayscale or Color Softcopy Presentation States (PS3.3 A.33.1, A.33.2).

Other programs then show the annotations on the images. A presentation state overrides the images'
own display attributes, so these are copied into it.

Saved measurements become a new series, with the user's window and name, and keep the rotation,
flip, inversion and shutter of an older presentation state. A study can have 200 such series, and
the rules for attachments apply to them.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from io import BytesIO
from typing import Annotated, Any, Literal

from msgspec import Meta
from pydicom.dataset import Dataset, FileMetaDataset
from pydicom.uid import (
    UID,
    ColorSoftcopyPresentationStateStorage,
    ExplicitVRLittleEndian,
    GrayscaleSoftcopyPresentationStateStorage,
)
from pydicom.valuerep import DSfloat

from meshpacs.common.structs import Frozen
from meshpacs.dataset.uids import IMPLEMENTATION_CLASS, uid_from
from meshpacs.features.reports.marks import Frame, Point, Uid, Window
from meshpacs.web.page.viewer.srgb_profile import srgb_profile

MAX_ANNOTATIONS = 100
"""Maximum annotations of one study. All of them fit into one message."""

Name = Annotated[str, Meta(max_length=40)]


class Annotation(Frozen):
    """Something that a visitor draws on one image, and that the other visitors see."""

    image: Uid
    """SOP Instance UID."""
    frame: Frame
    shape: Literal["line", "arrow", "circle", "text"]
    points: Annotated[tuple[Point, ...], Meta(min_length=1, max_length=2)]
    """Both ends (an arrow's tip last); a circle's centre and a point on it; or a text's place."""
    text: Annotated[str, Meta(max_length=64)] = ""


class Mark(Frozen):
    """An `Annotation` or a part of a measurement, as it is stored."""

    image: Uid
    frame: Frame
    shape: Literal["line", "arrow", "circle", "text", "point", "ellipse"]
    points: Annotated[tuple[Point, ...], Meta(min_length=1, max_length=2)]
    """An ellipse has two opposite corners of the box around it."""
    text: Annotated[str, Meta(max_length=256)] = ""
    window: Window | None = None
    """The window that the user had chosen; None: that of the image."""


class Author(Frozen):
    """The author of stored annotations, and the texts from which their UIDs are derived."""

    name: str
    series: str
    """All states with the same text here are in one series."""
    request: str


GRAPHIC_TYPES = {"circle": "CIRCLE", "ellipse": "ELLIPSE", "point": "POINT"}

LAYER = "MARKS"

MANUFACTURER = "meshpacs"

REQUIRED = (
    "PatientName", "PatientID", "PatientBirthDate", "PatientSex", "StudyInstanceUID", "StudyDate",
    "StudyTime", "ReferringPhysicianName", "StudyID", "AccessionNumber",
)  # fmt: skip
"""Attributes of patient and study; empty if an image lacks them."""

OPTIONAL = ("IssuerOfPatientID", "StudyDescription", "PatientAge")

HEAD_PART = 0.2
"""Length of an arrow's head, as a fraction of the arrow."""

HEAD_ANGLE = 0.45
"""The angle of the sides of an arrow's head, in radians."""


def series_of_link(link: str) -> str:
    """The Series Instance UID of all presentation states that visitors of a link store."""
    return uid_from(link)


def presentation_states(
    images: Iterable[Dataset], annotations: Sequence[Mark], author: Author, now: datetime
) -> list[Dataset]:
    """Build the presentation states for annotations, all in one series.

    Images with different greyscale transformations need separate states. `images` are the
    attributes of the annotated images.
    """
    of_image: dict[str, list[Mark]] = {}
    for annotation in annotations:
        of_image.setdefault(annotation.image, []).append(annotation)
    groups: dict[str, tuple[Dataset, dict[str, tuple[Dataset, list[Mark]]]]] = {}
    for image in images:
        drawn = of_image[image.SOPInstanceUID]
        for frame in dict.fromkeys(mark.frame for mark in drawn):  # each can have its own rescale
            common = _common(image, frame)
            _, annotated = groups.setdefault(common.to_json(), (common, {}))
            _, marks = annotated.setdefault(image.SOPInstanceUID, (image, []))
            marks += [mark for mark in drawn if mark.frame == frame]
    states = []
    for number, (common, annotated) in enumerate(groups.values(), 1):
        state = _presentation_state(common, annotated, number, author.name, now)
        state.SeriesInstanceUID = uid_from(author.series)
        state.SOPInstanceUID = uid_from(f"{author.series}/{author.request}/{number}")
        states.append(state)
    return states


def as_file(data: Dataset) -> bytes:
    """A data set as a DICOM file."""
    file = BytesIO()
    data.save_as(file, enforce_file_format=True)
    return file.getvalue()


def _item(**values: Any) -> Dataset:
    item = Dataset()
    for keyword, value in values.items():
        setattr(item, keyword, value)
    return item


def _find(image: Dataset, frame: int, keyword: str) -> Any:
    """A value of an image, or of one frame in its functional groups; None if it has none."""
    groups = list(image.get("SharedFunctionalGroupsSequence", ()))
    groups += list(image.get("PerFrameFunctionalGroupsSequence", ()))[frame - 1 : frame]
    macros = [
        m for group in groups for element in group if element.VR == "SQ" for m in element.value
    ]
    for place in (image, *macros):
        if keyword in place and place[keyword].value not in (None, ""):
            return place[keyword].value
    return None


def _decimal(value: Any) -> DSfloat:
    return DSfloat(float(value), auto_format=True)


def _is_grey(image: Dataset) -> bool:
    return str(image.get("PhotometricInterpretation", "")).startswith("MONOCHROME")


def _common(image: Dataset, frame: int) -> Dataset:
    """Attributes that a presentation state has once for all of its images."""
    common = Dataset()
    for keyword in (*REQUIRED, *OPTIONAL):
        if keyword in image or keyword in REQUIRED:
            setattr(common, keyword, image.get(keyword) or "")
    if not _is_grey(image):
        common.SOPClassUID = ColorSoftcopyPresentationStateStorage
        common.ICCProfile = image.get("ICCProfile") or srgb_profile()
        return common
    common.SOPClassUID = GrayscaleSoftcopyPresentationStateStorage
    if "ModalityLUTSequence" in image:
        common.ModalityLUTSequence = image.ModalityLUTSequence
    elif (slope := _find(image, frame, "RescaleSlope")) is not None:
        common.RescaleSlope = _decimal(slope)
        common.RescaleIntercept = _decimal(_find(image, frame, "RescaleIntercept") or 0)
        is_ct = image.get("Modality") == "CT"
        common.RescaleType = _find(image, frame, "RescaleType") or ("HU" if is_ct else "US")
    is_inverse = image.PhotometricInterpretation == "MONOCHROME1"
    common.PresentationLUTShape = "INVERSE" if is_inverse else "IDENTITY"
    return common


def _presentation_state(
    common: Dataset,
    annotated: Mapping[str, tuple[Dataset, list[Mark]]],
    number: int,
    creator: str,
    now: datetime,
) -> Dataset:
    data = Dataset()
    data.update(common)
    data.SpecificCharacterSet = "ISO_IR 192"
    data.Modality = "PR"
    data.SeriesNumber = None
    data.Laterality = None  # type 2C; the series can have annotations on images of both sides
    data.SeriesDescription = "Marks"
    data.Manufacturer = MANUFACTURER
    data.InstanceNumber = number
    data.ContentLabel = LAYER
    data.ContentDescription = "Marks"
    data.PresentationCreationDate = now.strftime("%Y%m%d")
    data.PresentationCreationTime = now.strftime("%H%M%S")
    data.ContentCreatorName = _plain(creator, "^=\\")
    data.GraphicLayerSequence = [_item(GraphicLayer=LAYER, GraphicLayerOrder=1)]
    of_series: dict[str, list[Dataset]] = {}
    for image, _ in annotated.values():
        of_series.setdefault(image.SeriesInstanceUID, []).append(_reference(image))
    data.ReferencedSeriesSequence = [
        _item(SeriesInstanceUID=uid, ReferencedImageSequence=references)
        for uid, references in of_series.items()
    ]
    data.DisplayedAreaSelectionSequence = [
        _displayed_area(image, marks[0].frame) for image, marks in annotated.values()
    ]
    windows = [
        _window(image, mark)
        for image, marks in annotated.values()
        for mark in {mark.frame: mark for mark in marks}.values()
        if _is_grey(image)
    ]
    if windows := [window for window in windows if window is not None]:
        data.SoftcopyVOILUTSequence = windows
    data.GraphicAnnotationSequence = [
        _graphic_annotation(image, annotation)
        for image, annotations in annotated.values()
        for annotation in annotations
    ]
    data.file_meta = FileMetaDataset()
    data.file_meta.TransferSyntaxUID = ExplicitVRLittleEndian
    data.file_meta.ImplementationClassUID = UID(IMPLEMENTATION_CLASS)
    return data


def _plain(text: str, without: str = "") -> str:
    """A text without control characters, and without characters that are special in its VR."""
    return "".join(c if c.isprintable() and c not in without else " " for c in text).strip()


def _reference(image: Dataset, frame: int = 0) -> Dataset:
    reference = _item(
        ReferencedSOPClassUID=image.SOPClassUID, ReferencedSOPInstanceUID=image.SOPInstanceUID
    )
    if frame and int(image.get("NumberOfFrames") or 1) > 1:
        reference.ReferencedFrameNumber = frame
    return reference


def _displayed_area(image: Dataset, frame: int) -> Dataset:
    """A Displayed Area item that selects the whole image, with the image's pixel aspect ratio."""
    spacing = _find(image, frame, "PixelSpacing") or image.get("ImagerPixelSpacing")
    height, width = spacing or image.get("PixelAspectRatio") or (1, 1)
    return _item(
        ReferencedImageSequence=[_reference(image)],
        DisplayedAreaTopLeftHandCorner=[1, 1],
        DisplayedAreaBottomRightHandCorner=[image.Columns, image.Rows],
        PresentationSizeMode="SCALE TO FIT",
        PresentationPixelAspectRatio=(
            [1, 1] if height == width else [round(1000 * float(height) / float(width)), 1000]
        ),
    )


def _window(image: Dataset, mark: Mark) -> Dataset | None:
    """The window in which a mark was drawn: the user's, or the first one of its frame."""
    item = _item(ReferencedImageSequence=[_reference(image, mark.frame)])
    center, width, function = (
        _find(image, mark.frame, keyword)
        for keyword in ("WindowCenter", "WindowWidth", "VOILUTFunction")
    )
    if mark.window:
        center = mark.window.center
        width = mark.window.width
        function = mark.window.shape
    if center is None or width is None:
        item.VOILUTSequence = image.get("VOILUTSequence", [])[:1]
        return item if item.VOILUTSequence else None
    first = (_decimal(value if isinstance(value, float) else value[0]) for value in (center, width))
    item.WindowCenter, item.WindowWidth = first
    if function:
        item.VOILUTFunction = function
    return item


# ------------------------------------------------------------ annotations


def _graphic_annotation(image: Dataset, annotation: Mark) -> Dataset:
    item = _item(ReferencedImageSequence=[_reference(image, annotation.frame)], GraphicLayer=LAYER)
    if annotation.shape == "text":
        text = _item(
            AnchorPointAnnotationUnits="PIXEL",
            AnchorPoint=list(annotation.points[0]),
            AnchorPointVisibility="N",
            UnformattedTextValue=_plain(annotation.text),
        )
        item.TextObjectSequence = [text]
        return item
    points = [annotation.points[0], annotation.points[-1]]
    if annotation.shape == "arrow":
        points += _head(*points)
    elif annotation.shape == "ellipse":
        points = _axes(*points)
    elif annotation.shape == "point":
        del points[1:]
    graphic = _item(
        GraphicAnnotationUnits="PIXEL",
        GraphicDimensions=2,
        NumberOfGraphicPoints=len(points),
        GraphicData=[part for point in points for part in point],
        GraphicType=GRAPHIC_TYPES.get(annotation.shape, "POLYLINE"),
    )
    if annotation.shape in ("circle", "ellipse"):
        graphic.GraphicFilled = "N"
    item.GraphicObjectSequence = [graphic]
    return item


def _axes(corner: Point, opposite: Point) -> list[Point]:
    """The ends of the major and of the minor axis of the ellipse in a box."""
    (left, top) = corner
    (right, bottom) = opposite
    x, y = (left + right) / 2, (top + bottom) / 2
    across = [(left, y), (right, y)]
    down = [(x, top), (x, bottom)]
    return across + down if abs(right - left) >= abs(bottom - top) else down + across


def _head(tail: Point, tip: Point) -> list[Point]:
    """The points that draw an arrow's head, continuing a polyline that ends at the tip."""
    x, y = tail[0] - tip[0], tail[1] - tip[1]
    length = HEAD_PART * math.hypot(x, y)
    direction = math.atan2(y, x)
    one, other = (
        (tip[0] + length * math.cos(angle), tip[1] + length * math.sin(angle))
        for angle in (direction - HEAD_ANGLE, direction + HEAD_ANGLE)
    )
    return [one, tip, other]
