"""Clears unused bits and masked areas in native pixels.

It does not use numpy, which only the extras install.
"""

from collections.abc import Iterable

from meshpacs.common.errors import Reason, Refused
from meshpacs.dataset.encoding import element_header
from meshpacs.deidentification.elements import TAG, Attributes
from meshpacs.deidentification.jobs import Box
from meshpacs.transcoding.frames import shares_chroma

PIXEL_VRS = {
    TAG["PixelData"]: b"OW",
    TAG["FloatPixelData"]: b"OF",
    TAG["DoubleFloatPixelData"]: b"OD",
}


class Pixels:
    """The frames of an image, without bytes after the last one and without unused bits."""

    def __init__(self, source: Attributes, tag: int) -> None:
        """Raises `Refused` if the attributes do not describe the pixels."""
        self.tag = tag
        self.rows, self.columns = source.number("Rows"), source.number("Columns")
        self.frames = max(source.number("NumberOfFrames"), 1)
        self.bits = source.number("BitsAllocated")
        self.samples = source.number("SamplesPerPixel", 1)
        self.interpretation = source.text("PhotometricInterpretation")
        self.is_signed = bool(source.number("PixelRepresentation"))
        self.is_planar = self.samples > 1 and bool(source.number("PlanarConfiguration"))
        bits = self.frames * self.rows * self.columns * self.bits
        self.is_paired = shares_chroma(self.interpretation, 3 * bits, len(source[tag].raw))
        size = -(-bits * (2 if self.is_paired else self.samples) // 8)
        self._stored = source.number("BitsStored") or self.bits
        self._high = source.number("HighBit", self._stored - 1)
        if (
            not 0 < size <= len(source[tag].raw)
            or self.bits not in {1, 8, 16, 32, 64}
            or self.samples not in {1, 3}
            or not self._stored <= self._high + 1 <= self.bits
            or (self.is_paired and (self.columns % 2 or self.is_planar))
        ):
            raise Refused(Reason.MALFORMED, "Its pixels do not match its attributes.")
        self.data = bytearray(source[tag].raw[:size])
        self.has_lost_values = bool(bytes(source[tag].raw[size + size % 2 :]).strip(b"\0"))
        """Whether the unused bits or the bytes after the last frame had any content."""
        if self._stored < self.bits and tag == TAG["PixelData"]:
            self._clear_unused_bits()

    def _clear_unused_bits(self) -> None:
        """Clear the unused bits, where old devices draw overlays; signed values get their sign."""
        step = self.bits // 8
        top, sign = divmod(self._high, 8)
        used = (1 << self._high + 1) - (1 << self._high + 1 - self._stored)
        for place in range(step):
            keep = used >> 8 * place & 0xFF
            if keep != 0xFF:
                fill = 0xFF << max(self._high + 1 - 8 * place, 0) & 0xFF if self.is_signed else 0
                table = bytes(n & keep | (fill if n >> sign & 1 else 0) for n in range(256))
                plane = self.data[min(place, top) :: step]
                if (cleared := plane.translate(table)) != plane or place > top:
                    self.has_lost_values |= self._has_content(place, keep, cleared)
                    self.data[place::step] = cleared

    def _has_content(self, place: int, keep: int, cleared: bytearray) -> bool:
        """Whether the unused bits in one byte of the samples are more than zeros or the sign."""
        plane = self.data[place :: self.bits // 8]
        if plane == cleared:
            return False
        if not plane.translate(None, bytes(n for n in range(256) if not n & ~keep)):
            return False  # a signed image may leave them empty
        return any(old != new and old & ~keep for old, new in zip(plane, cleared, strict=True))

    def mask(self, boxes: Iterable[Box]) -> None:
        """Fill boxes in every frame."""
        step = self.bits // 8
        value_bits = self._high if self.is_signed else self._high + 1
        black = (1 << value_bits) - 1 if self.interpretation[-1:] == "1" else 0  # MONOCHROME1
        values = [black] * self.samples
        if self.interpretation.startswith("YBR"):
            values = [0, 0, 128, 128] if self.is_paired else [0, 128, 128]
        samples = [value.to_bytes(step, "little") for value in values]
        planes = samples if self.is_planar else [b"".join(samples)]
        unit = 2 if self.is_paired else 1
        units = self.columns // unit
        for left, top, width, height in boxes:
            first = min(left // unit, units)
            after = min(-(-(left + width) // unit), units)
            for index, fill in enumerate(planes * self.frames):
                line = fill * (after - first)
                for row in range(top, min(top + height, self.rows)):
                    at = ((index * self.rows + row) * units + first) * len(fill)
                    self.data[at : at + len(line)] = line

    def encoded(self) -> bytes:
        """The pixels as an encoded element."""
        padding = bytes(len(self.data) % 2)
        vr = b"OB" if self.bits <= 8 else PIXEL_VRS[self.tag]
        head = element_header(self.tag, len(self.data) + len(padding), vr)
        return b"".join((head, self.data, padding))
