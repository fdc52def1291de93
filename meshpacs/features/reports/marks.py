"""How a doctor has looked at an image: a key image's view, and measurements."""

from typing import Annotated, Literal

from msgspec import Meta

from meshpacs.common.structs import Frozen

Uid = Annotated[str, Meta(min_length=1, max_length=64)]
Frame = Annotated[int, Meta(ge=1)]
Coordinate = Annotated[float, Meta(ge=-1e6, le=1e6)]
Point = tuple[Coordinate, Coordinate]
"""Column and row in an image, as in PS3.3 C.10.5.1.2: 0, 0 is its upper left corner."""

Token = Annotated[str, Meta(pattern=r"^[0-9a-f]{1,32}\Z")]
"""A random name that the browser has made."""


class Window(Frozen):
    center: Annotated[float, Meta(ge=-1e12, le=1e12)]
    width: Annotated[float, Meta(gt=0, le=1e12)]
    shape: Literal["LINEAR", "LINEAR_EXACT", "SIGMOID"] = "LINEAR"


class Drawing(Frozen):
    """A part of a measurement or annotation, as `static/images/annotations.js` draws it."""

    shape: Literal["line", "arrow", "circle", "text", "point", "ellipse"]
    points: Annotated[tuple[Point, ...], Meta(min_length=1)]
    text: str = ""


class KeyView(Frozen):
    """A key image as the doctor saw it."""

    area: tuple[Point, Point]
    """Opposite corners of the part that was visible."""
    window: Window | None = None
    """None means the image's default window."""
    inverted: bool = False
    """Whether low values are white."""
    mirrored: bool = False
    turns: Literal[0, 1, 2, 3] = 0
    """Quarter turns to the right, after mirroring."""
    marks: tuple[Drawing, ...] = ()


KeyViews = tuple[KeyView | None, ...]
"""The view of each key image of a report. Those of 0.4.0 and of other programs have none."""


class Measurement(Frozen):
    """A user's measurement that is not stored with its study."""

    id: Token
    image: Uid
    frame: Frame
    kind: Literal["distance", "angle", "ellipse", "value"]
    points: Annotated[tuple[Point, ...], Meta(min_length=1, max_length=3)]
    text: Annotated[str, Meta(max_length=256)]
    """Its result."""
    window: Window | None = None
