"""Arranges the instances of a study as series, in the order in which they are looked at."""

import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from functools import lru_cache
from itertools import pairwise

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

FRAMES, ORIENTATION = tag_of("NumberOfFrames"), tag_of("ImageOrientationPatient")
SOP_CLASS, ROWS, NUMBER = map(tag_of, ("SOPClassUID", "Rows", "InstanceNumber"))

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
    frames: int = 1
    position: float | None = None
    """Millimetres along the normal of a stack of slices; None if the images do not form a stack."""


class Stack(Frozen):
    """The instances of one series that are shown in the same way, or one clip."""

    uid: str
    """Series Instance UID."""
    kind: Kind
    entries: tuple[StackEntry, ...]
    normal: tuple[float, ...] = ()
    """The direction in the patient in which positions increase; empty if there are no positions."""

    @property
    def clip(self) -> str:
        """The SOP Instance UID if it is a clip."""
        return _clip(self.entries[0].record)


def arrange(records: Iterable[Record]) -> tuple[Stack, ...]:
    """Arrange all instances of a study, series by series; non-images come last."""
    groups: dict[tuple[str, Kind, str], list[Record]] = {}
    for record in records:
        key = first_text(record, SERIES_INSTANCE_UID), _kind(record), _clip(record)
        groups.setdefault(key, []).append(record)
    stacks = [_stack(uid, kind, found) for (uid, kind, _), found in groups.items()]
    return tuple(sorted(stacks, key=_reading_order))


def main_stack(stacks: Sequence[Stack]) -> int:
    """The index of the stack that is shown first: the first one that is not a scout.

    For a CT it is the longest original stack, because bolus tracking and dose reports can come
    before it.
    """

    def rank(index: int) -> tuple[object, ...]:
        stack = stacks[index]
        record = stack.entries[0].record
        image_type = _values(record, "ImageType")
        is_scout = SCOUT.search(" ".join((*image_type, text(record, "SeriesDescription"))))
        frames = sum(entry.frames for entry in stack.entries)
        is_scan = text(record, "Modality") == "CT" and frames > 1
        scan = ("DERIVED" not in image_type, frames) if is_scan else ()
        return stack.kind is Kind.IMAGE, not is_scout, scan

    return max(range(len(stacks)), key=rank, default=0)


def _clip(record: Record) -> str:
    is_clip = _frames(record) > 1 and text(record, "Modality") not in SLICED
    return first_text(record, SOP_INSTANCE_UID) if is_clip and _kind(record) is Kind.IMAGE else ""


def _frames(record: Record) -> int:
    return max(int(_number(text(record, "NumberOfFrames"))), 1) if FRAMES in record else 1


def _values(record: Record, keyword: str) -> list[str]:
    return [str(value) for value in record.get(tag_of(keyword), ())]


def text(record: Record, keyword: str) -> str:
    """The first value of an attribute, or an empty text."""
    return stripped_text(record, tag_of(keyword))


def _kind(record: Record) -> Kind:
    return _kind_of(stripped_text(record, SOP_CLASS), stripped_text(record, ROWS))


@lru_cache(maxsize=64)
def _kind_of(sop_class: str, rows: str) -> Kind:
    if sop_class == f"{DOCUMENTS}1":
        return Kind.PDF
    if sop_class.startswith(REPORTS):
        return Kind.REPORT
    if sop_class.startswith(ECGS):
        return Kind.ECG
    is_image = _number(rows) > 0 and sop_class not in SEGMENTATIONS
    return Kind.IMAGE if is_image else Kind.OTHER


def _reading_order(stack: Stack) -> tuple[object, ...]:
    first = stack.entries[0].record
    series = _number(text(first, "SeriesNumber")), stack.uid
    return stack.kind is not Kind.IMAGE, series, stack.kind, _by_number(first)


def _stack(uid: str, kind: Kind, records: Sequence[Record]) -> Stack:
    ordered = sorted(records, key=_by_number)
    frames = [*map(_frames, ordered)]
    normal = _normal(ordered[0])
    if kind is Kind.IMAGE and (places := _places(ordered, normal)):
        slices = sorted(zip(places, range(len(ordered)), strict=True))
        # Images of several times or echoes at one place stay in the order of their numbers.
        if all(above - below > SAME_MM for (below, _), (above, _) in pairwise(slices)):
            if places[0] > places[-1]:
                slices.reverse()
            entries = (StackEntry(ordered[i], frames[i], place) for place, i in slices)
            return Stack(uid, kind, tuple(entries), normal)
    return Stack(uid, kind, tuple(map(StackEntry, ordered, frames)))


def _places(records: Sequence[Record], normal: Sequence[float]) -> list[float]:
    """Each image's place along a normal; empty unless they are parallel, at different positions."""
    positions: dict[tuple[float, ...], None] = {}
    for record in records:
        if len(position := _position(record)) != 3 or position in positions:
            return []  # the long series of MR end here, after their first volume
        positions[position] = None
    oriented = {str(each.get(ORIENTATION)): each for each in records}
    if not all(_is_parallel(normal, _normal(each)) for each in oriented.values()):
        return []
    return [sum(map(float.__mul__, each, normal)) for each in positions]


def instance_number(record: Record) -> int:
    """The Instance Number; 0 if there is none."""
    return int(_number(stripped_text(record, NUMBER)))


def _by_number(record: Record) -> tuple[object, ...]:
    return instance_number(record), first_text(record, SOP_INSTANCE_UID)


def _normal(record: Record) -> tuple[float, ...]:
    """The direction that is perpendicular to an image; empty if it is not known."""
    axes, place = _numbers(record, "ImageOrientationPatient"), _position(record)
    if len(axes) != 6 or len(place) != 3:
        return ()
    (a, b, c), (d, e, f) = axes[:3], axes[3:]
    return (b * f - c * e, c * d - a * f, a * e - b * d)


def _is_parallel(one: Sequence[float], other: Sequence[float]) -> bool:
    return len(other) == 3 and sum(map(float.__mul__, one, other)) > 0.999


def _position(record: Record) -> tuple[float, ...]:
    return _numbers(record, "ImagePositionPatient")


def _numbers(record: Record, keyword: str) -> tuple[float, ...]:
    return numbers_in(map(str, record.get(tag_of(keyword), ()))) or ()


def _number(value: str) -> float:
    if not value or (len(value) < 16 and value.isdecimal()):  # nearly all; a study has thousands
        return float(value or 0)
    return (numbers_in([value]) or (0.0,))[0]
