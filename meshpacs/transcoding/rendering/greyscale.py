"""Maps stored values to greys: modality LUT, VOI LUT or window, polarity (PS3.3 C.11, PS3.4 N.2).

For up to 16 bits, the greys of the range of a frame's values are computed once, then looked up.
"""

from collections.abc import Iterator
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray
from pydicom.dataset import Dataset

from meshpacs.common.errors import Reason, Refused
from meshpacs.transcoding.jobs import Window, WindowFunction
from meshpacs.transcoding.rendering.display_dataset import numbers_of

Values = NDArray[Any]

RESCALING = "RescaleSlope", "RescaleIntercept"

ROWS_TOGETHER = 64
"""The number of rows that are looked up at once.

numpy widens indexes to 8 bytes, and those of this many rows still fit into the processor's cache.
"""


def frame_macro(image: Dataset, number: int, macro: str) -> Dataset:
    """The attributes that a functional group macro gives for one frame (PS3.3 C.7.6.16).

    For an image without functional groups, the image's own data set is returned.
    """
    for groups in _functional_groups(image, number):
        if items := groups.get(macro):
            return cast("Dataset", items[0])
    return image


def _functional_groups(image: Dataset, number: int) -> Iterator[Dataset]:
    per_frame = image.get("PerFrameFunctionalGroupsSequence") or []
    if number <= len(per_frame):
        yield per_frame[number - 1]
    yield from image.get("SharedFunctionalGroupsSequence") or []


def first_number(data: Dataset, keyword: str) -> float | None:
    """The first value of a DS or IS attribute; None if it has none that is understood."""
    return next(iter(numbers_of(data, keyword) or ()), None)


def greys(image: Dataset, number: int, stored: Values, window: Window | None) -> NDArray[np.uint8]:
    """Map the values of a frame to greys from 0, black, to 255. `window` replaces the image's.

    `stored` has 8 or 16 bits, or real numbers.
    """
    mapping = _Mapping(image, number, stored, window)
    if stored.dtype.itemsize > 2:
        return mapping.greys(stored)
    unsigned = np.dtype(f"u{stored.dtype.itemsize}")
    # With the lowest possible value, by which `_look_up` knows whether values are signed.
    used = np.arange(int(stored.min()) - 1, int(stored.max()) + 1)
    used[0] = np.iinfo(stored.dtype).min
    table = np.zeros(1 << 8 * unsigned.itemsize, np.uint8)
    table[used] = mapping.greys(used)  # negative indexes count from the end, as the view does
    shown = np.empty(stored.shape, np.uint8)
    for rows in _strips(stored):
        table.take(stored[rows].view(unsigned), out=shown[rows], mode="wrap")
    return shown


def _strips(frame: Values) -> Iterator[slice]:
    return (slice(row, row + ROWS_TOGETHER) for row in range(0, len(frame), ROWS_TOGETHER))


class _Mapping:
    """The mapping for one frame."""

    def __init__(self, image: Dataset, number: int, stored: Values, window: Window | None) -> None:
        self._image = image
        self._stored = stored
        self._transformation = frame_macro(image, number, "PixelValueTransformationSequence")
        self._voi = frame_macro(image, number, "FrameVOILUTSequence")
        self._window = window or _stored_window(self._voi)

    def greys(self, values: Values) -> NDArray[np.uint8]:
        """The greys of stored values."""
        measured = self._measured(values)
        if self._window is not None:
            shown = _apply_window(measured, self._window)
        elif tables := self._voi.get("VOILUTSequence"):
            found, white = _look_up(tables[0], measured)
            shown = found / white
        else:
            low, high = self._limits()
            shown = np.clip((measured - low) / ((high - low) or 1), 0, 1)
        image = self._image
        if image.PhotometricInterpretation == "MONOCHROME1" or (
            image.get("PresentationLUTShape") == "INVERSE"
        ):
            shown = 1 - shown
        shown = np.where(_padding(image, values) | np.isnan(shown), 0, shown)
        rounded: Values = np.floor(shown * 255 + 0.5)
        return rounded.astype(np.uint8)

    def _measured(self, values: Values) -> Values:
        """Apply the modality LUT or rescaling (PS3.3 C.11.1)."""
        if tables := self._transformation.get("ModalityLUTSequence"):
            return _look_up(tables[0], values)[0]
        slope, intercept = (numbers_of(self._transformation, keyword) for keyword in RESCALING)
        if slope is None or intercept is None:  # the window would show other values
            raise Refused(Reason.MALFORMED, "Its Rescale Slope or Intercept is not a number.")
        return values * np.float64(sum(slope[:1]) or 1) + sum(intercept[:1])

    def _limits(self) -> tuple[float, float]:
        """The values of black and white for an image without a window.

        Values of 8 bits are usually meant as greys. For other images, the lowest and the highest
        value of the frame are chosen.
        """
        stored = self._stored
        bits = int(self._image.get("BitsStored") or 32)
        shown: Values
        if bits <= 8:
            first = -(1 << bits - 1) if stored.dtype.kind == "i" else 0
            shown = np.arange(first, first + (1 << bits))
        elif "ModalityLUTSequence" in self._transformation:  # it may change the order
            shown = self._without_padding(np.unique(stored))
        else:
            shown = self._without_padding(_extremes(stored))
            if len(shown) < 2:  # only then must the padding be found
                strips = (self._without_padding(stored[rows]) for rows in _strips(stored))
                shown = _extremes(np.concatenate([_extremes(strip) for strip in strips]))
        measured = self._measured(shown if shown.size else np.zeros(1))
        return float(measured.min()), float(measured.max())

    def _without_padding(self, values: Values) -> Values:
        """The values that are numbers, and belong to the image."""
        kept: Values = values[~_padding(self._image, values) & np.isfinite(values)]
        return kept


def _extremes(values: Values) -> Values:
    """The lowest and the highest value, if there is any."""
    return np.array([values.min(), values.max()]) if values.size else values


def _look_up(item: Dataset, values: Values) -> tuple[Values, int]:
    """Look values up in a table (PS3.3 C.11.1.1, C.11.2.1.1).

    Also returns the table's highest value.
    """
    count, first, bits = map(int, item.LUTDescriptor)
    data = item.LUTData
    if isinstance(data, bytes):
        table = np.frombuffer(data, "<u2" if len(data) >= 2 * (count or 1 << 16) else "u1")
    else:
        table = np.atleast_1d(np.asarray(data))
    if first >= 1 << 15 and values.min() < 0:
        first -= 1 << 16  # written as unsigned although the values are signed
    index = np.clip(np.floor(values).astype(np.int64) - first, 0, len(table) - 1)
    # Some tables have more bits than their descriptor says.
    return table[index].astype(np.int64), (1 << max(bits, int(table.max()).bit_length())) - 1


def _stored_window(voi: Dataset) -> Window | None:
    center = first_number(voi, "WindowCenter")
    width = first_number(voi, "WindowWidth")
    if center is None or width is None or width <= 0:
        return None
    function = voi.get("VOILUTFunction")
    known = function in ("LINEAR_EXACT", "SIGMOID")
    return Window(center, width, cast("WindowFunction", function) if known else "LINEAR")


def _apply_window(values: Values, window: Window) -> Values:
    """Apply a window (PS3.3 C.11.2.1.2 and C.11.2.1.3). Black is 0, white 1."""
    center, width = window.center, window.width
    match window.function:
        case "SIGMOID":
            exponent = np.clip(-4 * (values - center) / width, -500, 500)
            shown: Values = 1 / (1 + np.exp(exponent))
            return shown
        case "LINEAR_EXACT":
            return np.clip((values - center) / width + 0.5, 0, 1)
        case "LINEAR" if width <= 1:
            return np.where(values > center - 0.5, 1.0, 0.0)
        case "LINEAR":
            return np.clip((values - (center - 0.5)) / (width - 1) + 0.5, 0, 1)


def _padding(image: Dataset, values: Values) -> NDArray[np.bool_]:
    """Which stored values fill the area around the image (PS3.3 C.7.5.1.1.2)."""
    first = image.get("PixelPaddingValue")
    if first is None:
        return np.zeros(values.shape, np.bool_)
    last = image.get("PixelPaddingRangeLimit")
    low, high = sorted((int(first), int(first if last is None else last)))
    return (values >= low) & (values <= high)
