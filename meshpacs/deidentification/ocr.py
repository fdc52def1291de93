"""Finds burned-in text with RapidOCR, offline: the wheels of the extra `ocr` contain the models."""

import io
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import product
from typing import TYPE_CHECKING

from meshpacs.deidentification.jobs import Box, FoundText

if TYPE_CHECKING:
    from PIL.Image import Image

MIN_SCORE = 0.5
MIN_CHARACTERS = 2
"""Minimum characters of a line that counts as text.

The detector mistakes anatomy for letters, and a single letter is usually a side marker.
"""

MAX_HEIGHT = 1 / 6
"""Maximum height of a line that is masked without review, as a fraction of the image."""

MIN_ASPECT = 1.7
"""Minimum length of an unreadable line, in multiples of its height.

Shorter shapes are usually anatomy.
"""

WHOLE = 1024
"""The longest side of a picture that is read in one piece."""

TILE = 800
"""The longest side of a tile. The detector overlooked a lone line of 10 pixels in tiles of
1,264 by 1,564, and found it in these."""

OVERLAP = 64
"""The pixels that neighbouring tiles share."""

MARGIN = 0.2
"""Margin of the mask around a line, as a fraction of the line's height."""

Span = tuple[int, int]
"""The start and end of a tile, along one side."""

Line = tuple[Sequence[Sequence[float]], str, float]
"""A line of text in a picture: its corners, the text that was read, and its score."""

Reader = Callable[["Image"], Iterable[Line]]
"""Returns all lines that are detected in a picture, even those that cannot be read."""


def load_reader() -> Reader:
    """Load the models, and use them once: afterwards a worker can open no file."""
    import numpy as np
    import onnxruntime
    from PIL import Image, ImageDraw
    from rapidocr import RapidOCR

    onnxruntime.disable_telemetry_events()
    threads = {f"EngineConfig.onnxruntime.{kind}_op_num_threads": 1 for kind in ("intra", "inter")}
    as_it_is = {"Global.use_vertical_padding": False}
    engine = RapidOCR(params={"Global.log_level": "critical", **threads, **as_it_is})

    def read(picture: Image.Image) -> Iterable[Line]:
        # The detector enlarges a picture by its shorter side, so a strip is padded.
        width, height = (max(side, max(picture.size) // 3) for side in picture.size)
        pixels = np.asarray(picture.crop((0, 0, width, height)).convert("RGB"))
        # Calling the engine itself would drop the lines that it cannot read.
        detected, _, recognized, _ = engine.run_ocr_steps(pixels, {})
        if detected.boxes is None:
            return ()
        return zip(detected.boxes.tolist(), recognized.txts, recognized.scores, strict=True)

    sample = Image.new("L", (96, 96))
    ImageDraw.Draw(sample).text((8, 40), "Sample 123", 255)
    read(sample)
    return read


def search(read: Reader, file: bytes, columns: int, rows: int) -> FoundText:
    """Find the text of an image with this size, in a JPEG picture of it."""
    from PIL import Image

    picture = Image.open(io.BytesIO(file))
    return judged(_lines(read, picture), picture.size, columns, rows)


def _lines(read: Reader, picture: "Image") -> Iterator[Line]:
    """Yield the lines of text in a picture.

    A large picture is read twice: scaled down for large text, and in tiles for small text.
    """
    whole = picture.copy()
    whole.thumbnail((WHOLE, WHOLE))
    scale = max(picture.size) / max(whole.size)
    for corners, text, score in read(whole):
        yield [(x * scale, y * scale) for x, y in corners], text, score
    if scale > 1:
        yield from _lines_in_tiles(read, picture)


def _lines_in_tiles(read: Reader, picture: "Image") -> Iterator[Line]:
    """Yield the lines of text in the tiles of a picture.

    Where a tile's edge cuts a line, a further tile is read across that edge, because a short
    remainder is easily overlooked.
    """

    def lines_in(across: Span, down: Span) -> Iterator[Line]:
        for corners, text, score in read(picture.crop((across[0], down[0], across[1], down[1]))):
            yield [(x + across[0], y + down[0]) for x, y in corners], text, score

    further: set[tuple[Span, Span]] = set()
    for across, down in product(*map(_spans, picture.size)):
        for line in lines_in(across, down):
            yield line
            xs, ys = zip(*line[0], strict=True)
            further.update((span, down) for span in _over_cuts(across, xs, picture.width))
            further.update((across, span) for span in _over_cuts(down, ys, picture.height))
    for across, down in sorted(further):
        yield from lines_in(across, down)


def _over_cuts(span: Span, places: Sequence[float], side: int) -> Iterator[Span]:
    """Yield a span around each inner edge of `span` that is close to one of these places."""
    half = (span[1] - span[0]) // 2
    for edge in span:
        if 0 < edge < side and any(abs(place - edge) < OVERLAP / 2 for place in places):
            yield max(edge - half, 0), min(edge + half, side)


def _spans(side: int) -> list[Span]:
    """The fewest overlapping tiles that cover a side."""
    rest = max(side - OVERLAP, 1)
    step = math.ceil(rest / math.ceil(rest / (TILE - OVERLAP)))
    return [(start, min(start + step + OVERLAP, side)) for start in range(0, rest, step)]


def judged(lines: Iterable[Line], size: tuple[int, int], columns: int, rows: int) -> FoundText:
    """Sort the lines in a picture of this size into text, doubtful shapes, and anatomy."""
    read = list[tuple[Box, Box]]()
    doubtful = list[tuple[Box, Box]]()
    for corners, text, score in lines:
        xs = [x * columns / size[0] for x, _ in corners]
        ys = [y * rows / size[1] for _, y in corners]
        points = list(zip(xs, ys, strict=True))
        height, length = sorted(math.dist(points[0], points[n]) for n in (1, 3))  # at any angle
        is_read = sum(map(str.isalnum, text)) >= MIN_CHARACTERS and score >= MIN_SCORE
        outer, inner = (_box(xs, ys, height * margin, columns, rows) for margin in (MARGIN, 0))
        if min(outer[2:]) <= 0:
            continue
        if is_read and min(max(xs) - min(xs), max(ys) - min(ys)) <= rows * MAX_HEIGHT:
            read.append((outer, inner))
        elif length >= height * MIN_ASPECT:
            doubtful.append((outer, inner))
    masks = _distinct(read, ())
    return FoundText(masks, _distinct(doubtful, masks), is_reduced=size != (columns, rows))


def _box(xs: list[float], ys: list[float], margin: float, columns: int, rows: int) -> Box:
    left, top = max(int(min(xs) - margin), 0), max(int(min(ys) - margin), 0)
    right = min(math.ceil(max(xs) + margin), columns)
    bottom = min(math.ceil(max(ys) + margin), rows)
    return left, top, right - left, bottom - top


def _distinct(lines: list[tuple[Box, Box]], known: Sequence[Box]) -> tuple[Box, ...]:
    """Remove duplicate lines, which overlapping tiles produce.

    Returns the outer box of each line whose inner box does not lie within another box.
    """
    boxes: list[Box] = []
    for outer, (x, y, width, height) in sorted(lines, key=lambda line: -line[0][2] * line[0][3]):
        if not any(
            left <= x <= left + across - width and top <= y <= top + down - height
            for left, top, across, down in (*known, *boxes)
        ):
            boxes.append(outer)
    return tuple(sorted(boxes))
