"""Arranges the instances of a study as series, in the order in which they are looked at.

Slices are ordered by position, and a Siemens mosaic stays one picture. `dimensions.js` splits a
series with several images at one position; one of more than 600 instances only when it is opened.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from enum import StrEnum
from functools import lru_cache
from itertools import pairwise
from operator import attrgetter, itemgetter

from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import (
    SERIES_INSTANCE_UID,
    SOP_INSTANCE_UID,
    Record,
    first_text,
    stripped_text,
    tag_of,
)
from meshpacs.dataset.irregular_values import numbers_in

FRAMES = tag_of("NumberOfFrames")
ORIENTATION = tag_of("ImageOrientationPatient")
SOP_CLASS, ROWS, NUMBER = map(tag_of, ("SOPClassUID", "Rows", "InstanceNumber"))
POSITION = tag_of("ImagePositionPatient")

DOCUMENTS = "1.2.840.10008.5.1.4.1.1.104."
"""The prefix of the SOP Class UIDs of encapsulated documents."""

REPORTS = "1.2.840.10008.5.1.4.1.1.88."
"""The prefix of the SOP Class UIDs of structured reports."""

SEGMENTATIONS = frozenset({"1.2.840.10008.5.1.4.1.1.66.4", "1.2.840.10008.5.1.4.1.1.66.7"})
"""Segmentations have frames, which mean nothing without their source images."""

ECGS = "1.2.840.10008.5.1.4.1.1.9.1."
"""The prefix of the SOP Class UIDs of electrocardiograms."""

SLICED = frozenset({"CT", "MR", "PT"})
"""Modalities whose multi-frame instances are slices of a series, not clips."""

SCOUT = re.compile("locali[sz]er|scout|topogram|surview|survey|scanogram", re.IGNORECASE)
"""Matches vendors' names for the images on which a scan is planned.

They appear in Image Type or in the series description.
"""

SAME_MM = 0.01
"""The tolerance within which two slice positions are the same."""


class Kind(StrEnum):
    """How an instance is shown."""

    IMAGE = "image"
    REPORT = "report"
    PDF = "pdf"
    ECG = "ecg"
    OTHER = "other"
    """The instance is listed only by its name."""


class StackEntry(Frozen):
    """One instance of a stack."""

    record: Record
    uid: str
    """SOP Instance UID."""
    number: int
    """Instance Number; 0 if there is none."""
    frames: int
    position: float | None = None
    """Millimetres along the normal of a stack of slices; None if the images do not form a stack."""


class Stack(Frozen):
    """The instances of one series that are shown in the same way, or one clip."""

    uid: str
    """Series Instance UID."""
    kind: Kind
    entries: tuple[StackEntry, ...]
    clip: str
    """The SOP Instance UID if it is a clip."""
    normal: tuple[float, ...] = ()
    """The direction in the patient in which positions increase; empty if there are no positions."""


def arrange(records: Iterable[Record]) -> tuple[Stack, ...]:
    """Arrange all instances of a study, series by series; non-images come last."""
    groups = defaultdict[tuple[str, Kind, str], list[StackEntry]](list)
    for record in records:
        kind = _kind(stripped_text(record, SOP_CLASS), stripped_text(record, ROWS))
        uid = first_text(record, SOP_INSTANCE_UID)
        number = _integer(stripped_text(record, NUMBER))
        frames = max(_integer(stripped_text(record, FRAMES)), 1) if FRAMES in record else 1
        is_clip = frames > 1 and kind is Kind.IMAGE and text(record, "Modality") not in SLICED
        key = first_text(record, SERIES_INSTANCE_UID), kind, uid if is_clip else ""
        groups[key].append(StackEntry(record, uid, number, frames))
    stacks = [_stack(*key, entries) for key, entries in groups.items()]
    return tuple(sorted(stacks, key=_reading_order))


def main_stack(stacks: Sequence[Stack], late: Collection[str] = ()) -> int:
    """The index of the stack that is shown first: the first one that is not a scout.

    For a CT it is the longest original stack, because bolus tracking and dose reports can come
    before it. The series with `late` images, which no report covers, come before all others.
    """

    def rank(index: int) -> tuple[object, ...]:
        stack = stacks[index]
        record = stack.entries[0].record
        image_type = _values(record, "ImageType")
        is_scout = SCOUT.search(" ".join((*image_type, text(record, "SeriesDescription"))))
        frames = sum(entry.frames for entry in stack.entries)
        is_scan = text(record, "Modality") == "CT" and frames > 1
        scan = ("DERIVED" not in image_type, frames) if is_scan else ()
        return stack.uid in late, stack.kind is Kind.IMAGE, not is_scout, scan

    return max(range(len(stacks)), key=rank, default=0)


def _values(record: Record, keyword: str) -> list[str]:
    return [str(value) for value in record.get(tag_of(keyword), ())]


def text(record: Record, keyword: str) -> str:
    """The first value of an attribute, or an empty text."""
    return stripped_text(record, tag_of(keyword))


@lru_cache(maxsize=64)
def _kind(sop_class: str, rows: str) -> Kind:
    if sop_class == f"{DOCUMENTS}1":
        return Kind.PDF
    if sop_class.startswith(REPORTS):
        return Kind.REPORT
    if sop_class.startswith(ECGS):
        return Kind.ECG
    is_image = _integer(rows) > 0 and sop_class not in SEGMENTATIONS
    return Kind.IMAGE if is_image else Kind.OTHER


def _reading_order(stack: Stack) -> tuple[object, ...]:
    first = stack.entries[0]
    written = first.number if stack.kind is Kind.REPORT else 0  # a report, then its addenda
    series = _integer(text(first.record, "SeriesNumber")), written, stack.uid
    return stack.kind is not Kind.IMAGE, series, stack.kind, first.number, first.uid


def _stack(uid: str, kind: Kind, clip: str, entries: Iterable[StackEntry]) -> Stack:
    ordered = sorted(entries, key=attrgetter("number", "uid"))
    normal = _normal(ordered[0].record)
    if kind is Kind.IMAGE and (places := _places([entry.record for entry in ordered], normal)):
        slices = sorted(zip(places, ordered, strict=True), key=itemgetter(0))
        # Images of several times or echoes at one place stay in the order of their numbers.
        if all(above - below > SAME_MM for (below, _), (above, _) in pairwise(slices)):
            if places[0] > places[-1]:
                slices.reverse()
            placed = (
                StackEntry(entry.record, entry.uid, entry.number, entry.frames, place)
                for place, entry in slices
            )
            return Stack(uid, kind, tuple(placed), clip, normal)
    return Stack(uid, kind, tuple(ordered), clip)


def _places(records: Sequence[Record], normal: Sequence[float]) -> list[float]:
    """Each image's place along a normal; empty unless they are parallel, at different positions."""
    positions: dict[tuple[float, ...], None] = {}
    for record in records:
        if len(position := _numbers(record, POSITION)) != 3 or position in positions:
            return []  # the long series of MR end here, after their first volume
        positions[position] = None
    oriented = {record.get(ORIENTATION): record for record in records}
    if not all(_is_parallel(normal, _normal(record)) for record in oriented.values()):
        return []
    a, b, c = normal
    return [a * x + b * y + c * z for x, y, z in positions]


def _normal(record: Record) -> tuple[float, ...]:
    """The direction that is perpendicular to an image; empty if it is not known."""
    axes = _numbers(record, ORIENTATION)
    place = _numbers(record, POSITION)
    if len(axes) != 6 or len(place) != 3:
        return ()
    (a, b, c) = axes[:3]
    (d, e, f) = axes[3:]
    return (b * f - c * e, c * d - a * f, a * e - b * d)


def _is_parallel(one: Sequence[float], other: Sequence[float]) -> bool:
    return len(other) == 3 and sum(map(float.__mul__, one, other)) > 0.999


def _numbers(record: Record, tag: int) -> tuple[float, ...]:
    return numbers_in(map(str, record.get(tag, ()))) or ()


def _integer(value: str) -> int:
    if len(value) < 16 and value.isdecimal():  # nearly all; a study has thousands
        return int(value)
    return int((numbers_in([value]) or (0,))[0])
