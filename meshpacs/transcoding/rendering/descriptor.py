"""Describes a picture in 250 bytes, so that similar ones can be found. Runs in a decoder process.

The picture is cropped to the body. An 11 by 11 thumbnail says where it is bright, and 4 by 4
histograms of 8 directions say how its edges run. That tells body regions and views apart, but not
diseases.
"""

import numpy as np
from numpy.typing import NDArray
from PIL import Image, ImageFilter

from meshpacs.transcoding.jobs import DESCRIPTOR_KIND

Values = NDArray[np.float64]

THUMBNAIL = 11
CELLS = 4
DIRECTIONS = 8

SIDE = 64
"""Side in pixels of the square to which the body is scaled."""

BODY = 0.05
"""The body differs from the background by this part of the picture's range."""

OUTLIERS = 0.03
"""The fraction of the body's pixels that is cut off at each side: labels, cables, the table."""

SCALE = 300
"""The factor that spreads the values of a unit vector, about 0.1 each, over a byte's range."""


def describe(picture: Image.Image) -> bytes:
    """Return `DESCRIPTOR_KIND` and 249 signed bytes, which are zero for a blank picture."""
    grey = picture.convert("L").filter(ImageFilter.GaussianBlur(max(picture.size) / 128))
    body = grey.convert("F").resize((SIDE, SIDE), Image.Resampling.BILINEAR, _body(grey))
    thumbnail = body.resize((THUMBNAIL, THUMBNAIL), Image.Resampling.BILINEAR)
    parts = np.asarray(thumbnail, float), _edges(np.asarray(body, float))
    values = np.concatenate([_normalised(part.ravel()) for part in parts])
    return DESCRIPTOR_KIND + bytes(np.clip(np.rint(values * SCALE), -127, 127).astype(np.int8).data)


def _body(grey: Image.Image) -> tuple[int, int, int, int]:
    """Find the body's bounding box: left, top, right, bottom.

    The value that dominates the border counts as the background.
    """
    values = np.asarray(grey, float)
    border = np.concatenate([values[[0, -1]].ravel(), values[:, [0, -1]].ravel()])
    background = np.median(border)
    rows, columns = np.nonzero(abs(values - background) > BODY * np.ptp(values))
    if not rows.size:
        return 0, 0, *grey.size
    (left, top), (right, bottom) = np.quantile([columns, rows], [OUTLIERS, 1 - OUTLIERS], axis=1)
    return int(left), int(top), int(right) + 1, int(bottom) + 1


def _edges(values: Values) -> Values:
    """Edge histograms. Each edge counts for two directions, so a small rotation changes little."""
    down, across = np.gradient(values)
    direction = np.arctan2(down, across) / np.pi * DIRECTIONS
    offsets = (direction[..., None] - np.arange(DIRECTIONS)) % DIRECTIONS
    shares = np.maximum(0, 1 - np.minimum(offsets, DIRECTIONS - offsets))
    votes = np.hypot(down, across)[..., None] * shares
    cells = votes.reshape(CELLS, SIDE // CELLS, CELLS, SIDE // CELLS, DIRECTIONS).sum(axis=(1, 3))
    return np.asarray(np.sqrt(cells))


def _normalised(values: Values) -> Values:
    centred: Values = values - values.mean()
    length = float(np.linalg.norm(centred))
    return centred / length if length > 0.01 else np.zeros_like(centred)
