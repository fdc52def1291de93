"""Jobs that a decoder process performs on a data set (see `worker.py`)."""

import struct
from typing import Literal

from meshpacs.common.structs import Frozen

WindowFunction = Literal["LINEAR", "LINEAR_EXACT", "SIGMOID"]
"""How a window maps values to greys (PS3.3 C.11.2.1.3)."""


class Decoding(Frozen, tag=True):
    """Replace compressed pixels by decoded ones. The answer is a data set."""

    source: str
    """Transfer syntax of the data set."""
    target: str
    """Transfer syntax of the answer."""


class FrameDecoding(Frozen, tag=True):
    """Decode the only frame of a data set. The answer is its pixels, as the data set describes."""

    source: str
    """Transfer syntax of the data set."""


class Window(Frozen):
    """The values that are shown between black and white, after the modality LUT."""

    center: float
    width: float
    function: WindowFunction = "LINEAR"


class Region(Frozen):
    """A part of an image, in pixels from its top left corner."""

    left: int
    top: int
    width: int | None = None
    """The width; None: up to the right edge."""
    height: int | None = None
    """The height; None: down to the bottom."""
    mirrored: bool = False
    """Whether the region is flipped horizontally."""
    upside_down: bool = False


DEFAULT_QUALITY = 96
"""The lowest quality of JPEG with which no test image differs by more than 2 grey levels (root mean
square). The files are half as large as PNG; with 90 they are a quarter."""


class Rendering(Frozen, tag=True):
    """Render frames as a viewer would show them. The answer is a file for each, or one GIF."""

    source: str = ""
    """Transfer syntax of the data set: explicit little endian or a compressed one."""
    media_type: str = "image/jpeg"
    frames: tuple[int, ...] = (1,)
    """The numbers, from 1, of the frames in the data set.

    The image's other frames may be missing from it.
    """
    window: Window | None = None
    """A window that replaces the image's own."""
    viewport: tuple[int, int] | None = None
    """Width and height that the picture must fit into. None keeps the image's size."""
    region: Region | None = None
    quality: int = DEFAULT_QUALITY
    """Quality of JPEG, from 1 to 100."""
    overlays: bool = True
    sampled_rows: int = 0
    """How many of each frame's rows the data set has, if it does not have all."""


class Photo(Frozen, tag=True):
    """Read a JPEG or PNG file instead of a data set. The answer is `PHOTO_SIZE` and its pixels."""

    compressed: bool
    """Whether the pixels are returned as a baseline JPEG file; otherwise they are plain RGB."""
    keep_grey: bool = False
    """Whether plain pixels of a grey picture have one sample, of 8 or 16 bits as in the file."""


Job = Decoding | FrameDecoding | Rendering | Photo

JPEG_BASELINE = "1.2.840.10008.1.2.4.50"

PHOTO_SIZE = struct.Struct("<HH")
"""The header of the answer to `Photo`: rows and columns."""

LENGTH = struct.Struct("<Q")
"""The length field that precedes each picture in the answer to `Rendering`."""

DESCRIPTOR_TYPE = "descriptor"
"""A media type for `Rendering` that requests a descriptor of the picture (`descriptor.py`)."""

DESCRIPTOR_KIND = b"\x01"
DESCRIPTOR_BYTES = 250

PICTURE_FORMATS = {"image/jpeg": "JPEG", "image/png": "PNG", "image/gif": "GIF"}
"""Media types of pictures, and Pillow's names of them."""
