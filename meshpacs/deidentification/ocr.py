"""Finds burned-in text with RapidOCR. Needs the extra `ocr`, whose wheels contain the models."""

import io
import math
from collections.abc import Callable, Iterable, Sequence

from meshpacs.deidentification.jobs import Box

MIN_SCORE = 0.5
MIN_CHARACTERS = 2
"""Minimum text length: the detector takes anatomy for letters, and one is mostly a side marker."""

MAX_HEIGHT = 1 / 6
"""Maximum height of a line of text, as a fraction of the image."""

MARGIN = 0.2
"""Margin of the mask around a line, as a fraction of the line's height."""

Line = tuple[Sequence[Sequence[float]], str, float]
"""The corners of a line of text in a picture, what was read, and its score."""

Reader = Callable[[bytes], tuple[tuple[int, int], Iterable[Line]]]
"""Returns the size of a JPEG picture, and its lines."""


def load_reader() -> Reader:
    """Load the models, and use them once: afterwards a worker can open no file."""
    import onnxruntime
    from PIL import Image, ImageDraw
    from rapidocr import RapidOCR

    onnxruntime.disable_telemetry_events()
    threads = {f"EngineConfig.onnxruntime.{each}_op_num_threads": 1 for each in ("intra", "inter")}
    engine = RapidOCR(params={"Global.log_level": "critical", **threads})

    def read(file: bytes) -> tuple[tuple[int, int], Iterable[Line]]:
        picture = Image.open(io.BytesIO(file)).convert("RGB")
        found = engine(picture)
        if not getattr(found, "txts", None):
            return picture.size, ()
        return picture.size, zip(found.boxes.tolist(), found.txts, found.scores, strict=True)

    sample, file = Image.new("L", (96, 96)), io.BytesIO()
    ImageDraw.Draw(sample).text((8, 40), "Sample 123", 255)
    sample.save(file, "JPEG")
    read(file.getvalue())
    return read


def masks_for(lines: Iterable[Line], size: tuple[int, int], columns: int, rows: int) -> list[Box]:
    """The masks in an image, for the lines in a picture of it that has this size."""
    masks = []
    for corners, text, score in lines:
        xs = [x * columns / size[0] for x, _ in corners]
        ys = [y * rows / size[1] for _, y in corners]
        height = min(max(xs) - min(xs), max(ys) - min(ys))  # it may be written sideways
        is_text = sum(map(str.isalnum, text)) >= MIN_CHARACTERS and score >= MIN_SCORE
        if is_text and height <= rows * MAX_HEIGHT:
            margin = height * MARGIN
            left, top = max(int(min(xs) - margin), 0), max(int(min(ys) - margin), 0)
            right = min(math.ceil(max(xs) + margin), columns)
            bottom = min(math.ceil(max(ys) + margin), rows)
            masks.append((left, top, right - left, bottom - top))
    return masks
