"""Generates a mammogram and an ultrasound loop, the largest instances of a small clinic."""

from collections.abc import Iterator

import numpy as np
import pydicom
from pydicom.uid import (
    DigitalMammographyXRayImageStorageForPresentation,
    UltrasoundMultiFrameImageStorage,
)

from testbed.images import SMALL_SIDE
from testbed.series import Series, phantoms, set_class


def mammogram(seed: int, rows: int, columns: int) -> Series:
    """One image of 12 bits with a window: noisy tissue at the left edge, and a black background."""

    def read() -> Iterator[pydicom.Dataset]:
        image = next(phantoms(seed, SMALL_SIDE))
        set_class(image, DigitalMammographyXRayImageStorageForPresentation, "MG")
        y, x = np.ogrid[-1 : 1 : rows * 1j, 0 : 1.2 : columns * 1j]
        tissue = (3000 * np.sqrt(np.maximum(0, 1 - x * x - y * y))).astype("<u2")
        noise = np.random.default_rng(seed).integers(64, size=tissue.shape, dtype="<u2")
        image.set_pixel_data(tissue + noise * (tissue > 0), "MONOCHROME2", 12)
        image.WindowCenter, image.WindowWidth = 2048, 4096
        yield image

    return Series("mammogram", read)


def cine(seed: int, frames: int) -> Series:
    """One ultrasound loop of 640 x 480 pixels in RGB: speckles in a sector."""

    def read() -> Iterator[pydicom.Dataset]:
        image = next(phantoms(seed, SMALL_SIDE))
        set_class(image, UltrasoundMultiFrameImageStorage, "US")
        y, x = np.ogrid[:480, -320:320]
        sector = (abs(x) < y) & (np.hypot(x, y) < 450)
        greys = np.random.default_rng(seed).integers(128, size=(frames, 480, 640), dtype="u1")
        image.set_pixel_data(np.stack([greys * sector] * 3, axis=-1), "RGB", 8)
        image.FrameTime, image.FrameIncrementPointer = 33, "FrameTime"
        yield image

    return Series("cine", read)
