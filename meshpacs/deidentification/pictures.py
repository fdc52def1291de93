"""The pictures in which OCR and people look for text. Needs the extra `pixel`.

A series of scanners' slices gives one picture, made of the brightest pixels of all its slices.
"""

import io
from collections.abc import Sequence
from functools import reduce
from typing import Any

import numpy as np
from PIL import Image, ImageChops
from pydicom.filereader import read_dataset
from pydicom.pixels.processing import apply_color_lut

from meshpacs.common.limits import MAX_REVIEW_PICTURE_SIDE
from meshpacs.deidentification.elements import TAG, Attributes, element
from meshpacs.deidentification.jobs import Picture
from meshpacs.deidentification.pixels import Pixels

Image.preinit()  # imports the formats; later a worker can open no file

LARGE_PIXELS = 1600 * 1600

QUALITY = 88

PAGE = 0.7
"""A frame is inverted if more than this part of it is white."""


def picture_of(source: Attributes, pixels: Pixels) -> Picture:
    """Combine all frames into one picture.

    The image's window is ignored, because it could hide text.
    """
    kind = "f" if pixels.tag != TAG["PixelData"] else "i" if pixels.is_signed else "u"
    frames = np.frombuffer(pixels.data, f"<{kind}{pixels.bits // 8}").reshape(pixels.frames, -1)
    brightest = _greys(source, pixels, frames[0])
    for frame in frames[1:]:
        np.maximum(brightest, _greys(source, pixels, frame), out=brightest)
    # A few extreme pixels must not take the contrast from all others.
    some = np.sort(brightest[::37])
    low, high = some[len(some) // 1000], some[-1 - len(some) // 1000]
    if low == high:
        low, high = brightest.min(), brightest.max()
    brightest -= low
    brightest *= 255 / (high - low or 1)
    greys = brightest.clip(0, 255, out=brightest).astype(np.uint8)
    picture = Image.fromarray(greys.reshape(pixels.rows, pixels.columns))
    picture.thumbnail((MAX_REVIEW_PICTURE_SIDE, MAX_REVIEW_PICTURE_SIDE))
    if picture.width * picture.height > LARGE_PIXELS:
        return Picture(picture.size, file=_jpeg(picture))
    return Picture(picture.size, picture.tobytes())


def _greys(source: Attributes, pixels: Pixels, frame: Any) -> Any:
    if pixels.is_paired:
        frame = frame.reshape(-1, 4)[:, :2].ravel()
    elif pixels.samples == 3:
        planes = frame.reshape(3, -1) if pixels.is_planar else frame.reshape(-1, 3).T
        frame = planes[0] if pixels.interpretation.startswith("YBR") else planes.sum(axis=0)
    elif pixels.interpretation == "PALETTE COLOR":
        tables = b"".join(
            element(tag, value.vr[:2], value.raw)
            for tag, value in source.items()
            if 0x0028_1101 <= tag <= 0x0028_1223
        )
        palette = read_dataset(io.BytesIO(tables), is_implicit_VR=False, is_little_endian=True)
        frame = apply_color_lut(frame, palette)[:, :3].sum(axis=1)
    greys = (np.nan_to_num(frame) if frame.dtype.kind == "f" else frame).astype(np.float32)
    if pixels.interpretation == "MONOCHROME1":
        greys = -greys
    # Dark text on a white page would vanish among the brightest pixels of several pages.
    low, high = greys.min(), greys.max()
    is_page = np.mean(greys[::37] >= high - (high - low) / 10) > PAGE
    return high - greys if is_page else greys


def merged(earlier: bytes | None, pictures: Sequence[Picture]) -> bytes:
    """Merge pictures, and an `earlier` JPEG file, into a JPEG file of their brightest pixels."""
    if not earlier and len(pictures) == 1 and pictures[0].file:
        return pictures[0].file
    layers = (
        np.frombuffer(picture.greys or Image.open(io.BytesIO(picture.file)).tobytes(), np.uint8)
        for picture in pictures
    )
    whole = Image.frombytes("L", pictures[0].size, reduce(np.maximum, layers).tobytes())
    if earlier:
        below = Image.open(io.BytesIO(earlier))  # release 0.3.0 has stored it reduced
        whole = ImageChops.lighter(whole.resize(below.size), below)
    return _jpeg(whole)


def _jpeg(picture: Image.Image) -> bytes:
    picture.save(file := io.BytesIO(), "JPEG", quality=QUALITY)
    return file.getvalue()
